"""Runs the parts of a script, such as one for each client, and reports those that cannot run."""

import os
import sys
from collections.abc import Callable, Mapping, Sequence


class Skipped(Exception):
    """A client or a tool cannot be installed."""


def each(parts: Mapping[str, Callable[[], object]], names: Sequence[str]) -> None:
    """Runs the named parts, or all. A part that cannot run is skipped, unless it was named."""
    for name in names or parts:
        try:
            print(f"{name}: {parts[name]() or 'ok'}", flush=True)
        except Skipped as reason:
            skip(name, reason, names)


def skip(name: str, reason: Skipped, names: Sequence[str]) -> None:
    """Reports a part that cannot run. Exits with an error if it is one of `names`, or if `CI` is set."""
    if name in names or os.environ.get("CI"):
        sys.exit(f"{name} cannot run: {reason}")
    print(f"SKIPPED: {name} ({reason})", flush=True)
