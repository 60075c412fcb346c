//! Keeps a partition's queue within `length_max`.

use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{FailureCause, RecordPhase};

use super::operations::EVICTING_MAX;
use super::{Decision, Dispatcher, Now, Step};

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

    /// Dead-letters the oldest waiting records while there are too many, a limited number per call. Spares records
    /// that are not due yet, and all records while it is the cluster that keeps them from the members.
    pub(crate) fn drop_overflow(&mut self, now: Now) {
        let length_max = self.policy.length_max.filter(|_| !self.policy.refuses_overflow && self.seek.is_none());
        let Some(length_max) = length_max else { return };
        let is_delivering = self.waits.wanted_since.is_some() && self.available.len() > 0;
        if is_delivering || self.waits.lost.is_ongoing() || self.waits.catch_up_until > Some(now.instant) {
            return;
        }
        let excess = self.length.checked_sub(length_max).map_or(0, |over| over.saturating_sub(self.not_due()));
        if excess == 0 {
            self.waits.catch_up_until = None;
            return;
        }
        let count = excess.min(EVICTING_MAX.saturating_sub(self.steps.len() + self.dead.len()));
        let tracked = self.records.iter().filter(|(_, record)| record.is_waiting && !record.is_scheduled);
        let mut oldest: Vec<Offset> = tracked.map(|(offset, _)| *offset).take(count).collect();
        let blocked = self.committed.blocked.iter().map(|(offset, _)| offset);
        oldest.extend(blocked.filter(|offset| !self.records.contains_key(offset)).take(count));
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

    /// Counts the records that only wait for their delivery time, or for the commit that begins or ends this wait.
    fn not_due(&self) -> usize {
        let mut count = self.committed.delayed.len() + self.scheduled;
        for step in &self.steps {
            let Step::Record { offset, decision: Some(decision), .. } = step else { continue };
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
