"""Moves an installation from RabbitMQ to Tidelog: moving.py TIDELOG

Sets up two virtual hosts with policies in RabbitMQ, and imports its export into three brokers. examples/shop.py must
then print the same on both, Flower must show the length of a queue, and RabbitMQ must accept Tidelog's export.
"""

import base64
import json
import sys
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness.cluster import Cluster
from harness.commands import run, until
from harness.installs import python
from harness.parts import each
from harness.ports import free_port
from rabbitmq import rabbitmq

HERE = Path(__file__).resolve().parent
PORT = free_port()
MANAGEMENT_PORT = free_port()
FLOWER_PORT = free_port()
PACKAGES = "flower==2.2.0", "pika==1.5.2"
TO_DEAD = {"dead-letter-exchange": "", "dead-letter-routing-key": "dead"}


def policy(pattern: str, apply_to: str, priority: int, definition: dict) -> dict:
    return {"pattern": pattern, "apply-to": apply_to, "priority": priority, "definition": definition}


OBJECTS: dict[str, dict] = {
    "vhosts/shop": {},
    "vhosts/billing": {"default_queue_type": "quorum"},
    "exchanges/shop/orders": {"type": "topic"},
    "exchanges/shop/regions": {"type": "headers", "internal": True},
    "exchanges/shop/failed": {"type": "fanout"},
    "exchanges/shop/unrouted": {"type": "fanout"},
    **{f"queues/shop/{name}": {} for name in ("work.orders", "work.retry", "europe", "dead", "lost")},
    **{f"queues/billing/{name}": {} for name in ("work.orders", "dead")},
    "queues/billing/full": {"arguments": {"x-queue-type": "classic"}},
    "policies/shop/work": policy(r"^work\.", "queues", 0, {"dead-letter-exchange": "failed", "max-length": 3}),
    "policies/shop/retry": policy(
        "retry$",
        "queues",
        1,
        {"message-ttl": 200, "dead-letter-exchange": "orders", "dead-letter-routing-key": "order.again"},
    ),
    # Classic queues have no delivery limit, so they skip this policy.
    "policies/shop/skipped": policy("", "queues", 9, {"delivery-limit": 1}),
    "policies/shop/unrouted": policy("^(?!unrouted|regions).+", "exchanges", 0, {"alternate-exchange": "unrouted"}),
    "policies/billing/work": policy("^work", "quorum_queues", 0, {"delivery-limit": 2, **TO_DEAD}),
    "policies/billing/full": policy("^full$", "all", 0, {"max-length": 5, "overflow": "reject-publish-dlx", **TO_DEAD}),
    "operator-policies/billing/cap": policy("^full$", "queues", 0, {"max-length": 2}),
}
BINDINGS: dict[str, dict] = {
    "orders/q/work.orders": {"routing_key": "order.*"},
    "orders/e/regions": {"routing_key": "order.#"},
    "regions/q/europe": {"arguments": {"x-match": "any", "region": "eu"}},
    "failed/q/dead": {},
    "unrouted/q/lost": {},
}


def call(method: str, path: str, body: Any = None, port: int = MANAGEMENT_PORT) -> Any:
    login = base64.b64encode(b"guest:guest").decode()
    headers = {"authorization": f"Basic {login}", "content-type": "application/json"}
    content = None if body is None else json.dumps(body).encode()
    request = Request(f"http://127.0.0.1:{port}/api/{path}", content, headers, method=method)
    with build_opener(ProxyHandler({})).open(request, timeout=60) as response:
        return json.loads(response.read() or "null")


def application(port: int) -> str:
    return run(python(*PACKAGES), HERE / "examples/shop.py", env={"AMQP_URL": f"amqp://127.0.0.1:{port}"})


def install() -> dict:
    """Sets RabbitMQ up, and returns its definitions."""
    for path, body in OBJECTS.items():
        call("PUT", path, {"durable": True, **body} if path.startswith(("exchanges", "queues")) else body)
    for path, body in BINDINGS.items():
        call("POST", f"bindings/shop/e/{path}", body)
    return call("GET", "definitions")


def topology(definitions: dict) -> dict:
    lists = "exchanges", "queues", "bindings", "policies"
    return {name: sorted(json.dumps(it, sort_keys=True) for it in definitions[name]) for name in lists}


def check_flower(cluster: Cluster) -> None:
    celery = python(*PACKAGES), "-m", "celery", "--broker", f"amqp://127.0.0.1:{cluster.ports[1]}//"
    for _ in range(2):
        run(*celery, "call", "add")
    flags = "--address=127.0.0.1", f"--port={FLOWER_PORT}", "--basic-auth=guest:guest"
    cluster.start("flower", *celery, "flower", *flags, f"--broker-api=http://127.0.0.1:{cluster.ports[3] + 1}/api/")

    def shows_length() -> bool:
        try:
            queues = call("GET", "queues/length", port=FLOWER_PORT)["active_queues"]
        except OSError:
            return False
        return [(it["name"], it["messages"]) for it in queues] == [("celery", 2)]

    until("Flower shows two tasks", shows_length)


def check() -> None:
    with rabbitmq(PORT, MANAGEMENT_PORT):
        definitions = install()
        expected = application(PORT)
    with Cluster(sys.argv[1], 3) as cluster:
        file = cluster.home / "definitions.json"
        file.write_text(json.dumps(definitions))
        cluster.tidelog("amqp", "import", file, "--dry-run")
        cluster.tidelog("amqp", "import", file)
        exported = json.loads(cluster.tidelog("amqp", "export"))
        found = application(cluster.ports[2])
        assert found == expected, f"RabbitMQ:\n{expected}\nTidelog:\n{found}"
        check_flower(cluster)
    with rabbitmq(PORT, MANAGEMENT_PORT):
        call("POST", "definitions", exported)
        returned = call("GET", "definitions")
        assert topology(returned) == topology(definitions), f"before:\n{definitions}\nafter:\n{returned}"
        assert len(call("GET", "operator-policies")) == 1


if __name__ == "__main__":
    each({"moving": check}, [])
