#!/usr/bin/env python3
"""Kills `tidelog route` (SIGKILL) while it works, and checks what it has written.

    tests/interop/route_kills.py target/release/tidelog [--mirror] [--unnamed] [--kills 50]

Two processes share a route on three brokers, under a running producer. Every tenth kill also hits a broker. Each
matching record must arrive exactly once, in the order of its key. A mirror may repeat records, and must keep their
partitions. `--mirror --exactly-once` must fail: it shows that the kills fall between a write and its commit.
"""

import argparse
import collections
import contextlib
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time

PATIENCE = 120


def wait_until(what, holds):
    deadline = time.monotonic() + PATIENCE
    while not holds():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting until {what}")
        time.sleep(0.2)


def kill(process):
    if process.poll() is not None:
        sys.exit(f"exited by itself with code {process.returncode}: {process.args}")
    process.kill()
    process.wait()


class Cluster:
    """Brokers on loopback. `stack` kills all processes, and removes the data."""

    def __init__(self, stack, program, ports):
        self.stack, self.program = stack, program
        self.home = stack.enter_context(tempfile.TemporaryDirectory())
        self.addresses = [f"127.0.0.1:{port}" for port in ports]
        self.env = {"HOME": self.home, "TIDELOG_LOG": "error", "TIDELOG_DISK_RESERVE_BYTES": "0"}
        self.bootstrap = ",".join(self.addresses)
        self.brokers = [self.serve(place) for place in range(len(ports))]
        self.run("cluster health --exit-when-healthy --timeout 60")

    def spawn(self, line, **pipes):
        process = subprocess.Popen([self.program, *line.split()], env=self.env, text=True, **pipes)
        self.stack.callback(lambda: (process.kill(), process.wait()))
        return process

    def serve(self, place):
        line = f"serve --node-id {place + 1} --data-dir {self.home}/{place} --listen {self.addresses[place]}"
        join = f"--join {self.addresses[0]}" if place else ""
        broker = self.spawn(f"{line} --http 127.0.0.1:0 {join}", stdout=subprocess.PIPE)
        if not broker.stdout.readline():
            sys.exit(f"broker {place + 1} did not start")
        return broker

    def start(self, line, **pipes):
        return self.spawn(f"{line} --bootstrap {self.bootstrap}", **pipes)

    def run(self, line):
        process = self.start(line, stdout=subprocess.PIPE)
        output = process.communicate(timeout=PATIENCE)[0]
        if process.returncode:
            sys.exit(f"failed: {line}")
        return output

    def records(self, topic):
        """Returns the partition, timestamp, key and value of each committed record."""
        lines = self.run(f"consume {topic} -o :end --output json").splitlines()
        return [(it["partition"], it["timestamp_ms"], it["key"], it["value"]) for it in map(json.loads, lines)]

    def committed(self):
        """Returns the committed offset of the route in each partition."""
        process = self.start("group describe r --output json", stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        rows = map(json.loads, process.communicate(timeout=PATIENCE)[0].splitlines())
        return collections.Counter({it["partition"]: it["offset"] or 0 for it in rows if "offset" in it})

    def wait_for_progress(self):
        # The first advance may be the last commit of a killed process.
        for _ in range(2):
            before = self.committed()
            wait_until("all partitions advance", lambda: len(self.committed() - before) == 4)


def feed(producer, done):
    number = 0
    while not done.wait(0.01):
        for number in range(number + 1, number + 9):
            producer.stdin.write(f'k{number % 31}={{"n":{number},"kind":{number % 3}}}\n')
        producer.stdin.flush()
    producer.stdin.close()


def check(sent, routed, options):
    if not options.mirror:
        sent, routed = ([record[1:] for record in records] for records in (sent, routed))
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
    source = target = Cluster(stack, options.program, range(options.port, options.port + 3))
    route = "route r --from in --filter value.kind>0 --into out"
    if options.mirror:
        target = Cluster(stack, options.program, range(options.port + 3, options.port + 6))
        route += f" --into-bootstrap {target.bootstrap}"
    source.run("topic create in -p 4 -r 3")
    target.run("topic create out -p 5 -r 3")
    producer, done = source.start("produce in -f %k=%v", stdin=subprocess.PIPE), threading.Event()
    threading.Thread(target=feed, args=(producer, done), daemon=True).start()
    stack.callback(done.set)
    lines = [route if options.unnamed else f"{route} --instance {name}" for name in "ab"]
    routes, pauses = [source.start(line) for line in lines], []
    source.wait_for_progress()
    for number in range(options.kills):
        if number % 10 == 5:
            cluster, place = random.choice([source, target]), random.randrange(3)
            kill(cluster.brokers[place])
            source.wait_for_progress()
            cluster.brokers[place] = cluster.serve(place)
        time.sleep(random.uniform(0, 0.1))
        kill(routes[number % 2])
        killed, routes[number % 2] = time.monotonic(), source.start(lines[number % 2])
        source.wait_for_progress()
        pauses.append(time.monotonic() - killed)
        print(f"kill {number + 1}: progress seen after {pauses[-1]:.1f} s", flush=True)
    done.set()
    if producer.wait(PATIENCE):
        sys.exit("the producer has failed")
    source.run(f"{route} --exit-at-end")
    wait_until("no transaction is open", lambda: " open " not in source.run("transaction list"))
    ids = source.run("transaction list --output json").count("route-r@")
    print(f"progress: median {sorted(pauses)[len(pauses) // 2]:.1f} s, at most {max(pauses):.1f} s; {ids} ids")
    check(source.records("in"), target.records("out"), options)
    if ids > 4:
        sys.exit("FAILED: the transactional ids of killed processes remain")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("--kills", type=int, default=50)
    parser.add_argument("--port", type=int, default=21100, help="the first of six free ports")
    parser.add_argument("--mirror", action="store_true", help="route into a second cluster")
    parser.add_argument("--unnamed", action="store_true", help="leave out --instance, so that each kill takes 10 s")
    parser.add_argument("--exactly-once", action="store_true", help="allow no repeats in a mirror either")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with contextlib.ExitStack() as stack:
        main(stack, parser.parse_args())
