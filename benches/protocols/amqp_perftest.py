"""Runs RabbitMQ's PerfTest against Tidelog and quorum queues in turns: amqp_perftest.py TIDELOG RABBITMQ_DIR

RABBITMQ_DIR is a conda environment with `rabbitmq-server`. Both systems have their default configs: a replica on each
of the one or three brokers, and a sync on a majority before a confirm. Each turn has a new queue, with one publisher
and one consumer on the broker that leads it. Messages are persistent and have 1,000 bytes.

- `throughput` is the lower of the confirmed and the consumed messages a second. The consumer acknowledges all.
- `latency` is the median of the medians of each second, at 2,000 messages a second.

The first seconds of each turn warm up the JVM, and do not count. The systems swap places in each round. Prints the
median [minimum, maximum] of the rounds, and of the ratios within rounds. The defaults take about 8 minutes.
"""

import argparse
import itertools
import os
import re
import secrets
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import mean, median

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))
sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/interop/amqp"))
from harness.cluster import Cluster
from harness.commands import until
from harness.installs import jars
from harness.ports import free_port
from harness.usage import processor_seconds
from py_amqp import connect

SYSTEMS = ["tidelog", "rabbitmq"]
RATE = 2000
# Wide windows let both systems cover many messages with one sync. Quorum queues limit an unlimited prefetch to 2,000.
WINDOWS = "--confirm 1000 --qos 2000 --multi-ack-every 100"
LOADS = {"throughput": "", "latency": f"--rate {RATE}"}
# The value of each round, by brokers, load and figure, and then by system.
Rows = dict[tuple[int, str, str], dict[str, list[float]]]


@dataclass
class System:
    name: str
    port: int
    pids: list[int]


@contextmanager
def rabbitmq(folder: Path, home: Path, brokers: int) -> Iterator[System]:
    """Runs a cluster with its own epmd."""
    port = free_port()
    nodes = [f"perftest{it}@localhost" for it in range(brokers)]
    environment = {
        "PATH": f"{folder}/lib/rabbitmq/sbin:{folder}/bin:{os.environ['PATH']}",
        "HOME": str(home),
        "LANG": "C.UTF-8",
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": str(free_port()),
        "ERL_AFLAGS": "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
        "RABBITMQ_MNESIA_BASE": f"{home}/rabbitmq",
        "RABBITMQ_LOG_BASE": str(home),
        "RABBITMQ_ENABLED_PLUGINS_FILE": f"{home}/plugins",
    }
    (home / "plugins").write_text("[].")
    (home / ".erlang.cookie").touch(0o600)
    (home / ".erlang.cookie").write_text(secrets.token_hex())
    with open(home / "rabbitmq.log", "w") as log, ExitStack() as stack:

        def start(program: str, **variables: object) -> None:
            own = environment | {f"RABBITMQ_{key.upper()}": str(value) for key, value in variables.items()}
            process = subprocess.Popen(program, env=own, cwd=home, stdout=log, stderr=log, process_group=0)
            stack.callback(os.killpg, stack.enter_context(process).pid, signal.SIGKILL)

        def logs() -> list[str]:
            return [it.read_text() for it in home.glob("perftest?@localhost.log")]

        start("epmd")
        for number, node in enumerate(nodes):
            (file := home / f"{number}.conf").write_text(
                f"listeners.tcp.1 = 127.0.0.1:{port + number}\n"
                "cluster_formation.peer_discovery_backend = classic_config\n"
                + "".join(f"cluster_formation.classic_config.nodes.{n} = {it}\n" for n, it in enumerate(nodes, 1))
            )
            start("rabbitmq-server", nodename=node, config_file=file, dist_port=free_port())
        until("RabbitMQ has started", lambda: sum("Server startup complete" in it for it in logs()) == brokers, 300)
        print(re.findall(r"RabbitMQ \S+ on Erlang.*", logs()[0])[0], file=sys.stderr)
        yield System("rabbitmq", port, [int((home / f"rabbitmq/{it}.pid").read_text()) for it in nodes])


@contextmanager
def new_queue(cluster: Cluster, system: System, queue: str) -> Iterator[int]:
    """Declares a queue with a replica on each broker, and yields the port of its leader."""
    with connect(system.port) as connection:
        channel, arguments = connection.channel(), {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}
        channel.queue_declare(queue, durable=True, auto_delete=False, arguments=arguments)
        if system.name == "tidelog":
            cluster.wait_until_healthy()
            partition = cluster.partitions(queue)[0]
            port, replicas = cluster.ports[partition["leader"]], len(partition["replicas"])
        else:
            configs = cluster.home.glob("rabbitmq/*/quorum/*/*/config")
            port, replicas = system.port, sum(queue in it.read_text() for it in configs)
        assert replicas == len(system.pids), f"{queue} of {system.name} has {replicas} replicas"
        yield port
        channel.queue_delete(queue)


def figures(load: str, lines: list[str], brokers_us: float, client_us: float) -> dict[str, float]:
    """Sums up PerfTest's line of each second, and the processor time of an average second."""

    def column(pattern: str) -> list[float]:
        return [float(re.findall(pattern, line)[0]) for line in lines]

    assert not any(column(r"nacked: ([\d.]+)")), "messages were nacked"
    rate = min(mean(column(rf"{it}: ([\d.]+)")) for it in ("confirmed", "received"))
    found = {"messages a second": rate}
    if load == "latency":
        found["ms until the delivery"] = median(column(r"consumer latency: \d+/(\d+)\S+ µs")) / 1000
        found["ms until the confirm"] = median(column(r"confirm latency: \d+/(\d+)\S+ µs")) / 1000
    return found | {"brokers' processor µs a message": brokers_us / rate, "PerfTest's µs a message": client_us / rate}


def turn(cluster: Cluster, system: System, load: str, options: argparse.Namespace) -> dict[str, float]:
    java = "java -Xms512m -Xmx512m -XX:+UseSerialGC -Duser.language=en -Dfile.encoding=UTF-8 -Dstdout.encoding=UTF-8"
    program = *java.split(), "-cp", jars("perf-test", "com.rabbitmq:perf-test:2.22.1"), "com.rabbitmq.perf.PerfTest"
    queue, end = f"{load}-{secrets.token_hex(4)}", options.warm_up + options.seconds
    with new_queue(cluster, system, queue) as port, open(cluster.home / "perftest.log", "a") as log:
        flags = shlex.split(
            f"--uri amqp://127.0.0.1:{port} --predeclared --queue {queue} --exchange amq.direct --routing-key {queue} "
            f"--size 1000 --flag persistent --time {end + 2} {LOADS[load]} {options.windows}"
        )
        client = subprocess.Popen([*program, *flags], stdout=subprocess.PIPE, stderr=log, encoding="utf-8")
        cluster.started.append(client)
        lines, samples = [], []
        for line in client.stdout or []:
            log.write(line)
            if "confirmed: " in line:
                lines.append(line)
                used_us = 1e6 * processor_seconds(*system.pids), 1e6 * processor_seconds(client.pid)
                samples.append((time.monotonic(), *used_us))
            if len(lines) == end:
                break
        client.kill()
        client.communicate()
    assert len(lines) == end, "PerfTest has ended early: see perftest.log"
    seconds, brokers_us, client_us = (last - first for first, last in zip(samples[options.warm_up - 1], samples[-1]))
    return figures(load, lines[options.warm_up :], brokers_us / seconds, client_us / seconds)


def measure(brokers: int, options: argparse.Namespace) -> Rows:
    rows: Rows = {}
    with Cluster(options.program, brokers, keep_after_failure=True) as cluster, ExitStack() as stack:
        systems = []
        if "tidelog" in options.systems:
            systems.append(System("tidelog", cluster.ports[1], [it.pid for it in cluster.brokers.values()]))
        if "rabbitmq" in options.systems:
            systems.append(stack.enter_context(rabbitmq(options.rabbitmq_dir.resolve(), cluster.home, brokers)))
        # Latency comes first, so that it does not pay for deleting the files of a turn at full speed.
        for load, number in itertools.product(sorted(options.loads), range(options.rounds)):
            for system in reversed(systems) if number % 2 else systems:
                found = turn(cluster, system, load, options)
                print(system.name, brokers, load, {key: round(it, 2) for key, it in found.items()}, file=sys.stderr)
                for figure, value in found.items():
                    rows.setdefault((brokers, load, figure), {it: [] for it in SYSTEMS})[system.name].append(value)
    return rows


def spread(values: list[float]) -> str:
    if not values:
        return ""
    digits = 0 if min(values) >= 20 else 2
    return f"{median(values):.{digits}f} [{min(values):.{digits}f}, {max(values):.{digits}f}]"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("rabbitmq_dir", type=Path)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=8, help="measured seconds of a turn")
    parser.add_argument("--warm-up", type=int, default=10, help="seconds before them")
    parser.add_argument("--brokers", type=int, nargs="+", choices=[1, 3], default=[1, 3])
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--loads", nargs="+", choices=list(LOADS), default=list(LOADS))
    parser.add_argument("--windows", default=WINDOWS, help="arguments of PerfTest, in place of '%(default)s'")
    options = parser.parse_args()
    if min(options.rounds, options.seconds, options.warm_up) < 1:
        parser.error("--rounds, --seconds and --warm-up must be at least 1")
    rows = [row for brokers in options.brokers for row in measure(brokers, options).items()]
    print("| Brokers | Load | | Tidelog | RabbitMQ | Ratio |\n|---|---|---|---|---|---|")
    for key, values in rows:
        ratios = [ours / theirs for ours, theirs in zip(*values.values())]
        print("|", " | ".join([*map(str, key), *map(spread, [*values.values(), ratios])]), "|")


if __name__ == "__main__":
    main()
