"""The clients that faults.py starts: faults_clients.py load|worker FOLDER PORT...

`load` runs each publisher and consumer in a thread with its own connection, and `worker` is the Celery worker. A client
either stays on broker 1, or picks one of the others for each connection. Publishers of py-amqp never send a number
twice, so a retry cannot hide a loss. They finish when FOLDER/stop exists.
"""

import itertools
import os
import random
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from amqp import Channel, Connection, Message
from amqp.exceptions import AMQPError, ChannelError, MessageNacked
from celery import Celery
from faults_history import FLOWS, record
from kombu.exceptions import OperationalError

HOME = Path(sys.argv[2])
ADDRESSES = {broker: f"127.0.0.1:{port}" for broker, port in enumerate(sys.argv[3:], 1)}
STEADY, ROAMING = [1], list(ADDRESSES)[1:]
# Publishers do not wait for confirms, so that a new leader gets many messages in flight, which it could reorder.
BURST, PAUSE_SECONDS, UNCONFIRMED_MAX = 5, 0.25, 200
PADDING = "x" * 1000
NUMBERS = {flow: itertools.count() for flow in FLOWS}

note = partial(record, HOME / "history")
is_stopping = (HOME / "stop").exists
app = Celery(broker=[f"amqp://guest:guest@{ADDRESSES[it]}//" for it in ROAMING])
app.conf.update(broker_transport_options={"confirm_publish": True}, task_acks_late=True, worker_prefetch_multiplier=20)


@app.task(name="task")
def task(number: int) -> None:
    note("delivered", "celery", number, "celery")


def declare(channel: Channel) -> None:
    arguments = {
        "ordered": {"x-single-active-consumer": True},
        "rejected": {"x-dead-letter-exchange": "events", "x-dead-letter-routing-key": "dead"},
    }
    for queue in ("steady", "ordered", "shared", "left", "right", "rejected", "dead"):
        channel.queue_declare(queue, durable=True, auto_delete=False, arguments=arguments.get(queue))
    channel.exchange_declare("events", "topic", durable=True, auto_delete=False)
    for queue, pattern in (("ordered", "order.*"), ("shared", "#.paid"), ("dead", "dead")):
        channel.queue_bind(queue, "events", pattern)


def next_number(flow: str) -> int:
    note("sent", flow, number := next(NUMBERS[flow]))
    return number


def send(channel: Channel, flow: str, exchange: str, *keys: str) -> int:
    number = next_number(flow)
    for key in keys:
        channel.basic_publish(Message(f"{flow} {number} {PADDING}", delivery_mode=2), exchange, key)
    return number


def publish(channel: Channel, flow: str, exchange: str, key: str) -> None:
    unconfirmed: dict[int, int] = {}
    tags = itertools.count(1)

    def settle(event: str, tag: int, multiple: bool) -> None:
        for settled in [it for it in unconfirmed if it <= tag] if multiple else [tag]:
            note(event, flow, unconfirmed.pop(settled))

    channel.events["basic_ack"].add(partial(settle, "confirmed"))
    channel.events["basic_nack"].add(partial(settle, "nacked"))
    channel.confirm_select()
    while unconfirmed or not is_stopping():
        if len(unconfirmed) < UNCONFIRMED_MAX and not is_stopping():
            for _ in range(BURST):
                unconfirmed[next(tags)] = send(channel, flow, exchange, key)
        with suppress(TimeoutError):
            while True:
                channel.connection.drain_events(PAUSE_SECONDS)
    note("finished", flow)


def transact(channel: Channel) -> None:
    channel.tx_select()
    while not is_stopping():
        number = send(channel, "tx", "", *FLOWS["tx"])
        event, end = ("confirmed", channel.tx_commit) if number % 5 else ("rolled back", channel.tx_rollback)
        try:
            end()
            note(event, "tx", number)
        except ChannelError as error:
            # This is the nack of a transaction. py-amqp has opened the channel again.
            note("commit failed", "tx", number, str(error))
            channel.tx_select()
        time.sleep(PAUSE_SECONDS)
    note("finished", "tx")


def call_tasks() -> None:
    while not is_stopping():
        try:
            task.delay(number := next_number("celery"))
            note("confirmed", "celery", number)
        except (OSError, AMQPError, MessageNacked, OperationalError) as error:
            note("call failed", "celery", number, repr(error))
        time.sleep(PAUSE_SECONDS)
    note("finished", "celery")


def consume(channel: Channel, queue: str, ready: threading.Event) -> None:
    def receive(message: Message) -> None:
        flow, number, padding = message.body.split()
        assert padding == PADDING, f"{queue} has changed the body of {flow} {number}"
        note("delivered", flow, int(number), queue)
        if queue == "rejected":
            channel.basic_reject(message.delivery_tag, requeue=False)
        elif message.delivery_tag % 7 == 0:
            # Most faults then find unacknowledged messages.
            channel.basic_ack(message.delivery_tag, multiple=True)

    if queue == "exclusive":
        channel.queue_declare(queue, exclusive=True)
    channel.basic_qos(0, 20, False)
    channel.basic_consume(queue, callback=receive)
    ready.set()
    while True:
        channel.connection.drain_events()


def start(brokers: list[int], client: Callable[..., None], *arguments: object) -> None:
    """Runs a client in a thread until it returns. A closed channel or a cancelled consumer counts as a disconnect."""
    name = " ".join(map(str, [client.__name__, *arguments[:1]]))

    def reconnect() -> None:
        while True:
            connection = Connection(ADDRESSES[broker := random.choice(brokers)], connect_timeout=30)
            try:
                connection.connect()
                note("connected", name, broker)
                return client(connection.channel(), *arguments)
            except (OSError, AMQPError) as error:
                note("disconnected", name, broker, f"{type(error).__name__}: {error}")
            finally:
                connection.collect()
            time.sleep(PAUSE_SECONDS)

    threading.Thread(target=reconnect, name=name, daemon=True).start()


def crash(failure: threading.ExceptHookArgs) -> None:
    threading.__excepthook__(failure)
    os._exit(1)


def load() -> None:
    threading.excepthook = crash
    with Connection(ADDRESSES[1]) as connection:
        declare(connection.channel())
    for brokers, queues in ((STEADY, "steady shared left dead exclusive"), (ROAMING, "ordered shared right rejected")):
        for queue in queues.split():
            start(brokers, consume, queue, ready := threading.Event())
            ready.wait()
    start(STEADY, publish, "steady", "", "steady")
    start(ROAMING, publish, "direct", "", "ordered")
    start(ROAMING, publish, "topic", "events", "order.paid")
    start(ROAMING, publish, "rejected", "", "rejected")
    start(ROAMING, publish, "exclusive", "", "exclusive")
    start(ROAMING, transact)
    call_tasks()
    threading.Event().wait()


if __name__ == "__main__":
    if sys.argv[1] == "load":
        load()
    else:
        app.worker_main(["worker", "--pool=solo", "--concurrency=1", "--hostname=worker@faults"])
