//! Tests groups of three replicas over real connections. After any single failure, the log must still hold every
//! acknowledged record, exactly once and in order.

mod bad_links;
mod changing_members;
mod clocks;
mod diverged_replicas;
mod full_followers;
mod late_replicas;
pub(crate) mod machines;
mod metadata_voters;
mod quiet_partitions;
mod removed_replicas;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidelog_log::LogConfig;
use tidelog_log::environment::simulated::SimulatedEnvironment;
use tidelog_log::storage::Durability;
use tidelog_proto::frame::FrameType;
use tidelog_proto::ids::{BrokerId, Offset, RaftIndex, TopicId};
use tidelog_state::ReplicaId;
use tidelog_state::metadata::{ClusterVersion, MetadataCommand, MetadataOutcome};
use tokio::time::{sleep, timeout};

use self::machines::{
    Broker, GROUP, Machines, PATIENCE, append_somewhere, fill, frames, isolate_first, leader, move_to, open_on,
    reaches, reconnect, replicas, sequenced, three_replicas, until,
};
use crate::GroupKind;
use crate::metadata_group::{MetadataGroup, ProposeError};
use crate::partition::full_disk_tests::RunningMachine;
use crate::partition::group::Group;
use crate::partition::group_tests::values;
use crate::replica::Bootstrap;
use crate::replica::leadership_transfer::TransferError;
use crate::replica::reconfiguration::Reconfiguration;
use crate::replicated_log::ReplicatedLog;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_records_are_the_same_on_all_replicas() {
    let (_machines, _brokers, groups) = three_replicas().await;
    for number in 0..100 {
        let appended = append_somewhere(&groups, number, &format!("value {number}")).await;
        assert_eq!(appended.base_offset, Offset::new(number.into()));
    }
    let expected: Vec<String> = (0..100).map(|number| format!("value {number}")).collect();
    for group in &groups {
        reaches(group, 100).await;
        assert_eq!(values(group), expected);
        assert_eq!(frames(group), frames(&groups[0]));
    }
    let leading = leader(&groups).await.leadership().borrow().leader;
    assert_eq!(leading, Some(BrokerId::new(1)), "the preferred replica");
}

/// Puts brokers or replicas into a map by broker ID. IDs are assigned in order, starting at 1.
fn by_id<T>(all: impl IntoIterator<Item = T>) -> BTreeMap<u32, T> {
    (1..).zip(all).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_records_survive_crashes_of_any_leader() {
    let (machines, brokers, groups) = three_replicas().await;
    let (mut brokers, mut groups) = (by_id(brokers), by_id(groups));
    let cluster = brokers[&1].host.me().identity.cluster_id;
    let mut sequence = 0;
    for round in 0..4 {
        for _ in 0..10 {
            let appended = append_somewhere(groups.values(), sequence, &sequence.to_string()).await;
            assert_eq!(appended.base_offset, Offset::new(sequence.into()), "round {round}");
            sequence += 1;
        }
        let leader = leader(groups.values()).await.leadership().borrow().leader;
        let victim = leader.expect("it leads itself").get();
        drop(groups.remove(&victim));
        drop(brokers.remove(&victim));
        for _ in 0..5 {
            let appended = append_somewhere(groups.values(), sequence, &sequence.to_string()).await;
            assert_eq!(appended.base_offset, Offset::new(sequence.into()), "round {round}, without broker {victim}");
            sequence += 1;
        }
        let broker = machines.start(victim, Some(cluster));
        groups.insert(victim, broker.open(&replicas(1..=3)).await);
        brokers.insert(victim, broker);
    }
    let expected: Vec<String> = (0..sequence).map(|number| number.to_string()).collect();
    for group in groups.values() {
        reaches(group, sequence.into()).await;
        assert_eq!(values(group), expected);
    }
}

/// An isolated leader never acknowledges the records that it appends. They are later truncated and replaced by the
/// records that the majority committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_leader_acknowledges_nothing_and_rejoins_as_follower() {
    let (_machines, brokers, groups) = three_replicas().await;
    append_somewhere(&groups, 0, "before").await;
    assert!(groups[0].leadership().borrow().is_serving);
    isolate_first(&brokers);
    let lost = groups[0].append(sequenced(1, "lost")).await;
    for sequence in 1..5 {
        append_somewhere(&groups[1..], sequence, &format!("after {sequence}")).await;
    }
    reconnect(&brokers);
    for group in &groups {
        reaches(group, 5).await;
        assert_eq!(values(group), ["before", "after 1", "after 2", "after 3", "after 4"]);
    }
    if let Ok(pending) = lost {
        let answer = timeout(PATIENCE, pending).await.expect("it is answered");
        assert!(answer.is_err(), "{answer:?}");
    }
}

/// A stalled disk affects only its own broker, which reports the stall and can transfer its leadership.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_stalled_disk_transfers_leadership() {
    let machines = Machines::new(3);
    let disk = RunningMachine::new(SimulatedEnvironment::new(1));
    let first = machines.start_on(Arc::new(disk.machine.clone()), 1, None);
    let cluster = Some(first.host.me().identity.cluster_id);
    let brokers = [first, machines.start(2, cluster), machines.start(3, cluster)];
    let groups = open_on(&brokers).await;
    append_somewhere(&groups, 0, "before").await;
    assert!(groups[0].leadership().borrow().is_serving);
    until("all is written", async || groups[0].stalled_for().is_none()).await;

    disk.is_stalled.store(true, Ordering::Relaxed);
    let taken = groups[0].append(sequenced(1, "on two others")).await.expect("it is taken");
    until("the stall is noticed", async || groups[0].stalled_for() >= Some(Duration::from_millis(50))).await;
    let next = timeout(PATIENCE, groups[0].transfer_leadership(None)).await.expect("it ends").expect("others can lead");
    assert_ne!(next, BrokerId::new(1));
    append_somewhere([&groups[1], &groups[2]], 2, "after").await;

    disk.is_stalled.store(false, Ordering::Relaxed);
    for group in &groups {
        reaches(group, 3).await;
        assert_eq!(values(group), ["before", "on two others", "after"]);
    }
    // The test accepts either outcome of this append, because a producer would retry a failed one.
    drop(taken);
}

/// A leader-only reader is redirected when its replica stops leading. A reader that allows follower reads is redirected
/// only when its replica can no longer receive new records.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_are_redirected_to_where_new_records_arrive() {
    let (_machines, brokers, groups) = three_replicas().await;
    append_somewhere(&groups, 0, "first").await;
    let leader = Some(BrokerId::new(1));
    let sent = timeout(PATIENCE, groups[1].read_elsewhere(false)).await.expect("another one leads");
    assert_eq!(sent.leader, leader);
    let mut at_leader = groups[0].read_elsewhere(false);
    let mut at_follower = groups[2].read_elsewhere(true);
    let stayed = timeout(Duration::from_secs(2), futures_util::future::select(&mut at_leader, &mut at_follower)).await;
    assert!(stayed.is_err(), "the replicas are connected");
    // Isolate the leader in both directions.
    isolate_first(&brokers);
    let sent = timeout(PATIENCE, at_leader).await.expect("the leader is isolated");
    assert_eq!(sent.leader, None);
    append_somewhere(&groups[1..], 1, "second").await;
}

/// Waits until no election has happened for longer than any election timeout. Retries a few times, because a busy
/// machine may miss heartbeats.
async fn stays_quiet(group: &Group) {
    for _ in 0..5 {
        let before = *group.leadership().borrow();
        sleep(Duration::from_secs(2)).await;
        if before.leader.is_some() && *group.leadership().borrow() == before {
            return;
        }
    }
    panic!("elections do not stop");
}

/// The replicas of an idle group exchange no messages, and still notice the loss of their leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_group_fails_over_and_keeps_the_new_leader_when_the_old_one_returns() {
    let (machines, brokers, groups) = three_replicas().await;
    let (mut brokers, mut groups) = (by_id(brokers), by_id(groups));
    let cluster = brokers[&1].host.me().identity.cluster_id;
    append_somewhere(groups.values(), 0, "first").await;
    stays_quiet(&groups[&1]).await;

    drop(groups.remove(&1));
    drop(brokers.remove(&1));
    leader(groups.values()).await;
    append_somewhere(groups.values(), 1, "second").await;

    let broker = machines.start(1, Some(cluster));
    let returned = broker.open(&replicas(1..=3)).await;
    // The restarted replica must learn the committed offset from the leader, even though no new records arrive.
    reaches(&returned, 2).await;
    stays_quiet(&returned).await;
    assert_ne!(returned.leadership().borrow().leader, Some(BrokerId::new(1)), "no preemption");
    append_somewhere(groups.values(), 2, "third").await;
    reaches(&returned, 3).await;
}

/// Moves an idle group off its leader's broker, by replacing that replica with one on a new broker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_moves_to_another_broker_without_a_long_loss_of_leadership() {
    let machines = Machines::new(4);
    let brokers = machines.start_all();
    let mut groups = Vec::from(open_on(&brokers).await);
    for sequence in 0..10 {
        append_somewhere(&groups, sequence, &sequence.to_string()).await;
    }
    sleep(Duration::from_secs(2)).await;
    groups.push(brokers[3].open(&BTreeSet::new()).await);
    let wanted: Vec<ReplicaId> = replicas([2, 3, 4]).into_iter().collect();
    let leader = move_to(&groups, &wanted, &[]).await.leadership().borrow().leader;
    assert_ne!(leader, Some(BrokerId::new(1)));
    // The first replica is no longer needed.
    drop(groups.remove(0));
    append_somewhere(&groups, 10, "10").await;
    let expected: Vec<String> = (0..11).map(|number| number.to_string()).collect();
    for group in &groups {
        reaches(group, 11).await;
        assert_eq!(values(group), expected);
    }
}

/// Leadership can be transferred to any live replica, but not to a replica on a failed broker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_only_to_a_live_replica() {
    let (_machines, mut brokers, groups) = three_replicas().await;
    let mut groups = Vec::from(groups);
    append_somewhere(&groups, 0, "first").await;
    drop(groups.pop());
    drop(brokers.pop());
    let gone = Some(BrokerId::new(3));
    let is_refused = async || leader(&groups).await.transfer_leadership(gone).await == Err(TransferError::NobodyElse);
    until("the failure is detected", is_refused).await;
    append_somewhere(&groups, 1, "second").await;

    let old = leader(&groups).await;
    let successor =
        timeout(PATIENCE, old.transfer_leadership(None)).await.expect("it ends").expect("the other replica can lead");
    assert_ne!(Some(successor), gone);
    append_somewhere(&groups, 2, "third").await;
}

/// Two of three brokers are lost, and an operator has decided to continue with the last one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_replica_continues_alone_as_a_new_incarnation() {
    let (_machines, mut brokers, groups) = three_replicas().await;
    fill(&groups, 0..20).await;
    let [first, second, third] = groups;
    reaches(&third, 20).await;
    // Make broker 3 the leader first, so that it stores a vote for itself. When it restarts as a new incarnation, it
    // must not conclude from that old vote that it is the leader.
    let led = timeout(PATIENCE, first.transfer_leadership(Some(BrokerId::new(3)))).await.expect("it ends");
    assert_eq!(led, Ok(BrokerId::new(3)));
    append_somewhere([&third], 20, "last together").await;
    drop((first, second));
    brokers.drain(..2);
    third.close().await.expect("it closes");
    let survivor = ReplicaId::new(BrokerId::new(3), 7);
    for round in 0..2 {
        let founding = Bootstrap::alone(survivor);
        let config = LogConfig { segment_bytes: 4096, ..LogConfig::default() };
        let opened = brokers[0].host.open_group(GROUP, 7, founding, config, Durability::Synced, GroupKind::Records);
        let group = brokers[0].within(opened).await.expect("it opens");
        append_somewhere([&group], 21 + round, "alone").await;
        assert_eq!(values(&group).len(), 22 + round as usize);
        let members = group.reader().read_entries(RaftIndex::ZERO, group.reader().end_index(), u64::MAX);
        let members =
            members.expect("it can be read").iter().filter(|entry| entry.frame_type() == FrameType::Membership).count();
        assert_eq!(members, 2, "the membership is forced only once");
        group.close().await.expect("it closes");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_join_and_metadata_survive_the_loss_of_the_founder() {
    let machines = Machines::new(3);
    let mut brokers = machines.start_all();
    let mut metadata: Vec<MetadataGroup> = Vec::new();
    for broker in &brokers {
        metadata.push(broker.open_metadata().await);
    }
    let cluster_id = brokers[0].host.me().identity.cluster_id;
    let format = MetadataCommand::FormatCluster { cluster_id, cluster_version: ClusterVersion::FIRST };
    metadata[0].propose(&format).await.expect("it leads");
    let register = |broker: &Broker| broker.host.me().registration(machines.addresses[&broker.id()].clone(), None);
    metadata[0].propose(&register(&brokers[0])).await.expect("it is taken");
    let follow = async |metadata: &[MetadataGroup]| loop {
        for group in metadata {
            drop(group.follow_brokers().await);
        }
        sleep(Duration::from_millis(10)).await;
    };
    // A joining broker learns the outcome of its registration only after it has become a learner of the metadata group.
    let joined = async {
        for place in [1, 2] {
            let outcome = metadata[place].propose(&register(&brokers[place])).await;
            assert_eq!(outcome, Ok(MetadataOutcome::BrokerRegistered(brokers[place].id())));
        }
        for group in &metadata {
            group.state().wait_for(|state| state.brokers().len() == 3).await.expect("it runs");
        }
        let allocate = MetadataCommand::AllocateProducerIds { broker_id: BrokerId::new(3), count: 10 };
        let allocated = metadata[2].propose(&allocate).await;
        assert!(matches!(allocated, Ok(MetadataOutcome::ProducerIdsAllocated(_))), "{allocated:?}");
        let unknown = metadata[1].propose(&MetadataCommand::DeleteTopic { topic_id: TopicId::new([9; 16]) }).await;
        assert!(matches!(unknown, Err(ProposeError::RefusedElsewhere { .. })), "{unknown:?}");
        // Until the change of voters completes, the group depends on the first broker. So wait for the change, then
        // commit one more entry to be sure that the other brokers know the new voters.
        let is_done = async || metadata[0].follow_brokers().await == Ok(Reconfiguration::Done);
        until("the members change", is_done).await;
        assert_eq!(metadata[0].voters().len(), 3);
        metadata[0].propose(&allocate).await.expect("it leads");
    };
    tokio::select! {
        () = follow(&metadata) => {}
        joined = timeout(PATIENCE, joined) => joined.expect("they join"),
    }
    drop(metadata.remove(0));
    drop(brokers.remove(0));
    let allocate = MetadataCommand::AllocateProducerIds { broker_id: BrokerId::new(2), count: 10 };
    until("the others continue", async || metadata[0].propose(&allocate).await.is_ok()).await;

    // A directory that was restored from an older copy is rejected.
    let copied = Path::new(machines.dir.path()).join("1");
    std::fs::remove_file(copied.join("boot")).expect("it was there");
    let older = machines.start(1, None);
    let group = older.open_metadata().await;
    let refused = timeout(PATIENCE, group.propose(&register(&older))).await.expect("it is answered");
    let message = refused.expect_err("the directory is an older copy").to_string();
    assert!(message.contains("older copy") && message.contains("cluster replace 1"), "{message}");
    // A rejected start must not increase the boot counter. Otherwise repeated restarts would raise the counter of the
    // outdated directory until the cluster accepts it.
    let counted = older.host.me().boot_counter;
    older.host.note_refused().expect("it is written");
    drop((group, older));
    assert_eq!(machines.start(1, None).host.me().boot_counter, counted);
}
