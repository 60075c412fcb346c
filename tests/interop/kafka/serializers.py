"""Exchanges Avro and Protobuf values with the serializers of confluent-kafka: serializers.py TIDELOG

The registry is the small one of serializers_registry.py, with TLS, a client certificate and a login. Needs openssl.
"""

import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness.installs import python

if len(sys.argv) != 2:
    sys.exit(__doc__)
program = python("grpcio-tools==1.86.1", "confluent-kafka[avro,protobuf]==2.17.0")
checks = Path(__file__).with_name("serializers_checks.py")
sys.exit(subprocess.run([program, "-B", checks, sys.argv[1]], check=False).returncode)
