"""An application that leaves dead letters, limits and unroutable messages to the policies of its broker.

Prints where its messages arrive. moving.py sets up the broker at AMQP_URL.
"""

import os

import pika

URL = os.environ["AMQP_URL"]


def take(channel, queue, count):
    """Waits for messages, and prints them with their history."""
    for method, properties, body in channel.consume(queue, inactivity_timeout=60):
        assert method, f"{queue} lacks {count} messages"
        deaths = [(it["queue"], it["reason"], it["count"]) for it in (properties.headers or {}).get("x-death", [])]
        print(f"{queue}: {body.decode()} from {method.exchange!r} with {method.routing_key!r}, deaths {deaths}")
        channel.basic_ack(method.delivery_tag)
        count -= 1
        if count == 0:
            break
    channel.cancel()
    print(f"{queue}: {channel.queue_declare(queue, passive=True).method.message_count} left")


def reject(channel, queue, requeue=False):
    method, _, _ = next(channel.consume(queue, inactivity_timeout=60))
    channel.cancel()
    channel.basic_reject(method.delivery_tag, requeue=requeue)


def shop(channel):
    channel.exchange_declare("orders", "topic", durable=True)
    channel.queue_declare("work.orders", durable=True)
    channel.basic_publish("orders", "order.new", "rejected", pika.BasicProperties(headers={"region": "eu"}))
    take(channel, "europe", 1)
    reject(channel, "work.orders")
    take(channel, "dead", 1)

    channel.basic_publish("orders", "mistyped", "unroutable")
    channel.basic_publish("amq.direct", "mistyped", "unroutable in a built-in exchange")
    take(channel, "lost", 2)

    channel.basic_publish("", "work.retry", "expired")
    take(channel, "work.orders", 1)

    # The smaller length counts: first that of the policy, then that of the argument.
    for queue, length, dropped in ("work.long", 10, 1), ("work.short", 1, 3):
        channel.queue_declare(queue, durable=True, arguments={"x-max-length": length})
        for number in range(4):
            channel.basic_publish("", queue, f"number {number}")
        take(channel, "dead", dropped)

    channel.queue_declare("work.own", durable=True, arguments={"x-dead-letter-exchange": "unrouted"})
    channel.queue_declare("work.exclusive", exclusive=True)
    for queue, target in ("work.own", "lost"), ("work.exclusive", "dead"):
        channel.basic_publish("", queue, "rejected")
        reject(channel, queue)
        take(channel, target, 1)


def billing(channel):
    channel.queue_declare("work.new", durable=True)
    for queue in "work.orders", "work.new":
        channel.basic_publish("", queue, "poison")
        for _ in range(3):
            reject(channel, queue, requeue=True)
        take(channel, "dead", 1)

    for number in range(3):
        try:
            channel.basic_publish("", "full", f"number {number}")
        except pika.exceptions.NackError:
            print(f"full: number {number} is refused")
    take(channel, "dead", 1)
    take(channel, "full", 2)


for application in shop, billing:
    with pika.BlockingConnection(pika.URLParameters(f"{URL}/{application.__name__}")) as connection:
        confirming = connection.channel()
        confirming.confirm_delivery()
        application(confirming)
