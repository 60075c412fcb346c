"""Runs the test suites of Kafka clients against a broker: suites.py TIDELOG [SUITE...]

A suite fails if a test in `passing/SUITE.txt` does not pass. KAFKA_INTEROP_RECORD=1 adds new ones that pass. The
suites in Python need a clone of their repository, in the folder that KAFKA_INTEROP_SOURCES names. The lists pass with
dpkp/kafka-python at a3b3836ff3a4, and confluentinc/confluent-kafka-python at 8b1c7a613434.

With KAFKA_INTEROP_BROKER=kafka, the two suites of share groups run against Apache Kafka, and only report their misses.
Of `confluent-kafka-share`, both brokers miss six tests that need a schema registry, two that need kafka-configs.sh for
quotas of client IDs, and one that its authors skip. Tidelog also misses three by design: they expect uncommitted records,
a poll above max.poll.records, and offsets of commit markers. Kafka misses the cap of locks, which one poll exceeds.
"""

import json
import os
import re
import subprocess
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness.apache_kafka import java, start_kafka
from harness.cluster import Cluster
from harness.commands import until
from harness.installs import installed, python
from harness.parts import Skipped, each

HERE = Path(__file__).resolve().parent
# The tests of share consumers expect locks of a second. The rest lets Kafka run them on one broker.
KAFKA_CONFIGS = [
    "group.share.record.lock.duration.ms=1000",
    "group.share.min.record.lock.duration.ms=1000",
    "transaction.state.log.replication.factor=1",
    "transaction.state.log.min.isr=1",
]


def output(command, folder, **variables):
    environment = os.environ | {name: str(value) for name, value in variables.items()}
    return subprocess.run([str(word) for word in command], cwd=folder, env=environment, capture_output=True, text=True)


def pytest(repository, packages, files, **variables):
    folder = Path(os.environ.get("KAFKA_INTEROP_SOURCES", ".")) / repository.split("/")[1]
    if not folder.exists():
        raise Skipped(f"git clone https://github.com/{repository} {folder}")
    command = [
        python(*packages, "pytest", "pytest-timeout"),
        "-m",
        "pytest",
        "-v",
        "--timeout=60",
        "--timeout-method=signal",
        *files,
    ]
    text = output(command, folder, **variables).stdout
    print(text, file=open(os.environ.get("KAFKA_INTEROP_REPORT", os.devnull), "a"))
    return {name: state == "PASSED" for name, state in re.findall(r"^\S*/(\S+\.py::.+?) ([A-Z]{5,})\b", text, re.M)}


def kafka_python(cluster):
    # The other files start a Kafka of their own.
    files = [f"test/integration/test_{part}_integration.py" for part in ("admin", "consumer", "producer")]
    packages = ["pytest-mock", "py", "lz4", "xxhash", "zstandard", "python-snappy"]
    variables = {"KAFKA_URI": f"kafka://{cluster.bootstrap}", "KAFKA_VERSION": "3.9.0", "KAFKA_ROOT": cluster.home}
    return pytest("dpkp/kafka-python", packages, files, **variables)


def confluent_kafka(cluster, parts=("admin", "consumer", "producer"), **variables):
    # The other folders need a schema registry, or are a suite of their own.
    files = [f"tests/integration/{part}" for part in parts]
    # This test downloads and starts a Kafka of its own.
    files.append("--ignore=tests/integration/admin/test_describe_operations.py")
    packages = ["trivup", "confluent-kafka[avro,json,protobuf,schemaregistry]==2.17.0", "pytest-asyncio"]
    return pytest("confluentinc/confluent-kafka-python", packages, files, BROKERS=cluster.bootstrap, **variables)


def franz_go(cluster, pattern="^Test"):
    package = "github.com/twmb/franz-go/pkg/kgo"
    build = ["go", "get", "-t", f"{package}@v1.22.3"], ["go", "test", "-c", package]
    folder, results = installed("kgo", {"go.mod": "module suite\n"}, *build), {}
    variables = {"KGO_SEEDS": cluster.bootstrap, "KGO_TEST_RF": 1, "KGO_TEST_RECORDS": 20000}
    # One process for each test, because a test that hangs ends its process.
    for name in output(["./kgo.test", "-test.list", pattern], folder, **variables).stdout.split():
        text = output(["./kgo.test", "-test.v", "-test.timeout=90s", f"-test.run=^{name}$"], folder, **variables).stdout
        results[name] = f"--- PASS: {name} " in text
        print(text[-3000:] * (not results[name]), file=open(os.environ.get("KAFKA_INTEROP_REPORT", os.devnull), "a"))
    return results


def verifiable(cluster):
    """The clients of Kafka's system tests, while a broker is killed. They report events, which are judged here."""

    def events(files, name):
        return [event for file in files for event in map(json.loads, cluster.lines(file)) if event["name"] == name]

    def positions(files, name):
        return {(event["partition"], event["offset"], event["value"]) for event in events(files, name)}

    def committed():
        commits = (it for event in events("ab", "offsets_committed") if event["success"] for it in event["offsets"])
        return sum(dict(sorted((it["partition"], it["offset"]) for it in commits)).values())

    cluster.tidelog("topic", "create", "t", "-p", 3)
    where = ["--bootstrap-server", cluster.bootstrap, "--topic", "t"]
    for name in "ab":
        cluster.start(name, *java("tools.VerifiableConsumer"), *where, "--group-id", "g", "--verbose")
    until(
        "both consumers have partitions",
        lambda: events("a", "partitions_assigned") and events("b", "partitions_assigned"),
    )
    load = ["--max-messages", 10000, "--throughput", 500, "--acks", -1]
    producer = cluster.start("p", *java("tools.VerifiableProducer"), *where, *load)
    until("records are consumed", lambda: len(events("ab", "record_data")) > 1000)
    cluster.kill(1)
    producer.wait(120)
    lines = cluster.tidelog("consume", "t", "-o", ":end", "-f", "%p %o %v\n").splitlines()
    stored = {(int(partition), int(offset), value) for partition, offset, value in map(str.split, lines)}
    with suppress(AssertionError):
        until("all offsets are committed", lambda: committed() == len(stored))
    acknowledged = positions("p", "producer_send_success")
    return {
        "VerifiableProducer: acknowledgements continue after the kill": len(acknowledged) > 5000,
        "VerifiableProducer: each acknowledged record is at its offset": acknowledged <= stored,
        "VerifiableProducer: no record is stored twice": len({value for *_, value in stored}) == len(lines),
        "VerifiableConsumer: the group reads exactly the stored records": positions("ab", "record_data") == stored,
        "VerifiableConsumer: the group commits the end of each partition": committed() == len(stored),
    }


def check(name, suite):
    brokers = 3 if suite is verifiable else 1
    is_share = name.endswith("-share")
    is_kafka = is_share and os.environ.get("KAFKA_INTEROP_BROKER") == "kafka"
    configs = {"kafka_share_lock_ms": 1000} if is_share else {"num_partitions": 4}
    with Cluster(sys.argv[1], brokers, auto_create_topics="true", **configs) as cluster:
        if is_kafka:
            cluster.bootstrap = start_kafka(cluster, *KAFKA_CONFIGS)
        results = suite(cluster)
    file, passed = HERE / f"passing/{name}.txt", {test for test, has_passed in results.items() if has_passed}
    summary = f"{len(passed)} of {len(results)} pass"
    if is_share:
        summary += "".join(f"\n  missed: {test}" for test in sorted(results.keys() - passed))
    if is_kafka:
        return summary
    known = set(file.read_text().splitlines()) if file.exists() else set()
    if os.environ.get("KAFKA_INTEROP_RECORD"):
        file.write_text("".join(f"{test}\n" for test in sorted(known | passed)))
    assert known <= passed, f"these tests no longer pass: {sorted(known - passed)}"
    return summary


SUITES = {
    "kafka-python": kafka_python,
    "confluent-kafka": confluent_kafka,
    "confluent-kafka-848": partial(confluent_kafka, parts=["consumer"], TEST_CONSUMER_GROUP_PROTOCOL="consumer"),
    "confluent-kafka-share": partial(confluent_kafka, parts=["share_consumer"]),
    "franz-go": franz_go,
    "franz-go-share": partial(franz_go, pattern="^TestShareGroup"),
    "verifiable": verifiable,
}
each({name: partial(check, name, suite) for name, suite in SUITES.items()}, sys.argv[2:])
