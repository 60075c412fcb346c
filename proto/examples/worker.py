"""Works on a queue, and stores each value in upper case as the result: worker.py HOST:PORT QUEUE [COUNT]"""

import sys
import threading
import time
import uuid
from os import environ
from pathlib import Path
from queue import SimpleQueue

import grpc
from tidelog.v1 import broker_pb2_grpc, cluster_pb2, queues_pb2_grpc
from tidelog.v1 import queues_pb2 as pb

PREFETCH = 4  # For each broker. All prefetched records must be done within lock_ms; slower workers send `renew`.
FINAL = ("NOT_FOUND", "INVALID_ARGUMENT", "UNIMPLEMENTED", "UNAUTHENTICATED", "PERMISSION_DENIED")


def connect(address):
    """Opens a channel, with TLS and a token if TIDELOG_CA_FILE and TIDELOG_TOKEN_FILE are set."""
    options = [("grpc.max_receive_message_length", 16 << 20)]  # Responses may exceed the default of 4 MiB.
    if "TIDELOG_CA_FILE" not in environ:
        return grpc.insecure_channel(address, options)
    tls = grpc.ssl_channel_credentials(Path(environ["TIDELOG_CA_FILE"]).read_bytes())
    token = grpc.access_token_call_credentials(Path(environ["TIDELOG_TOKEN_FILE"]).read_text().strip())
    return grpc.secure_channel(address, grpc.composite_channel_credentials(tls, token), options)


def handle(record):
    """Returns the result. A ValueError makes the record a dead letter; after other errors, the queue retries it."""
    return record.value.decode().upper().encode()


def settlement(job):
    """Processes a delivered record, and returns its outcome."""
    try:
        outcome = {"accept": pb.Accept(result=handle(job.record))}
    except ValueError as error:
        outcome = {"reject": pb.Reject(reason=str(error))}
    except Exception as error:
        outcome = {"retry": pb.Retry(reason=repr(error))}
    return pb.Settlement(partition=job.partition, offset=job.record.offset, lock_id=job.lock_id, **outcome)


def serve(address):
    """Works on the partitions that a broker leads, now or later, and reconnects after a failure."""
    stub = queues_pb2_grpc.QueuesStub(connect(address))
    while not leaving.is_set():
        requests, done = SimpleQueue(), 0
        requests.put(pb.ConsumeRequest(open=pb.ConsumeOpen(queue=name, member_id=uuid.uuid4().hex, client_id="python")))
        requests.put(pb.ConsumeRequest(credit_records=PREFETCH))
        streams[address] = requests
        try:
            for response in stub.Consume(iter(requests.get, None)):
                for answer in response.settled:
                    if answer.refused:  # The queue delivers the record again.
                        print(answer.refused[0].error.message, file=sys.stderr)
                    else:
                        events.put(None)
                for job in response.records:
                    done += 1
                    requests.put(pb.ConsumeRequest(settle=pb.Settlements(sequence=done, items=[settlement(job)])))
                    requests.put(pb.ConsumeRequest(credit_records=PREFETCH + done))
        except grpc.RpcError as error:
            if error.code().name in FINAL:
                events.put(error.details())
            time.sleep(1)
        requests.put(None)


first, name, *count = sys.argv[1:]
streams, leaving = {}, threading.Event()
events = SimpleQueue()  # None for each durable settlement, or the message of a final error.
cluster = broker_pb2_grpc.BrokerStub(connect(first)).Metadata(cluster_pb2.MetadataRequest(), timeout=30)
threads = [threading.Thread(target=serve, args=[broker.address], daemon=True) for broker in cluster.brokers]
for thread in threads:
    thread.start()
try:
    for _ in range(int(count[0]) if count else sys.maxsize):
        if failure := events.get():
            sys.exit(failure)
except KeyboardInterrupt:
    pass
finally:
    leaving.set()
    for stream in list(streams.values()):
        stream.put(pb.ConsumeRequest(leave=pb.ConsumeLeave()))  # Releases the prefetched records.
    for thread in threads:
        thread.join(5)
