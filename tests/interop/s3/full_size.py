"""Checks tiered storage at full size, with three brokers: full_size.py CHECK TIDELOG [--scale S] [--store directory]

read     Disks of 1 GiB take 10 GiB. gRPC, Kafka, HTTP and AMQP read it back exactly, in bounded memory.
backlog  The same for the backlog of a queue with a failed job at its head.
replace  Replacing a broker at ten times the history copies at most 1.2 times the bytes.
restore  After all data directories are deleted, one command restores the cluster, and a Java group resumes.

A check needs up to 11 GB in TMPDIR, and 5 GiB of memory. It runs in Linux namespaces of its own: the small disks are
tmpfs, and the network has only loopback.
"""

import argparse
import fcntl
import json
import os
import random
import shutil
import socket
import struct
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness.apache_kafka import java
from harness.commands import run, until
from harness.installs import python
from harness.usage import memory_kib
from tiered import GIB, MIB, TieredCluster, answers, install_minio, request

TOPIC = "history"
PARTITIONS = 3
RECORD_BYTES = 256 * 1024
NUMBER_DIGITS = 10
CACHE_BYTES = 64 * MIB
# What a read may take beside the cache: responses on their way, prefetched jobs, and the allocator's spare pages.
BUFFER_BYTES = 96 * MIB
# The internal topics and the journal need room at any scale.
DISK_BYTES_MIN = 256 * MIB
PATIENCE_SECONDS = 120
TEXT = random.Random(1).randbytes(RECORD_BYTES).hex().encode()


def value(number):
    """Returns the record with this number, which is in the partition `number % PARTITIONS`."""
    start = number * 7919 % RECORD_BYTES
    return b"%0*d" % (NUMBER_DIGITS, number) + TEXT[start : start + RECORD_BYTES - NUMBER_DIGITS]


def record_count(size_bytes):
    return -(-int(size_bytes) // (RECORD_BYTES * PARTITIONS)) * PARTITIONS


def verify(values, numbers):
    """Checks that `values` are exactly these records, each once, and in the order of their partitions."""
    seen = []
    for found in values:
        number = int(found[:NUMBER_DIGITS])
        assert found == value(number), f"record {number} has changed"
        seen.append(number)
    for partition in range(PARTITIONS):
        own = [number for number in seen if number % PARTITIONS == partition]
        expected = [number for number in numbers if number % PARTITIONS == partition]
        assert own == expected, f"partition {partition}: {len(own)} of {len(expected)} records, or in another order"


def write(cluster, numbers):
    """The producer retries while a disk is full, so uploads set its pace."""
    from confluent_kafka import Producer

    errors = []
    configs = {"enable.idempotence": True, "delivery.report.only.error": True, "log_level": 3}
    producer = Producer({"bootstrap.servers": cluster.bootstrap, **configs})
    for number in numbers:
        producer.produce(
            TOPIC,
            value(number),
            key=str(number),
            partition=number % PARTITIONS,
            on_delivery=lambda error, _: errors.append(error),
        )
        while len(producer) >= 64:
            producer.poll(0.01)
        assert not errors, errors[0]
    assert producer.flush(PATIENCE_SECONDS) == 0 and not errors, f"records are not stored: {errors[:1]}"


def by_grpc(cluster):
    command = ["timeout", "1800", cluster.program, "consume", TOPIC, "--offsets", "0:end", "--format", "%v"]
    with subprocess.Popen(command, env=cluster.environment, stdout=subprocess.PIPE, pipesize=MIB) as consumer:
        assert consumer.stdout
        while found := consumer.stdout.read(RECORD_BYTES):
            yield found
    assert consumer.returncode == 0, "tidelog consume has failed"


def by_kafka(cluster, count):
    from confluent_kafka import Consumer, TopicPartition

    configs = {"group.id": "reader", "auto.offset.reset": "error", "fetch.queue.backoff.ms": 10}
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "enable.auto.commit": False, **configs})
    consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in range(PARTITIONS)])
    for _ in range(count):
        message = consumer.poll(PATIENCE_SECONDS)
        assert message is not None, "no record arrives"
        assert not message.error(), message.error()
        assert message.offset() == int(message.key()) // PARTITIONS, "a record has another offset"
        yield message.value()
    consumer.close()


def by_http(cluster):
    cursor = "0"
    while True:
        headers, page = request(cluster.ports[1], "GET", f"/v1/topics/{TOPIC}/records?from={cursor}")
        for line in page.split(b"\n")[:-1]:
            yield json.loads(line)["value"].encode()
        if headers["tidelog-caught-up"] == "true":
            return
        cursor = headers["tidelog-cursor"]


def by_amqp(cluster, count):
    """Takes and acknowledges messages of the queue `jobs`."""
    import amqp

    with amqp.Connection(f"127.0.0.1:{cluster.ports[1]}") as connection:
        inbox: list[amqp.Message] = []
        channel = connection.channel()
        channel.basic_qos(0, 32, False)
        channel.basic_consume("jobs", callback=inbox.append)
        for _ in range(count):
            while not inbox:
                connection.drain_events(timeout=PATIENCE_SECONDS)
            message = inbox.pop(0)
            channel.basic_ack(message.delivery_tag)
            yield message.body


@contextmanager
def measured(cluster, name, count):
    """Prints the speed of a step and the brokers' memory. Yields the peak of each broker, which it keeps updating."""
    peaks = {broker: 1024 * memory_kib(process.pid) for broker, process in cluster.brokers.items()}
    ended = threading.Event()

    def watch():
        cached = 0.0
        while not ended.wait(0.25):
            for broker, process in cluster.brokers.items():
                peaks[broker] = max(peaks[broker], 1024 * memory_kib(process.pid))
                cached = max(cached, cluster.metrics(broker)["tier_cache_bytes"])
        return cached

    start = time.monotonic()
    with ThreadPoolExecutor() as pool:
        watcher = pool.submit(watch)
        try:
            yield peaks
        finally:
            ended.set()
    memory = ", ".join(str(peak // MIB) for peak in peaks.values())
    print(
        f"{name}: {count * RECORD_BYTES // MIB} MiB in {time.monotonic() - start:.0f} s; "
        f"anonymous memory up to {memory} MiB, cache up to {watcher.result() / MIB:.0f} MiB"
    )
    assert watcher.result() <= CACHE_BYTES, "the cache exceeds tier_cache_bytes"


def read_back(cluster, name, values, numbers):
    """Verifies a read on restarted brokers, so that it finds no cache, and no memory that an earlier step has freed."""
    for broker in cluster.ports:
        cluster.kill(broker)
    serve_all(cluster)
    with measured(cluster, name, len(numbers)) as peaks:
        before = dict(peaks)
        verify(values, numbers)
    growth = max(peaks[broker] - before[broker] for broker in peaks)
    assert growth <= CACHE_BYTES + BUFFER_BYTES, f"{name}: a broker has grown by {growth // MIB} MiB"


def serve_all(cluster):
    for broker in cluster.ports:
        cluster.serve(broker)
    until("the brokers are ready", lambda: all(answers(port + 1, "/health/ready") for port in cluster.ports.values()))


def small_disks(options):
    disk_bytes = max(int(GIB * options.scale), DISK_BYTES_MIN)
    configs = {"disk_reserve_bytes": disk_bytes // 8, "tier_cache_bytes": CACHE_BYTES}
    return TieredCluster(options.tidelog, 3, options.minio, disk_bytes, **configs)


def outgrow_disks(cluster, numbers):
    with measured(cluster, "write", len(numbers)):
        write(cluster, numbers)
    cluster.upload_all(TOPIC, numbers.stop)
    cold_bytes = cluster.total(TOPIC, "local_start_offset") * RECORD_BYTES
    print(f"{cold_bytes // MIB} MiB are only in the store; each disk has {cluster.disk_bytes // MIB} MiB")
    assert cold_bytes >= numbers.stop * RECORD_BYTES - cluster.disk_bytes > 0


def check_read(options):
    numbers = range(record_count(10 * GIB * options.scale))
    with small_disks(options) as cluster:
        segment_bytes = cluster.disk_bytes // 32
        cluster.create(TOPIC, PARTITIONS, segment_bytes=segment_bytes, local_retention_bytes=segment_bytes)
        outgrow_disks(cluster, numbers)
        read_back(cluster, "gRPC", by_grpc(cluster), numbers)
        read_back(cluster, "Kafka", by_kafka(cluster, len(numbers)), numbers)
        read_back(cluster, "HTTP", by_http(cluster), numbers)
        cluster.tidelog("queue", "create", "jobs", "--topic", TOPIC, "--start", "earliest")
        read_back(cluster, "AMQP", by_amqp(cluster, len(numbers)), numbers)


def check_backlog(options):
    """The topic has the default configs, whose tail exceeds the disks. So only their lack of room shortens it."""
    backlog = range(1, record_count(10 * GIB * options.scale))
    with small_disks(options) as cluster:
        port = cluster.ports[1]
        cluster.create(TOPIC, PARTITIONS)
        cluster.tidelog("queue", "create", "jobs", "--topic", TOPIC, "--start", "earliest", "--backoff", "12h")
        write(cluster, range(1))
        job = json.loads(request(port, "POST", "/v1/queues/jobs/receive?wait=30s")[1])
        request(port, "POST", f"/v1/receipts/{job['receipt']}/retry", "no paper")
        outgrow_disks(cluster, backlog)
        read_back(cluster, "backlog", by_amqp(cluster, len(backlog)), backlog)
        status = json.loads(request(port, "GET", f"/v1/tasks/{job['task']}")[1])
        assert (status["state"], status["reason"]) == ("backoff", "no paper"), status
        cluster.tidelog("queue", "replay", "jobs", "--from", 0, "--to", 1, "--state", "backoff")
        verify(by_amqp(cluster, 1), range(1))
        print("the failed job has kept its reason, and is delivered again")


def wipe(cluster, broker):
    cluster.kill(broker)
    shutil.rmtree(cluster.home / str(broker))


def network_bytes():
    """Counts all traffic in this namespace, so a download from MinIO counts as a copy too."""
    return int(Path("/proc/self/net/dev").read_text().split("lo:")[1].split()[0])


def check_replace(options):
    count = record_count(GIB * options.scale * 0.75)
    tail_bytes = count * RECORD_BYTES // 4
    copied = []
    with TieredCluster(options.tidelog, 3, options.minio, reassignment_rate_bytes=GIB) as cluster:
        share = tail_bytes // PARTITIONS
        cluster.create(TOPIC, PARTITIONS, segment_bytes=share // 8, local_retention_bytes=share)
        for numbers in range(count), range(count, 10 * count):
            write(cluster, numbers)
            cluster.upload_all(TOPIC, numbers.stop)
            wait_for_tail(cluster, tail_bytes)
            wipe(cluster, 3)
            cluster.tidelog("cluster", "replace", 3)
            before = network_bytes()
            cluster.serve(3)
            until("broker 3 is ready", lambda: answers(cluster.ports[3] + 1, "/health/ready"))
            cluster.wait_until_healthy()
            copied.append(network_bytes() - before)
            print(f"history of {numbers.stop * RECORD_BYTES // MIB} MiB: {copied[-1] / MIB:.1f} MiB copied")
            assert copied[-1] >= tail_bytes, "the new broker lacks the tail"
        for partition in range(PARTITIONS):
            cluster.tidelog("cluster", "transfer-leader", f"{TOPIC}/{partition}", 3)
        verify(by_grpc(cluster), range(10 * count))
    print(f"ten times the history takes {copied[1] / copied[0]:.2f} times the bytes")
    assert copied[1] <= 1.2 * copied[0]


def wait_for_tail(cluster, tail_bytes):
    """Only whole segments are deleted, and a segment has at least one batch of up to 1 MiB."""

    def local_bytes():
        return sum(it["log_bytes"] for it in cluster.partitions(TOPIC))

    until("the brokers keep only the tail", lambda: local_bytes() <= tail_bytes * 9 // 8 + PARTITIONS * MIB)


def by_java_group(cluster, count, reset):
    """Returns the numbers of the next records of the group `billing`, and commits their offsets."""
    flags = (
        f"--bootstrap-server {cluster.bootstrap} --topic {TOPIC} --group billing --max-messages {count} "
        f"--timeout-ms {PATIENCE_SECONDS * 1000} --command-property auto.offset.reset={reset} "
        "--formatter-property print.key=true --formatter-property print.value=false"
    )
    numbers = [int(key) for key in run(*java("tools.consumer.ConsoleConsumer"), *flags.split()).split()]
    assert len(numbers) == count, f"the group has read {len(numbers)} of {count} records"
    return numbers


def wait_until_saved(cluster, count):
    """Waits until the store has the manifests of `count` records, and a marker that follows the group's commits."""
    from confluent_kafka import Consumer, TopicPartition

    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "billing"})
    committed = consumer.committed([TopicPartition(TOPIC, number) for number in range(PARTITIONS)], PATIENCE_SECONDS)
    marked = [TopicPartition(TOPIC, it.partition, it.offset, "last-commit") for it in committed]
    consumer.commit(offsets=marked, asynchronous=False)
    consumer.close()

    def has_marker():
        folders = [*cluster.home.glob("store/*/*/offsets"), *cluster.home.glob("store/*/*/*/offsets")]
        return folders and subprocess.run(["grep", "-rqs", "last-commit", *folders], check=False).returncode == 0

    def published_count():
        return sum(it["end_offset"] for topic in cluster.objects("topic", "tier", "list") for it in topic["partitions"])

    until("the offsets of the group are saved", has_marker)
    until("the manifests name all records", lambda: published_count() == count)


def check_restore(options):
    count = record_count(GIB * options.scale)
    with TieredCluster(options.tidelog, 3, options.minio) as cluster:
        cluster.create(TOPIC, PARTITIONS, segment_bytes=16 * MIB, local_retention_bytes=0)
        write(cluster, range(count))
        cluster.upload_all(TOPIC, count)
        seen = by_java_group(cluster, count // 2, "earliest")
        wait_until_saved(cluster, count)
        for broker in cluster.ports:
            wipe(cluster, broker)
        serve_all(cluster)
        cluster.wait_until_healthy()
        ends = [it["end_offset"] for it in cluster.objects("partition", "tier", "restore", "--own")]
        print(f"the partitions are restored up to the offsets {ends}")
        assert ends == [count // PARTITIONS] * PARTITIONS
        total = count + 10 * PARTITIONS
        write(cluster, range(count, total))
        resumed = by_java_group(cluster, total - len(seen), "none")
        verify(map(value, seen + resumed), range(total))
        verify(by_kafka(cluster, total), range(total))
        print(f"the Java group has read {len(seen)} records before the loss, and the other {len(resumed)} after it")


CHECKS = {"read": check_read, "backlog": check_backlog, "replace": check_replace, "restore": check_restore}


def isolate(options):
    """Installs the clients, and runs this script again with them, in new namespaces."""
    interpreter = python("amqp==5.4.2", "confluent-kafka==2.17.0")
    if options.check == "restore":
        java("")
    unshare = ["unshare", "--map-root-user", "--mount", "--net"]
    os.execvp("unshare", [*unshare, str(interpreter), "-u", *sys.argv, "--isolated"])


def enable_loopback():
    siocsifflags = 0x8914
    iff_up = 1
    with socket.socket() as control:
        fcntl.ioctl(control, siocsifflags, struct.pack("16sH22x", b"lo", iff_up))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("check", choices=CHECKS)
    parser.add_argument("tidelog", help="the program; a release build for the full size")
    parser.add_argument("--scale", type=float, default=1, help="factor for all sizes, from 0.05 to 10 (default: 1)")
    parser.add_argument("--store", choices=["minio", "directory"], default="minio")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not 0.05 <= options.scale <= 10:
        parser.error("--scale must be from 0.05 to 10")
    options.minio = install_minio() if options.store == "minio" else None
    if not options.isolated:
        isolate(options)
    enable_loopback()
    CHECKS[options.check](options)
    print(f"{options.check}: ok")


if __name__ == "__main__":
    main()
