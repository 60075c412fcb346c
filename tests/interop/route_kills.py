#!/usr/bin/env python3
"""Kills `tidelog route` (SIGKILL) while it works, and checks what it has written.

    tests/interop/route_kills.py target/release/tidelog [--mirror] [--unnamed] [--kills 50]

Two processes share a route on three brokers, under a running producer. One kill in ten also hits a broker. Each
matching record must arrive exactly once, in the order of its key. A mirror may repeat records, and must keep their
partitions. `--mirror --exactly-once` must fail: it shows that the kills fall between a write and its commit.
"""

import argparse
import json
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from subprocess import PIPE

sys.path.append(str(Path(__file__).resolve().parents[1]))
from harness.cluster import PATIENCE_SECONDS, Cluster
from harness.commands import until
from harness.faults import Driver, inject, kill

PARTITIONS = 4


class Routes(Driver):
    """Two processes of one route. They are killed in turn."""

    def __init__(self, clusters, route, options):
        super().__init__(*clusters, seed=options.seed)
        self.source = clusters[0]
        self.commands = {name: route if options.unnamed else [*route, "--instance", name] for name in "ab"}
        self.running = [(name, self.start(name)) for name in self.commands]

    def start(self, name):
        return self.source.start(f"route-{name}", *self.source.command(*self.commands[name]))

    def kill_route(self):
        time.sleep(self.random.uniform(0, 0.1))
        name, process = self.running.pop(0)
        self.say(f"SIGKILL of route {name}")
        assert process.poll() is None, f"route {name} has exited by itself with code {process.returncode}"
        process.kill()
        process.wait()
        self.running.append((name, self.start(name)))

    def kill_broker_and_route(self):
        """The route is killed while the broker recovers."""
        kill(self)
        self.kill_route()

    def outage(self, fault):
        self.progress()

    def progress(self):
        # The first advance may be the last commit of a killed process.
        for _ in range(2):
            until("all partitions advance", partial(self.has_passed, self.committed()))

    def has_passed(self, offsets):
        return len(self.committed() - offsets) == PARTITIONS

    def committed(self):
        """Returns the committed offset of the route in each partition."""
        try:
            partitions = self.source.objects("partition", "group", "describe", "r")
        except AssertionError:
            # The group does not exist yet, or has no coordinator.
            return Counter()
        return Counter({it["partition"]: it["offset"] or 0 for it in partitions})


def records(cluster, topic):
    """Returns the partition, timestamp, key and value of each committed record."""
    lines = cluster.tidelog("consume", topic, "-o", ":end", "--output", "json").splitlines()
    return [(it["partition"], it["timestamp_ms"], it["key"], it["value"]) for it in map(json.loads, lines)]


def feed(producer, done):
    number = 0
    while not done.wait(0.01):
        for _ in range(8):
            number += 1
            producer.stdin.write(f'k{number % 31}={{"n":{number},"kind":{number % 3}}}\n')
        producer.stdin.flush()
    producer.stdin.close()


def check(sent, routed, options):
    if not options.mirror:
        sent, routed = ([record[1:] for record in side] for side in (sent, routed))
    wanted = [record for record in sent if json.loads(record[-1])["kind"]]
    distinct = list(dict.fromkeys(routed))
    lost, repeated = len(set(wanted) - set(routed)), len(routed) - len(distinct)
    print(f"{options.kills} kills, {len(wanted)} of {len(sent)} records match: {lost} lost, {repeated} repeated")
    # The sort is stable, so it keeps the order within each key.
    if not wanted or sorted(wanted, key=lambda it: it[-2]) != sorted(distinct, key=lambda it: it[-2]):
        sys.exit("FAILED: the target has other records, or another order")
    if repeated and (options.exactly_once or not options.mirror):
        sys.exit("FAILED: records are repeated")


def main(stack, options):
    clusters = [stack.enter_context(Cluster(options.program)) for _ in range(2 if options.mirror else 1)]
    source = clusters[0]
    target = clusters[-1]
    route = "route r --from in --filter value.kind>0 --into out".split()
    if options.mirror:
        route += ["--into-bootstrap", target.bootstrap]
    source.tidelog("topic", "create", "in", "-p", PARTITIONS, "-r", 3)
    target.tidelog("topic", "create", "out", "-p", 5, "-r", 3)

    producer = source.start("producer", *source.command("produce", "in", "-f", "%k=%v"), stdin=PIPE)
    done = threading.Event()
    threading.Thread(target=feed, args=(producer, done), daemon=True).start()
    stack.callback(done.set)
    inject(Routes(clusters, route, options), [*[Routes.kill_route] * 9, Routes.kill_broker_and_route], count=options.kills)

    done.set()
    assert producer.wait(PATIENCE_SECONDS) == 0, "the producer has failed"
    source.tidelog(*route, "--exit-at-end", timeout=PATIENCE_SECONDS)
    until("no transaction is open", lambda: " open " not in source.tidelog("transaction", "list"))
    ids = source.tidelog("transaction", "list", "--output", "json").count("route-r@")
    check(records(source, "in"), records(target, "out"), options)
    if ids > 4:
        sys.exit("FAILED: the transactional ids of killed processes remain")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("--kills", type=int, default=50)
    parser.add_argument("--seed", type=int, help="default: a random one")
    parser.add_argument("--mirror", action="store_true", help="route into a second cluster")
    parser.add_argument("--unnamed", action="store_true", help="leave out --instance, so that each kill takes 10 s")
    parser.add_argument("--exactly-once", action="store_true", help="allow no repeats in a mirror either")
    with ExitStack() as stack:
        main(stack, parser.parse_args())
