//! Names the reason for each record that leaves a queue without a member's accept.

use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{Ending, FailureCause, RecordPhase, UnsettledRecord};

use super::{Decision, Dispatcher, Update};
use crate::removal::Removal;

impl Dispatcher {
    /// Calls `count` for the records that the change in flight removes. Call it once that is committed, and before
    /// [`Dispatcher::committed`].
    pub(crate) fn count_removals(&self, has_dead_letter_topic: bool, mut count: impl FnMut(Removal, u64)) {
        let Some((taken, _)) = self.in_flight else { return };
        if let Some(target) = self.seek.filter(|_| self.is_seeking()) {
            return count(Removal::JobDiscarded, self.unsettled_below(target));
        }
        for update in self.updates.iter().take(taken) {
            match update {
                Update::Frontier { missed, .. } => count(Removal::JobMissed, *missed),
                Update::Record { offset, decision: Some(decision), .. } => {
                    if let Some(removal) = self.removal(*offset, decision, has_dead_letter_topic) {
                        count(removal, 1);
                    }
                }
                Update::Record { decision: None, .. } => {}
            }
        }
    }

    fn removal(&self, offset: Offset, decision: &Decision, has_dead_letter_topic: bool) -> Option<Removal> {
        match decision {
            Decision::End(ending, _) => match ending {
                Ending::Accepted => self.discarded.contains(&offset).then_some(Removal::JobDiscarded),
                Ending::Dead { .. } => (!has_dead_letter_topic).then_some(Removal::DeadLetterDropped),
                Ending::Cancelled => Some(Removal::JobCancelled),
                Ending::Expired => Some(Removal::JobExpired),
                Ending::Duplicate { .. } => Some(Removal::JobDuplicate),
                Ending::Missed => Some(Removal::JobMissed),
                Ending::Compacted => Some(Removal::JobCompacted),
            },
            Decision::Keep(UnsettledRecord { phase: RecordPhase::Dead { cause, .. }, .. }, _) => Some(match cause {
                FailureCause::Expired => Removal::JobExpired,
                FailureCause::Overflow => Removal::JobOverflow,
                FailureCause::Rejected => Removal::JobRejected,
                FailureCause::Retention => Removal::JobEvicted,
                FailureCause::InvalidHeader | FailureCause::Undecodable => Removal::JobInvalid,
                FailureCause::Retry | FailureCause::Timeout | FailureCause::MemberLost | FailureCause::Aborted => {
                    Removal::JobFailed
                }
            }),
            Decision::Keep(..) | Decision::Delay(_) | Decision::Block => None,
        }
    }

    fn unsettled_below(&self, end: Offset) -> u64 {
        let parked = self.committed.delayed.iter().chain(self.committed.blocked.iter());
        let parked = parked.filter(|(offset, _)| *offset < end && !self.records.contains_key(offset));
        (self.records.range(..end).count() + parked.count()) as u64 + self.unread(end)
    }
}
