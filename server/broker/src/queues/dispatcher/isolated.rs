//! Finds the record that crashes members, without charging the other records that these members hold.
//!
//! If a member is lost or stops renewing, any of its records may be the cause, and it may not have started some of
//! them. So the records are released, and no attempt is counted. A record that was released this way several times is
//! *isolated* (`is_suspect` in the API). A partition delivers one isolated record at a time, and a further loss counts
//! against that record. A member that reports starts also runs one at a time, so the isolated records of other
//! partitions and brokers are not charged.
//!
//! Isolation is not replicated. A new leader starts again, and `RELEASES_FREE` bounds the repetitions.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidelog_proto::ids::Offset;
use tidelog_raft::queues::FailureCause;

use super::locks::RELEASES_FREE;
use super::{Dispatcher, Holder, Now};

/// The most losses that isolate a record. Members also crash for unrelated reasons, and one such crash should
/// not make their records wait for each other.
const LOSSES_MAX: u32 = 3;

/// How often a record fails beside others in the polls of share consumers, if its queue allows any number of attempts.
const SHARED_ATTEMPTS_MAX: u32 = 4;

/// The isolated records that are due for delivery.
#[derive(Debug, Default)]
pub(super) struct IsolatedRecords {
    /// The one isolated record that is listed as available, or locked.
    current: Option<Offset>,
    /// The available isolated records that wait for `current`. Empty if there is no current one.
    waiting: BTreeSet<Offset>,
}

impl IsolatedRecords {
    /// Adds an available isolated record. Returns `false` if it must wait for another one.
    pub(super) fn admit(&mut self, offset: Offset) -> bool {
        let is_current = *self.current.get_or_insert(offset) == offset;
        self.waiting.extend((!is_current).then_some(offset));
        is_current
    }

    pub(super) fn is_waiting(&self, offset: Offset) -> bool {
        self.waiting.contains(&offset)
    }

    /// Removes a record, if it is listed. Returns the isolated record that takes its turn.
    pub(super) fn remove(&mut self, offset: Offset) -> Option<Offset> {
        if self.current != Some(offset) {
            self.waiting.remove(&offset);
            return None;
        }
        self.current = self.waiting.pop_first();
        self.current
    }
}

impl Dispatcher {
    /// Checks whether a record is isolated.
    pub(crate) fn is_isolated(&self, offset: Offset) -> bool {
        self.isolated.current == Some(offset) || self.isolated.is_waiting(offset)
    }

    /// Checks whether a share consumer must get the next record alone. Such a consumer fails its whole poll, so one bad
    /// record would otherwise use up the attempts of its neighbours.
    pub(crate) fn next_needs_own_poll(&mut self, now: Now) -> bool {
        let Some(offset) = self.next_deliverable(now) else { return false };
        let shared_max = self.policy.attempts_max.map_or(SHARED_ATTEMPTS_MAX, |max| max.saturating_sub(1).max(1));
        self.is_isolated(offset) || self.records.get(&offset).is_some_and(|record| record.state.attempts >= shared_max)
    }

    /// Notes that the member that holds a record has started to process it.
    pub(crate) fn note_start(&mut self, offset: Offset) {
        if let Some(lease) = self.records.get_mut(&offset).and_then(|record| record.lease.as_mut()) {
            lease.is_started = true;
        }
    }

    /// Forgets the losses of a record, because a member has survived it or an operator has reset it.
    pub(super) fn clear_losses(&mut self, offset: Offset) {
        self.records.entry(offset).and_modify(|record| (record.losses, record.is_isolated) = (0, false));
    }

    /// Ends the deliveries of a member that did not reconnect in time. `holds_one` says that the member holds a single
    /// record in all partitions that this broker leads.
    pub(crate) fn fail_all(&mut self, holder: &Holder, holds_one: bool, now: Now) {
        // A member that reports starts may run further records from other brokers.
        let holds_one = holds_one && !holder.reports_starts;
        // Judge all records first: ending the delivery of one isolated record changes which one is current.
        let judged = self.held_by(holder).into_iter().map(|offset| (offset, holds_one || self.is_isolated(offset)));
        for (offset, is_to_blame) in judged.collect::<Vec<_>>() {
            self.end_unreported(offset, FailureCause::MemberLost, is_to_blame, now);
        }
    }

    /// Ends a delivery whose member has reported no outcome. Counts a failed attempt only if the member has started the
    /// record, and the failure `is_to_blame`: it belongs to this record rather than to any of several.
    pub(super) fn end_unreported(&mut self, offset: Offset, cause: FailureCause, is_to_blame: bool, now: Now) {
        let Some(record) = self.records.get_mut(&offset) else { return };
        let Some(lease) = &record.lease else { return };
        if (lease.is_started && is_to_blame) || record.state.releases >= RELEASES_FREE {
            let member = Arc::clone(&lease.holder.member_id);
            let is_used_up = cause == FailureCause::Timeout && lease.renewable_until <= now.instant;
            let reason = is_used_up.then(|| "the job ran longer than lock_max_ms".into());
            return self.fail(offset, cause, (Some(member), reason), None, now);
        }
        record.losses = record.losses.saturating_add(1);
        // A queue that allows few attempts allows few uncounted ones too.
        let losses_max = self.policy.attempts_max.map_or(LOSSES_MAX, |max| LOSSES_MAX.min(max.saturating_sub(1)));
        record.is_isolated |= u32::from(record.losses) >= losses_max;
        self.release(offset);
    }
}
