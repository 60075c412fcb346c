//! Reconciles the open replicas with the metadata: opens, reconfigures, closes and removes them. Reopens replicas that
//! have stopped after an error.
//!
//! A round visits only the topics that have changed, or for which something has failed.

mod deleted_topics;
mod moved_replicas;
mod seedings;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::ready;
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tidelog_log::storage::Durability;
use tidelog_log::{LogConfig, LogIdentity};
use tidelog_proto::group::COORDINATOR_TOPIC;
use tidelog_proto::ids::{PartitionId, TopicId, TopicName};
use tidelog_raft::metadata::{self, FlushMode, MetadataState, TopicSettings};
use tidelog_raft::{Bootstrap, Group, GroupKind, HostError, ReplicaId, ReplicatedLog as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use self::seedings::Seedings;
use super::open_partition::OpenPartition;
use super::{Node, defaults, routing, unopened};
use crate::open_files::OpenFiles;
use crate::partitions::hosted::HostedPartition;
use crate::removal::Removal;
use crate::replicas::rebuild::{replace_lost, replace_own};

/// Maximum number of partitions that are opened or closed concurrently. That work mostly waits for the disk.
const AT_ONCE: usize = 16;

/// The first and the longest delay before failed work is retried.
const RETRY: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));

/// The delay before a retry. It doubles while failures follow each other, also if a replica opens only to stop again.
#[derive(Default)]
struct BackOff {
    /// The last delay, and its end.
    last: Option<(Duration, Instant)>,
}

impl BackOff {
    /// Returns when to retry after a failure.
    fn next(&mut self) -> Instant {
        let recent = self.last.filter(|(_, retried)| retried.elapsed() < RETRY.1 * 2);
        let delay = recent.map_or(RETRY.0, |(delay, _)| (delay * 2).min(RETRY.1));
        self.last.insert((delay, Instant::now() + delay)).1
    }
}

/// The topics that a round visits.
type Topics = BTreeSet<TopicId>;

/// The replicas assigned to this broker.
type Wanted = BTreeMap<LogIdentity, WantedReplica>;

/// A replica assigned to this broker, with its group membership and configs.
#[derive(Clone)]
struct WantedReplica {
    replica: ReplicaId,
    founding: Bootstrap,
    /// Whether the partition has other replicas.
    has_others: bool,
    /// Whether the replica founds a partition of an existing topic alone, as it does after a forced recovery.
    may_be_recovered: bool,
    /// Whether the topic may have objects in tiered storage.
    has_objects: bool,
    /// Whether the replica founds the partition again, from its objects if they have more than its log.
    is_refounder: bool,
    kind: GroupKind,
    topic: TopicName,
    settings: Arc<TopicSettings>,
}

/// Reconciles after every change of the metadata and after failures, until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let (reconciled, deletions) = watch::channel(MetadataState::new());
    let seedings = Seedings::new();
    tokio::select! {
        () = follow_metadata(Arc::clone(&node), &reconciled, &seedings) => {}
        () = deleted_topics::run(&node, deletions) => {}
    }
    seedings.cancel(|_, _| true).await;
}

async fn follow_metadata(node: Arc<Node>, reconciled: &watch::Sender<MetadataState>, seedings: &Seedings) {
    let (mut state, mut stopping) = (node.metadata.state(), node.scope.stopping());
    let (mut known, mut failed) = (MetadataState::new(), Topics::new());
    let (mut back_off, mut retry_at) = (BackOff::default(), None);
    node.host.append_journal().enable();
    loop {
        let now = state.borrow_and_update().clone();
        let mut topics = changed_topics(&known, &now);
        if defaults::update(&node, &now) {
            topics.extend(now.topics().map(|topic| topic.id));
        }
        if retry_at.take_if(|retry_at| *retry_at <= Instant::now()).is_some() {
            topics.extend(std::mem::take(&mut failed));
        }
        failed.extend(reconcile(&node, &now, &topics, reconciled, seedings).await);
        if failed.is_empty() {
            node.lacks_descriptors.store(false, Ordering::Relaxed);
        }
        node.reconciled.send_replace(now.metadata_version());
        known = now;
        loop {
            if !failed.is_empty() {
                retry_at = retry_at.or_else(|| Some(back_off.next()));
            }
            let stopped = tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                stopped = node.peers().stopped() => Some(stopped),
                changed = state.changed() => if changed.is_err() { return } else { break },
                () = seedings.succeeded() => {
                    retry_at = Some(Instant::now());
                    break;
                }
                () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => break,
                () = node.reconcile_again.notified() => None,
            };
            replace_lost(&node).await;
            failed.extend(close_stopped(&node, &known, stopped.unwrap_or_default()).await);
        }
    }
}

/// Returns the topics that were created, changed or deleted.
fn changed_topics(before: &MetadataState, now: &MetadataState) -> Topics {
    now.changed_topics(before).filter_map(|(old, new)| Some(new.or(old)?.id)).collect()
}

/// Reconciles the replicas of `topics` with `state`. Returns the topics for which something failed.
async fn reconcile(
    node: &Arc<Node>,
    state: &MetadataState,
    topics: &Topics,
    reconciled: &watch::Sender<MetadataState>,
    seedings: &Seedings,
) -> Topics {
    routing::publish(node, state, topics);
    if !is_member(node, state) {
        seedings.cancel(|_, _| true).await;
        let all = std::mem::take(&mut *node.partitions());
        close(node, state, all.into_values().collect()).await;
        node.offline.lock().clear();
        return Topics::new();
    }
    let wanted = wanted_here(node, &reconciled.borrow(), state, topics);
    let is_unwanted = |identity: &LogIdentity, replica| {
        topics.contains(&identity.topic_id)
            && !wanted.get(identity).is_some_and(|it| it.replica == replica && it.is_refounder)
    };
    seedings.cancel(is_unwanted).await;
    let unwanted = take_unwanted(node, topics, &wanted);
    close(node, state, unwanted.clone()).await;
    node.offline.lock().retain(|identity| !topics.contains(&identity.topic_id) || wanted.contains_key(identity));
    let (removed, mut failed) = moved_replicas::delete(node, state, topics, unwanted).await;
    failed.extend(open_missing(node, &wanted, seedings).await);
    failed.extend(apply_settings(node, &wanted).await);
    routing::update(node);
    node.plane.set_replica_count(node.partitions().len());
    if topics.iter().any(|topic_id| state.topic(*topic_id).is_none()) {
        node.plane.metrics.keep_topics(|name| state.topic_by_name(name).is_some());
    }
    for (topic_id, confirm) in removed {
        failed.extend((!node.propose_or_log(&confirm).await).then_some(topic_id));
    }
    reconciled.send_replace(state.clone());
    failed
}

/// Checks that the cluster has neither removed nor replaced this broker.
fn is_member(node: &Node, state: &MetadataState) -> bool {
    let directory_id = node.host.me().identity.directory_id;
    if state.broker(node.config.node_id).is_some_and(|broker| broker.directory_id != directory_id) {
        tracing::error!("this broker's ID now belongs to another data directory; stop this broker");
        return false;
    }
    if state.is_removed(directory_id) {
        tracing::error!("this broker was removed from its cluster; stop it");
        return false;
    }
    true
}

/// Returns the replicas of `topics` that are assigned to this broker. `before` is the metadata of the last round.
fn wanted_here(node: &Node, before: &MetadataState, state: &MetadataState, topics: &Topics) -> Wanted {
    let me = node.config.node_id;
    topics
        .iter()
        .filter_map(|topic_id| state.topic(*topic_id))
        .flat_map(|topic| {
            let settings = Arc::new(node.defaults().settings(&topic.configs));
            let kind = kind_of(topic);
            // The first round knows no broker, and cannot tell which topics are new.
            let is_new = before.broker(me).is_some() && before.topic(topic.id).is_none();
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
                let stored = state.tier().topic(identity.topic_id);
                let has_objects = stored.is_some();
                let is_alone = partition.initial_voters == [replica];
                let is_refounder = is_alone && stored.is_some_and(|it| it.refounded.contains(&identity.partition));
                let may_be_recovered = is_refounder || is_alone && !is_new;
                Some((
                    identity,
                    WantedReplica {
                        replica,
                        founding,
                        has_others,
                        may_be_recovered,
                        has_objects,
                        is_refounder,
                        kind,
                        topic,
                        settings,
                    },
                ))
            };
            topic.partitions().filter_map(here).collect::<Vec<_>>()
        })
        .collect()
}

fn kind_of(topic: &metadata::Topic) -> GroupKind {
    let keeps_groups = topic.internal && topic.name.as_str() == COORDINATOR_TOPIC;
    if keeps_groups { GroupKind::ConsumerGroups } else { GroupKind::Records }
}

/// Takes the replicas of `topics` that are no longer assigned to this broker. If a replica was removed and added again,
/// the old instance is among them.
fn take_unwanted(node: &Node, topics: &Topics, wanted: &Wanted) -> Vec<Arc<OpenPartition>> {
    let (mut open, mut unwanted) = (node.partitions(), Vec::new());
    let is_unwanted = |identity: &LogIdentity, open: &mut Arc<OpenPartition>| {
        wanted.get(identity).is_none_or(|wanted| wanted.replica != open.group.replica())
    };
    for &topic_id in topics {
        let [first, last] = [0, u32::MAX].map(|number| LogIdentity { topic_id, partition: PartitionId::new(number) });
        unwanted.extend(open.extract_if(first..=last, is_unwanted).map(|(_, partition)| partition));
    }
    unwanted
}

/// Closes replicas that have stopped after an error. Returns their topics, whose next round opens them again.
async fn close_stopped(node: &Node, state: &MetadataState, stopped: BTreeSet<LogIdentity>) -> Topics {
    let taken: Vec<Arc<OpenPartition>> = {
        let mut open = node.partitions();
        // A replica that is damaged beyond repair would only stop again. It stays until it is rebuilt.
        let can_reopen =
            |_: &LogIdentity, open: &mut Arc<OpenPartition>| open.group.has_stopped() && !open.group.is_lost();
        let take = |identity| open.extract_if(identity..=identity, can_reopen).next().map(|(_, partition)| partition);
        stopped.into_iter().filter_map(take).collect()
    };
    node.offline.lock().extend(taken.iter().map(|partition| partition.group.identity()));
    let topics = taken.iter().map(|partition| partition.group.identity().topic_id).collect();
    close(node, state, taken).await;
    topics
}

/// Closes replicas that were taken from the node.
async fn close(node: &Node, state: &MetadataState, partitions: Vec<Arc<OpenPartition>>) {
    if partitions.is_empty() {
        return;
    }
    // Update the partition table first, so that new requests cannot find the replicas that are being closed.
    for identity in partitions.iter().map(|partition| partition.group.identity()) {
        node.routing.note(identity);
        node.statuses.note(identity);
    }
    routing::update(node);
    let ending = partitions.into_iter().map(|partition| async move {
        let group = &partition.group;
        // If the topic was deleted, skip the clean close: its files are about to be removed anyway.
        let is_deleted = state.topic(group.identity().topic_id).is_none();
        node.plane.metrics.removed(Removal::TopicDeleted, is_deleted.into());
        let had_stopped = group.has_stopped();
        let closed = if is_deleted { group.abandon().await } else { group.close().await };
        // The error that has stopped a replica is logged already.
        if had_stopped { Ok(()) } else { closed }
    });
    if let Err(error) = all_ended(ending).await {
        tracing::warn!(%error, "failed to close unassigned partition cleanly");
    }
}

/// Opens the assigned replicas that are not open yet. Returns the topics of those that failed to open.
async fn open_missing(node: &Arc<Node>, wanted: &Wanted, seedings: &Seedings) -> Topics {
    let missing: Vec<(LogIdentity, WantedReplica)> = {
        let open = node.partitions();
        let missing = wanted.iter().filter(|(identity, _)| !open.contains_key(identity));
        missing.map(|(identity, wanted)| (*identity, wanted.clone())).collect()
    };
    let opened = missing.into_iter().map(|(identity, wanted)| open_one(Arc::clone(node), identity, wanted, seedings));
    // At shutdown, finish the replicas that are being opened, and leave the others.
    let opened = stream::iter(opened).take_while(|_| ready(!*node.scope.stopping().borrow()));
    opened.buffer_unordered(AT_ONCE).filter_map(ready).boxed().collect().await
}

/// Opens a replica; returns its topic if that must be tried again.
async fn open_one(
    node: Arc<Node>,
    identity: LogIdentity,
    wanted: WantedReplica,
    seedings: &Seedings,
) -> Option<TopicId> {
    let WantedReplica { replica, founding, has_others, may_be_recovered, kind, topic, settings, .. } = wanted;
    let durability = durability_of(&settings, has_others);
    let config = settings.log_config(&LogConfig::default());
    if founding == Bootstrap::alone(replica) {
        unopened::salvage_if_accepted(&node, identity, replica, kind).boxed().await;
    }
    // The last descriptors are left for connections, so that an operator can still delete a topic.
    let lacks_descriptors = OpenFiles::read().is_some_and(OpenFiles::is_exhausted);
    if lacks_descriptors && !node.lacks_descriptors.swap(true, Ordering::Relaxed) {
        tracing::error!(partition = %identity, "failed to open partition, will retry: too many open files");
    }
    if lacks_descriptors || wanted.is_refounder && !seedings.is_seeded(&node, identity, replica, &config).boxed().await
    {
        node.offline.lock().insert(identity);
        return Some(identity.topic_id);
    }
    let opened =
        node.host.open_group(identity, replica.incarnation(), founding, config.clone(), durability, kind).await;
    unopened::note_attempt(&node, identity, replica, opened.as_ref().is_err_and(HostError::is_lost));
    match opened {
        Ok(group) => {
            if wanted.has_objects {
                group.expect_objects();
            }
            if may_be_recovered && let Err(error) = recover(&node, &group, wanted.is_refounder).await {
                tracing::error!(partition = %identity, %error, "failed to open partition, will retry");
                node.offline.lock().insert(identity);
                if let Err(error) = group.close().await {
                    tracing::warn!(partition = %identity, %error, "failed to close partition cleanly");
                }
                return Some(identity.topic_id);
            }
            let group = Arc::new(group);
            let hosted = HostedPartition::new(Arc::clone(&group) as _, settings, node.plane.metrics.topic(&topic));
            let hosted =
                Arc::new(hosted.with_objects(Arc::clone(&node.plane.cold)).with_metadata(node.metadata.state()));
            let attachments = node.features.iter().filter_map(|feature| feature.attach(&node, &group)).collect();
            let partition = OpenPartition {
                group,
                hosted,
                attachments,
                has_others: AtomicBool::new(has_others),
                published_end: Mutex::default(),
                damaged_objects: Mutex::default(),
                missing_objects: Mutex::default(),
                compaction_fault: Mutex::default(),
            };
            node.partitions().insert(identity, Arc::new(partition));
            node.routing.note(identity);
            node.statuses.note(identity);
            if node.offline.lock().remove(&identity) {
                tracing::info!(partition = %identity, "replica reopened");
            }
            None
        }
        Err(error) => {
            handle_failure(&node, identity, replica, has_others, config, &error).await;
            Some(identity.topic_id)
        }
    }
}

/// Reports a replica that has failed to open, and starts the remedy for damage.
async fn handle_failure(
    node: &Node,
    identity: LogIdentity,
    replica: ReplicaId,
    has_others: bool,
    config: LogConfig,
    error: &HostError,
) {
    tracing::error!(partition = %identity, %error, "failed to open partition, will retry");
    node.offline.lock().insert(identity);
    node.lacks_descriptors.fetch_or(error.is_out_of_descriptors(), Ordering::Relaxed);
    if !error.is_lost() {
        return;
    }
    node.peers().metrics().damaged_segments.inc();
    if has_others {
        unopened::note_if_leaderless(node, identity, error);
        replace_own(node, identity, replica).await;
    } else {
        unopened::seal(node, identity, config, error).await;
    }
}

/// Prepares all features for a partition that a forced recovery may have shortened.
async fn recover(node: &Node, group: &Group, is_refounder: bool) -> io::Result<()> {
    if is_refounder && !node.host.is_founded(group.identity(), group.replica()).await? {
        node.host.note_founded(group.identity(), group.replica()).await?;
    }
    for feature in &node.features {
        if let Some(work) = feature.recover(node, group) {
            work.await?;
        }
    }
    Ok(())
}

/// Applies changed configs to open replicas; returns the topics for which that failed.
async fn apply_settings(node: &Node, wanted: &Wanted) -> Topics {
    let changed: Vec<(Arc<OpenPartition>, WantedReplica)> = {
        let open = node.partitions();
        let pairs = wanted.iter().filter_map(|(identity, wanted)| Some((open.get(identity)?, wanted)));
        let changed = pairs.filter(|(partition, wanted)| {
            partition.hosted.settings() != wanted.settings
                || partition.has_others.load(Ordering::Relaxed) != wanted.has_others
        });
        changed.map(|(partition, wanted)| (Arc::clone(partition), wanted.clone())).collect()
    };
    let mut failed = Topics::new();
    for (partition, WantedReplica { settings, has_others, .. }) in changed {
        let durability = durability_of(&settings, has_others);
        match partition.group.set_config(settings.log_config(&LogConfig::default()), durability).await {
            Ok(()) => {
                partition.hosted.set_settings(settings);
                partition.has_others.store(has_others, Ordering::Relaxed);
            }
            Err(error) => {
                failed.insert(partition.group.identity().topic_id);
                tracing::error!(partition = ?partition.group, %error, "failed to apply topic configs, will retry");
            }
        }
    }
    failed
}

/// Runs the futures that close partitions, several at a time, and waits for all of them.
///
/// # Errors
/// Returns the first error, after all partitions have been closed or have failed to close.
pub(crate) async fn all_ended(ending: impl Iterator<Item = impl Future<Output = io::Result<()>>>) -> io::Result<()> {
    let ended: Vec<io::Result<()>> = stream::iter(ending).buffer_unordered(AT_ONCE).collect().await;
    ended.into_iter().collect()
}

/// Reopens the replica of the metadata group whenever it has stopped after an error, until the node stops.
pub(crate) async fn keep_metadata_open(node: Arc<Node>) {
    let (mut stopping, mut back_off) = (node.scope.stopping(), BackOff::default());
    loop {
        let retry = async {
            node.metadata.stopped().await;
            sleep_until(back_off.next()).await;
        };
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => break,
            () = retry => {}
        }
        match node.host.reopen_metadata(&node.metadata).await {
            Ok(()) => tracing::info!("metadata replica reopened"),
            Err(error) => tracing::error!(%error, "failed to reopen the metadata replica, will retry"),
        }
    }
    if let Err(error) = node.host.note_superseded_metadata(&node.metadata).await {
        tracing::error!(%error, "failed to mark the metadata as superseded");
    }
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
