"""The brokers of browser.py and schema.py. WEB_INTEROP_PORT is the port of the page, and those of brokers follow."""

import os
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
PORT = int(os.environ.get("WEB_INTEROP_PORT", 22000))
os.environ["KAFKA_INTEROP_PORT"] = str(PORT + 1)
os.environ["KAFKA_INTEROP_CLIENTS"] = os.environ.get("WEB_INTEROP_CLIENTS", f"{ROOT}/target/web-clients")
sys.path.append(f"{ROOT}/tests/interop/kafka")

from cluster import Brokers, each, python, run, until

__all__ = ["PORT", "ROOT", "BrokerWithLogins", "Brokers", "each", "python", "run"]


class BrokerWithLogins(Brokers):
    """One broker that requires logins. Commands run as its admin."""

    def __init__(self, program, **configs):
        super().__init__(program, 1, **configs)
        self.password = self.home / "password"
        self.password.touch(0o600)
        self.password.write_text(os.urandom(12).hex())
        self.configs.append(f"TIDELOG_ADMIN_PASSWORD_FILE={self.password}")

    def wait_until_healthy(self):
        until("the broker has printed its addresses", lambda: self.lines("broker-1"), 30)
        self.tidelog("login", "--user", "admin", "--password-stdin", input=self.password.read_text())
        super().wait_until_healthy()

    def token(self, user):
        self.tidelog("token", "create", user, "--out", file := self.home / f"{user}.token")
        return file.read_text().strip()
