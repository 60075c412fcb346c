"""The temporary cluster of a script."""

import json
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Self
from urllib.request import ProxyHandler, build_opener

from .commands import run, until
from .installs import python
from .ports import free_port

PATIENCE_SECONDS = 120
GRPC_CALL = """
import grpc, sys
channel = grpc.insecure_channel(sys.argv[1], [("grpc.enable_http_proxy", 0)])
print(channel.unary_unary(sys.argv[2])(bytes.fromhex(sys.argv[3]), timeout=60).hex())
"""


class Cluster:
    """Processes of `tidelog serve` on loopback, which run inside a `with` block. Brokers are numbered from 1.

    Brokers and commands inherit no variables, and have a temporary home directory. It holds the data directory `N` of
    each broker, and the output `NAME` and the log `NAME.log` of each program. A failure prints the end of each log.
    """

    def __init__(
        self,
        program: str | Path,
        brokers: int = 3,
        *,
        first_port: int | None = None,
        parent: str | None = None,
        keep_after_failure: bool = False,
        **configs: object,
    ) -> None:
        """`first_port` is that of broker 1, `parent` the folder of the home directory, and `configs` apply to all."""
        self.program = Path(program).resolve()
        self.keep_after_failure = keep_after_failure
        # The HTTP port of a broker is the next one.
        self.ports = {1: first_port or free_port()} | {broker: free_port() for broker in range(2, brokers + 1)}
        self.bootstrap = ",".join(f"127.0.0.1:{port}" for port in self.ports.values())
        self.home = Path(tempfile.mkdtemp(dir=parent)).resolve()

        # The variables of commands, and those of brokers.
        self.environment = {"HOME": str(self.home), "TIDELOG_BOOTSTRAP": self.bootstrap}
        self.broker_environment = {"HOME": str(self.home)}
        self.configure(**{"disk_reserve_bytes": 0} | configs)

        # The latest process of each broker, and all processes that end with the cluster.
        self.brokers: dict[int, subprocess.Popen[str]] = {}
        self.started: list[subprocess.Popen[Any]] = []

    def __enter__(self) -> Self:
        # By default, this signal would end the script without `__exit__`, and leave the brokers running.
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            self.set_up()
        except BaseException as failure:
            self.__exit__(failure)
            raise
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self.end_programs()
        if failure:
            for log in sorted(self.home.glob("*.log")):
                print(f"{log.name}: {log.read_text(errors='replace')[-1500:]}", file=sys.stderr)
        if failure and self.keep_after_failure:
            print(f"logs and data are in {self.home}", file=sys.stderr)
        else:
            self.tear_down()

    def set_up(self) -> None:
        for broker in self.ports:
            self.serve(broker)
        until("all brokers have printed their addresses", self.has_started, PATIENCE_SECONDS)
        self.log_in()
        self.wait_until_healthy()
        until("all brokers have joined", lambda: len(self.objects("member", "cluster", "members")) == len(self.ports))

    def has_started(self) -> bool:
        self.check_brokers()
        return all(self.lines(f"broker-{broker}") for broker in self.ports)

    def log_in(self) -> None:
        """Does nothing, because this cluster requires no logins."""

    def tear_down(self) -> None:
        shutil.rmtree(self.home)

    # Brokers

    def configure(self, **configs: object) -> None:
        """Sets configs for the brokers that start from now on."""
        self.broker_environment |= {f"TIDELOG_{key.upper()}": str(value) for key, value in configs.items()}

    def serve(self, broker: int) -> None:
        """Starts a broker, and does not wait for it."""
        port = self.ports[broker]
        flags = ["--node-id", broker, "--data-dir", self.home / str(broker)]
        flags += ["--listen", f"127.0.0.1:{port}", "--http", f"127.0.0.1:{port + 1}"]
        if broker > 1:
            flags += ["--join", f"127.0.0.1:{self.ports[1]}"]
        self.brokers[broker] = self.start(f"broker-{broker}", self.program, "serve", *flags, env=self.broker_environment)

    def stop(self, broker: int, seconds: float = PATIENCE_SECONDS) -> None:
        """Ends a broker with SIGTERM, and checks that its shutdown is clean."""
        self.brokers[broker].terminate()
        code = self.brokers[broker].wait(seconds)
        assert code == 0, f"broker {broker} has not shut down cleanly: exit code {code}"

    def kill(self, broker: int) -> None:
        self.brokers[broker].kill()
        self.brokers[broker].wait()

    def pause(self, broker: int) -> None:
        self.brokers[broker].send_signal(signal.SIGSTOP)

    def resume(self, broker: int) -> None:
        self.brokers[broker].send_signal(signal.SIGCONT)

    def restart(self, broker: int) -> None:
        """Runs one step of a rolling restart."""
        self.stop(broker)
        self.serve(broker)
        self.wait_until_healthy()

    def wait_until_healthy(self, seconds: int = PATIENCE_SECONDS) -> None:
        self.tidelog("cluster", "health", "--exit-when-healthy", "--timeout", seconds)

    def check_brokers(self) -> None:
        """Checks that all brokers run, and that none has ever panicked."""
        for broker, process in self.brokers.items():
            assert process.poll() is None, f"broker {broker} has exited with code {process.returncode}"
            assert not any("panicked" in line for line in self.lines(f"broker-{broker}.log")), f"broker {broker} panicked"

    def metrics(self, broker: int) -> dict[str, float]:
        """Returns the value of each series, by its name without `tidelog_` and its labels."""
        with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{self.ports[broker] + 1}/metrics") as response:
            series = re.findall(r"^tidelog_(\w+(?:\{.*?\})?) (\S+)", response.read().decode(), re.MULTILINE)
        return {name: float(value) for name, value in series}

    def call(self, broker: int, method: str, request: bytes = b"") -> bytes:
        """Calls a gRPC method that `tidelog` has no command for, and returns the encoded response."""
        arguments = f"127.0.0.1:{self.ports[broker]}", f"/tidelog.v1.{method}", request.hex()
        return bytes.fromhex(run(python("grpcio==1.86.1"), "-c", GRPC_CALL, *arguments))

    # Commands of `tidelog`

    def tidelog(self, *arguments: object, **options: Any) -> str:
        """Runs a command that must succeed, and returns its output."""
        return run(self.program, *arguments, env=self.environment, **options)

    def succeeds(self, *arguments: object) -> bool:
        return subprocess.run(self.command(*arguments), capture_output=True).returncode == 0

    def objects(self, kind: str, *arguments: object) -> list[dict[str, Any]]:
        """Returns the JSON objects of one type that a command prints."""
        found = map(json.loads, self.tidelog(*arguments, "--output", "json").splitlines())
        return [it for it in found if it["type"] == kind]

    def partitions(self, topic: str) -> list[dict[str, Any]]:
        return self.objects("partition", "topic", "describe", topic)

    def command(self, *arguments: object) -> list[str]:
        """Returns the words that run a command against this cluster, for `start`."""
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        return ["env", "-i", "PATH=/usr/bin:/bin", *variables, str(self.program), *map(str, arguments)]

    # Other programs

    def start(self, name: str, *command: object, **options: Any) -> subprocess.Popen[str]:
        """Starts a program that ends with the cluster. `options` are those of `Popen`."""
        with open(self.home / name, "w") as output, open(self.home / f"{name}.log", "a") as log:
            options = {"stdout": output, "stderr": log} | options
            process = subprocess.Popen([str(word) for word in command], text=True, **options)
        self.started.append(process)
        return process

    def lines(self, name: str) -> list[str]:
        """Returns the complete lines of a file in the home directory."""
        file = self.home / name
        return file.read_text().split("\n")[:-1] if file.exists() else []

    def end_programs(self) -> None:
        for program in reversed(self.started):
            program.kill()
            program.wait()


class ClusterWithLogins(Cluster):
    """One broker that requires logins. Commands run as its admin. With `tls="required"`, they trust `ca.pem`."""

    PASSWORD = "a password for this test"

    def __init__(self, program: str | Path, **options: Any) -> None:
        super().__init__(program, 1, **options)
        file = self.home / "password"
        file.touch(0o600)
        file.write_text(self.PASSWORD)
        self.configure(admin_password_file=file)

    def log_in(self) -> None:
        if self.broker_environment.get("TIDELOG_TLS") == "required":
            (self.home / "ca.pem").write_text(self.tidelog("cluster", "ca", "--data-dir", self.home / "1"))
            self.environment["TIDELOG_CA_FILE"] = str(self.home / "ca.pem")
        self.tidelog("login", "--user", "admin", "--password-stdin", input=self.PASSWORD)

    def token(self, user: str) -> str:
        file = self.home / f"{user}.token"
        self.tidelog("token", "create", user, "--out", file)
        return file.read_text().strip()
