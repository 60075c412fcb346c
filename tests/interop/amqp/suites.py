"""Runs the test suites of AMQP clients against Tidelog or RabbitMQ. README.md describes the sources and the lists."""

import argparse
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness.cluster import Cluster
from harness.installs import installed, python
from harness.parts import Skipped
from harness.ports import free_port
from rabbitmq import rabbitmq

HERE = Path(__file__).resolve().parent
TEST_SECONDS_MAX = 60
PORT = free_port()
URL = f"amqp://guest:guest@127.0.0.1:{PORT}/"
# Separates a test that Tidelog misses from the reason, in the lists.
MISSED = "  # missed: "
NOT_RECORDED = "not recorded yet"

# The name of each test, with the cause of its failure, or None if it has passed.
Results = Iterator[tuple[str, str | None]]

# Tests of refused connections get this port. It is bound, so no other program can listen on it.
CLOSED = socket.socket()
CLOSED.bind(("127.0.0.1", 0))


def copy_redirected(source: Path, target: Path) -> None:
    """Copies a folder, and replaces the fixed addresses in its programs."""
    shutil.copytree(source, target, dirs_exist_ok=True)
    for file in (*target.rglob("*.py"), *target.rglob("*.js")):
        text = re.sub(r"localhost:(9999|12345|23450)\b", f"localhost:{CLOSED.getsockname()[1]}", file.read_text())
        file.write_text(re.sub(r"\b5672\b", str(PORT), text).replace("localhost", "127.0.0.1"))


def execute(folder: Path, *command: str | Path) -> tuple[bool, str]:
    """Returns whether a command has succeeded, and its output. It inherits no variable that names another broker."""
    environment = {"PATH": os.environ["PATH"], "AMQP_URL": URL}
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, errors="replace", timeout=3600)
    if done.returncode:
        with open(os.environ.get("AMQP_INTEROP_REPORT", os.devnull), "a") as report:
            print(done.stdout, done.stderr, file=report)
    return done.returncode == 0, done.stdout + done.stderr


def cause(pattern: str, output: str) -> str:
    return found[1] if (found := re.search(pattern, output)) else output[-200:] or "no output"


def pytest(folder: Path, packages: list[str], only: str, *arguments: str) -> Results:
    (folder / "conftest.py").write_text(
        "def pytest_collection_modifyitems(items):\n"
        f"    items[:] = [it for it in items if {only!r} in it.nodeid.replace('.py::', '.').replace('::', '.')]\n"
    )
    interpreter = python(*packages, "pytest==9.2.0", "pytest-timeout==2.4.0")
    flags = f"--timeout={TEST_SECONDS_MAX}", "--tb=short", "--junitxml=results.xml", "--rootdir=."
    _, output = execute(folder, interpreter, "-m", "pytest", *flags, *arguments)
    assert (folder / "results.xml").exists(), output[-2000:]
    for case in ElementTree.parse(folder / "results.xml").iter("testcase"):
        name = re.sub(r"^(tests|t)\.(acceptance\.|integration\.)?", "", f"{case.get('classname')}.{case.get('name')}")
        problems = (it.get("message") or it.tag for it in case if it.tag in ("failure", "error", "skipped"))
        problem = next(problems, None)
        # pika puts the traceback of another thread into the message.
        yield name, problem.strip().splitlines()[-1] if problem and "Traceback" in problem else problem


def pika(source: Path, folder: Path, only: str) -> Results:
    copy_redirected(source / "tests", folder / "tests")
    files = "tests/acceptance/blocking_adapter_test.py", "tests/acceptance/async_adapter_tests.py"
    # The asynchronous tests repeat for eight event loops, which look the same to a broker.
    return pytest(folder, ["pika==1.4.4"], only, *files, "-k", "blocking_adapter_test or test_with_select_default")


def aio_pika(source: Path, folder: Path, only: str) -> Results:
    copy_redirected(source / "tests", folder / "tests")
    with open(folder / "tests/conftest.py", "a") as fixtures:
        # These definitions replace those that look for Docker and start a container.
        fixtures.write("\ndef pytest_configure(): pass\n")
        fixtures.write(f"@pytest.fixture(scope='session')\ndef amqp_direct_url(): return URL({URL!r})\n")
    packages = ["aio-pika==9.6.0", "aiormq==6.9.2", "aiomisc==18.0.6", "aiomisc-pytest==2.0.0", "shortuuid==1.0.13"]
    parts = "amqp", "amqp_robust", "amqp_robust_proxy", "master", "memory_leak", "rpc"
    # test_amqp_robust.py imports these classes, and runs all their tests again in subclasses.
    imported = (f"TestCaseAmqp{it}" for it in ("", "NoConfirms", "WithConfirms"))
    repeated = (f"--deselect=tests/test_amqp_robust.py::{it}::" for it in imported)
    return pytest(folder, packages, only, *(f"tests/test_{part}.py" for part in parts), *repeated)


def kombu(source: Path, folder: Path, only: str) -> Results:
    copy_redirected(source / "t/integration", folder / "t/integration")
    packages = ["kombu==5.6.2", "amqp==5.3.1"]
    return pytest(folder, packages, only, "t/integration/test_py_amqp.py", "-o", "python_classes=test_*")


def amqplib(source: Path, folder: Path, only: str) -> Results:
    package = installed("amqplib", {"package.json": "{}"}, ["npm", "install", "amqplib@2.0.1"])
    # Most tests rely on the default address of the client.
    copy_redirected(package / "node_modules/amqplib", folder)
    copy_redirected(source / "test", folder / "test")
    other_servers = {"ipv6", "with a given connection timeout", "closes underlying connection on authentication error"}
    for part in ("channel_api", "callback_api", "connect"):
        file = folder / f"test/{part}.test.js"
        titles = (title for _, title in re.findall(r"""\b(?:it|\w+[tT]est)\((['"])(.+?)\1,""", file.read_text()))
        # One process for each test, because Node applies the timeout to a whole file.
        for title in dict.fromkeys(titles):
            if only in (name := f"{part}: {title}") and title not in other_servers:
                limits = f"--test-timeout={TEST_SECONDS_MAX * 1000}", "--test-force-exit"
                flags = "--test", "--test-reporter=tap", f"--test-name-pattern=^{re.escape(title)}$", *limits
                succeeded, output = execute(folder, "node", *flags, file)
                yield name, None if succeeded and f" - {title}\n" in output else cause(r"error: (.*\n.*)", output)


def amqp091_go(source: Path, folder: Path, only: str) -> Results:
    if not (program := source / "integration.test").exists():
        raise Skipped(f"{program} is missing")
    text = (source / "integration_test.go").read_text() + (source / "connection_test.go").read_text()
    # One process for each test, because a test that hangs ends its process.
    for name in re.findall(r"^func (Test\w+)\(\w+ \*testing\.T\)", text, re.M):
        if only in name:
            _, output = execute(folder, program, "-test.v", f"-test.timeout={TEST_SECONDS_MAX}s", f"-test.run=^{name}$")
            yield name, None if f"--- PASS: {name} " in output else cause(r"(panic: .*|.*(?=\n--- [FS]))", output)


SUITES = {"pika": pika, "amqplib": amqplib, "amqp091-go": amqp091_go, "aio-pika": aio_pika, "kombu": kombu}


def run_suite(suite: str, options: argparse.Namespace) -> dict[str, str]:
    """Runs a suite against new brokers. Returns the cause of each test's failure, which is empty if it has passed."""
    source = Path(os.environ.get("AMQP_INTEROP_SOURCES", "."), suite).resolve()
    if not source.exists():
        raise Skipped(f"{source} is missing")
    causes: dict[str, str] = {}
    is_reference = options.program == "rabbitmq"
    brokers = rabbitmq(PORT) if is_reference else Cluster(options.program, options.brokers, first_port=PORT)
    with brokers, tempfile.TemporaryDirectory() as folder:
        for name, failure in SUITES[suite](source, Path(folder), options.only):
            # A test is reported twice if its teardown fails too.
            causes[name] = causes.get(name) or " ".join((failure or "").split())[:240]
    return causes


def check(suite: str, options: argparse.Namespace) -> tuple[int, int, int]:
    """Returns how many tests of the baseline pass, how many it has, and how many have regressed."""
    causes, is_reference = run_suite(suite, options), options.program == "rabbitmq"
    file = HERE / f"passing/{suite}.txt"
    lines = file.read_text().splitlines() if file.exists() else []
    reasons = {name: reason for name, _, reason in (line.partition(MISSED) for line in lines)}
    if options.record:
        for name, failure in causes.items():
            if is_reference and not failure:
                reasons.setdefault(name, NOT_RECORDED)
            elif not is_reference and name in reasons and (not failure or reasons[name] == NOT_RECORDED):
                reasons[name] = failure
        file.write_text("".join(f"{name}{why and MISSED + why}\n" for name, why in sorted(reasons.items())))

    baseline = {name: causes.get(name, "did not run") for name in reasons if options.only in name}
    regressed = {name for name, failure in baseline.items() if failure and (is_reference or not reasons[name])}
    for name, failure in (causes | baseline).items():
        if failure:
            verdict = "FAILED" if name in regressed else "missed" if name in baseline else "outside the baseline"
            print(f"  {verdict}: {name}: {failure}")
    passed = sum(not failure for failure in baseline.values())
    print(f"{suite}: {passed} of {len(baseline)} pass", flush=True)
    return passed, len(baseline), len(regressed)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the path of tidelog, or the word rabbitmq")
    parser.add_argument("suites", nargs="*", metavar="suite", help=", ".join(SUITES))
    parser.add_argument("--brokers", type=int, choices=(1, 3), default=3, help="the size of a Tidelog cluster")
    parser.add_argument("--only", default="", metavar="TEXT", help="run the tests whose name contains this text")
    parser.add_argument("--record", action="store_true", help="add the tests that pass to the lists")
    options = parser.parse_intermixed_args()
    if unknown := set(options.suites) - set(SUITES):
        parser.error(f"unknown suites: {', '.join(unknown)}")
    try:
        counts = [check(suite, options) for suite in options.suites or SUITES]
    except Skipped as reason:
        sys.exit(f"cannot run: {reason}")
    passed, baseline, regressed = map(sum, zip(*counts))
    print(f"total: {passed} of {baseline} pass ({passed / max(baseline, 1):.1%}), {regressed} regressed")
    return 1 if regressed or not baseline else 0


if __name__ == "__main__":
    sys.exit(main())
