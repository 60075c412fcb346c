//! Moves whose partition loses its majority.

use std::fs::{self, File};

use tidelog_testkit::{Process, poll};

use super::{RECORDS, check, eventually};
use crate::dev_cluster::DevCluster;

/// Regression: the recovery asked only the targets of the move, and chose one that had hardly begun to copy.
#[test]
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
fn commands_name_the_partitions_that_a_lost_broker_blocks() {
    let cluster = DevCluster::up(3);
    cluster.done("topic create t -p 1 -r 1");
    cluster.done("cluster reassign t/0 3");
    cluster.done("dev kill 3");
    eventually(&cluster, "topic alter t -c retention_ms=none");
    cluster.refuses("cluster recover --all --accept-loss", "no replica of t/0 answers");

    let notes = cluster.home.path().join("notes");
    let mut removal = Process::spawn(cluster.command("cluster remove 3").stderr(File::create(&notes).unwrap()));
    let is_noted = || fs::read_to_string(&notes).unwrap().contains("t/0 cannot move without a leader").then_some(());
    poll("the command names the obstacle", is_noted);
    cluster.recover("--all");
    assert_eq!(removal.wait(), 0);
}
