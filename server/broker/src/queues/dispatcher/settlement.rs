//! Decides whether the outcome that a member reports for a record still counts.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{Ending, RecordPhase};

use super::holder::Holder;
use super::now::Now;
use super::records::{RecordTable, Tracked};

/// The outcome of a delivery, as reported by the member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Accept {
        result: Option<Bytes>,
    },
    Retry {
        delay: Option<Duration>,
        reason: Option<Arc<str>>,
    },
    Release,
    /// A release of a record that no application has seen. The delivery does not count.
    Unseen,
    Snooze {
        delay: Duration,
    },
    Reject {
        reason: Option<Arc<str>>,
    },
}

/// The dispatcher's answer when a member reports the outcome of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Settled {
    /// The outcome will be durable once the current [`super::Dispatcher::ticket`] is committed.
    Pending {
        /// The time since the delivery, if the record was still locked.
        held_ms: Option<u64>,
    },
    /// An earlier decision about the record is not committed yet. The caller must retry after that commit.
    Later,
    /// An outcome for this delivery has already been committed.
    Already,
    /// The lock is not valid.
    Refused,
}

/// Returns the answer to an outcome for a tracked record. The caller must apply the outcome if it is `Pending`.
pub(super) fn check(record: &Tracked, lock_id: u64, holder: &Holder, outcome: &Outcome, now: Now) -> Settled {
    if record.is_pending {
        return Settled::Later;
    }
    if lock_id == 0 || !record.has_lock(lock_id, holder) {
        return Settled::Refused;
    }

    match (record.state.phase, outcome) {
        (RecordPhase::Locked { since_ms, .. }, _) => Settled::Pending { held_ms: Some(now.ms_since(since_ms)) },
        (RecordPhase::Dead { .. } | RecordPhase::Blocking, Outcome::Accept { .. })
        | (RecordPhase::InTransaction { .. }, _) => Settled::Refused,
        // The lock has ended, but the record has not been redelivered, so the member's outcome still counts.
        (RecordPhase::Available | RecordPhase::Waiting { .. }, Outcome::Accept { .. } | Outcome::Reject { .. }) => {
            Settled::Pending { held_ms: None }
        }
        _ => Settled::Already,
    }
}

/// Checks whether a record that is not tracked has ended as `outcome` would have ended it. The member may then be
/// repeating an outcome whose answer it has missed.
pub(super) fn has_ended_as(records: &RecordTable, offset: Offset, outcome: &Outcome) -> bool {
    let is_accept = matches!(outcome, Outcome::Accept { .. });
    // The confirmation of a reject promises a dead letter, which an accepted record does not have.
    let is_reject = matches!(outcome, Outcome::Reject { .. });

    match records.committed().ending(offset) {
        Some(Ending::Accepted) => !is_reject,
        Some(_) => !is_accept,
        None if is_reject && offset >= records.committed().known_from => false,
        None => offset < records.position() && !records.is_parked(offset),
    }
}

#[cfg(test)]
mod tests {
    use tidelog_raft::queues::UnsettledRecord;

    use super::*;
    use crate::queues::dispatcher::tests::leader::{at, policy, start, table};

    #[test]
    fn after_its_lock_has_ended_only_an_accept_or_reject_counts() {
        let mut records = table(&[1]);
        let holder = Holder::new("a", "test", false, false);
        let answer = |records: &RecordTable, lock_id, outcome| {
            check(records.get(at(0)).unwrap(), lock_id, &holder, &outcome, start())
        };

        records.acquire(at(0), &holder, &policy(""), start(), |_| 7).unwrap();
        assert_eq!(answer(&records, 7, Outcome::Release), Settled::Pending { held_ms: Some(0) });
        assert_eq!(answer(&records, 6, Outcome::Release), Settled::Refused);

        records.set_state(at(0), UnsettledRecord { lock_id: 7, ..UnsettledRecord::default() });
        assert_eq!(answer(&records, 7, Outcome::Release), Settled::Already);
        assert_eq!(answer(&records, 7, Outcome::Accept { result: None }), Settled::Pending { held_ms: None });
        assert_eq!(answer(&records, 7, Outcome::Reject { reason: None }), Settled::Pending { held_ms: None });
    }
}
