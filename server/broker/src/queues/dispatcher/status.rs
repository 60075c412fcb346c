//! Reports the state of records and of the whole partition. The reports do not reflect decisions that are still
//! uncommitted.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use tidelog_proto::api::v1::{self, RecordState};
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_raft::queues::{Delay, Ending, OffsetMap, RecordPhase};

use super::{Dispatcher, Now, Tracked};
use crate::queues::record::Terms;

/// Upper bounds on how much state one record and one message ID need, each as (encoded bytes, bytes in memory).
const RECORD_BYTES: (usize, usize) = (64, 384);
const MESSAGE_ID_BYTES: (usize, usize) = (40, 128);

/// The memory for the size of a blocked record.
const PARKED_SIZE_BYTES: usize = 64;

impl Dispatcher {
    /// Returns upper bounds on the size of the queue's state, as (encoded bytes, bytes in memory). The encoded size
    /// includes the records that are not committed yet.
    pub(crate) fn bytes(&self) -> (usize, usize) {
        let (maps, records, ids) = (self.committed.bytes(), self.records.len(), self.message_ids.len());
        let encoded = maps + records * RECORD_BYTES.0 + ids * MESSAGE_ID_BYTES.0;
        let for_limits =
            self.unread_counts.id_count() * MESSAGE_ID_BYTES.1 + self.sizes.parked().len() * PARKED_SIZE_BYTES;
        (encoded, for_limits + maps + records * RECORD_BYTES.1 + ids * MESSAGE_ID_BYTES.1 + self.cache.bytes())
    }

    /// Returns a record's status, and the index of the log entry that stores its last failure. `terms` is `None` if the
    /// log no longer has the record.
    pub(crate) fn status(
        &self,
        offset: Offset,
        terms: Option<&Terms>,
        now: Now,
    ) -> (v1::RecordStatus, Option<RaftIndex>) {
        let mut status = v1::RecordStatus::default();
        let mut last_failure = None;
        let future_ms = terms.and_then(|terms| terms.deliver_ms).filter(|due_ms| *due_ms > now.ms);
        let state = if let Some(record) = self.records.get(&offset) {
            (status.attempts, last_failure) = (record.state.attempts, record.state.last_failure);
            status.member_id = record.member_id().map(ToString::to_string);
            status.blocks = self.keys.blocked(record.state.order);
            match record.state.phase {
                RecordPhase::Locked { since_ms, .. } => status.held_ms = Some(now.ms_since(since_ms)),
                RecordPhase::Waiting { due_ms } => status.due_ms = Some(due_ms),
                RecordPhase::Available if !record.state.order.is_reset() => status.due_ms = future_ms,
                RecordPhase::Available
                | RecordPhase::Dead { .. }
                | RecordPhase::Blocking
                | RecordPhase::InTransaction { .. } => {}
            }
            state_of(record)
        } else if let Some(delay) = self.committed.delayed.get(offset) {
            status.due_ms = Some(Delay::from_bits(delay).due_ms).filter(|due_ms| *due_ms > now.ms);
            RecordState::Available
        } else if self.committed.blocked.get(offset).is_some() {
            RecordState::Blocked
        } else {
            match (self.committed.ending(offset), terms) {
                (Some(Ending::Accepted), _) => RecordState::Done,
                (Some(Ending::Cancelled), _) => RecordState::Cancelled,
                (Some(Ending::Dead { last_failure: index }), _) => {
                    last_failure = Some(index);
                    RecordState::Dead
                }
                (Some(ending), _) => {
                    status.cause = Some(ending.as_str().to_owned());
                    RecordState::Dropped
                }
                _ if self.result_entry(offset).is_some() => RecordState::Done,
                (None, Some(terms)) if terms.is_excluded => {
                    status.cause = terms.is_unreadable.then(|| "unreadable".to_owned());
                    RecordState::Skipped
                }
                (None, Some(_)) if offset >= self.position => {
                    status.due_ms = future_ms;
                    RecordState::Available
                }
                (None, Some(_)) if offset >= self.committed.known_from => RecordState::Done,
                (None, _) => RecordState::Forgotten,
            }
        };
        let is_delayed = state == RecordState::Available && status.due_ms.is_some();
        status.set_state(if is_delayed { RecordState::Delayed } else { state });
        (status, last_failure)
    }

    /// Returns the index of the log entry that stores a record's result.
    pub(crate) fn result_entry(&self, offset: Offset) -> Option<RaftIndex> {
        self.committed.results.get(offset).map(RaftIndex::new)
    }

    /// Checks whether a record is a dead letter that holds back later records with the same key.
    pub(crate) fn is_blocking(&self, offset: Offset) -> bool {
        self.records.get(&offset).is_some_and(|record| record.state.phase == RecordPhase::Blocking)
    }

    /// Returns the first `count` offsets in `range` whose records may be in one of `states`. A listing then reads only
    /// these from the log. If `member` is set, a record must also be held by a member with that member ID or client ID.
    pub(crate) fn candidates(
        &self,
        range: Range<Offset>,
        states: &[RecordState],
        member: Option<&str>,
        count: usize,
    ) -> Vec<Offset> {
        let wants = |any: &[RecordState]| {
            any.iter().any(|state| if states.is_empty() { *state < RecordState::Done } else { states.contains(state) })
        };
        let tracked = self.records.range(range.start..).filter(|(_, record)| match (member, &record.lease) {
            (Some(name), Some(lease)) => *lease.holder.member_id == *name || lease.holder.client_id == name,
            (Some(_), None) => false,
            (None, _) => states.is_empty() || record.is_pending || wants(&[state_of(record)]),
        });
        let mut found: BTreeSet<Offset> = tracked.map(|(offset, _)| *offset).take(count).collect();
        if member.is_none() {
            let listed =
                |map: &OffsetMap| map.iter_from(range.start).map(|(offset, _)| offset).take(count).collect::<Vec<_>>();
            let all_from = |from: Offset| (from.max(range.start).get()..range.end.get()).map(Offset::new).take(count);
            if wants(&[RecordState::Available, RecordState::Delayed]) {
                found.extend(listed(&self.committed.delayed).into_iter().chain(all_from(self.position)));
            }
            if wants(&[RecordState::Blocked]) {
                found.extend(listed(&self.committed.blocked));
            }
            if wants(&[RecordState::Dead, RecordState::Cancelled, RecordState::Dropped]) {
                found.extend(listed(&self.committed.endings));
            }
            if wants(&[RecordState::Done, RecordState::Skipped, RecordState::Forgotten]) {
                found.extend(all_from(self.log_start));
            }
        }
        found.into_iter().take_while(|offset| *offset < range.end).take(count).collect()
    }

    /// Lists the holder and delivery time of each acquired record.
    pub(crate) fn leases(&self) -> impl Iterator<Item = (&Arc<str>, i64)> {
        self.records.values().filter_map(|record| match record.state.phase {
            RecordPhase::Locked { since_ms, .. } => Some((record.member_id()?, since_ms)),
            _ => None,
        })
    }

    /// Returns the offset of the oldest unsettled record, ignoring delayed ones. If there is none, returns the read
    /// position.
    pub(crate) fn oldest(&self) -> Offset {
        let tracked = self.records.iter().find(|(_, record)| state_of(record) != RecordState::Delayed);
        tracked.map_or(self.position, |(offset, _)| self.position.min(*offset))
    }

    /// Counts the records below `end` by state. Iterates over all tracked records.
    pub(crate) fn describe(&self, end: Offset) -> v1::QueuePartition {
        let (summary, totals, unread) = (&self.committed, self.committed.totals, self.unread(end));
        let firsts = [self.records.keys().next().copied(), summary.delayed.first(), summary.blocked.first()];
        let mut counts = v1::QueuePartition {
            undelivered: unread,
            unread,
            delayed: summary.delayed.len() as u64,
            blocked: summary.blocked.len() as u64,
            accepted: totals.accepted,
            expired: totals.expired,
            cancelled: totals.cancelled,
            duplicates: totals.duplicates,
            missed: totals.missed,
            compacted: totals.compacted,
            first_unsettled_offset: firsts.into_iter().flatten().fold(self.position, Offset::min).get(),
            end_offset: end.get(),
            state_bytes: (self.bytes().0 - summary.chunk_bytes()) as u64,
            is_full: self.room() == 0 && self.available.len() == 0 && (unread > 0 || self.has_overdue),
            next_due_ms: self.next_delayed_ms,
            length: self.policy.length_bytes_max.map(|_| self.describe_length()),
            ..v1::QueuePartition::default()
        };
        for (offset, record) in &self.records {
            counts.delayed -= u64::from(summary.delayed.get(*offset).is_some());
            counts.blocked -= u64::from(summary.blocked.get(*offset).is_some());
            match record.state.phase {
                RecordPhase::Available if record.state.lock_id == 0 => counts.undelivered += 1,
                RecordPhase::Available => counts.available += 1,
                RecordPhase::Locked { .. } | RecordPhase::InTransaction { .. } => counts.acquired += 1,
                RecordPhase::Waiting { due_ms } if record.state.attempts == 0 => {
                    counts.delayed += 1;
                    counts.next_due_ms = Some(counts.next_due_ms.map_or(due_ms, |next_ms| next_ms.min(due_ms)));
                }
                RecordPhase::Waiting { .. } => counts.backoff += 1,
                RecordPhase::Dead { .. } => counts.dead += 1,
                RecordPhase::Blocking => {}
            }
        }
        v1::QueuePartition { dead_letters: totals.dead.saturating_sub(counts.dead), ..counts }
    }

    /// Counts the offsets between the read position and `end`, except those that already have delivery state.
    pub(super) fn unread(&self, end: Offset) -> u64 {
        let listed = [&self.committed.endings, &self.committed.blocked]
            .into_iter()
            .flat_map(|map| map.iter_from(self.position).take_while(|(offset, _)| *offset < end));
        let listed = listed.filter(|(offset, _)| !self.records.contains_key(offset)).count();
        let tracked = self.records.range(self.position..end.max(self.position)).count();
        end.get().saturating_sub(self.position.get()).saturating_sub((listed + tracked) as u64)
    }
}

fn state_of(record: &Tracked) -> RecordState {
    match record.state.phase {
        RecordPhase::Available => RecordState::Available,
        RecordPhase::Locked { .. } | RecordPhase::InTransaction { .. } => RecordState::Acquired,
        RecordPhase::Waiting { .. } if record.state.attempts == 0 => RecordState::Delayed,
        RecordPhase::Waiting { .. } => RecordState::Backoff,
        RecordPhase::Dead { .. } | RecordPhase::Blocking => RecordState::Dead,
    }
}
