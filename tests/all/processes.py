"""Runs a command with a time limit, and ends all processes that it has started."""

import ctypes
import os
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import TextIO

ROOT = Path(__file__).resolve().parents[2]
PR_SET_CHILD_SUBREAPER = 36
# The time in which an interrupted command can stop its brokers and delete their data.
GRACE_SECONDS = 20


def execute(command: str, environment: dict[str, str], minutes: float, log: TextIO) -> str | None:
    """Runs a line of bash in the root of the checkout. Returns why it has failed, or None."""
    # The brokers of `tidelog dev` outlive their parent. This makes them children of this process.
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "cannot adopt orphaned processes")
    print(f"$ {command}", file=log, flush=True)
    # A shell that starts this program may pass on children, such as that of `> >(tee FILE)`.
    inherited = children()
    process = subprocess.Popen(
        ["bash", "-euo", "pipefail", "-c", command],
        cwd=ROOT,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=log,
        stderr=log,
        start_new_session=True,
    )
    try:
        if not wait(process, minutes * 60):
            return f"timed out after {minutes:g} min"
        return f"exit code {process.returncode}" if process.returncode else None
    finally:
        try:
            if process.returncode is None:
                os.killpg(process.pid, signal.SIGINT)
                wait(process, GRACE_SECONDS)
        finally:
            while remaining := children() - inherited:
                for pid in remaining:
                    os.kill(pid, signal.SIGKILL)
                    os.waitpid(pid, 0)


def wait(process: subprocess.Popen[bytes], seconds: float) -> bool:
    """Returns whether the process ends in time. Also reaps orphans, because checks wait until killed brokers are gone."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == process.pid:
            process.returncode = os.waitstatus_to_exitcode(status)
            return True
        if pid == 0:
            time.sleep(0.02)
    return False


def children() -> set[int]:
    found = set()
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):
            if f"\nPPid:\t{os.getpid()}\n".encode() in Path("/proc", pid, "status").read_bytes():
                found.add(int(pid))
    return found
