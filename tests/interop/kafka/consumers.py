"""Runs one group with the protocol of KIP-848 on three brokers: consumers.py TIDELOG

Its members are Java, confluent-kafka, franz-go, and `tidelog consume`, which uses gRPC. They join one by one, each
broker is killed, and then members are stopped and killed. The group must read every record, and no partition with two
members.
"""

import sys
from collections import Counter
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from clients import CLIENTS
from harness.apache_kafka import java
from harness.cluster import Cluster
from harness.commands import run, until

PARTITIONS = 12

with Cluster(sys.argv[1], 3) as cluster:
    members, sent = {}, []

    def described(field):
        exists = cluster.succeeds("group", "describe", "t")
        return [it[field] for it in cluster.objects("partition", "group", "describe", "t")] if exists else []

    def owners():
        return described("member")

    def check_balanced():
        """Waits for equal shares, and checks that each member reads exactly its share of new records."""
        share = PARTITIONS // len(members)
        shares = [share] * len(members)
        until("the group is balanced", lambda: list(Counter(filter(None, owners())).values()) == shares)
        new = set(range(len(sent), len(sent) + PARTITIONS))
        for number in sorted(new):
            cluster.tidelog("produce", "t", "-p", number % PARTITIONS, input=f"{number}\n")
        sent.extend(new)

        def read():
            return [new & {int(line) for line in cluster.lines(name)} for name in members]

        until("the new records are read", lambda: set().union(*read()) == new)
        assert [len(it) for it in read()] == shares, read()

    cluster.tidelog("topic", "create", "t", "-p", PARTITIONS, "-r", 3)
    for name in ("java", "confluent-kafka", "franz-go"):
        driver = "env", "DRIVER_PROTOCOL=consumer", *CLIENTS[name][0]()
        members[name] = cluster.start(name, *driver, "consume", cluster.bootstrap, "t")
        check_balanced()
    members["grpc"] = cluster.start("grpc", *cluster.command("consume", "t", "--group", "t"))
    check_balanced()

    tool = *java("tools.consumer.group.ConsumerGroupCommand"), "--bootstrap-server", cluster.bootstrap
    assert run(*tool, "--list", "--type", "consumer").split() == ["GROUP", "TYPE", "t", "Consumer"]
    assert run(*tool, "--describe", "--group", "t", "--state").split()[-3:] == ["uniform", "Stable", "4"]

    before = owners()
    for broker in cluster.ports:
        cluster.kill(broker)
        check_balanced()
        cluster.serve(broker)
        cluster.wait_until_healthy()
    assert owners() == before, "a new coordinator has moved partitions"
    members.pop("grpc").terminate()
    check_balanced()
    # Its partitions move when its session has expired, after 45 s.
    members.pop("java").kill()
    check_balanced()
    until("the group has committed", lambda: set(described("lag")) == {0})
    assert all(member.poll() is None for member in members.values()), "a member has exited"
    read = [int(line) for name in ("java", "confluent-kafka", "franz-go", "grpc") for line in cluster.lines(name)]
    print(f"{len(sent)} records, none lost, {len(read) - len(sent)} read twice")
