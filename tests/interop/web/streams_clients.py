"""The brokers and clients of streams.py and web_speed.py."""

import asyncio
import json
import random
import re
import resource
import threading
import time
from collections import Counter
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from urllib.parse import urlencode

from harness.cluster import Cluster
from harness.ports import free_port

# The port of broker 1.
PORT = free_port()
TEXT, CLOSE, PING, PONG = 0x81, 0x88, 0x89, 0x8A
UPGRADE = f"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {'A' * 22}=="


class StreamCluster(Cluster):
    """Brokers that accept many connections, and a thread for their streams."""

    def __init__(self, program, brokers):
        resource.setrlimit(resource.RLIMIT_NOFILE, resource.getrlimit(resource.RLIMIT_NOFILE)[1:] * 2)
        limits = {"connections_max": 15000, "connections_per_ip_max": 15000}
        super().__init__(program, brokers, first_port=PORT, keep_after_failure=True, **limits)
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def __exit__(self, failure, *_):
        async def end_streams():
            for task in (tasks := asyncio.all_tasks() - {asyncio.current_task()}):
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

        asyncio.run_coroutine_threadsafe(end_streams(), self.loop).result()
        super().__exit__(failure)

    def follow(self, streams):
        """Runs streams on another thread until the cluster ends, and waits until all are live."""
        for first in range(0, len(streams), 250):
            for stream in (group := streams[first : first + 250]):
                stream.task = asyncio.run_coroutine_threadsafe(stream.follow(), self.loop)
            wait(group, "become live", lambda stream: stream.events["live"])

    def counter(self, name, topic):
        """Returns the sum of a topic's counter over all brokers."""
        return sum(int(self.metrics(broker).get(f'{name}_total{{topic="{topic}"}}', 0)) for broker in self.ports)


def call(port, path, body=None, headers=None):
    """Returns the status and the body of an answer. The status is 0 if the connection fails."""
    try:
        with closing(HTTPConnection("127.0.0.1", port, timeout=90)) as connection:
            connection.request("GET" if body is None else "POST", path, body, headers or {})
            answer = connection.getresponse()
            return answer.status, answer.read().decode()
    except (ConnectionError, HTTPException):
        return 0, ""


def ticket(subject, rooms):
    request = {"subject": subject, "lifetime": "1h", "grants": [{"topic": "chat", "read": True, **rooms}]}
    status, body = call(PORT, "/v1/tickets", json.dumps(request))
    assert status == 200, (status, body)
    return json.loads(body)["ticket"]


class Stream:
    """Follows `rooms` of the topic chat, either {"keys": [...]} or {"prefix": ...}, and resumes at any of `ports`.

    `drops` is the probability that it closes its connection after a record.
    """

    def __init__(self, name, is_socket, ports, rooms, drops=0):
        self.name, self.is_socket, self.ports, self.rooms, self.drops = name, is_socket, ports, rooms, drops
        self.ticket, self.random = ticket(name, rooms), random.Random(name)
        self.port, self.cursor, self.task, self.records, self.events = None, None, None, [], Counter()

    def __repr__(self):
        kind = "WebSocket" if self.is_socket else "SSE"
        return f"{kind} stream {self.name} of {self.rooms} at {self.port}, {dict(self.events)}"

    def wants(self, key):
        return key in self.rooms["keys"] if "keys" in self.rooms else key.startswith(self.rooms["prefix"])

    async def follow(self):
        while True:
            self.port = self.random.choice(self.ports)
            try:
                reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
                self.events["connected"] += 1
                with closing(writer):
                    await (self.read_socket if self.is_socket else self.read_events)(reader, writer)
            except (ConnectionError, asyncio.IncompleteReadError):
                pass
            await asyncio.sleep(self.random.uniform(0, 1))

    def accept(self, event, cursor, fields):
        """Notes an event, and returns whether the connection continues."""
        self.events[event] += 1
        self.cursor = cursor or self.cursor
        if event == "message":
            self.records.append((fields["partition"], fields["offset"], fields["key"], fields["value"]))
            return self.random.random() >= self.drops
        if event in ("closed", "error") and fields["retriable"]:
            return False
        assert event in ("cursor", "live", "lagged"), f"{self}: {event} {fields}"
        return True

    async def read_events(self, reader, writer):
        query = urlencode({"ticket": self.ticket, **self.rooms}, doseq=True).replace("&keys=", "&key=")
        headers = "Accept: text/event-stream" + (f"\r\nLast-Event-ID: {self.cursor}" if self.cursor else "")
        (status, length), rest = await get(reader, writer, f"/v1/topics/chat/events?{query}", headers), b""
        assert status == 200, f"{self}: EventSource gives up on the status {status}"
        # A stream is chunked, but a refusal with the event `closed` has a length.
        while size := length or int(await reader.readuntil(b"\r\n"), 16):
            *events, rest = (rest + (await reader.readexactly(length or size + 2))[:size]).split(b"\n\n")
            for event in events:
                lines = dict(line.split(": ", 1) for line in event.decode().split("\n"))
                if not self.accept(lines.get("event", "message"), lines.get("id"), json.loads(lines["data"])):
                    return

    async def read_socket(self, reader, writer):
        status, _ = await get(reader, writer, f"/v1/socket?ticket={self.ticket}", UPGRADE)
        if status == 503:
            return
        assert status == 101, f"{self}: status {status}"
        command = {"type": "subscribe", "id": "s", "topic": "chat", "from": self.cursor or "end", **self.rooms}
        writer.write(frame(TEXT, json.dumps(command).encode()))
        while True:
            kind, size = await reader.readexactly(2)
            payload = await reader.readexactly(size if size < 126 else int((await reader.readexactly(2)).hex(), 16))
            if kind == PING:
                writer.write(frame(PONG, payload))
            elif kind == CLOSE or not self.accept(*map(json.loads(payload).get, ("event", "cursor", "data"))):
                return


async def get(reader, writer, path, headers):
    """Sends a request. Returns the status, and the content length if there is one."""
    writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n".encode())
    head = await reader.readuntil(b"\r\n\r\n")
    return int(head.split()[1]), (length := re.search(rb"content-length: (\d+)", head)) and int(length[1])


def frame(kind, payload):
    """Returns a WebSocket frame whose mask is zero."""
    size = [0x80 | len(payload)] if len(payload) < 126 else [0xFE, *divmod(len(payload), 256)]
    return bytes([kind, *size, 0, 0, 0, 0]) + payload


def wait(streams, what, holds):
    """Waits until a condition holds for each stream. Raises the failure of a stream."""
    deadline = time.monotonic() + 60
    while streams := [it for it in streams if (it.task.result() if it.task.done() else not holds(it))]:
        assert time.monotonic() < deadline, f"{len(streams)} streams fail to {what}, such as {streams[:5]}"
        time.sleep(0.1)
