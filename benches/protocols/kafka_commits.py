"""Measures commits a second of Tidelog and Apache Kafka in turns: kafka_commits.py TIDELOG [ROUNDS [SECONDS [CONFIG...]]]

Both have three brokers, keep three replicas, and sync before they acknowledge. One Java process loads both. Each
transaction writes 100 bytes to each of three partitions, and is read back after the turn. Uncounted turns let the JVMs
compile their code. Prints the median and the range of the rounds. Each CONFIG is a `KEY=VALUE` for Kafka's brokers.

Kafka acknowledges a commit before it writes the markers. If the next transaction comes too early, it waits for
`add.partitions.to.txn.retry.backoff.ms`, 20 by default, so measure with a lower value too.
"""

import statistics
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))
from harness.apache_kafka import KAFKA, compiled, java
from harness.cluster import Cluster
from harness.commands import run
from harness.ports import free_port
from harness.usage import processor_seconds

ROUNDS = int(sys.argv[2]) if sys.argv[2:] else 5
SECONDS = int(sys.argv[3]) if sys.argv[3:] else 6
# On two cores, three JVMs still get faster after four minutes.
WARM_UP_TURNS = 16
# The first config is `flush.messages` for all topics, including the internal ones.
DURABILITY = ["log.flush.interval.messages=1", "min.insync.replicas=2", "transaction.state.log.min.isr=2"]


def start_kafka(cluster):
    """Starts three brokers. Returns their addresses and processes."""
    ports = {node: free_port() for node in cluster.ports}
    brokers = []
    voters = ",".join(f"{node}@127.0.0.1:{port + 1}" for node, port in ports.items())
    for node, port in ports.items():
        (file := cluster.home / f"kafka-{node}.properties").write_text(
            f"process.roles=broker,controller\nnode.id={node}\ncontroller.quorum.voters={voters}\n"
            f"listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{port + 1}\n"
            f"controller.listener.names=CONTROLLER\nlog.dirs={cluster.home}/kafka-{node}\n"
            "auto.create.topics.enable=false\n" + "\n".join(DURABILITY + sys.argv[4:])
        )
        run(*java("kafka.tools.StorageTool"), "format", "-t", "A" * 21 + "Q", "-c", file)
        brokers.append(cluster.start(f"kafka-output-{node}", *java("kafka.Kafka"), file))
    for port in ports.values():
        run(*java("tools.TopicCommand"), "--bootstrap-server", f"127.0.0.1:{port}", "--list")
    return ",".join(f"127.0.0.1:{port}" for port in ports.values()), brokers


def turn(client, address, brokers, topic, producers, seconds):
    print(address, topic, producers, seconds, file=client.stdin, flush=True)
    assert client.stdout.readline() == "ready\n"
    pids = [broker.pid for broker in brokers]
    before = processor_seconds(*pids)
    commits, elapsed = map(float, client.stdout.readline().split())
    used = 1000 * (processor_seconds(*pids) - before)
    assert client.stdout.readline() == "verified\n"
    return {"commits a second": commits / elapsed, "brokers' processor ms for each commit": used / commits}


def spread(values):
    digits = 0 if min(values) >= 20 else 2
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


with Cluster(sys.argv[1], 3) as cluster:
    systems, rows = {"Tidelog": (cluster.bootstrap, cluster.brokers.values()), "Kafka": start_kafka(cluster)}, {}
    driver = compiled("Commits", sources=Path(__file__).parent)
    client = cluster.start("client", *driver, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    turn(client, *systems["Tidelog"], "warm-up", 16, 2 * SECONDS)
    for number in range(WARM_UP_TURNS):
        print("warm-up:", turn(client, *systems["Kafka"], f"warm-up-{number}", 16, 5 * SECONDS), file=sys.stderr)
    for number in range(ROUNDS):
        for producers, system in ((producers, system) for producers in (1, 16) for system in systems):
            figures = turn(client, *systems[system], f"t-{number}-{producers}", producers, SECONDS)
            print(f"{system}, {producers}:", figures, file=sys.stderr)
            for figure, value in figures.items():
                rows.setdefault((figure, producers), {}).setdefault(system, []).append(value)
    print(f"| | Producers | Tidelog | Kafka {KAFKA} | Ratio |\n|---|---|---|---|---|")
    for (figure, producers), values in rows.items():
        ratios = [ours / theirs for ours, theirs in zip(*values.values())]
        print(f"| {figure} | {producers} | {' | '.join(map(spread, [*values.values(), ratios]))} |")
