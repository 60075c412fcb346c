//! Decides in whose name offsets are committed, and chooses the command.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_log::LogIdentity;
use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::ids::RaftIndex;
use tidelog_raft::coordinator::{CommittedOffset, Committer, ConsumerGroup, GroupChange, GroupEpoch, StagedBy};
use tokio::time::Instant;

use super::Groups;
use super::classic::{Claim, Refusal, check_claim};
use super::heartbeats::full_epoch;

type Offsets = BTreeMap<LogIdentity, CommittedOffset>;

/// A Kafka client that commits offsets.
#[derive(Debug)]
pub struct Author {
    pub by: StagedBy,
    /// Whether its next heartbeat may bring an epoch with which a refused commit succeeds.
    pub is_stale: bool,
}

impl Groups {
    /// Checks that a Kafka client of either protocol may commit as a member.
    pub fn author(&self, group_id: &GroupId, claim: &Claim) -> Result<Author, Refusal> {
        let Some(group) = self.assigned_group(group_id) else {
            let generation =
                self.with_classic(false, |classic| classic.existing(group_id)?.commit(claim, Instant::now()))?;
            return Ok(Author { by: StagedBy::Generation(generation), is_stale: false });
        };

        let member_id = claim.member_id.clone().ok_or(Refusal::UnknownMember)?;
        if group.member(&member_id).ok_or(Refusal::UnknownMember)?.classic.is_some() {
            check_claim(&group, claim)?;
            return Ok(Author { by: StagedBy::CurrentMember(member_id), is_stale: false });
        }

        // An unknown epoch becomes epoch 0. No member has owned a partition since then, so its commit is refused.
        let epoch = full_epoch(claim.generation, group.epoch()).unwrap_or(GroupEpoch::new(RaftIndex::ZERO));
        let latest =
            self.sessions.lock().as_mut().and_then(|it| Some(it.handover(group_id, &member_id)?.as_ref()?.epoch()));
        let is_stale = latest != Some(epoch);
        if is_stale {
            return Ok(Author { by: StagedBy::Member(Committer { member_id, epoch }), is_stale });
        }
        Ok(Author { by: StagedBy::CurrentMember(member_id), is_stale })
    }

    /// Removes the offsets that a member has read in a deleted topic. Its request names topics only by their names, so
    /// these offsets would go to a new topic of the same name, and skip its records.
    pub fn without_deleted(&self, group_id: &GroupId, by: &StagedBy, mut offsets: Offsets) -> Offsets {
        if let StagedBy::CurrentMember(member_id) | StagedBy::Member(Committer { member_id, .. }) = by
            && let Some(group) = self.stored(group_id)
        {
            self.remove_successors(group_id, &group, member_id, &mut offsets);
        }
        offsets
    }

    fn remove_successors(
        &self,
        group_id: &GroupId,
        group: &ConsumerGroup,
        member_id: &MemberId,
        offsets: &mut Offsets,
    ) {
        let metadata = self.metadata.borrow().clone();
        let deleted = group.owned_by(member_id).filter(|owned| metadata.topic(owned.topic_id).is_none());
        let deleted: BTreeSet<_> = deleted.map(|owned| owned.partition).collect();
        let Some(member) = group.member(member_id).filter(|_| !deleted.is_empty()) else { return };

        let mut sessions = self.sessions.lock();
        let Some(Some(handover)) = sessions.as_mut().and_then(|it| it.handover(group_id, member_id)) else { return };
        offsets.retain(|named, _| {
            let topic = metadata.topic(named.topic_id);
            let is_subscribed = member.pattern.is_some() || topic.is_some_and(|it| member.topics.contains(&it.name));
            !is_subscribed || !deleted.contains(&named.partition) || handover.has_reported(*named)
        });
    }

    /// Returns the command for the commit of a member of gRPC. Such a member also commits in the background, which must
    /// not take a higher offset out of its transaction.
    pub(super) fn commit_of_stream(by: Option<Committer>, offsets: Offsets) -> GroupChange {
        match by {
            Some(by) => GroupChange::CommitLatest { by: StagedBy::Member(by), offsets, keeps_higher: true },
            None => GroupChange::Commit { by: None, offsets },
        }
    }
}
