"""Works on a queue, and stores each value in upper case as the result: worker.py HOST:PORT QUEUE [COUNT]

To adapt it, replace `handle`. The worker takes a record only when it can start it, renews its locks, asks a handler to
stop when its record is cancelled or its lock is lost, and keeps its records when a connection breaks or a leader
changes. SIGINT or SIGTERM lets the running handlers finish; a second signal ends the worker at once. It
fails if the brokers do not confirm its last outcomes.

All state belongs to the main thread. Streams and handlers have their own threads, and post functions to `events`.
"""

import signal
import sys
import threading
import time
import uuid
from contextlib import suppress
from functools import partial
from os import environ
from pathlib import Path
from queue import Empty, SimpleQueue

import grpc
from tidelog.v1 import broker_pb2_grpc, cluster_pb2, errors_pb2, queues_pb2_grpc
from tidelog.v1 import queues_pb2 as pb

CONCURRENCY = 4  # The number of handlers that run at the same time.
RETRY_SECONDS = 0.2
OFFER_SECONDS = 2  # How long free handlers are reserved for a broker that does not answer.
CLOSE_SECONDS = 10  # How long a worker that shuts down waits for the confirmation of an outcome.
FINAL_STATUSES = ("NOT_FOUND", "INVALID_ARGUMENT", "UNIMPLEMENTED", "UNAUTHENTICATED", "PERMISSION_DENIED")
FINAL_REFUSALS = (errors_pb2.ERROR_CODE_INVALID_RECORD_STATE, errors_pb2.ERROR_CODE_INVALID_REQUEST)
current = threading.local()  # In a handler, `current.job` is its job.


def handle(record):
    """Returns the result. A ValueError makes the record a dead letter; after other errors, the queue retries it."""
    check_stop()
    return record.value.decode().upper().encode()


def check_stop(wait_seconds=0):
    """Ends a handler whose record is cancelled or whose lock is lost. A long handler calls it between its steps."""
    if current.job.stop.wait(wait_seconds):
        raise Stopped


class Stopped(BaseException):
    """Ends a handler. It is no Exception, so that the handler's own `except Exception` lets it pass."""


def connect(address):
    """Opens a channel, with TLS and a token if TIDELOG_CA_FILE and TIDELOG_TOKEN_FILE are set."""
    options = [
        ("grpc.max_receive_message_length", 16 << 20),  # Responses may exceed the default of 4 MiB.
        ("grpc.max_reconnect_backoff_ms", 1000),
        ("grpc.keepalive_time_ms", 10_000),  # Detects a broker that no longer answers.
        ("grpc.http2.max_pings_without_data", 0),
    ]
    if "TIDELOG_CA_FILE" not in environ:
        return grpc.insecure_channel(address, options)
    tls = grpc.ssl_channel_credentials(Path(environ["TIDELOG_CA_FILE"]).read_bytes())
    token = grpc.access_token_call_credentials(Path(environ["TIDELOG_TOKEN_FILE"]).read_text().strip())
    return grpc.secure_channel(address, grpc.composite_channel_credentials(tls, token), options)


def in_background(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


class Job:
    """One delivery of a record, from its arrival until a broker has answered its outcome."""

    def __init__(self, delivered):
        self.record, self.lock_seconds = delivered.record, delivered.lock_ms / 1000
        self.id = {"partition": delivered.partition, "offset": delivered.record.offset, "lock_id": delivered.lock_id}
        self.stop, self.is_revoked, self.outcome = threading.Event(), False, None
        self.is_suspect, self.is_started, self.finished_at = delivered.is_suspect, False, None
        self.locked_until = time.monotonic() + self.lock_seconds
        self.send_at = time.monotonic() + self.lock_seconds / 3

    def run(self):
        """Runs the handler, and returns the outcome."""
        current.job = self
        try:
            result = handle(self.record)
            if result is not None and len(result) > 64 << 10:
                raise ValueError("the result exceeds 64 KiB")
            return {"accept": pb.Accept(result=result)}
        except Stopped:
            return {"release": pb.Release()}  # Completes a cancellation.
        except ValueError as error:
            return {"reject": pb.Reject(reason=ascii(error)[:256])}
        except BaseException as error:
            return {"retry": pb.Retry(reason=ascii(error)[:256])}


class Stream:
    """One call of Consume. It serves the partitions that its broker leads, now or later."""

    def __init__(self):
        self.requests, self.unanswered, self.delivered = SimpleQueue(), {}, 0
        self.credit, self.offered_until, self.has_available = 0, 0, False

    def send(self, **step):
        self.requests.put(pb.ConsumeRequest(**step))


class Worker:
    """A member of a queue."""

    def __init__(self, queue, count=sys.maxsize):
        self.queue, self.left, self.member_id = queue, count, uuid.uuid4().hex
        self.events, self.channels, self.streams, self.jobs, self.sequence = SimpleQueue(), {}, {}, [], 0

    def run(self, address):
        """Works until `count` outcomes are stored, or `shut_down` is called."""
        self.add_brokers(self.brokers(connect(address)))
        try:
            while self.left > 0 or self.jobs:
                self.send_due()
                self.ask_for_records()
                self.check_shutdown()
                is_busy = self.jobs or any(stream.credit for stream in self.streams.values())
                with suppress(Empty):
                    self.events.get(timeout=RETRY_SECONDS if is_busy else None)()
        finally:
            for stream in self.streams.values():
                stream.send(leave=pb.ConsumeLeave())  # Releases records that are still on their way.
            for stream in self.streams.values():
                stream.thread.join(1)

    def shut_down(self, *_):
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)
        self.events.put(partial(setattr, self, "left", 0))

    def check_shutdown(self):
        """Ends a worker that shuts down, if its handlers have finished and no broker confirms their outcomes."""
        now = time.monotonic()
        if self.left <= 0 and all(job.outcome and now >= job.finished_at + CLOSE_SECONDS for job in self.jobs):
            sys.exit(f"unconfirmed outcomes: {len(self.jobs)}; the queue may deliver their records again")

    def brokers(self, channel):
        cluster = broker_pb2_grpc.BrokerStub(channel).Metadata(cluster_pb2.MetadataRequest(), timeout=30)
        return [broker.address for broker in cluster.brokers]

    def find_brokers(self, channel):
        with suppress(grpc.RpcError):
            self.events.put(partial(self.add_brokers, self.brokers(channel)))

    def add_brokers(self, addresses):
        for address in set(addresses) - self.channels.keys():
            self.channels[address] = connect(address)
            self.open(address)

    def open(self, address):
        """Opens a stream. The same member ID and the list of held records let the worker keep its locks."""
        stream = self.streams[address] = Stream()
        held = [pb.AcquiredRecords(**job.id) for job in self.jobs if not job.is_revoked]
        member = {"member_id": self.member_id, "client_id": "python", "reports_starts": CONCURRENCY > 1}
        stream.send(open=pb.ConsumeOpen(queue=self.queue, acquired=held, **member))
        stream.thread = in_background(self.read, address, stream)
        self.send_all_soon()

    def read(self, address, stream):
        stub = queues_pb2_grpc.QueuesStub(self.channels[address])
        try:
            for response in stub.Consume(iter(stream.requests.get, None)):
                self.events.put(partial(self.receive, address, stream, response))
        except grpc.RpcError as error:
            if error.code().name in FINAL_STATUSES:
                self.events.put(partial(sys.exit, error.details()))
        stream.requests.put(None)
        self.events.put(partial(self.streams.pop, address))
        in_background(self.open_later, address)

    def open_later(self, address):
        time.sleep(RETRY_SECONDS)
        self.events.put(partial(self.open, address))

    def ask_for_records(self):
        """Offers the free handlers to the brokers that have records, in turn. A broker returns what it cannot use."""
        now = time.monotonic()
        for address, stream in list(self.streams.items()):
            free = self.free_handlers() - sum(it.credit for it in self.streams.values() if now < it.offered_until)
            if free > 0 and stream.has_available and not stream.credit:
                stream.credit, stream.offered_until, stream.has_available = free, now + OFFER_SECONDS, False
                stream.send(drain_records=stream.delivered + free)
                self.streams[address] = self.streams.pop(address)

    def free_handlers(self):
        return min(CONCURRENCY, self.left) - len(self.jobs)

    def current_suspect(self):
        """Returns the one suspect that may run. If two ran, a crash would count against both."""
        return next((job for job in self.jobs if job.is_suspect), None)

    def send_due(self):
        """Sends renewals and outcomes to all brokers, until one confirms them: only the partition's leader does."""
        now = time.monotonic()
        for job in self.jobs:
            if now >= job.locked_until:
                job.stop.set()  # No renewal was confirmed in time, so another member may have the record.
            if (job.stop.is_set() or self.left <= 0) and not job.is_started and not job.outcome:
                self.finish(job, {"release": pb.Release()})
            if now >= job.send_at and (job.outcome or not job.is_revoked):
                self.sequence += 1
                is_waiting = job.is_suspect and job is not self.current_suspect()
                item = pb.Settlement(**job.id, **(job.outcome or {"renew": pb.Renew(is_waiting=is_waiting)}))
                job.send_at = now + min(1, job.lock_seconds / 6)
                for stream in self.streams.values():
                    stream.unanswered[self.sequence] = job, now, bool(job.outcome), is_waiting
                    stream.send(settle=pb.Settlements(sequence=self.sequence, items=[item]))

    def send_all_soon(self):
        for job in self.jobs:
            job.send_at = 0

    def receive(self, address, stream, response):
        stream.delivered += len(response.records)
        for delivered in response.records:
            has_room = self.free_handlers() > 0  # Not if the record answers an offer that has ended.
            self.jobs.append(job := Job(delivered))
            if not has_room:
                job.stop.set()
            elif job.is_suspect:
                job.send_at = 0  # It starts once a renewal has told the leader so.
            else:
                self.start(job)
        if response.drained:
            stream.credit = 0
        stream.has_available |= response.has_available
        for notices, is_revoked in ((response.cancelled, False), (response.revoked, True)):
            for notice in notices:
                for job in self.jobs:
                    if all(getattr(notice, field) == value for field, value in job.id.items()):
                        job.is_revoked |= is_revoked
                        job.stop.set()
        for answer in response.settled:
            self.answered(*stream.unanswered.pop(answer.sequence), answer.refused[0].error if answer.refused else None)
        if response.leadership_changed:
            self.send_all_soon()  # A new leader releases the records that are not reported to it.
            in_background(self.find_brokers, self.channels[address])

    def start(self, job):
        job.is_started = True
        in_background(lambda: self.events.put(partial(self.finish, job, job.run())))

    def finish(self, job, outcome):
        job.outcome, job.send_at, job.finished_at = outcome, 0, time.monotonic()

    def answered(self, job, sent_at, is_outcome, is_waiting, error):
        if job not in self.jobs or (error and error.code not in FINAL_REFUSALS):
            return  # For example NOT_LEADER. `send_due` tries again.
        if is_outcome:
            self.jobs.remove(job)
            if error:  # Another member may process the record.
                print(f"partition {job.id['partition']}, offset {job.id['offset']}: {error.message}", file=sys.stderr)
            elif job.is_started:
                self.left -= 1
            if job.is_suspect and (suspect := self.current_suspect()):
                suspect.send_at = 0
        elif not error and not job.outcome:
            job.locked_until, job.send_at = sent_at + job.lock_seconds, sent_at + job.lock_seconds / 3
            if not (job.is_started or job.stop.is_set()):
                if not is_waiting:
                    self.start(job)
                elif job is self.current_suspect():
                    job.send_at = 0  # Its turn came after this renewal was sent.


def main(address, queue, count=sys.maxsize):
    worker = Worker(queue, int(count))
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, worker.shut_down)
    worker.run(address)


if __name__ == "__main__":
    main(*sys.argv[1:])
