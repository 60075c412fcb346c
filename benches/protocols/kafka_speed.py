"""Runs Kafka's performance tools against Tidelog and Apache Kafka in turns: kafka_speed.py TIDELOG [ROUNDS]

Both have one broker and a topic of one partition. Prints MB/s: the median, and the range of the rounds. A first,
uncounted turn lets Kafka's broker compile its code.
"""

import re
import statistics
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))
from harness.apache_kafka import java, start_kafka
from harness.cluster import Cluster
from harness.commands import run

# The configs of a topic with which each system syncs before it acknowledges, and with which it does not.
DURABILITY = {
    "synced": {"Tidelog": [], "Kafka": ["--config", "flush.messages=1"]},
    "not synced": {"Tidelog": ["--config", "flush_mode=interval"], "Kafka": []},
}
RECORDS = {1024: 400_000, 100: 2_000_000}


def turn(address, topic, configs, size):
    """Yields the speed of producing, and of consuming."""
    topics = [*java("tools.TopicCommand"), "--bootstrap-server", address, "--topic", topic]
    if address == cluster.bootstrap:
        # Kafka's tool refuses the names of configs that it does not know.
        cluster.tidelog("topic", "create", topic, "--partitions", 1, *configs)
    else:
        run(*topics, "--create", "--partitions", 1, *configs)
    load = f"--topic {topic} --num-records {RECORDS[size]} --record-size {size} --throughput -1 --producer-props"
    settings = f"bootstrap.servers={address} acks=all linger.ms=5 batch.size=131072"
    yield float(
        re.findall(r"([\d.]+) MB/sec", run(*java("tools.ProducerPerformance"), *f"{load} {settings}".split()))[-1]
    )
    load = f"--bootstrap-server {address} --topic {topic} --messages {RECORDS[size]}"
    # The column fetch.MB.sec leaves out the time to join the group.
    yield float(run(*java("tools.ConsumerPerformance"), *load.split()).splitlines()[-1].split(",")[8])
    run(*topics, "--delete")


with Cluster(sys.argv[1], brokers=1) as cluster:
    addresses, rows = {"Tidelog": cluster.bootstrap, "Kafka": start_kafka(cluster)}, {}
    for system, address in addresses.items():
        list(turn(address, "warm-up", DURABILITY["synced"][system], 1024))
    for number in range(int(sys.argv[2]) if sys.argv[2:] else 3):
        for size, (durability, configs) in ((size, it) for size in RECORDS for it in DURABILITY.items()):
            for system, address in addresses.items():
                produced, consumed = turn(address, f"t-{number}-{size}-{durability[0]}", configs[system], size)
                rows.setdefault(f"produce {size} B, {durability}", {}).setdefault(system, []).append(produced)
                rows.setdefault(f"consume {size} B", {}).setdefault(system, []).append(consumed)
    print("| MB/s | Tidelog | Kafka |\n|---|---|---|")
    for row, systems in sorted(rows.items(), reverse=True):
        cells = (f"{statistics.median(it):.0f} ({min(it):.0f} to {max(it):.0f})" for it in systems.values())
        print(f"| {row} | {' | '.join(cells)} |")
