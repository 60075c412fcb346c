"""Checks share groups with the clients and tools of others: share_groups.py TIDELOG [workers|tools]...

A worker reads the topic `jobs` in the group `workers`. It releases the jobs `release-N`, rejects the jobs `reject-N`,
and accepts all others. It prints `got JOB TIME` for each delivery, and `confirmed JOB TIME` once the broker has confirmed
the outcome. Times are in milliseconds.
"""

import sys
import time
from collections import defaultdict
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness.apache_kafka import compiled, java
from harness.cluster import Cluster
from harness.commands import run, until
from harness.installs import installed, python
from harness.parts import each

HERE = Path(__file__).resolve().parent
ATTEMPTS = 3
BACKOFF_MS = 600
DELAY_MS = 2000
NATIVE_WORKER = 'job=$(cat); echo "got $job $(date +%s%3N)"; case $job in release*) exit 1;; reject*) exit 65;; esac'


class Workers:
    """Three of Kafka's clients and a native worker on one queue."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.submitted = []
        files = {"main.go": (HERE / "share_worker.go").read_text(), "go.mod": "module worker\n"}
        build = ["go", "get", "github.com/twmb/franz-go@v1.22.6"], ["go", "mod", "tidy"], ["go", "build"]
        commands = {
            "java": [*compiled("ShareWorker"), cluster.bootstrap],
            "confluent-kafka": [python("confluent-kafka==2.17.0"), HERE / "share_worker.py", cluster.bootstrap],
            "franz-go": [installed("share-go", files, *build) / "worker", cluster.bootstrap],
            "native": cluster.command("queue", "consume", "workers", "--exec", NATIVE_WORKER),
        }
        self.programs = {name: cluster.start(name, *command) for name, command in commands.items()}

    def times(self, event, *names):
        """Returns the times of an event for each job, from the named workers or from all."""
        found = defaultdict(list)
        for name in names or self.programs:
            assert self.programs[name].poll() is None, f"{name} has ended"
            for kind, job, time_ms in map(str.split, self.cluster.lines(name)):
                if kind == event:
                    found[job].append(int(time_ms))
        return found

    def submit(self, kind, count, *flags):
        jobs = [f"{kind}-{len(self.submitted) + number}" for number in range(count)]
        for partition in range(3):
            self.cluster.tidelog("produce", "jobs", "-p", partition, *flags, input="\n".join(jobs[partition::3]))
        self.submitted += jobs
        return jobs

    def reach_all(self, kind):
        """Submits jobs until each worker has got one, and returns them."""
        jobs = set()

        def has_reached_all():
            jobs.update(self.submit(kind, 30))
            return all(jobs & self.times("got", name).keys() for name in self.programs)

        until(f"each worker has a job to {kind}", has_reached_all)
        return jobs

    def wait_until_settled(self):
        def is_settled():
            [queue] = self.cluster.objects("queue", "queue", "describe", "workers")
            return (queue["accepted"] or 0) + (queue["dead_letter_count"] or 0) == len(self.submitted)

        until("each job is accepted or a dead letter", is_settled)

    def dead_letters(self):
        return sorted(self.cluster.tidelog("queue", "dlq", "workers", "-f", "%v\n").split())


def check_outcomes(workers):
    accepted = workers.reach_all("accept")
    members = workers.cluster.objects("member", "queue", "describe", "workers")
    assert {"java", "confluent-kafka", "franz-go"} < {member["client_id"] for member in members}, members
    released = workers.reach_all("release")
    rejected = workers.reach_all("reject")
    due_ms = time.time_ns() // 1_000_000 + DELAY_MS
    delayed = workers.submit("delayed", 30, "-H", f"tidelog-deliver-at:{due_ms}")
    workers.wait_until_settled()
    got = workers.times("got")
    assert all(len(got[job]) == 1 for job in accepted | rejected), "a settled job was delivered again"
    assert all(min(got[job]) >= due_ms for job in delayed), "a delayed job came early"
    for job in released:
        times = sorted(got[job])
        assert len(times) == ATTEMPTS, (job, times)
        # Jitter shortens a backoff by up to half.
        assert all(times[it] - times[it - 1] >= BACKOFF_MS / 2 for it in range(1, ATTEMPTS)), (job, times)
    assert workers.dead_letters() == sorted(released | rejected)


def check_kills(workers):
    """Kills each broker under load, and so each leader and the coordinator."""
    dead_letters = workers.dead_letters()
    for broker in 1, 2, 3:
        workers.submit("accept", 300)
        workers.cluster.kill(broker)
        workers.reach_all("accept")
        workers.cluster.serve(broker)
        workers.cluster.wait_until_healthy()
    workers.wait_until_settled()
    got = workers.times("got")
    assert got.keys() == set(workers.submitted), "a job was accepted without a delivery"
    assert workers.dead_letters() == dead_letters, "a failover has used up the attempts of a job"
    confirmed = {job: times for job, times in workers.times("confirmed").items() if job.startswith("accept")}
    assert confirmed and all(len(times) == 1 for times in confirmed.values()), "a confirmed job has returned"
    native = workers.times("got", "native")
    assert all(max(native.get(job, [0])) <= times[0] for job, times in confirmed.items()), "a confirmed job has returned"
    repeated = sum(len(times) > 1 for job, times in got.items() if job.startswith("accept"))
    return f"{len(got)} jobs, {len(dead_letters)} dead letters, {repeated} repeated after three kills"


def check_workers():
    with Cluster(sys.argv[1]) as cluster:
        cluster.tidelog("topic", "create", "jobs", "-p", 3)
        policy = ["--attempts", ATTEMPTS, "--backoff", f"{BACKOFF_MS}ms", "--lock", "10s"]
        cluster.tidelog("queue", "create", "workers", "--topic", "jobs", *policy)
        workers = Workers(cluster)
        check_outcomes(workers)
        return check_kills(workers)


def check_tools():
    with Cluster(sys.argv[1]) as cluster:

        def command(main, *arguments):
            return [*java(main), "--bootstrap-server", cluster.bootstrap, *arguments]

        def groups(*arguments):
            return run(*command("tools.consumer.group.ShareGroupCommand", *arguments))

        def start_and_lag():
            head, *rows = map(str.split, groups("--describe", "--group", "g").strip().splitlines())
            return [sum(int(row[head.index(column)]) for row in rows) for column in ("START-OFFSET", "LAG")]

        cluster.tidelog("topic", "create", "t", "-p", 3)
        cluster.tidelog("produce", "t", input="a\nb\nc\n")
        configs = command("tools.ConfigCommand", "--group", "g")
        run(*configs, "--alter", "--add-config", "share.auto.offset.reset=earliest")
        assert "share.auto.offset.reset=earliest" in run(*configs, "--describe")
        consume = command("tools.consumer.ConsoleShareConsumer", "--topic", "t", "--group", "g")
        consumer = cluster.start("consumed", *consume)
        until("the records are consumed", lambda: sorted(cluster.lines("consumed")) == list("abc"))
        assert "t:0,1,2" in groups("--describe", "--group", "g", "--members")
        assert "Stable" in groups("--describe", "--group", "g", "--state")
        assert run(*command("tools.GroupsCommand", "--list")).split()[-3:] == ["g", "Share", "share"]
        consumer.terminate()
        consumer.wait(60)
        assert start_and_lag() == [3, 0]
        groups("--reset-offsets", "--group", "g", "--topic", "t", "--to-earliest", "--execute")
        assert start_and_lag() == [0, 3]
        groups("--delete-offsets", "--group", "g", "--topic", "t")
        assert not cluster.objects("queue", "queue", "list")
        assert groups("--list").split() == ["g"]
        groups("--delete", "--group", "g")
        assert groups("--list").split() == []


if __name__ == "__main__":
    each({"workers": check_workers, "tools": check_tools}, sys.argv[2:])
