//! Changes of the replication factor while a log is damaged.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;

use tidelog_testkit::poll;

use super::wait_for_alert;
use crate::dev_cluster::DevCluster;
use crate::sample_log::{files, flip};

/// Starts three brokers, and puts 12 records in several segments on the named ones.
fn cluster_with_log_on(brokers: &str) -> DevCluster {
    let cluster = DevCluster::up_with(3, "cleanup_interval_ms=1000 alert_after_ms=1000");
    cluster.done("topic create t -p 1 -r 1 -c segment_bytes=16384");
    assert_eq!(cluster.run(&format!("cluster reassign t/0 {brokers}")).code, 0);
    for number in 0..12 {
        cluster.done(&format!("produce t -z none --value {number:0>5000}"));
    }
    cluster
}

/// Regression: the replica that stayed was not read, so the only intact copies were deleted.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn the_last_replica_is_repaired_before_the_others_go() {
    let cluster = cluster_with_log_on("1,2,3");
    let segments = || Some(files(&cluster.log_dir(1, 0), "log")).filter(|segments| segments.len() > 2);
    flip(&poll("the first segment is sealed", segments)[0], 8000);
    assert_eq!(cluster.run("cluster reassign t/0 1").code, 0);
    assert_eq!(cluster.done("consume t -o :end").lines().count(), 12);
}

/// Regression: the new replicas counted as possible copies, so readers and the command waited without a word.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_move_names_the_damage_that_blocks_it_and_continues_after_its_deletion() {
    let cluster = cluster_with_log_on("1");
    flip(&files(&cluster.log_dir(1, 0), "log")[0], 8000);
    let mut alter = cluster.spawn("topic alter t -r 3");
    wait_for_alert(&cluster, "t/0 is damaged at offsets 1 to 1: no replica has a copy");
    assert!(cluster.run("consume t -o :end").stderr.contains("offsets 1 to 1 are damaged"));
    let mut notes = BufReader::new(alter.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(notes.any(|note| note.contains("t/0 cannot move, because it is damaged")));

    cluster.done("topic delete-records t/0 --before 3");
    assert_eq!(alter.wait(), 0);
    assert_eq!(cluster.done("consume t -o :end").lines().count(), 9);
}

/// Regression: the new replicas waited for the damaged entry, which the leader kept for them.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_move_passes_damage_whose_records_are_in_the_store() {
    let cluster = cluster_with_log_on("1");
    poll("the topic is tiered", || (cluster.run("topic alter t -c tiered=true").code == 0).then_some(()));
    poll("the sealed segments are uploaded", || {
        let tiers = cluster.run("topic describe t --output json").objects_of("tier");
        tiers.into_iter().find(|tier| tier["uploaded_end_offset"].as_u64() >= Some(9))
    });
    flip(&files(&cluster.log_dir(1, 0), "log")[0], 8000);
    assert_eq!(cluster.run("topic alter t -r 3").code, 0);
    assert_eq!(cluster.done("consume t -o :end").lines().count(), 12);
}

/// Regression: a compacted segment has no repair, so the move and all readers waited for good.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_compacted_replica_with_damage_gives_way_to_an_intact_one() {
    let cluster = DevCluster::up_with(3, "cleanup_interval_ms=100");
    cluster.done("topic create t -p 1 -r 3 -c cleanup_policy=compact -c segment_ms=100 -c max_compaction_lag_ms=100");
    assert_eq!(cluster.run("cluster reassign t/0 1,2,3").code, 0);
    cluster.produce("t -z none -f %k:%v", "a:replaced\na:current\n");
    let has = |path: &Path, text: &[u8]| fs::read(path).ok()?.windows(text.len()).position(|bytes| bytes == text);
    let compacted = poll("the segment is compacted", || {
        let mut segments = files(&cluster.log_dir(1, 0), "log").into_iter();
        segments.find_map(|path| Some((has(&path, b"current").filter(|_| has(&path, b"replaced").is_none())?, path)))
    });
    flip(&compacted.1, compacted.0 as u64);
    assert_eq!(cluster.run("topic alter t -r 1").code, 0);
    assert_eq!(cluster.done("consume t -o :end"), "current\n");
}
