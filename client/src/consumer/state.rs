//! The state of a consumer, which tells an idle topic from one that cannot be read.

use std::fmt;
use std::sync::Arc;

use tidelog_proto::ids::TopicName;

use super::fetch::partition::Phase;
use super::shared::FetchingState;
use crate::{AssignedPartition, BrokerError, Consumer};

/// What a [`Consumer`] is doing. If several states apply, it has the first in this list.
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
    /// All partitions are open, except those that are paused, have ended, or have returned an error.
    Reading,
}

impl Consumer {
    /// Returns the current state, without calling a broker. Missing topics and added partitions show within seconds.
    #[must_use]
    pub fn state(&self) -> ConsumerState {
        let state = self.fetching.state.lock();
        let assignments = state.fetcher.assignments();
        let is_open = |phase| matches!(phase, Phase::Open { is_confirmed: true, .. });
        // A topic may be back since the last check.
        let mut missing = state.missing_topics.clone();
        missing.retain(|topic| !assignments.iter().any(|it| *it.topic == *topic && is_open(it.phase)));
        if state.is_closed || (state.fetcher.is_finished() && self.current.is_none()) {
            ConsumerState::Ended
        } else if !missing.is_empty() {
            ConsumerState::TopicsMissing(missing)
        } else if let Some(unavailable) = state.unavailable() {
            unavailable
        } else if assignments.iter().all(|it| it.phase == Phase::Revoked) {
            ConsumerState::Unassigned
        } else if state.holds_records_back || assignments.iter().any(|it| it.is_wanted() && !is_open(it.phase)) {
            ConsumerState::Starting
        } else if !state.grown_topics.is_empty() {
            ConsumerState::PartitionsAdded(state.grown_topics.clone())
        } else {
            ConsumerState::Reading
        }
    }

    /// Returns why a broker cannot read the next records of a partition, as in an outage of the object store. The
    /// consumer keeps trying at the same offset. The message names the partition; of several, the first.
    #[must_use]
    pub fn read_fault(&self) -> Option<BrokerError> {
        self.fetching.state.lock().read_fault()
    }
}

impl FetchingState {
    /// See [`Consumer::read_fault`].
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
        let partitions: Vec<_> = failing
            .filter(|it| !self.missing_topics.contains(&it.topic))
            .map(|it| AssignedPartition { topic: Arc::clone(&it.topic), partition: it.partition })
            .collect();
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
                let names = partitions.iter().map(|it| format!("{}/{}", it.topic, it.partition));
                write!(f, "waiting for the leader of {}", abridged(names))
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

/// Names the first item, and counts the others.
fn abridged(mut names: impl ExactSizeIterator<Item = impl fmt::Display>) -> String {
    let first = names.next().map(|name| name.to_string()).unwrap_or_default();
    match names.len() {
        0 => first,
        others => format!("{first} and {others} more"),
    }
}
