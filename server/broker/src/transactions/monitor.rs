//! Watches the open transactions of the partitions that this broker leads, so that no reader waits for one forever.
//!
//! A `Begin` may arrive after its partition has forgotten the `End`. The coordinator then reports the transaction as
//! finished, and the leader aborts it. If the coordinator has lost the transaction, only an operator knows the outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tidelog_log::LogIdentity;
use tidelog_proto::group::TransactionalId;
use tidelog_proto::ids::{Offset, ProducerId};
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::transactions::{AbortedRanges, End, Outcome, Progress, TransactionNumber};
use tokio::time::{Instant, sleep, timeout};

use super::{TransactionService, led, outcome, participants, topic_name};
use crate::finding::{AlertRule, Finding};
use crate::replicas::Node;

/// The interval between two looks at the partitions.
const INTERVAL: Duration = Duration::from_secs(5);

/// How long a transaction is open before its coordinator is asked, and the time until each further question.
const FIRST_QUESTION: Duration = Duration::from_secs(10);
const NEXT_QUESTION: Duration = Duration::from_secs(60);

/// How many coordinators are asked at a time, and how many in one round, which bounds its duration.
const QUESTIONS_AT_ONCE: usize = 64;
const QUESTIONS_MAX: usize = 4096;

/// How long after its timeout a transaction that has not ended everywhere counts as stuck.
const OVERDUE: Duration = Duration::from_secs(30);

/// The result of the latest look.
#[derive(Default)]
pub(super) struct Monitor {
    open: BTreeMap<Key, Seen>,
    /// The partition with the most aborted ranges, and their number.
    ranges: Option<(usize, LogIdentity)>,
}

type Key = (LogIdentity, ProducerId, TransactionNumber);

#[derive(Clone)]
struct Seen {
    id: TransactionalId,
    since: Instant,
    ask_at: Instant,
    is_orphan: bool,
    /// Its first record in the partition, at which committed reads stop.
    first_offset: Option<Offset>,
    began_ms: i64,
}

/// The values of the gauges.
pub(crate) struct Summary {
    pub(crate) open: u64,
    pub(crate) oldest: Duration,
    pub(crate) orphaned: u64,
    pub(crate) ranges: u64,
}

impl Summary {
    pub(crate) fn of(node: &Node, service: &TransactionService) -> Self {
        let led = led(node);
        let open = led.iter().map(|it| it.replicated.look(|state| state.transactions().active().count()) as u64).sum();
        let monitor = service.monitor.lock();
        Self {
            open,
            oldest: monitor.open.values().map(|seen| seen.since.elapsed()).max().unwrap_or_default(),
            orphaned: monitor.open.values().filter(|seen| seen.is_orphan).count() as u64,
            ranges: monitor.ranges.map_or(0, |(count, _)| count as u64),
        }
    }
}

/// Checks whether the coordinator of an open transaction has answered that it does not know it.
pub(super) fn is_orphan(service: &TransactionService, key: Key) -> bool {
    service.monitor.lock().open.get(&key).is_some_and(|seen| seen.is_orphan)
}

pub(super) async fn run(node: &Node, service: &TransactionService) {
    loop {
        sleep(INTERVAL).await;
        let questions = look(node, service).into_iter().map(|(key, id)| timeout(INTERVAL, ask(node, service, key, id)));
        stream::iter(Vec::from_iter(questions)).buffer_unordered(QUESTIONS_AT_ONCE).count().await;
    }
}

/// Notes the open transactions, and returns those whose coordinator is to be asked.
fn look(node: &Node, service: &TransactionService) -> Vec<(Key, TransactionalId)> {
    let (now, mut next) = (Instant::now(), Monitor::default());
    let partitions: Vec<_> = node.partitions().values().cloned().collect();
    let mut monitor = service.monitor.lock();
    for partition in partitions.iter().filter(|partition| partition.group.leadership().borrow().is_serving) {
        let identity = partition.group.identity();
        partition.group.look_at_ledger(|ledger| {
            next.ranges = next.ranges.max(Some((ledger.aborted.count(), identity)));
            for (producer_id, open) in ledger.all_open() {
                let key = (identity, *producer_id, open.number);
                let new = || Seen {
                    id: open.transactional_id.clone(),
                    since: now,
                    ask_at: now + FIRST_QUESTION,
                    is_orphan: false,
                    first_offset: None,
                    began_ms: open.began_ms,
                };
                let seen = monitor.open.get(&key).cloned().unwrap_or_else(new);
                next.open.insert(key, Seen { first_offset: open.first_offset, ..seen });
            }
        });
    }
    *monitor = next;
    let due = monitor.open.iter().filter(|(_, seen)| seen.ask_at <= now);
    due.map(|(key, seen)| (*key, seen.id.clone())).take(QUESTIONS_MAX).collect()
}

async fn ask(node: &Node, service: &TransactionService, key: Key, id: TransactionalId) {
    let (partition, producer_id, number) = key;
    let Ok(progress) = participants::progress(node, &id, number).await else { return };
    if progress == Progress::Finished {
        // If the real outcome has arrived meanwhile, this one changes nothing.
        outcome::apply(node, service, &id, End { producer_id, number, outcome: Outcome::Abort }, partition).await;
    } else if let Some(seen) = service.monitor.lock().open.get_mut(&key) {
        (seen.is_orphan, seen.ask_at) = (progress == Progress::Unknown, Instant::now() + NEXT_QUESTION);
    }
}

/// Returns what the alert rules of transactions find: at most one case for each.
pub fn findings(node: &Node, service: &TransactionService) -> Vec<Finding> {
    let name =
        |partition: LogIdentity| format!("{}/{}", topic_name(node, partition).unwrap_or_default(), partition.partition);
    let (orphan, ranges) = {
        let monitor = service.monitor.lock();
        (monitor.open.iter().find(|(_, seen)| seen.is_orphan).map(|(key, _)| *key), monitor.ranges)
    };
    let orphan = orphan.map(|(partition, producer_id, _)| {
        let partition = name(partition);
        format!(
            "{partition} has an open transaction that its coordinator does not know; to end it, run: tidelog transaction \
             end --partition {partition} --producer {producer_id} with --abort or --commit"
        )
    });
    let led = led(node);
    let overdue = led.iter().flat_map(|it| it.overdue(OVERDUE)).next().map(|id| {
        format!("the transaction of {id} has not ended in all its partitions: tidelog transaction describe names them")
    });
    let contested = led.iter().flat_map(|it| it.contested()).next().map(|id| {
        format!("new producers keep aborting the transactions of {id}: give each running producer its own id")
    });
    let full = ranges.filter(|(count, _)| *count >= AbortedRanges::MAX / 2).map(|(count, partition)| {
        let (partition, max) = (name(partition), AbortedRanges::MAX);
        format!("{partition} stores {count} aborted transactions, and begins none at {max}: shorten its retention")
    });
    let found = [
        (AlertRule::TransactionBlocking, blocking(node, service)),
        (AlertRule::TransactionStuck, orphan.or(overdue)),
        (AlertRule::TransactionFenced, contested),
        (AlertRule::TransactionLimit, full),
    ];
    found.into_iter().filter_map(|(rule, message)| Some(Finding { rule, group: None, message: message? })).collect()
}

/// Describes the oldest transaction that holds back readers for longer than a group may lag.
fn blocking(node: &Node, service: &TransactionService) -> Option<String> {
    let monitor = service.monitor.lock();
    let with_records = monitor.open.iter().filter(|(_, seen)| seen.first_offset.is_some());
    let ((partition, ..), seen) = with_records.min_by_key(|(_, seen)| seen.began_ms)?;
    let seconds = u64::try_from(node.clock().now_ms().saturating_sub(seen.began_ms) / 1000).ok()?;
    if !(1..=seconds).contains(&node.config.alert_group_lag_seconds) {
        return None;
    }
    Some(format!(
        "the transaction of {id} has held back the committed readers of {topic}/{number} at offset {offset} for \
         {seconds} s; if its producer is gone, run: tidelog transaction abort {id}",
        id = seen.id,
        topic = topic_name(node, *partition)?,
        number = partition.partition,
        offset = seen.first_offset?,
    ))
}
