"""Three brokers of Apache Kafka with ACLs.

The mirror uses a listener with TLS and SCRAM. The brokers and the test's clients use a plain one, as a superuser.
"""

import signal
from contextlib import suppress

from confluent_kafka import KafkaException
from confluent_kafka.admin import AclBinding, AdminClient
from harness.apache_kafka import java
from harness.commands import run, until
from harness.ports import free_port
from sites import light

PASSWORD = "a-password-for-the-mirror"
# All that docs/migrate/mirrors.md asks for.
RIGHTS = [("TOPIC", "READ"), ("TOPIC", "DESCRIBE_CONFIGS"), ("GROUP", "DESCRIBE")]
SETTINGS = """
process.roles=broker,controller
controller.listener.names=CONTROLLER
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURED:SASL_SSL
sasl.enabled.mechanisms=SCRAM-SHA-512
listener.name.secured.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
ssl.keystore.type=PEM
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
auto.create.topics.enable=false
auto.leader.rebalance.enable=false
default.replication.factor=3
min.insync.replicas=2
offsets.topic.num.partitions=3
transaction.state.log.num.partitions=3
share.coordinator.state.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
log.cleaner.backoff.ms=2000
log.cleaner.dedupe.buffer.size=4194304
"""


class SecuredKafka:
    """The brokers end with `site`, which gets them as its source `kafka`."""

    def __init__(self, site):
        self.site = site
        self.brokers = {}
        self.ports = {node: free_port() for node in (1, 2, 3)}
        self.bootstrap = ",".join(f"127.0.0.1:{port}" for port in self.ports.values())
        secured = {node: f"127.0.0.1:{free_port()}" for node in self.ports}
        self.issue_certificate()
        for node, address in secured.items():
            self.format(node, address)
        for node in self.ports:
            self.serve(node)
        self.admin = AdminClient(settings(self.bootstrap))
        self.wait_until_healthy()
        rules = [AclBinding(kind, "*", "LITERAL", "User:mirror", "*", right, "ALLOW") for kind, right in RIGHTS]
        results(self.admin.create_acls(rules))
        (site.sources / "password").touch(0o600)
        (site.sources / "password").write_text(f"{PASSWORD}\n")
        login = {"user": "mirror", "password_file": "password"}
        site.add_source("kafka", bootstrap=",".join(secured.values()), tls_ca_file="ca.pem", **login)

    def issue_certificate(self):
        home = self.site.home
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        for arguments in (
            "-subj /CN=authority -keyout ca.key -out sources/ca.pem",
            "-subj /CN=kafka -keyout kafka.key -out kafka.crt -CA sources/ca.pem -CAkey ca.key"
            " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
        ):
            run(*f"{request} {arguments}".split(), cwd=home)
        (home / "kafka.pem").write_text((home / "kafka.key").read_text() + (home / "kafka.crt").read_text())

    def format(self, node, secured):
        home = self.site.home
        port = self.ports[node]
        voters = ",".join(f"{voter}@127.0.0.1:{first + 1}" for voter, first in self.ports.items())
        (file := home / f"kafka-{node}.properties").write_text(
            f"{SETTINGS}node.id={node}\ncontroller.quorum.voters={voters}\n"
            f"listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{port + 1},SECURED://{secured}\n"
            f"log.dirs={home}/kafka-{node}-logs\nssl.keystore.location={home}/kafka.pem\n"
        )
        user = f"SCRAM-SHA-512=[name=mirror,password={PASSWORD}]"
        run(*light(java("kafka.tools.StorageTool")), "format", "-t", "A" * 21 + "Q", "-c", file, "--add-scram", user)

    def serve(self, node):
        file = self.site.home / f"kafka-{node}.properties"
        self.brokers[node] = self.site.start(f"kafka-{node}", *light(java("kafka.Kafka")), file)

    def kill(self, node):
        self.brokers[node].kill()
        self.brokers[node].wait()

    def pause(self, node):
        self.brokers[node].send_signal(signal.SIGSTOP)

    def resume(self, node):
        self.brokers[node].send_signal(signal.SIGCONT)

    def leader(self, topic):
        return self.admin.list_topics(topic, timeout=60).topics[topic].partitions[0].leader

    def wait_until_healthy(self, topics=()):
        """Waits until `topics` exist, and all replicas are in sync."""

        def is_healthy():
            assert all(it.poll() is None for it in self.brokers.values()), "a broker of Kafka has exited"
            with suppress(KafkaException):
                found = self.admin.list_topics(timeout=10)
                in_sync = all(len(it.isrs) == 3 for topic in found.topics.values() for it in topic.partitions.values())
                return len(found.brokers) == 3 and in_sync and set(topics) <= set(found.topics)
            return False

        until("Kafka is healthy", is_healthy, 300)


def settings(bootstrap):
    """Returns settings of librdkafka, which would otherwise log each failed connection."""
    return {"bootstrap.servers": bootstrap, "log_level": 2, "reconnect.backoff.max.ms": 1000}


def results(futures):
    return [future.result() for future in futures.values()]
