"""Installs py-amqp and Celery, for faults.py, replies.py and amqp_perftest.py."""

import sys
from importlib import import_module
from pathlib import Path
from typing import Any

from harness.installs import python


def clients_python() -> Path:
    return python("celery==5.7.0", "amqp==5.4.2", "kombu==5.7.0")


def connect(port: int) -> Any:
    """Returns an open connection of py-amqp."""
    if "amqp" not in sys.modules:
        sys.path.extend(map(str, clients_python().parents[1].glob("lib/*/site-packages")))
    connection = import_module("amqp").Connection(f"127.0.0.1:{port}", connect_timeout=60, read_timeout=120)
    connection.connect()
    return connection
