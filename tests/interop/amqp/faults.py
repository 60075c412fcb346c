"""Runs AMQP clients on four brokers, through faults: faults.py TIDELOG [--minutes 30] [--seed N]

Publishers with confirms write to queues, to a topic exchange, to an exclusive queue of another broker, and to a queue
whose consumer rejects everything to a dead-letter exchange. One writes to two queues in transactions, and one calls
the tasks of a Celery worker. Each round has every kind of fault once, in an order that the seed decides. The
first round is always complete.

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
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

sys.path.append(str(Path(__file__).resolve().parents[2]))
from faults_history import FLOWS, History, record
from harness.cluster import Cluster
from harness.faults import Driver, cut, inject, kill, move, pause, restart, transfer
from harness.usage import memory_kib
from py_amqp import clients_python

FAULTS = {fault.__name__: fault for fault in (kill, restart, cut, pause, transfer, move)}
TOPICS = ["steady", "ordered", "shared", "left", "right", "rejected", "rejected.dlq", "dead", "celery"]
STEADY = 1
# A broker loses its consumers and exclusive queues after 10 s offline. Outages end before, around and after that.
OUTAGE_SECONDS = [1, 4, 11, 18]
PATIENCE_SECONDS = 120
# From the median of the second third of a run to that of the last. Broker 1 delivers about 40 MiB in 10 minutes.
GROWTH_MIB_MAX = 8


class Load(Driver):
    def __init__(self, cluster: Cluster, seed: int | None) -> None:
        self.cluster = cluster
        self.history = History(cluster.home / "history")
        self.memory_mib: list[float] = []
        super().__init__(cluster, seed=seed)
        self.say(f"logs in {cluster.home}")
        program = clients_python(), "-B", Path(__file__).with_name("faults_clients.py")
        self.clients = {
            role: cluster.start(role, *program, role, cluster.home, *cluster.ports.values())
            for role in ("load", "worker")
        }

    def say(self, text: str) -> None:
        record(self.history.file, "step", text)
        super().say(text)

    def wait(self, problems: Callable[[History], Iterable[str]]) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while left := list(problems(self.history.read())):
            for role, client in self.clients.items():
                assert client.poll() is None, f"a client has exited: see {role}.log"
            assert time.monotonic() < deadline, "\n".join([*left, *self.history.violations()])
            time.sleep(0.5)

    def progress(self, flows: Iterable[str] = FLOWS) -> None:
        """Waits for the confirm and the delivery of messages that are not sent yet."""
        sent = {flow: self.history.read().last("sent", flow) for flow in flows}
        self.wait(lambda history: (f"{it} is stalled" for it in sent if not history.has_passed(it, sent[it])))

    def outage(self, fault: str) -> None:
        seconds = self.random.choice(OUTAGE_SECONDS)
        time.sleep(seconds)
        if seconds == max(OUTAGE_SECONDS):
            # The clients of a silent broker keep waiting for it, while those of a killed one reconnect.
            self.progress(FLOWS if fault == "kill" else ["steady"])
        self.say("  the outage ends")

    def topics(self, fault: str) -> list[str]:
        return ["__amqp", *self.random.sample(TOPICS, 6 if fault == "transfer" else 3)]

    def victims(self, cluster: Cluster) -> list[int]:
        return [broker for broker in cluster.ports if broker != STEADY]

    @contextmanager
    def hit(self, broker: int) -> Iterator[None]:
        """Excuses the disconnects of one broker until the cluster has recovered."""
        record(self.history.file, "hit", broker)
        yield
        self.cluster.wait_until_healthy()
        self.progress()
        record(self.history.file, "recovered", broker)

    def check(self) -> None:
        # A quiet time shows the disconnects that no fault excuses.
        time.sleep(self.random.uniform(2, 5))
        self.check_history()
        self.memory_mib.append(memory_kib(self.cluster.brokers[STEADY].pid) / 1024)

    def check_history(self) -> None:
        violations = list(self.history.read().violations())
        assert not violations, "\n".join(violations)

    def drain(self) -> None:
        (self.cluster.home / "stop").touch()
        self.wait(lambda history: ["a publish has no confirm"] if history.counts["finished"] < len(FLOWS) else [])
        self.wait(History.missing)
        self.cluster.check_brokers()
        self.check_history()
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
    parser.add_argument("--seed", type=int, help="default: a random one")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS))
    options = parser.parse_args()
    clients_python()
    with Cluster(options.program, 4, keep_after_failure=True, allow_link_cuts="true") as cluster:
        load = Load(cluster, options.seed)
        faults = [FAULTS[name] for name in options.faults]
        inject(load, faults, count=len(faults), seconds=60 * options.minutes)
        load.drain()
        load.check_memory(options.minutes)
    print("ok")


if __name__ == "__main__":
    main()
