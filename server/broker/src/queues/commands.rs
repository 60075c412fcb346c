//! The interface of a queue's task: its commands and reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tidelog_proto::api::v1;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, PartitionId, TopicId};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::budget::Budget;
use super::dispatcher::CleanUp;
use super::members::{Answers, Pull, StreamId};
use super::overdue::Overdue;
use super::partition::LedPartition;
use super::reader::RecordReader;
use crate::blocking_pool::BlockingPool;
use crate::finding::Finding;

/// A command to the task of a queue.
pub enum Command {
    Join(StreamId, v1::ConsumeOpen, Answers),
    Grant {
        stream: StreamId,
        total: u64,
        drains: bool,
    },
    /// Like a [`Command::Grant`] that drains, with further limits.
    Pull(StreamId, Pull),
    /// Ends a pull that still waits for a read.
    EndPull(StreamId),
    /// The errors are those of the items whose partition could not join their transaction, by index.
    Settle(StreamId, v1::Settlements, BTreeMap<usize, v1::Error>),
    Leave(StreamId),
    /// A member's connection ended without [`Command::Leave`].
    Lost(StreamId),
    /// Like [`Command::Lost`], for a member that cannot reconnect.
    Gone(StreamId),
    Report(oneshot::Sender<Report>),
    CleanUp {
        partition: PartitionId,
        demands: CleanUp,
        is_holding_long: bool,
    },
    /// Runs a function on the queue's state in one partition. If this broker does not lead the partition, the function
    /// is dropped without being called.
    Visit(PartitionId, Box<dyn FnOnce(&mut LedPartition) + Send>),
}

/// The state of a queue on this broker.
#[derive(Debug, Default)]
pub struct Report {
    pub(crate) described: v1::DescribeQueueResponse,
    /// When the ages in `described` were measured.
    pub(crate) taken: Option<Instant>,
    pub(crate) counters: Counters,
    pub findings: Vec<Finding>,
    /// Whether the queue's configs allow at least two deliveries a minute. Only then does a stall raise an alert.
    pub(super) should_deliver: bool,
    /// Whether the members that ask for records are at their limit of bytes.
    pub(super) are_members_laden: bool,
    /// For each partition in `described`: a reader of its log, and the offset of its oldest unsettled record. The
    /// function `report` consumes this list to look up how old these records are.
    pub(super) oldest: Vec<(RecordReader, Offset)>,
}

/// What a queue has done on this broker since the broker started.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counters {
    pub(crate) delivered: u64,
    /// The skipped records whose values the filter cannot read.
    pub(crate) unreadable: u64,
    /// The number of settled deliveries, by outcome.
    pub(crate) settled: BTreeMap<&'static str, u64>,
    /// The number of delivery failures, by cause.
    pub(crate) failures: BTreeMap<&'static str, u64>,
    /// When the queue last counted a record as missed, if ever.
    pub(super) last_missed: Option<Instant>,
}

/// The running tasks of all queues, and what they share.
#[derive(Debug, Default)]
pub struct QueueTasks {
    pub running: watch::Sender<BTreeMap<GroupId, mpsc::Sender<Command>>>,
    pub(super) budget: Budget,
    pub(super) overdue: Overdue,
    /// Set by the protocol that has such topics.
    pub spare_history: OnceLock<Box<dyn SpareHistory>>,
    /// The latest report of each queue. The monitor refreshes outdated reports every few seconds; metrics and alerts
    /// read them.
    pub reports: Mutex<BTreeMap<GroupId, Report>>,
    /// The queues whose entry in `reports` is outdated.
    pub(super) changed: Mutex<BTreeSet<GroupId>>,
    /// Wakes the monitor when `changed` gets an entry.
    pub(super) has_changed: Notify,
    last_stream: AtomicU64,
}

/// The topics that keep settled records only while their disks have room.
pub trait SpareHistory: std::fmt::Debug + Send + Sync {
    fn list(&self) -> Vec<TopicId>;
}

impl QueueTasks {
    /// Asks the monitor to refresh the report of a queue.
    pub(super) fn mark_changed(&self, name: &GroupId) {
        self.changed.lock().insert(name.clone());
        self.has_changed.notify_one();
    }

    /// Returns the ID for the stream of a new member.
    pub(super) fn next_stream(&self) -> StreamId {
        StreamId(self.last_stream.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

/// Returns the report of a task; `None` if the task has ended.
pub(super) async fn report(task: &mpsc::Sender<Command>, pool: &BlockingPool) -> Option<Report> {
    let (reply, report) = oneshot::channel();
    task.send(Command::Report(reply)).await.ok()?;
    let mut report: Report = report.await.ok()?;
    let oldest = std::mem::take(&mut report.oldest);
    report.taken = Some(Instant::now());
    if report.described.partitions.iter().all(|partition| partition.first_unsettled_offset >= partition.end_offset) {
        return Some(report);
    }
    let add_ages = move || {
        for (partition, (reader, offset)) in report.described.partitions.iter_mut().zip(oldest) {
            let appended = reader.hosted.log().whole_log().append_time_ms(offset, Offset::new(partition.end_offset));
            let age_ms = |append_ms: i64| u64::try_from(reader.clock.now_ms().saturating_sub(append_ms)).unwrap_or(0);
            partition.oldest_age_ms = appended.ok().flatten().map(age_ms);
        }
        report
    };
    pool.run(add_ages).await
}
