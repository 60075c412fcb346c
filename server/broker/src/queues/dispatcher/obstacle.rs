//! Why a record that is next in line may still not be delivered.

use std::sync::Arc;

use tidelog_proto::ids::Offset;
use tidelog_raft::ConfirmedTime;
use tidelog_raft::metadata::QueuePolicy;
use tidelog_raft::queues::{FailureCause, UnsettledRecord};

use super::retries;
use crate::queues::record::Terms;

/// A record that is checked before its delivery.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) offset: Offset,
    pub(super) state: &'a UnsettledRecord,
    pub(super) terms: &'a Terms,
}

/// Why a record cannot be delivered now.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// The record becomes a dead letter, with this cause and reason.
    Dead(FailureCause, Option<Arc<str>>),
    Expired(ConfirmedTime),
    /// The record seems to be too late or too far ahead, but no majority confirms the time.
    Unconfirmed,
    /// The record's deadline lies in time that was just lost, so a wrong clock may have passed it.
    Disputed,
    /// The record must wait until this time, in milliseconds.
    NotDue(i64),
}

impl Candidate<'_> {
    /// Returns the obstacle for a record that no waiting can make deliverable: it is invalid, or has no attempts left.
    pub(super) fn defect(&self, policy: &QueuePolicy) -> Option<Obstacle> {
        match &self.terms.defect {
            // After a reset, the headers for the delivery no longer apply.
            Some((FailureCause::InvalidHeader, _)) if self.state.order.is_reset() => {}
            Some((cause, reason)) => return Some(Obstacle::Dead(*cause, Some(Arc::clone(reason)))),
            None => {}
        }

        // `attempts_max` may have been lowered since the record last failed, so check it again.
        if retries::is_exhausted(self.state.attempts, policy) {
            return Some(Obstacle::Dead(FailureCause::Retry, None));
        }
        None
    }
}
