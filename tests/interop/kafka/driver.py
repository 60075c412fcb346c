"""The driver of clients.py for the clients in Python: driver.py CLIENT produce|consume BOOTSTRAP TOPIC"""

import asyncio
import itertools
import os
import sys
import time

client, command, bootstrap, topic = sys.argv[1:]
SESSION = {"session_timeout_ms": int(os.environ.get("DRIVER_SESSION_MS", 6000)), "heartbeat_interval_ms": 1000}
GROUP = {"group_id": topic, "auto_offset_reset": "earliest", **SESSION}


def show(value):
    os.write(1, b"%d\n" % int(value))


def fail(error):
    print(f"application error: {error!r}", file=sys.stderr, flush=True)


def numbers():
    for number in itertools.count():
        time.sleep(int(os.environ.get("DRIVER_PAUSE_MS", 3)) / 1000)
        yield number


def kafka_python():
    from kafka import KafkaConsumer, KafkaProducer

    if command == "consume":
        for record in KafkaConsumer(topic, bootstrap_servers=bootstrap.split(","), **GROUP):
            show(record.value)
    producer = KafkaProducer(bootstrap_servers=bootstrap.split(","), compression_type="lz4", enable_idempotence=True)
    for number in numbers():
        sent = producer.send(topic, b"%d" % number, partition=number % 3)
        sent.add_callback(lambda _, number=number: show(number)).add_errback(fail)


def confluent_kafka():
    from confluent_kafka import Consumer, Producer

    def report(error, record):
        fail(error) if error else show(record.value())

    if command == "consume":
        settings = {key.replace("_", "."): value for key, value in GROUP.items()}
        consumer = Consumer(
            {"bootstrap.servers": bootstrap, "partition.assignment.strategy": "cooperative-sticky", **settings}
        )
        consumer.subscribe([topic])
        while True:
            if (record := consumer.poll(1)) is not None:
                report(record.error(), record)
    producer = Producer({"bootstrap.servers": bootstrap, "compression.type": "zstd", "enable.idempotence": True})
    for number in numbers():
        producer.produce(topic, b"%d" % number, partition=number % 3, on_delivery=report)
        producer.poll(0)


async def aiokafka():
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer

    if command == "consume":
        async with AIOKafkaConsumer(topic, bootstrap_servers=bootstrap, **GROUP) as consumer:
            async for record in consumer:
                show(record.value)
    async with AIOKafkaProducer(
        bootstrap_servers=bootstrap, compression_type="gzip", enable_idempotence=True
    ) as producer:
        for number in numbers():
            sent = await producer.send(topic, b"%d" % number, partition=number % 3)
            sent.add_done_callback(lambda it, number=number: fail(it.exception()) if it.exception() else show(number))
            await asyncio.sleep(0)


{"kafka-python": kafka_python, "confluent-kafka": confluent_kafka, "aiokafka": lambda: asyncio.run(aiokafka())}[
    client
]()
