//! Passes the records that are suspected of crashing their members to the application one at a time.
//!
//! Each partition has its own suspects, and a crash counts against all that the member has started. Only the member can
//! keep them apart, because the partitions may have different leaders.

use std::collections::VecDeque;

use super::held::Held;
use crate::queue::job::Job;
use crate::queue::job::context::DeliveryId;

#[derive(Debug, Default)]
pub(super) struct Suspects {
    /// The suspect that was last passed on; `None` once its delivery is over.
    current: Option<DeliveryId>,
    /// The suspects that wait for their turn. They count against the prefetch, and their locks are renewed.
    waiting: VecDeque<Job>,
}

impl Suspects {
    /// Takes the suspects out of `jobs`.
    pub(super) fn hold_back(&mut self, jobs: &mut Vec<Job>) {
        self.waiting.extend(jobs.extract_if(.., |job| job.is_suspect()));
    }

    /// Returns the next suspect once a broker has answered the outcome of the previous one. Before that answer, a crash
    /// would still count against the previous one.
    pub(super) fn take_due(&mut self, held: &Held) -> Option<Job> {
        self.waiting.retain(|job| job.interruption().is_none());
        if self.current.is_some_and(|id| held.contains(id)) {
            return None;
        }
        let next = self.waiting.pop_front();
        self.current = next.as_ref().map(|job| job.id());
        next
    }

    /// Releases the waiting suspects.
    pub(super) fn release(&mut self) {
        self.waiting.clear();
    }
}
