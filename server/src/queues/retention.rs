//! Keeps retention from deleting what queues still need: unsettled records, their failures, and the results of tasks.
//!
//! A queue holds its unsettled records for `retention_hold_ms` beyond the topic's `retention_ms`. After that, or when
//! the disk is nearly full, the leader moves them to the dead-letter topic, which ends the hold.

use std::sync::Arc;
use std::time::Duration;

use tidelog_log::{LogConfig, LogReader};
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_raft::metadata::QueuePolicy;
use tidelog_raft::queues::QueueState;
use tidelog_raft::{Group, Hold, ReplicatedLog as _};

use super::commands::Command;
use super::dispatcher::CleanUp;
use super::history::first_entry_since;
use super::record::millis;
use crate::replicas::Node;

/// The oldest parts of the log that the state of a queue refers to.
#[derive(Clone, Copy, Debug)]
struct Needs {
    unsettled: Offset,
    failure: Option<RaftIndex>,
    result: Option<(Offset, RaftIndex)>,
}

/// One run of retention for one queue.
struct Run {
    log: LogReader,
    config: LogConfig,
    policy: QueuePolicy,
    now_ms: i64,
    is_disk_low: bool,
}

/// Returns what the queues of a partition hold. Also asks them to release what they have held for too long.
pub(crate) async fn hold(node: &Node, group: &Group, config: &LogConfig, now_ms: i64) -> Hold {
    let (identity, metadata, mut all) = (group.identity(), node.metadata.state().borrow().clone(), Hold::default());
    let is_disk_low = node.path.metrics.disk().is_some_and(|(free, _)| free / 2 < node.config.disk_reserve_bytes);
    for queue in
        metadata.queues().filter(|queue| queue.topic_id == identity.topic_id).map(Arc::clone).collect::<Vec<_>>()
    {
        let needs = group.look_at_queues(|queues| queues.get(queue.number).map(|state| Needs::of(state)));
        let needs = needs.unwrap_or_else(|| Needs::of(&QueueState::new(queue.start(identity.partition))));
        let run = Run {
            log: group.reader().clone(),
            config: config.clone(),
            policy: queue.configs.policy(),
            now_ms,
            is_disk_low,
        };
        let Some((hold, demands, is_holding_long)) = node.path.blocking.run(move || run.judge(needs)).await else {
            return Hold { offset: Some(Offset::ZERO), index: Some(RaftIndex::ZERO) };
        };
        all = Hold { offset: lower(all.offset, hold.offset), index: lower(all.index, hold.index) };
        let task = node.queues.running.borrow().get(&queue.name).cloned();
        if let Some(task) = task {
            drop(task.send(Command::CleanUp { partition: identity.partition, demands, is_holding_long }).await);
        }
    }
    // A full disk accepts no dead letters, so a hold would never end, and would stop all topics of the broker.
    if node.path.disk_shortage().is_some() { Hold::default() } else { all }
}

impl Needs {
    fn of(state: &QueueState) -> Self {
        let summary = &state.summary;
        let firsts = [state.unsettled.keys().next().copied(), summary.delayed.first(), summary.blocked.first()];
        Self {
            unsettled: firsts.into_iter().flatten().fold(summary.frontier, Offset::min),
            failure: state.unsettled.values().filter_map(|record| record.last_failure).min(),
            result: summary.results.first().zip(summary.results.value_min().map(RaftIndex::new)),
        }
    }
}

impl Run {
    /// Returns what the queue holds, what it must release, and whether it has used half of its time. Blocks.
    fn judge(&self, needs: Needs) -> (Hold, CleanUp, bool) {
        let held_for = self.policy.retention_hold;
        let results_from = needs.result.map(|(_, index)| self.first_entry_within(index, self.policy.result_retention));
        let mut demands = CleanUp { results_before: results_from.unwrap_or_default(), ..CleanUp::default() };
        let mut hold = Hold { offset: needs.result.map(|(offset, _)| offset), index: results_from };
        if held_for.is_zero() {
            return (hold, demands, false);
        }
        hold.offset = lower(hold.offset, Some(needs.unsettled));
        hold.index = lower(hold.index, needs.failure.map(|index| self.first_entry_within(index, held_for)));
        let Some(wanted) = self.log.retention_start(&self.config, self.now_ms) else { return (hold, demands, false) };
        demands.evict_below = if self.is_disk_low { wanted } else { wanted.min(self.start_after(held_for)) };
        (hold, demands, needs.unsettled < wanted.min(self.start_after(held_for / 2)))
    }

    /// Returns the offset below which all records are older than `retention_ms` plus `extra`.
    fn start_after(&self, extra: Duration) -> Offset {
        let retention_ms = Some(self.config.retention_ms.unwrap_or(0).saturating_add(millis(extra).unsigned_abs()));
        let config = LogConfig { retention_ms, retention_bytes: None, ..self.config.clone() };
        self.log.retention_start(&config, self.now_ms).unwrap_or_default()
    }

    /// Returns the first entry from `from` on that is younger than `age`; `from` if the log cannot be read.
    fn first_entry_within(&self, from: RaftIndex, age: Duration) -> RaftIndex {
        first_entry_since(&self.log, from, self.now_ms.saturating_sub(millis(age))).unwrap_or(from)
    }
}

fn lower<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    one.into_iter().chain(other).min()
}
