#!/usr/bin/env python3
"""Serves the chat page and issues its tickets. For a cluster with logins, set TIDELOG_TOKEN."""

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen


def issue_ticket(user):
    """Returns a status and a body."""
    grants = [
        {"topic": "chat", "prefix": "room-", "read": True, "write": True, "presence": True},
        {"topic": "chat-typing", "prefix": "room-", "read": True, "write": True},
        # Every user can send a private notice, and only its recipient can read it.
        {"topic": "chat", "prefix": "user-", "write": True},
        {"topic": "chat", "keys": [f"user-{user}"], "read": True},
    ]
    body = json.dumps({"subject": user, "lifetime": f"{options.lifetime}s", "grants": grants}).encode()
    token = options.brokers and os.environ.get("TIDELOG_TOKEN")
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    return ask_brokers("/v1/tickets", body, headers)


def ask_brokers(path, body, headers):
    """Returns a status and a body, from the first broker at which the request succeeds."""
    for broker in brokers:
        try:
            with urlopen(Request(broker + path, body, headers), timeout=2) as response:
                return 200, response.read().decode()
        except OSError as error:
            print(f"{broker}: {error.read().decode() if isinstance(error, HTTPError) else error}", file=sys.stderr)
    return 502, f"no broker has served {path}; see the output of server.py"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        path = self.path.partition("?")[0]
        if path == "/":
            self.answer(200, Path(__file__).with_name("index.html").read_text("utf-8"), "text/html")
        elif path == "/chat.js":
            self.answer(200, Path(__file__).with_name("chat.js").read_text("utf-8"), "text/javascript")
        elif path == "/tidelog.js":
            # A page that imported the module from one broker would not load while that broker is down.
            self.answer(*ask_brokers("/v1/tidelog.js", None, {}), "text/javascript")
        elif path == "/brokers":
            self.answer(200, json.dumps(brokers), "application/json")
        else:
            self.answer(404, "the chat is at /")

    def do_POST(self):
        # This example trusts the name that the page sends. A real application takes it from its own login.
        user = self.rfile.read(min(int(self.headers.get("Content-Length", 0)), 100)).decode("latin-1")
        if self.headers["Origin"] not in origins:
            self.answer(403, f"open the page at {origins[0]}")
        elif not re.fullmatch(r"[A-Za-z0-9_-]{1,32}", user):
            self.answer(400, "a name has 1 to 32 ASCII letters, digits, dashes and underscores")
        else:
            self.answer(*issue_ticket(user))

    def answer(self, status, text, media_type="text/plain"):
        self.send_response_only(status)
        self.send_header("Content-Type", f"{media_type}; charset=utf-8")
        self.send_header("Date", self.date_time_string())
        self.end_headers()
        self.wfile.write(text.encode())


def start_cluster(cleanup):
    """Starts three temporary brokers on the ports after the page's, creates the topics, and returns the URLs."""
    program = shutil.which(options.tidelog) or sys.exit(f"cannot find {options.tidelog}; pass --tidelog PROGRAM")
    home = cleanup.enter_context(tempfile.TemporaryDirectory())
    env = {"HOME": home, "TIDELOG_LOG": "error", "TIDELOG_WEB_ORIGINS": ",".join(origins)}
    addresses = [f"127.0.0.1:{options.port + node}" for node in (1, 2, 3)]
    for node, address in enumerate(addresses, 1):
        flags = [f"--node-id={node}", f"--data-dir={home}/{node}", f"--listen={address}", "--http=127.0.0.1:0"]
        flags += [f"--join={addresses[0]}"] if node > 1 else []
        process = subprocess.Popen([program, "serve", *flags], env=env, stdout=subprocess.PIPE)
        cleanup.callback(cleanup.enter_context(process).kill)
        if not process.stdout.readline():
            sys.exit(f"broker {node} has not started")
        print(f"broker {node} serves at {address}; to see it fail: kill -9 {process.pid}")
    create = [program, "topic", "create", f"--bootstrap={addresses[0]}", "-r3", "-p3", "--if-not-exists"]
    deadline = time.monotonic() + 60
    for topic in ["chat"], ["chat-typing", "-c", "retention_ms=60000"]:
        # The command fails until all brokers have joined.
        while (done := subprocess.run(create + topic, env=env, capture_output=True, text=True)).returncode:
            if time.monotonic() > deadline:
                sys.exit(done.stderr)
            time.sleep(0.2)
    return [f"http://{address}" for address in addresses]


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("brokers", nargs="*", help="URLs such as http://localhost:7420 (default: start three brokers)")
parser.add_argument("--port", type=int, default=3000, help="port of the page (default: 3000)")
parser.add_argument("--lifetime", type=int, default=600, help="seconds that a ticket lasts (default: 600)")
parser.add_argument("--tidelog", default="tidelog", help="path of the program")
options = parser.parse_args()
origins = [f"http://{host}:{options.port}" for host in ("localhost", "127.0.0.1")]
signal.signal(signal.SIGTERM, signal.default_int_handler)
with suppress(KeyboardInterrupt), ExitStack() as cleanup:
    server = ThreadingHTTPServer(("127.0.0.1", options.port), Handler)
    brokers = [it.rstrip("/") if "://" in it else f"http://{it}" for it in options.brokers] or start_cluster(cleanup)
    print(f"open {origins[0]}/?name=ada and {origins[0]}/?name=bob", flush=True)
    server.serve_forever()
