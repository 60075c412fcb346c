"""Tests worker.py against the cluster of `tidelog dev up`: worker_test.py TIDELOG HOST:PORT. `check` runs it."""

import json
import subprocess
import sys
import threading
import time

import worker

program, address = sys.argv[1:]
started, stopped, may_end = [], [], threading.Event()


def handle(record):
    started.append(record.value.decode())
    try:
        while not may_end.is_set():
            worker.check_stop(0.02)
    except worker.Stopped:
        stopped.append(record.value.decode())
        raise
    return record.value


def tidelog(line):
    run = subprocess.run([program, *line.split(), "--output", "json"], check=True, stdout=subprocess.PIPE, timeout=60)
    return [json.loads(line) for line in run.stdout.splitlines()]


def until(what, holds):
    deadline = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < deadline, f"timed out waiting until {what}; started {started}, stopped {stopped}"
        time.sleep(0.02)


def status(name):
    return tidelog(f"queue status {tasks[name]}")[0]


tidelog("topic create slow -p 1")
tidelog("queue create slow --topic slow --lock 3s --attempts 1")
tasks = {name: tidelog(f"queue submit slow -v {name}")[0]["task"] for name in "abcde"}
worker.handle, worker.CONCURRENCY = handle, 3
member = worker.Worker("slow", 5)
running = worker.in_background(member.run, address)

until("a job has outlasted its first lock", lambda: (status("a")["held_ms"] or 0) > 4000)
assert (sorted(started), status("d")["state"]) == (list("abc"), "available"), "only started records are held"

tidelog(f"queue cancel {tasks['b']}")
until("the cancellation is complete", lambda: status("b")["state"] == "cancelled" and "d" in started)
for channel in member.channels.values():
    request = worker.pb.ChangeRecordsRequest(queue="slow", offsets=[2], action=worker.pb.RECORD_ACTION_SETTLE)
    with worker.suppress(worker.grpc.RpcError):  # Only the leader accepts the request.
        worker.queues_pb2_grpc.QueuesStub(channel).ChangeRecords(request, timeout=30)
until("the revoked job stops", lambda: stopped == ["b", "c"])

streams = list(member.streams.values())
for stream in streams:
    stream.requests.put(None)  # Ends the stream without leaving the queue.
until("the worker reconnects", lambda: len(set(member.streams.copy().values()) - set(streams)) == len(streams))
for broker in (1, 2, 3):
    tidelog(f"cluster transfer-leader slow/0 {broker}")

until("the last job starts", lambda: "e" in started)
may_end.set()
running.join(60)
assert not running.is_alive() and (sorted(started), stopped) == (list("abcde"), ["b", "c"]), (started, stopped)
assert [status(name).get("result") for name in "ade"] == list("ade")

# A record that crashes its worker takes no running record of another partition or broker with it.
CRASHING = """
import os, sys, worker
def handle(record):
    worker.check_stop(0.2 if record.value == b"crash" else 1)
    if record.value == b"crash":
        os._exit(9)
worker.handle = handle
worker.main(*sys.argv[1:])
"""
tidelog("topic create crashes -p 3")
tidelog("queue create crashes --topic crashes --attempts 2 --backoff 0 -c reconnect_timeout_ms=0")
for partition, value in enumerate((b"crash", b"a", b"b")):
    subprocess.run([program, "produce", "crashes", "-p", str(partition)], input=value, check=True, capture_output=True)
for _ in range(3):
    assert subprocess.run([sys.executable, "-c", CRASHING, address, "crashes"], cwd=sys.path[0]).returncode == 9
tasks = {partition: f"crashes/{partition}/0" for partition in range(3)}
until("the crashing record is dead", lambda: status(0)["state"] == "dead")
assert [status(1)["attempts"], status(2)["attempts"]] == [0, 0]

# A broker that hangs does not keep the free handlers, and a shutdown does not wait for it forever.
member, worker.OFFER_SECONDS, worker.CLOSE_SECONDS = worker.Worker("none"), 0, 0
member.streams = {name: worker.Stream() for name in ("hanging", "other")}
for stream in member.streams.values():
    stream.has_available = True
member.ask_for_records()
assert member.streams["other"].credit == worker.CONCURRENCY
member.jobs, member.left = [worker.Job(worker.pb.DeliveredRecord())], 0
member.finish(member.jobs[0], {"accept": worker.pb.Accept()})
try:
    member.check_shutdown()
    raise AssertionError("the worker keeps waiting")
except SystemExit as end:
    assert "unconfirmed outcomes: 1" in end.code
