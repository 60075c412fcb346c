"""Checks that exclusive queues change no metadata: replies.py TIDELOG [--connections 1000]

The connections are spread over three brokers, and are all open at once. Each declares an exclusive queue, sends a
request to a durable queue, and gets its reply from a responder on broker 1. Then all close. The metadata version must
be the same as before the first of them. Prints the time of each step, which one thread takes for one connection after
the other, and the RssAnon of each broker.
"""

import argparse
import resource
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness.cluster import Cluster
from harness.usage import memory_kib
from py_amqp import connect


def varint(stream: Iterator[int]) -> int:
    byte = next(stream)
    return byte if byte < 128 else byte - 128 + 128 * varint(stream)


def metadata_version(cluster: Cluster, broker: int) -> int:
    """Returns field 4 of `MetadataResponse`. The fields before it are varints, or start with their length."""
    response = iter(cluster.call(broker, "Broker/Metadata"))
    while True:
        (field, wire_type), value = divmod(varint(response), 8), varint(response)
        if field == 4:
            return value
        for _ in range(value if wire_type == 2 else 0):
            next(response)


def newest_version(cluster: Cluster) -> int:
    cluster.wait_until_healthy()
    return max(metadata_version(cluster, broker) for broker in cluster.ports)


def send(channel: Any, queue: str, body: str, **properties: str) -> None:
    from amqp import Message  # `connect` has installed it.

    channel.basic_publish(Message(body, **properties), "", queue)


class Peer:
    """A connection that consumes a durable queue, or an exclusive one if `queue` is empty."""

    def __init__(self, port: int, queue: str = "") -> None:
        self.connection = connect(port)
        self.channel = self.connection.channel()
        self.received: list[Any] = []
        self.queue = self.channel.queue_declare(queue, durable=bool(queue), exclusive=not queue, auto_delete=False)[0]
        self.channel.basic_consume(self.queue, callback=self.received.append)

    def receive(self) -> Any:
        while not self.received:
            self.connection.drain_events(60)
        self.channel.basic_ack(self.received[0].delivery_tag)
        return self.received.pop(0)


@contextmanager
def step(cluster: Cluster, name: str) -> Iterator[None]:
    began = time.monotonic()
    yield
    memory = ", ".join(f"{memory_kib(broker.pid) / 1024:.1f}" for broker in cluster.brokers.values())
    print(f"{name}: {time.monotonic() - began:.2f} s, then {memory} MiB", flush=True)


def check(cluster: Cluster, connections: int) -> None:
    empty = newest_version(cluster)
    with step(cluster, "declare and use the durable queue"):
        responder = Peer(cluster.ports[1], "requests")
        # With its first write, each broker reserves a block of producer IDs in the metadata.
        for port in cluster.ports.values():
            with connect(port) as connection:
                send(connection.channel(), "requests", "first")
            responder.receive()
    before = newest_version(cluster)
    assert before > empty, "the metadata version does not show a new durable queue"
    with step(cluster, f"connect, declare and consume {connections} times"):
        callers = [Peer(cluster.ports[1 + number % 3]) for number in range(connections)]
    with step(cluster, "requests and replies"):
        for number, caller in enumerate(callers):
            send(caller.channel, "requests", str(number), reply_to=caller.queue)
        for _ in callers:
            request = responder.receive()
            send(responder.channel, request.reply_to, f"reply to {request.body}")
        for number, caller in enumerate(callers):
            assert (body := caller.receive().body) == f"reply to {number}", f"connection {number} got {body!r}"
    with step(cluster, "close"):
        for caller in callers:
            caller.connection.close()
    after = newest_version(cluster)
    assert after == before, f"the metadata version went from {before} to {after}"
    print(f"ok: the metadata version is still {before}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("--connections", type=int, default=1000)
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with Cluster(options.program, 3, keep_after_failure=True) as cluster:
        check(cluster, options.connections)


if __name__ == "__main__":
    main()
