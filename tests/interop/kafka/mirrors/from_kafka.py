"""Mirrors a secured Kafka under load and faults, and moves its applications: from_kafka.py TIDELOG [--topics N]

Both clusters have three brokers. While a leader of either is killed or paused, each copied partition must advance.
Kafka's clients then compare both sides. A group, a Streams application and a share group move with a backlog.
"""

import argparse
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3]))
from harness.apache_kafka import compiled
from harness.commands import run, until
from harness.installs import python
from sites import Site, assert_equal, ends, light, report

try:
    from confluent_kafka import Producer, TopicPartition
    from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic
except ImportError:
    sys.exit(subprocess.call([python("confluent-kafka==2.17.0"), *sys.argv]))
from readers import bounds, compare, is_compacted, program, read_with_java, read_with_librdkafka
from secured_kafka import SecuredKafka, results, settings

COMPACTED = {"cleanup.policy": "compact", "segment.ms": "10000", "min.cleanable.dirty.ratio": "0.01"}
# The kinds of topics, with their configs.
KINDS = {
    "plain": {},
    "aborts": {},
    "compacted": COMPACTED,
    "compacted-aborts": COMPACTED,
    "deleted": {},
    "stamped": {"message.timestamp.type": "LogAppendTime"},
}
# These topics get two more partitions during the copy.
GROWING = ["plain-0", "aborts-0", "compacted-0"]


class Move:
    def __init__(self, site, topic_count):
        self.site = site
        self.kafka = SecuredKafka(site)
        topics = [(f"{kind}-{number}", configs) for number in range(topic_count) for kind, configs in KINDS.items()]
        self.topics = dict(topics[:topic_count])
        self.group_topics = [it for it in self.topics if it.startswith(("plain", "aborts"))]
        self.loaded = [(topic, 0) for topic in self.topics]
        self.running = {}
        self.job_starts = []

    def fill(self):
        new = [NewTopic(topic, 1, config=configs) for topic, configs in self.topics.items()]
        self.create(new + [NewTopic(topic, 2) for topic in ("in", "out", "jobs")])
        self.start("load", "MirrorLoad", self.kafka, self.topics)
        self.start_applications("before", self.kafka)
        self.job_starts = [int(it) for it in run(*program("MirrorShareGroup"), self.kafka.bootstrap).split()]
        assert min(self.job_starts) > 0, self.job_starts
        produce(self.kafka, "jobs", 0, ["waiting"])
        self.wait_for_lap()
        # The logs then start within their first batch.
        self.delete_records(lambda _: 3)

        def has_holes():
            offsets = read_with_librdkafka(self.kafka.bootstrap, [("compacted-0", 0)])["compacted-0", 0]
            return len(offsets) <= offsets[-1]

        until("Kafka has compacted", has_holes)
        report(f"Kafka has {len(self.topics)} topics under load")

    def create_mirror(self):
        report(self.site.tidelog("mirror", "create", "kafka").strip())
        self.wait_for_progress()
        results(self.kafka.admin.create_partitions([NewPartitions(topic, 3) for topic in GROWING]))
        self.loaded += [(topic, partition) for topic in GROWING for partition in (1, 2)]
        self.create([NewTopic("late", 1)])
        produce(self.kafka, "late", 0, ["late"])

    def inject_faults(self):
        def own_leader(topic):
            return self.site.partitions(topic)[0]["leader"]

        for name, cluster, leader_of in ("Kafka", self.kafka, self.kafka.leader), ("Tidelog", self.site, own_leader):
            leader = leader_of("aborts-0")
            cluster.kill(leader)
            report(f"{name}'s broker {leader} killed: all partitions advanced within {self.wait_for_progress():.0f} s")
            cluster.serve(leader)
            cluster.wait_until_healthy()

            leader = leader_of("compacted-aborts-0")
            cluster.pause(leader)
            report(f"{name}'s broker {leader} paused: all partitions advanced within {self.wait_for_progress():.0f} s")
            cluster.resume(leader)
            cluster.wait_until_healthy()
            # During a fault, Kafka can answer a commit with an error that ends Streams.
            if self.running["streams"].poll() is not None:
                self.start_streams("before", self.kafka)

    def stop_clients(self):
        copied = self.copied_ends()
        self.delete_records(lambda topic: copied[topic, 0] - 3)
        self.wait("both applications have advanced", lambda: self.values("out") and self.site.lines("group-before"))
        self.stop_applications("before")
        self.wait_for_lap()
        self.stop("load")
        self.wait(
            "the copy has the ends of the source",
            lambda: self.copied_ends() == {it: end for it, (_, end) in bounds(self.kafka.bootstrap).items()},
        )
        self.wait("clients see the same bounds", lambda: bounds(self.site.bootstrap) == bounds(self.kafka.bootstrap))

    def compare_sides(self):
        """Returns the records of Kafka."""
        partitions = bounds(self.kafka.bootstrap)
        original = read_with_java(self.kafka.bootstrap)
        assert all(original[it] for it in [*self.loaded, ("late", 0)]), "the load has left out a partition"
        assert original["stamped-0", 0][0].timestamp.startswith("LogAppendTime")
        copy = read_with_java(self.site.bootstrap)
        offsets = read_with_librdkafka(self.site.bootstrap, partitions)
        for it in partitions:
            compare(it, copy[it], original[it])
            if not is_compacted(it[0]):
                assert_equal(f"librdkafka's offsets of {it}", offsets[it], [record.offset for record in original[it]])
        total = sum(map(len, original.values()))
        report(f"Java and librdkafka agree with Kafka's {total} records in {len(partitions)} partitions")

        (verified,) = self.site.objects("verified", "mirror", "verify", "kafka")
        least = sum(
            len({it.key for it in records} if is_compacted(topic) else records)
            for (topic, _), records in original.items()
        )
        assert least <= verified["equal"] <= total and verified["differing"] == verified["lag"] == 0, verified
        report(f"verify finds {verified['equal']} equal records")
        return original

    def promote(self, original):
        resting = [(it["queue"], it["topic"], it["start_offsets"]) for it in self.site.described("kafka", "queue")]
        assert resting == [("workers", "jobs", self.job_starts)], resting
        printed = ends(self.site.objects("partition", "mirror", "promote", "kafka"))
        expected = [(it, end) for it, (_, end) in bounds(self.kafka.bootstrap).items()]
        assert_equal("promoted ends", list(printed.items()), expected)
        for node in self.kafka.brokers:
            self.kafka.kill(node)
        unsettled = [
            f"{partition} {it.offset}"
            for partition, start in enumerate(self.job_starts)
            for it in original["jobs", partition][start:]
        ]
        jobs = self.site.tidelog("queue", "consume", "workers", "-n", len(unsettled), "-f", "%p %o\n", timeout=120)
        assert_equal("jobs of the share group", jobs.splitlines(), unsettled)
        report(f"promoted; the share group has resumed as a queue at {self.job_starts}")

    def resume_applications(self, original):
        assert len(self.values("out")) < len(self.values("in")), "Streams has no backlog"
        produce(self.site, "in", 0, range(10**9, 10**9 + 20))
        produce(self.site, "plain-0", 0, ["new"])
        partitions = [it for it in original if it[0] in self.group_topics]
        unread = {f"{topic} {number} {it.offset}" for topic, number in partitions for it in original[topic, number]}
        unread -= set(self.site.lines("group-before"))
        assert unread, "the group has no backlog"
        unread.add(f"plain-0 0 {original['plain-0', 0][-1].offset + 1}")
        numbers = self.values("in")

        self.start_applications("after", self.site)
        until("the group has read the rest", lambda: unread <= set(self.site.lines("group-after")))
        until("Streams has counted the rest", lambda: len(self.values("out")) >= len(numbers), 180)
        self.stop_applications("after")
        assert_equal("records of the moved group", self.site.lines("group-after"), unread)
        outputs = [it.split() for it in self.values("out")]
        assert_equal("outputs of Streams", [number for number, _ in outputs], numbers)
        totals = Counter(number[-1] for number in numbers)
        counts = [(digit, count + 1) for digit, total in totals.items() for count in range(total)]
        assert_equal("counts of Streams", [(number[-1], int(count)) for number, count in outputs], counts)
        report(f"the group has read its other {len(unread)} records once; Streams has counted {len(numbers)} once")

    def create(self, topics):
        results(self.kafka.admin.create_topics(topics, operation_timeout=120, request_timeout=120))
        self.kafka.wait_until_healthy([it.topic for it in topics])

    def delete_records(self, start_of):
        starts = [TopicPartition(it, 0, start_of(it)) for it in self.topics if it.startswith("deleted")]
        # librdkafka does not retry this call if its leaders are out of date.
        admin = AdminClient(settings(self.kafka.bootstrap))
        results(admin.delete_records(starts))

    def start(self, name, main, cluster, topics):
        stop_file = self.site.home / f"{name}.stop"
        self.running[name] = self.site.start(name, *program(main), cluster.bootstrap, stop_file, *topics)

    def stop(self, name):
        (self.site.home / f"{name}.stop").touch()
        assert self.running.pop(name).wait(180) == 0, f"{name} has failed"

    def start_applications(self, when, cluster):
        self.start(f"group-{when}", "MirrorGroup", cluster, self.group_topics)
        self.start_streams(when, cluster)

    def start_streams(self, when, cluster):
        """Each side has a state directory of its own, so the counts after the move depend on the changelog."""
        command = [*light(compiled("StreamsCounter")), cluster.bootstrap, self.site.home / f"state-{when}"]
        self.running["streams"] = self.site.start(f"streams-{when}", *command)

    def stop_applications(self, when):
        self.running["streams"].terminate()
        self.stop(f"group-{when}")
        self.running.pop("streams").wait(180)

    def values(self, topic):
        return self.site.tidelog("consume", topic, "-o", ":end").splitlines()

    def copied_ends(self):
        partitions = self.site.described("kafka", "partition")
        stopped = [it for it in partitions if it["state"] == "stopped"]
        assert not stopped, stopped
        return {it: end for it, end in ends(partitions).items() if end is not None}

    def wait(self, what, holds):
        def poll():
            if holds():
                return True
            # These conditions take much processor time.
            time.sleep(1)
            return False

        self.site.wait("kafka", what, poll)

    def wait_for_lap(self):
        wanted = Counter(self.site.lines("load")) + Counter(plain=1, transactions=1)
        until("the load has continued", lambda: Counter(self.site.lines("load")) >= wanted, 300)

    def wait_for_progress(self):
        """Returns how many seconds it takes until the copy of each partition under load has grown."""
        began = time.monotonic()
        first: dict[tuple[str, int], int] = {}

        def has_grown():
            grown = {it for it, end in self.copied_ends().items() if end > first.setdefault(it, end)}
            return grown.issuperset(self.loaded)

        self.wait("all partitions have advanced", has_grown)
        return time.monotonic() - began


def produce(cluster, topic, partition, values):
    errors = []
    producer = Producer(settings(cluster.bootstrap) | {"enable.idempotence": True})
    for value in map(str, values):
        producer.produce(topic, value, value, partition, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(120) == 0 and not any(errors), errors


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tidelog")
    parser.add_argument("--topics", type=int, default=200)
    arguments = parser.parse_args()
    if arguments.topics < len(KINDS):
        parser.error(f"the test needs at least {len(KINDS)} topics")
    with Site(arguments.tidelog) as site:
        move = Move(site, arguments.topics)
        move.fill()
        move.create_mirror()
        move.inject_faults()
        move.stop_clients()
        original = move.compare_sides()
        move.promote(original)
        move.resume_applications(original)


if __name__ == "__main__":
    main()
