"""Runs AMQP clients on four brokers, through faults: faults.py TIDELOG [--minutes 30] [--seed N]

Publishers with confirms write to queues, to a topic exchange, to an exclusive queue of another broker, and to a queue
whose consumer rejects everything to a dead-letter exchange. One writes to two queues in transactions, and one calls
the tasks of a Celery worker. Each round has every kind of fault once, in an order that the seed decides.

The run fails unless:
- every confirmed message is delivered, and every confirmed task runs;
- a single consumer first gets the confirmed messages of a publisher in their order;
- a transaction reaches both queues or neither, and neither after a rollback;
- all flows advance after each fault, and the clients of broker 1 also during a long one;
- connections and consumers of a broker that was not hit stay open (Celery's are not observed);
- the memory of broker 1, which has clients and is never hit, stays flat. Runs under 10 minutes only print it.

A cut drops the peer traffic of a broker, but not the calls that its AMQP listener makes as a client. A pause (SIGSTOP)
silences both.
"""

import argparse
import random
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

sys.path.append(str(Path(__file__).resolve().parents[2]))
from faults_history import FLOWS, History, record
from harness.cluster import Cluster
from harness.commands import until
from harness.usage import memory_kib
from py_amqp import clients_python

FAULTS = ["kill", "restart", "cut", "pause", "transfer", "move"]
TOPICS = ["steady", "ordered", "shared", "left", "right", "rejected", "rejected.dlq", "dead", "celery"]
STEADY, VICTIMS = 1, [2, 3, 4]
# A broker loses its consumers and exclusive queues after 10 s offline. Outages end before, around and after that.
OUTAGE_SECONDS = [1, 4, 11, 18]
PATIENCE_SECONDS = 120
# From the median of the second third of a run to that of the last. Broker 1 delivers about 40 MiB in 10 minutes.
GROWTH_MIB_MAX = 8


class Run:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster, self.random, self.began = cluster, random.Random(seed), time.monotonic()
        self.history = History(cluster.home / "history")
        self.memory_mib: list[float] = []
        self.say(f"seed {seed}, logs in {cluster.home}")
        program = clients_python(), "-B", Path(__file__).with_name("faults_clients.py")
        self.clients = {
            role: cluster.start(role, *program, role, cluster.home, *cluster.ports.values())
            for role in ("load", "worker")
        }

    def say(self, text: str) -> None:
        record(self.history.file, "step", text)
        print(f"{time.monotonic() - self.began:5.0f} s  {text}", flush=True)

    def wait(self, problems: Callable[[History], Iterable[str]]) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while left := list(problems(self.history.read())):
            for role, client in self.clients.items():
                assert client.poll() is None, f"a client has exited: see {role}.log"
            assert time.monotonic() < deadline, "\n".join([*left, *self.history.violations()])
            time.sleep(0.5)

    def progress(self, flows: Iterable[str] = FLOWS) -> None:
        """Waits for the confirm and the delivery of messages that are not sent yet."""
        began, sent = time.monotonic(), {flow: self.history.read().last("sent", flow) for flow in flows}
        self.wait(lambda history: (f"{it} is stalled" for it in sent if not history.has_passed(it, sent[it])))
        self.say(f"  {len(sent)} of {len(FLOWS)} flows checked: progress after {time.monotonic() - began:.1f} s")

    def check(self) -> None:
        for broker, process in self.cluster.brokers.items():
            assert process.poll() is None, f"broker {broker} has exited"
            assert not any("panicked" in it for it in self.cluster.lines(f"broker-{broker}.log")), f"{broker} panicked"
        violations = list(self.history.read().violations())
        assert not violations, "\n".join(violations)

    @contextmanager
    def hit(self, fault: str, broker: int | None = None) -> Iterator[int]:
        """Excuses the disconnects of one broker until the cluster has recovered."""
        broker = broker or self.random.choice(VICTIMS)
        self.say(f"{fault} of broker {broker}")
        record(self.history.file, "hit", broker)
        yield broker
        self.cluster.wait_until_healthy()
        self.progress()
        record(self.history.file, "recovered", broker)

    def outage(self, available: Iterable[str]) -> None:
        time.sleep(seconds := self.random.choice(OUTAGE_SECONDS))
        if seconds == max(OUTAGE_SECONDS):
            self.progress(available)
        self.say("  the outage ends")

    def kill(self) -> None:
        with self.hit("SIGKILL") as broker:
            self.cluster.kill(broker)
            self.outage(FLOWS)
            self.cluster.serve(broker)

    def restart(self) -> None:
        for broker in VICTIMS:
            with self.hit("SIGTERM", broker):
                self.cluster.restart(broker)

    def cut(self) -> None:
        is_mutual = self.random.random() < 0.7
        with self.hit("cut" if is_mutual else "one-way cut") as broker:
            others = [it for it in self.cluster.ports if it != broker]
            cuts = {broker: others} | {it: [broker] for it in others if is_mutual}
            for source, targets in cuts.items():
                # The request has one field, with the packed IDs.
                self.cluster.call(source, "Admin/SetLinkCuts", bytes([0x0A, len(targets), *targets]))
            self.outage(["steady"])
            for source in cuts:
                self.cluster.call(source, "Admin/SetLinkCuts")

    def pause(self) -> None:
        with self.hit("SIGSTOP") as broker:
            self.cluster.brokers[broker].send_signal(signal.SIGSTOP)
            self.outage(["steady"])
            self.cluster.brokers[broker].send_signal(signal.SIGCONT)

    def topics(self, count: int) -> list[str]:
        return ["__amqp", *self.random.sample(TOPICS, count)]

    def administer(self, *words: str) -> None:
        self.say(command := " ".join(words))
        until(f"`{command}` succeeds", lambda: self.cluster.succeeds("cluster", *words))

    def transfer(self) -> None:
        for topic in self.topics(6):
            partition = self.cluster.partitions(topic)[0]
            followers = [it for it in partition["replicas"] if it != partition["leader"]]
            self.administer("transfer-leader", f"{topic}/0", str(self.random.choice(followers)))
        self.progress()

    def move(self) -> None:
        for topic in self.topics(3):
            before = self.cluster.partitions(topic)[0]["replicas"]
            after = [it for it in self.cluster.ports if it not in before] + self.random.sample(before, 2)
            self.administer("reassign", f"{topic}/0", ",".join(map(str, after)))
        self.cluster.wait_until_healthy()
        self.progress()

    def inject(self, faults: list[str], minutes: float) -> None:
        done: Counter[str] = Counter()
        pending: list[str] = []
        self.progress()
        while time.monotonic() < self.began + 60 * minutes:
            pending = pending or self.random.sample(faults, len(faults))
            getattr(self, fault := pending.pop())()
            done[fault] += 1
            time.sleep(self.random.uniform(2, 5))
            self.check()
            self.memory_mib.append(memory_kib(self.cluster.brokers[STEADY].pid) / 1024)
        self.say(f"faults: {dict(done)}")

    def drain(self) -> None:
        (self.cluster.home / "stop").touch()
        self.wait(lambda history: ["a publish has no confirm"] if history.counts["finished"] < len(FLOWS) else [])
        self.wait(History.missing)
        self.check()
        self.say(f"events: {dict(self.history.counts)}")

    def check_memory(self, minutes: float) -> None:
        self.say(f"RssAnon of broker {STEADY} after each fault, MiB: {' '.join(f'{it:.0f}' for it in self.memory_mib)}")
        if minutes >= 10:
            third = len(self.memory_mib) // 3
            middle, last = median(self.memory_mib[third:-third]), median(self.memory_mib[-third:])
            self.say(f"median of the second and the last third: {middle:.1f} and {last:.1f} MiB")
            assert last - middle <= GROWTH_MIB_MAX, "memory grows"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS)
    options = parser.parse_args()
    clients_python()
    with Cluster(options.program, 4, keep_after_failure=True, allow_link_cuts="true") as cluster:
        run = Run(cluster, options.seed)
        run.inject(options.faults, options.minutes)
        run.drain()
        run.check_memory(options.minutes)
    print("ok")


if __name__ == "__main__":
    main()
