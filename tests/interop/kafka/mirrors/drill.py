"""Fails over to a standby under load, and returns: drill.py TIDELOG

The clusters `east` and `west` have three brokers each. The topic `orders` has a group, and a queue with retries, dead
letters and a schedule. All brokers of `east` are killed at once.
"""

import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[3]))
from harness.commands import until
from sites import Site, assert_equal, ends, report

TOPICS = "orders", "shipping.dlq"
KINDS = "group", "jobs"
TICK_SECONDS = 5
# Rejects the jobs that end with 7, and fails once for those with 3. Notes the position of each job that it settles.
WORKER = """
read -r job
case "$job:$TIDELOG_ATTEMPT:{phase}" in held:*:east | *3:1:*) exit 1 ;; esac
echo "$TIDELOG_PARTITION $TIDELOG_OFFSET" >> "$HOME/jobs-{phase}"
case $job in *7) exit 65 ;; esac
"""
# At most 20 records a second, for ten minutes.
LOAD = "for number in $(seq 12000); do echo $0-$number || exit; sleep 0.05; done"


class Record(NamedTuple):
    partition: int
    offset: int
    timestamp: str
    value: str
    tick_ms: str


class Clients:
    """A producer, a member of the group and a worker, in one phase of the drill."""

    def __init__(self, site, phase):
        self.site = site
        self.phase = phase
        member = site.command("consume", "orders", "--group", "billing", "-o", "start", "-f", "%p %o\n")
        worker = site.command("queue", "consume", "shipping", "-j", 8, "--exec", WORKER.format(phase=phase))
        self.consumers = [site.start(f"group-{phase}", *member), site.start(f"worker-{phase}", *worker)]
        self.load = site.start(f"load-{phase}", "sh", "-c", LOAD, phase, stdout=subprocess.PIPE)
        producer = site.command("produce", "orders", "--partitioner", "round-robin")
        self.producer = site.start(f"producer-{phase}", *producer, stdin=self.load.stdout)

    def handled(self, kind):
        """Returns the partitions and offsets that the `group` has read, or of the settled `jobs`."""
        return {tuple(map(int, line.split())) for line in self.site.lines(f"{kind}-{self.phase}")}

    def finish(self, before):
        """Stops once every record of the topic is handled, by these clients or by earlier ones."""
        until("the producer has written", lambda: f"{self.phase}-30" in values(self.site, "orders"))
        self.load.kill()
        assert self.producer.wait(60) == 0, "the producer has failed"
        wanted = positions(records(self.site, "orders"))
        for kind in KINDS:
            self.wait_for(kind, wanted - before[kind])
        for it in self.consumers:
            it.terminate()
            it.wait(60)

    def wait_for(self, kind, wanted):
        try:
            until(f"no record is left for the {kind}", lambda: wanted <= self.handled(kind), 60)
        except AssertionError as error:
            raise AssertionError(f"skipped: {sorted(wanted - self.handled(kind))[:20]}") from error


def records(site, topic):
    text = site.tidelog("consume", topic, "-o", ":end", "-f", "%p %o %T %v %h{tidelog-scheduled-at}\n")
    rows = (line.split(" ") for line in text.splitlines())
    return [Record(int(partition), int(offset), *rest) for partition, offset, *rest in rows]


def values(site, topic):
    return [it.value for it in records(site, topic)]


def positions(found):
    return {(it.partition, it.offset) for it in found}


def below(site, topic, promoted):
    return [it for it in records(site, topic) if it.offset < promoted[topic, it.partition]]


def resumes_at(site, mirror):
    return next((it["start_offsets"] for it in site.described(mirror, "queue") if it["queue"] == "shipping"), [])


def check_dead_letters_and_ticks(site):
    rejected = {it for it in values(site, "orders") if it.endswith("7")}
    until("each rejected job has a dead letter", lambda: set(values(site, "shipping.dlq")) == rejected, 60)
    count = values(site, "orders").count("tick")
    until("the schedule runs", lambda: values(site, "orders").count("tick") > count, 60)
    ticks = [int(it.tick_ms) for it in records(site, "orders") if it.value == "tick"]
    assert_equal("ticks", set(ticks), range(min(ticks), max(ticks) + 1, TICK_SECONDS * 1000))
    report(f"{len(rejected)} dead letters; {len(ticks)} ticks, {len(ticks) - len(set(ticks))} of them repeated")


def load_and_kill(east, west):
    east.tidelog("topic", "create", "orders", "-p", 3)
    east.tidelog("queue", "create", "shipping", "--topic", "orders", "--attempts", "none", "--backoff", "500ms")
    east.tidelog("queue", "schedule", "create", "shipping", "ticks", f"*/{TICK_SECONDS} * * * * *", "-v", "tick")
    clients = Clients(east, "east")
    west.tidelog("mirror", "create", "east")
    west.wait("east", "the resting queue has advanced", lambda: min(resumes_at(west, "east"), default=0) > 0)
    # This job keeps failing in `east`, while later ones succeed.
    east.tidelog("produce", "orders", "-p", 0, "-v", "held")
    (held,) = (it for it in records(east, "orders") if it.value == "held")
    west.wait("east", "the resting queue is at the held job", lambda: resumes_at(west, "east")[0] == held.offset)
    until("a later job is settled", lambda: (0, held.offset + 1) in clients.handled("jobs"))

    def has_group():
        groups = west.described("east", "group")
        return any(it["group"] == "billing" and it["exact"] + it["lowered"] == 3 for it in groups)

    west.wait("east", "the group is copied", has_group)
    west.wait("east", "ticks are copied", lambda: values(west, "orders").count("tick") >= 3)
    assert clients.producer.poll() is None, "the load has ended early"
    for broker in east.brokers.values():
        broker.kill()
    east.end_programs()
    report("east is killed")
    return clients


def fail_over(west, former):
    """Returns the promoted ends, and what the group and the queue have handled of the records in `west`."""
    copied = {topic: records(west, topic) for topic in TOPICS}
    promoted = ends(west.objects("partition", "mirror", "promote", "east", "--force"))
    described = [it for topic in TOPICS for it in west.partitions(topic)]
    assert_equal("printed partitions", list(promoted), [(it["topic"], it["partition"]) for it in described])
    for topic in TOPICS:
        assert copied[topic] and set(copied[topic]) <= set(below(west, topic, promoted)), f"{topic} has lost records"
    report(f"west is promoted at {promoted}")

    # Later offsets hold other records in `west`.
    mirrored = positions(below(west, "orders", promoted))
    before = {kind: former.handled(kind) & mirrored for kind in KINDS}
    clients = Clients(west, "west")
    clients.finish(before)
    for kind in KINDS:
        assert all(offset > 0 for _, offset in clients.handled(kind)), f"the {kind} began again at offset 0"
        report(f"{kind}: none skipped, {len(before[kind] & clients.handled(kind))} of {len(mirrored)} repeated")
    check_dead_letters_and_ticks(west)
    return promoted, {kind: before[kind] | clients.handled(kind) for kind in KINDS}


def go_back(east, west, promoted, before):
    for broker in east.ports:
        east.serve(broker)
    east.wait_until_healthy()
    for topic in TOPICS:
        assert_equal(f"{topic} below the printed ends", below(west, topic, promoted), below(east, topic, promoted))
    for topic in TOPICS:
        east.tidelog("topic", "delete", topic, "--yes")
    west.tidelog("mirror", "delete", "east")
    east.tidelog("mirror", "create", "west")
    west.tidelog("produce", "orders", "-v", "waiting-3", "-v", "waiting-7")
    written = {topic: records(west, topic) for topic in TOPICS}
    # The schedule keeps writing, so the idle time must fit between its ticks.
    returned = ends(east.objects("partition", "mirror", "promote", "west", "--idle", 1, "--timeout", 90))
    for topic in TOPICS:
        copy = below(east, topic, returned)
        assert set(written[topic]) <= set(copy), f"{topic} has lost records"
        assert_equal(f"{topic} after the return", copy, below(west, topic, returned))

    clients = Clients(east, "back")
    clients.finish(before)
    for kind in KINDS:
        assert_equal(f"repeats of the {kind} after a planned switch", before[kind] & clients.handled(kind), [])
    report("east is promoted: none skipped or repeated")
    check_dead_letters_and_ticks(east)


def main():
    with Site(sys.argv[1]) as east, Site(sys.argv[1]) as west:
        east.add_source("west", bootstrap=west.bootstrap)
        west.add_source("east", bootstrap=east.bootstrap)
        promoted, handled = fail_over(west, load_and_kill(east, west))
        go_back(east, west, promoted, handled)


if __name__ == "__main__":
    main()
