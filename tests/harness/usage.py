"""Reads the CPU time and the memory of processes from /proc."""

import os
import re
from pathlib import Path


def processor_seconds(*pids: int | str) -> float:
    """Returns the user and system time of these processes together. A thread is `PID/task/TID`."""
    ticks = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13] for pid in pids)
    return sum(int(user) + int(system) for user, system in ticks) / os.sysconf("SC_CLK_TCK")


def memory_kib(pid: int, field: str = "RssAnon") -> int:
    """Returns a field of the process's status. The default leaves out mapped segments."""
    return int(re.findall(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0])
