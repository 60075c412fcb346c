"""Stores the result of each check, and prints them as a table."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

from checks import Check

Status = Literal["passed", "failed", "not run"]


@dataclass
class Result:
    status: Status
    reason: str = ""
    # Both times include builds and installations.
    seconds: float = 0
    processor_seconds: float = 0
    # The commit, and the checksum of a given program. A resumed run can mix several.
    tested: str = ""


def load(folder: Path, check: Check) -> Result:
    file = folder / f"{check.name}.json"
    return Result(**json.loads(file.read_text())) if file.exists() else Result("not run", "not started")


def store(folder: Path, check: Check, result: Result) -> None:
    file = folder / f"{check.name}.new"
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(json.dumps(asdict(result)))
    file.replace(file.with_suffix(".json"))


def table(results: dict[str, Result]) -> str:
    """Returns a table in Markdown, and a line of totals."""
    rows = [["Check", "Result", "Time", "Processor", "Tested", "Log", "Reason"]]
    for name, result in results.items():
        details = [f"{result.seconds:.0f} s", f"{result.processor_seconds:.0f} s", result.tested, f"{name}.log"]
        rows.append([name, result.status, *(details if result.tested else [""] * 4), result.reason.replace("|", "/")])
    # Reasons can be long, so their column is not padded.
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)][:-1] + [len("Reason")]
    rows.insert(1, ["-" * width for width in widths])
    lines = [f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows]
    statuses = [result.status for result in results.values()]
    totals = f"{statuses.count('passed')} passed, {statuses.count('failed')} failed, {statuses.count('not run')} not run"
    return "\n".join([*lines, "", totals, ""])


def exit_code(results: dict[str, Result]) -> int:
    statuses = {result.status for result in results.values()}
    if "failed" in statuses:
        return 1
    return 3 if "not run" in statuses else 0
