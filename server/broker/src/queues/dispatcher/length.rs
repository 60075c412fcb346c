//! Keeps a partition's queue within `length_max`.

use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{FailureCause, RecordPhase};

use super::Dispatcher;
use super::operations::EVICTING_MAX;

/// Checks whether a record in this phase counts towards the length.
pub(super) const fn is_waiting(phase: RecordPhase) -> bool {
    matches!(phase, RecordPhase::Available | RecordPhase::Waiting { .. })
}

impl Dispatcher {
    /// Returns the log end offset from which the partition refuses records, if the queue makes it do so. Unread records
    /// count as waiting.
    pub(crate) fn full_at(&self) -> Option<Offset> {
        let length_max = self.policy.length_max.filter(|_| self.policy.refuses_overflow)?;
        Some(self.position + length_max.saturating_sub(self.length) as u64)
    }

    /// Dead-letters the oldest waiting records while there are too many, a limited number per call.
    pub(crate) fn drop_overflow(&mut self) {
        let length_max = self.policy.length_max.filter(|_| !self.policy.refuses_overflow && self.seek.is_none());
        let Some(excess) = length_max.and_then(|length_max| self.length.checked_sub(length_max)) else { return };
        let count = excess.min(EVICTING_MAX.saturating_sub(self.steps.len() + self.dead.len()));
        let tracked = self.records.iter().filter(|(_, record)| record.is_waiting).map(|(offset, _)| *offset);
        let mut oldest: Vec<Offset> = tracked.take(count).collect();
        for parked in [&self.committed.delayed, &self.committed.blocked] {
            let parked = parked.iter().map(|(offset, _)| offset);
            oldest.extend(parked.filter(|offset| !self.records.contains_key(offset)).take(count));
        }
        oldest.sort_unstable();
        for offset in oldest.into_iter().take(count) {
            // The oldest record goes first, so wait for the commit of its decision.
            if self.records.get(&offset).is_some_and(|record| record.is_pending) {
                return;
            }
            self.unpark(offset);
            self.kill(offset, FailureCause::Overflow, None);
        }
    }
}
