"""Tests the HTTP API and the chat in Chromium: browser.py TIDELOG [chat|silence|sleep|tickets|http1|http2|origins]...

CHROMIUM names the browser, and SCREENSHOT a file for a picture of the chat.
WEB_INTEROP_MEGABYTES is how much other rooms write while the page of `sleep` sleeps (default: 1000).
"""

import json
import os
import re
import shutil
import signal
import sys
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from subprocess import PIPE, Popen
from urllib.request import urlopen

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness.cluster import Cluster, ClusterWithLogins
from harness.commands import run
from harness.installs import ROOT, python
from harness.parts import each
from harness.ports import free_port

PORT = free_port()
BROKER_PORT = free_port()
PAGE = f"http://localhost:{PORT}"
BROKER = f"http://127.0.0.1:{BROKER_PORT}"
MARKUP = "</script><img src=x onerror=fail()>\n\nevent: closed\ndata: é\u2028🌊"

# Runs before the scripts of a page, and records the events of its sockets as the broker has sent them.
RECORDER = """
Math.random = () => 0; // Every page starts at the first broker.
Object.assign(window, { sockets: [], events: [] });
window.WebSocket = class extends WebSocket {
  constructor(url) {
    sockets.push(super(url));
    this.addEventListener("message", (message) => {
      events.push(JSON.parse(message.data));
      if (!window.losesAnswer || events.at(-1).event !== "ok" || events.at(-1).id === "volatile") return;
      window.losesAnswer = false;
      message.stopImmediatePropagation();
      this.close();
    });
  }
};
window.follow = (url) => {
  const source = new EventSource(url);
  for (const event of ["open", "message", "live", "expired"]) {
    source.addEventListener(event, ({ data }) => events.push({ event, data: data && JSON.parse(data) }));
  }
};
"""

# Each way writes its own name as the key.
WRITES = """async (broker) => {
  const url = (key) => `${broker}/v1/topics/t/records?key=${key}`, post = { method: "POST", body: "x" };
  const add = (tag, fields) => document.body.appendChild(Object.assign(document.createElement(tag), fields));
  const ignore = () => {}, event = (target, name) => new Promise((done) => target.addEventListener(name, done));
  navigator.sendBeacon(url("beacon"), "x");
  await fetch(url("fetch"), post).catch(ignore);
  await fetch(url("preflight"), { ...post, headers: { "Content-Type": "application/json" } }).catch(ignore);
  await fetch(url("no-cors"), { ...post, mode: "no-cors" }).catch(ignore);
  const frame = add("iframe", { name: "answer" });
  add("form", { method: "POST", action: url("form"), target: "answer" }).submit();
  await event(frame, "load");
  const script = `fetch("${url("sandbox")}", { method: "POST", mode: "no-cors" })
    .then(() => parent.postMessage("answered", "*"))`;
  add("iframe", { sandbox: "allow-scripts", srcdoc: `<script>${script}</script>` });
  await event(window, "message");
  const socket = new WebSocket(`${broker.replace("http", "ws")}/v1/socket`), record = { key: "socket", value: "x" };
  socket.onopen = () => socket.send(JSON.stringify({ type: "publish", id: "1", topic: "t", record }));
  await Promise.race([event(socket, "message"), event(socket, "close")]);
  window.beacon = url("beacon");
}"""

# Imports the module from the broker, and reads the last 50 records of a room five times.
LAST_50 = """async ([brokers, key]) => {
  const { Tidelog } = await import(`${brokers}/v1/tidelog.js`);
  const tidelog = new Tidelog({ brokers, ticket: () => fetch("/ticket", { method: "POST", body: "bob" }) });
  await tidelog.renewTicket();
  const reads = [];
  while (reads.length < 5) {
    const started = performance.now();
    const { records } = await tidelog.history("chat", { key, last: 50 });
    reads.push({ ms: performance.now() - started, values: records.map((record) => record.value) });
  }
  tidelog.close();
  return reads;
}"""


@contextmanager
def site(*arguments, **variables):
    """Runs the example's server. Yields a function that opens a page, and the PIDs of the example's brokers."""
    command = [sys.executable, ROOT / "server/web/examples/chat/server.py", f"--port={PORT}", *arguments]
    context, errors, pids = browser.new_context(ignore_https_errors=True), [], {}
    context.add_init_script(RECORDER)
    context.on("weberror", lambda it: errors.append(it.error))

    def visit(name=None, origin=PAGE):
        page = context.new_page()
        page.goto(f"{origin}/?name={name}" if name else f"{origin}/empty")
        if name:
            wait_for(page, "live", 3)
        return page

    with Popen(command, stdout=PIPE, text=True, env=os.environ | variables) as server:
        try:
            while broker := re.search(r"at (\S+);.* (\d+)", server.stdout.readline()):
                pids[broker[1]] = int(broker[2])
            yield visit, pids
            assert not errors, errors
        finally:
            context.close()
            server.terminate()
    assert not any(Path(f"/proc/{pid}").exists() for pid in pids.values()), "the example has left brokers running"


def events(page, name):
    return [it["data"] for it in page.evaluate("events") if it["event"] == name]


def wait_for(page, name, count=1):
    page.wait_for_function(f"events.filter((it) => it.event === '{name}').length >= {count}", polling=50)


def say(page, text):
    page.fill("#text", text)
    page.press("#text", "Enter")


def shows(page, lines, within="#messages"):
    """Waits for the last line, and compares all. A line is its sender, directly followed by its text."""
    expect(page.locator(f"{within} p").last).to_have_text(lines[-1])
    assert (found := page.locator(f"{within} p").all_text_contents()) == lines, found


def broker_of(page):
    return page.evaluate("new URL(sockets.at(-1).url).host")


def ticket_of(page, name):
    return page.evaluate("(body) => fetch('/ticket', { method: 'POST', body }).then((it) => it.json())", name)["ticket"]


def stored(url):
    return [json.loads(line) for line in urlopen(url)]


def chat():
    with site("--tidelog", sys.argv[1]) as (visit, pids):
        ada, bob, eve = visit("ada"), visit("bob"), visit("eve")
        for page in ada, bob:
            expect(page.locator("#present")).to_have_text("ada bob eve")
        ada.fill("#text", "Hel")
        expect(bob.locator("#typing")).to_have_text("ada is typing…")
        expect(bob.locator("#typing")).to_be_empty()
        say(ada, MARKUP)
        shows(bob, lines := [f"ada{MARKUP}"])
        say(ada, "@bob the secret is under the mat")
        shows(bob, notices := ["ada@bob the secret is under the mat"], "#notices")

        # A message whose answer is lost is stored once. The same text again is no repeat.
        bob.evaluate("losesAnswer = true")
        for text in "Ahoy", "Ahoy", "When is high tide?":
            say(bob, text)
            lines.append(f"bob{text}")
        shows(ada, lines)
        assert len(copies := [it for it in events(ada, "message") if it["value"] == "Ahoy"]) == 2, copies
        assert any(it.get("duplicate") for it in events(bob, "ok"))
        room = "/v1/topics/chat/records?key=room-lobby"
        say(eve, "At six")
        shows(eve, lines := [*lines, "eveAt six"])
        assert "secret" not in str(eve.evaluate("events"))
        if path := os.environ.get("SCREENSHOT"):
            bob.screenshot(path=path)
        # An error that cannot pass is shown, and costs no reconnect.
        eve.evaluate("location.hash = 'x'.repeat(300)")
        expect(eve.locator("#notices")).to_contain_text("Not following chat")
        expect(eve.locator("#present")).to_be_empty()
        assert eve.evaluate("sockets.length") == 1
        eve.click("text=# beach")
        expect(eve.locator("#present")).to_have_text("eve")
        expect(ada.locator("#present")).to_have_text("ada bob")

        # After a reload, Bob has the history, and the same broker as Ada.
        bob.reload()
        shows(bob, lines)
        assert (victim := broker_of(ada)) == broker_of(bob)
        for number in range(30):
            say(ada, f"{number}")
            say(bob, f"{number}")
            if number == 10:
                os.kill(pids[victim], signal.SIGKILL)
        for page in ada, bob:
            expect(page.locator("#messages p")).to_have_count(len(lines) + 60)
            found = page.locator("#messages p").all_text_contents()[len(lines) :]
            for name in "ada", "bob":
                assert [it for it in found if it.startswith(name)] == [f"{name}{it}" for it in range(30)], found
            raw = [it for it in events(page, "message") if (it["topic"], it["key"]) == ("chat", "room-lobby")]
            assert raw == stored(f"http://{broker_of(page)}{room}"), [it["offset"] for it in raw]
            expect(page.locator("#present")).to_have_text("ada bob")
        shows(bob, notices, "#notices")
        say(eve, "Quiet here")
        shows(eve, ["eveQuiet here"])
        bob.close()
        expect(ada.locator("#present")).to_have_text("ada")


def silence():
    with site("--tidelog", sys.argv[1]) as (visit, pids):
        ada = visit("ada")
        os.kill(pids[broker_of(ada)], signal.SIGSTOP)
        say(ada, "Hello")
        shows(ada, ["adaHello"])


def sleep():
    megabytes = int(os.environ.get("WEB_INTEROP_MEGABYTES", 1000))
    with Cluster(sys.argv[1], 1, first_port=BROKER_PORT, web_origins=PAGE) as cluster, site(BROKER) as (visit, _):
        for topic in "chat", "chat-typing":
            cluster.tidelog("topic", "create", topic, "-p", 12)
        values = [str(number) for number in range(100)]
        cluster.tidelog("produce", "chat", "-k", "room-quiet", input="\n".join(values))
        ada = visit("ada")
        # As in a closed laptop, the connection ends and no script runs.
        ada.on("dialog", lambda _: None)
        with ada.expect_event("dialog") as asleep:
            ada.evaluate("setTimeout(() => { sockets[0].close(); alert(); })")
        others = "".join(f"room-{number}={os.urandom(500).hex()}\n" for number in range(megabytes * 10))
        for value in values:
            cluster.tidelog("produce", "chat", "-f", "%k=%v", input=f"room-lobby={value}\n{others}")
        woken = time.monotonic()
        asleep.value.accept()
        shows(ada, lines := [f"(server){value}" for value in values])
        report = [f"all 100 records behind {megabytes} MB of other rooms after {time.monotonic() - woken:.1f} s"]
        wait_for(ada, "live", 6)
        assert not events(ada, "reset") and ada.evaluate("sockets.length") == 2

        def time_last_50(key, where):
            reads = visit().evaluate(LAST_50, [BROKER, key])
            assert all(read["values"] == values[50:] for read in reads), reads
            times = [read["ms"] for read in reads]
            report.append(f"the last 50, {where}: {times[0]:.0f} ms at first, median {median(times):.0f} ms")

        # The stream has shown the broker where each key is.
        time_last_50("room-lobby", "spread over the newer half")
        time_last_50("room-quiet", "older than all others")
        bob = visit("bob")
        shows(bob, lines[50:])
        bob.click("#older")
        expect(bob.locator("#messages p")).to_have_text(lines)
        for page in ada, bob:
            page.close()
        cluster.restart(1)
        time_last_50("room-quiet", "older than all others, after a restart of the broker")
        return "\n  ".join(report)


def tickets():
    with ClusterWithLogins(sys.argv[1], first_port=BROKER_PORT, web_origins=PAGE) as cluster:
        cluster.tidelog("user", "create", "chat", "--no-password")
        for topic in "chat", "chat-typing":
            cluster.tidelog("topic", "create", topic)
            cluster.tidelog("acl", "allow", "chat", "read,write", f"topic:{topic}")
        with site(BROKER, "--lifetime=4", TIDELOG_TOKEN=cluster.token("chat")) as (visit, _):
            ada, eve, url = visit("ada"), visit(), f"{BROKER}/v1/topics/chat"
            status = partial(eve.evaluate, "(url) => fetch(url).then((it) => it.status)")
            assert status(f"{url}/records?key=user-ada") == 401
            for call in "records", "events":
                for query in "key=user-eve", "key=user-ada", "key=user-eve&key=user-ada", "prefix=user-eve", "from=0":
                    found = status(f"{url}/{call}?{query}&ticket={ticket_of(eve, 'eve')}")
                    assert found == (200 if query == "key=user-eve" else 403), (call, query, found)
            eve.evaluate("(url) => follow(url)", url := f"{url}/events?key=room-lobby&ticket={ticket_of(eve, 'eve')}")
            wait_for(eve, "expired")
            assert status(url) == 401

            # Ada's first ticket was older, so her socket is open only because of renewals.
            say(ada, "renewed")
            shows(ada, ["adarenewed"])
            assert ada.evaluate("sockets.length") == 1 and not events(eve, "message")
            ada.route("**/ticket", lambda route: route.abort())
            wait_for(ada, "expired")
            cluster.tidelog("produce", "chat", "-k", "room-lobby", "-v", "missed")
            say(ada, "back")
            ada.unroute("**/ticket")
            shows(ada, ["adarenewed", "(server)missed", "adaback"])


def resumes(scheme, protocol, **configs):
    cluster = Cluster(sys.argv[1], 1, first_port=BROKER_PORT, web_origins=PAGE, **configs)
    with cluster, site(BROKER) as (visit, _):
        cluster.tidelog("topic", "create", "t", "-p", 3)
        page, protocols, values, url = visit(), set(), [], BROKER.replace("http", scheme)
        network = page.context.new_cdp_session(page)
        network.on("Network.responseReceived", lambda it: protocols.add((it["type"], it["response"]["protocol"])))
        network.send("Network.enable")
        page.evaluate("(url) => follow(url)", f"{url}/v1/topics/t/events?from=end")
        wait_for(page, "live")
        for stop in signal.SIGKILL, signal.SIGTERM:
            # The records are written at another port, so that the browser cannot reconnect before them.
            for port in BROKER_PORT + 2, BROKER_PORT:
                cluster.brokers[1].send_signal(stop)
                cluster.brokers[1].wait(30)
                cluster.ports[1], cluster.environment["TIDELOG_BOOTSTRAP"] = port, f"127.0.0.1:{port}"
                cluster.serve(1)
                cluster.wait_until_healthy()
                for partition in range(3):
                    values.append(f"{len(values):02}\r\n{MARKUP}")
                    urlopen(f"http://127.0.0.1:{port}/v1/topics/t/records?partition={partition}", values[-1].encode())
            wait_for(page, "message", len(values))
        found = events(page, "message")
        for partition in range(3):
            assert [it["value"] for it in found if it["partition"] == partition] == values[partition::3], found
        assert {name for kind, name in protocols if kind == "EventSource"} == {protocol}, protocols
        # A WebSocket works beside the stream, also if that has a connection with HTTP/2.
        script = "([url, command]) => { new WebSocket(url).onopen = (it) => it.target.send(JSON.stringify(command)); }"
        command = {"type": "publish", "id": "1", "topic": "t", "record": {"value": "socket"}}
        page.evaluate(script, [f"{url.replace('http', 'ws')}/v1/socket", command])
        wait_for(page, "message", len(values) + 1)
        assert [it["value"] for it in events(page, "message")[len(values) :]] == ["socket"]


def origins():
    with Cluster(sys.argv[1], 1, first_port=BROKER_PORT, web_origins=PAGE) as cluster, site(BROKER) as (visit, _):
        cluster.tidelog("topic", "create", "t")
        # The allowed origin shows that each way can write. A sandbox has no origin, and is refused there too.
        allowed = ["beacon", "fetch", "form", "no-cors", "preflight", "socket"]
        for origin, expected in (f"http://127.0.0.1:{PORT}", []), (PAGE, allowed):
            page = visit(origin=origin)
            page.evaluate(f"(broker) => {{ ({WRITES})(broker); }}", BROKER)
            page.wait_for_function("window.beacon && performance.getEntriesByName(beacon).length", polling=50)
            keys = sorted(it["key"] for it in stored(f"{BROKER}/v1/topics/t/records"))
            assert keys == expected, (origin, keys)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    if Path(sys.executable) != (own := python("playwright==1.66.1")):
        os.execv(own, [own, *sys.argv])
    from playwright.sync_api import expect, sync_playwright

    if "CHROMIUM" not in os.environ and not shutil.which("chromium"):
        run("apt-get", "update")
        run("apt-get", "install", "--yes", "--no-install-recommends", "chromium")
    expect.set_options(timeout=60_000)
    with sync_playwright() as playwright:
        flags = ["--disable-gpu", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1"]
        program = shutil.which(os.environ.get("CHROMIUM", "chromium"))
        browser = playwright.chromium.launch(executable_path=program, args=flags)
        checks = {it.__name__: it for it in (chat, silence, sleep, tickets, origins)}
        checks["http1"] = partial(resumes, "http", "http/1.1")
        checks["http2"] = partial(resumes, "https", "h2", tls="optional")
        each(checks, sys.argv[2:])
