//! A replica returns with entries that its leader has never had.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use tidelog_state::metadata::{ClusterVersion, MetadataCommand};

use super::late_replicas::compact;
use super::machines::{
    Broker, GROUP, Machines, append_somewhere, fill, isolate_first, open_on, reaches, reconnect, replicas, sequenced,
    until,
};
use crate::consensus::log_store::truncated;
use crate::metadata_group::MetadataGroup;
use crate::partition::group::Group;
use crate::partition::group_tests::values;
use crate::replicated_log::ReplicatedLog;
use crate::snapshot::files::StateFiles;
use crate::snapshot::format::StoredState;

/// Gives a broker a cluster version whose snapshots have the starts of terms.
async fn format(broker: &Broker) -> MetadataGroup {
    let metadata = broker.open_metadata().await;
    let cluster_id = broker.host.me().identity.cluster_id;
    let format = MetadataCommand::FormatCluster { cluster_id, cluster_version: ClusterVersion::FOURTH };
    until("the broker leads", async || metadata.leadership().borrow().is_serving).await;
    metadata.propose(&format).await.expect("it leads");
    metadata
}

/// Closes a replica, and adds the starts of its terms to its snapshot. Its broker has no metadata, so it would store them
/// like cluster version 3: not at all.
async fn close_with_terms(group: Group, broker: &Broker) {
    let log = broker.host.peers().groups().log(GROUP).expect("it is open");
    group.close().await.expect("it closes");
    let files =
        StateFiles::open(Arc::clone(broker.host.environment()), &GROUP.dir(broker.host.path())).expect("it exists");
    let index = *files.list().expect("it exists").last().expect("the close writes a snapshot");
    let bytes = files.read(index).expect("it is intact").expect("it exists");
    let mut state = StoredState::decode(bytes.into()).expect("it is valid");
    state.terms = log.history.terms_up_to(Some(state.applied));
    files.write(index, &state.encode()).expect("it is written");
}

async fn make_leader(groups: &[Group], brokers: &[Broker], place: usize) {
    let leads = async || {
        for group in groups {
            group.transfer_leadership(Some(brokers[place].id())).await.ok();
        }
        groups[place].read_barrier().await.is_ok()
    };
    until("the replica leads", leads).await;
}

fn isolate_third(brokers: &[Broker]) {
    brokers[2].host.peers().set_cuts(brokers[..2].iter().map(Broker::id).collect());
    for other in &brokers[..2] {
        other.host.peers().set_cuts(BTreeSet::from([brokers[2].id()]));
    }
}

/// The last two brokers commit a record after `old_terms` elections. The second then goes back in time, and continues
/// with the first after `new_terms` elections. The third must keep the record.
async fn third_returns(old_terms: usize, new_terms: usize, compacts: bool) {
    let machines = Machines::new(3);
    let mut brokers = machines.start_all();
    let _metadata = format(&brokers[0]).await;
    let mut groups = Vec::from(open_on(&brokers).await);
    make_leader(&groups, &brokers, 1).await;
    append_somewhere(&groups, 0, "before").await;
    reaches(&groups[0], 1).await;
    isolate_first(&brokers);
    for term in 1..=old_terms {
        make_leader(&groups[1..], &brokers[1..], term % 2).await;
    }
    append_somewhere(&groups[1..], 1, "acknowledged").await;
    reaches(&groups[2], 2).await;

    close_with_terms(groups.remove(2), &brokers[2]).await;
    groups.truncate(1);
    brokers.truncate(1);
    let cluster_id = Some(brokers[0].host.me().identity.cluster_id);
    brokers.push(machines.start_empty(2, cluster_id));
    reconnect(&brokers);
    groups.push(brokers[1].open(&replicas(1..=3)).await);
    for term in 0..new_terms {
        make_leader(&groups, &brokers, term % 2).await;
    }
    fill(&groups, 1..100).await;
    make_leader(&groups, &brokers, 0).await;
    if compacts {
        compact(&groups[0]).await;
    }

    brokers.push(machines.start(3, cluster_id));
    let third = brokers[2].open(&replicas(1..=3)).await;
    let has_met =
        async || third.has_conflict() || groups[0].has_conflict() || third.reader().log_end_offset().get() > 2;
    until("the logs meet", has_met).await;
    assert!(third.has_conflict());
    assert_eq!(values(&third), ["before", "acknowledged"]);
    append_somewhere(&groups, 100, "the majority continues").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_does_not_replace_committed_records_that_its_leader_never_had() {
    third_returns(0, 1, true).await;
}

/// Regression: entries of both logs had the same ids, so the replica appended the new log to its old one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_refuses_a_log_that_has_used_its_terms_again() {
    third_returns(2, 2, false).await;
}

/// Regression: the replica won the next election, and both others refused its log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_a_higher_term_does_not_stop_the_majority() {
    third_returns(4, 1, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_a_snapshot_discards_are_saved_if_its_leader_never_had_them() {
    let machines = Machines::new(3);
    let mut brokers = machines.start_all();
    let _metadata = format(&brokers[0]).await;
    let mut groups = Vec::from(open_on(&brokers).await);
    append_somewhere(&groups, 0, "before").await;
    until("the third broker appends a record on its own", async || {
        reconnect(&brokers);
        make_leader(&groups, &brokers, 2).await;
        isolate_third(&brokers);
        let Ok(pending) = groups[2].append(sequenced(1, "only here")).await else { return false };
        tokio::select! {
            _ = pending => false,
            () = until("it is written", async || groups[2].reader().log_end_offset().get() == 2) => true,
        }
    })
    .await;
    // A leader compacts no entries that are in flight to a broker, so that one must be down, not just cut off.
    groups.pop().expect("it is open").close().await.expect("it closes");
    brokers.truncate(2);
    reconnect(&brokers);
    fill(&groups, 1..100).await;
    make_leader(&groups, &brokers, 0).await;
    compact(&groups[0]).await;
    brokers.push(machines.start(3, Some(brokers[0].host.me().identity.cluster_id)));
    groups.push(brokers[2].open(&replicas(1..=3)).await);
    reaches(&groups[2], 100).await;

    let host = &brokers[2].host;
    let dir = GROUP.dir(host.path()).join("state");
    let saved = truncated::list(host.environment().as_ref(), &dir).expect("it exists");
    let bytes = fs::read(dir.join(saved.first().expect("the records are saved"))).expect("it exists");
    assert!(String::from_utf8_lossy(&bytes).contains("only here"));
    assert!(!groups[2].has_conflict());
}
