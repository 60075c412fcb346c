"""Runs the programs in examples/ against three brokers: clients.py TIDELOG [pika|amqplib|go|spring]..."""

import os
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness.cluster import Cluster
from harness.commands import run
from harness.installs import installed, jars
from harness.parts import each

EXAMPLES = Path(__file__).resolve().parent / "examples"

Command = list[str | Path]


def pika() -> Command:
    commands = [sys.executable, "-m", "venv", "."], ["bin/pip", "install", "--retries", "1", "pika==1.5.2"]
    return [installed("hello-python", {}, *commands) / "bin/python", EXAMPLES / "hello.py"]


def amqplib() -> Command:
    files = {"package.json": "{}", "hello.mjs": (EXAMPLES / "hello.mjs").read_text()}
    return ["node", installed("hello-node", files, ["npm", "install", "amqplib@2.4.6"]) / "hello.mjs"]


def go() -> Command:
    files = {"go.mod": "module hello\ngo 1.27\n", "hello.go": (EXAMPLES / "hello.go").read_text()}
    build = ["go", "get", "github.com/rabbitmq/amqp091-go@v1.17.0"], ["go", "build", "-buildvcs=false"]
    return [installed("hello-go", files, *build) / "hello"]


def spring() -> Command:
    class_path = jars("spring", "org.springframework.amqp:spring-rabbit:4.2.0")
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", class_path, EXAMPLES / "Hello.java"]


def check(install: Callable[[], Command], greeting: str) -> None:
    command = install()
    with Cluster(sys.argv[1], 3) as cluster:
        urls = [f"amqp://{address}" for address in cluster.bootstrap.split(",")]
        for url in urls:
            output = run(*command, env=os.environ | {"AMQP_URL": url}, timeout=60)
            assert output == f"Hello from {greeting}\n", f"{url}: {output!r}"
        # A queue is a topic, which keeps acknowledged messages.
        stored = cluster.tidelog("consume", "hello", "-o", ":end").splitlines()
        assert [value.split()[-1] for value in stored] == [greeting] * len(urls), stored
        if install is pika:
            run(command[0], EXAMPLES / "patterns.py", *urls, timeout=120)
            stored = cluster.tidelog("consume", "orders", "-o", ":end", "-f", "%k %v\n").splitlines()
            assert stored == ["order.eu.paid order.eu.paid", "order.created order.created"], stored


GREETINGS = {pika: "Python", amqplib: "Node", go: "Go", spring: "Spring"}

if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    each({install.__name__: partial(check, install, text) for install, text in GREETINGS.items()}, sys.argv[2:])
