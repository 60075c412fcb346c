"""Runs Kafka clients through planned changes of a cluster: rolling.py TIDELOG [ROUNDS [CLIENT...]]

In each round, every broker is restarted (SIGTERM), every leadership is transferred, and one partition of each client
moves away from its leader, in a random order. All clients run at once, with the drivers of clients.py. The run fails if
an error reaches a driver, if a client stalls, or if an acknowledged record is not consumed.
"""

import os
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from clients import CLIENTS, check_stored
from harness.cluster import Cluster
from harness.commands import until
from harness.faults import Driver, inject, move, restart, transfer
from harness.parts import Skipped, skip

FAULTS = [restart, transfer, move]
# A driver begins a line of its log with this if a call or a callback of its client reports an error.
ERROR = "application error: "


class Client:
    """A producer and a group of two members, with a topic of their own."""

    def __init__(self, cluster, name, driver):
        self.cluster, self.name = cluster, name
        roles = {f"{name}-a": "consume", f"{name}-b": "consume", f"{name}-acknowledged": "produce"}
        self.programs = {file: cluster.start(file, *driver, it, cluster.bootstrap, name) for file, it in roles.items()}
        self.wait("reads with both members", lambda: self.numbers("a") and self.numbers("b"))

    def numbers(self, *files):
        return {int(line) for file in files for line in self.cluster.lines(f"{self.name}-{file}")}

    def check_errors(self):
        for file, program in self.programs.items():
            errors = [line for line in self.cluster.lines(f"{file}.log") if line.startswith(ERROR)]
            assert not errors, f"{file}: {len(errors)} errors, such as {errors[0]}"
            assert program.poll() is None, f"{file} has exited"

    def wait(self, what, holds):
        until(f"{self.name} {what}", lambda: self.check_errors() or holds())

    def progress(self):
        """Waits until a new record of each partition is acknowledged and consumed."""
        last = max(self.numbers("acknowledged"), default=0)

        def partitions():
            return {number % 3 for number in self.numbers("acknowledged") & self.numbers("a", "b") if number > last}

        self.wait("makes progress", lambda: len(partitions()) == 3)

    def finish(self):
        self.check_errors()
        self.programs.pop(f"{self.name}-acknowledged").kill()
        self.wait("has consumed all records", lambda: self.numbers("acknowledged") <= self.numbers("a", "b"))
        return check_stored(self.cluster, self.name, self.numbers("acknowledged"), CLIENTS[self.name][1])


class Load(Driver):
    """Starts all clients, and waits until they read."""

    def __init__(self, cluster, drivers):
        super().__init__(cluster)
        # Java takes longest to start, so it starts before the others load the machine.
        self.clients = [Client(cluster, name, drivers[name]) for name in sorted(drivers, key=lambda it: it != "java")]

    def progress(self):
        for client in self.clients:
            client.progress()

    def topics(self, fault):
        own = [client.name for client in self.clients]
        return ["__coordinator", *own] if fault == "transfer" else own


def main(program, rounds="20", *names):
    os.environ.setdefault("DRIVER_PAUSE_MS", "30")
    # No member is killed here, so sessions need not be short. franz-go retries a heartbeat only for this time.
    os.environ.setdefault("DRIVER_SESSION_MS", "30000")
    drivers = {}
    for name in names or CLIENTS:
        try:
            drivers[name] = CLIENTS[name][0]()
        except Skipped as reason:
            skip(name, reason, names)
    with Cluster(program, 4) as cluster:
        for name in drivers:
            cluster.tidelog("topic", "create", name, "-p", 3, "-r", 3)
        # The first group creates `__coordinator`. Some clients report that it is missing until then, as in Kafka.
        until(
            "groups have coordinators",
            lambda: cluster.succeeds("group", "seek", "first", "--to", "end", "--topics", name),
        )
        cluster.wait_until_healthy()
        load = Load(cluster, drivers)
        inject(load, FAULTS, count=int(rounds) * len(FAULTS))
        for client in load.clients:
            print(f"{client.name}: {client.finish()}", flush=True)


main(*sys.argv[1:])
