"""Reads both sides of a mirror with Kafka's clients, and compares them."""

from collections import defaultdict
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from harness.apache_kafka import compiled
from harness.commands import run, until
from secured_kafka import settings
from sites import assert_equal, light


class Record(NamedTuple):
    offset: int
    timestamp: str
    key: str
    value: str
    headers: str


def program(main):
    return light(compiled(main, sources=Path(__file__).parent))


def consumer(bootstrap):
    own = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
    return closing(Consumer(settings(bootstrap) | own))


def read_with_java(bootstrap):
    """Returns the committed records of each topic and partition."""
    found = defaultdict(list)
    for line in run(*program("MirrorReader"), bootstrap).splitlines():
        topic, partition, offset, *fields = line.split(" ")
        found[topic, int(partition)].append(Record(int(offset), *fields))
    return found


def read_with_librdkafka(bootstrap, partitions):
    """Returns the offsets of the committed records, once librdkafka has reported the end of each partition."""
    found: dict[tuple[str, int], list[int]] = defaultdict(list)
    unreached = set(partitions)

    def has_ended():
        for it in reader.consume(100_000, 0.5):
            if it.error():
                assert it.error().code() == KafkaError._PARTITION_EOF, it.error()
                unreached.discard((it.topic(), it.partition()))
            else:
                found[it.topic(), it.partition()].append(it.offset())
        return not unreached

    with consumer(bootstrap) as reader:
        reader.assign([TopicPartition(*it, OFFSET_BEGINNING) for it in partitions])
        until("librdkafka has reached all ends", has_ended)
    return found


def bounds(bootstrap):
    """Returns the log start offset and the last stable offset of each topic and partition."""
    with consumer(bootstrap) as reader:
        topics = [it for it in reader.list_topics(timeout=60).topics.values() if not it.topic.startswith("__")]
        partitions = [(it.topic, partition) for it in topics for partition in it.partitions]
        return {it: reader.get_watermark_offsets(TopicPartition(*it), timeout=60) for it in partitions}


def is_compacted(topic):
    return "compacted" in topic or topic.endswith("-changelog")


def compare(partition, copy, original):
    assert [it.offset for it in copy] == sorted({it.offset for it in copy}), f"{partition} is out of order"
    assert not any("aborted" in it.headers for it in copy), f"{partition} has aborted records"
    if is_compacted(partition[0]):
        # Each side compacts by itself, and keeps its tombstones for a day.
        assert_equal(f"last records of the keys in {partition}", last_of_keys(copy), last_of_keys(original))
        shared = {it.offset for it in copy} & {it.offset for it in original}
        copy = [it for it in copy if it.offset in shared]
        original = [it for it in original if it.offset in shared]
    assert_equal(f"records of {partition}", copy, original)


def last_of_keys(records):
    return list({it.key: it for it in records}.values())
