"""Runs RabbitMQ on loopback, to compare Tidelog with it."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import STDOUT, Popen

from harness.commands import until
from harness.installs import ROOT
from harness.parts import Skipped
from harness.ports import free_port, listens


@contextmanager
def rabbitmq(port: int, management_port: int | None = None) -> Iterator[None]:
    """Runs one node, from the conda prefix that AMQP_INTEROP_RABBITMQ names. It has no plugins by default."""
    prefix = Path(os.environ.get("AMQP_INTEROP_RABBITMQ", ROOT / "target/peers/conda")).resolve()
    if not (server := prefix / "lib/rabbitmq/sbin/rabbitmq-server").exists():
        raise Skipped(f"micromamba create -p {prefix} -c conda-forge rabbitmq-server=4.2")
    with tempfile.TemporaryDirectory() as home, open(output := Path(home, "output"), "w") as log:
        config = f"listeners.tcp.1 = 127.0.0.1:{port}\n"
        if management_port:
            config += f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {management_port}\n"
            Path(home, "plugins").write_text("[rabbitmq_management].\n")
        Path(home, "rabbitmq.conf").write_text(config)
        environment = {
            "HOME": home,
            "LANG": "C.UTF-8",
            "PATH": f"{prefix}/bin:{os.environ['PATH']}",
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(free_port()),
            "ERL_AFLAGS": "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_DIST_PORT": str(free_port()),
            "RABBITMQ_NODENAME": "interop@localhost",
            "RABBITMQ_CONFIG_FILE": f"{home}/rabbitmq.conf",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{home}/plugins",
            "RABBITMQ_MNESIA_BASE": f"{home}/data",
            "RABBITMQ_LOG_BASE": f"{home}/log",
            # Idle schedulers must not spin.
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+sbwt none +sbwtdcpu none +sbwtdio none",
        }
        epmd, node = (Popen([it], cwd=home, env=environment, stdout=log, stderr=STDOUT) for it in ("epmd", server))

        def is_ready() -> bool:
            assert node.poll() is None, f"RabbitMQ has exited: {output.read_text()[-2000:]}"
            return listens(port)

        try:
            until("RabbitMQ listens", is_ready)
            yield
        finally:
            for process in (node, epmd):
                process.terminate()
                process.wait()
