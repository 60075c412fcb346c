//! Followers whose disk is full, failed or stalled: they stop no deletion on their leader.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tidelog_log::LogConfig;
use tidelog_log::environment::simulated::{FaultTarget, SimulatedEnvironment};
use tidelog_proto::ids::Offset;

use super::late_replicas::compact;
use super::machines::{Machines, fill, leader, open_on, reaches, replicas, until};
use crate::consensus::progress::STALL_MAX;
use crate::partition::full_disk_tests::RunningMachine;
use crate::partition::group::Group;
use crate::partition::group_tests::clean_up;
use crate::replicated_log::ReplicatedLog;

async fn delete_before(groups: &[Group], offset: u64) {
    until("a leader deletes", async || leader(groups).await.delete_records(Offset::new(offset)).await.is_ok()).await;
}

/// Runs retention until the segment with `offset` is deleted.
async fn frees(group: &Group, offset: u64) {
    until("the segments are deleted", async || {
        clean_up(group, &LogConfig { retention_ms: None, ..LogConfig::default() }).await;
        group.reader().segments()[0].name.base_offset > Offset::new(offset)
    })
    .await;
}

/// Regression: the follower never answered, so the leader kept the entries in flight and all later ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_follower_stops_no_deletion_and_deletes_without_taking_records() {
    let machines = Machines::new(3);
    let disk = RunningMachine::new(SimulatedEnvironment::new(1));
    let first = machines.start(1, None);
    let cluster = Some(first.host.me().identity.cluster_id);
    let brokers = [first, machines.start(2, cluster), machines.start_on(Arc::new(disk.machine.clone()), 3, cluster)];
    let groups = open_on(&brokers).await;
    fill(&groups, 0..40).await;
    reaches(&groups[2], 40).await;
    groups[2].transfer_leadership(None).await.ok();
    let others = &groups[..2];

    disk.machine.set_capacity_bytes(0);
    fill(others, 40..100).await;
    let peers = brokers[2].host.peers();
    until("its appends wait", async || !groups[2].health().out_of_sync.is_empty()).await;
    delete_before(others, 25).await;
    until("the follower gives up its appends", async || groups[2].has_stopped()).await;
    drop(groups[2].close().await);

    // The broker deletes its ballast, which leaves room for small files only, and reopens the replica.
    disk.machine.set_capacity_bytes(1 << 40);
    peers.set_full(true);
    peers.set_space_budget(0);
    let follower = brokers[2].open(&replicas(1..=3)).await;
    let end = follower.reader().log_end_offset();
    frees(&follower, 0).await;
    assert!(follower.reader().log_start_offset() <= Offset::new(25));
    assert_eq!(follower.reader().log_end_offset(), end, "it has taken no records");

    delete_before(others, 90).await;
    for group in others.iter().chain([&follower]) {
        frees(group, 70).await;
    }
    peers.set_space_budget(u64::MAX);
    reaches(&follower, 100).await;
}

/// Lets `fault` hit a follower's disk, appends records, and runs `check` on the other replicas.
async fn despite(fault: impl FnOnce(&RunningMachine), check: impl AsyncFnOnce(&[Group])) {
    let machines = Machines::new(3);
    let disk = RunningMachine::new(SimulatedEnvironment::new(1));
    let first = machines.start(1, None);
    let cluster = Some(first.host.me().identity.cluster_id);
    let brokers = [first, machines.start(2, cluster), machines.start_on(Arc::new(disk.machine.clone()), 3, cluster)];
    let groups = open_on(&brokers).await;
    fill(&groups, 0..40).await;
    reaches(&groups[2], 40).await;
    groups[2].transfer_leadership(None).await.ok();
    let others = &groups[..2];

    fault(&disk);
    fill(others, 40..100).await;
    check(others).await;
    disk.is_stalled.store(false, Ordering::Relaxed);
}

/// Checks that the leader deletes segments which a follower lacks.
async fn deletes(others: &[Group]) {
    delete_before(others, 90).await;
    // The leader first waits for the follower.
    clean_up(leader(others).await, &LogConfig::default()).await;
    tokio::time::sleep(STALL_MAX).await;
    for group in others {
        frees(group, 70).await;
    }
}

/// Regression: only followers with a full disk were excused, so the leader kept all entries for this one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_with_a_failed_disk_stops_no_deletion() {
    despite(|disk| disk.machine.fail(FaultTarget::Write, 0..u64::MAX / 2), deletes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_whose_syncs_hang_stops_no_deletion() {
    despite(|disk| disk.is_stalled.store(true, Ordering::Relaxed), deletes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_with_a_failed_disk_stops_no_compaction() {
    let compacts = async |others: &[Group]| compact(leader(others).await).await;
    despite(|disk| disk.machine.fail(FaultTarget::Write, 0..u64::MAX / 2), compacts).await;
}
