"""Measures one broker: `requests` over HTTP beside gRPC, and `fan-out` beside Socket.IO.

Values have 100 bytes, and the broker syncs each before it answers or delivers. Rounds are interleaved. A cell shows
their median and range. Processor time is user and system time. A client near 100 % of a core limits its row's rate.
"""

import argparse
import json
import os
import sys
import time
from collections import defaultdict
from pathlib import Path
from statistics import median

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))
sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/interop/web"))
from harness.commands import run, until
from harness.installs import installed
from harness.ports import free_port
from harness.usage import processor_seconds
from streams_clients import PORT, StreamCluster, call, ticket

# `tidelog bench` cannot limit its records in flight, so those rows call ProduceRecords instead.
REQUESTS = {
    "single writes, 16 clients, 1,000/s": (
        {"connections": 16, "records": 1, "rate": 1000},
        ["HTTP", "bench produce --clients 16 --rate 1000 --linger 0"],
    ),
    "single writes, 32 in flight": ({"connections": 32, "records": 1}, ["HTTP", "ProduceRecords"]),
    "writes of 1,000, 4 in flight": ({"connections": 4, "records": 1000}, ["HTTP", "ProduceRecords"]),
    "writes, 4 clients, any number in flight": ({"records": 1}, ["bench produce --clients 4"]),
    "reads, 1 client": ({"connections": 1}, ["HTTP", "bench consume"]),
}
FAN_OUT = {
    "1 room of 1,000, 20/s": {"rooms": 1, "members": 1000, "rate": 20},
    "1 room of 1,000, window of 32": {"rooms": 1, "members": 1000, "window": 32},
    "100 rooms of 50, 400/s": {"rooms": 100, "members": 50, "rate": 400},
}
PACKAGES = "socket.io@4.8.4", "bufferutil@4.3.0", "utf-8-validate@6.2.0"
SOCKET_IO = """
// The add-ons fall back to JavaScript silently.
for (const name of ["bufferutil", "utf-8-validate"]) require("node-gyp-build")(`${__dirname}/node_modules/${name}`);
const server = require("http").createServer();
const io = require("socket.io")(server, { transports: ["websocket"], serveClient: false });
io.on("connection", (socket) => {
  if (socket.handshake.auth.room) socket.join(socket.handshake.auth.room);
  socket.on("publish", (room, value) => io.to(room).emit("message", value));
});
server.listen(process.argv[2], "127.0.0.1", () => console.log("listening"));
"""


def node(script, **load):
    return json.loads(run("node", Path(__file__).with_name(script), json.dumps(load), timeout=120))


def requests(cluster, rounds, seconds):
    cluster.tidelog("topic", "create", "filled", "-p", 1)
    lines = (json.dumps({"value": "x" * 100}) + "\n") * 50000
    for _ in range(10):
        assert call(PORT, "/v1/topics/filled/records", lines, {"Content-Type": "application/x-ndjson"})[0] == 200
    for number in range(rounds):
        for index, (shape, (load, ways)) in enumerate(REQUESTS.items()):
            for way in rotated(ways, number):
                if is_write := "records" in load:
                    cluster.tidelog("topic", "create", topic := f"t{number}-{index}-{ways.index(way)}", "-p", 1)
                figures = measure_requests(cluster, topic if is_write else "filled", way, load, seconds)
                yield shape, way if way == "HTTP" else f"gRPC, {way.split(' --')[0]}", figures
                if is_write:
                    cluster.tidelog("topic", "delete", topic, "--yes")


def measure_requests(cluster, topic, way, load, seconds):
    """Returns the figures of one run. The processor time for each record includes the warm-up."""
    is_write = "records" in load
    pid = cluster.brokers[1].pid
    server, client, began = processor_seconds(pid), sum(os.times()[2:4]), time.monotonic()
    if way.startswith("bench"):
        flags = "--topic", topic, "--warm-up", 1, "--duration", seconds, *(["--size", 100] if is_write else [])
        *progress, report = map(json.loads, cluster.tidelog(*way.split(), *flags, "--output", "json").splitlines())
        assert not report["failed"], report
        records = sum(second["records"] for second in progress)
        latency = {f"{it} ms": report["latency_ms"][it] for it in ("p50", "p99") if is_write}
        figures = {"records/s": report["records_per_second"], **latency}
    else:
        figures = node("speed_requests.mjs", way=way, port=PORT, topic=topic, seconds=seconds, **load)
        records = figures.pop("total")
    server, client = processor_seconds(pid) - server, (sum(os.times()[2:4]) - client) / (time.monotonic() - began)
    if is_write:
        assert (stored := cluster.counter("produce_records", topic)) >= records, f"{way}: {stored} of {records} stored"
        records = stored
    return figures | {"broker µs/record": 1e6 * server / records, "client % of a core": 100 * client}


def fan_out(cluster, rounds, seconds):
    folder = installed("socket.io", {"package.json": "{}", "server.js": SOCKET_IO}, ["npm", "install", *PACKAGES])
    peer_port = free_port()
    peer = cluster.start("socket.io", "env", "NODE_ENV=production", "node", folder / "server.js", peer_port)
    until("Socket.IO listens", lambda: cluster.lines("socket.io"), 20)
    cluster.tidelog("topic", "create", "chat", "-p", 1)
    tickets = [ticket(f"user-{number}", {"prefix": "room-"}) for number in range(200)]
    broker = {"port": PORT, "pid": cluster.brokers[1].pid, "tickets": tickets}
    servers = {"Socket.IO": {"port": peer_port, "pid": peer.pid}, "SSE": broker, "WebSocket": broker}

    def measure(way, load):
        return node("speed_fan_out.mjs", way=way, seconds=seconds, **servers[way], **load)

    # The servers run through all rounds. This warms them up, and each run has another second of warm-up.
    for way in servers:
        measure(way, {"rooms": 10, "members": 50, "window": 32})
    for number in range(rounds):
        for shape, load in FAN_OUT.items():
            results = {way: measure(way, load) for way in rotated(list(servers), number)}
            for way, figures in results.items():
                ratio = figures["deliveries/processor s"] / results["Socket.IO"]["deliveries/processor s"]
                yield shape, way, {"× Socket.IO": ratio, **figures}


def rotated(ways, number):
    return ways[number % len(ways) :] + ways[: number % len(ways)]


def cell(values):
    digits = 0 if median(values) >= 10 else 2
    return f"{median(values):,.{digits}f} ({min(values):,.{digits}f}–{max(values):,.{digits}f})"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("benchmark", choices=(benchmarks := {"requests": requests, "fan-out": fan_out}))
    parser.add_argument("tidelog")
    parser.add_argument("--rounds", type=int, help="default: 3 for requests, 5 for fan-out")
    # The clients do not answer pings, so a run must end before a server misses the answer.
    parser.add_argument("--seconds", type=int, default=3, choices=range(1, 21), metavar="1..20", help="of each run")
    options, rows = parser.parse_args(), defaultdict(list)
    round_count = options.rounds or (3 if options.benchmark == "requests" else 5)
    with StreamCluster(options.tidelog, 1) as brokers:
        for *row, result in benchmarks[options.benchmark](brokers, round_count, options.seconds):
            print(*row, {name: round(value, 2) for name, value in result.items()}, file=sys.stderr)
            rows[" | ".join(row)].append(result)
    columns = list(next(iter(rows.values()))[0])
    print(f"| Load | Way | {' | '.join(columns)} |\n{'|---' * (len(columns) + 2)}|")
    for row, runs in rows.items():
        cells = (cell([it[name] for it in runs]) if name in runs[0] else "" for name in columns)
        print(f"| {row} | {' | '.join(cells)} |")
