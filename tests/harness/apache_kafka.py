"""Installs Apache Kafka, and runs its broker, its tools, and programs that use its clients."""

from pathlib import Path

from .cluster import Cluster
from .commands import run, until
from .installs import ROOT, installed, jars
from .ports import free_port, listens

KAFKA = "4.4.0"
# The version of Connect. Maven does not find its file connectors and MirrorMaker in the one above.
CONNECT = "4.1.2"
LOGGER = "org.slf4j:slf4j-simple:1.7.36"


def java(main: str, *artifacts: str) -> list[str]:
    """Returns the command for a main class of Kafka, such as `tools.TopicCommand`, with further Maven artifacts."""
    if main.startswith("connect."):
        version = CONNECT
        names = "connect-runtime", "connect-file", "connect-mirror"
    else:
        version = KAFKA
        names = "kafka-tools", "kafka_2.13", "kafka-streams"
    own = (f"org.apache.kafka:{name}:{version}" for name in names)
    path = [jars(f"java-{version}", *own, LOGGER), *(jars(it.split(":")[1], it) for it in artifacts)]
    main = main if main.startswith("kafka.") else f"org.apache.kafka.{main}"
    return ["java", "-Xmx1g", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", ":".join(path), main]


def compiled(main: str, class_path: str = "", sources: Path = ROOT / "tests/interop/kafka") -> list[str]:
    """Returns the command for a Java program in `sources`. The default class path is Kafka's."""
    *command, own, _ = java("")
    class_path = class_path or own
    source = f"{main}.java"
    folder = installed(main, {source: (sources / source).read_text()}, ["javac", "-proc:none", "-cp", class_path, source])
    return [*command, f"{folder}:{class_path}", main]


def start_kafka(cluster: Cluster, *configs: str) -> str:
    """Starts a broker of Apache Kafka that ends with the cluster, and returns its address. Configs are KEY=VALUE."""
    port = free_port()
    address = f"127.0.0.1:{port}"
    controller = f"127.0.0.1:{port + 1}"
    (file := cluster.home / "kafka.properties").write_text(
        f"process.roles=broker,controller\nnode.id=1\ncontroller.quorum.bootstrap.servers={controller}\n"
        f"listeners=PLAINTEXT://{address},CONTROLLER://{controller}\ncontroller.listener.names=CONTROLLER\n"
        f"log.dirs={cluster.home}/kafka\noffsets.topic.replication.factor=1\ngroup.initial.rebalance.delay.ms=0\n"
        "log.segment.delete.delay.ms=0\nshare.coordinator.state.topic.replication.factor=1\n"
        "share.coordinator.state.topic.min.isr=1\n" + "".join(f"{config}\n" for config in configs)
    )
    run(*java("kafka.tools.StorageTool"), "format", "--standalone", "-t", "A" * 21 + "Q", "-c", file)
    cluster.start("kafka-output", *java("kafka.Kafka"), file)
    until("Kafka listens", lambda: listens(port))
    return address
