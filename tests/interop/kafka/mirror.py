"""Moves topics and groups from Apache Kafka into Tidelog with MirrorMaker 2: mirror.py TIDELOG [TOPICS]

The topics have mixed configs, and every tenth has a group. Checks the records, the configs, the translated offsets, and
that a later change of a config arrives.
"""

import subprocess
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness.apache_kafka import java, start_kafka
from harness.cluster import Cluster
from harness.commands import until
from harness.installs import python

try:
    from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
    from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
except ImportError:
    sys.exit(subprocess.call([python("confluent-kafka==2.17.0"), *sys.argv]))

# Under load, MirrorMaker may keep only the translation of the last offset, so the groups have read all records.
RECORDS = COMMITTED = 5
# The configs of a topic in Kafka, and what Tidelog describes where that differs.
CONFIGS = [
    ({}, {}),
    ({"cleanup.policy": "compact", "max.compaction.lag.ms": "86400000", "min.compaction.lag.ms": "1000"}, {}),
    (
        {"cleanup.policy": "compact,delete", "min.cleanable.dirty.ratio": "1.0E-4"},
        {"min.cleanable.dirty.ratio": "0.0001"},
    ),
    ({"max.message.bytes": "20971520", "retention.ms": "-1"}, {"max.message.bytes": "17760256"}),
    ({"retention.bytes": "-2", "index.interval.bytes": "1"}, {"retention.bytes": "-1", "index.interval.bytes": "512"}),
    ({"compression.type": "gzip", "compression.gzip.level": "9"}, {}),
    ({"remote.storage.enable": "false", "local.retention.ms": "1000000"}, {}),
    ({"segment.bytes": "1048576", "segment.ms": "600000", "delete.retention.ms": "5000", "flush.ms": "9"}, {}),
]
SETTINGS = """
clusters=kafka,tidelog
kafka->tidelog.enabled=true
kafka->tidelog.topics=t-.*
replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
sync.group.offsets.enabled=true
sync.topic.acls.enabled=false
emit.heartbeats.enabled=false
offset.lag.max=0
"""
REPLICATED = (
    "",
    "heartbeats.topic.",
    "checkpoints.topic.",
    "offset-syncs.topic.",
    "config.storage.",
    "offset.storage.",
    "status.storage.",
)
REPEATED = "refresh.topics", "refresh.groups", "sync.topic.configs", "sync.group.offsets", "emit.checkpoints"


def results(futures):
    return {key: future.result() for key, future in futures.items()}


def fill(address, admin):
    for first in range(0, len(topics), 100):
        new = [NewTopic(topic, 1, 1, config=topics[topic][0]) for topic in list(topics)[first : first + 100]]
        results(admin.create_topics(new, operation_timeout=120, request_timeout=120))
    # A busy Kafka confirms topics long before it serves them, and the producer gives up on an unknown topic.
    until("Kafka serves the topics", lambda: set(topics) <= set(admin.list_topics(timeout=120).topics), seconds=600)
    errors = []
    producer = Producer({"bootstrap.servers": address, "enable.idempotence": True})
    for topic, number in ((topic, number) for topic in topics for number in range(RECORDS)):
        producer.produce(topic, f"{topic} {number}", key=str(number), on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(300) == 0
    assert not any(errors), f"Kafka has not stored all records: {set(map(str, errors))}"
    for topic in groups:
        with member(address, topic) as consumer:
            # The first commits fail, until Kafka has loaded its coordinators.
            until(f"the group of {topic} exists", lambda: commit(consumer, topic))


def member(address, topic):
    """The admin client of librdkafka 2.16 crashes while a coordinator loads, so consumers handle the offsets."""
    return closing(Consumer({"bootstrap.servers": address, "group.id": f"g-{topic}", "enable.auto.commit": False}))


def commit(consumer, topic):
    with suppress(KafkaException):
        return not consumer.commit(offsets=[TopicPartition(topic, 0, COMMITTED)], asynchronous=False)[0].error


def check_records(address):
    consumer, found = Consumer({"bootstrap.servers": address, "group.id": "check", "enable.auto.commit": False}), set()
    consumer.assign([TopicPartition(topic, 0, 0) for topic in topics])
    wanted = {f"{topic} {number}".encode() for topic in topics for number in range(RECORDS)}
    wait(
        "records",
        lambda: found.update(it.value() for it in consumer.consume(10_000, 1) if not it.error()) or found == wanted,
    )
    consumer.close()


def has_configs(admin, wanted):
    """Describes all topics in one request."""
    resources = [ConfigResource("topic", topic) for topic in topics]
    found = results(admin.describe_configs(resources, request_timeout=120))
    return all(
        configs[name].value == value for it, configs in found.items() for name, value in wanted(it.name).items()
    )


def lacks_offset(address, topic):
    with member(address, topic) as consumer:
        # MirrorMaker keeps few translations, so it may choose an earlier offset.
        return not 0 < consumer.committed([TopicPartition(topic, 0)], timeout=120)[0].offset <= COMMITTED


def wait(what, holds):
    until(f"the {what} have arrived", lambda: holds() or time.sleep(2), seconds=900)
    print(f"{what}: arrived after {time.monotonic() - started:.0f} s", flush=True)


count = int(sys.argv[2]) if sys.argv[2:] else 1200
topics = {f"t-{number}": CONFIGS[number % len(CONFIGS)] for number in range(count)}
groups = list(topics)[::10]
with Cluster(sys.argv[1], 1) as cluster:
    addresses = {"kafka": start_kafka(cluster), "tidelog": cluster.bootstrap}
    source, target = (AdminClient({"bootstrap.servers": address}) for address in addresses.values())
    fill(addresses["kafka"], source)
    lines = [f"{name}.bootstrap.servers={address}" for name, address in addresses.items()]
    lines += [f"{it}replication.factor=1" for it in REPLICATED] + [f"{it}.interval.seconds=20" for it in REPEATED]
    (file := cluster.home / "mirror.properties").write_text(SETTINGS + "\n".join(lines))
    mirror = java("connect.mirror.MirrorMaker")
    started = time.monotonic()
    cluster.start("mirror", *mirror, file, "--clusters", "tidelog")

    wait(f"{count} topics", lambda: set(topics) <= set(target.list_topics(timeout=120).topics))
    check_records(cluster.bootstrap)
    wait("configs", lambda: has_configs(target, lambda topic: {**topics[topic][0], **topics[topic][1]}))
    wait(f"offsets of {len(groups)} groups", lambda: not any(lacks_offset(cluster.bootstrap, it) for it in groups))
    change = [ConfigEntry("retention.ms", "2592000000", incremental_operation=AlterConfigOpType.SET)]
    results(
        source.incremental_alter_configs([ConfigResource("topic", it, incremental_configs=change) for it in topics])
    )
    wait("changed configs", lambda: has_configs(target, lambda _: {"retention.ms": "2592000000"}))
