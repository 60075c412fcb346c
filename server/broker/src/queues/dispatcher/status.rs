//! Reports the state of records and of the whole partition, for operators and for backups.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use tidelog_proto::api::v1::{self, RecordState};
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_raft::queues::{Delay, Ending, OffsetMap, QueueSummary, RecordOrder, RecordPhase};

use super::now::Now;
use super::records::{RecordTable, Tracked};
use crate::queues::record::Terms;

/// A read-only view of a partition's records. It does not reflect decisions that are still uncommitted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Status<'a> {
    records: &'a RecordTable,
    committed: &'a QueueSummary,
    log_start: Offset,
}

impl<'a> Status<'a> {
    pub(super) const fn new(records: &'a RecordTable, log_start: Offset) -> Self {
        Self { records, committed: records.committed(), log_start }
    }

    /// Returns a record's status, and the index of the log entry that stores its last failure. `terms` is `None` if the
    /// log no longer has the record.
    pub(crate) fn record(
        &self,
        offset: Offset,
        terms: Option<&Terms>,
        now: Now,
    ) -> (v1::RecordStatus, Option<RaftIndex>) {
        let mut status = v1::RecordStatus::default();
        let mut last_failure = None;
        let future_ms = terms.and_then(|terms| terms.deliver_ms).filter(|due_ms| *due_ms > now.ms);

        let state = if let Some(record) = self.records.get(offset) {
            last_failure = record.state.last_failure;
            status.attempts = record.state.attempts;
            status.member_id = record.member_id().map(ToString::to_string);
            status.blocks = self.records.keys().blocked(record.state.order);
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
                (None, Some(_)) if offset >= self.records.position() => {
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
        self.records.get(offset).is_some_and(|record| record.state.phase == RecordPhase::Blocking)
    }

    /// If the record at `offset` was dropped as a duplicate, returns the offset of the original.
    pub(crate) fn original(&self, offset: Offset) -> Option<Offset> {
        let Ending::Duplicate { distance } = self.committed.ending(offset)? else { return None };
        offset.get().checked_sub(distance).map(Offset::new).filter(|original| *original < offset)
    }

    /// Lists the holder and delivery time of each acquired record.
    pub(crate) fn leases(self) -> impl Iterator<Item = (&'a Arc<str>, i64)> {
        self.records.tracked().values().filter_map(|record| match record.state.phase {
            RecordPhase::Locked { since_ms, .. } => Some((record.member_id()?, since_ms)),
            _ => None,
        })
    }

    /// Returns the offset of the oldest unsettled record, ignoring delayed ones. If there is none, returns the read
    /// position.
    pub(crate) fn oldest(&self) -> Offset {
        let tracked = self.records.tracked().iter().find(|(_, record)| state_of(record) != RecordState::Delayed);
        tracked.map_or(self.records.position(), |(offset, _)| self.records.position().min(*offset))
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

        let tracked = self.records.tracked().range(range.start..).filter(|(_, record)| match (member, &record.lease) {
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
                found.extend(listed(&self.committed.delayed).into_iter().chain(all_from(self.records.position())));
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

    /// Counts the records below `end` by state. Iterates over all tracked records. `next_delayed_ms` is when the first
    /// parked record is due.
    pub(super) fn counts(&self, end: Offset, next_delayed_ms: Option<i64>) -> v1::QueuePartition {
        let summary = self.committed;
        let totals = summary.totals;
        let unread = self.records.unread(end);
        let firsts = [self.records.tracked().keys().next().copied(), summary.delayed.first(), summary.blocked.first()];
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
            first_unsettled_offset: firsts.into_iter().flatten().fold(self.records.position(), Offset::min).get(),
            end_offset: end.get(),
            next_due_ms: next_delayed_ms,
            ..v1::QueuePartition::default()
        };

        for (offset, record) in self.records.tracked() {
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

    /// Lists the first `count` records from the offset `from` on that are unsettled and below `read_offset`, or settled
    /// and not below it. A dead record counts as unsettled while it is being copied, or blocks its key. So does
    /// one that waits for the outcome of a transaction.
    pub(crate) fn export(&self, from: Offset, read_offset: Offset, count: usize) -> Vec<v1::SavedRecord> {
        let mut offsets: Vec<Offset> =
            self.records.tracked().range(from..).map(|(offset, _)| *offset).take(count).collect();
        for parked in [&self.committed.delayed, &self.committed.blocked] {
            offsets.extend(parked.iter_from(from).map(|(offset, _)| offset).take(count));
        }
        offsets.retain(|offset| *offset < read_offset);
        offsets.sort_unstable();
        offsets.dedup();
        offsets.extend(self.committed.endings.iter_from(from.max(read_offset)).map(|(offset, _)| offset).take(count));

        let saved = |offset: Offset| {
            let state = self.records.get(offset).map(|record| record.state);
            let blocked = self.committed.blocked.get(offset).map(RecordOrder::from_bits);
            let is_reset = state.map(|state| state.order).or(blocked).is_some_and(RecordOrder::is_reset);
            let state = state.unwrap_or_default();
            let due_ms = match state.phase {
                // Without a lock ID, the record waits for the time in its header.
                RecordPhase::Waiting { due_ms } if state.lock_id != 0 => Some(due_ms),
                _ => None,
            };
            let is_settled = offset >= read_offset;
            v1::SavedRecord { offset: offset.get(), is_settled, attempts: state.attempts, due_ms, is_reset }
        };
        offsets.into_iter().take(count).map(saved).collect()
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
