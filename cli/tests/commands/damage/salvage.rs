//! Replicas and brokers that do not open, although most of their records are intact.

use std::fs;
use std::path::Path;

use tidelog_testkit::poll;

use super::unrepaired::lone_replica;
use super::{copy_dir, dir_of, eventually, log_of, start, wait_for_alert};
use crate::dev_cluster::DevCluster;
use crate::sample_log::{files, flip};
use crate::shell::Shell;

/// Returns the numbers of the records in `t`.
fn numbers(cluster: &DevCluster) -> Vec<u32> {
    eventually(cluster, "consume t -o :end").lines().map(|line| line.parse().unwrap()).collect()
}

fn remove_segment(segment: &Path) {
    for ending in ["log", "index", "timeindex"] {
        drop(fs::remove_file(segment.with_extension(ending)));
    }
}

/// Damages the stopped broker's replica, and recovers it. Returns what the dry run has shown.
fn recover_after(cluster: &DevCluster, damage: impl FnOnce(&Path)) -> String {
    cluster.done("dev down");
    damage(&cluster.log_dir(1, 0));
    cluster.done("dev restart 1");
    wait_for_alert(cluster, "tidelog cluster recover t/0 --dry-run");
    let shown = cluster.done("cluster recover t/0 --dry-run");
    cluster.recover("t/0");
    cluster.done("produce t --value 12");
    cluster.done("dev kill 1");
    cluster.done("dev restart 1");
    shown
}

/// Regression: a copy onto an earlier copy, as by rsync without `--delete`, kept the partition offline.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn segments_below_the_log_start_are_ignored() {
    let cluster = lone_replica();
    let dir = cluster.log_dir(1, 0);
    let segments = files(&dir, "log");
    let copy = cluster.home.path().join("first.log");
    fs::copy(&segments[0], &copy).unwrap();
    cluster.done("topic delete-records t/0 --before 9");
    poll("the segments are deleted", || (!segments[1].exists()).then_some(()));
    cluster.done("dev down");
    fs::copy(copy, &segments[0]).unwrap();
    cluster.done("dev restart 1");
    assert_eq!(cluster.done("consume t -o :end").lines().count(), 3);
}

/// Regression: every command refused, and health advised deleting the topic.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_partition_continues_after_all_replicas_have_lost_their_oldest_segment() {
    let cluster = DevCluster::up_with(3, "alert_after_ms=1000");
    cluster.done("topic create t -p 1 -c segment_bytes=16384");
    for number in 0..12 {
        cluster.done(&format!("produce t -z none --value {number:0>5000}"));
    }
    cluster.wait_until_healthy();
    cluster.done("dev down");
    for broker in 1..=3 {
        remove_segment(&files(&cluster.log_dir(broker, 0), "log")[0]);
    }
    // The partition keeps the cluster from becoming healthy.
    let _brokers: Vec<_> = (1..=3).map(|broker| start(&cluster, broker)).collect();
    let shell = Shell::at(&cluster.bootstrap());
    let shown = eventually(&shell, "cluster recover t/0 --dry-run");
    assert!(shown.contains("from 3 to before 12") && shown.contains("loses the records before offset 3"), "{shown}");
    shell.recover("t/0");
    shell.done("cluster health --exit-when-healthy --timeout 100");
    shell.done("cluster transfer-leader t/0 2");
    assert_eq!(shell.done("consume t -o :end").lines().count(), 9);
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_replica_without_its_checkpoint_keeps_all_records() {
    let cluster = lone_replica();
    let shown = recover_after(&cluster, |dir| fs::write(dir.join("checkpoint"), "").unwrap());
    assert!(shown.contains("from 0 to before 12"), "{shown}");
    assert_eq!(numbers(&cluster), Vec::from_iter(0..13));
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_replica_without_its_snapshots_keeps_all_records_and_repeats_jobs() {
    let cluster = lone_replica();
    let first = files(&cluster.log_dir(1, 0), "log").remove(0);
    cluster.done("topic delete-records t/0 --before 4");
    poll("the segment is deleted", || (!first.exists()).then_some(()));
    let shown = recover_after(&cluster, |dir| fs::remove_dir_all(dir.join("state")).unwrap());
    assert!(shown.contains("from 4 to before 12") && shown.contains("what queues and groups have finished"), "{shown}");
    assert_eq!(numbers(&cluster), Vec::from_iter(4..13));
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_replica_with_a_gap_keeps_the_newer_records_and_deletes_no_file() {
    let cluster = lone_replica();
    let shown = recover_after(&cluster, |dir| remove_segment(&files(dir, "log")[1]));
    assert!(shown.contains("loses the records before offset 6"), "{shown}");
    assert_eq!(numbers(&cluster), Vec::from_iter(6..13));
    assert_eq!(files(&cluster.log_dir(1, 0), "lost").len(), 1);
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_replica_whose_last_segment_was_cut_keeps_the_records_before_the_cut() {
    let cluster = lone_replica();
    let shown = recover_after(&cluster, |dir| {
        let last = fs::File::options().write(true).open(files(dir, "log").pop().unwrap()).unwrap();
        last.set_len(8000).unwrap();
    });
    assert!(shown.contains("loses any records from offset 10 on"), "{shown}");
    assert_eq!(numbers(&cluster), Vec::from_iter((0..10).chain([12])));
}

/// Regression: the error advised an empty directory, although no other broker had the data.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_single_broker_with_damaged_votes_or_metadata_starts_after_an_offline_recovery() {
    let cluster = lone_replica();
    let first = files(&cluster.log_dir(1, 0), "log").remove(0);
    cluster.done("topic delete-records t/0 --before 4");
    poll("the segment is deleted", || (!first.exists()).then_some(()));
    cluster.done("dev down");
    let dir = dir_of(&cluster, 1);
    let sound = cluster.home.path().join("sound");
    copy_dir(&dir, &sound);
    let metadata = dir.join("00000000-0000-0000-0000-000000000000/0");
    let damages: [&dyn Fn(); 3] = [
        &|| ["journal.a", "journal.b"].iter().for_each(|name| flip(&dir.join(name), 20)),
        &|| flip(&metadata.join("checkpoint"), 20),
        &|| fs::File::options().write(true).open(&files(&metadata, "log")[0]).unwrap().set_len(300).unwrap(),
    ];
    for damage in damages {
        damage();
        assert_eq!(cluster.run("dev restart 1").code, 1);
        let advice = log_of(&cluster, 1).lines().last().unwrap().to_owned();
        assert!(advice.contains("cluster recover --data-dir"), "{advice}");
        let recover = format!("cluster recover --data-dir {}", dir.display());
        assert!(cluster.run(&format!("{recover} --dry-run")).stdout.contains("the metadata end in term"));
        assert_eq!(cluster.run(&format!("{recover} --accept-loss")).code, 0);
        cluster.done("dev restart 1");
        cluster.done("produce t --value 12");
        assert_eq!(numbers(&cluster), Vec::from_iter(4..13));

        cluster.done("dev down");
        fs::remove_dir_all(&dir).unwrap();
        copy_dir(&sound, &dir);
    }
}

/// Regression: after a power loss that took the last records, without a word.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_deleted_append_journal_is_reported() {
    let cluster = DevCluster::up(1);
    cluster.done("topic create t -p 2");
    let journals = || {
        let entries = fs::read_dir(dir_of(&cluster, 1)).unwrap().flatten();
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("appends-")).collect::<Vec<_>>()
    };
    poll("the journal is used", || {
        cluster.produce("t --partitioner round-robin", "a\nb\n");
        journals().pop()
    });
    cluster.done("dev kill 1");
    journals().iter().for_each(|entry| fs::remove_file(entry.path()).unwrap());
    cluster.done("dev restart 1");
    let health = cluster.run("cluster health");
    assert!([health.stdout, health.stderr].concat().contains("appends-* of broker 1 were deleted"));
}

/// Regression: the dry run said that no record was lost, and the recovery then failed.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_replica_without_any_segment_continues_empty() {
    let cluster = lone_replica();
    let shown = recover_after(&cluster, |dir| files(dir, "log").iter().for_each(|segment| remove_segment(segment)));
    assert!(shown.contains("loses the records before offset 12"), "{shown}");
    assert_eq!(cluster.done("consume t -o 12:end"), "12\n");

    let shown = recover_after(&cluster, |dir| fs::remove_dir_all(dir).unwrap());
    assert!(shown.contains("loses any records from offset 0 on"), "{shown}");
    assert_eq!(numbers(&cluster), [12]);
}

/// Regression: the list of the objects was lost with the snapshots, and the partition began at its local start.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_tiered_replica_without_its_snapshots_keeps_its_objects() {
    let cluster = lone_replica();
    let first = files(&cluster.log_dir(1, 0), "log").remove(0);
    let tier = "topic alter t -c tiered=true -c local_retention_bytes=20000";
    poll("the topic is tiered", || (cluster.run(tier).code == 0).then_some(()));
    poll("only the store has the first segment", || (!first.exists()).then_some(()));
    let shown = recover_after(&cluster, |dir| fs::remove_dir_all(dir.join("state")).unwrap());
    assert!(shown.contains("from 0 to before 12"), "{shown}");
    assert_eq!(numbers(&cluster), Vec::from_iter(0..13));
}

/// Regression: consumers and uploads stopped for good at the gap that the records without an object had left.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_tiered_replica_without_its_segments_continues_from_its_objects() {
    let cluster = lone_replica();
    poll("the topic is tiered", || (cluster.run("topic alter t -c tiered=true").code == 0).then_some(()));
    poll("a manifest names the sealed segments", || {
        let topics = cluster.run("tier list --output json").objects_of("topic");
        topics.into_iter().find(|topic| topic["partitions"][0]["end_offset"] == 9)
    });
    let shown = recover_after(&cluster, |dir| files(dir, "log").iter().for_each(|segment| remove_segment(segment)));
    assert!(shown.contains("from 0 to before 9") && shown.contains("any records from offset 9 on"), "{shown}");
    assert_eq!(numbers(&cluster), Vec::from_iter((0..9).chain([12])));
}

/// Regression: the log had been closed cleanly, so the dry run did not read it.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn the_dry_run_of_an_offline_recovery_reports_damaged_metadata() {
    let cluster = lone_replica();
    cluster.done("dev down");
    let dir = dir_of(&cluster, 1);
    let metadata = dir.join("00000000-0000-0000-0000-000000000000/0");
    fs::remove_dir_all(metadata.join("state")).unwrap();
    flip(&files(&metadata, "log")[0], 300);
    let run = cluster.run(&format!("cluster recover --dry-run --data-dir {}", dir.display()));
    assert!(run.stderr.contains("the metadata are damaged"), "{run:?}");
}
