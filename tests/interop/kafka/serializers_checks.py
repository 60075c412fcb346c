"""The checks of serializers.py, which runs this file with confluent-kafka installed."""

import importlib
import json
import subprocess
import sys
import sysconfig
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from harness.cluster import Cluster
from harness.commands import run
from serializers_registry import LOGIN, TOKEN, serve

AMOUNTS = [0, 1500, -7, 2**53 + 1, 1000]
TIME = datetime(2026, 3, 1, 6, 38, tzinfo=UTC)
# A parser that is not exact changes the last bit of this number.
WEIGHT = 0.9856906946328695
FILTER = "value.amount > 1000 and value.guest.name ~ '(?i)ZOË' and value.paid == false"

GUEST_AVRO = {"type": "record", "name": "people.Guest", "fields": [{"name": "name", "type": "string"}]}
ORDER_TYPES = {
    "amount": "long",
    "guest": ["null", "people.Guest"],
    "paid": "boolean",
    "weight": "double",
    "tags": {"type": "map", "values": {"type": "array", "items": "bytes"}},
    "state": {"type": "enum", "name": "State", "symbols": ["NEW", "DONE"]},
    "price": {"type": "bytes", "logicalType": "decimal", "precision": 24, "scale": 2},
    "at": {"type": "long", "logicalType": "timestamp-millis"},
}
GUEST_PROTO = 'syntax = "proto3"; package people; message Guest { string name = 1; }'
ORDER_PROTO = """syntax = "proto3";
package shop;
import "guest.proto";
import "google/protobuf/timestamp.proto";
import "google/type/money.proto";
message First {}
message Outer {
  message Order {
    enum State { NEW = 0; DONE = 1; }
    sint64 amount = 1;
    people.Guest guest = 2;
    bool paid = 3;
    double weight = 4;
    map<string, bytes> tags = 5;
    State state = 6;
    google.type.Money price = 7;
    oneof time { google.protobuf.Timestamp at = 8; string never = 9; }
  }
}"""


def orders(**fields):
    common = {"guest": {"name": "Zoë"}, "paid": False, "weight": WEIGHT, "state": "DONE"}
    return [{"amount": amount, **common, **fields} for amount in AMOUNTS]


def write(cluster, topic, serializer, values):
    cluster.tidelog("topic", "create", topic, "-p", 1)
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    for value in values:
        producer.produce(topic, serializer(value, SerializationContext(topic, MessageField.VALUE)))
    assert producer.flush(60) == 0


def read(cluster, topic, deserializer, count):
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": topic})
    consumer.assign([TopicPartition(topic, 0, 0)])
    records = consumer.consume(count, 60)
    consumer.close()
    return [deserializer(it.value(), SerializationContext(topic, MessageField.VALUE)) for it in records]


def check_read_by_tidelog(cluster, topic, expected, *source):
    for command in ["consume", topic, "-o", ":end"], ["replay", topic]:
        for flags, wanted in ([], expected), (["--filter", FILTER], expected[1::2]):
            found = [json.loads(line) for line in cluster.tidelog(*command, "--decode", *flags, *source).splitlines()]
            assert found == wanted, f"{command} {flags}: {found}"


def check_read_by_confluent(cluster, topic, deserializer, values, *flags):
    copy = f"{topic}-copy"
    cluster.tidelog("topic", "create", copy, "-p", 1)
    lines = cluster.tidelog("consume", topic, "-o", ":end", "--decode")
    cluster.tidelog("produce", copy, "--encode", "--subject", f"{topic}-value", *flags, input=lines)
    cluster.tidelog("route", f"{topic}-large", "--from", topic, "--into", copy, "--filter", FILTER, "--exit-at-end")
    wanted = values + values[1::2]
    found = read(cluster, copy, deserializer, len(wanted))
    assert found == wanted, found


def check_avro(cluster, registry):
    fields = [{"name": name, "type": kind} for name, kind in ORDER_TYPES.items()]
    text = json.dumps({"type": "record", "name": "Order", "namespace": "my-shop", "fields": fields})
    registry.register_schema("guest", Schema(json.dumps(GUEST_AVRO), "AVRO"))
    serializer = AvroSerializer(registry, Schema(text, "AVRO", [SchemaReference("people.Guest", "guest", 1)]))
    values = orders(tags={"a": [b"\xff"]}, price=Decimal("-12345678901234567890.50"), at=TIME)
    expected = orders(tags={"a": ["/w=="]}, price="-12345678901234567890.50", at=1772347080000)
    write(cluster, "avro", serializer, values)
    check_read_by_tidelog(cluster, "avro", expected)
    (cluster.home / "Guest.avsc").write_text(json.dumps(GUEST_AVRO))
    (cluster.home / "Order.avsc").write_text(text)
    check_read_by_tidelog(cluster, "avro", expected, "--schema", cluster.home / "Order.avsc")
    check_read_by_confluent(cluster, "avro", AvroDeserializer(registry), values)


def check_protobuf(cluster, registry):
    (cluster.home / "guest.proto").write_text(GUEST_PROTO)
    (cluster.home / "order.proto").write_text(ORDER_PROTO)
    protoc = [sys.executable, "-m", "grpc_tools.protoc", "-I.", f"-I{sysconfig.get_path('purelib')}"]
    run(*protoc, "--python_out=.", "--include_imports", "-oorder.binpb", "guest.proto", "order.proto", cwd=cluster.home)
    sys.path.append(str(cluster.home))
    order = importlib.import_module("order_pb2").Outer.Order
    price = {"currency_code": "EUR", "units": 3, "nanos": 0}
    values = [order(**it) for it in orders(tags={"a": b"\xff"}, price=price, at=TIME)]
    expected = orders(tags={"a": "/w=="}, price=price, at="2026-03-01T06:38:00Z")
    write(cluster, "protobuf", ProtobufSerializer(order, registry), values)
    check_read_by_tidelog(cluster, "protobuf", expected)
    for file in "order.proto", "order.binpb":
        check_read_by_tidelog(cluster, "protobuf", expected, "--schema", cluster.home / file)
    check_read_by_confluent(cluster, "protobuf", ProtobufDeserializer(order), values, "--message", "Outer.Order")


def check_logins(cluster, _):
    command = [cluster.program, "consume", "avro", "-o", ":1", "--decode"]
    for left_out, cause in (["CA"], "UnknownIssuer"), (["CERT", "KEY"], "cannot reach"), (["LOGIN"], "401"):
        environment = cluster.environment | {f"TIDELOG_REGISTRY_{it}_FILE": "" for it in left_out}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 1, done
        assert cause in done.stderr, done
    (cluster.home / "login").write_text(f"{TOKEN}\r\n", encoding="utf-16")
    assert "Zoë" in cluster.tidelog(*command[1:])


def main():
    with Cluster(sys.argv[1], 1) as cluster:
        url = serve(cluster.home)
        (cluster.home / "login").touch(0o600)
        (cluster.home / "login").write_text(LOGIN)
        cluster.environment["TIDELOG_REGISTRY"] = url
        for name, file in {"CA": "ca.pem", "CERT": "own.pem", "KEY": "own.key", "LOGIN": "login"}.items():
            cluster.environment[f"TIDELOG_REGISTRY_{name}_FILE"] = str(cluster.home / file)
        files = {"ca": "ca.pem", "certificate": "own.pem", "key": "own.key"}
        tls = {f"ssl.{name}.location": str(cluster.home / file) for name, file in files.items()}
        registry = SchemaRegistryClient({"url": url, "basic.auth.user.info": LOGIN, **tls})
        for check in check_avro, check_protobuf, check_logins:
            check(cluster, registry)
            print(f"{check.__name__}: passed")


if __name__ == "__main__":
    main()
