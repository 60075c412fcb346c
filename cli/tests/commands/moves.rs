//! Reassigning partitions and replacing a lost disk. `prove` does both under load.

use std::time::{Duration, Instant};
use std::{env, fs, thread};

use serde_json::{Value, json};
use tidelog_testkit::{pass, poll};

use crate::broker::Broker;
use crate::dev_cluster::DevCluster;

/// The size of the partition that moves, in MiB. `just moves` uses a larger one.
const MOVED_MIB: u64 = 32;

/// The default rate limit of a move, in MiB per second.
const DEFAULT_RATE_MIB: u64 = 16;

const PARTITIONS: u32 = 6;

/// A partition move must still complete if a broker is killed during the move.
#[test]
#[ignore = "takes long; `just long` runs it"]
fn a_large_partition_moves_at_the_limited_rate_while_brokers_are_killed() {
    let mib = env::var("TIDELOG_MOVED_MIB").map_or(MOVED_MIB, |text| text.parse().unwrap());
    let cluster = DevCluster::up_on_default_ports();
    cluster.done("topic create big -p 1 -c segment_bytes=67108864");
    let file = cluster.home.path().join("values");
    let line = format!("{}\n", "0123456789abcdef".repeat(1024));
    fs::write(&file, line.repeat(64 * 16)).unwrap();
    for _ in 0..mib.div_ceil(16) {
        cluster.done(&format!("produce big -z none {}", file.display()));
    }
    cluster.done("dev up -n 4");
    let begun = Instant::now();
    cluster.done("cluster reassign big/0 4,2,3");
    let taken = begun.elapsed();
    eprintln!("{mib} MiB moved in {taken:?}");
    let least = Duration::from_secs(mib / DEFAULT_RATE_MIB);
    assert!(taken > least.mul_f64(0.8), "{taken:?} is too fast for {mib} MiB");

    // Move the partition three more times, and kill a different participant each time: first the source broker, then
    // the target broker, then a broker that keeps its replica.
    for (moment, victim, to) in [(0.15, 4, "1,2,3"), (0.35, 4, "4,2,3"), (0.55, 2, "1,2,3")] {
        thread::scope(|scope| {
            let moving = scope.spawn(|| cluster.done(&format!("cluster reassign big/0 {to}")));
            pass(least.mul_f64(moment).min(Duration::from_secs(20)));
            cluster.done(&format!("dev kill {victim}"));
            cluster.done(&format!("dev restart {victim}"));
            let moved = moving.join().unwrap();
            assert!(moved.contains("was moved to brokers"), "{moved}");
        });
    }
    cluster.wait_until_healthy();
    let partition = &cluster.json("topic describe big", "partition")[0];
    assert_eq!(partition["high_watermark"].as_u64(), Some(mib.div_ceil(16) * 64 * 16));
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn partitions_move_and_a_lost_disk_is_replaced() {
    let cluster = DevCluster::up_on_default_ports();
    cluster.done(&format!("topic create t -p {PARTITIONS}"));
    let mut written = String::new();
    let mut write = |step: &str| {
        let line = format!("after {step}\n");
        for partition in 0..PARTITIONS {
            cluster.produce(&format!("t --partition {partition}"), &line);
        }
        written.push_str(&line);
    };
    write("the start");
    let restart = |broker: u32| {
        cluster.done(&format!("dev kill {broker}"));
        cluster.done(&format!("dev restart {broker}"));
    };
    // The fourth broker joins through a broker that no longer leads the metadata group.
    restart(1);
    cluster.done("dev up -n 4");

    // Move all replicas from broker 1, which leads some partitions, to the new broker.
    for partition in 0..PARTITIONS {
        let moved = cluster.done(&format!("cluster reassign t/{partition} 4,2,3"));
        assert!(moved.contains("was moved to brokers 4, 2, 3"), "{moved}");
        if partition == PARTITIONS / 2 {
            restart(4);
        }
    }
    write("the moves");
    cluster.wait_until_healthy();
    cluster.done("cluster rebalance");
    let brokers = cluster.json("dev status", "broker");
    let held: Vec<u64> = brokers.iter().map(|broker| broker["replicas"].as_u64().unwrap()).collect();
    assert_eq!(held.iter().sum::<u64>(), 3 * u64::from(PARTITIONS));
    assert!(held.iter().all(|held| (4..=5).contains(held)), "{held:?}");

    cluster.done("dev kill 2");
    fs::remove_dir_all(cluster.data_dir().join("broker-2")).unwrap();
    assert_eq!(cluster.run("dev restart 2").code, 1);
    let log = fs::read_to_string(cluster.data_dir().join("broker-2.log")).unwrap();
    assert!(log.contains("tidelog cluster replace 2"), "{log}");
    write("the loss of a disk");
    cluster.done("cluster replace 2");
    cluster.done("dev restart 2");
    cluster.wait_until_healthy();

    // The replaced broker counts towards the quorum again, so the cluster can tolerate losing another broker.
    cluster.done("dev kill 3");
    write("the end of another broker");
    cluster.done("dev restart 3");
    cluster.wait_until_healthy();

    // The cluster restores the third replica of a coordinator partition by itself, so an assignment of two replicas
    // does not last. The command must return instead of waiting for that assignment forever.
    cluster.done("consume t --group readers -o start -n 1");
    let undone = cluster.run("cluster reassign __coordinator/0 2,4");
    assert!(undone.code == 0 || undone.stderr.contains("another change moved __coordinator/0 to"), "{undone:?}");

    // A removed broker cannot join again.
    cluster.refuses("cluster add 9", "--node-id 9");
    cluster.done("cluster add 1");
    let removed = cluster.done("cluster remove 3");
    assert!(removed.contains("broker 3 was removed from the cluster"), "{removed}");
    write("the removal of a broker");
    let members = cluster.json("cluster members", "member");
    let members: Vec<u64> = members.iter().map(|member| member["broker"].as_u64().unwrap()).collect();
    assert_eq!(members, [1, 2, 4]);
    cluster.done("dev kill 3");
    assert_eq!(cluster.run("dev restart 3").code, 1, "a removed broker does not start");
    cluster.refuses("cluster remove 2", "the cluster has 2 brokers");
    for partition in 0..PARTITIONS {
        assert_eq!(cluster.done(&format!("consume t -p {partition} -o start:end")), written);
    }
}

/// Regression test: a rebalance counted only replicas, so a broker with empty partitions got no data.
#[test]
fn rebalance_evens_out_the_bytes_of_brokers_with_equally_many_replicas() {
    let cluster = DevCluster::up(3);
    cluster.done("topic create t -p 6 --replication-factor 1");
    let leaders = || -> Vec<u64> {
        let partitions = cluster.json("topic describe t", "partition");
        partitions.iter().map(|partition| partition["leader"].as_u64().unwrap()).collect()
    };
    let large: Vec<usize> = (0..).zip(leaders()).filter(|(_, leader)| *leader != 1).map(|(number, _)| number).collect();
    for partition in &large {
        cluster.produce(&format!("t --partition {partition}"), format!("{}\n", "x".repeat(100_000)).repeat(20));
    }
    cluster.done("cluster rebalance");
    cluster.wait_until_healthy();
    let leaders = leaders();
    let on_first: Vec<bool> = (0..6).filter(|number| leaders[*number] == 1).map(|it| large.contains(&it)).collect();
    assert!(on_first == [true, false] || on_first == [false, true], "{leaders:?}, large: {large:?}");
}

/// Returns the brokers of each partition of a topic.
fn replicas(cluster: &DevCluster, topic: &str) -> Vec<Vec<Value>> {
    let partitions = cluster.run(&format!("topic describe {topic} --output json")).objects_of("partition");
    partitions.iter().map(|partition| partition["replicas"].as_array().unwrap().clone()).collect()
}

#[test]
fn a_topic_keeps_its_records_while_its_replication_factor_changes() {
    let cluster = DevCluster::up(3);
    cluster.done("topic create t -p 2 -r 1");
    cluster.produce("t --partition 0", "kept\n");
    let counts = || replicas(&cluster, "t").iter().map(Vec::len).collect::<Vec<_>>();
    cluster.refuses("topic alter t -r 4", "the cluster has 3 brokers");
    cluster.refuses("topic alter t -r 0", "must be at least 1");
    cluster.wait_until_healthy();
    assert_eq!(cluster.done("topic alter t --replication-factor 3"), "topic t has 3 replicas of each partition\n");
    assert!(cluster.done("topic alter t -r 2 --dry-run").contains("loses 2 replicas"));
    assert_eq!(counts(), [3, 3]);

    assert_eq!(cluster.json("topic alter t -r 2", "altered")[0]["replication_factor"], 2);
    cluster.done("topic add-partitions t 3");
    poll("the new partition has the new factor", || (counts() == [2, 2, 2]).then_some(()));
    assert_eq!(cluster.done("consume t -p 0 -o start:end"), "kept\n");
}

#[test]
fn self_healing_rebuilds_lost_replicas_and_reports_those_that_it_cannot() {
    let cluster = DevCluster::up_with(4, "alert_after_ms=1000");
    cluster.done("topic create t -p 1 -r 3");
    cluster.done("topic create single -p 1 -r 1");
    cluster.done("cluster reassign t/0 1,2,4");
    cluster.done("cluster reassign single/0 4");
    cluster.produce("t", "kept\n");
    // The machine's own disk may be nearly full.
    cluster.done("cluster config set heal_after_ms=1s heal_disk_percent=none");
    cluster.done("dev kill 4");

    poll("broker 3 takes the replica", || (json!(replicas(&cluster, "t")) == json!([[1, 2, 3]])).then_some(()));
    poll("the alert fires", || cluster.run("alert list").stdout.contains("single/0 cannot heal").then_some(()));
    let alone = cluster.run("cluster reassign t/0 3");
    assert_eq!(alone.code, 0, "{alone:?}");
    assert_eq!(cluster.run("consume t -o start:end").stdout, "kept\n");
}

#[test]
fn self_healing_configs_are_validated_and_listed() {
    let broker = Broker::start();
    broker.done("topic create t");
    let delay = || {
        let configs = broker.json("cluster config list", "config");
        configs.iter().find(|config| config["key"] == "heal_after_ms").unwrap()["value"].clone()
    };
    broker.refuses("cluster config set heal_after_ms=1h heal_moves_max=0", "from 1 to 1000");
    broker.refuses("cluster config set heal=on", "heal_after_ms");
    broker.done("cluster config set heal_after_ms=1h --dry-run");
    assert_eq!(delay(), "none");
    broker.done("cluster config set heal_after_ms=15m");
    assert_eq!(delay(), "900000");
    broker.done("cluster config reset heal_after_ms");
    assert_eq!(delay(), "none");
}
