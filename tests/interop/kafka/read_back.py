"""Sends the same admin calls to Kafka and to Tidelog, and compares what they read back: read_back.py TIDELOG

`ReadBack.java` has the calls. The check fails at a difference that is not listed here, and at a listed one that is gone.
"""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness.apache_kafka import compiled, start_kafka
from harness.cluster import Cluster
from harness.commands import run
from harness.parts import each

UNENFORCED = "refused, because a limit that is stored but not enforced would protect nothing"
NO_LOGIN = "refused, because no caller can have this principal, so a rule that denies would not apply"

# The reason for each case in which Tidelog differs.
DIFFERENCES = {
    "topic cleanup.policy=": "refused, because each of Tidelog's policies would remove records that Kafka keeps",
    "topic message.format.version=2.8": "accepted, because Kafka 3 has this config",
    "topic min.cleanable.dirty.ratio=0.0001": "read back as written, where Kafka prints 1.0E-4",
    "default max.message.bytes": "1 MiB; Kafka adds the 12 bytes of a batch's offset and length",
    "default flush.ms": "0, because every acknowledged record is synced",
    "default min.insync.replicas": "the same value, which Kafka lists as a dynamic default of its brokers",
    "group share.isolation.level=read_uncommitted": "refused, because queues never deliver aborted records",
    "group consumer.session.timeout.ms=50000": "refused, because all groups have the same timeout",
    "broker log.retention.ms=1000000": "refused, because only `tidelog cluster config set` changes defaults",
    "ACL User:absent 127.0.0.1 ALLOW READ TOPIC LITERAL local": "refused, because rules ignore the caller's address",
    "ACL User:svc/host * ALLOW READ TOPIC LITERAL orders": NO_LOGIN,
    "ACL Group:shop * ALLOW READ TOPIC LITERAL orders": NO_LOGIN,
    "quota user early request_percentage": UNENFORCED,
    "quota client-id shop producer_byte_rate": UNENFORCED,
    "quota ip 127.0.0.2 connection_creation_rate": UNENFORCED,
    "feature metadata.version": "that of Kafka 4.0, so that tools which predate 4.4 know it",
    "feature share.version": "1, because brokers announce only the share groups of KIP-932",
}


def read_back(address):
    return dict(line.split("\t") for line in run(*compiled("ReadBack"), address).splitlines())


def compare():
    with Cluster(sys.argv[1], 1) as cluster:
        authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"
        address = start_kafka(cluster, authorizer, "super.users=User:ANONYMOUS", "offsets.topic.num.partitions=1")
        own, kafka = read_back(cluster.bootstrap), read_back(address)
    assert own.keys() == kafka.keys()
    different = {case for case in kafka if own[case] != kafka[case]}
    for case in sorted(different):
        print(f"{case}\n  Kafka: {kafka[case]}\n  Tidelog: {own[case]}\n  {DIFFERENCES.get(case, 'NO REASON')}")
    assert different == DIFFERENCES.keys(), f"not as listed: {sorted(different ^ DIFFERENCES.keys())}"
    return f"{len(kafka) - len(different)} of {len(kafka)} cases are equal"


if __name__ == "__main__":
    each({"read-back": compare}, sys.argv[2:])
