"""Runs transactional Kafka clients on three brokers, through faults: transactions.py TIDELOG [CLIENT...]

Each client copies the numbers of the topic `in` to `out`. Each broker is killed (SIGKILL) and restarted in order
(SIGTERM), and so is the client, which is killed inside a transaction. After each fault, it must commit new records of
every partition. It must never exit by itself. Three committed readers must get each number exactly once: librdkafka
during the run, and afterwards Java and `tidelog consume`. With DRIVER_PROTOCOL=consumer, confluent-kafka and franz-go
use the group protocol of KIP-848.
"""

import os
import signal
import sys
import tempfile
from collections import Counter
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from clients import CLIENTS
from harness.apache_kafka import LOGGER, compiled, java
from harness.cluster import Cluster
from harness.commands import run, until
from harness.installs import jars
from harness.parts import each
from tools import connect_worker


def number(line):
    return int(line.split()[0])


class Pipeline:
    """The instances of a client, and their input. A number is in the partition `number % 3` of `in`."""

    names = "ab"

    def __init__(self, cluster, variant):
        self.cluster, self.variant, self.instances, self.faults = cluster, variant, {}, 0
        self.driver = CLIENTS["confluent-kafka"][0]()

    def command(self, name):
        return ["env", f"DRIVER_ID={name}", *CLIENTS[self.variant][0](), "copy", self.cluster.bootstrap, "in"]

    def start(self, name):
        self.instances[name] = self.cluster.start(name, *self.command(name))

    def begin_input(self):
        command = "env", "DRIVER_PAUSE_MS=25", *self.driver, "produce", self.cluster.bootstrap, "in"
        self.feeder = self.cluster.start("feeder", *command)

    def end_input(self):
        self.feeder.kill()

    def expected(self):
        return set(map(number, self.stored("in")))

    def stored(self, topic, *flags):
        return self.cluster.tidelog("consume", topic, "-o", ":end", *flags).splitlines()

    def aborted(self):
        return len(self.stored("out", "--read-uncommitted")) - len(self.stored("out"))

    def is_in_transaction(self):
        listed = self.cluster.objects("transaction", "transaction", "list", "--topic", "out")
        places = (place for it in listed if it["state"] == "open" for place in it["open_in"])
        return any(place["topic"] == "out" and place["first_offset"] is not None for place in places)

    def wait(self, what, holds):
        def holds_while_running():
            assert all(it.poll() is None for it in self.instances.values()), f"the client has exited before {what}"
            return holds()

        until(what, holds_while_running)

    def progress(self, event):
        """Waits until the reader has numbers that are not written yet, of each input partition and last digit."""

        def highest(lines):
            return dict.fromkeys(range(30), -1) | {it % 30: it for it in sorted(map(number, lines))}

        def has_passed():
            return all(it > written[rest] for rest, it in highest(self.cluster.lines("reader")).items())

        self.wait("all partitions have a leader", lambda: self.cluster.succeeds("consume", "out", "-o", ":end"))
        written = highest(self.stored("out", "--read-uncommitted"))
        self.wait(f"new records are committed after {event}", has_passed)

    def recover(self, fault):
        self.faults += 1
        self.progress(fault)

    def send(self, signal_number):
        for instance in self.instances.values():
            instance.send_signal(signal_number)

    def restart(self, signal_number, names):
        for name in names:
            self.instances[name].send_signal(signal_number)
            self.instances[name].wait(90)
            self.start(name)
        self.recover(f"{signal_number.name} of the client")

    def kill(self):
        def is_stopped_in_transaction():
            self.send(signal.SIGSTOP)
            # A commit may be in flight during the first look.
            return (self.is_in_transaction() and self.is_in_transaction()) or self.send(signal.SIGCONT)

        self.wait("a transaction is open", is_stopped_in_transaction)
        self.restart(signal.SIGKILL, self.names)

    def verify(self, reader, lines):
        counts, expected = Counter(map(number, lines)), Counter(self.expected())
        lost, surplus = list(expected - counts), list(counts - expected)
        assert not lost and not surplus, f"{reader}: lost {lost[:20]}, repeated or aborted {surplus[:20]}"


class Copier(Pipeline):
    """The copier of Kafka's system tests. It exits at the end of its input, so it gets more than it can copy."""

    def command(self, name):
        *command, class_path, main = java("tools.TransactionalMessageCopier")
        class_path = (
            jars("java-3", LOGGER, f"org.apache.kafka:kafka-tools:{self.variant}") if self.variant else class_path
        )
        flags = (
            f"--broker-list {self.cluster.bootstrap} --input-topic in --input-partition 0 --output-topic out "
            f"--consumer-group in --transactional-id {name} --transaction-size 50 --enable-random-aborts "
            "--group-mode --use-group-metadata"
        )
        return [*command, class_path, main, *flags.split()]

    def begin_input(self):
        for partition in range(3):
            lines = "".join(f"{it}\n" for it in range(partition, 900_000, 3))
            self.cluster.tidelog("produce", "in", "-p", partition, input=lines)

    def end_input(self):
        self.send(signal.SIGTERM)
        while self.instances:
            self.instances.popitem()[1].wait(90)
        self.wait(
            "all transactions have ended",
            lambda: not self.cluster.objects("transaction", "transaction", "list", "--open"),
        )

    def expected(self):
        """Returns the input up to the offsets of the group."""
        partitions = self.cluster.objects("partition", "group", "describe", "in")
        return {3 * offset + it["partition"] for it in partitions for offset in range(it["offset"])}


class Streams(Pipeline):
    """Each instance starts with an empty state directory."""

    def command(self, _):
        return [*compiled("StreamsCounter"), self.cluster.bootstrap, tempfile.mkdtemp(dir=self.cluster.home)]

    def kill(self):
        super().kill()
        assert any(int(line) for name in self.names for line in self.cluster.lines(name)), "no state was restored"

    def verify(self, reader, lines):
        super().verify(reader, lines)
        for digit in range(10):
            counts = [int(line.split()[1]) for line in lines if number(line) % 10 == digit]
            assert counts == list(range(1, len(counts) + 1)), f"{reader}: the state of {digit} is wrong: {counts}"
        (changelog,) = (it for it in self.cluster.tidelog("topic", "list").split() if it.endswith("-changelog"))
        assert len(self.stored(changelog)) < len(lines), "the changelog is not compacted"


class Flink(Pipeline):
    """The variant decides how Flink finds the transactions to abort: by trying ids, or by listing them."""

    names = "a"

    def checkpoints(self):
        return {int(it.parent.name[4:]): it for it in self.cluster.home.glob("checkpoints/*/chk-*/_metadata")}

    def command(self, _):
        parts = "connector-kafka:5.0.0-2.2", "clients:2.2.1", "connector-base:2.2.1"
        program = compiled("FlinkCopier", jars("flink", LOGGER, *(f"org.apache.flink:flink-{it}" for it in parts)))
        latest = [file for _, file in sorted(self.checkpoints().items())[-1:]]
        return [*program, self.cluster.bootstrap, self.cluster.home, self.variant, *latest]

    def kill(self):
        """Also kills Flink between a checkpoint and its commit. Only the next process can commit these records."""
        super().kill()
        (self.cluster.home / "hold").touch()
        self.wait("a checkpoint begins", lambda: self.cluster.lines("a"))
        checkpoint, last = self.cluster.lines("a")[0].split()
        self.wait("the checkpoint is stored", lambda: int(checkpoint) in self.checkpoints())
        assert last in self.stored("out", "--read-uncommitted") and last not in self.stored("out")
        self.restart(signal.SIGKILL, self.names)


class Connect(Pipeline):
    """A source connector reads a file, to which a consumer appends the topic `in`."""

    names = "a"

    def begin_input(self):
        super().begin_input()
        self.cluster.start("source", *self.driver, "read", self.cluster.bootstrap, "in")
        self.worker, self.put = connect_worker(
            self.cluster,
            "storage.StringConverter",
            exactly_once_source_support="enabled",
            offset_flush_interval_ms=1500,
        )

    def command(self, _):
        return self.worker

    def start(self, name):
        is_first = not self.instances
        super().start(name)
        connector = {"connector.class": "FileStreamSource", "file": str(self.cluster.home / "source"), "topic": "out"}
        connector |= {"exactly.once.support": "required", "transaction.boundary": "interval"}
        if is_first:
            self.wait("the connector exists", lambda: self.put("source", connector))


def inject_faults(cluster, pipeline):
    # This hits the leader of each partition, and each coordinator.
    for broker in cluster.ports:
        cluster.kill(broker)
        pipeline.recover(f"SIGKILL of broker {broker}")
        cluster.serve(broker)
        cluster.wait_until_healthy()
    pipeline.kill()
    for broker in cluster.ports:
        cluster.restart(broker)
        pipeline.recover(f"SIGTERM of broker {broker}")
    pipeline.restart(signal.SIGTERM, "a")


def check(kind, variant=None):
    with Cluster(sys.argv[1], 3, cleanup_interval_ms=1000) as cluster:
        # Killed programs leave their temporary files behind.
        os.environ["JDK_JAVA_OPTIONS"] = f"-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Djava.io.tmpdir={cluster.home}"
        for topic in ("in", "out"):
            cluster.tidelog("topic", "create", topic, "-p", 3, "-r", 3)
        pipeline = kind(cluster, variant)
        cluster.start("reader", *pipeline.driver, "read", cluster.bootstrap, "out")
        pipeline.begin_input()
        for name in pipeline.names:
            pipeline.start(name)
        pipeline.progress("the start")
        inject_faults(cluster, pipeline)
        pipeline.end_input()
        pipeline.wait("all input is copied", lambda: set(map(number, cluster.lines("reader"))) >= pipeline.expected())
        pipeline.wait("no transaction hides records", lambda: not pipeline.is_in_transaction())

        pipeline.verify("tidelog consume", lines := pipeline.stored("out"))
        flags = f"--topic out --from-beginning --isolation-level read_committed --max-messages {len(lines)}"
        read = run(*java("tools.consumer.ConsoleConsumer"), "--bootstrap-server", cluster.bootstrap, *flags.split())
        pipeline.verify("Java", read.splitlines())
        pipeline.verify("librdkafka", cluster.lines("reader"))
        assert (aborted := pipeline.aborted()), "no record was aborted"
        return f"{len(lines)} records exactly once, {aborted} aborted, {pipeline.faults} faults"


PIPELINES = {
    "streams": (Streams,),
    "flink": (Flink, "INCREMENTING"),
    "flink-pooling": (Flink, "POOLING"),
    "connect": (Connect,),
    "java-3": (Copier, "3.9.2"),
    "java-4": (Copier,),
    "franz-go": (Pipeline, "franz-go"),
    "confluent-kafka": (Pipeline, "confluent-kafka"),
}
if __name__ == "__main__":
    each({name: partial(check, *pipeline) for name, pipeline in PIPELINES.items()}, sys.argv[2:])
