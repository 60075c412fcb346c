"""The loop of faults. A script has a `Driver` with its clients, passes it to `inject`, and then gives its own verdict."""

import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random, randrange
from typing import Any

from .cluster import Cluster
from .commands import until


class Driver:
    """Keeps clusters under load. A subclass implements `progress`, and what its faults need of the other methods."""

    def __init__(self, *clusters: Cluster, seed: int | None = None) -> None:
        """The seed fixes the faults, their order and their brokers, but not their timing."""
        seed = randrange(1_000_000) if seed is None else seed
        self.clusters = clusters
        self.random = Random(seed)
        self.began = time.monotonic()
        self.say(f"seed {seed}")

    def progress(self) -> None:
        """Waits until the clients have completed work that has not begun yet."""
        raise NotImplementedError

    def outage(self, fault: str) -> None:
        """Returns when the `kill`, `pause` or `cut` of a broker should end."""
        raise NotImplementedError

    def topics(self, fault: str) -> list[str]:
        """Returns the topics for the next `transfer` or `move`."""
        raise NotImplementedError

    def victims(self, cluster: Cluster) -> list[int]:
        """Returns the brokers that faults may hit."""
        return list(cluster.ports)

    @contextmanager
    def hit(self, broker: int) -> Iterator[None]:
        """Surrounds the time in which a broker does not serve its clients."""
        yield

    def check(self) -> None:
        """Checks what must hold after each fault."""

    def say(self, text: str) -> None:
        print(f"{time.monotonic() - self.began:5.0f} s  {text}", flush=True)


def inject[D: Driver](driver: D, faults: Sequence[Callable[[D], None]], *, count: int, seconds: float = 0) -> None:
    """Injects faults one at a time, until both `count` faults and `seconds` have passed.

    Each round has every entry of `faults` once, in a random order. After each fault, the clusters must become healthy,
    the clients must advance, and no broker may have exited or panicked.
    """
    done: Counter[str] = Counter()
    pending: list[Callable[[D], None]] = []
    deadline = time.monotonic() + seconds
    driver.progress()
    while done.total() < count or time.monotonic() < deadline:
        pending = pending or driver.random.sample(faults, len(faults))
        fault = pending.pop()
        fault(driver)
        done[fault.__name__] += 1

        ended = time.monotonic()
        for cluster in driver.clusters:
            cluster.wait_until_healthy()
        # The next fault would hide a stalled client, because it forces a reconnect.
        driver.progress()
        driver.say(f"  recovered after {time.monotonic() - ended:.1f} s")

        driver.check()
        for cluster in driver.clusters:
            cluster.check_brokers()
    driver.say(f"faults: {dict(done)}")


def kill(driver: Driver) -> None:
    """Kills a broker, and starts it again after the outage."""
    with victim(driver, "SIGKILL") as (cluster, broker):
        cluster.kill(broker)
        driver.outage("kill")
        cluster.serve(broker)


def pause(driver: Driver) -> None:
    with victim(driver, "SIGSTOP") as (cluster, broker):
        cluster.pause(broker)
        driver.outage("pause")
        cluster.resume(broker)


def cut(driver: Driver) -> None:
    """Drops what a broker sends to its peers, and in most cases what they send to it. Needs `allow_link_cuts`."""
    is_mutual = driver.random.random() < 0.7
    with victim(driver, "cut" if is_mutual else "one-way cut") as (cluster, broker):
        others = [it for it in cluster.ports if it != broker]
        cuts = {broker: others} | {it: [broker] for it in others if is_mutual}
        for source, targets in cuts.items():
            # The request has one field, with the packed IDs.
            cluster.call(source, "Admin/SetLinkCuts", bytes([0x0A, len(targets), *targets]))
        driver.outage("cut")
        for source in cuts:
            cluster.call(source, "Admin/SetLinkCuts")


def restart(driver: Driver) -> None:
    """Restarts the brokers in turn, each after a clean shutdown."""
    cluster = driver.random.choice(driver.clusters)
    brokers = driver.victims(cluster)
    for broker in driver.random.sample(brokers, len(brokers)):
        driver.say(f"SIGTERM of broker {broker}")
        with driver.hit(broker):
            cluster.restart(broker)


def transfer(driver: Driver) -> None:
    """Transfers the leadership of each partition of the driver's topics to a follower."""

    def change(cluster: Cluster, topic: str, random: Random) -> None:
        for partition in cluster.partitions(topic):
            followers = [it for it in partition["replicas"] if it != partition["leader"]]
            administer(cluster, "transfer-leader", topic, partition, [random.choice(followers)])

    change_topics(driver, "transfer", change)


def move(driver: Driver) -> None:
    """Moves a partition of each of the driver's topics away from its leader. Needs a broker without a replica."""

    def change(cluster: Cluster, topic: str, random: Random) -> None:
        partition = random.choice(cluster.partitions(topic))
        replicas = partition["replicas"]
        leaving = partition["leader"] or replicas[0]
        joining = random.choice([it for it in cluster.ports if it not in replicas])
        administer(cluster, "reassign", topic, partition, [joining, *(it for it in replicas if it != leaving)])

    change_topics(driver, "move", change)


@contextmanager
def victim(driver: Driver, name: str) -> Iterator[tuple[Cluster, int]]:
    cluster = driver.random.choice(driver.clusters)
    broker = driver.random.choice(driver.victims(cluster))
    driver.say(f"{name} of broker {broker}")
    with driver.hit(broker):
        yield cluster, broker


def change_topics(driver: Driver, fault: str, change: Callable[[Cluster, str, Random], None]) -> None:
    """Changes the topics at the same time. Each has its own generator, so that the threads' timing decides nothing."""
    cluster = driver.random.choice(driver.clusters)
    topics = driver.topics(fault)
    driver.say(f"{fault} of {', '.join(topics)}")
    with ThreadPoolExecutor(8) as pool:
        changes = [pool.submit(change, cluster, topic, Random(driver.random.random())) for topic in topics]
    for it in changes:
        it.result()


def administer(cluster: Cluster, verb: str, topic: str, partition: dict[str, Any], brokers: list[int]) -> None:
    """Repeats a command until it succeeds, because it fails if the leadership changes at the same time."""
    words = "cluster", verb, f"{topic}/{partition['partition']}", ",".join(map(str, brokers))
    until(f"`{' '.join(words)}` succeeds", lambda: cluster.succeeds(*words))
