"""Produces the lines of the standard input, one record each, then prints partition 0: records.py HOST:PORT TOPIC"""

import sys
from os import environ
from pathlib import Path

import grpc
from tidelog.v1 import broker_pb2_grpc, cluster_pb2, errors_pb2, fetch_pb2, produce_pb2, records_pb2

stubs = {}


def connect(address):
    """Opens a channel, with TLS and a token if TIDELOG_CA_FILE and TIDELOG_TOKEN_FILE are set."""
    options = [("grpc.max_receive_message_length", 16 << 20)]  # Responses may exceed the default of 4 MiB.
    if "TIDELOG_CA_FILE" not in environ:
        return grpc.insecure_channel(address, options)
    tls = grpc.ssl_channel_credentials(Path(environ["TIDELOG_CA_FILE"]).read_bytes())
    token = grpc.access_token_call_credentials(Path(environ["TIDELOG_TOKEN_FILE"]).read_text().strip())
    return grpc.secure_channel(address, grpc.composite_channel_credentials(tls, token), options)


def broker(address):
    """Returns the stub of a broker; each has one connection."""
    if address not in stubs:
        stubs[address] = broker_pb2_grpc.BrokerStub(connect(address))
    return stubs[address]


def produce(address, topic, records):
    """Produces records at any broker, which passes them on to the leaders of their partitions."""
    request = produce_pb2.ProduceRecordsRequest(topic=topic, acks=produce_pb2.ACKS_ALL, records=records)
    for result in broker(address).ProduceRecords(request, timeout=30).results:
        if result.HasField("error"):
            raise RuntimeError(result.error.message)


def consume(address, topic, partition):
    """Yields the records that a partition has now, or waits for its first. A broker without it names the leader."""
    request = fetch_pb2.FetchRecordsRequest(topic=topic, partition=partition, named=fetch_pb2.NAMED_OFFSET_EARLIEST)
    for response in broker(address).FetchRecords(request):
        if response.HasField("error"):
            if response.error.code != errors_pb2.ERROR_CODE_NOT_LEADER or not response.error.HasField("leader"):
                raise RuntimeError(response.error.message)
            yield from consume(response.error.leader.address, topic, partition)
            return
        yield from response.fetched.records
        if response.fetched.next_offset >= response.fetched.high_watermark:
            return


first, name = sys.argv[1:]
topic = cluster_pb2.TopicRef(name=name)
lines = [line.rstrip("\n").encode() for line in sys.stdin]
produce(first, topic, [records_pb2.NewRecord(key=line, value=line) for line in lines])
for record in consume(first, topic, 0):
    print(record.offset, record.value.decode())
