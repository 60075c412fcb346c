//! Forced recoveries of partitions that have lost their majority.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::process::Stdio;

use serde_json::json;
use tidelog_client::{Client, Offset, OffsetCommit};
use tidelog_testkit::{Process, poll};

use super::{RECORDS, check, dir_of, eventually};
use crate::broker::Broker;
use crate::dev_cluster::DevCluster;

/// Regression: the recovery asked only the targets of the move, and chose one that had hardly begun to copy.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_recovery_during_a_move_chooses_the_complete_replica_that_is_leaving() {
    let cluster = DevCluster::up_with(3, "reassignment_rate_bytes=1024");
    cluster.done("topic create t -p 1 -r 2");
    cluster.done("cluster reassign t/0 2,1");
    // The first entries of a move are not throttled, so the batches must be small.
    let lines: String = (0..3 * RECORDS).map(|number| format!("{number:0>500}\n")).collect();
    cluster.produce("t -z none --batch-bytes 16KiB", lines);
    // A leader promotes a learner that has reached a recent end of its log. After a restart, it knows no earlier end.
    cluster.done("dev restart 2");
    eventually(&cluster, "cluster transfer-leader t/0 2");
    let _moving = cluster.spawn("cluster reassign t/0 2,3");
    poll("the move begins", || (cluster.json("topic describe t", "partition")[0]["replicas"][1] == 3).then_some(()));
    cluster.done("dev kill 2");
    eventually(&cluster, "topic alter t -c retention_ms=none");

    let planned = eventually(&cluster, "cluster recover t/0 --dry-run");
    let moves = cluster.json("topic describe t", "move");
    let recovered = cluster.run("cluster recover t/0 --accept-loss");
    assert!(recovered.stdout.contains("continues with the replica of broker 1"), "{recovered:?}");
    check(&cluster, 3 * RECORDS);
    for shown in [planned, recovered.stderr] {
        let candidates = ["broker 1 (leaving) ends at offset 12000", "broker 2 does not answer", "broker 3 ends at"];
        assert!(candidates.iter().all(|candidate| shown.contains(candidate)), "{shown}");
    }
    assert_eq!(moves[0]["leaving"][0], 1);
}

/// Regression: the removal waited without a word, and the recovery named no way on.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn commands_name_the_partitions_that_a_lost_broker_blocks() {
    let cluster = DevCluster::up(3);
    cluster.done("topic create t -p 1 -r 1");
    cluster.done("cluster reassign t/0 3");
    cluster.done("dev kill 3");
    eventually(&cluster, "topic alter t -c retention_ms=none");
    cluster.refuses("cluster recover --all --accept-loss", "no replica of t/0 answers");

    let notes = cluster.home.path().join("notes");
    let mut removal =
        Process::spawn(cluster.command("cluster remove 3").stderr(File::create(&notes).unwrap()).stdout(Stdio::null()));
    let is_noted = || fs::read_to_string(&notes).unwrap().contains("t/0 cannot move without a leader").then_some(());
    poll("the command names the obstacle", is_noted);
    cluster.recover("--all");
    assert_eq!(removal.wait(), 0);
}

/// Regression: only the run that recovered a partition checked its groups, so no repetition could move one.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_group_is_moved_back_although_its_partition_needs_no_recovery() {
    let broker = Broker::start();
    broker.done("topic create t -p 1");
    broker.produce("t", "one\ntwo\n");
    broker.done("group seek behind --topics t --to 1");
    // Commands refuse an offset beyond the end, so the client stores what an earlier recovery would have left.
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let admin = Client::connect(broker.address.as_str()).await.unwrap().admin();
        let valid = OffsetCommit { topic: "t".to_owned(), partition: 0, offset: Offset::ZERO, metadata: String::new() };
        let mut offsets = admin.check_offsets(&[valid], &BTreeMap::new()).await.unwrap();
        offsets[0].commit.offset = Offset::new(3);
        admin.commit_checked_offsets("ahead", &offsets).await.unwrap();
    });

    assert_eq!(broker.json("cluster recover --all --dry-run", "group_rewound").len(), 0);
    let moved = broker.json("cluster recover --all --accept-loss", "group_rewound");
    assert_eq!(
        moved,
        [json!({ "type": "group_rewound", "group": "ahead", "topic": "t", "partition": 0, "offset": 2 })]
    );
    broker.produce("t", "three\n");
    assert_eq!(broker.done("consume t --group ahead -n 1"), "three\n");
    assert_eq!(broker.done("consume t --group behind -n 1"), "two\n");
}

/// Regression: the recovered partition issued offsets and dead-letter numbers again. A group skipped the new records,
/// their dead letters passed for duplicates, and a redrive took them for the originals of the old letters.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn records_that_follow_a_recovery_are_not_taken_for_the_lost_ones() {
    let cluster = DevCluster::up(5);
    cluster.done("topic create t -p 1 -r 3");
    cluster.done("queue create q --topic t");
    cluster.done("group seek g --topics t --to start");
    let coordinators = cluster.json("topic describe __coordinator", "partition").len();
    let spared = (0..coordinators).map(|number| format!("__coordinator/{number}")).chain(["q.dlq/0".to_owned()]);
    for partition in spared {
        eventually(&cluster, &format!("cluster reassign {partition} 1,2,3"));
    }
    eventually(&cluster, "cluster reassign t/0 3,4,5");
    let reject = |value: &str| {
        eventually(&cluster, &format!("produce t --value {value}"));
        assert_eq!(cluster.run("queue consume q -n 1 --exec 'exit 65'").code, 0);
        let is_dead = || cluster.run("queue dlq q -f %v").stdout.contains(value).then_some(());
        poll("the dead letter is written", is_dead);
    };
    reject("kept");
    // The leader has the state of the queue, with its producer of dead letters.
    eventually(&cluster, "cluster transfer-leader t/0 3");
    cluster.done("dev kill 3");
    reject("lost");
    eventually(&cluster, "group seek g --topics t --to end");
    cluster.done("dev kill 4");
    cluster.done("dev kill 5");
    cluster.done("dev restart 3");

    let recovered = eventually(&cluster, "cluster recover --all --accept-loss");
    assert!(recovered.contains("group g has read lost records, and resumes t/0 at offset 1"), "{recovered}");
    reject("new");
    assert_eq!(cluster.done("consume t --group g -n 1"), "new\n");
    assert_eq!(cluster.run("queue dlq q redrive").code, 0);
    let redriven = cluster.done("queue consume q --idle-timeout 30 -n 3");
    assert_eq!(redriven.lines().collect::<BTreeSet<_>>(), BTreeSet::from(["kept", "lost", "new"]));
}

/// Regression: the queue's start lay beyond the new end, and each new leader began at the end that it found.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn an_unused_queue_skips_no_record_of_a_partition_that_starts_again() {
    let cluster = DevCluster::up(3);
    cluster.done("topic create t -p 1 -r 1");
    cluster.done("cluster reassign t/0 3");
    cluster.produce("t", "lost\n".repeat(10));
    cluster.done("queue create q --topic t");
    cluster.done("dev kill 3");
    eventually(&cluster, "cluster replace 3");
    fs::remove_dir_all(dir_of(&cluster, 3)).unwrap();
    cluster.done("dev restart 3");
    cluster.wait_until_healthy();
    eventually(&cluster, "queue records q");

    cluster.done("produce t --value new");
    cluster.done("dev restart 3");
    assert_eq!(cluster.done("queue consume q -n 1 --idle-timeout 30"), "new\n");
}

/// Regression: the queue began at the end that its task found, up to a second after the partition had reopened.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn an_unused_queue_delivers_the_first_records_after_a_recovery() {
    const PARTITIONS: usize = 6;
    let cluster = DevCluster::up(5);
    cluster.done(&format!("topic create t -p {PARTITIONS} -r 3"));
    for partition in 0..PARTITIONS {
        eventually(&cluster, &format!("cluster reassign t/{partition} 3,4,5"));
    }
    cluster.done("dev kill 3");
    for partition in 0..PARTITIONS {
        eventually(&cluster, &format!("produce t -p {partition} --value lost"));
    }
    eventually(&cluster, "queue create q --topic t --dead-letter-topic none");
    cluster.done("dev kill 4");
    cluster.done("dev kill 5");
    cluster.done("dev restart 3");

    let mut producers = Vec::new();
    for partition in 0..PARTITIONS {
        producers.push(cluster.spawn(&format!("produce t -p {partition} --value new")));
    }
    eventually(&cluster, "cluster recover --all --accept-loss");
    for mut producer in producers {
        assert_eq!(producer.wait(), 0);
    }
    let delivered = cluster.done(&format!("queue consume q -n {PARTITIONS} --idle-timeout 30"));
    assert_eq!(delivered, "new\n".repeat(PARTITIONS));
}
