"""Checks live streams over SSE and WebSocket: through faults, when idle, and how often they read the log."""

import argparse
import random
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness.usage import memory_kib, processor_seconds
from streams_clients import PORT, Stream, StreamCluster, call, wait
from streams_faults import faults

IDLE_KIB_MAX = 18
IDLE_PERCENT_MAX = 2


def broadcast(streams):
    """Writes one record, and checks that each stream gets it once, on its first connection."""
    status, body = call(PORT, "/v1/topics/chat/records?key=all", "hello")
    assert status == 200, (status, body)
    wait(streams, "get the record", lambda stream: stream.records)
    time.sleep(1)  # A second delivery or read would come later.
    for stream in streams:
        assert [it[2:] for it in stream.records] == [("all", "hello")] and stream.events["connected"] == 1, stream


def idle(options):
    """Measures idle streams on one broker. Each has its own connection, ticket and room, and one common room."""
    exceeded = []
    for name, is_socket in ("SSE", False), ("WebSocket", True):
        with StreamCluster(options.tidelog, 1) as cluster:
            cluster.tidelog("topic", "create", "chat", "-p", 6)
            pid = cluster.brokers[1].pid
            kib = memory_kib(pid, "VmRSS")
            users = [f"user-{number}" for number in range(options.streams)]
            cluster.follow(streams := [Stream(user, is_socket, [PORT], {"keys": [user, "all"]}) for user in users])
            seconds = processor_seconds(pid)
            time.sleep(options.seconds)
            percent = 100 * (processor_seconds(pid) - seconds) / options.seconds
            kib = (memory_kib(pid, "VmRSS") - kib) / len(streams)
            print(f"{name}: {len(streams)} idle streams take {kib:.1f} KiB each and {percent:.2f} % of a core")
            broadcast(streams)
            for stream in streams:
                assert stream.events["cursor"] >= options.seconds // 15, f"{stream} has missed keep-alives"
            if kib > IDLE_KIB_MAX or percent > IDLE_PERCENT_MAX:
                exceeded.append(name)
    assert not exceeded, f"{exceeded}: the limits are {IDLE_KIB_MAX} KiB and {IDLE_PERCENT_MAX} %"


def once(options):
    """Checks that each of three brokers reads a record once for all its subscribers."""
    with StreamCluster(options.tidelog, 3) as cluster:
        cluster.tidelog("topic", "create", "chat", "-p", 6)
        ports, streams = list(cluster.ports.values()), []
        for number in range(options.streams):
            rooms = {"keys": [f"user-{number}", "all"]} if number % 7 else {"prefix": "a"}
            streams.append(Stream(f"user-{number}", number % 4 == 0, [ports[number % 3]], rooms))
        cluster.follow(streams)
        broadcast(streams)
        reads = cluster.counter("fetch_records", "chat")
        print(f"{len(streams)} subscribers on 3 brokers got one record, which was read {reads} times")
        assert reads == 3


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True)
    for check, flags in {
        faults: {"streams": 1000, "seconds": 70, "outage": 35, "seed": random.randrange(10**6)},
        idle: {"streams": 10000, "seconds": 90},
        once: {"streams": 5000},
    }.items():
        command = commands.add_parser(check.__name__, help=check.__doc__)
        command.set_defaults(check=check)
        command.add_argument("tidelog")
        for flag, default in flags.items():
            command.add_argument(f"--{flag}", type=int, default=default, help="default: %(default)s")
    arguments = parser.parse_args()
    arguments.check(arguments)
