//! Hands assignments to a Kafka client, which asks for them with heartbeats (KIP-848). Does no I/O.
//!
//! A client reports its partitions only when it has applied an assignment, and any response may be lost. So the
//! coordinator tracks what the client may be reading, and moves a partition only when it is not among these.

use std::collections::BTreeSet;

use tidelog_log::LogIdentity;
use tidelog_raft::coordinator::GroupEpoch;

use super::sessions::SentAssignment;

/// What one member has received and reported.
#[derive(Debug)]
pub(crate) struct Handover {
    /// The epoch with which the member commits the partitions in `offered`.
    epoch: GroupEpoch,
    /// The highest epoch that the member is known to have received.
    received: GroupEpoch,
    /// The partitions of the last report.
    reported: BTreeSet<LogIdentity>,
    /// The assignment in the responses; `None` while a new coordinator has none for the member.
    offered: Option<BTreeSet<LogIdentity>>,
    /// Whether the member has reported exactly `offered`.
    is_applied: bool,
    /// The partitions of the last report, and all that were offered then or since.
    may_read: BTreeSet<LogIdentity>,
    /// A static member has stopped, so that another process may take its instance ID.
    pub(crate) has_stopped: bool,
}

/// The answer to a heartbeat.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) epoch: GroupEpoch,
    /// `None` if the member knows its assignment.
    pub(crate) assignment: Option<BTreeSet<LogIdentity>>,
    /// Whether the member has applied its newest assignment.
    pub(crate) is_settled: bool,
}

impl Handover {
    /// Begins with a member that has just joined, and reads nothing.
    pub(crate) fn joined(epoch: GroupEpoch) -> Self {
        Self { offered: Some(BTreeSet::new()), ..Self::resumed(epoch, BTreeSet::new()) }
    }

    /// Continues with a member of an earlier coordinator, which may have offered it all that it owns.
    pub(crate) fn resumed(epoch: GroupEpoch, owned: BTreeSet<LogIdentity>) -> Self {
        Self {
            epoch,
            received: epoch,
            reported: owned.clone(),
            offered: None,
            is_applied: false,
            may_read: owned,
            has_stopped: false,
        }
    }

    /// Returns the epoch of the latest answer.
    pub(crate) const fn epoch(&self) -> GroupEpoch {
        self.epoch
    }

    pub(crate) fn has_reported(&self, partition: LogIdentity) -> bool {
        self.reported.contains(&partition)
    }

    /// Takes the epoch of a heartbeat. Returns `false` if the member has already sent a later one.
    pub(crate) fn accept(&mut self, epoch: GroupEpoch) -> bool {
        self.received = self.received.max(epoch).min(self.epoch);
        epoch >= self.received
    }

    pub(crate) const fn may_read(&self) -> &BTreeSet<LogIdentity> {
        &self.may_read
    }

    /// Takes the report of a heartbeat, if it has one, and returns the answer.
    pub(crate) fn exchange(&mut self, owned: Option<BTreeSet<LogIdentity>>, newest: Option<&SentAssignment>) -> Answer {
        let has_reported = owned.is_some();
        if let Some(owned) = &owned {
            self.reported.clone_from(owned);
            self.is_applied = self.offered.as_ref() == Some(owned);
            self.may_read = self.offered.iter().flatten().chain(owned).copied().collect();
        }

        // As in Kafka, an offer stays until its revocations are reported. A client that got its old assignment back
        // in the middle of a revocation would see no change, and never report.
        let is_revoking = self.offered.as_ref().is_some_and(|offered| !self.may_read.is_subset(offered));
        if let Some(newest) = newest.filter(|_| !is_revoking) {
            if self.offered.as_ref() != Some(&newest.partitions) {
                self.is_applied = owned.as_ref() == Some(&newest.partitions);
                self.may_read.extend(&newest.partitions);
                self.offered = Some(newest.partitions.clone());
            }
            self.epoch = newest.epoch;
        }

        Answer {
            epoch: self.epoch,
            // A client reports again after a lost response, and then expects its assignment.
            assignment: self.offered.as_ref().filter(|_| has_reported || !self.is_applied).cloned(),
            is_settled: self.is_applied && newest.is_some() && !is_revoking,
        }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_proto::ids::{PartitionId, RaftIndex, TopicId};

    use super::*;

    fn set(numbers: &[u32]) -> BTreeSet<LogIdentity> {
        let identity =
            |number: &u32| LogIdentity { topic_id: TopicId::new([1; 16]), partition: PartitionId::new(*number) };
        numbers.iter().map(identity).collect()
    }

    /// Sends a heartbeat while `newest` is the member's assignment. Returns the answer's, and what the member may read.
    fn beat(handover: &mut Handover, owned: Option<&[u32]>, newest: &[u32]) -> (Option<Vec<u32>>, Vec<u32>) {
        let numbers = |set: &BTreeSet<LogIdentity>| set.iter().map(|it| it.partition.get()).collect();
        let newest = SentAssignment { number: 1, epoch: handover.epoch, partitions: set(newest) };
        (
            handover.exchange(owned.map(set), Some(&newest)).assignment.as_ref().map(numbers),
            numbers(handover.may_read()),
        )
    }

    const EPOCH: GroupEpoch = GroupEpoch::new(RaftIndex::new(1));

    #[test]
    fn offered_partition_is_released_only_by_a_later_report() {
        let mut handover = Handover::joined(EPOCH);
        assert_eq!(beat(&mut handover, Some(&[]), &[0, 1]), (Some(vec![0, 1]), vec![0, 1]));
        // The client is still applying the first offer, so neither this report nor silence releases anything.
        assert_eq!(beat(&mut handover, Some(&[]), &[0]), (Some(vec![0]), vec![0, 1]));
        assert_eq!(beat(&mut handover, None, &[0]), (Some(vec![0]), vec![0, 1]));
        assert_eq!(beat(&mut handover, Some(&[0, 1]), &[0, 1, 2]), (Some(vec![0]), vec![0, 1]));
        assert_eq!(beat(&mut handover, Some(&[0]), &[0]), (Some(vec![0]), vec![0]));
        assert_eq!(beat(&mut handover, None, &[0]), (None, vec![0]));
    }

    #[test]
    fn new_coordinator_assumes_that_the_member_reads_all_it_owns() {
        let mut handover = Handover::resumed(EPOCH, set(&[0, 1]));
        assert_eq!(beat(&mut handover, None, &[0]), (Some(vec![0]), vec![0, 1]));
        assert_eq!(beat(&mut handover, Some(&[0]), &[0]), (Some(vec![0]), vec![0]));
    }
}
