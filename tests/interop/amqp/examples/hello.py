# pip install 'pika<2'
import os

import pika

url = os.environ.get("AMQP_URL", "amqp://127.0.0.1:7420")
with pika.BlockingConnection(pika.URLParameters(url)) as connection:
    channel = connection.channel()
    channel.queue_declare("hello", durable=True)

    channel.confirm_delivery()  # basic_publish now waits until the message is stored
    channel.basic_publish("", "hello", "Hello from Python", pika.BasicProperties(delivery_mode=2))

    for method, _properties, body in channel.consume("hello"):
        print(body.decode())
        channel.basic_ack(method.delivery_tag)
        break
