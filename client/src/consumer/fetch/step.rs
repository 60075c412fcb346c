//! The fetcher's inputs and outputs: the streams it uses, the events it handles, and the work it requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_proto::api::{IsolationLevel, TopicSelector, v1};
use tidelog_proto::batch::{BatchError, RecordBatch};
use tidelog_proto::filter::Filter;
use tidelog_proto::ids::{Offset, PartitionId, TopicName};

use super::credit::StreamId;
use super::partition::Assignment;
use crate::BrokerError;
use crate::metadata::Route;

/// The routes and streams that a fetcher uses.
pub(crate) trait FetchStreams {
    /// Returns the broker from which a partition is read, if known. The caller sets `from_leader` after a failed read,
    /// to exclude followers.
    fn route(&self, topic: &TopicName, partition: PartitionId, from_leader: bool) -> Option<Route>;

    /// Returns the stream to `route.broker`, and opens one if there is none. Returns `None` if the stream has no room
    /// for a request.
    fn stream(&mut self, route: &Route) -> Option<StreamId>;

    /// Checks whether a stream has room for a request.
    fn has_room(&self, stream: StreamId) -> bool;

    /// Returns the number of brokers.
    fn broker_count(&self) -> usize;
}

/// A decoded event that a broker sent for one partition.
#[derive(Debug)]
pub(crate) enum FetchEvent {
    Opened {
        position: Offset,
        high_watermark: Offset,
    },
    Batches {
        batches: Vec<Result<RecordBatch, BatchError>>,
        /// The offset at which reading continues. Set if the broker has skipped records that do not match the filter.
        next_offset: Option<Offset>,
        high_watermark: Offset,
        bytes: usize,
    },
    Closed(CloseReason),
}

/// The reason why a broker closed a partition.
#[derive(Debug)]
pub(crate) enum CloseReason {
    EndReached,
    Requested,
    Failed(BrokerError),
}

/// The work that one call of `Fetcher::step` asks the fetch task to do.
#[derive(Debug, Default)]
pub(crate) struct FetchStep {
    /// One request for each stream.
    pub(crate) requests: BTreeMap<StreamId, v1::FetchRequest>,
    /// The topics with an unknown leader.
    pub(crate) unrouted: BTreeSet<TopicName>,
    /// The streams whose broker has not answered an `open` or `seek` command in time.
    pub(crate) stuck: BTreeSet<StreamId>,
    /// The streams to close, because they have no open partitions.
    pub(crate) idle: BTreeSet<StreamId>,
    /// When the next step is due. An event may trigger it earlier.
    pub(crate) wakes_at: Option<Duration>,
}

/// A partition whose cached leader is out of date.
#[derive(Debug)]
pub(crate) struct Stale {
    pub(crate) topic: TopicName,
    pub(crate) partition: PartitionId,
    pub(crate) error: BrokerError,
}

impl FetchStep {
    /// Requests another step at `at` or earlier.
    pub(crate) fn wake_at(&mut self, at: Duration) {
        self.wakes_at = Some(self.wakes_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Adds a command that opens a partition, starting at the next position to fetch.
    pub(crate) fn open(
        &mut self,
        stream: StreamId,
        fetch_id: u32,
        assignment: &Assignment,
        route: &Route,
        isolation: IsolationLevel,
        filter: Option<&Filter>,
    ) {
        let open = v1::FetchOpen {
            topic: Some(v1::TopicRef::from(&TopicSelector::Id(route.topic_id))),
            partition: assignment.partition.get(),
            position: Some(assignment.next.into()),
            end_offset: assignment.end.map(Offset::get),
            isolation_level: v1::IsolationLevel::from(isolation).into(),
            generation: assignment.generation,
            paused: false,
            from_follower: route.is_follower,
            filter: filter.map_or_default(|filter| filter.as_str().to_owned()),
        };
        self.push(stream, fetch_id, v1::fetch_command::Command::Open(open));
    }

    /// Adds the command that changes the position of an open partition.
    pub(crate) fn seek(&mut self, stream: StreamId, fetch_id: u32, assignment: &Assignment) {
        let seek = v1::FetchSeek {
            position: Some(assignment.next.into()),
            end_offset: assignment.end.map(Offset::get),
            generation: assignment.generation,
        };
        self.push(stream, fetch_id, v1::fetch_command::Command::Seek(seek));
    }

    /// Adds the command that closes a partition.
    pub(crate) fn close(&mut self, stream: StreamId, fetch_id: u32) {
        self.push(stream, fetch_id, v1::fetch_command::Command::Close(v1::FetchClose {}));
    }

    fn push(&mut self, stream: StreamId, fetch_id: u32, command: v1::fetch_command::Command) {
        let request = self.requests.entry(stream).or_default();
        request.commands.push(v1::FetchCommand { fetch_id, command: Some(command) });
    }
}
