//! The assignment of a group member: its partitions, revocations and offsets to commit. Does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::api::{self, FieldError, v1};
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, PartitionId, TopicId, TopicName};

use super::ends::Ends;
use crate::consumer::commit_position::{CommitPosition, LostPosition};
use crate::consumer::fetch::fetcher::Fetcher;
use crate::consumer::fetch::partition::{Assignment, Phase, Slot};
use crate::{AssignedPartition, OffsetCommit, Position};

/// Selects which records a group member commits automatically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum AutoCommit {
    /// All records that the application has taken. A returned record counts as taken once the application asks for the
    /// next one, or calls [`Consumer::close`](crate::Consumer::close). Dropping the consumer and
    /// [`Consumer::close_after_failure`](crate::Consumer::close_after_failure) do not take the last record.
    ///
    /// This is safe only if the application finishes each record before it asks for the next. To process records
    /// concurrently, use a [`GroupWorker`](crate::GroupWorker).
    #[default]
    Taken,
    /// Records marked by [`Consumer::mark_processed`](crate::Consumer::mark_processed).
    Marked,
    /// Nothing. The application calls [`Consumer::commit`](crate::Consumer::commit).
    Off,
}

/// The settings of a group member.
#[derive(Clone, Debug)]
pub(crate) struct GroupSettings {
    pub(crate) group_id: GroupId,
    /// The request to join the group, without the id of the member.
    pub(crate) subscription: v1::MemberSubscription,
    pub(crate) session_timeout: Duration,
    /// Where to start reading a partition that has no committed offset.
    pub(crate) start: Position,
    /// The offsets that a `start` at the end stands for, if they are known.
    pub(crate) ends: Option<Ends>,
    pub(crate) auto_commit: AutoCommit,
    pub(crate) auto_commit_interval: Duration,
    /// The text that is committed with each position.
    pub(crate) offset_metadata: String,
}

/// The key of a partition in the group protocol.
pub(crate) type Key = (TopicId, PartitionId);

/// A partition that the member holds: it is either being read, or revoked but not yet released.
#[derive(Debug)]
struct Held {
    slot: Slot,
    topic: Arc<TopicName>,
    progress: Arc<CommitPosition>,
    /// The committed offset at which reading started; `None` if the group had no committed offset.
    start_offset: Option<Offset>,
    /// Where reading starts if the group has no committed offset; `None` if the group has every member start at the
    /// first record.
    start: Option<Position>,
    /// Whether the newest assignment contains the partition. This can be true for a revoked partition that the group
    /// has assigned again: the member completes the revocation first, and then restarts reading.
    is_wanted: bool,
}

/// The partitions of a group member.
#[derive(Debug, Default)]
pub(crate) struct Membership {
    partitions: BTreeMap<Key, Held>,
    /// The group epoch of the newest assignment, sent with every commit.
    pub(crate) epoch: u64,
    /// The sequence number of the newest assignment. The member includes it whenever it reports which partitions it
    /// reads.
    number: u64,
    /// Whether the set of partitions that the member reads has changed since the last report to the coordinator.
    has_changed: bool,
    /// Set when a partition moved to another member while the application had uncommitted records from it. Cleared when
    /// a commit reports the loss as `CommitError::Fenced`, or the application rewinds.
    has_lost: bool,
}

/// The partitions that were added or revoked when an assignment was applied.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) assigned: Vec<AssignedPartition>,
    pub(crate) revoked: Vec<(AssignedPartition, Arc<CommitPosition>)>,
}

/// An offset to commit for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ToCommit {
    pub(crate) key: Key,
    pub(crate) offset: Offset,
    pub(crate) metadata: String,
}

impl Membership {
    /// Applies an assignment: starts to read new partitions at their committed offsets, and revokes the partitions that
    /// the assignment no longer contains.
    pub(crate) fn take(
        &mut self,
        assignment: &v1::GroupAssignment,
        fetcher: &mut Fetcher,
        settings: &GroupSettings,
    ) -> Result<Changes, FieldError> {
        let mut wanted = BTreeMap::new();
        for topic in &assignment.topics {
            let topic_id = api::topic_id("assignment.topics.topic_id", &topic.topic_id)?;
            let field = "assignment.topics.name";
            let name = TopicName::new(topic.name.as_str()).map_err(|error| FieldError::TopicName { field, error })?;
            let name = Arc::new(name);
            for partition in &topic.partitions {
                let committed = partition.committed_offset.map(|offset| api::offset("committed_offset", offset));
                let position = (!partition.from_start).then_some(settings.start);
                let key = (topic_id, PartitionId::new(partition.partition));
                wanted.insert(key, (Arc::clone(&name), committed.transpose()?, position));
            }
        }
        self.number = assignment.number;
        self.epoch = assignment.epoch;
        self.has_changed = true;
        let mut changes = Changes::default();
        for (key, held) in &mut self.partitions {
            held.is_wanted = wanted.remove(key).is_some();
            if !held.is_wanted && !held.progress.is_revoked() {
                fetcher.revoke(held.slot);
                changes.revoked.push((held.named(*key), Arc::clone(&held.progress)));
            }
        }
        for (key, (topic, committed, position)) in wanted {
            let end = settings.ends.as_ref().and_then(|ends| ends.of(key));
            let held = Held::start(key, topic, committed, position, end, fetcher);
            changes.assigned.push(held.named(key));
            self.partitions.insert(key, held);
        }
        Ok(changes)
    }

    /// Returns the partitions that are being read.
    pub(crate) fn assigned(&self) -> Vec<AssignedPartition> {
        let read = self.partitions.iter().filter(|(_, held)| !held.progress.is_revoked());
        read.map(|(key, held)| held.named(*key)).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// Returns the partitions whose start offset has yet to be resolved or committed.
    pub(crate) fn without_start(&self, fetcher: &Fetcher) -> Vec<AssignedPartition> {
        let is_pending = |held: &Held| {
            let is_read = matches!(fetcher.assignment(held.slot).phase, Phase::Closed | Phase::Open { .. });
            is_read && held.progress.committed().is_none() && !matches!(held.start, None | Some(Position::Offset(_)))
        };
        self.partitions.iter().filter(|(_, held)| is_pending(held)).map(|(key, held)| held.named(*key)).collect()
    }

    /// Returns the offsets to commit. If `of_all` is set, includes every partition; otherwise only urgent commits.
    ///
    /// A commit is urgent if its partition is revoked. It is also urgent if the partition has no committed offset yet,
    /// because the next owner must know where this member started.
    pub(crate) fn to_commit(&self, of_all: bool, settings: &GroupSettings) -> Vec<ToCommit> {
        let is_left = |held: &Held| held.is_free() && settings.auto_commit != AutoCommit::Off;
        let meant =
            self.partitions.iter().filter(|(_, held)| of_all || is_left(held) || held.progress.committed().is_none());
        let done = meant.filter_map(|(key, held)| {
            let offset = held.progress.done().filter(|done| held.progress.committed() != Some(*done))?;
            Some(ToCommit { key: *key, offset, metadata: settings.offset_metadata.clone() })
        });
        done.collect()
    }

    /// Checks whether any partition has progress that is not committed.
    pub(crate) fn has_uncommitted(&self) -> bool {
        self.partitions
            .values()
            .any(|held| held.progress.done().is_some_and(|done| held.progress.committed() != Some(done)))
    }

    /// Marks the records that the application has taken as processed, in every partition.
    pub(crate) fn finish_all(&self) {
        self.partitions.values().for_each(|held| held.progress.finish());
    }

    /// Prepares a commit of offsets that the application passed explicitly, and marks the records below them as
    /// processed.
    ///
    /// Returns `None` if a partition is not assigned, or if an offset is stale. An offset is stale if it is below the
    /// point where reading started, and the application has not moved back with a seek. Such an offset must come from
    /// an earlier assignment of the partition.
    pub(crate) fn named(&self, offsets: &[OffsetCommit]) -> Option<Vec<ToCommit>> {
        let find = |it: &OffsetCommit| {
            let is_it = |(key, held): &(&Key, &Held)| held.topic.as_str() == it.topic && key.1.get() == it.partition;
            let (key, held) = self.partitions.iter().find(is_it)?;
            let is_before = |start_offset: Offset| {
                it.offset < start_offset && held.progress.done().is_none_or(|done| done >= start_offset)
            };
            let metadata = it.metadata.clone();
            (!held.start_offset.is_some_and(is_before))
                .then_some((held, ToCommit { key: *key, offset: it.offset, metadata }))
        };
        let named: Vec<(&Held, ToCommit)> = offsets.iter().map(find).collect::<Option<_>>()?;
        let set = |(held, named): (&Held, ToCommit)| {
            held.progress.set_done(named.offset);
            named
        };
        Some(named.into_iter().map(set).collect())
    }

    /// Marks `offsets` as committed, so that automatic commits do not send them again.
    pub(crate) fn committed(&mut self, offsets: &[ToCommit]) {
        for ToCommit { key, offset, .. } in offsets {
            if let Some(held) = self.partitions.get_mut(key) {
                held.progress.set_committed(*offset);
            }
        }
    }

    /// Notes a failed commit. Revoked partitions are released nevertheless.
    pub(crate) fn not_committed(&mut self, offsets: &[ToCommit]) {
        for ToCommit { key, offset, .. } in offsets {
            if let Some(held) = self.partitions.get_mut(key).filter(|held| held.is_free()) {
                held.progress.set_committed(*offset);
                self.has_lost = true;
            }
        }
    }

    /// Releases the revoked partitions whose offsets are committed. If the group has meanwhile assigned such a
    /// partition to this member again, reading restarts. Returns the restarted partitions.
    pub(crate) fn release(&mut self, fetcher: &mut Fetcher, auto_commit: AutoCommit) -> Vec<AssignedPartition> {
        let is_over = |held: &Held| {
            let done = held.progress.done();
            let commits = auto_commit != AutoCommit::Off;
            held.is_free()
                && (done.is_none()
                    || held.progress.committed() == done
                    || !commits && held.progress.committed().is_some())
        };
        let over: Vec<Key> = self.partitions.iter().filter(|(_, held)| is_over(held)).map(|(key, _)| *key).collect();
        let mut assigned = Vec::new();
        for key in over {
            let Some(held) = self.partitions.remove(&key) else { continue };
            self.has_changed = true;
            self.has_lost |= held.progress.has_taken_more();
            if held.is_wanted {
                let again = Held::start(key, held.topic, held.progress.committed(), held.start, None, fetcher);
                assigned.push(again.named(key));
                self.partitions.insert(key, again);
            }
        }
        assigned
    }

    /// Returns and clears `has_lost`: whether a partition moved to another member while the application had uncommitted
    /// records from it.
    pub(crate) fn take_lost(&mut self) -> bool {
        std::mem::take(&mut self.has_lost)
    }

    /// Returns the offsets after the records that the application has taken, where they differ from the committed ones.
    /// Returns `None` if it has taken records from a partition that has moved to another member since.
    pub(crate) fn taken(&self) -> Option<Vec<(Key, &Arc<CommitPosition>, Offset)>> {
        let taken = self.partitions.iter().filter_map(|(key, Held { progress, .. })| {
            Some((*key, progress, progress.taken().filter(|taken| progress.committed() != Some(*taken))?))
        });
        (!self.has_lost).then(|| taken.collect())
    }

    /// Moves every partition back to its committed offset, and forgets the records that were taken since.
    pub(crate) fn rewind(&mut self, fetcher: &mut Fetcher) {
        self.has_lost = false;
        for Held { slot, progress, .. } in self.partitions.values() {
            // Without a committed offset, the member is about to commit its start position.
            let Some(offset) = progress.committed().or_else(|| progress.done()) else { continue };
            if fetcher.assignment(*slot).position != Some(offset) {
                fetcher.seek(*slot, Position::Offset(offset).into());
            }
        }
    }

    /// Returns a report of the partitions that the member reads; `None` if they are the same as in the last report.
    pub(crate) fn take_report(&mut self) -> Option<v1::MemberReading> {
        std::mem::take(&mut self.has_changed).then(|| v1::MemberReading {
            assignment: self.number,
            partitions: topic_partitions(self.partitions.keys().copied()),
        })
    }

    /// Prepares for a new stream to the coordinator, on which the member must report its partitions again.
    pub(crate) fn reconnect(&mut self) {
        self.number = 0;
        self.has_changed = true;
    }

    /// Releases all partitions immediately, because other members may already be reading them. Returns those in which
    /// the application has uncommitted records.
    pub(crate) fn lose(&mut self, fetcher: &mut Fetcher) -> Vec<LostPosition> {
        let mut lost = Vec::new();
        for (key, Held { slot, progress, .. }) in std::mem::take(&mut self.partitions) {
            let committed = progress.committed();
            fetcher.revoke(slot);
            if progress.has_taken_more() || progress.is_held() || progress.done() != committed {
                lost.push(LostPosition { key, progress, committed });
            }
        }
        *self = Self { has_lost: self.has_lost || !lost.is_empty(), ..Self::default() };
        lost
    }

    /// Checks whether the records that the application took from a lost partition are committed: before the loss, or
    /// as far as a later assignment of the partition shows.
    pub(crate) fn covers(&self, lost: &LostPosition) -> bool {
        let committed = self.partitions.get(&lost.key).and_then(|held| held.progress.committed());
        !lost.progress.is_beyond(committed.max(lost.committed))
    }

    /// Checks whether any revoked partition is still waiting to be released.
    pub(crate) fn is_revoking(&self) -> bool {
        self.partitions.values().any(|held| held.progress.is_revoked())
    }
}

impl Held {
    /// Starts to read a partition at its committed offset, or at `start` if it has none. `end` is the end of the
    /// partition when the member was built.
    fn start(
        key: Key,
        topic: Arc<TopicName>,
        committed: Option<Offset>,
        start: Option<Position>,
        end: Option<Offset>,
        fetcher: &mut Fetcher,
    ) -> Self {
        let progress = CommitPosition::new(committed);
        let position = committed.map(Position::Offset).or(start).unwrap_or(Position::Start);
        let mut new = Assignment::new(Arc::clone(&topic), key.1, position.into(), None);
        new.topic_id = Some(key.0);
        new.progress = Some(Arc::clone(&progress));
        if let Some(end) = end.filter(|_| position == Position::End) {
            new.fix_start(end);
        }
        Self { slot: fetcher.assign(new), topic, progress, start_offset: committed, start, is_wanted: true }
    }

    fn named(&self, key: Key) -> AssignedPartition {
        AssignedPartition { topic: Arc::clone(&self.topic), partition: key.1 }
    }

    /// Checks whether the partition is revoked and the application has processed its records.
    fn is_free(&self) -> bool {
        self.progress.is_revoked() && !self.progress.is_held()
    }
}

/// Groups partitions by topic. The keys are in ascending order.
fn topic_partitions(keys: impl Iterator<Item = Key>) -> Vec<v1::TopicPartitions> {
    let mut by_topic: BTreeMap<TopicId, Vec<u32>> = BTreeMap::new();
    keys.for_each(|(topic_id, partition)| by_topic.entry(topic_id).or_default().push(partition.get()));
    let named = by_topic.into_iter().map(|(topic_id, partitions)| v1::TopicPartitions {
        topic_id: Bytes::copy_from_slice(topic_id.as_bytes()),
        partitions,
    });
    named.collect()
}
