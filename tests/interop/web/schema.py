"""Tests a broker against its own /v1/openapi.json with Schemathesis: schema.py TIDELOG [OPTION OF `st run`]...

A longer run: schema.py TIDELOG --seed 7 --max-examples 200

OPENAPI_URL names another description, such as a file:// that is not built into the program yet.

All checks are on. schema_hooks.py lists the valid requests that the broker may refuse. No call deletes or owns a
resource, or requires a header of its own, so use_after_free, object_level_authorization and missing_required_header
have nothing to find. Schemathesis cannot open /v1/socket, so it sees only the refusals of that path.
"""

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path
from urllib.request import urlopen

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness.cluster import ClusterWithLogins
from harness.installs import ROOT, python

if len(sys.argv) < 2:
    sys.exit(__doc__)
program = python("schemathesis==4.32.5").with_name("st")
with ClusterWithLogins(sys.argv[1]) as cluster:
    for name in "orders", "emails", "receipts":
        cluster.tidelog("topic", "create", name)
        cluster.tidelog("queue", "create", name, "--topic", name, "--priority")
    url, token = f"http://{cluster.bootstrap}", cluster.token("admin")
    description = json.load(urlopen(os.environ.get("OPENAPI_URL", f"{url}/v1/openapi.json")))
    operations = [it for path in description["paths"].values() for it in path.values()]
    # Only an open cluster takes requests without credentials. With that choice, ignored_auth would check nothing.
    for owner in description, *operations:
        if owner.get("security"):
            owner["security"].remove({})
    (cluster.home / "openapi.json").write_text(json.dumps(description))
    # Every stream has two events at once.
    (cluster.home / "schemathesis.toml").write_text("max-stream-events = 2\n")
    variables = {"SCHEMATHESIS_HOOKS": f"{ROOT}/tests/interop/web/schema_hooks.py", "BROKER": url, "TOKEN": token}
    options = "--checks=all --seed=1 --max-examples=10 --generation-database=none --no-shrink --max-redirects=0"
    options += " --generation-with-security-parameters=false --suppress-health-check=too_slow"
    command = [program, "run", "openapi.json", "--url", url, "-H", f"Authorization: Bearer {token}", *options.split()]
    status = subprocess.run(command + sys.argv[2:], cwd=cluster.home, env=os.environ | variables).returncode
    answers = Counter(cluster.lines("answers"))

wanted = [
    f"{operation['operationId']} {code} {media_type}"
    for operation in operations
    for code, response in operation["responses"].items()
    if code.startswith("2")
    for media_type in response.get("content", ["application/json"])
]
print(*(f"{answers[it]:5} {it}" for it in wanted), sep="\n")
assert all(answers[it] for it in wanted), "a success of the description was never reached"
sys.exit(status)
