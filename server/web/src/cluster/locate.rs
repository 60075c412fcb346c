//! Turns the start of a read into a cursor, and checks that the log still has its records.

use std::sync::Arc;

use tidelog_broker::access::permission::ReadTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_client::PartitionId;
use tidelog_proto::api::TopicSelector;
use tidelog_proto::api::v1::list_offsets_query::Place;
use tidelog_proto::api::v1::{self, broker_client, list_offsets_result};
use tidelog_raft::metadata::Topic;
use tokio::time::timeout;

use super::page::ReadKind;
use super::{CALL_TIMEOUT, Cluster, PATIENCE, Retries, check_partition, no_leader, partitions};
use crate::cursor::{Cursor, Start};
use crate::failure::{Failure, Result, ensure, failure, unavailable};

/// With more partitions, a cursor may be too long for a URL.
const PARTITIONS_MAX: usize = 1000;

/// A new reader of a compacted topic has `delete_retention_ms` to reach the end, and at least this long.
const FIRST_READ_MS_MIN: u64 = 60_000;

/// The records that a reader has yet to read.
pub(crate) struct Range {
    pub(crate) permit: Permit<ReadTopic>,
    pub(crate) topic: Arc<Topic>,
    pub(crate) cursor: Arc<Cursor>,
    pub(crate) end: Arc<Cursor>,
    /// Whether compaction may have removed the tombstones of records that the reader has seen.
    pub(crate) may_lack_tombstones: bool,
    /// For each partition, the offset below which records are only in the object store. Empty if there are none.
    pub(super) local_starts: Vec<u64>,
}

/// What the leader of a partition has answered.
#[derive(Clone, Copy, Default)]
struct Listed {
    first: u64,
    end: u64,
    /// The offset for the time of the start, if a record has reached it.
    at_time: Option<u64>,
    local_start: u64,
    tombstone_horizon: u64,
}

/// The offsets of a partition that a start is resolved with.
#[derive(Clone, Copy)]
struct Bounds {
    first: u64,
    /// The last stable offset, up to which records are delivered.
    stable: u64,
    /// The high watermark, up to which a start is valid. It is only looked up if the start may be beyond `stable`, and
    /// equals `stable` otherwise.
    end: u64,
    /// The offset of the start's time, or the one from which the start counts back.
    anchor: u64,
    /// The offset below which records are only in the object store; 0 if there are none.
    local_start: u64,
    /// The offset below which tombstones have expired.
    tombstone_horizon: u64,
}

impl Range {
    pub(crate) fn is_empty(&self) -> bool {
        self.cursor.has_reached(&self.end)
    }

    /// Checks whether the next records of some partition are only in the object store.
    pub(super) fn is_cold(&self) -> bool {
        let unread = self.cursor.offsets.iter().zip(&self.end.offsets);
        unread.zip(&self.local_starts).any(|((offset, end), local_start)| offset < end.min(local_start))
    }

    /// Moves the cursor forwards.
    pub(super) fn advance(&mut self, offsets: Vec<u64>) {
        self.cursor = self.cursor.moved(offsets);
        if self.is_empty() {
            self.cursor = self.cursor.started_at(None);
        }
    }
}

impl Cluster {
    /// Returns the range from `start` to the current end, in one partition or in all. If the log no longer has that
    /// start, the range begins at the nearest offset, and the failure beside it describes the gap.
    pub(crate) async fn locate(
        &self,
        permit: &Permit<ReadTopic>,
        start: &Start,
        partition: Option<u32>,
    ) -> Result<(Range, Option<Failure>)> {
        let retries = Retries::new();
        let name = &permit.target().name;
        if let Start::Cursor(cursor) = start {
            self.catch_up_unless(&|state| state.topic_by_name(name).is_none_or(|it| cursor.is_of(it.id))).await?;
        }
        self.catch_up_with(name, partition).await?;
        loop {
            let topic = self.topic(permit).await?;
            check_partition(&topic, partition)?;
            ensure!(
                topic.partitions.len() <= PARTITIONS_MAX,
                "HTTP reads topics of at most {PARTITIONS_MAX} partitions"
            );

            // A leader that was just replaced reports an old end, which would look like lost records. By this time, it
            // has stepped down.
            let trusts_end = retries.0.elapsed() > PATIENCE * 2 / 3;
            let located = self.bounds(permit, &topic, start, partition).await.and_then(|bounds| {
                let (mut range, gap) = resolve(permit.clone(), topic, start, partition, &bounds, trusts_end)?;
                let resumed = match start {
                    Start::Cursor(cursor) if gap.is_none() => Some(&**cursor),
                    _ => None,
                };
                self.check_tombstones(&mut range, resumed, &bounds);
                Ok((range, gap))
            });
            match located {
                Ok(located) => return Ok(located),
                Err(failure) => retries.after(failure).await?,
            }
        }
    }

    /// Notes whether compaction may have removed tombstones that a resuming reader has not seen. A new reader needs
    /// none for the records that were deleted before it started, so its cursor carries the time of its start.
    fn check_tombstones(&self, range: &mut Range, resumed: Option<&Cursor>, bounds: &[Bounds]) {
        let node = self.node();
        let settings = node.defaults().settings(&range.topic.configs);
        if range.is_empty() || !settings.cleanup_policy.compacts() {
            return;
        }

        let now_ms = node.clock().now_ms();
        let oldest_start_ms = now_ms.saturating_sub_unsigned(settings.delete_retention_ms.max(FIRST_READ_MS_MIN));
        let started_ms = resumed.map_or(Some(now_ms), |cursor| cursor.started_ms);
        let is_behind = range.cursor.offsets.iter().zip(bounds).any(|(offset, it)| *offset < it.tombstone_horizon);
        range.may_lack_tombstones = is_behind && started_ms.is_none_or(|ms| ms < oldest_start_ms);
        range.cursor = range.cursor.started_at(if range.may_lack_tombstones { Some(now_ms) } else { started_ms });
    }

    /// Returns for each partition the offset from which an open transaction holds its records back, if one does.
    pub(crate) async fn held_offsets(&self, topic: &Topic) -> Result<Vec<Option<u64>>> {
        if partitions(topic).all(|partition| self.is_stable_here(topic, partition)) {
            return Ok(vec![None; topic.partitions.len()]);
        }
        self.held_offsets_at_leaders(topic).await
    }

    /// Like [`Cluster::held_offsets`], but always asks the leaders, because a follower learns of a transaction later.
    pub(crate) async fn held_offsets_at_leaders(&self, topic: &Topic) -> Result<Vec<Option<u64>>> {
        // The high watermarks are read first. Otherwise a record that arrives between the two calls would seem to be
        // held.
        let ends = self.offsets(topic, &Start::BeforeEnd(0), v1::IsolationLevel::ReadUncommitted).await?;
        let stable = self.offsets(topic, &Start::BeforeEnd(0), v1::IsolationLevel::ReadCommitted).await?;
        Ok(stable.into_iter().zip(ends).map(|(stable, all)| (stable.end < all.end).then_some(stable.end)).collect())
    }

    /// Checks that this broker has a replica of the partition, in which no transaction is open.
    fn is_stable_here(&self, topic: &Topic, partition: u32) -> bool {
        let table = self.node().plane.table.load();
        table.partition(&TopicSelector::Id(topic.id), PartitionId::new(partition)).is_ok_and(|hosted| {
            let end = *hosted.log().high_watermark().borrow();
            *hosted.log().last_stable_offset().borrow() >= end
        })
    }

    async fn bounds(
        &self,
        permit: &Permit<ReadTopic>,
        topic: &Topic,
        start: &Start,
        only: Option<u32>,
    ) -> Result<Vec<Bounds>> {
        let listed = self.offsets(topic, start, v1::IsolationLevel::ReadCommitted).await?;
        let of = |Listed { first, end, at_time, local_start, tombstone_horizon }| Bounds {
            local_start,
            first,
            stable: end.max(first),
            end: end.max(first),
            anchor: at_time.unwrap_or(end),
            tombstone_horizon,
        };
        let mut all: Vec<_> = listed.into_iter().map(of).collect();

        let may_be_unstable = |(partition, bounds): (usize, &Bounds)| match start {
            Start::Cursor(cursor) => cursor.offsets.get(partition) > Some(&bounds.stable),
            Start::Offset(offset) => *offset > bounds.stable,
            Start::AfterFirst(count) => *count > bounds.stable - bounds.first,
            Start::Time(_) => bounds.anchor >= bounds.stable,
            Start::BeforeEnd(_) => false,
        };
        if all.iter().enumerate().any(may_be_unstable) {
            let listed = self.offsets(topic, start, v1::IsolationLevel::ReadUncommitted).await?;
            for (bounds, Listed { end, at_time, .. }) in all.iter_mut().zip(listed) {
                *bounds = Bounds { end: end.max(bounds.stable), anchor: at_time.unwrap_or(end), ..*bounds };
            }
        } else if let Start::BeforeEnd(1..) = start {
            let is_read = |partition| only.is_none_or(|only| only == partition);
            let first: Vec<_> =
                (0..).zip(&all).map(|(number, it)| if is_read(number) { it.first } else { it.stable }).collect();
            let ends: Vec<_> = all.iter().map(|bounds| bounds.stable).collect();
            let ends_cold = all.iter().zip(&first).any(|(it, first)| *first < it.stable && it.stable <= it.local_start);
            let kind = if ends_cold { ReadKind::Cold } else { ReadKind::Local };
            for (bounds, anchor) in all.iter_mut().zip(self.record_ends(permit, &first, &ends, kind).await?) {
                bounds.anchor = anchor;
            }
        }
        Ok(all)
    }

    /// Asks the leader of each partition for its offsets.
    async fn offsets(&self, topic: &Topic, start: &Start, isolation: v1::IsolationLevel) -> Result<Vec<Listed>> {
        let mut places =
            [v1::NamedOffset::Earliest, v1::NamedOffset::Latest].map(|it| Place::Named(it.into())).to_vec();
        places.extend(if let Start::Time(ms) = start { Some(Place::TimestampMs(*ms.max(&0))) } else { None });

        let mut all = vec![None::<Listed>; topic.partitions.len()];
        let selector = TopicSelector::Id(topic.id);
        for leader in self.leaders(topic) {
            let mut request = v1::ListOffsetsRequest::default();
            let mut slots = Vec::new();
            request.set_isolation_level(isolation);
            for partition in partitions(topic).filter(|partition| self.leader(topic, *partition).ok() == Some(leader)) {
                for &place in &places {
                    let topic = Some((&selector).into());
                    request.queries.push(v1::ListOffsetsQuery {
                        topic,
                        partition,
                        place: Some(place),
                        reader_offset: None,
                    });
                    slots.push((partition as usize, place));
                }
            }

            let call = self.client.ask(leader, broker_client::LIST_OFFSETS, request);
            for ((partition, place), result) in slots.into_iter().zip(timeout(CALL_TIMEOUT, call).await??.results) {
                match result.result {
                    Some(list_offsets_result::Result::Error(error)) => return Err((*error).into()),
                    Some(list_offsets_result::Result::Listed(answer)) => {
                        let Some(offset) = answer.offset else { continue };
                        let listed = all[partition].get_or_insert_default();
                        match place {
                            Place::TimestampMs(_) => listed.at_time = Some(offset),
                            Place::Named(name) if name == i32::from(v1::NamedOffset::Latest) => listed.end = offset,
                            Place::Named(_) => {
                                listed.first = offset;
                                listed.local_start = answer.local_start_offset.unwrap_or(0);
                                listed.tombstone_horizon = answer.tombstone_horizon.unwrap_or(0);
                            }
                        }
                    }
                    None => {}
                }
            }
        }
        (0..).zip(all).map(|(partition, listed)| listed.ok_or_else(|| no_leader(topic, partition))).collect()
    }
}

fn resolve(
    permit: Permit<ReadTopic>,
    topic: Arc<Topic>,
    start: &Start,
    only: Option<u32>,
    offsets: &[Bounds],
    trusts_end: bool,
) -> Result<(Range, Option<Failure>)> {
    let name = &topic.name;
    let mut positions = Vec::new();
    let mut ends = Vec::new();
    let mut gap = None;
    for (partition, &Bounds { first, stable, end, anchor, .. }) in (0..).zip(offsets) {
        let position = match start {
            _ if only.is_some_and(|only| only != partition) => stable,
            Start::Cursor(cursor) if !cursor.is_of(topic.id) => {
                gap = Some(failure!(
                    410,
                    UnknownTopicId,
                    "the cursor belongs to another topic, or to a topic {name} that was deleted"
                ));
                first
            }
            Start::Cursor(cursor) if cursor.offsets.len() > offsets.len() => {
                return Err(unavailable("this broker does not know all partitions of the cursor yet"));
            }
            Start::Cursor(cursor) => cursor.offsets.get(partition as usize).copied().unwrap_or(0),
            Start::Offset(offset) if *offset > end => {
                return Err(failure!(
                    400,
                    OffsetOutOfRange,
                    "{name}/{partition} ends at offset {end}, before {offset}"
                ));
            }
            Start::Offset(offset) => *offset,
            Start::AfterFirst(count) => first.saturating_add(*count).min(end),
            Start::BeforeEnd(count) => anchor.saturating_sub(*count).max(first),
            Start::Time(_) => anchor.clamp(first, end),
        };

        if position < first {
            gap = Some(failure!(
                410,
                OffsetOutOfRange,
                "the offsets {position} to {} of {name}/{partition} were deleted",
                first - 1
            ));
        } else if position > end {
            ensure!(trusts_end, 503, LeaderNotAvailable, "the leader of {name}/{partition} is behind the cursor");
            gap = Some(failure!(
                410,
                OffsetOutOfRange,
                "{name}/{partition} has lost records: it ends at offset {end}, and the cursor is at {position}"
            ));
        }
        positions.push(position.clamp(first, end));
        ends.push(stable);
    }

    let cursor = Cursor::new(topic.id, positions);
    let has_cold = offsets.iter().any(|bounds| bounds.local_start > 0);
    let local_starts = if has_cold { offsets.iter().map(|bounds| bounds.local_start).collect() } else { Vec::new() };
    Ok((
        Range { permit, cursor, end: Cursor::new(topic.id, ends), topic, may_lack_tombstones: false, local_starts },
        gap,
    ))
}
