//! Keeps retention from deleting what queues still need: unsettled records, their failures, and the results of tasks.
//!
//! A queue holds its unsettled records for `retention_hold_ms` beyond the topic's `retention_ms`. After that, or when
//! the disks of a majority are nearly full, the leader copies them to the dead-letter topic, so that retention can delete them. If
//! they cannot be copied, the hold still ends, at the limit that `holds` sets.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use tidelog_log::{LogConfig, LogIdentity};
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_raft::metadata::{Queue, QueuePolicy};
use tidelog_raft::queues::{QueueChange, QueueNumber, QueueState};
use tidelog_raft::{Group, Hold, ReplicatedLog as _, RunningTime, WholeLog};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::commands::{Command, QueueTasks};
use super::dispatcher::CleanUp;
use super::history::first_entry_since;
use super::holds;
use super::partition::{LedPartition, Waiter};
use super::record::millis;
use super::starts;
use crate::replicas::clean_up::by_the_clock;
use crate::replicas::feature::Feature;
use crate::replicas::{Node, disks};

/// How long retention waits for the queues of a partition. After that, it deletes nothing until its next run.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);

/// How many partitions delete their history at the same time, so that one without a quorum does not delay the others.
const DROPPING_MAX: usize = 16;

/// The oldest record, failure and result that a queue still needs from the log.
#[derive(Clone, Copy, Debug)]
struct Needs {
    unsettled: Offset,
    failure: Option<RaftIndex>,
    result: Option<(Offset, RaftIndex)>,
    /// Whether the queue has settled every record, and keeps no history that time or retention could end.
    is_idle: bool,
}

/// One run of retention for one partition.
struct Run {
    log: WholeLog,
    config: LogConfig,
    /// The log start offset that retention would set if there were no queues.
    wanted: Offset,
    /// The time of holds. The outages of the store that has the partition's backlog are lost too.
    now: RunningTime,
    is_disk_low: bool,
    /// The topic's `queue_hold_max_ms`.
    hold_max: Option<Duration>,
}

/// The outcome of a run for one queue.
struct Verdict {
    /// What the queue still needs.
    hold: Hold,
    /// The part of it that lies within the limit of its hold.
    limited: Hold,
    /// What the queue must release.
    demands: CleanUp,
    /// Whether the queue has blocked retention for half of `retention_hold_ms`.
    is_holding_long: bool,
    /// Whether the queue keeps records beyond the limit of its hold.
    is_overdue: bool,
}

/// Holds what queues still need against retention and compaction, and rewinds them after a recovery.
#[derive(Debug)]
pub(crate) struct QueueHolds(pub(crate) Arc<QueueTasks>);

impl Feature for QueueHolds {
    fn recover<'a>(&self, node: &'a Node, group: &'a Group) -> Option<BoxFuture<'a, io::Result<()>>> {
        Some(Box::pin(starts::rewind(node, group)))
    }

    fn hold<'a>(
        &'a self,
        node: &'a Node,
        group: &'a Group,
        config: &'a LogConfig,
        now: Option<&'a RunningTime>,
    ) -> Option<BoxFuture<'a, Hold>> {
        Some(Box::pin(hold(node, &self.0, group, config, now)))
    }

    fn uncompacted_from(&self, node: &Node, group: &Group) -> Option<Offset> {
        first_held_against_compaction(node, group)
    }

    fn maintain<'a>(&'a self, node: &'a Node) -> Option<BoxFuture<'a, ()>> {
        node.plane.disk_reserve.lock().end_loans();
        Some(Box::pin(drop_spare_history(node, &self.0)))
    }
}

/// Returns the oldest offset and log entry that a partition's queues still need. Retention must keep both. Also asks
/// each queue to evict records held for too long.
pub async fn hold(
    node: &Node,
    tasks: &QueueTasks,
    group: &Group,
    config: &LogConfig,
    now: Option<&RunningTime>,
) -> Hold {
    let (identity, metadata) = (group.identity(), node.metadata.state().borrow().clone());
    let queues = node.queue_index.of_topic(&metadata, identity.topic_id);
    remove_deleted(group, &queues, metadata.last_queue()).await;
    // Dead letters cannot be written to a full disk. Holding records would then never end, and would block every topic
    // on the broker. Only a queue with `on_disk_low=hold` prefers that to a loss.
    let is_full = disks::is_full_for_majority(node, identity) && !offloads(node, identity);
    let queues: Vec<_> = queues.iter().filter(|queue| !is_full || queue.configs.hold_on_low_disk()).cloned().collect();
    if queues.is_empty() {
        return Hold::default();
    }
    let held = timeout(ANSWERED_WITHIN, ask_queues(node, tasks, group, &queues, config, now)).await;
    held.ok().flatten().unwrap_or(Hold { offset: Some(Offset::ZERO), index: Some(RaftIndex::ZERO) })
}

/// Returns the first record that a queue of the partition holds against retention.
pub(crate) fn first_held(node: &Node, group: &Group) -> Option<Offset> {
    let metadata = node.metadata.state().borrow().clone();
    let queues = node.queue_index.of_topic(&metadata, group.identity().topic_id);
    let holding = queues.iter().filter(|queue| !queue.configs.retention_hold().is_zero());
    holding.map(|queue| Needs::of_queue(group, queue).unsettled).min()
}

/// Returns the first record that compaction must leave alone.
///
/// Only a queue with `on_disk_low=hold` holds records against compaction. A config file can enable that unchecked.
pub(crate) fn first_held_against_compaction(node: &Node, group: &Group) -> Option<Offset> {
    let metadata = node.metadata.state().borrow().clone();
    let queues = node.queue_index.of_topic(&metadata, group.identity().topic_id);
    let holding = queues.iter().filter(|queue| queue.configs.hold_on_low_disk());
    holding.map(|queue| Needs::of_queue(group, queue).unsettled).min()
}

/// Returns the first record that a queue has not settled, including those that are delayed or blocked.
pub(super) fn first_unsettled(state: &QueueState) -> Offset {
    let summary = &state.summary;
    let firsts = [state.unsettled.keys().next().copied(), summary.delayed.first(), summary.blocked.first()];
    firsts.into_iter().flatten().fold(summary.frontier, Offset::min)
}

/// Checks whether a partition frees its disks by uploads, so that giving up records would gain nothing.
fn offloads(node: &Node, identity: LogIdentity) -> bool {
    node.partitions().get(&identity).is_some_and(|open| open.hosted.settings().offloads())
}

/// Deletes the settled records of topics that keep them only while there is room, if a disk of theirs is full. A disk
/// that is only low is no reason, because a consumer group may still want them.
async fn drop_spare_history(node: &Node, tasks: &QueueTasks) {
    let Some(topics) = tasks.spare_history.get() else { return };
    let Some(now) = node.clock().running() else { return };
    let metadata = node.metadata.state().borrow().clone();
    let mut full = Vec::new();
    for topic in topics.list().into_iter().filter_map(|id| metadata.topic(id)) {
        // Any other queue would give up its unsettled records too.
        let queues = node.queue_index.of_topic(&metadata, topic.id);
        let holds_all =
            |queue: &Arc<Queue>| queue.configs.hold_on_low_disk() && queue.configs.retention_hold() == holds::LONGEST;
        if queues.is_empty() || !queues.iter().all(holds_all) || holds::limit(node, topic) != Some(holds::LONGEST) {
            continue;
        }
        let identities = topic.partitions().map(|(identity, _)| identity);
        full.extend(
            identities.filter(|identity| disks::is_full_for_any(node, *identity) && !offloads(node, *identity)),
        );
    }
    stream::iter(full).for_each_concurrent(DROPPING_MAX, |identity| drop_settled(node, tasks, identity, &now)).await;
}

/// Deletes all records that the queues of a partition do not hold, if this broker leads it.
async fn drop_settled(node: &Node, tasks: &QueueTasks, identity: LogIdentity, now: &RunningTime) {
    let open = node.partitions().get(&identity).cloned();
    let Some(open) = open.filter(|open| open.group.leadership().borrow().is_serving) else { return };
    let config = LogConfig { retention_bytes: Some(0), ..open.hosted.settings().log_config(&LogConfig::default()) };
    let held = hold(node, tasks, &open.group, &config, Some(now)).await;
    if let Err(error) = open.group.apply_retention(&by_the_clock(&config, now), now.now_ms(), held).await {
        tracing::warn!(partition = %identity, %error, "failed to delete settled records, will retry");
    }
}

/// Asks each queue what it needs. Returns `None` if a queue's task does not answer, as during a leader change.
async fn ask_queues(
    node: &Node,
    tasks: &QueueTasks,
    group: &Group,
    queues: &[Arc<Queue>],
    config: &LogConfig,
    now: Option<&RunningTime>,
) -> Option<Hold> {
    // Without a confirmed time, nothing has aged.
    let now = now.cloned().unwrap_or_else(RunningTime::unknown);
    let partition = group.identity().partition;
    let log = group.whole_log();
    let config = config.clone();
    let is_disk_low = disks::is_low_for_majority(node, group.identity()) && !offloads(node, group.identity());
    let needs_store = offloads(node, group.identity()) || log.log_start_offset() < log.local.log_start_offset();
    let is_unreadable = needs_store && node.outage_history.is_store_unreadable(Instant::now());
    let outages = if needs_store { node.outage_history.of_store(is_unreadable, Instant::now()) } else { Vec::new() };
    let ms_at = |instant: Instant| now.now_ms().saturating_sub(millis(instant.elapsed()));
    let readable = now.without(outages.iter().map(|outage| ms_at(outage.start)..ms_at(outage.end)));
    let retention = by_the_clock(&config, &now);
    let hold_max = holds::limit(node, node.metadata.state().borrow().topic(group.identity().topic_id)?);
    let needs = |queue: &Queue| Needs::of_queue(group, queue);
    // Log entries applied after this read of the state may contain failures and results, so keep those entries too.
    let unseen = log.local.committed_end();
    let asked: Vec<_> = queues.iter().map(|queue| (Arc::clone(queue), needs(queue))).collect();
    let judge_all = move || {
        let wanted = log.retention_start(&retention, readable.now_ms()).unwrap_or_default();
        let run = Run { log, config, wanted, now: readable, is_disk_low, hold_max };
        // An idle queue is not woken, unless retention has records to delete.
        let has_work = run.wanted > run.log.log_start_offset();
        let judged = asked.into_iter().filter(|(_, needs)| has_work || !needs.is_idle);
        let judged = judged.map(|(queue, needs)| (run.judge(&queue.configs.policy(), needs), queue, needs.unsettled));
        (run.wanted, judged.collect::<Vec<_>>())
    };
    let (wanted, mut judged) = node.plane.blocking.run(judge_all).await?;
    let is_serving = group.leadership().borrow().is_serving;
    let is_overdue = judged.iter().any(|(verdict, ..)| verdict.is_overdue);
    // Records in a failing store cannot be copied, and take no disk.
    let can_copy = is_serving && !is_unreadable;
    let is_grace_over = tasks.overdue.note(group.identity(), is_overdue && can_copy, &now);
    for (verdict, ..) in &mut judged {
        if !holds::has_grace(hold_max, needs_store) || is_grace_over && verdict.is_overdue {
            verdict.end_hold();
        }
    }
    let index = judged.iter().filter_map(|(verdict, ..)| verdict.hold.index).chain([unseen]).min();
    if !is_serving {
        return Some(Hold { offset: Some(Offset::ZERO), index });
    }
    let mut start = judged.iter().filter_map(|(verdict, ..)| verdict.hold.offset).fold(wanted, Offset::min);
    for (Verdict { demands, is_holding_long, .. }, queue, unsettled) in judged {
        let task = tasks.running.borrow().get(&queue.name).cloned()?;
        task.send(Command::CleanUp { partition, demands, is_holding_long }).await.ok()?;
        if start > group.log_start_offset() && start <= unsettled {
            // An operator may have reset an older record since the state was read. Block further resets, wait until the
            // pending ones are committed, and read the state again.
            let (reply, committed) = oneshot::channel();
            let stop_resets = move |led: &mut LedPartition| {
                led.retained_from = start;
                led.wait(Waiter::Call(reply));
            };
            task.send(Command::Visit(partition, Box::new(stop_resets))).await.ok()?;
            committed.await.ok()?;
            start = start.min(needs(&queue).unsettled);
        }
    }
    Some(Hold { offset: Some(start), index })
}

/// Removes the state of deleted queues, if this broker leads the partition. `last` is the newest queue known to this
/// broker. The state of any newer queue is kept.
async fn remove_deleted(group: &Group, existing: &[Arc<Queue>], last: QueueNumber) {
    let existing: BTreeSet<QueueNumber> = existing.iter().map(|queue| queue.number).collect();
    let stored: Vec<QueueNumber> = group.look_at_queues(|queues| queues.iter().map(|(number, _)| number).collect());
    for number in stored.into_iter().filter(|number| *number <= last && !existing.contains(number)) {
        let epoch = group.leadership().borrow().epoch;
        if !matches!(
            timeout(ANSWERED_WITHIN, group.change_queue(&QueueChange::deletion(number), epoch)).await,
            Ok(Ok(_))
        ) {
            // The next run of retention tries again.
            return;
        }
    }
}

impl Needs {
    fn of_queue(group: &Group, queue: &Queue) -> Self {
        let kept = group.log_start_offset()..*group.last_stable_offset().borrow();
        let needs = group.look_at_queues(|queues| queues.get(queue.number).map(|state| Self::of(state, &kept)));
        needs.unwrap_or_else(|| Self::of(&QueueState::new(queue.start(group.identity().partition)), &kept))
    }

    /// `kept` are the offsets that a queue can read.
    fn of(state: &QueueState, kept: &Range<Offset>) -> Self {
        let summary = &state.summary;
        let unsettled = first_unsettled(state);
        let has_old_endings = summary.endings.first().is_some_and(|first| first < kept.start);
        let has_history = has_old_endings || !summary.results.is_empty() || !state.message_ids.is_empty();
        Self {
            unsettled,
            is_idle: unsettled >= kept.end && !has_history,
            failure: state.unsettled.values().filter_map(|record| record.last_failure).min(),
            result: summary.results.first().zip(summary.results.value_min().map(RaftIndex::new)),
        }
    }
}

impl Verdict {
    fn end_hold(&mut self) {
        self.hold = self.limited;
        // Followers keep results for as long as the state lists them.
        if self.is_overdue {
            self.demands.results_before = self.demands.results_before.max(self.limited.index.unwrap_or_default());
        }
    }
}

impl Run {
    /// Decides what a queue may keep. May block the thread.
    fn judge(&self, policy: &QueuePolicy, needs: Needs) -> Verdict {
        let (wanted, held_for) = (self.wanted, holds::within(policy.retention_hold, self.hold_max));
        let results_from = needs.result.map(|(_, index)| self.first_entry_within(index, policy.result_retention));
        let mut demands = CleanUp { results_before: results_from.unwrap_or_default(), ..CleanUp::default() };
        let mut hold = Hold { offset: needs.result.map(|(offset, _)| offset), index: results_from };
        if self.is_disk_low {
            hold = Hold::default();
        }
        let mut is_holding_long = false;
        if !held_for.is_zero() {
            hold.offset = lower(hold.offset, Some(needs.unsettled));
            hold.index = lower(hold.index, needs.failure.map(|index| self.first_entry_within(index, held_for)));
            let evicts_all = self.is_disk_low && !policy.holds_on_low_disk;
            demands.evict_below = if evicts_all { wanted } else { wanted.min(self.start_after(held_for)) };
            is_holding_long = needs.unsettled < wanted.min(self.start_after(held_for / 2));
        }
        let limited = self.limited(hold, self.hold_max.unwrap_or_else(|| holds::unasked_end(policy.retention_hold)));
        let start = |hold: Hold| hold.offset.map_or(wanted, |held| held.min(wanted)).max(self.log.log_start_offset());
        Verdict { hold, limited, demands, is_holding_long, is_overdue: start(hold) < start(limited) }
    }

    /// Ends a hold at `limit`, whatever the queue still needs.
    fn limited(&self, hold: Hold, limit: Duration) -> Hold {
        if limit.is_zero() {
            return Hold::default();
        }
        Hold {
            offset: hold.offset.map(|offset| offset.max(self.start_after(limit))),
            index: hold.index.map(|index| self.first_entry_within(index, limit)),
        }
    }

    /// Returns the offset below which all records are older than `retention_ms` plus `extra`.
    fn start_after(&self, extra: Duration) -> Offset {
        let age = Duration::from_millis(self.config.retention_ms.unwrap_or(0)).saturating_add(extra);
        let retention_ms = Some(self.now.extended_ms(millis(age).unsigned_abs()));
        let config = LogConfig { retention_ms, retention_bytes: None, ..self.config.clone() };
        self.log.retention_start(&config, self.now.now_ms()).unwrap_or_default()
    }

    /// Returns the index of the first entry that is younger than `age`, searching from the index `from`. Returns `from`
    /// if the log cannot be read.
    fn first_entry_within(&self, from: RaftIndex, age: Duration) -> RaftIndex {
        let since_ms = self.now.before(age);
        let objects = self.log.tier.as_ref().filter(|tier| !tier.is_copy);
        let cold = objects.and_then(|tier| tier.first_row_since(since_ms)).map(|start| start.index.max(from));
        let local = || first_entry_since(&self.log.local, from, since_ms).ok();
        cold.filter(|index| *index < self.log.local.raft_start()).or_else(local).unwrap_or(from)
    }
}

fn lower<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    one.into_iter().chain(other).min()
}
