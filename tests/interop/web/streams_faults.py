"""`streams.py faults`. The seed fixes the rooms and the faults, but not their timing.

At the end, two brokers pause for `--outage` seconds, so that writes time out.
"""

import json
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from itertools import count, zip_longest
from random import Random

from harness.commands import until
from harness.faults import Driver, inject, kill, pause, restart, transfer
from streams_clients import Stream, StreamCluster, call, wait

FAULTS = [kill, restart, pause, transfer]
PARTITIONS = {"chat": 4, "jobs": 2}
ROOMS = [f"room-{number:02}" for number in range(100)]
REFUSED, UNKNOWN = (429, 503), (0, 504)


def faults(options):
    """Compares streams, writes and jobs with the log after faults of three brokers. Each fault occurs at least once."""
    with StreamCluster(options.tidelog, 3) as cluster:
        for topic, partitions in PARTITIONS.items():
            cluster.tidelog("topic", "create", topic, "-p", partitions)
        cluster.tidelog("queue", "create", "jobs", "-t", "jobs", "--lock", "3s", "--attempts", "none", "--backoff=1s")
        driver = Rooms(cluster, options)
        load = driver.load
        streams = driver.streams
        try:
            load.start(driver.random)
            inject(driver, FAULTS, count=len(FAULTS), seconds=options.seconds)
            if options.outage:
                freeze(cluster, driver.random.sample(list(cluster.ports), 2), options.outage)
                load.progress()
            load.drain()
        finally:
            load.is_writing = load.is_working = False
        logs = {topic: consume(cluster, topic) for topic in PARTITIONS}
        load.check(logs)
        catch_up(streams, logs["chat"])
        for stream in streams:
            expected = [record for record in logs["chat"] if stream.wants(record[2])]
            # The sort is stable, so it keeps the order of arrival within a partition.
            for got, stored in zip_longest(sorted(stream.records, key=lambda record: record[0]), expected):
                assert got == stored, f"{stream} got {got} where the log has {stored}"
        events = sum((stream.events for stream in streams), Counter())
        print(f"{len(streams)} streams match the log of {len(logs['chat'])} records; {len(load.accepted)} jobs done")
        print(f"events: {dict(events)}\nanswers: {dict(sorted(load.answers.items()))}")


class Rooms(Driver):
    """A load, and streams that follow its rooms."""

    def __init__(self, cluster, options):
        super().__init__(cluster, seed=options.seed)
        self.load = Load(list(cluster.ports.values()))
        self.streams = []
        for number in range(options.streams):
            keys = self.random.sample(ROOMS, self.random.randint(1, 3))
            rooms = {"keys": keys} if number % 9 else {"prefix": keys[0][:-1]}
            drops = self.random.choice([0, 0, 0.05])
            self.streams.append(Stream(f"{options.seed}-{number}", number % 4 == 0, self.load.ports, rooms, drops))
        cluster.follow(self.streams)

    def progress(self):
        self.load.progress()
        catch_up(self.streams, list(self.load.stored["chat"]))

    def outage(self, fault):
        time.sleep(self.random.uniform(0, 4) if fault == "kill" else self.random.uniform(1, 6))

    def topics(self, fault):
        return list(PARTITIONS)


def freeze(cluster, brokers, seconds):
    for broker in brokers:
        cluster.pause(broker)
    time.sleep(seconds)
    for broker in brokers:
        cluster.resume(broker)


def catch_up(streams, records):
    latest = {record[2]: record for record in sorted(records)}
    wait(streams, "catch up", lambda it: {latest[key] for key in latest if it.wants(key)} <= set(it.records))


def consume(cluster, topic):
    lines = cluster.tidelog("consume", topic, "-o", ":end", "-f", "%p %o %k %v\n").splitlines()
    return sorted((int(partition), int(offset), key, value) for partition, offset, key, value in map(str.split, lines))


class Load:
    """Writers and a queue worker. Each value is unique, and is sent once."""

    def __init__(self, ports):
        self.ports, self.is_writing, self.is_working, self.writers, self.worker = ports, True, True, [], None
        self.stored, self.refused, self.accepted = defaultdict(list), set(), {}
        self.answers, self.lock = Counter(), threading.Lock()

    def start(self, random):
        pool = ThreadPoolExecutor(7)
        # Each broker has its own writers, so that a paused broker does not stop the load.
        for port in self.ports:
            self.writers += [pool.submit(self.write, Random(random.random()), port, topic) for topic in PARTITIONS]
        self.worker = pool.submit(self.work, Random(random.random()))

    def post(self, verb, *request, allowed=()):
        status, body = call(*request)
        assert status in (200, *REFUSED, *UNKNOWN, *allowed), f"{request}: {status} {body}"
        with self.lock:
            self.answers[f"{verb} {status or 'unanswered'}"] += 1
        return status, [json.loads(line) for line in body.splitlines()]

    def write(self, random, port, topic):
        path = "/v1/topics/chat/records" if topic == "chat" else "/v1/queues/jobs/tasks"
        values = (f"{topic}-{port}-{number}" for number in count())
        while self.is_writing:
            is_bulk = topic == "chat" and random.random() < 0.2
            records = [(random.choice(ROOMS), next(values)) for _ in range(5 if is_bulk else 1)]
            if is_bulk:
                lines = "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in records)
                status, results = self.post("bulk", port, path, lines, {"Content-Type": "application/x-ndjson"})
            else:
                status, results = self.post(topic, port, f"{path}?key={records[0][0]}", records[0][1])
            if status in REFUSED:
                self.refused.update(value for _, value in records)
            if status != 200:
                results = results and results[0].get("results") or [{}] * len(records)
            for record, result in zip(records, results, strict=True):
                if status == 200 or "offset" in result:
                    self.stored[topic].append((result["partition"], result["offset"], *record))
            time.sleep(0.05 if topic == "chat" else 0.25)

    def work(self, random):
        while self.is_working:
            status, jobs = self.post("receive", random.choice(self.ports), "/v1/queues/jobs/receive?wait=1s&max=5", "")
            for job in jobs if status == 200 else []:
                assert job["task"] not in self.accepted, f"delivered after it was accepted: {job}"
                path, result, status = f"/v1/receipts/{job['receipt']}/accept", f"result-{random.random()}", 0
                while status not in (200, 409) and self.is_working:
                    time.sleep(0.01)
                    status, _ = self.post("accept", random.choice(self.ports), path, result, allowed=[409])
                if status == 200:
                    self.accepted[job["task"]] = result
            time.sleep(0.02)

    def until(self, what, holds):
        threads = *self.writers, self.worker
        until(what, lambda: any(thread.result() for thread in threads if thread.done()) or holds(), 60)

    def progress(self):
        records, jobs = len(self.stored["chat"]), len(self.accepted)
        self.until("records are stored", lambda: len(self.stored["chat"]) > records + 50)
        self.until("jobs are accepted", lambda: len(self.accepted) > jobs)

    def drain(self):
        self.is_writing = False
        for writer in self.writers:
            writer.result()
        for task in (f"jobs/{partition}/{offset}" for partition, offset, *_ in self.stored["jobs"]):
            self.until(f"an accept of {task} gets 200", lambda task=task: task in self.accepted)
        self.is_working = False
        self.worker.result()

    def check(self, logs):
        for topic, log in logs.items():
            values = Counter(record[3] for record in log)
            assert not (lost := set(self.stored[topic]) - set(log)), f"not at their acknowledged offset: {lost}"
            assert not (twice := [it for it in values if values[it] > 1]), f"stored more than once: {twice}"
            assert not (refused := self.refused & set(values)), f"refused, but stored: {refused}"
        for task, result in self.accepted.items():
            found = json.loads(call(self.ports[0], f"/v1/tasks/{task}")[1])
            assert (found.get("state"), found.get("result")) == ("done", result), f"accepted with {result}: {found}"
