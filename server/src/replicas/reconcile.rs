//! Reconciles the open replicas with the metadata: opens, reconfigures, closes and removes them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::ready;
use futures_util::{StreamExt, stream};
use tidelog_log::storage::Durability;
use tidelog_log::{LogConfig, LogIdentity};
use tidelog_proto::group::COORDINATOR_TOPIC;
use tidelog_proto::ids::{LeaderEpoch, TopicId, TopicName};
use tidelog_raft::metadata::{self, FlushMode, MetadataCommand, MetadataState, TopicSettings};
use tidelog_raft::{Bootstrap, Coordinator, GroupKind, Leadership, ReplicaId, ReplicatedLog as _};

use super::Node;
use super::open_partition::OpenPartition;
use crate::consumer_groups::Coordination;
use crate::partitions::hosted::HostedPartition;
use crate::partitions::table::{ClusterSnapshot, Placement, Topic};
use crate::replicas::rebuild::{replace_lost, replace_own};

/// Maximum number of partitions that are opened or closed concurrently. That work mostly waits for the disk.
const AT_ONCE: usize = 16;

/// Delay before failed changes are retried.
const RETRY: Duration = Duration::from_secs(5);

/// The replicas assigned to this broker.
type Wanted = BTreeMap<LogIdentity, WantedReplica>;

/// A replica assigned to this broker, with its group membership and configs.
#[derive(Clone)]
struct WantedReplica {
    replica: ReplicaId,
    founding: Bootstrap,
    /// Whether the partition has other replicas.
    has_others: bool,
    kind: GroupKind,
    topic: TopicName,
    settings: Arc<TopicSettings>,
}

/// Reconciles after every change of the metadata, until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let (mut state, mut stopping) = (node.metadata.state(), node.stopping.subscribe());
    let mut leaders = node.peers().leaders();
    loop {
        let now = state.borrow_and_update().clone();
        leaders.borrow_and_update();
        let has_failed = reconcile(&node, &now).await;
        node.reconciled.send_replace(now.metadata_version());
        let retry = async { if has_failed { tokio::time::sleep(RETRY).await } else { std::future::pending().await } };
        let mut retry = std::pin::pin!(retry);
        loop {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                changed = state.changed() => if changed.is_err() { return } else { break },
                () = &mut retry => break,
                () = node.reconcile_again.notified() => break,
                // Update the partition table when a leader changes, so that clients are redirected to the current
                // leader.
                changed = leaders.changed() => if changed.is_err() { return },
            }
            node.path.table.replace(topology_of(&node, &now));
        }
    }
}

/// Reconciles the open replicas with `state`. Returns `true` if something failed and must be retried.
async fn reconcile(node: &Arc<Node>, state: &MetadataState) -> bool {
    let Some(wanted) = wanted_here(node, state) else {
        close_unwanted(node, state, &Wanted::new()).await;
        return false;
    };
    close_unwanted(node, state, &wanted).await;
    replace_lost(node).await;
    let (removed, mut has_failed) = delete_removed(node, state).await;
    has_failed |= open_missing(node, &wanted).await;
    has_failed |= apply_settings(node, &wanted).await;
    node.path.table.replace(topology_of(node, state));
    node.path.metrics.keep_topics(|name| state.topic_by_name(name).is_some());
    for confirm in removed {
        has_failed |= !node.propose_or_log(&confirm).await;
    }
    has_failed | remove_deleted(node, state).await
}

/// Returns the replicas assigned to this broker, or `None` if it was removed from the cluster.
fn wanted_here(node: &Node, state: &MetadataState) -> Option<Wanted> {
    let me = node.config.node_id;
    let directory_id = node.host.me().identity.directory_id;
    if state.broker(me).is_some_and(|broker| broker.directory_id != directory_id) {
        tracing::error!("this broker's ID now belongs to another data directory; stop this broker");
        return None;
    }
    if state.is_removed(directory_id) {
        tracing::error!("this broker was removed from its cluster; stop it");
        return None;
    }
    let wanted = state
        .topics()
        .flat_map(|topic| {
            let settings = Arc::new(topic.configs.settings(&node.config.topic));
            let keeps_groups = topic.internal && topic.name.as_str() == COORDINATOR_TOPIC;
            let kind = if keeps_groups { GroupKind::ConsumerGroups } else { GroupKind::Records };
            let here = |(identity, partition): (LogIdentity, &metadata::Partition)| {
                let (replica, settings) = (partition.replica_on(me)?, Arc::clone(&settings));
                let topic = topic.name.clone();
                if partition.left.iter().any(|left| left.broker() == me) {
                    // Do not create the new replica until this broker has deleted the previous replica's files and
                    // confirmed the deletion.
                    return None;
                }
                let founding = if partition.initial_voters.contains(&replica) {
                    let is_first = partition.replicas.first() == Some(&replica);
                    let is_preferred = is_first && (!partition.is_moving || partition.initial_voters.len() == 1);
                    Bootstrap::Member {
                        initial_voters: partition.initial_voters.iter().copied().collect(),
                        is_preferred,
                    }
                } else {
                    Bootstrap::Learner
                };
                let has_others = partition.replicas.len() > 1 || partition.is_moving;
                Some((identity, WantedReplica { replica, founding, has_others, kind, topic, settings }))
            };
            topic.partitions().filter_map(here).collect::<Vec<_>>()
        })
        .collect();
    Some(wanted)
}

/// Closes replicas that are no longer assigned to this broker. If a replica was removed and added again, the old
/// instance is closed too.
async fn close_unwanted(node: &Node, state: &MetadataState, wanted: &Wanted) {
    let unwanted: Vec<Arc<OpenPartition>> = {
        let mut open = node.partitions();
        let is_wanted = |identity: &LogIdentity, open: &OpenPartition| {
            wanted.get(identity).is_some_and(|wanted| wanted.replica == open.group.replica())
        };
        let gone = open.iter().filter(|(identity, partition)| !is_wanted(identity, partition));
        let gone: Vec<LogIdentity> = gone.map(|(identity, _)| *identity).collect();
        gone.into_iter().filter_map(|identity| open.remove(&identity)).collect()
    };
    if !unwanted.is_empty() {
        // Update the partition table first, so that new requests cannot find the replicas that are being closed.
        node.path.table.replace(topology_of(node, state));
        let ending = unwanted.into_iter().map(|partition| async move {
            // If the topic was deleted, skip the clean close: its files are about to be removed anyway.
            match state.topic(partition.group.identity().topic_id) {
                Some(_) => partition.group.close().await,
                None => partition.group.abandon().await,
            }
        });
        if let Err(error) = all_ended(ending).await {
            tracing::warn!(%error, "failed to close unassigned partition cleanly");
        }
    }
}

/// Deletes the files of replicas removed from their groups. Returns the metadata commands that confirm the deletions,
/// and whether any deletion failed. Must run before replicas are opened, so that a replica that was removed and added
/// again starts empty.
async fn delete_removed(node: &Node, state: &MetadataState) -> (Vec<MetadataCommand>, bool) {
    let me = node.config.node_id;
    let partitions = state.topics().flat_map(|topic| topic.partitions());
    let left = partitions.flat_map(|(identity, partition)| {
        let left = partition.left.iter().filter(|replica| replica.broker() == me);
        left.map(move |replica| (identity, *replica, partition.replica_on(me).is_some()))
    });
    let left: Vec<(LogIdentity, ReplicaId, bool)> = left.collect();
    let (mut removed, mut has_failed) = (Vec::new(), false);
    for (identity, replica, is_held) in left {
        // An open partition has been assigned to this broker again. In that case the removed replica's files are
        // already deleted.
        let is_open = node.partitions().contains_key(&identity);
        let outcome = match is_held {
            _ if is_open => Ok(()),
            // The replica is being rebuilt after damage. Keep its old files, which may still help to recover records.
            true => node.host.quarantine(identity).await.map(|dir| {
                tracing::warn!(partition = %identity, dir = %dir.display(), "rebuilding replica; old files kept");
            }),
            false => node.host.remove_group(identity).await,
        };
        if let Err(error) = outcome {
            has_failed = true;
            tracing::error!(partition = %identity, %error, "failed to delete files of removed replica, will retry");
            continue;
        }
        let (topic_id, partition) = (identity.topic_id, identity.partition);
        removed.push(MetadataCommand::ReplicaRemoved { topic_id, partition, replica });
    }
    (removed, has_failed)
}

/// Opens the assigned replicas that are not open yet. Returns `true` if any of them failed to open.
async fn open_missing(node: &Arc<Node>, wanted: &Wanted) -> bool {
    let missing: Vec<(LogIdentity, WantedReplica)> = {
        let open = node.partitions();
        let missing = wanted.iter().filter(|(identity, _)| !open.contains_key(identity));
        missing.map(|(identity, wanted)| (*identity, wanted.clone())).collect()
    };
    let opened = missing.into_iter().map(|(identity, wanted)| open_one(Arc::clone(node), identity, wanted));
    let failures = stream::iter(opened).buffer_unordered(AT_ONCE).filter(|opened| ready(!opened)).count().await;
    if failures == 0 {
        node.lacks_descriptors.store(false, Ordering::Relaxed);
    }
    failures > 0
}

/// Opens a replica; returns `false` if that failed.
async fn open_one(node: Arc<Node>, identity: LogIdentity, wanted: WantedReplica) -> bool {
    let WantedReplica { replica, founding, has_others, kind, topic, settings } = wanted;
    let durability = durability_of(&settings, has_others);
    let config = settings.log_config(&LogConfig::default());
    match node.host.open_group(identity, replica.incarnation(), founding, config, durability, kind).await {
        Ok(group) => {
            let group = Arc::new(group);
            let hosted =
                Arc::new(HostedPartition::new(Arc::clone(&group) as _, settings, node.path.metrics.topic(&topic)));
            let retention = node.config.offsets_retention;
            let coordinate = |coordinator: &Coordinator| {
                Coordination::start(
                    coordinator.clone(),
                    node.metadata.state(),
                    retention,
                    node.path.metrics.rebalances.clone(),
                )
            };
            let coordination = group.coordinator().map(coordinate);
            let partition = OpenPartition { group, hosted, coordination, has_others: AtomicBool::new(has_others) };
            node.partitions().insert(identity, Arc::new(partition));
            true
        }
        Err(error) => {
            tracing::error!(partition = %identity, %error, "failed to open partition, will retry");
            if error.is_out_of_descriptors() {
                node.lacks_descriptors.store(true, Ordering::Relaxed);
            }
            if error.is_lost() {
                node.peers().metrics().damaged_segments.inc();
            }
            if error.is_lost() && has_others {
                replace_own(&node, identity, replica).await;
            }
            false
        }
    }
}

/// Applies changed configs to open replicas; returns `true` if that failed.
async fn apply_settings(node: &Node, wanted: &Wanted) -> bool {
    let changed: Vec<(Arc<OpenPartition>, WantedReplica)> = {
        let open = node.partitions();
        let pairs = wanted.iter().filter_map(|(identity, wanted)| Some((open.get(identity)?, wanted)));
        let changed = pairs.filter(|(partition, wanted)| {
            partition.hosted.settings() != wanted.settings
                || partition.has_others.load(Ordering::Relaxed) != wanted.has_others
        });
        changed.map(|(partition, wanted)| (Arc::clone(partition), wanted.clone())).collect()
    };
    let mut has_failed = false;
    for (partition, WantedReplica { settings, has_others, .. }) in changed {
        let durability = durability_of(&settings, has_others);
        match partition.group.set_config(settings.log_config(&LogConfig::default()), durability).await {
            Ok(()) => {
                partition.hosted.set_settings(settings);
                partition.has_others.store(has_others, Ordering::Relaxed);
            }
            Err(error) => {
                has_failed = true;
                tracing::error!(partition = ?partition.group, %error, "failed to apply topic configs, will retry");
            }
        }
    }
    has_failed
}

/// Deletes the files of deleted topics and confirms the deletion; returns `true` if that failed.
async fn remove_deleted(node: &Node, state: &MetadataState) -> bool {
    let me = node.config.node_id;
    let mut has_failed = false;
    let pending: BTreeSet<TopicId> = state.deletions_pending_on(me).collect();
    for topic_id in pending {
        if let Err(error) = node.host.remove_topic(topic_id).await {
            has_failed = true;
            tracing::error!(topic = %topic_id, %error, "failed to delete files of deleted topic, will retry");
            continue;
        }
        let confirm = MetadataCommand::ReplicaDataDeleted { broker_id: me, topic_id };
        has_failed |= !node.propose_or_log(&confirm).await;
    }
    has_failed
}

/// Runs the futures that close partitions, several at a time, and waits for all of them.
///
/// # Errors
/// Returns the first error, after all partitions have been closed or have failed to close.
pub(super) async fn all_ended(ending: impl Iterator<Item = impl Future<Output = io::Result<()>>>) -> io::Result<()> {
    let ended: Vec<io::Result<()>> = stream::iter(ending).buffer_unordered(AT_ONCE).collect().await;
    ended.into_iter().collect()
}

/// Builds the snapshot of all topics, which produce and fetch calls use to look up partitions. Also publishes the
/// cluster version to them.
fn topology_of(node: &Node, state: &MetadataState) -> ClusterSnapshot {
    node.path.set_cluster_version(state.cluster_version());
    let (open, mut topology) = (node.partitions(), ClusterSnapshot::default());
    for (broker_id, broker) in state.brokers() {
        topology.put_broker(broker_id, broker.address.as_str());
    }
    for topic in state.topics() {
        let placement = |(identity, _): (LogIdentity, &metadata::Partition)| match open.get(&identity) {
            Some(open) => Placement::Here(Arc::clone(&open.hosted)),
            None => {
                let unled = Leadership { leader: None, epoch: LeaderEpoch::new(0), is_serving: false };
                Placement::Elsewhere(node.peers().leader(identity).unwrap_or(unled))
            }
        };
        topology.put_topic(Arc::new(Topic {
            id: topic.id,
            name: topic.name.clone(),
            is_internal: topic.internal,
            partitions: topic.partitions().map(placement).collect(),
        }));
    }
    topology
}

/// Returns whether a record must be synced, or only written, before it counts as stored. Replicated partitions always
/// sync. Otherwise a power failure could silently erase acknowledged records from a replica, which might then vote for
/// a leader that lacks them.
fn durability_of(settings: &TopicSettings, has_others: bool) -> Durability {
    match settings.flush_mode {
        FlushMode::Commit => Durability::Synced,
        FlushMode::Interval if has_others => Durability::Synced,
        FlushMode::Interval => Durability::Written,
    }
}
