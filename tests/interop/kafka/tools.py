"""Runs Kafka's tools, Connect, Debezium, Streams and kcat against brokers: tools.py TIDELOG [CHECK...]"""

import glob
import json
import os
import shutil
import sys
import tempfile
import urllib.request
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from clients import CLIENTS
from harness.apache_kafka import java
from harness.cluster import Cluster, ClusterWithLogins
from harness.commands import run, until
from harness.parts import Skipped, each
from harness.ports import free_port

HERE = Path(__file__).resolve().parent
LINES = "".join(f"line {number} {'text ' * (number % 50)}\n" for number in range(2000))


def kcat(*arguments, **options):
    if not shutil.which("kcat"):
        raise Skipped("kcat is not installed")
    return run("kcat", *arguments, **options)


def with_kcat():
    with Cluster(sys.argv[1]) as cluster:
        for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
            cluster.tidelog("topic", "create", codec, "-p", 1)
            kcat("-b", cluster.bootstrap, "-P", "-t", codec, "-z", codec, "-H", "h=1", input=LINES)
            assert kcat("-b", cluster.bootstrap, "-C", "-t", codec, "-e", "-q") == LINES
            assert cluster.tidelog("consume", codec, "-o", ":end") == LINES
        assert len(json.loads(kcat("-b", cluster.bootstrap, "-L", "-J"))["brokers"]) == 3
        assert kcat("-b", cluster.bootstrap, "-G", "g", "-o", "beginning", "-e", "-q", "zstd") == LINES
        assert "offset 0" in kcat("-b", cluster.bootstrap, "-Q", "-t", "zstd:0:1")


def console():
    with Cluster(sys.argv[1]) as cluster:

        def tool(name, line, **options):
            return run(*java(f"tools.{name}"), "--bootstrap-server", cluster.bootstrap, *line.split(), **options)

        def groups(line):
            return tool("consumer.group.ConsumerGroupCommand", line)

        tool("TopicCommand", "--create --topic t --partitions 1 --replication-factor 3 --config retention.ms=-1")
        tool("ConsoleProducer", "--topic t --compression-codec snappy", input=LINES)
        assert tool("consumer.ConsoleConsumer", "--topic t --group g --from-beginning --max-messages 2000") == LINES
        tool("TopicCommand", "--alter --topic t --partitions 2")
        run(
            *java("tools.ConfigCommand"),
            "--bootstrap-server",
            cluster.bootstrap,
            "--topic",
            "t",
            "--alter",
            "--add-config",
            "max.message.bytes=2000000",
        )
        described = tool("TopicCommand", "--describe --topic t")
        assert all(part in described for part in ["PartitionCount: 2", "retention.ms=-1", "bytes=2000000"]), described
        assert tool("GetOffsetShell", "--topic t").split() == ["t:0:2000", "t:1:0"]
        assert groups("--list").split() == ["g"] and "2000" in groups("--describe --group g")
        groups("--reset-offsets --group g --topic t:0 --to-offset 1999 --execute")
        assert cluster.tidelog("consume", "t", "--group", "g", "-n", 1).startswith("line 1999")
        groups("--delete --group g")
        tool("TopicCommand", "--delete --topic t")
        assert "t" not in tool("TopicCommand", "--list").split()


def administration():
    """ACLs, reassignments and log directories."""
    with Cluster(sys.argv[1]) as cluster:

        def tool(name, line):
            return run(*java(f"tools.{name}"), "--bootstrap-server", cluster.bootstrap, *line.split())

        cluster.tidelog("user", "create", "ana", "--no-password")
        rules = "--allow-principal User:ana --consumer --topic team- --group team- --resource-pattern-type prefixed"
        tool("AclCommand", f"--add {rules}")
        assert "topic:team-*" in cluster.tidelog("acl", "list")
        assert "principal=User:ana, host=*, operation=READ" in tool("AclCommand", "--list")
        tool("AclCommand", f"--remove --force {rules}")
        assert "team-" not in cluster.tidelog("acl", "list")

        tool("TopicCommand", "--create --topic t --replica-assignment 2:1")
        cluster.tidelog("produce", "t", input=LINES)
        (plan := cluster.home / "plan").write_text(
            json.dumps({"version": 1, "partitions": [{"topic": "t", "partition": 0, "replicas": [3, 2]}]})
        )
        reassign = "reassign.ReassignPartitionsCommand", f"--reassignment-json-file {plan}"
        tool(reassign[0], f"{reassign[1]} --execute")
        verify = reassign[0], f"{reassign[1]} --verify --preserve-throttles"
        until("the partition has moved", lambda: "t-0 is completed" in tool(*verify))
        described = json.loads(tool("LogDirsCommand", "--describe --topic-list t --broker-list 3").splitlines()[-1])
        assert described["brokers"][0]["logDirs"][0]["partitions"][0]["size"] > 0, described


def users_and_leaders():
    """Credentials, quotas and the election of preferred leaders."""
    with Cluster(sys.argv[1]) as cluster:

        def tool(name, line):
            return run(*java(name), "--bootstrap-server", cluster.bootstrap, *line.split())

        def configs(line):
            return tool("tools.ConfigCommand", f"--user ana {line}")

        configs("--alter --add-config SCRAM-SHA-256=[iterations=8192,password=a-password-for-ana]")
        configs("--alter --add-config producer_byte_rate=1048576")
        described = configs("--describe")
        assert "SCRAM-SHA-256=iterations=8192" in described and "producer_byte_rate=1048576" in described, described
        configs("--alter --delete-config producer_byte_rate")
        configs("--alter --delete-config SCRAM-SHA-256")
        assert "ana" not in cluster.tidelog("user", "list")

        tool("tools.TopicCommand", "--create --topic t --replica-assignment 2:1:3")
        cluster.tidelog("cluster", "transfer-leader", "t/0", 3)
        elected = tool("tools.LeaderElectionCommand", "--election-type preferred --all-topic-partitions")
        assert "Successfully completed" in elected and "t-0" in elected, elected
        assert "Leader: 2" in tool("tools.TopicCommand", "--describe --topic t")


def properties(path, settings):
    path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return path


def connect_worker(cluster, converter, *libraries, **more):
    """Returns the command of a distributed worker, and a function that tries to create a connector."""
    rest = f"http://127.0.0.1:{free_port()}"
    settings = {
        "bootstrap.servers": cluster.bootstrap,
        "group.id": "connect",
        "listeners": rest,
        "plugin.discovery": "service_load",
        "offset.storage.partitions": 2,
        "scheduled.rebalance.max.delay.ms": 0,
        **{f"{part}.converter": f"org.apache.kafka.connect.{converter}" for part in ("key", "value")},
        **{f"{part}.converter.schemas.enable": "false" for part in ("key", "value")},
        **{f"{kind}.storage.topic": f"connect-{kind}" for kind in ("config", "offset", "status")},
        **{key.replace("_", "."): value for key, value in more.items()},
    }

    def put(name, connector):
        request = urllib.request.Request(f"{rest}/connectors/{name}/config", json.dumps(connector).encode())
        request.method = "PUT"
        request.add_header("content-type", "application/json")
        try:
            return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)
        except OSError:
            return None

    return [*java("connect.cli.ConnectDistributed", *libraries), properties(cluster.home / "worker", settings)], put


def connect():
    """A distributed worker copies a file through a topic, and continues after a restart."""
    with Cluster(sys.argv[1]) as cluster:
        worker, put_connector = connect_worker(cluster, "storage.StringConverter")

        def put(kind, settings):
            file = {"connector.class": f"FileStream{kind}", "file": str(cluster.home / kind)}
            return put_connector(kind, file | settings)

        cluster.tidelog("topic", "create", "t", "-p", 1)
        for rounds in (1, 2):
            with open(cluster.home / "Source", "a") as source:
                source.write(LINES)
            started = cluster.start("worker-output", *worker)
            until("the connectors exist", lambda: put("Source", {"topic": "t"}) and put("Sink", {"topics": "t"}))
            until("the file is copied", lambda: cluster.lines("Sink") == (LINES * rounds).splitlines())
            started.terminate()
            started.wait(60)


def debezium():
    """All changes of a table in PostgreSQL arrive in order, while a broker is killed and the worker restarts."""
    found = [shutil.which("initdb"), *glob.glob("/usr/lib/postgresql/*/bin/initdb")]
    if not (initdb := next(filter(None, found), None)):
        raise Skipped("PostgreSQL is not installed")
    # PostgreSQL refuses to run as root.
    account, port = {"user": "nobody", "cwd": "/"} if os.getuid() == 0 else {}, free_port()
    with tempfile.TemporaryDirectory() as folder, Cluster(sys.argv[1]) as cluster:
        worker, put = connect_worker(
            cluster, "json.JsonConverter", "io.debezium:debezium-connector-postgres:3.4.1.Final"
        )
        shutil.chown(folder, account.get("user", os.getuid()))
        run(initdb, "--username", "test", "--no-sync", folder, **account)
        control = [Path(initdb).resolve().with_name("pg_ctl"), "-D", folder, "-l", f"{folder}/log"]
        run(*control, "-o", f"-h 127.0.0.1 -p {port} -k {folder} -c wal_level=logical", "start", **account)

        def sql(statement):
            return run("psql", "-h", "127.0.0.1", "-p", port, "-U", "test", "-Atc", statement, "postgres").strip()

        def changes():
            if "db.public.t" not in cluster.tidelog("topic", "list"):
                return []
            values = map(json.loads, cluster.tidelog("consume", "db.public.t", "-o", ":end").splitlines())
            # A source connector delivers at least once.
            return list(dict.fromkeys(value["after"]["id"] for value in values))

        database = {"hostname": "127.0.0.1", "port": port, "user": "test", "dbname": "postgres"}
        connector = {
            "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
            "plugin.name": "pgoutput",
            "topic.prefix": "db",
            "topic.creation.default.partitions": 1,
            "topic.creation.default.replication.factor": 3,
            **{f"database.{key}": value for key, value in database.items()},
        }
        try:
            sql("create table t (id int primary key); insert into t select generate_series(1, 1000)")
            for last in (5000, 10_000):
                started = cluster.start("worker-output", *worker)
                until("the connector exists", lambda: put("db", connector))
                until("it streams", lambda: sql("select active from pg_replication_slots") == "t" and changes())
                sql(f"insert into t select generate_series((select max(id) + 1 from t), {last})")
                cluster.kill(last // 5000)
                until("all changes arrive", lambda: changes() == list(range(1, last + 1)))
                cluster.serve(last // 5000)
                cluster.wait_until_healthy()
                started.terminate()
                started.wait(90)
        finally:
            run(*control, "-m", "immediate", "stop", **account)


def streams():
    """A word count, which needs a repartition topic and a compacted changelog."""
    with Cluster(sys.argv[1]) as cluster:
        for topic in ("text", "counts"):
            cluster.tidelog("topic", "create", topic, "-p", 2)
        cluster.tidelog("produce", "text", input=LINES)
        cluster.start("streams", *java("")[:-1], HERE / "WordCount.java", cluster.bootstrap, cluster.home / "state")
        expected = f"text={LINES.count('text')}"
        until(
            "all words are counted",
            lambda: expected in cluster.tidelog("consume", "counts", "-o", ":end", "-f", "%k=%v\n"),
        )


def transactions():
    """kafka-transactions.sh shows a committed and an open transaction, and ends the open one."""
    with Cluster(sys.argv[1]) as cluster:

        def tool(line):
            text = run(*java("tools.TransactionsCommand"), "--bootstrap-server", cluster.bootstrap, *line.split())
            heading, *rows = [row.split() for row in text.splitlines()] or [[]]
            return [dict(zip(heading, row)) for row in rows]

        def stored(*flags):
            return len(cluster.tidelog("consume", "t", "-o", ":end", *flags).split())

        cluster.tidelog("topic", "create", "t", "-p", 1)
        cluster.start("open", *CLIENTS["confluent-kafka"][0](), "hold", cluster.bootstrap, "t")
        until("a transaction is open", lambda: stored("--read-uncommitted") == 1)
        load = "--topic t --num-records 5 --record-size 1 --throughput -1 --transactional-id done --producer-props"
        run(*java("tools.ProducerPerformance"), *load.split(), f"bootstrap.servers={cluster.bootstrap}")
        states = {it["TransactionalId"]: it["TransactionState"] for it in tool("list")}
        assert states == {"held": "Ongoing", "done": "CompleteCommit"}, states
        (held,) = tool("describe --transactional-id held")
        assert (held["TransactionTimeoutMs"], held["TopicPartitions"]) == ("900000", "t-0"), held
        producers = tool("describe-producers --topic t --partition 0")
        starts = {it["ProducerId"]: it["CurrentTransactionStartOffset"] for it in producers}
        assert starts.pop(held["ProducerId"]) == "0" and list(starts.values()) == ["None"], producers
        # With this timeout the tool suspects the open transaction, and then finds it at its coordinator.
        assert tool("find-hanging --topic t --max-transaction-timeout 0") == []
        assert stored() == 0
        tool("forceTerminateTransaction --transactionalId held")
        until("the committed records are visible", lambda: stored() == 5)


def logins():
    """Every mechanism of SASL, over TLS."""
    with ClusterWithLogins(sys.argv[1], tls="required") as cluster:
        home = cluster.home
        address = cluster.bootstrap
        cluster.tidelog("topic", "create", "t")
        token = cluster.tidelog("token", "create").strip()
        for mechanism, password in [
            ("SCRAM-SHA-256", cluster.PASSWORD),
            ("SCRAM-SHA-512", cluster.PASSWORD),
            ("PLAIN", cluster.PASSWORD),
            ("PLAIN", token),
        ]:
            module = "plain.Plain" if mechanism == "PLAIN" else "scram.Scram"
            login = (
                f'org.apache.kafka.common.security.{module}LoginModule required username="admin" password="{password}";'
            )
            settings = {"security.protocol": "SASL_SSL", "sasl.mechanism": mechanism}
            own = {"sasl.jaas.config": login, "ssl.truststore.type": "PEM", "ssl.truststore.location": home / "ca.pem"}
            run(
                *java("tools.ConsoleProducer"),
                "--bootstrap-server",
                address,
                "--topic",
                "t",
                "--producer.config",
                properties(home / "java", settings | own),
                input="java\n",
            )
            own = {"sasl.username": "admin", "sasl.password": password, "ssl.ca.location": home / "ca.pem"}
            kcat("-b", address, "-F", properties(home / "kcat", settings | own), "-P", "-t", "t", input="kcat\n")
        assert cluster.tidelog("consume", "t", "-o", ":end") == "java\nkcat\n" * 4


CHECKS = {"kcat": with_kcat} | {
    check.__name__: check
    for check in (console, administration, users_and_leaders, connect, debezium, streams, transactions, logins)
}
if __name__ == "__main__":
    each(CHECKS, sys.argv[2:])
