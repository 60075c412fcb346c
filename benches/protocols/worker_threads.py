"""Measures what a record costs three brokers with 1, 8 and 16 async workers, and the share of their busiest thread.

Eight `tidelog bench` write single records at a fixed rate, each to a topic of its own. The last row is a model of a broker
with eight runtimes that share nothing: eight clusters with one worker, each with one of the topics. The cost of a record
leaves out what the idle brokers use, so that the model does not pay for its further heartbeats.

Cells are the median and the range of the rounds.
"""

import argparse
import json
import os
import statistics
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))
from harness.cluster import Cluster
from harness.usage import processor_seconds

TOPICS = 8
WARM_UP_S = 6
IDLE_S = 4
# The workers of a broker, and the number of clusters.
LAYOUTS = {"1 worker": (1, 1), "8 workers": (8, 1), "16 workers": (16, 1), "8 clusters with 1 worker": (1, TOPICS)}


@dataclass
class Usage:
    """The processor time of a broker in seconds. `total` includes the threads that have ended."""

    total: float
    threads: dict[str, float]


def usage(pid: int) -> Usage:
    threads = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        try:
            threads[thread.name] = processor_seconds(f"{pid}/task/{thread.name}")
        except OSError:
            continue
    return Usage(processor_seconds(pid), threads)


def watch(pids: list[int], seconds: int) -> tuple[float, float]:
    """Returns the processors that the brokers use, and the largest share of a thread in its broker's time."""
    before = [usage(pid) for pid in pids]
    time.sleep(seconds)
    processors, share = 0.0, 0.0
    for start, end in zip(before, map(usage, pids), strict=True):
        used = end.total - start.total
        processors += used / seconds
        busiest = max(now - start.threads.get(name, 0) for name, now in end.threads.items())
        share = max(share, busiest / used if used else 0)
    return processors, share


def new_cluster(program: str, workers: int) -> Cluster:
    cluster = Cluster(program, 3)
    cluster.broker_environment["TOKIO_WORKER_THREADS"] = str(workers)
    return cluster


def turn(options: argparse.Namespace, workers: int, cluster_count: int) -> dict[str, float]:
    with ExitStack() as stack:
        clusters = [stack.enter_context(new_cluster(options.tidelog, workers)) for _ in range(cluster_count)]
        homes = {f"t{number}": clusters[number % cluster_count] for number in range(TOPICS)}
        for topic, cluster in homes.items():
            cluster.tidelog("topic", "create", topic, "--partitions", options.partitions // TOPICS)
        for cluster in clusters:
            cluster.wait_until_healthy()
        pids = [broker.pid for cluster in clusters for broker in cluster.brokers.values()]
        os.sync()
        idle, _ = watch(pids, IDLE_S)

        loads = []
        for topic, cluster in homes.items():
            load = (
                f"bench produce --topic {topic} --rate {options.rate // TOPICS} --warm-up {WARM_UP_S} "
                f"--duration {options.seconds + 1} --output json"
            )
            loads.append(cluster.start(topic, *cluster.command(*load.split())))
        time.sleep(WARM_UP_S + 0.5)
        busy, share = watch(pids, options.seconds)
        assert all(load.wait(120) == 0 for load in loads), "a load has failed"
        results = [json.loads(cluster.lines(topic)[-1]) for topic, cluster in homes.items()]
    return {
        "processor time for a record, µs": (busy - idle) / options.rate * 1e6,
        "busiest thread, %": 100 * share,
        "p50, ms": statistics.median(result["latency_ms"]["p50"] for result in results),
    }


def spread(values: list[float]) -> str:
    digits = 0 if min(values) >= 10 else 1
    return f"{statistics.median(values):,.{digits}f} [{min(values):,.{digits}f}, {max(values):,.{digits}f}]"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tidelog", help="the program, a release build")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--partitions", type=int, default=1000, help="of all topics together (default: 1000)")
    parser.add_argument("--rate", type=int, default=1000, help="records a second of all topics (default: 1000)")
    parser.add_argument("--seconds", type=int, default=8, help="length of a measurement (default: 8)")
    options = parser.parse_args()
    if min(options.rounds, options.seconds) < 1 or min(options.partitions, options.rate) < TOPICS:
        parser.error(f"--rounds and --seconds must be at least 1, and --partitions and --rate at least {TOPICS}")
    options.rate -= options.rate % TOPICS

    rows: dict[str, dict[str, list[float]]] = {name: {} for name in LAYOUTS}
    for _ in range(options.rounds):
        for name, layout in LAYOUTS.items():
            for column, figure in turn(options, *layout).items():
                rows[name].setdefault(column, []).append(figure)
    columns = next(iter(rows.values()))
    print(f"| | {' | '.join(columns)} |\n|---|{'---|' * len(columns)}")
    for name, figures in rows.items():
        print(f"| {name} | {' | '.join(map(spread, figures.values()))} |")


if __name__ == "__main__":
    main()
