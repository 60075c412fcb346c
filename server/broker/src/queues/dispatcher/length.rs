//! Keeps a partition's queue within `length_max` and `length_bytes_max`.

use tidelog_proto::api::v1;
use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{FailureCause, MessageId, RecordPhase};

use super::operations::EVICTING_MAX;
use super::{Decision, Dispatcher, Now, Update};
use crate::queues::record::{QueuedRecord, millis};

/// Checks whether a record in this phase counts towards the length.
pub(super) const fn is_waiting(phase: RecordPhase) -> bool {
    matches!(phase, RecordPhase::Available | RecordPhase::Waiting { .. })
}

impl Dispatcher {
    /// Returns the log end offset from which the partition refuses records, if the queue makes it do so. Unread records
    /// count as waiting.
    pub(crate) fn full_at(&self) -> Option<Offset> {
        if !self.policy.refuses_overflow {
            return None;
        }
        if self.policy.length_bytes_max.is_some_and(|max| self.waiting_bytes() >= max) {
            return Some(self.position);
        }
        let room = self.policy.length_max?.saturating_sub(self.length + self.unread_counts.records);
        Some(Offset::new(self.counted_end().get().saturating_add(room as u64).min(Offset::MAX.get())))
    }

    /// Checks whether the queue exceeds a limit, and must only report that.
    pub(crate) fn is_overfull(&self) -> bool {
        !self.policy.drops_overflow && !self.policy.refuses_overflow && (self.excess() > 0 || self.has_excess_bytes())
    }

    /// Dead-letters the oldest waiting records while there are too many, a limited number per call. Spares records
    /// that are not due yet, and all records while it is the cluster that keeps them from the members.
    pub(crate) fn drop_overflow(&mut self, now: Now) {
        if !self.policy.limits_length()
            || !self.policy.drops_overflow
            || self.seek.is_some()
            || self.protects_mirrored()
        {
            return;
        }
        let is_delivering = self.expiry.wanted_since.is_some() && self.available.len() > 0;
        if is_delivering || self.expiry.lost.is_ongoing() || self.expiry.catch_up_until > Some(now.instant) {
            return;
        }
        let excess = self.excess();
        if excess == 0 && !self.has_excess_bytes() {
            self.expiry.catch_up_until = None;
            return;
        }
        // A counted record may have expired or been settled since, which shows when it is read.
        if self.unread_counts.records > 0 && self.may_grow && self.wanted(true) > 0 {
            return;
        }
        let room = EVICTING_MAX.saturating_sub(self.updates.len() + self.dead.len());
        let oldest = if excess > 0 { self.oldest_waiting(excess.min(room)) } else { self.oldest_bytes(room) };
        for offset in oldest {
            // The oldest record goes first, so wait for the commit of its decision.
            if self.records.get(&offset).is_some_and(|record| record.is_pending) {
                return;
            }
            self.unpark(offset);
            self.dead_letter(offset, FailureCause::Overflow, None);
        }
    }

    /// Returns the offset from which the queue must count records that it has no room to track.
    pub(crate) fn uncounted(&self) -> Option<Offset> {
        (self.policy.limits_unread() && !self.policy.is_restoring).then(|| self.counted_end())
    }

    /// Counts the records that were read from `from` up to `next_offset`, except duplicates and those not due.
    pub(crate) fn count(&mut self, from: Offset, records: &[QueuedRecord], next_offset: Offset, now: Now) {
        if self.uncounted() != Some(from) {
            return;
        }
        self.mirrored.note(records);
        for QueuedRecord { content, terms, .. } in records {
            let offset = Offset::new(content.offset);
            if offset < from || terms.is_excluded {
                continue;
            }
            let is_duplicate = terms.message_id.is_some_and(|(hash, append_ms)| {
                let id = MessageId { offset, append_ms, hash };
                self.unread_counts.is_duplicate(id, millis(self.policy.dedup_window), &self.message_ids)
            });
            let has_state =
                self.records.contains_key(&offset) || self.is_parked(offset) || self.committed.ending(offset).is_some();
            if !has_state && !is_duplicate && terms.deliver_ms <= Some(now.ms) {
                self.unread_counts.add(offset, terms.value_bytes);
            }
        }
        self.unread_counts.end = from.max(next_offset);
    }

    /// Returns tracked or blocked records whose sizes the queue needs.
    pub(crate) fn unmeasured(&self) -> Vec<Offset> {
        if self.policy.length_bytes_max.is_some() { self.sizes.unknown().collect() } else { Vec::new() }
    }

    /// Notes the sizes of records. An entry is `None` if the log no longer has the record.
    pub(crate) fn measure(&mut self, records: Vec<(Offset, Option<QueuedRecord>)>) {
        for (offset, found) in records {
            let value_bytes = found.map_or(0, |found| found.terms.value_bytes);
            match self.records.get_mut(&offset) {
                Some(record) => self.sizes.learn(offset, record, value_bytes),
                None => self.sizes.learn_parked(offset, value_bytes),
            }
        }
    }

    /// Starts or stops to keep the sizes of blocked records. Only a limit of bytes needs that memory.
    pub(super) fn size_blocked(&mut self) {
        for (offset, _) in self.committed.blocked.iter() {
            self.sizes.unpark(offset);
            if self.policy.length_bytes_max.is_some() && !self.records.contains_key(&offset) {
                self.sizes.park(offset, None);
            }
        }
    }

    pub(super) fn describe_length(&self) -> v1::QueueLength {
        v1::QueueLength {
            records: (self.length + self.unread_counts.records) as u64,
            bytes: self.waiting_bytes(),
            end_offset: self.sizes.unknown().take(1).fold(self.counted_end(), Offset::min).get(),
        }
    }

    fn counted_end(&self) -> Offset {
        self.unread_counts.end.max(self.position)
    }

    fn waiting_bytes(&self) -> u64 {
        self.sizes.bytes + self.unread_counts.bytes
    }

    /// Counts the records beyond `length_max`.
    fn excess(&self) -> usize {
        let over = self.policy.length_max.and_then(|max| (self.length + self.unread_counts.records).checked_sub(max));
        over.map_or(0, |over| over.saturating_sub(self.not_due()))
    }

    fn has_excess_bytes(&self) -> bool {
        self.policy.length_bytes_max.is_some_and(|max| self.waiting_bytes() > max)
    }

    fn oldest_waiting(&self, count: usize) -> Vec<Offset> {
        let tracked = self.records.iter().filter(|(_, record)| record.is_waiting && !record.is_scheduled);
        let mut oldest: Vec<Offset> = tracked.map(|(offset, _)| *offset).take(count).collect();
        let blocked = self.committed.blocked.iter().map(|(offset, _)| offset);
        oldest.extend(blocked.filter(|offset| !self.records.contains_key(offset)).take(count));
        oldest.sort_unstable();
        oldest.truncate(count);
        oldest
    }

    /// Returns up to `count` of the oldest records, without which the others fit into `length_bytes_max`.
    fn oldest_bytes(&self, count: usize) -> Vec<Offset> {
        let mut bytes = self.waiting_bytes();
        let mut oldest = Vec::new();
        let tracked = self.records.iter().filter(|(_, record)| record.counts_bytes).take(count);
        let mut counted: Vec<_> = tracked.map(|(offset, record)| (*offset, record.value_bytes)).collect();
        counted.extend(self.sizes.parked().take(count));
        counted.sort_unstable();
        // A record of unknown size is not in the total either, so the later ones exceed the limit without it.
        for (offset, value_bytes) in counted.into_iter().take(count) {
            if Some(bytes) <= self.policy.length_bytes_max {
                break;
            }
            bytes -= u64::from(value_bytes.unwrap_or(0));
            oldest.push(offset);
        }
        oldest
    }

    /// Counts the records that only wait for their delivery time, or for the commit that begins or ends this wait.
    fn not_due(&self) -> usize {
        let mut count = self.committed.delayed.len() + self.scheduled;
        for update in &self.updates {
            let Update::Record { offset, decision: Some(decision), .. } = update else { continue };
            if self.committed.delayed.get(*offset).is_some() {
                count -= usize::from(self.records.get(offset).is_some_and(|record| !record.is_waiting));
            } else if let Decision::Keep(state, _) = decision {
                count += usize::from(state.lock_id == 0 && matches!(state.phase, RecordPhase::Waiting { .. }));
            } else {
                count += usize::from(matches!(decision, Decision::Delay(_)));
            }
        }
        count
    }
}
