//! Damage that no other replica can repair.

use tidelog_testkit::poll;

use super::{dir_of, log_of, wait_for_alert};
use crate::dev_cluster::DevCluster;
use crate::sample_log::{files, flip};

/// Starts one broker with 12 records in several segments.
pub(super) fn lone_replica() -> DevCluster {
    let cluster = DevCluster::up_with(1, "cleanup_interval_ms=1000 alert_after_ms=1000");
    cluster.done("topic create t -p 1 -r 1 -c segment_bytes=16384");
    for number in 0..12 {
        cluster.done(&format!("produce t -z none --value {number:0>5000}"));
    }
    cluster
}

/// Regression: consumers waited without a word, and no alert fired.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn damage_without_a_copy_is_reported_with_its_offsets_and_can_be_skipped() {
    let cluster = lone_replica();
    flip(&files(&cluster.log_dir(1, 0), "log")[0], 8000);
    let mut consumer = cluster.spawn("consume t -o :end");
    assert_eq!(consumer.wait(), 1);
    let errors = consumer.errors();
    assert!(errors.contains("offsets 1 to 1 are damaged, and no replica has a copy; continue at offset 2"), "{errors}");
    wait_for_alert(&cluster, "t/0 is damaged at offsets 1 to 1");
    assert_eq!(cluster.run("cluster health").code, 10);
    assert_eq!(cluster.done("consume t -o 2:end").lines().count(), 10);

    cluster.done("topic delete-records t/0 --before 2");
    poll("the alert resolves", || (!cluster.done("alert list").contains("damaged")).then_some(()));
}

/// Regression: a start reads old entries for their terms, and failed if one of them was damaged.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_lone_replica_starts_with_damage_in_all_its_sealed_segments() {
    let cluster = lone_replica();
    let mut sealed = files(&cluster.log_dir(1, 0), "log");
    sealed.pop();
    cluster.done("dev restart 1");
    for segment in &sealed {
        for position in [3000, 8000, 13_000] {
            flip(segment, position);
        }
    }
    cluster.done("dev restart 1");
    cluster.done("produce t --value later");
    assert_eq!(cluster.done("consume t -o 9:end").lines().count(), 4);
    assert!(cluster.run("consume t -o :end").stderr.contains("are damaged, and no replica has a copy"));
}

/// Regression: the start searched the end of the snapshot's last entry, and kept the partition offline.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_lone_replica_starts_after_a_crash_with_damage_at_the_end_of_its_last_sealed_segment() {
    let cluster = lone_replica();
    let dir = cluster.log_dir(1, 0);
    poll("each sealed segment has a snapshot", || (files(&dir.join("state"), "state").len() >= 3).then_some(()));
    cluster.done("dev kill 1");
    flip(&files(&dir, "log")[2], 13_000);
    cluster.done("dev restart 1");
    assert_eq!(cluster.done("consume t -o 9:end").lines().count(), 3);
    assert!(cluster.run("consume t -o :end").stderr.contains("offsets 8 to 8 are damaged"));
}

/// Regression: the entry counted as deleted, so nothing let the uploads pass it.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_damaged_first_entry_stops_no_upload() {
    let cluster = lone_replica();
    flip(&files(&cluster.log_dir(1, 0), "log")[0], 106);
    poll("the topic is tiered", || (cluster.run("topic alter t -c tiered=true").code == 0).then_some(()));
    poll("the sealed segments are uploaded", || {
        let tiers = cluster.run("topic describe t --output json").objects_of("tier");
        tiers.into_iter().find(|tier| tier["uploaded_end_offset"].as_u64() >= Some(9))
    });
    assert_eq!(cluster.done("consume t -o :end").lines().count(), 12);
}

/// Regression: the damage hid the records up to the next index entry, and kept the log closed after a crash.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn damage_in_the_last_segment_costs_only_its_batch_even_after_a_crash() {
    let cluster = DevCluster::up(1);
    cluster.done("topic create t -p 1 -r 1");
    for value in ["first", "second", "third"] {
        cluster.done(&format!("produce t -z none --value {value}"));
    }
    cluster.done("dev restart 1");
    cluster.done("produce t --value fourth");
    cluster.done("dev kill 1");
    let segment = files(&cluster.log_dir(1, 0), "log").remove(0);
    let position = std::fs::read(&segment).unwrap().windows(6).position(|bytes| bytes == b"second").unwrap();
    flip(&segment, position as u64);
    cluster.done("dev restart 1");
    cluster.done("produce t --value fifth");
    assert_eq!(cluster.done("consume t -o 2:end"), "third\nfourth\nfifth\n");
    assert!(cluster.run("consume t -o :end").stderr.contains("offsets 1 to 1 are damaged"));
}

/// Regression: a failed read also discarded the intact records before the damage.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_queue_delivers_all_records_before_a_damaged_one() {
    let cluster = lone_replica();
    let segments = files(&cluster.log_dir(1, 0), "log");
    // A time to live makes the queue read its records before it has members.
    cluster.done("queue create q --topic t --start earliest -c ttl_ms=1h");
    cluster.done("queue records q");
    flip(&segments[2], 8000);
    assert_eq!(cluster.done("queue consume q -n 7 --idle-timeout 30s").lines().count(), 7);
    // Regression: the rest passed for an empty queue.
    let rest = cluster.run("queue consume q --idle-timeout 1s");
    assert!(rest.code == 1 && rest.stderr.contains("partition 0: its log cannot be read"), "{rest:?}");
}

/// Regression: the snapshot stopped its replica at every attempt to delete the segments.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn damaged_snapshots_stop_neither_the_replica_nor_its_retention() {
    let cluster = lone_replica();
    let dir = cluster.log_dir(1, 0);
    files(&dir.join("state"), "state").iter().for_each(|state| flip(state, 20));
    let first = files(&dir, "log").remove(0);
    cluster.done("topic delete-records t/0 --before 6");
    poll("the segment is deleted", || (!first.exists()).then_some(()));
    cluster.done("dev kill 1");
    cluster.done("dev restart 1");
    assert_eq!(cluster.done("consume t -o :end").lines().count(), 6);
    assert!(!log_of(&cluster, 1).contains("replica stopped"));
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_broker_repairs_its_small_files_or_names_the_remedy() {
    let cluster = DevCluster::up(1);
    let starts_with_damaged = |names: [&str; 2]| {
        cluster.done("dev kill 1");
        for name in names {
            flip(&dir_of(&cluster, 1).join(name), 20);
        }
        cluster.run("dev restart 1").code == 0
    };
    assert!(starts_with_damaged(["boot", "identity"]));
    assert!(starts_with_damaged(["boot.copy", "identity.copy"]));
    assert!(!starts_with_damaged(["journal.a", "journal.b"]));
    assert!(log_of(&cluster, 1).contains("tidelog cluster replace 1"));
}
