"""Runs the checks of this repository, one at a time, and prints a table of their results.

Exit code: 0 if all selected checks have passed, 1 if one has failed, 2 for wrong arguments, and 3 if none has failed
but one was not run.
"""

import argparse
import fcntl
import hashlib
import os
import re
import signal
import subprocess
import time
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

from checks import Check
from needs import TARGET, BuildFailed, Missing, Provider
from processes import ROOT, execute
from results import Result, exit_code, load, store, table

# A script prints such a line if it leaves out a part.
LEFT_OUT = re.compile(r"^(?:SKIPPED|NOT RUN): (.*)", re.MULTILINE)
# Cargo prints such a line for each test program, also if a filter matches none of its tests.
TESTS_PASSED = re.compile(r"^test result: ok\. (\d+) passed", re.MULTILINE)
PROGRAMS = {
    "tidelog": "the program to test, instead of a release build",
    "prove": "a built `prove`",
    "simulate": "a built `simulate`",
    "released": "the program of the last release",
}


def executable(text: str) -> Path:
    if not (os.path.isfile(text) and os.access(text, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{text} is not a program")
    return Path(text).resolve()


def folder_of_benches(text: str) -> Path:
    for name in ("tidelog", "limits", "end-to-end", "soak"):
        executable(os.path.join(text, name))
    return Path(text).resolve()


def argument_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="tests/all/run", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="a check, a group or a pattern with * (default: all)")
    parser.add_argument("--skip", action="append", default=[], metavar="NAME", help="leave out these checks")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--list", action="store_true", help="print the checks, their limits and their commands")
    mode.add_argument("--report", action="store_true", help="print the stored results")
    mode.add_argument("--resume", action="store_true", help="keep what has passed, also with other commits or programs")
    parser.add_argument("--install", action="store_true", help="install missing tools; apt needs root")
    parser.add_argument("--internet", action="store_true", help="allow the download of the advisory database")
    parser.add_argument("--no-build", action="store_true", help="run no check that compiles the checkout")
    parser.add_argument("--minutes", type=float, help="the time limit of each check, instead of its own")
    parser.add_argument("--results", type=Path, default=TARGET / "checks", metavar="DIR", help="default: target/checks")
    for name, text in PROGRAMS.items():
        parser.add_argument(f"--{name}", type=executable, metavar="PROGRAM", help=text)
    parser.add_argument("--benches", type=folder_of_benches, metavar="DIR", help="the built benchmarks, with `tidelog`")
    return parser


def matching(checks: list[Check], names: list[str]) -> list[Check]:
    """Returns the named checks in the order of the names. Raises LookupError if a name matches none."""
    selected = []
    for name in names:
        found = [check for check in checks if check.group == name or fnmatchcase(check.name, name)]
        if not found:
            raise LookupError(f"no check matches {name}; --list prints all")
        selected += found
    return list(dict.fromkeys(selected))


def subject(check: Check, provider: Provider) -> str:
    """Returns what a check is about to test."""
    described = subprocess.run(["git", "describe", "--always", "--dirty"], cwd=ROOT, capture_output=True, text=True)
    commit = described.stdout.strip() or "unknown"
    if "TIDELOG" not in check.needs or "TIDELOG" not in provider.given:
        return commit
    program = Path(provider.prepared.get("TIDELOG", provider.given["TIDELOG"]))
    return f"{commit}, program {hashlib.sha256(program.read_bytes()).hexdigest()[:8]}"


def judge(check: Check, provider: Provider, minutes: float) -> Result:
    path = provider.results / f"{check.name}.log"
    with path.open("w") as log:
        try:
            failure = execute(check.command, provider.provide(check.needs, log), minutes, log)
        except Missing as reason:
            return Result("not run", str(reason))
        except BuildFailed as reason:
            return Result("failed", str(reason))
    output = path.read_text(errors="replace")
    if set(TESTS_PASSED.findall(output)) == {"0"}:
        failure = failure or "ran no test"
    left_out = LEFT_OUT.search(output)
    # `prove` exits with 3 if this machine supports none of its faults.
    if left_out and failure in (None, "exit code 3"):
        return Result("not run", f"left out: {left_out[1]}")
    return Result("failed", failure) if failure else Result("passed")


def processor_seconds() -> float:
    times = os.times()
    return times.children_user + times.children_system


def run(checks: list[Check], provider: Provider, minutes: float | None) -> None:
    for number, check in enumerate(checks, 1):
        print(f"[{number}/{len(checks)}] {check.name}: ", end="", flush=True)
        tested = subject(check, provider)
        store(provider.results, check, Result("not run", "not finished", tested=tested))
        started = time.monotonic()
        used = processor_seconds()
        result = judge(check, provider, minutes or check.minutes)
        result.seconds = time.monotonic() - started
        result.processor_seconds = processor_seconds() - used
        result.tested = tested
        store(provider.results, check, result)
        print(f"{result.status} ({result.reason or f'{result.seconds:.0f} s'})", flush=True)


def main(checks: list[Check], arguments: list[str]) -> int:
    parser = argument_parser()
    options = parser.parse_intermixed_args(arguments)
    try:
        skipped = matching(checks, options.skip)
        selected = [check for check in matching(checks, options.names or ["*"]) if check not in skipped]
    except LookupError as error:
        parser.error(str(error))
    if not selected:
        parser.error("all selected checks are skipped")
    if options.list:
        for check in selected:
            print(f"{check.name:29}{check.minutes:4} min  {check.command}")
        return 0

    folder = options.results.resolve()
    folder.mkdir(parents=True, exist_ok=True)
    if not options.report:
        given = {name.upper(): path for name in (*PROGRAMS, "benches") if (path := getattr(options, name))}
        provider = Provider(
            folder, may_build=not options.no_build, may_install=options.install, has_internet=options.internet, given=given
        )
        with (folder / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                parser.error(f"another run uses {folder}")
            pending = [check for check in selected if not (options.resume and load(folder, check).status == "passed")]
            # An interrupted run must not show the results of the run before it.
            (folder / "results.md").unlink(missing_ok=True)
            if not options.resume:
                for check in pending:
                    store(folder, check, Result("not run", "not started"))
            for number in (signal.SIGINT, signal.SIGTERM):
                signal.signal(number, signal.default_int_handler)
            # `nohup` ignores this signal.
            if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
                signal.signal(signal.SIGHUP, signal.default_int_handler)
            with suppress(KeyboardInterrupt):
                run(pending, provider, options.minutes)

    results = {check.name: load(folder, check) for check in selected}
    report = f"{table(results)}{len(selected)} of {len(checks)} checks were selected."
    (folder / "results.md").write_text(f"{report}\n")
    print(f"\n{report} Their logs are in {folder}")
    return exit_code(results)
