"""Measures the accepted records a second of a share group, on Tidelog and on Apache Kafka in turns.

Both have three brokers, keep three replicas, and sync before they confirm an accept. One Java process drains a backlog
of 100-byte records from three partitions, with the client's defaults. The clock runs from 20 % to 80 % of the confirmed
accepts, which leaves out the joins and the last waits. Each record must be accepted exactly once. Prints the median and
the range of the rounds.
"""

import argparse
import statistics
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))
from harness.apache_kafka import KAFKA, compiled, java
from harness.cluster import Cluster
from harness.commands import run
from harness.ports import free_port

KAFKA_CONFIGS = [
    # This is `flush.messages` for all topics, including the one with the state of share groups.
    "log.flush.interval.messages=1",
    "min.insync.replicas=2",
    "share.coordinator.state.topic.min.isr=2",
    # Neither the window of locks nor a late assignment should keep a consumer idle.
    "group.share.partition.max.record.locks=10000",
    "group.share.max.partition.max.record.locks=10000",
    "group.share.heartbeat.interval.ms=500",
    "group.share.min.heartbeat.interval.ms=500",
    "auto.create.topics.enable=false",
]


def start_kafka(cluster, configs):
    """Starts three brokers, and returns their addresses."""
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(6)]
    brokers, controllers = addresses[:3], addresses[3:]
    voters = ",".join(f"{node}@{address}" for node, address in enumerate(controllers))
    for node, address in enumerate(brokers):
        file = cluster.home / f"kafka-{node}.properties"
        file.write_text(
            f"process.roles=broker,controller\nnode.id={node}\ncontroller.quorum.voters={voters}\n"
            f"listeners=PLAINTEXT://{address},CONTROLLER://{controllers[node]}\n"
            f"controller.listener.names=CONTROLLER\nlog.dirs={cluster.home}/kafka-{node}\n" + "\n".join(configs)
        )
        run(*java("kafka.tools.StorageTool"), "format", "-t", "A" * 21 + "Q", "-c", file)
        cluster.start(f"kafka-output-{node}", *java("kafka.Kafka"), file)
    for address in brokers:
        run(*java("tools.TopicCommand"), "--bootstrap-server", address, "--list")
    return ",".join(brokers)


def turn(client, address, name, consumers, records):
    print(address, name, consumers, records, file=client.stdin, flush=True)
    rate = float(client.stdout.readline())
    print(f"{name}: {rate:.0f} records a second", file=sys.stderr)
    return rate


def spread(values):
    digits = 0 if min(values) >= 20 else 2
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tidelog")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--warm-up", type=int, default=4, help="uncounted rounds, in which the JVMs compile their code")
    parser.add_argument("--records", type=int, default=1_500_000, help="the backlog of each turn")
    parser.add_argument("--consumers", type=int, nargs="+", default=[1, 6])
    parser.add_argument("--kafka-config", action="append", default=[], metavar="KEY=VALUE")
    options = parser.parse_args()
    driver = compiled("ShareSpeed", sources=Path(__file__).parent)
    with Cluster(options.tidelog) as cluster:
        kafka = start_kafka(cluster, KAFKA_CONFIGS + options.kafka_config)
        client = cluster.start("client", *driver, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        rows: dict[int, list[tuple[float, float, float]]] = {consumers: [] for consumers in options.consumers}
        for number in range(options.warm_up + options.rounds):
            for consumers, rounds in rows.items():
                ours = turn(client, cluster.bootstrap, f"tidelog-{number}-{consumers}", consumers, options.records)
                theirs = turn(client, kafka, f"kafka-{number}-{consumers}", consumers, options.records)
                rounds.append((ours, theirs, ours / theirs))
    print(f"| Consumers | Tidelog | Kafka {KAFKA} | Ratio within a round |\n|---|---|---|---|")
    for consumers, rounds in rows.items():
        columns = zip(*rounds[options.warm_up :], strict=True)
        print(f"| {consumers} | {' | '.join(map(spread, columns))} |")


if __name__ == "__main__":
    main()
