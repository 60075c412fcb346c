//! Replicas join and leave while their groups are in use.

use std::collections::BTreeSet;

use tidelog_proto::ids::{BrokerId, Offset};
use tidelog_state::ReplicaId;

use super::machines::{GROUP, Machines, append_somewhere, commit_somewhere, knows, leader, move_to, reaches, replicas};
use crate::GroupKind;
use crate::consensus::entry::Proposal;
use crate::partition::group_tests::values;
use crate::state_machine::kind::MachineKind;

/// Regression: to confirm that a new replica had caught up, the leader proposed a log start entry as a no-op.
/// Coordinators could not apply that entry, so every replica of the group stopped, even after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_groups_stay_available_while_a_replica_joins() {
    let machines = Machines::new(4);
    let brokers = machines.start_all();
    let initial_voters = replicas(1..=3);
    let mut groups = Vec::new();
    for broker in &brokers[..3] {
        groups.push(broker.open_kind(&initial_voters, GroupKind::ConsumerGroups).await);
    }
    commit_somewhere(&groups, 0, "").await;
    groups.push(brokers[3].open_kind(&BTreeSet::new(), GroupKind::ConsumerGroups).await);
    let wanted: Vec<ReplicaId> = replicas([1, 2, 4]).into_iter().collect();
    move_to(&groups, &wanted, &[ReplicaId::new(BrokerId::new(4), 1)]).await;
    commit_somewhere(&groups, 1, "").await;
    for group in [&groups[0], &groups[1], &groups[3]] {
        knows(group, 2).await;
    }

    // This release no longer proposes log start entries to a coordinator, but must still apply the ones that earlier
    // releases wrote.
    let proposal = Proposal::LogStart(Offset::ZERO);
    assert!(!MachineKind::Coordinator.applies(&proposal), "no longer proposed");
    let leading = leader(&groups).await.replica();
    let broker = brokers.iter().find(|broker| broker.id() == leading.broker()).expect("it runs");
    let (raft, _) = broker.host.peers().groups().find(GROUP, leading).expect("it is open");
    raft.client_write_ff(proposal, None).await.expect("the group runs");
    commit_somewhere(&groups, 2, "").await;
    for group in [&groups[0], &groups[1], &groups[3]] {
        knows(group, 3).await;
    }
}

/// Regression: the last handle of a closed replica was dropped after the broker had reopened the group. The drop
/// unregistered the new replica, which then got no messages from its leader until a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reopened_replica_stays_reachable_when_the_closed_one_is_dropped_late() {
    let machines = Machines::new(3);
    let brokers = machines.start_all();
    let initial_voters = replicas(1..=3);
    let groups = [brokers[0].open(&initial_voters).await, brokers[1].open(&initial_voters).await];
    let former = brokers[2].open(&initial_voters).await;
    append_somewhere(&groups, 0, "before").await;
    reaches(&former, 1).await;
    former.close().await.expect("it closes");
    let next = brokers[2].open(&initial_voters).await;
    drop(former);
    append_somewhere(&groups, 1, "after").await;
    reaches(&next, 2).await;
    assert_eq!(values(&next), ["before", "after"]);
}
