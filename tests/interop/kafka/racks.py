"""Checks reads from a follower in the consumer's rack: racks.py TIDELOG [java|confluent-kafka|franz-go]...

A consumer must get all partitions from the broker in its rack, carry on while that broker is killed, and return to it.
It must also carry on when the replicas leave its rack.
"""

import sys
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from clients import CLIENTS, STEP
from harness.cluster import Cluster
from harness.commands import until
from harness.parts import each

NEAR = 3


class ClusterInRacks(Cluster):
    def serve(self, broker):
        self.configure(rack=f"rack-{broker}")
        super().serve(broker)

    def fetched_elsewhere(self):
        """Counts the records that consumers have got from the other racks."""
        others = self.ports.keys() - {NEAR}
        return sum(int(self.metrics(broker).get('fetch_records_total{topic="t"}', 0)) for broker in others)


def check(client):
    driver = CLIENTS[client][0]()
    with ClusterInRacks(sys.argv[1], 3, kafka_follower_reads="true") as cluster:

        def numbers(file):
            return set(map(int, cluster.lines(file)))

        def reads_from_its_rack():
            """Waits until further records are consumed, and checks where they came from."""
            before = cluster.fetched_elsewhere()
            count = len(numbers("acknowledged")) + STEP
            until("the producer makes progress", lambda: len(numbers("acknowledged")) >= count)
            acknowledged = numbers("acknowledged")
            until("the consumer has all records", lambda: acknowledged <= numbers("consumed"))
            return cluster.fetched_elsewhere() == before

        cluster.tidelog("topic", "create", "t", "-p", 3)
        cluster.start("acknowledged", *driver, "produce", cluster.bootstrap, "t")
        cluster.start("consumed", "env", f"DRIVER_RACK=rack-{NEAR}", *driver, "consume", cluster.bootstrap, "t")
        until("the consumer reads from its rack", reads_from_its_rack)
        cluster.kill(NEAR)
        assert not reads_from_its_rack(), "the metric has missed the reads from the leaders"
        cluster.serve(NEAR)
        until("the consumer returns to its rack", reads_from_its_rack)
        for partition in range(3):
            cluster.tidelog("cluster", "reassign", f"t/{partition}", "1,2")
        assert not reads_from_its_rack(), "a broker serves records without a replica"
        errors = [line for line in cluster.lines("consumed.log") if line.startswith("application error")]
        assert not errors, errors[0]
        return f"{len(numbers('consumed'))} records, {cluster.fetched_elsewhere()} of them from other racks"


if __name__ == "__main__":
    each({client: partial(check, client) for client in ("java", "confluent-kafka", "franz-go")}, sys.argv[2:])
