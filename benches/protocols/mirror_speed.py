"""Copies equal backlogs from Apache Kafka into Tidelog, by a mirror and by MirrorMaker 2 in turns.

Each copier has a topic in one Kafka broker, and a target of its own that syncs before it acknowledges. Both read
committed records, and run through all rounds. An open transaction hides a backlog while it is written, and the clock
runs from its commit until the target has the last record. So no start-up is measured, and uncounted rounds let the JVMs
compile their code. The processor time is that of the copier and its target, without Kafka's.

Prints the median and the range of the rounds. MB are those of the uncompressed values. The defaults need 8 GB of disk.
"""

import argparse
import os
import random
import statistics
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))
sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/interop/kafka/mirrors"))
from harness.apache_kafka import CONNECT, java, start_kafka
from harness.commands import until
from harness.installs import python
from harness.usage import processor_seconds
from sites import Site

try:
    from confluent_kafka import Consumer, Producer, TopicPartition
    from confluent_kafka.admin import AdminClient, NewTopic
except ImportError:
    sys.exit(subprocess.call([python("confluent-kafka==2.17.0"), *sys.argv]))


class Load(NamedTuple):
    value_bytes: int
    codec: str


LOADS = {"large": Load(1000, "none"), "small": Load(100, "none"), "compressed": Load(1000, "lz4")}
PARTITIONS = range(4)
POLL_SECONDS = 0.02
KAFKA_CONFIGS = [f"transaction.state.log.{it}=1" for it in ("replication.factor", "min.isr", "num.partitions")]
# Tuned for throughput: a task for each core, large fetches and batches, requests in parallel, and few offset syncs.
MIRROR_MAKER = """
clusters=kafka,tidelog
kafka.bootstrap.servers={kafka}
tidelog.bootstrap.servers={tidelog}
kafka->tidelog.enabled=true
kafka->tidelog.topics=maker
replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
replication.factor={brokers}
checkpoints.topic.replication.factor=1
heartbeats.topic.replication.factor=1
offset-syncs.topic.replication.factor=1
config.storage.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
offset.storage.partitions=1
status.storage.partitions=1
sync.topic.acls.enabled=false
emit.heartbeats.enabled=false
tasks.max={tasks}
offset.lag.max=100000
tidelog.plugin.discovery=service_load
kafka.consumer.isolation.level=read_committed
kafka.consumer.max.poll.records=5000
kafka.consumer.max.partition.fetch.bytes=2097152
kafka.consumer.receive.buffer.bytes=-1
tidelog.producer.acks=all
tidelog.producer.enable.idempotence=true
tidelog.producer.max.in.flight.requests.per.connection=5
tidelog.producer.batch.size=524288
tidelog.producer.max.request.size=4194304
tidelog.producer.linger.ms=10
tidelog.producer.send.buffer.bytes=-1
tidelog.producer.compression.type={codec}
"""


def write_hidden(kafka, topic, load, count):
    """Writes `count` records to each partition. Returns the producer whose open transaction holds the first ones."""
    generator = random.Random(1)
    words = [generator.randbytes(5).hex() for _ in range(1000)]
    values = ["".join(generator.choices(words, k=load.value_bytes // 10)).encode() for _ in range(10_007)]
    gate = Producer({"bootstrap.servers": kafka, "transactional.id": topic, "transaction.timeout.ms": 900_000})
    gate.init_transactions(120)
    gate.begin_transaction()
    for partition in PARTITIONS:
        gate.produce(topic, values[0], partition=partition)
    assert gate.flush(120) == 0
    batches = {"compression.type": load.codec, "batch.size": ARGUMENTS.batch_bytes, "linger.ms": 100}
    producer = Producer({"bootstrap.servers": kafka, "enable.idempotence": True, **batches})
    for number in range(1, count):
        for partition in PARTITIONS:
            producer.produce(topic, values[number % len(values)], partition=partition)
        # The producer's queue takes 100,000 records.
        if number % 20_000 == 0 or number == count - 1:
            assert producer.flush(120) == 0
    return gate


def turn(kafka, topic, target, processes, load):
    count = ARGUMENTS.megabytes * 10**6 // load.value_bytes // len(PARTITIONS)
    with closing(Consumer({"bootstrap.servers": target.bootstrap, "group.id": "watcher"})) as watcher:

        def end(partition):
            return watcher.get_watermark_offsets(TopicPartition(topic, partition), timeout=60)[1]

        starts = [end(it) for it in PARTITIONS]
        gate = write_hidden(kafka, topic, load, count)
        # Kafka's dirty pages would delay the target's syncs.
        os.sync()
        assert [end(it) for it in PARTITIONS] == starts, "the copy has begun before the clock"
        pids = [process.pid for process in processes]
        used_before = processor_seconds(*pids)
        began = time.monotonic()
        gate.commit_transaction(120)
        for partition in PARTITIONS:
            while end(partition) < starts[partition] + count:
                assert time.monotonic() < began + 600, f"the copy of {topic} does not end"
                time.sleep(POLL_SECONDS)
        elapsed = time.monotonic() - began
        used = processor_seconds(*pids) - used_before
    for partition, start in enumerate(starts):
        found = len(target.tidelog("consume", topic, "-p", partition, "-o", f"{start}:end", "-f", "."))
        assert found == count, f"{topic}/{partition} has {found} new records instead of {count}"
    return {"MB/s": ARGUMENTS.megabytes / elapsed, "processor seconds for each GB": used * 1000 / ARGUMENTS.megabytes}


def measure(load):
    """Returns the figures of each counted round, for the mirror and for MirrorMaker."""
    with Site(ARGUMENTS.tidelog, ARGUMENTS.brokers) as ours, Site(ARGUMENTS.tidelog, ARGUMENTS.brokers) as theirs:
        kafka = start_kafka(ours, *KAFKA_CONFIGS)
        admin = AdminClient({"bootstrap.servers": kafka})
        for created in admin.create_topics([NewTopic(it, len(PARTITIONS), 1) for it in ("mirror", "maker")]).values():
            created.result()
        ours.add_source("kafka", bootstrap=kafka)
        until("Kafka serves the new topic", lambda: ours.succeeds("mirror", "create", "kafka", "--topics", "mirror"))
        tasks = min(len(os.sched_getaffinity(0)), len(PARTITIONS))
        (file := theirs.home / "maker.properties").write_text(
            MIRROR_MAKER.format(
                kafka=kafka, tidelog=theirs.bootstrap, brokers=ARGUMENTS.brokers, tasks=tasks, codec=load.codec
            )
        )
        # A full heap from the start, and the collector with the highest throughput.
        jvm, *command = java("connect.mirror.MirrorMaker")
        maker = theirs.start("maker", jvm, "-Xms1g", "-XX:+UseParallelGC", *command, file, "--clusters", "tidelog")
        until("the mirror has created its topic", lambda: ours.succeeds("topic", "describe", "mirror"))
        until("MirrorMaker has created its topic", lambda: theirs.succeeds("topic", "describe", "maker"), 300)

        copiers = [("mirror", ours, [*ours.brokers.values()]), ("maker", theirs, [*theirs.brokers.values(), maker])]
        rounds = []
        for number in range(-ARGUMENTS.warm_up, ARGUMENTS.rounds):
            figures = {topic: turn(kafka, topic, target, processes, load) for topic, target, processes in copiers}
            print(load, "warm-up" if number < 0 else f"round {number + 1}", figures, file=sys.stderr)
            rounds.append(figures)
            copiers.reverse()
        return rounds[ARGUMENTS.warm_up :]


def spread(values):
    digits = 0 if min(values) >= 20 else 2
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def main():
    print(f"| Values | | Mirror | MirrorMaker {CONNECT} | Ratio |\n|---|---|---|---|---|")
    for load in (LOADS[name] for name in ARGUMENTS.loads):
        rounds = measure(load)
        for figure in rounds[0]["mirror"]:
            ours, theirs = ([it[copier][figure] for it in rounds] for copier in ("mirror", "maker"))
            cells = map(spread, (ours, theirs, [one / other for one, other in zip(ours, theirs, strict=True)]))
            print(f"| {load.value_bytes} B, codec {load.codec} | {figure} | {' | '.join(cells)} |", flush=True)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("tidelog")
parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS))
parser.add_argument("--rounds", type=int, default=3)
parser.add_argument("--warm-up", type=int, default=2, help="uncounted rounds")
parser.add_argument("--megabytes", type=int, default=400, help="of each backlog")
parser.add_argument("--batch-bytes", type=int, default=16_384, help="at the source; the default is that of Java")
parser.add_argument("--brokers", type=int, choices=(1, 3), default=1, help="and replicas of each target")
ARGUMENTS = parser.parse_args()
main()
