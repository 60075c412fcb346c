#!/usr/bin/env python3
"""Fails if a script or a recipe of the justfile is in no row of checks.py."""

import re
import subprocess
import sys
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

from checks import CHECKS, Check
from needs import KNOWN
from processes import ROOT

# Scripts that check nothing.
OTHER_SCRIPTS = {
    ".ci/run": "runs some of the rows",
    ".ci/timed-test": "times the tests for .ci/run",
    "benches/peers": "installs other systems",
    "benches/protocols/*": "measure speeds beside other systems, without a target",
    "packaging/postinst": "is part of the Debian package",
    "packaging/prerm": "is part of the Debian package",
    "tests/all/run": "runs the rows",
    "tests/compat/batches.py": "is part of tests/compat/make",
    "tests/compat/freeze_api": "records the API of a release",
    "tests/compat/make": "records the data of a release",
    "tests/console/pictures*": "renew the screenshots in the manual",
    "tests/harness/*": "are modules for the scripts of several folders",
    "tests/interop/s3/install": "installs MinIO for the tests in Rust",
}
# Scripts that a check starts, by the file that starts them. Imported modules need no entry.
STARTED_BY = {
    "packaging/check-archives": ["packaging/package"],
    "packaging/helm/check": ["packaging/helm/install"],
    "packaging/package": ["packaging/licences"],
    "proto/examples/check": ["proto/examples/records.py", "proto/examples/worker_test.py"],
    "proto/generator/kafka-code": ["proto/generator/kafka.py"],
    "tests/console/run": ["tests/console/browser.mjs", "tests/console/topic.mjs", "tests/console/walk.mjs"],
    "tests/fuzz/run": ["tests/fuzz/rustc"],
    "tests/interop/amqp/clients.py": ["tests/interop/amqp/examples/*"],
    "tests/interop/amqp/faults.py": ["tests/interop/amqp/faults_clients.py"],
    "tests/interop/kafka/clients.py": ["tests/interop/kafka/driver.*"],
    "tests/interop/kafka/serializers.py": ["tests/interop/kafka/serializers_checks.py"],
    "tests/interop/kafka/share_groups.py": ["tests/interop/kafka/share_worker.py"],
    "tests/interop/web/browser.py": ["server/web/examples/chat/server.py"],
    "tests/interop/web/node/run": ["tests/interop/web/node/install", "tests/interop/web/node/*.mjs"],
    "tests/interop/web/schema.py": ["tests/interop/web/schema_hooks.py"],
    "tests/portable/run": ["tests/portable/rustc"],
    "tests/prove/accounts": ["tests/prove/drivers/*"],
}
# The rows that run what a recipe runs. Many recipes run it for longer.
RECIPES = {
    "benches/end-to-end": "bench",
    "benches/limits": "limits",
    "benches/micro": "micro",
    "compat/upgrade": "upgrade",
    "faults/accounts": "accounts",
    "faults/heal": "heal",
    "faults/mixture": "prove",
    "grpc/examples-with-go": "examples",
    "idle/instructions": "weigh",
    "idle/soak": "group-load soak",
    "lint/clippy": "verify",
    "lint/dependencies": "deny",
    "packages/install": "package-check",
    "packages/optimised": "package",
    "planted/mistakes": "planted",
    "recipes/containers": "recipes",
    "simulation/groups": "simulate",
    "tests/crash-points": "crash-points",
    "tests/long": "crash-seeds long model-cases moves",
    "tests/quick": "test",
    "tests/scale": "scale",
    "tests/slow": "slow",
    "web/browser": "web",
    "web/console": "console",
}
# Recipes that write files, or run other checks.
OTHER_RECIPES = "api-code api-listing check-all ci client-api default documents fix kafka-code promises"


def scripts() -> set[str]:
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(command, cwd=ROOT, text=True).split("\0")
    return {name for name in names if (ROOT / name).is_file() and is_script(name)}


def is_script(name: str) -> bool:
    if name.endswith((".py", ".sh", ".mjs")) or fnmatchcase(name, "tests/*.js"):
        return True
    with (ROOT / name).open("rb") as file:
        return file.read(3) == b"#!/"


def matching(names: set[str], patterns: list[str]) -> set[str]:
    return {name for name in names if any(fnmatchcase(name, pattern) for pattern in patterns)}


def reached(checks: list[Check], existing: set[str]) -> set[str]:
    """Returns the scripts that the rows name, and those that these start or import."""
    pending = existing & {word for check in checks for word in re.findall(r"[\w./-]+", check.command)}
    found = set()
    while pending:
        script = pending.pop()
        found.add(script)
        modules = re.findall(r"^\s*(?:from|import) (\w+)", (ROOT / script).read_text(), re.MULTILINE)
        imported = [str(Path(script).with_name(f"{module}.py")) for module in modules]
        pending |= matching(existing, imported + STARTED_BY.get(script, [])) - found
    return found


def complaints(checks: list[Check]) -> Iterator[str]:
    existing = scripts()
    for script in sorted(existing - reached(checks, existing) - matching(existing, list(OTHER_SCRIPTS))):
        yield f"{script} is in no row: add it to tests/all/checks.py, or to tests/all/guard.py if it checks nothing"
    for pattern in [*OTHER_SCRIPTS, *STARTED_BY, *(part for parts in STARTED_BY.values() for part in parts)]:
        if not matching(existing, [pattern]):
            yield f"tests/all/guard.py names {pattern}, which does not exist"

    names: set[str] = set()
    for check in checks:
        if check.name in names:
            yield f"two rows have the name {check.name}"
        names.add(check.name)
        for need in set(check.needs) - KNOWN:
            yield f"{check.name} needs {need}, which tests/all/needs.py lacks"
        for path in re.findall(r"(?:\.ci|benches|packaging|proto|tests)/[\w./-]+", check.command):
            if not (ROOT / path).exists():
                yield f"{check.name} names {path}, which does not exist"

    covered = " ".join([OTHER_RECIPES, *(recipes for row, recipes in RECIPES.items() if row in names)])
    for recipe in re.findall(r"^@?([a-z][\w-]*).*:(?!=)", (ROOT / "justfile").read_text(), re.MULTILINE):
        if recipe not in covered.split():
            yield f"`just {recipe}` is in no row: name its row in tests/all/guard.py"


if __name__ == "__main__":
    sys.exit("\n".join(complaints(CHECKS)) or 0)
