"""Checks common patterns with pika, each across three connections: patterns.py URL URL URL"""

import sys

import pika
from pika.adapters.blocking_connection import BlockingChannel as Channel
from pika.spec import Basic, BasicProperties


def receive(channel: Channel, queue: str, wanted: bytes) -> tuple[Basic.Deliver, BasicProperties]:
    """Checks the body of the next message, and leaves the message unacknowledged."""
    method, properties, body = next(channel.consume(queue, inactivity_timeout=15))
    assert body == wanted, f"{queue}: wanted {wanted!r}, found {body!r}"
    return method, properties


def topic_exchange(publisher: Channel, durable: Channel, temporary: Channel) -> None:
    publisher.exchange_declare("events", "topic", durable=True)
    durable.queue_declare("orders", durable=True)
    durable.queue_bind("orders", "events", "order.#")
    private = temporary.queue_declare("", exclusive=True).method.queue
    publisher.exchange_declare("created", "fanout")
    temporary.queue_bind(private, "created")
    publisher.exchange_bind("created", "events", "*.created")
    for key in ("user.deleted", "order.eu.paid", "user.created", "order.created"):
        publisher.basic_publish("events", key, key)
    for body in (b"order.eu.paid", b"order.created"):
        durable.basic_ack(receive(durable, "orders", body)[0].delivery_tag)
    for body in (b"user.created", b"order.created"):
        receive(temporary, private, body)


def rpc(admin: Channel, client: Channel, server: Channel) -> None:
    admin.queue_declare("calls", durable=True)
    replies = client.queue_declare("", exclusive=True).method.queue
    client.basic_publish("", "calls", "ping", BasicProperties(reply_to=replies, correlation_id="7"))
    _, request = receive(server, "calls", b"ping")
    server.basic_publish("", request.reply_to, "pong", BasicProperties(correlation_id=request.correlation_id))
    assert receive(client, replies, b"pong")[1].correlation_id == "7"


def dead_letter(publisher: Channel, worker: Channel, operator: Channel) -> None:
    operator.queue_declare("failed", durable=True)
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"}
    worker.queue_declare("jobs", durable=True, arguments=arguments)
    publisher.basic_publish("", "jobs", "bad")
    worker.basic_reject(receive(worker, "jobs", b"bad")[0].delivery_tag, requeue=False)
    (death,) = receive(operator, "failed", b"bad")[1].headers["x-death"]
    assert (death["queue"], death["reason"], death["count"]) == ("jobs", "rejected", 1), death


def transaction(publisher: Channel, debits: Channel, credits: Channel) -> None:
    consumers = {"debits": debits, "credits": credits}
    for queue, channel in consumers.items():
        channel.queue_declare(queue, durable=True)
    publisher.tx_select()
    for body, finish in (("rolled back", publisher.tx_rollback), ("committed", publisher.tx_commit)):
        for queue in consumers:
            publisher.basic_publish("", queue, body)
        finish()
    for queue, channel in consumers.items():
        receive(channel, queue, b"committed")


for pattern in (topic_exchange, rpc, dead_letter, transaction):
    connections = [pika.BlockingConnection(pika.URLParameters(url)) for url in sys.argv[1:]]
    pattern(*(connection.channel() for connection in connections))
    for connection in connections:
        connection.close()
