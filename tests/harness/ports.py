"""Finds free ports on loopback, in the range INTEROP_PORTS."""

import os
import random
import socket
from contextlib import ExitStack, suppress

# The default is below the ports of outgoing connections, which could take the port of a killed broker.
FIRST, LAST = map(int, os.environ.get("INTEROP_PORTS", "20000-31999").split("-"))
# The example of a chat needs the most ports in a row: one for its page, and three for brokers.
BLOCK = 4
# The order is random, so that scripts which run at the same time rarely choose the same ports.
STARTS = range(FIRST, LAST + 2 - BLOCK, BLOCK)
UNUSED = random.sample(STARTS, len(STARTS))


def free_port() -> int:
    """Returns the first of four free ports, which this process has not returned before."""
    while UNUSED:
        first = UNUSED.pop()
        with suppress(OSError), ExitStack() as probes:
            for port in range(first, first + BLOCK):
                probes.enter_context(socket.create_server(("127.0.0.1", port)))
            return first
    raise OSError(f"no ports are left from {FIRST} to {LAST}")


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
