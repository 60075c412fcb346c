"""Runs a broker and `tidelog` commands, and sends record batches over a minimal gRPC client. Needs no packages."""
import json
import os
import socket
import struct
import subprocess
import tarfile
import time

# Committed offsets are kept for ten years, and a nearly full disk is accepted.
SETTINGS = {"TIDELOG_OFFSETS_RETENTION_MINUTES": "5270400", "TIDELOG_DISK_RESERVE_BYTES": "0", "TIDELOG_LOG": "warn"}
CODES = {45: "OUT_OF_ORDER_SEQUENCE"}


class Broker:
    def __init__(self, tidelog, data, home, **settings):
        self.tidelog, self.data = os.path.abspath(tidelog), data
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("TIDELOG_")}
        self.environment = {**inherited, **SETTINGS, **settings, "HOME": home}

    def __enter__(self):
        """Starts the broker on free loopback ports."""
        command = [self.tidelog, "serve", "--data-dir", self.data, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--output", "json"]
        self.process = subprocess.Popen(command, env=self.environment, stdout=subprocess.PIPE, text=True)
        ready = self.process.stdout.readline()
        if not ready:
            raise SystemExit("the broker did not start")
        address = json.loads(ready)["address"]
        self.port = int(address.rpartition(":")[2])
        self.environment["TIDELOG_BOOTSTRAP"] = address
        self.run("cluster", "health", "--exit-when-healthy", "--timeout", "30")
        return self

    def __exit__(self, *_):
        """Stops the broker by SIGTERM."""
        self.process.terminate()
        try:
            self.process.wait(40)
        except subprocess.TimeoutExpired:
            self.kill()

    def kill(self):
        self.process.kill()
        self.process.wait()

    def run(self, *words, **more):
        done = subprocess.run([self.tidelog, *words], env=self.environment, encoding="utf-8", capture_output=True, timeout=180, **more)
        if done.returncode:
            raise SystemExit(f"tidelog {' '.join(words)}: {done.stdout}{done.stderr}")
        return done.stdout

    def lines(self, *words):
        return [json.loads(line) for line in self.run(*words, "--output", "json").splitlines()]

    def state(self, topics, groups):
        """Returns the state that later versions must return unchanged."""
        out = {"records": {}, "topics": {}, "groups": {}}
        for topic in topics:
            records = self.lines("consume", topic, "-o", ":end")
            out["records"][topic] = sorted(records, key=lambda r: (r["partition"], r["offset"]))
            about = self.lines("topic", "describe", topic)
            out["topics"][topic] = {
                "id": [x["id"] for x in about if x["type"] == "topic"],
                "partitions": [{k: x[k] for k in ("partition", "log_start_offset", "high_watermark")} for x in about if x["type"] == "partition"],
                "configs": {x["key"]: x["value"] for x in about if x["type"] == "config" and x["source"] == "topic"}}
        for group in groups:
            out["groups"][group] = [{k: x[k] for k in ("topic", "partition", "offset", "metadata", "committed_ms")}
                                    for x in self.lines("group", "describe", group) if x["type"] == "partition"]
        return out

    def send(self, topic, partition, batch):
        """Sends a record batch by `Produce`. -> {"offset", "duplicate"} or {"error"}"""
        one = field(1, 7) + field(2, field(2, topic.encode())) + field(3, partition) + field(4, batch)
        answer = fields(call(self.port, "Produce", field(1, 3) + field(3, one)))
        ack = fields(answer[1])
        if 3 in ack:
            code = fields(ack[3])[1]
            return {"error": CODES.get(code, code)}
        appended = fields(ack[2])
        return {"offset": appended.get(1, 0), "duplicate": bool(appended.get(5, 0))}

    def new_producer(self):
        """-> (producer id, epoch)"""
        identity = fields(fields(call(self.port, "InitProducerId", b""))[1])
        return identity.get(1, 0), identity.get(2, 0)


def unpack(archive, folder):
    """Extracts one of our archives. Python has the filter only since 3.10.12 and 3.11.4, and warns without it since 3.12."""
    with tarfile.open(archive) as opened:
        if hasattr(tarfile, "data_filter"):
            opened.extraction_filter = tarfile.data_filter
        opened.extractall(folder)


def differences(path, was, now):
    """Yields every value that has changed."""
    if isinstance(was, dict) and isinstance(now, dict):
        for key in sorted(was):  # later versions may add fields
            yield from differences(f"{path}.{key}", was.get(key, "(absent)"), now.get(key, "(absent)"))
    elif isinstance(was, list) and isinstance(now, list) and len(was) == len(now):
        for n, pair in enumerate(zip(was, now)):
            yield from differences(f"{path}[{n}]", *pair)
    elif isinstance(was, list) and isinstance(now, list):
        lacks, gains = [x for x in was if x not in now], [x for x in now if x not in was]
        yield f"{path}: had {len(was)} entries, has {len(now)}; lacks {ascii(lacks)[:200]}, gains {ascii(gains)[:200]}"
    elif was != now:
        yield f"{path}: was {str(was)[:200]}, is {str(now)[:200]}"


# ---- protobuf

def number(n):
    out = bytearray()
    while n > 127:
        out.append(n & 127 | 128)
        n >>= 7
    return bytes([*out, n])


def field(tag, value):
    return number(tag << 3) + number(value) if isinstance(value, int) else number(tag << 3 | 2) + number(len(value)) + value


def fields(data):
    """-> {field: value}; the last one where a field repeats"""
    at, out = 0, {}

    def read():
        nonlocal at
        n = shift = 0
        while True:
            byte = data[at]
            n, shift, at = n | (byte & 127) << shift, shift + 7, at + 1
            if byte < 128:
                return n

    while at < len(data):
        tag = read()
        value = read()
        if tag & 7 == 2:
            value, at = data[at:at + value], at + value
        out[tag >> 3] = value
    return out


# ---- gRPC: one message there, one back

def frame(kind, flags, stream, body):
    return struct.pack(">I", len(body))[1:] + bytes([kind, flags]) + struct.pack(">I", stream) + body


def call(port, method, message):
    def text(s):
        return bytes([len(s)]) + s.encode()

    headers = {":method": "POST", ":scheme": "http", ":path": f"/tidelog.v1.Broker/{method}", ":authority": f"127.0.0.1:{port}",
               "te": "trailers", "content-type": "application/grpc"}
    block = b"".join(b"\0" + text(k) + text(v) for k, v in headers.items())
    with socket.create_connection(("127.0.0.1", port), 10) as link:
        link.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, b"") + frame(1, 4, 1, block)
                     + frame(0, 1, 1, b"\0" + struct.pack(">I", len(message)) + message))
        stream, data = link.makefile("rb"), b""
        while True:
            head = stream.read(9)
            if len(head) < 9:
                raise SystemExit(f"{method}: the connection was closed")
            kind, flags, body = head[3], head[4], stream.read(int.from_bytes(head[:3], "big"))
            if kind == 4 and not flags & 1:
                link.sendall(frame(4, 1, 0, b""))
            if kind == 0:
                data += body
            if len(data) >= 5 and len(data) >= 5 + int.from_bytes(data[1:5], "big"):
                return data[5:5 + int.from_bytes(data[1:5], "big")]
            if kind in (0, 1) and flags & 1 or kind in (3, 7):
                raise SystemExit(f"{method}: ended without a response: {body!r}")
