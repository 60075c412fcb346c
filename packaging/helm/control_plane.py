"""Runs etcd, the API server and the controllers of Kubernetes on the loopback interface. There is no node."""

import json
import os
import secrets
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

# An object of the API.
Object = dict[str, Any]

# With this feature, a rollout counts the pods that are down already. Kubernetes 1.37 has it by default.
FEATURES = "--feature-gates=MaxUnavailableStatefulSet=true"


def run(*command: str, text: str | None = None) -> str:
    """Runs a command that must succeed, and returns its output."""
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=300)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: {done.stdout}{done.stderr}")
    return done.stdout


def until(what: str, test: Callable[[], object], seconds: int = 180) -> None:
    deadline = time.monotonic() + seconds
    while not test():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out: {what}")
        time.sleep(0.3)


def get(*what: str) -> Object:
    return json.loads(run("kubectl", "get", *what, "--output", "json"))


def start(stack: ExitStack) -> None:
    """Starts the programs in the current folder, and points kubectl and Helm to them. `stack` stops them."""

    def spawn(program: str, *arguments: str) -> None:
        log = stack.enter_context(open(f"{program}.log", "w"))
        process = stack.enter_context(subprocess.Popen([program, *arguments], stdout=log, stderr=log))
        stack.callback(process.kill)

    token = secrets.token_hex(16)
    Path("tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    run("openssl", "genrsa", "-out", "accounts.key", "2048")
    spawn("etcd", "--data-dir", "etcd")
    spawn("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1", "--cert-dir=certificates",
          "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/24",
          "--token-auth-file=tokens.csv", "--authorization-mode=RBAC", "--service-account-issuer=https://127.0.0.1",
          "--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key", FEATURES)

    os.environ["KUBECONFIG"] = str(Path("kubeconfig").resolve())
    authority = Path("certificates/apiserver.crt").resolve()
    until("the API server has a certificate", authority.exists)
    run("kubectl", "config", "set-cluster", "test", "--server=https://127.0.0.1:6443", f"--certificate-authority={authority}")
    run("kubectl", "config", "set-credentials", "admin", f"--token={token}")
    run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=admin")
    run("kubectl", "config", "use-context", "test")
    ready = ["kubectl", "get", "--raw", "/readyz"]
    until("the API server is ready", lambda: subprocess.run(ready, capture_output=True).returncode == 0)

    spawn("kube-controller-manager", f"--kubeconfig={os.environ['KUBECONFIG']}", "--leader-elect=false", "--secure-port=0",
          "--controllers=statefulset,serviceaccount,disruption", FEATURES)
