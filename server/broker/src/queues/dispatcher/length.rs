//! Keeps a partition's queue within `length_max` and `length_bytes_max`.
//!
//! The length is the sum of two parts: the waiting records that the table knows, and the unread ones counted here.

use std::ops::Range;

use tidelog_proto::api::v1;
use tidelog_proto::ids::Offset;
use tidelog_raft::metadata::QueuePolicy;
use tidelog_raft::queues::{MessageId, RecordPhase};

use super::changes::{Decision, PendingChanges};
use super::message_ids::MessageIds;
use super::now::Now;
use super::records::RecordTable;
use crate::queues::record::{QueuedRecord, millis};

mod mirrored;
mod unread;

use mirrored::MirroredRecords;
use unread::UnreadCounts;

#[derive(Debug, Default)]
pub(super) struct LengthLimit {
    unread: UnreadCounts,
    mirrored: MirroredRecords,
}

impl LengthLimit {
    /// Starts to count again if the new configs change which unread records count, or do not need the counts.
    pub(super) fn configure(&mut self, old: &QueuePolicy, new: &QueuePolicy) {
        if new.filter != old.filter || new.dedup_window != old.dedup_window || !new.limits_unread() {
            self.unread = UnreadCounts::default();
        }
    }

    /// Notes records that the queue has read in order to track them.
    pub(super) fn note_read(&mut self, read: &[QueuedRecord], policy: &QueuePolicy) {
        if policy.limits_length() {
            self.mirrored.note(read);
        }
    }

    /// Stops counting a record as unread, because the table takes it over.
    pub(super) fn remove_unread(&mut self, offset: Offset, value_bytes: u32) {
        self.unread.remove(offset, value_bytes);
    }

    /// Follows the read position after a read.
    pub(super) fn advance(&mut self, position: Offset) {
        self.unread.advance(position);
    }

    /// Follows the read position after it has skipped records. Their sizes are unknown, so a span that has lost any
    /// record is dropped as a whole.
    pub(super) fn skip_to(&mut self, position: Offset) {
        self.unread.forget(|offsets| offsets.start < position);
    }

    /// Returns the offset from which the queue must count records that it has no room to track.
    pub(super) fn uncounted(&self, records: &RecordTable, policy: &QueuePolicy) -> Option<Offset> {
        (policy.limits_unread() && !policy.is_restoring).then(|| self.unread.end(records.position()))
    }

    /// Counts the records that were read from the offsets `range`, except duplicates and those not due.
    pub(super) fn count(
        &mut self,
        range: Range<Offset>,
        read: &[QueuedRecord],
        records: &RecordTable,
        message_ids: &MessageIds,
        policy: &QueuePolicy,
        now: Now,
    ) {
        // The configs or the read position may have changed during the read.
        if self.uncounted(records, policy) != Some(range.start) {
            return;
        }
        self.mirrored.note(read);

        for QueuedRecord { content, terms, .. } in read {
            let offset = Offset::new(content.offset);
            if offset < range.start || terms.is_excluded {
                continue;
            }
            let is_duplicate = terms.message_id.is_some_and(|(hash, append_ms)| {
                let id = MessageId { offset, append_ms, hash };
                self.unread.is_duplicate(id, millis(policy.dedup_window), message_ids)
            });
            if !records.has_state(offset) && !is_duplicate && terms.deliver_ms <= Some(now.ms) {
                self.unread.add(offset, terms.value_bytes);
            }
        }
        self.unread.set_end(range.start.max(range.end));
    }

    /// Checks whether the length includes unread records.
    pub(super) const fn has_unread(&self) -> bool {
        self.unread.records() > 0
    }

    /// Returns the number of message IDs that counting keeps in memory.
    pub(super) fn id_count(&self) -> usize {
        self.unread.id_count()
    }

    pub(super) fn describe(&self, records: &RecordTable) -> v1::QueueLength {
        let counted_end = self.unread.end(records.position());
        v1::QueueLength {
            records: self.waiting_records(records) as u64,
            bytes: self.waiting_bytes(records),
            end_offset: records.sizes().unknown().take(1).fold(counted_end, Offset::min).get(),
        }
    }

    /// Returns the log end offset from which the partition refuses records, if the queue makes it do so.
    pub(super) fn full_at(&self, records: &RecordTable, policy: &QueuePolicy) -> Option<Offset> {
        if !policy.refuses_overflow {
            return None;
        }
        if policy.length_bytes_max.is_some_and(|max| self.waiting_bytes(records) >= max) {
            return Some(records.position());
        }

        let room = policy.length_max?.saturating_sub(self.waiting_records(records));
        let counted_end = self.unread.end(records.position());
        Some(Offset::new(counted_end.get().saturating_add(room as u64).min(Offset::MAX.get())))
    }

    /// Checks whether the queue enforces its limits by dead-lettering its oldest records.
    pub(super) fn drops_oldest(&self, policy: &QueuePolicy) -> bool {
        policy.limits_length() && policy.drops_overflow && !self.mirrored.are_protected(policy)
    }

    /// Returns which limit the queue exceeds, if any. Records that are not due yet do not count.
    pub(super) fn excess(
        &self,
        records: &RecordTable,
        changes: &PendingChanges,
        policy: &QueuePolicy,
    ) -> Option<Excess> {
        let over = policy.length_max.and_then(|max| self.waiting_records(records).checked_sub(max));
        let count = over.map_or(0, |over| over.saturating_sub(not_due(records, changes)));
        if count > 0 {
            return Some(Excess::Records(count));
        }

        let over = self.waiting_bytes(records).saturating_sub(policy.length_bytes_max?);
        (over > 0).then_some(Excess::Bytes(over))
    }

    fn waiting_records(&self, records: &RecordTable) -> usize {
        records.length() + self.unread.records()
    }

    fn waiting_bytes(&self, records: &RecordTable) -> u64 {
        records.sizes().bytes() + self.unread.bytes()
    }
}

/// By how much a queue exceeds a limit. If it exceeds both, the records come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Excess {
    Records(usize),
    Bytes(u64),
}

impl Excess {
    /// Returns the oldest records without which the others fit, but at most `count_max`.
    pub(super) fn oldest(self, records: &RecordTable, count_max: usize) -> Vec<Offset> {
        match self {
            Self::Records(count) => oldest_waiting(records, count.min(count_max)),
            Self::Bytes(bytes) => oldest_bytes(records, bytes, count_max),
        }
    }
}

fn oldest_waiting(records: &RecordTable, count: usize) -> Vec<Offset> {
    let tracked = records.tracked().iter().filter(|(_, record)| record.is_waiting() && !record.is_scheduled());
    let mut oldest: Vec<Offset> = tracked.map(|(offset, _)| *offset).take(count).collect();
    let blocked = records.committed().blocked.iter().map(|(offset, _)| offset);
    oldest.extend(blocked.filter(|offset| !records.is_tracked(*offset)).take(count));

    oldest.sort_unstable();
    oldest.truncate(count);
    oldest
}

fn oldest_bytes(records: &RecordTable, mut excess_bytes: u64, count_max: usize) -> Vec<Offset> {
    let tracked = records.tracked().iter().filter(|(_, record)| record.counts_bytes()).take(count_max);
    let mut sizes: Vec<_> = tracked.map(|(offset, record)| (*offset, record.value_bytes())).collect();
    sizes.extend(records.sizes().parked().take(count_max));
    sizes.sort_unstable();

    let mut oldest = Vec::new();
    for (offset, value_bytes) in sizes.into_iter().take(count_max) {
        if excess_bytes == 0 {
            break;
        }
        // A record of unknown size is not in the total either, so the later ones exceed the limit without it.
        excess_bytes = excess_bytes.saturating_sub(value_bytes.unwrap_or(0).into());
        oldest.push(offset);
    }
    oldest
}

/// Counts the records that only wait for their delivery time, or for the commit that begins or ends this wait.
fn not_due(records: &RecordTable, changes: &PendingChanges) -> usize {
    let delayed = &records.committed().delayed;
    let mut count = delayed.len() + records.scheduled();
    for (offset, decision) in changes.decisions() {
        if delayed.get(offset).is_some() {
            count -= usize::from(records.get(offset).is_some_and(|record| !record.is_waiting()));
        } else if let Decision::Keep(state, _) = decision {
            count += usize::from(state.lock_id == 0 && matches!(state.phase, RecordPhase::Waiting { .. }));
        } else {
            count += usize::from(matches!(decision, Decision::Delay(_)));
        }
    }
    count
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::queues::dispatcher::tests::leader::{at, policy, table};

    #[test]
    fn the_oldest_records_go_until_the_others_fit() {
        let records = table(&[5, 1, 1, 4]);
        let excess = |configs| LengthLimit::default().excess(&records, &PendingChanges::new(at(0)), &policy(configs));

        assert_eq!(excess("length_max=4 length_bytes_max=11"), None);
        assert_eq!(excess("length_max=1 length_bytes_max=5"), Some(Excess::Records(3)));
        assert_eq!(excess("length_bytes_max=5"), Some(Excess::Bytes(6)));

        assert_eq!(Excess::Records(3).oldest(&records, 2), [at(0), at(1)]);
        assert_eq!(Excess::Bytes(6).oldest(&records, 10), [at(0), at(1)]);
        assert_eq!(Excess::Bytes(7).oldest(&records, 10), [at(0), at(1), at(2)]);
    }

    #[test]
    fn a_refusing_queue_is_full_where_its_room_ends() {
        let full_at = |configs| LengthLimit::default().full_at(&table(&[2, 2]), &policy(configs));

        assert_eq!(full_at("length_max=5"), None);
        assert_eq!(full_at("length_max=5 on_overflow=refuse"), Some(at(5)));
        assert_eq!(full_at("length_max=5 length_bytes_max=4 on_overflow=refuse"), Some(at(2)));
    }
}
