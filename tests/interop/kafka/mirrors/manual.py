"""Runs the move from Kafka in docs/migrate/from-kafka.md as printed, and compares the output: manual.py TIDELOG

The cluster is that of "Three brokers" in docs/operate/operations.md. Only addresses and paths are replaced.
"""

import os
import re
import shlex
import subprocess
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3]))
from harness.apache_kafka import java, start_kafka
from harness.commands import until
from sites import Site, light, report

DOCS = Path(__file__).resolve().parents[4] / "docs"
PATIENCE_SECONDS = 120
# Kafka's scripts, and the classes that they start.
SCRIPTS = {
    "kafka-topics.sh": "tools.TopicCommand",
    "kafka-console-producer.sh": "tools.ConsoleProducer",
    "kafka-console-consumer.sh": "tools.consumer.ConsoleConsumer",
}


class Terminal(Site):
    """A home directory in which the commands of the manual run. They also start the brokers."""

    def set_up(self):
        (programs := self.home / "bin").mkdir()
        (programs / "tidelog").symlink_to(self.program)
        for script, main in SCRIPTS.items():
            (programs / script).write_text(f'#!/bin/sh\nexec {shlex.join(light(java(main)))} "$@"\n')
            (programs / script).chmod(0o755)
        self.environment = {"HOME": str(self.home), "PATH": f"{programs}:{os.environ['PATH']}"}

    def localised(self, text):
        for broker, port in self.ports.items():
            text = text.replace(f"10.0.0.{broker}:7420", f"127.0.0.1:{port}")
        text = text.replace("/etc/tidelog/sources", "sources").replace("/var/lib/tidelog", "data-1")
        assert not (left := re.findall(r"\b10\.0\.\S+|/(?:etc|var)/\S+", text)), f"not replaced: {left}"
        return text

    def start_brokers(self):
        section = (DOCS / "operate/operations.md").read_text().split("\n## Three brokers\n")[1].split("\n## ")[0]
        script = "".join(re.findall(r"```sh\n(.*?)```", section, re.S)).split("tidelog topic create")[0]
        for line in self.localised(script).replace("\\\n", "").splitlines():
            if broker := re.match(r"tidelog serve --node-id (\d)", line):
                self.start_broker(int(broker[1]), line)
            else:
                self.expect(line)

    def start_broker(self, broker, line):
        http = "--http", f"127.0.0.1:{self.ports[broker] + 1}"
        arguments = line.replace("data-1", f"data-{broker}").split()[1:]
        self.start(f"broker-{broker}", self.program, *arguments, *http, cwd=self.home, env=self.broker_environment)
        until(f"broker {broker} is ready", lambda: self.succeeds("ready", *http))

    def follow(self, text):
        assert "```console" in text, "the page has no commands"
        for name, kind, block in re.findall(r"(?:as\s`(\S+)`:\n\n)?```(\w+)\n(.*?)```", self.localised(text), re.S):
            if name:
                (self.home / name).write_text(block)
                continue
            assert kind == "console" and block.startswith("$ "), f"this block is neither saved nor run:\n{block}"
            for step in re.split(r"^\$ ", block.replace("\\\n", ""), flags=re.M)[1:]:
                self.expect(*step.split("\n", 1))

    def expect(self, command, shown=None):
        """Runs a command that must succeed. Repeats a `describe` until it prints what is shown."""
        deadline = time.monotonic() + (PATIENCE_SECONDS if " describe " in command else 0)
        # `timeout` also ends the children of the shell.
        shell = ["timeout", str(PATIENCE_SECONDS), "bash", "-o", "pipefail", "-c", f"exec 2>&1; {command}"]
        while True:
            done = subprocess.run(shell, cwd=self.home, env=self.environment, input="", capture_output=True, text=True)
            if done.returncode == 0 and (shown is None or matches(shown, done.stdout)):
                return
            assert time.monotonic() < deadline, (
                f"$ {command}\n{done.stdout}\nThe exit code is {done.returncode}, and the page shows:\n{shown}"
            )
            time.sleep(1)


def matches(shown, printed):
    """Compares line by line, whatever the widths of columns. `…` stands for any text."""
    shown, printed = ("\n".join(" ".join(line.split()) for line in it.splitlines()) for it in (shown, printed))
    return re.fullmatch(".*".join(map(re.escape, shown.split("…"))), printed)


def main():
    move = (DOCS / "migrate/from-kafka.md").read_text()
    with Terminal(sys.argv[1]) as terminal:
        kafka = start_kafka(terminal)
        terminal.start_brokers()
        terminal.follow(move.replace("10.0.1.1:9092", kafka))
    report("the move from Kafka runs as printed")


if __name__ == "__main__":
    main()
