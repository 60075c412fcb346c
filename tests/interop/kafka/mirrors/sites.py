"""Tidelog clusters that can run mirrors."""

import sys
import time

from harness.cluster import Cluster
from harness.commands import until

STARTED = time.monotonic()


class Site(Cluster):
    """Brokers that share a `mirror_sources_dir`."""

    def __init__(self, program, brokers=3, **configs):
        super().__init__(program, brokers, **configs)
        self.sources = self.home / "sources"
        self.sources.mkdir()
        self.configure(mirror_sources_dir=self.sources)

    def add_source(self, name, **keys):
        (self.sources / f"{name}.toml").write_text("".join(f'{key} = "{value}"\n' for key, value in keys.items()))

    def described(self, mirror, kind):
        return self.objects(kind, "mirror", "describe", mirror, "--partitions")

    def wait(self, mirror, what, holds, seconds=180):
        """Waits for a condition, and describes the mirror if that fails."""
        try:
            until(what, holds, seconds)
        except AssertionError:
            print(self.tidelog("mirror", "describe", mirror), file=sys.stderr)
            raise


def ends(partitions):
    """Returns the end offsets in the output of `mirror describe` or `mirror promote`."""
    return {(it["topic"], it["partition"]): it["end_offset"] for it in partitions}


def assert_equal(what, found, expected):
    """Compares two lists in any order, and names a few differences."""
    assert sorted(found) == sorted(expected), (
        f"{what}: {len(found)} instead of {len(expected)}; missing {sorted(set(expected) - set(found))[:5]}, "
        f"unexpected {sorted(set(found) - set(expected))[:5]}"
    )


def light(command):
    """Makes a Java command start faster and use less processor time."""
    return [command[0], "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", *command[1:]]


def report(text):
    print(f"{time.monotonic() - STARTED:4.0f} s  {text}", flush=True)
