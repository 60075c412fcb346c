"""Runs Kafka clients against three brokers, and kills each broker meanwhile: clients.py TIDELOG [CLIENT...]

Each client has a driver with two commands. `produce BOOTSTRAP TOPIC` sends the numbers from 0 until it is killed, each
to the partition `number % 3`, and prints those that are acknowledged. `consume BOOTSTRAP TOPIC` prints what it reads as
a member of the group TOPIC. Errors that reach a driver go to its log, for rolling.py. DRIVER_PAUSE_MS is the time
between two records, and DRIVER_SESSION_MS the session timeout. With DRIVER_PROTOCOL=consumer, Java, confluent-kafka and
franz-go use the group protocol of KIP-848. DRIVER_RACK is the `client.rack` of those three.
"""

import sys
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness.apache_kafka import compiled
from harness.cluster import Cluster
from harness.commands import until
from harness.installs import installed, python
from harness.parts import each

HERE = Path(__file__).resolve().parent
# The number of records between two faults.
STEP = 300


def in_python(*packages):
    return [python(*packages), "-u", HERE / "driver.py", packages[0].split("=")[0]]


def in_go(client):
    modules = ["github.com/twmb/franz-go@v1.22.6", "github.com/IBM/sarama@latest"]
    files = {"main.go": (HERE / "go/main.go").read_text(), "go.mod": "module driver\n"}
    return [installed("go", files, ["go", "get", *modules], ["go", "mod", "tidy"], ["go", "build"]) / "driver", client]


def in_node():
    files = {"package.json": "{}", "driver.js": (HERE / "driver.js").read_text()}
    return ["node", installed("kafkajs", files, ["npm", "install", "kafkajs@2.2.4"]) / "driver.js"]


# The driver of each client, and whether its producer is idempotent. They use all codecs among them.
CLIENTS = {
    "kafka-python": (lambda: in_python("kafka-python==3.0.13", "lz4==4.4.5"), True),
    "confluent-kafka": (lambda: in_python("confluent-kafka==2.17.0"), True),
    "aiokafka": (lambda: in_python("aiokafka==0.15.0"), True),
    "kafkajs": (in_node, False),
    "franz-go": (lambda: in_go("franz-go"), True),
    "sarama": (lambda: in_go("sarama"), False),
    "java": (lambda: compiled("Driver"), True),
}


def check_stored(cluster, topic, acknowledged, is_idempotent):
    repeated = 0
    for partition in range(3):
        stored = [int(line) for line in cluster.tidelog("consume", topic, "-p", partition, "-o", ":end").split()]
        assert {number for number in acknowledged if number % 3 == partition} <= set(stored), "records are lost"
        assert not is_idempotent or stored == sorted(set(stored)), "records are repeated or out of order"
        repeated += len(stored) - len(set(stored))
    return f"{len(acknowledged)} acknowledged, none lost, {repeated} stored twice"


def check(topic, driver, is_idempotent):
    driver = driver()
    with Cluster(sys.argv[1]) as cluster:

        def numbers(*files):
            return [int(line) for file in files for line in cluster.lines(file)]

        def progress():
            goal = len(numbers("acknowledged")) + STEP
            until("records are acknowledged", lambda: len(numbers("acknowledged")) >= goal)

        def wait_until_consumed(*files):
            wanted = set(numbers("acknowledged"))
            until("all acknowledged records are consumed", lambda: wanted <= set(numbers(*files)))

        def has_no_lag():
            return [it["lag"] for it in cluster.objects("partition", "group", "describe", topic)] == [0, 0, 0]

        cluster.tidelog("topic", "create", topic, "-p", 3, "-r", 3)
        members = [cluster.start(name, *driver, "consume", cluster.bootstrap, topic) for name in "ab"]
        producer = cluster.start("acknowledged", *driver, "produce", cluster.bootstrap, topic)
        until("both members read", lambda: numbers("a") and numbers("b"))
        # This kills the leader of each partition, and the group's coordinator.
        for broker in (1, 2, 3):
            cluster.kill(broker)
            progress()
            cluster.serve(broker)
            cluster.wait_until_healthy(60)
        members[0].kill()
        progress()
        producer.kill()
        wait_until_consumed("a", "b")
        until("the group has committed", lambda: has_no_lag())

        summary = check_stored(cluster, topic, set(numbers("acknowledged")), is_idempotent)
        # The client also reads what the other protocol has written.
        cluster.tidelog("produce", topic, "-z", "gzip", input="-1\n" * 100)
        until("a record of gRPC is consumed", lambda: -1 in numbers("b"))
        return summary


if __name__ == "__main__":
    each({name: partial(check, name, *client) for name, client in CLIENTS.items()}, sys.argv[2:])
