//! The counts of a queue without members, in commands, the console and metrics.

use tidelog_testkit::poll;

use crate::broker::Broker;
use crate::dev_cluster::DevCluster;
use crate::http::{get, text};

fn metric(broker: &Broker, name: &str) -> Option<u64> {
    let (_, page) = get(&broker.http_address, "/metrics", "localhost");
    page.lines().find_map(|line| line.strip_prefix("tidelog_queue_")?.strip_prefix(name)?.trim().parse().ok())
}

/// Waits until commands and metrics show these numbers of ready, delayed and unread records.
#[track_caller]
fn counts(broker: &Broker, expected: [u64; 3]) {
    poll(&format!("the counts are {expected:?}"), || {
        let queue = broker.json("queue list", "queue").remove(0);
        let listed = ["ready", "delayed", "unread"].map(|field| queue[field].as_u64());
        let measured = ["available", "delayed", "unread"]
            .map(|state| metric(broker, &format!("records{{queue=\"emails\",state=\"{state}\"}}")));
        ([listed, measured] == [expected.map(Some); 2]).then_some(())
    });
}

#[test]
fn only_records_that_a_member_would_receive_count_as_ready() {
    let broker = Broker::with_queue("alert_after_ms=1000", "--binding mail.# -c unsettled_max=10");
    broker.produce("orders -k mail.a", "due\n".repeat(3));
    counts(&broker, [3, 0, 0]);
    let tomorrow_ms = (std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 86_400) * 1000;
    broker.produce("orders -k sms.a", "other\n".repeat(500));
    broker.produce(&format!("orders -k mail.a -H tidelog-deliver-at:{tomorrow_ms}"), "later\n".repeat(20));
    counts(&broker, [3, 20, 0]);
    broker.produce("orders -k mail.a", "due\n".repeat(7));
    counts(&broker, [10, 20, 0]);

    // The queue reads no further, but its metrics must follow the log and the clock.
    broker.produce("orders -k sms.a", "other\n".repeat(321));
    counts(&broker, [10, 20, 321]);
    let age = || metric(&broker, "oldest_seconds{queue=\"emails\"}");
    let before = age();
    poll("the oldest record ages", || (age() > before).then_some(()));
    let page = text(&get(&broker.http_address, "/queues/emails", "localhost").1).replace([' ', '\n'], "");
    assert!(page.contains("Ready10Unread321"), "{page}");
    assert_eq!(broker.column("group list", "queue", "lag"), [351]);

    broker.done("queue delete emails --yes");
    poll("the metrics of the queue are gone", || age().is_none().then_some(()));
}

/// Regression test: the sums left out the partitions without a leader, and the queue still showed as active.
#[test]
fn counts_are_unknown_while_a_partition_has_no_leader() {
    let cluster = DevCluster::up(3);
    cluster.done("topic create orders -p 3 -r 1");
    cluster.wait_until_healthy();
    cluster.done("queue create emails --topic orders");
    cluster.produce("orders -p 0", "mail\n");
    cluster.done("dev kill 3");
    let described = poll("a partition is missing", || {
        let run = cluster.run("queue describe emails --output json");
        run.objects_of("queue").pop().filter(|queue| queue["missing_partitions"][0].is_u64())
    });
    let missing = &described["missing_partitions"][0];
    assert!(cluster.run("queue describe emails").stdout.contains(&format!("left out below: {missing}\n")));
    let listed = cluster.run("queue list --output json");
    for queue in [&described, &listed.objects_of("queue")[0]] {
        assert!(queue["state"] == "unknown" && queue["ready"].is_null(), "{queue}");
    }
    assert!(listed.stderr.contains("some counts are unknown"), "{listed:?}");
    assert_eq!(cluster.run("group list --kind queue --output json").objects_of("queue")[0]["lag_known"], false);
    cluster.refuses("queue seek emails --to end --dry-run", "run: tidelog cluster health");
}
