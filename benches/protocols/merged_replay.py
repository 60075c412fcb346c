"""Measures `tidelog replay`, which merges partitions by time, beside `tidelog consume`, and the memory of both.

Usage: merged_replay.py PROGRAM [--rounds N] [--quick] [--dir DIR]

One broker and the command share the machine, and the records are in the page cache. Both commands write the values to
/dev/null, after one uncounted run has checked the order of the replay. The timestamps take turns among the partitions,
which is the worst case for a merge. Cells are the median and the range of the rounds.

Exits with 1 if a replay needs more than 256 MiB.
"""

import argparse
import os
import statistics
import subprocess
import sys
import time
from dataclasses import dataclass, replace
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))
from harness.cluster import Cluster

MEMORY_MAX_MIB = 256


@dataclass
class Load:
    name: str
    partitions: int
    records_each: int
    value_bytes: int
    batch_bytes: int
    # Partition 0 has this many further records, all older than those of the others.
    records_behind: int = 0

    def records(self):
        return self.partitions * self.records_each + self.records_behind


LOADS = [
    Load("100 partitions, 100 B", 100, 50_000, 100, 65536),
    Load("100 partitions, 1,000 B", 100, 10_000, 1000, 65536),
    Load("4,096 partitions, 1,000 B, batches of 8 KiB", 4096, 128, 1000, 8192),
    Load("4,096 partitions, 1,000 B, batches of 128 KiB", 4096, 128, 1000, 131072),
    Load("the same, and one partition far behind", 4096, 128, 1000, 131072, records_behind=500_000),
]


def start(cluster, arguments, stdout=subprocess.DEVNULL, **options):
    return cluster.start("command", *cluster.command(*arguments, "--quiet"), stdout=stdout, **options)


def measure(cluster, *arguments):
    """Runs a command, and returns its seconds and its peak resident memory in MiB."""
    started = time.monotonic()
    process = start(cluster, arguments)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    check(process)
    return time.monotonic() - started, usage.ru_maxrss / (1 << 20 if sys.platform == "darwin" else 1 << 10)


def check(process):
    if process.wait() != 0:
        sys.exit(f"failed: {' '.join(process.args)}")


def fill(cluster, load):
    """Writes the records partition by partition, so that the batches are full. Record N has the timestamp N."""
    measure(cluster, "topic", "create", "t", "-p", load.partitions)
    cluster.wait_until_healthy(600)
    produce = ["produce", "t", "-f", "%p %T %v", "--batch-bytes", load.batch_bytes]
    producer = start(cluster, produce, stdin=subprocess.PIPE)
    value = "x" * load.value_bytes
    producer.stdin.writelines(f"0 {number} {value}\n" for number in range(load.records_behind))
    for partition in range(load.partitions):
        numbers = range(load.records_behind + partition, load.records(), load.partitions)
        producer.stdin.writelines(f"{partition} {number} {value}\n" for number in numbers)
    producer.stdin.close()
    check(producer)


def verify(cluster, load):
    replay = start(cluster, ["replay", "t", "-f", r"%T\n"], stdout=subprocess.PIPE)
    count = 0
    for line in replay.stdout:
        if int(line) != count:
            sys.exit(f"record {count} of the replay has the timestamp {int(line)}")
        count += 1
    check(replay)
    if count != load.records():
        sys.exit(f"the replay has {count} of {load.records()} records")


def cell(values, digits=0):
    if not values:
        return ""
    low, middle, high = (f"{value:,.{digits}f}" for value in (min(values), statistics.median(values), max(values)))
    return f"{middle} [{low}, {high}]"


def row(cluster, load, rounds):
    """Prints the figures of a load, and returns the peak memory of its replays."""
    megabytes = load.records() * load.value_bytes / 1e6
    replays = []
    consumes = []
    for _ in range(rounds):
        replays.append(measure(cluster, "replay", "t"))
        # A consumer opens all partitions at once, and a broker allows 1,000 on a stream.
        if load.partitions <= 1000:
            consumes.append(measure(cluster, "consume", "t", "-o", ":end"))
    peak_mib = max(mib for _, mib in replays)
    cells = [
        load.name,
        cell([megabytes / seconds for seconds, _ in consumes]),
        cell([megabytes / seconds for seconds, _ in replays]),
        cell([consume[0] / replay[0] for consume, replay in zip(consumes, replays, strict=False)], 2),
        f"{peak_mib:.0f}",
    ]
    print(f"| {' | '.join(cells)} |", flush=True)
    return peak_mib


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="a release build of tidelog")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--quick", action="store_true", help="tiny loads, to check that the benchmark works")
    parser.add_argument("--dir", help="where the broker stores its data, up to 2 GB")
    arguments = parser.parse_args()
    print("| Load | `consume`, MB/s | `replay`, MB/s | Ratio within a round | Peak memory of `replay`, MiB |")
    print("|---|---|---|---|---|")
    peaks_mib = []
    for load in LOADS:
        if arguments.quick:
            load = replace(load, partitions=10, records_each=100, records_behind=load.records_behind // 1000)
        with Cluster(arguments.program, 1, parent=arguments.dir, log="error") as cluster:
            fill(cluster, load)
            verify(cluster, load)
            peaks_mib.append(row(cluster, load, arguments.rounds))
    if max(peaks_mib) > MEMORY_MAX_MIB:
        sys.exit(f"a replay needed more than {MEMORY_MAX_MIB} MiB")


if __name__ == "__main__":
    main()
