"""The brokers and clients of faults.py, amqp_perftest.py and replies.py, built on the helpers for Kafka's clients.

Clients are installed in AMQP_INTEROP_CLIENTS. Servers listen on loopback, on 20 ports from AMQP_INTEROP_PORT on.
"""

import os
import re
import shutil
import signal
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
PORT = int(os.environ.get("AMQP_INTEROP_PORT", 19400))
os.environ["KAFKA_INTEROP_PORT"] = str(PORT)
os.environ["KAFKA_INTEROP_CLIENTS"] = os.environ.get("AMQP_INTEROP_CLIENTS", f"{HERE}/../../../target/amqp-clients")
sys.path.insert(0, str(HERE.parent / "kafka"))

from cluster import Brokers, jars, python, run, until  # noqa: E402 (reads the variables above)

__all__ = ["HERE", "PORT", "Cluster", "clients_python", "connect", "jars", "until"]

GRPC_CALL = """
import grpc, sys
channel = grpc.insecure_channel(sys.argv[1], [("grpc.enable_http_proxy", 0)])
print(channel.unary_unary(sys.argv[2])(bytes.fromhex(sys.argv[3]), timeout=60).hex())
"""


def clients_python() -> Path:
    return python("amqp==5.4.2", "celery==5.7.0", "kombu==5.7.0", "grpcio==1.86.1")


def connect(port: int) -> Any:
    """Returns an open connection of py-amqp."""
    if "amqp" not in sys.modules:
        sys.path.extend(map(str, clients_python().parents[1].glob("lib/*/site-packages")))
    connection = import_module("amqp").Connection(f"127.0.0.1:{port}", connect_timeout=60, read_timeout=120)
    connection.connect()
    return connection


class Cluster(Brokers):
    """Brokers whose folder, with all logs, is kept after a failure."""

    def __enter__(self) -> "Cluster":
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        return super().__enter__()

    def __exit__(self, failure: object, *_: object) -> None:
        self.end_programs()
        if failure:
            print(f"logs and data are in {self.home}", file=sys.stderr)
        else:
            shutil.rmtree(self.home)

    def call(self, broker: int, method: str, request: bytes = b"") -> bytes:
        """Calls a gRPC method that `tidelog` has no command for, and returns the encoded response."""
        address = f"127.0.0.1:{self.ports[broker]}"
        return bytes.fromhex(run(clients_python(), "-c", GRPC_CALL, address, f"/tidelog.v1.{method}", request.hex()))

    def partition(self, topic: str) -> dict[str, Any]:
        return self.objects("partition", "topic", "describe", topic)[0]

    def memory_mib(self, broker: int) -> float:
        """Returns RssAnon, which leaves out mapped segments."""
        status = Path(f"/proc/{self.brokers[broker].pid}/status").read_text()
        return int(re.findall(r"RssAnon:\s*(\d+)", status)[0]) / 1024
