//! Tests of replicas that lack entries. Either the other replicas have already deleted or compacted those entries, or
//! the replica's own disk has lost them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join_all, pending};
use openraft::RaftNetworkFactory;
use openraft::async_runtime::WatchReceiver;
use openraft::network::NetSnapshot;
use openraft::network::RPCOption;
use tidelog_log::storage::Durability;
use tidelog_log::{CleanupPolicy, LogConfig, ScrubStep};
use tidelog_proto::ids::{BrokerId, Offset, RaftIndex};
use tidelog_state::ReplicaId;
use tokio::time::{sleep, timeout};

use super::machines::{
    GROUP, Machines, PATIENCE, append_somewhere, commit_somewhere, fill, isolate_first, knows, leader, reaches,
    reconnect, replicas, sequenced, three_replicas, until,
};
use crate::GroupKind;
use crate::partition::group::Group;
use crate::partition::group_tests::{clean_up, values};
use crate::peers::GroupNetwork;
use crate::replica::reconfiguration::Reconfiguration;
use crate::replicated_log::ReplicatedLog;

/// Runs log clean-up on a replica repeatedly, until its log starts at entry `start` or later.
async fn release_up_to(group: &Group, config: &LogConfig, start: u64) {
    let is_released = async || {
        clean_up(group, config).await;
        group.reader().raft_start() >= RaftIndex::new(start)
    };
    until("segments are deleted", is_released).await;
}

/// Runs compaction on a replica until its log starts at entry 50 or later.
pub(super) async fn compact(group: &Group) {
    let config = LogConfig {
        segment_bytes: 4096,
        cleanup_policy: CleanupPolicy::Compact,
        min_cleanable_dirty_ratio: 0.0,
        ..LogConfig::default()
    };
    group.set_config(config.clone(), Durability::Synced).await.expect("it runs");
    release_up_to(group, &config, 50).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_missed_deleted_records_resumes_after_them() {
    let machines = Machines::new(3);
    let mut brokers = machines.start_all();
    let cluster = brokers[0].host.me().identity.cluster_id;
    let initial_voters = replicas(1..=3);
    let groups = [brokers[0].open(&initial_voters).await, brokers[1].open(&initial_voters).await];
    fill(&groups, 0..100).await;
    let leading = leader(&groups).await;
    assert_eq!(leading.delete_records(Offset::new(80)).await, Ok(Offset::new(80)));
    let config = LogConfig { segment_bytes: 4096, ..LogConfig::default() };
    for group in &groups {
        reaches(group, 100).await;
        release_up_to(group, &config, 1).await;
    }
    // Open the third replica only now, so that it has missed every append.
    let late = brokers[2].open(&initial_voters).await;
    reaches(&late, 100).await;
    assert_eq!(late.reader().log_start_offset(), Offset::new(80));
    assert_eq!(values(&late), values(leading));
    append_somewhere(&groups, 100, "after").await;
    reaches(&late, 101).await;
    // The late replica still has the same state after a crash.
    drop(late);
    drop(brokers.remove(2));
    let broker = machines.start(3, Some(cluster));
    let late = broker.open(&initial_voters).await;
    reaches(&late, 101).await;
    assert_eq!(values(&late), values(leading));
}

/// Regression: a purge deleted the snapshot at the old purge mark (the last purged entry) before the new mark was
/// durable. After a crash between those two steps, the replica could not be opened.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_opens_without_the_snapshot_of_its_purge_mark() {
    let machines = Machines::new(1);
    let broker = machines.start(1, None);
    let group = broker.open(&replicas(1..=1)).await;
    let config = LogConfig { segment_bytes: 4096, ..LogConfig::default() };
    fill([&group], 0..100).await;
    group.delete_records(Offset::new(80)).await.expect("it leads");
    release_up_to(&group, &config, 1).await;
    fill([&group], 100..130).await;
    group.close().await.expect("it closes");
    let purged = group.reader().raft_start().get() - 1;
    drop(group);
    let state = GROUP.dir(&machines.dir.path().join("1")).join("state").join(format!("{purged:020}.state"));
    std::fs::remove_file(state).expect("the snapshot exists");
    let group = broker.open(&replicas(1..=1)).await;
    append_somewhere([&group], 130, "after").await;
    assert_eq!(values(&group).len(), 51);
}

/// When a follower loses its disk, the leader must forget how far that follower had replicated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuilt_replica_of_two_counts_only_after_it_has_caught_up() {
    let machines = Machines::new(2);
    let first = machines.start(1, None);
    let cluster = Some(first.host.me().identity.cluster_id);
    let second = machines.start(2, cluster);
    let (initial_voters, joining) = (replicas(1..=2), [ReplicaId::new(BrokerId::new(2), 1)]);
    let members: Vec<_> = initial_voters.iter().copied().collect();
    let (leading, other) = (first.open(&initial_voters).await, second.open(&initial_voters).await);
    for number in 0..20 {
        append_somewhere([&leading, &other], number, &number.to_string()).await;
    }
    if other.leadership().borrow().is_serving {
        // On a busy machine the second replica may have been elected.
        drop(timeout(PATIENCE, other.transfer_leadership(None)).await);
    }
    assert!(std::ptr::eq(leader([&leading]).await, &leading));
    reaches(&other, 20).await;
    drop((other, second));
    assert_ne!(leading.move_to(&members, &joining).await, Ok(Reconfiguration::Done), "the replica is offline");

    let second = machines.start_empty(2, cluster);
    let empty = second.open(&BTreeSet::new()).await;
    let is_there = async {
        while leading.move_to(&members, &joining).await != Ok(Reconfiguration::Done) {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, is_there).await.expect("it catches up");
    assert_eq!(values(&empty).len(), 20);
}

/// Compaction removes entries, but the remaining records must still reach new replicas.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_replica_of_a_compacted_topic_gets_every_remaining_record() {
    let machines = Machines::new(3);
    let brokers = machines.start_all();
    let initial_voters = replicas(1..=3);
    let groups = [brokers[0].open(&initial_voters).await, brokers[1].open(&initial_voters).await];
    fill(&groups, 0..100).await;
    for group in &groups {
        // Compaction does not wait for the offline replica, although that replica still lacks the entries.
        compact(group).await;
    }
    let late = brokers[2].open(&initial_voters).await;
    reaches(&late, 100).await;
    let expected: Vec<String> = (0..100).map(|number| format!("{number:0>300}")).collect();
    assert_eq!(values(&late), expected);
    append_somewhere(&groups, 100, "last").await;
    reaches(&late, 101).await;
    late.close().await.expect("it closes");
    let late = brokers[2].open(&initial_voters).await;
    assert_eq!(values(&late)[..100], expected[..]);
}

/// Regression: a former leader received a snapshot, but its own uncommitted entries extended past the snapshot. Its log
/// seemed complete, so it did not copy the compacted segments from the new leader. Raft then discarded that log, and
/// the replica lost every record before the snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_leader_of_a_compacted_topic_keeps_every_record() {
    let (_machines, brokers, groups) = three_replicas().await;
    append_somewhere(&groups, 0, "before").await;
    assert!(groups[0].leadership().borrow().is_serving);
    isolate_first(&brokers);
    // The isolated leader appends these batches, but can never commit them.
    let lost: Vec<_> = (1..=125).map(|sequence| groups[0].append(sequenced(sequence, "lost"))).collect();
    let refused = join_all(lost).await.into_iter().find_map(Result::err);
    let written = async {
        while groups[0].reader().end_index() < RaftIndex::new(120) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    let written = timeout(PATIENCE, written).await;
    assert!(written.is_ok(), "{} entries, {refused:?}", groups[0].reader().end_index());
    fill(&groups[1..], 1..100).await;
    // Compact on the follower, because the leader keeps entries that are still in flight to other replicas.
    let follower = (1..3).find(|place| !groups[*place].leadership().borrow().is_serving).expect("one of two leads");
    compact(&groups[follower]).await;

    // Send the snapshot by hand, so that it reaches the former leader before any append can truncate its uncommitted
    // entries.
    let peers = brokers[follower].host.peers().clone();
    let id = ReplicaId::new(brokers[follower].id(), 1);
    let sent = async {
        let (raft, log) = peers.groups().find(GROUP, id).expect("it is open");
        let snapshot = raft.get_snapshot().await.expect("it runs").expect("it has purged its log");
        let vote = raft.server_metrics().borrow_watched().vote;
        let mut network = GroupNetwork { peers: peers.clone(), log };
        let mut network = network.new_client(ReplicaId::new(BrokerId::new(1), 1), &()).await;
        let option = RPCOption::new(PATIENCE);
        // Ignore the result: the link between the two brokers is cut, so the response is lost.
        drop(network.full_snapshot(vote, snapshot, pending(), option).await);
    };
    brokers[follower].within(sent).await;
    reconnect(&brokers);
    reaches(&groups[0], 100).await;
    reaches(&groups[follower], 100).await;
    assert_eq!(values(&groups[0]), values(&groups[follower]));
}

/// Flips a bit in the middle of the oldest segment of a broker's log.
fn damage(machines: &Machines, broker: u32) {
    let dir = GROUP.dir(&machines.dir.path().join(broker.to_string()));
    let path = dir.join("00000000000000000000-0.log");
    let mut bytes = std::fs::read(&path).expect("it is there");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    // Modify the file in place instead of replacing it, because the broker has it memory-mapped.
    let file = std::fs::OpenOptions::new().write(true).open(&path).expect("it is there");
    std::os::unix::fs::FileExt::write_all_at(&file, &bytes, 0).expect("it is written");
}

/// Damage on any replica is repaired from the other replicas as soon as a read finds it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_segment_is_repaired_from_other_replicas() {
    let (machines, _brokers, groups) = three_replicas().await;
    fill(&groups, 0..60).await;
    for group in &groups {
        reaches(group, 60).await;
    }
    // Copy the bytes, because frames point into the files that this test damages. Compare only batches, because Raft
    // may append internal entries later.
    let bytes = |group: &Group| -> Option<Vec<Vec<u8>>> {
        let reader = group.reader();
        let frames = reader.read_entries(reader.raft_start(), reader.end_index(), u64::MAX).ok()?;
        Some(frames.iter().filter(|frame| frame.batch().is_some()).map(|frame| frame.body().to_vec()).collect())
    };
    let expected = bytes(&groups[0]);
    assert_eq!(expected.as_ref().map(Vec::len), Some(60));
    for (place, group) in groups.iter().enumerate() {
        damage(&machines, u32::try_from(place + 1).expect("a few"));
        let is_repaired = async || {
            let mut scrubber = group.reader().scrubber();
            // A repair renames the new segment file shortly before readers switch to it. A read in between may fail, so
            // an error here only means that the repair is not finished.
            matches!(scrubber.step(u64::MAX), Ok(ScrubStep::Read { .. })) && bytes(group) == expected
        };
        until("it is repaired", is_repaired).await;
        assert!(!group.is_lost());
    }
    append_somewhere(&groups, 60, "last").await;
}

/// Offset commits are deleted from the log once a snapshot covers them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_replica_of_a_coordinator_gets_all_committed_offsets() {
    let machines = Machines::new(3);
    let brokers = machines.start_all();
    let initial_voters = replicas(1..=3);
    let open = |broker: usize| brokers[broker].open_kind(&initial_voters, GroupKind::ConsumerGroups);
    let groups = [open(0).await, open(1).await];
    for partition in 0..100 {
        commit_somewhere(&groups, partition, &"x".repeat(300)).await;
    }
    for group in &groups {
        // Clean-up deletes the entries without waiting for the offline replica, which still lacks them.
        release_up_to(group, &LogConfig::default(), 50).await;
    }
    knows(&open(2).await, 100).await;
}
