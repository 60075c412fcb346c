//! The state of a consumer, which tells an idle topic from one that cannot be read.

use std::fmt;

use tidelog_proto::ids::TopicName;

use super::fetch::partition::{Assignment, Phase};
use super::shared::{ConsumerShared, FetchingState};
use crate::{AssignedPartition, BrokerError};

/// What a [`Consumer`](crate::Consumer) is doing. If several states apply, it has the first in this list, except that
/// `PartitionsStopped` comes right after `TopicsMissing`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConsumerState {
    /// The stream has ended: every partition has reached its end or has failed.
    Ended,
    /// These topics were deleted, do not exist yet, or are hidden by a rule. The consumer waits for them.
    TopicsMissing(Vec<TopicName>),
    /// The member cannot reach the coordinator of its group, and keeps trying.
    CoordinatorUnavailable,
    /// The last try to read these partitions has failed, and the consumer keeps trying.
    PartitionsUnavailable(Vec<AssignedPartition>),
    /// The member has no partitions: it is joining its group, or the other members have them all.
    Unassigned,
    /// The consumer is opening partitions.
    Starting,
    /// These topics of [`assign_topic`](crate::ConsumerBuilder::assign_topic) have gained partitions that are not read.
    PartitionsAdded(Vec<TopicName>),
    /// All partitions are open, except those that are paused or have ended.
    Reading,
    /// An error has stopped these partitions, and they stay stopped until the application seeks.
    PartitionsStopped(Vec<AssignedPartition>),
}

impl ConsumerShared {
    /// See [`Consumer::state`](crate::Consumer::state). `has_records` says whether records that have left the fetcher
    /// are still to be processed.
    pub(crate) fn state(&self, has_records: bool) -> ConsumerState {
        let state = self.state.lock();
        let assignments = state.fetcher.assignments();
        let is_open = |phase| matches!(phase, Phase::Open { is_confirmed: true, .. });
        // A topic may be back since the last check.
        let mut missing = state.missing_topics.clone();
        missing.retain(|topic| !assignments.iter().any(|it| *it.topic == *topic && is_open(it.phase)));
        let stopped: Vec<_> =
            assignments.iter().filter(|it| it.stopped_by().is_some()).map(Assignment::named).collect();
        if state.is_closed || (state.fetcher.is_finished() && !has_records) {
            ConsumerState::Ended
        } else if !missing.is_empty() {
            ConsumerState::TopicsMissing(missing)
        } else if !stopped.is_empty() {
            ConsumerState::PartitionsStopped(stopped)
        } else if let Some(unavailable) = state.unavailable() {
            unavailable
        } else if assignments.iter().all(|it| it.phase == Phase::Revoked) {
            ConsumerState::Unassigned
        } else if state.holds_records_back
            || assignments.iter().any(|it| it.is_wanted() && !it.is_yielding && !is_open(it.phase))
        {
            ConsumerState::Starting
        } else if !state.grown_topics.is_empty() {
            ConsumerState::PartitionsAdded(state.grown_topics.clone())
        } else {
            ConsumerState::Reading
        }
    }
}

impl FetchingState {
    /// See [`Consumer::read_fault`](crate::Consumer::read_fault).
    pub(crate) fn read_fault(&self) -> Option<BrokerError> {
        self.fetcher.assignments().iter().filter(|it| it.is_wanted()).find_map(|it| {
            let mut fault = it.read_fault.clone()?;
            fault.message = format!("{}/{}: {}", it.topic, it.partition, fault.message);
            Some(fault)
        })
    }

    /// Returns what the consumer cannot reach, if anything. Missing topics do not count.
    pub(crate) fn unavailable(&self) -> Option<ConsumerState> {
        if self.lacks_coordinator {
            return Some(ConsumerState::CoordinatorUnavailable);
        }
        let failing = self.fetcher.assignments().iter().filter(|it| it.is_failing());
        let partitions: Vec<_> =
            failing.filter(|it| !self.missing_topics.contains(&it.topic)).map(Assignment::named).collect();
        (!partitions.is_empty()).then_some(ConsumerState::PartitionsUnavailable(partitions))
    }
}

impl fmt::Display for ConsumerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ended => f.write_str("ended"),
            Self::TopicsMissing(topics) => write!(f, "waiting for topic {}", abridged(topics.iter())),
            Self::CoordinatorUnavailable => f.write_str("waiting for the group's coordinator"),
            Self::PartitionsUnavailable(partitions) => {
                write!(f, "waiting for the leader of {}", abridged(partitions.iter().map(name_of)))
            }
            Self::PartitionsStopped(partitions) => {
                write!(f, "not reading {} after an error", abridged(partitions.iter().map(name_of)))
            }
            Self::Unassigned => f.write_str("waiting for the group to assign partitions"),
            Self::Starting => f.write_str("starting"),
            Self::PartitionsAdded(topics) => {
                write!(f, "not reading the added partitions of {}", abridged(topics.iter()))
            }
            Self::Reading => f.write_str("reading"),
        }
    }
}

fn name_of(it: &AssignedPartition) -> String {
    format!("{}/{}", it.topic, it.partition)
}

/// Names the first item, and counts the others.
fn abridged(mut names: impl ExactSizeIterator<Item = impl fmt::Display>) -> String {
    let first = names.next().map_or_default(|name| name.to_string());
    match names.len() {
        0 => first,
        others => format!("{first} and {others} more"),
    }
}
