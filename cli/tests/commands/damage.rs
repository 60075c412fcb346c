//! Disks that corrupt data, lose files, or are lost completely.

mod moves;
mod old_copies;
mod recovery;
mod salvage;
mod unrepaired;

use std::fs;
use std::path::{Path, PathBuf};

use tidelog_proto::frame::{FRAME_HEADER_BYTES, FrameHeader};
use tidelog_proto::segment_header::SEGMENT_HEADER_BYTES;
use tidelog_testkit::{Broker, poll};

use crate::dev_cluster::DevCluster;
use crate::sample_log::{files, flip};
use crate::shell::{Shell, broker_program};

const RECORDS: usize = 4000;

/// The number of extra records that are produced one by one after the initial bulk load.
const LATER: usize = 8;

/// Produces numbered records. Each value is the record's number, counting from `from`.
fn fill(cluster: &DevCluster, from: usize) {
    cluster.produce("t -z none", (from..from + RECORDS).map(|number| format!("{number:0>500}\n")).collect::<String>());
}

#[track_caller]
fn check(cluster: &DevCluster, count: usize) {
    let read = cluster.done("consume t -o :end");
    assert_eq!(read.lines().count(), count);
    let is_right =
        read.lines().enumerate().all(|(number, line)| line.trim_start_matches('0').parse().unwrap_or(0) == number);
    assert!(is_right, "a record is missing, duplicated or out of order");
}

/// Reads a segment without the fields in which replicas differ: each frame's `commit_lag`, and its header's checksum.
fn replicated_bytes(segment: &Path) -> Vec<u8> {
    let mut bytes = fs::read(segment).unwrap();
    let mut position = SEGMENT_HEADER_BYTES;
    while let Ok(mut header) = FrameHeader::decode(&bytes[position..]) {
        (header.header_crc, header.stamp.commit_lag) = (0, 0);
        bytes[position..][..FRAME_HEADER_BYTES].copy_from_slice(&header.encode());
        position += FRAME_HEADER_BYTES + header.body_bytes as usize;
    }
    bytes
}

#[test]
fn damaged_and_lost_logs_are_repaired_from_other_replicas() {
    let cluster = DevCluster::up_with(3, "scrub_interval_ms=1000");
    cluster.done("topic create t -p 1 -c segment_bytes=262144");
    fill(&cluster, 0);
    for broker in 1..=3 {
        // A follower may lag, and still write to the second segment.
        let segments = || Some(files(&cluster.log_dir(broker, 0), "log")).filter(|segments| segments.len() > 2);
        let sealed = &poll("the second segment is sealed", segments)[1];
        let sound = replicated_bytes(sealed);
        // The segment may hold a single record.
        flip(sealed, 200);
        poll("the damage is found and repaired", || (replicated_bytes(sealed) == sound).then_some(()));
        check(&cluster, RECORDS);
    }

    // In the active segment, recovery treats a damaged entry as a torn write unless it knows that the entry was
    // committed. Later entries carry that proof, so produce some more records. Without them, the result would depend on
    // which broker leads and on when the last checkpoint was written. They must not start a new segment.
    cluster.done("topic alter t -c segment_bytes=1048576");
    for number in RECORDS..RECORDS + LATER {
        cluster.done(&format!("produce t --value {number:0>500}"));
    }
    cluster.done("dev kill 2");
    let dir = cluster.log_dir(2, 0);
    flip(files(&dir, "log").last().unwrap(), 200);
    cluster.done("dev restart 2");
    poll("the replica is rebuilt", || log_of(&cluster, 2).contains("rebuilding replica").then_some(()));
    poll("its old files are deleted", || (!dir.with_extension("damaged").exists()).then_some(()));
    cluster.wait_until_healthy();
    // A log that is lost completely is rebuilt too.
    cluster.done("dev kill 3");
    let dir = cluster.log_dir(3, 0);
    fs::remove_dir_all(&dir).unwrap();
    cluster.done("dev restart 3");
    poll("the replica is rebuilt", || dir.exists().then_some(()));
    cluster.wait_until_healthy();
    fill(&cluster, RECORDS + LATER);
    cluster.done("dev kill 1");
    check(&cluster, 2 * RECORDS + LATER);
}

fn dir_of(cluster: &DevCluster, broker: u32) -> PathBuf {
    cluster.data_dir().join(format!("broker-{broker}"))
}

fn log_of(cluster: &DevCluster, broker: u32) -> String {
    fs::read_to_string(dir_of(cluster, broker).with_extension("log")).unwrap()
}

fn address_of(cluster: &DevCluster, broker: u32) -> String {
    cluster.bootstrap().split(',').nth(broker as usize - 1).unwrap().to_owned()
}

/// Starts a broker that is down, without waiting for it.
fn start(cluster: &DevCluster, id: u32) -> Broker {
    let mut broker = Broker::new(&broker_program(), id, &dir_of(cluster, id), &address_of(cluster, id));
    broker.set_configs("alert_after_ms=1000");
    broker.spawn().unwrap();
    broker
}

/// Repeats a command until it succeeds, and returns its output.
fn eventually(shell: &Shell, line: &str) -> String {
    poll(line, || Some(shell.run(line)).filter(|run| run.code == 0)).stdout
}

fn wait_for_alert(shell: &Shell, text: &str) {
    poll(text, || shell.run("alert list --output json").stdout.contains(text).then_some(()));
}

/// Copies a directory with all its files.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() { copy_dir(&path, &target) } else { assert!(fs::copy(&path, &target).is_ok()) }
    }
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_broker_with_old_or_damaged_metadata_does_not_start_until_it_is_replaced() {
    let cluster = DevCluster::up(3);
    cluster.done("topic create t -p 3");
    let dir = cluster.data_dir().join("broker-3");
    let refused = |why: &str| {
        let run = cluster.run("dev restart 3");
        let log = fs::read_to_string(cluster.data_dir().join("broker-3.log")).unwrap();
        let last = log.lines().rev().find(|line| line.contains("error")).unwrap_or_default();
        assert!(run.code == 1 && last.contains(why) && last.contains("tidelog cluster replace 3"), "{last}");
        fs::remove_dir_all(&dir).unwrap();
        cluster.done("cluster replace 3");
        cluster.done("dev restart 3");
        cluster.wait_until_healthy();
    };

    // Next case: the broker's data directory is replaced by an older copy of itself.
    cluster.done("dev kill 3");
    let copy = cluster.home.path().join("copy");
    copy_dir(&dir, &copy);
    cluster.done("dev restart 3");
    fill(&cluster, 0);
    cluster.done("dev kill 3");
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&copy, &dir).unwrap();
    refused("older copy");

    // The broker can rebuild a damaged metadata snapshot from the metadata log, but cannot rebuild that log.
    cluster.done("dev kill 3");
    let metadata = dir.join("00000000-0000-0000-0000-000000000000/0");
    for state in fs::read_dir(metadata.join("state")).unwrap() {
        flip(&state.unwrap().path(), 20);
    }
    cluster.done("dev restart 3");
    cluster.wait_until_healthy();
    cluster.done("dev kill 3");
    flip(&files(&metadata, "log")[0], 200);
    refused("checksum");
    fill(&cluster, 0);
    assert_eq!(cluster.done("consume t -o :end").lines().count(), 2 * RECORDS);
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_cluster_without_a_majority_recovers_when_data_loss_is_accepted() {
    let cluster = DevCluster::up(3);
    cluster.done("topic create t -p 1");
    fill(&cluster, 0);
    cluster.refuses("cluster recover t/0 --accept-loss", "nothing to recover");
    for broker in [2, 3] {
        cluster.done(&format!("dev kill {broker}"));
        fs::remove_dir_all(cluster.data_dir().join(format!("broker-{broker}"))).unwrap();
    }
    cluster.done("dev kill 1");
    let dir = cluster.data_dir().join("broker-1");
    let recovered = cluster.done(&format!("cluster recover --data-dir {} --accept-loss", dir.display()));
    assert!(recovered.contains("broker 1 is now the only voter"), "{recovered}");
    cluster.done("dev restart 1");
    let recovered = cluster.recover("t/0");
    assert!(recovered.contains("continues with the replica of broker 1"), "{recovered}");
    check(&cluster, RECORDS);
    for broker in [2, 3] {
        cluster.done(&format!("cluster replace {broker}"));
        cluster.done(&format!("dev restart {broker}"));
    }
    cluster.wait_until_healthy();
    cluster.done("dev kill 1");
    fill(&cluster, RECORDS);
    check(&cluster, 2 * RECORDS);
}

/// Regression: the command reported the end of the survivor, and moved groups back to it.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_recovery_reports_the_uploaded_end_if_the_store_has_more() {
    let cluster = DevCluster::up(3);
    eventually(&cluster, "topic create t -p 1 --tiered -c segment_ms=1");
    cluster.done("produce t --value=a");
    cluster.wait_until_healthy();
    cluster.done("dev kill 1");
    cluster.done("produce t --value=b --value=c");
    poll("the records are uploaded", || {
        let topics = cluster.run("tier list --output json").objects_of("topic");
        topics.into_iter().find(|topic| topic["partitions"][0]["end_offset"] == 3)
    });
    cluster.done("dev kill 2");
    cluster.done("dev kill 3");
    let dir = cluster.data_dir().join("broker-1");
    cluster.done(&format!("cluster recover --data-dir {} --accept-loss", dir.display()));
    cluster.done("dev restart 1");

    let recovered = cluster.recover("t/0");
    assert!(recovered.contains("up to offset 3"), "{recovered}");
    assert_eq!(cluster.done("consume t -o :end"), "a\nb\nc\n");
}
