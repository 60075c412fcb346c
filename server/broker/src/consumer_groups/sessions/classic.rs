//! Hands assignments to a classic member of a mixed group. It reports its partitions only in `JoinGroup`, and receives
//! them only in `SyncGroup`, so it joins again for each change.

use std::collections::BTreeSet;

use tidelog_log::LogIdentity;
use tidelog_proto::group::{GroupId, MemberId};
use tokio::time::Instant;

use super::{AssignmentReceiver, Session, Sessions};
use crate::consumer_groups::classic::Refusal;

/// What a member has reported and received since it last joined.
#[derive(Debug)]
pub(super) struct ClassicShare {
    /// The partitions that it has kept while it joined, and all that it has received since.
    may_read: BTreeSet<LogIdentity>,
    /// `None` until it asks for its assignment.
    received: Option<BTreeSet<LogIdentity>>,
}

impl Sessions {
    /// Notes the partitions that a member still reads, after its session was opened.
    pub(crate) fn join_classic(&mut self, group_id: &GroupId, member_id: &MemberId, owned: BTreeSet<LogIdentity>) {
        if let Some(session) = self.session(group_id, member_id) {
            session.classic = Some(ClassicShare { may_read: owned, received: None });
        }
    }

    pub(crate) fn watch_assignment(&mut self, group_id: &GroupId, member_id: &MemberId) -> Option<AssignmentReceiver> {
        self.session(group_id, member_id).map(|session| session.assignment.subscribe())
    }

    /// Hands a member its newest assignment. Fails if it must join first, or has missed its rebalance timeout.
    pub(crate) fn sync_classic(
        &mut self,
        group_id: &GroupId,
        member_id: &MemberId,
        now: Instant,
    ) -> Result<BTreeSet<LogIdentity>, Refusal> {
        let session = self.session(group_id, member_id).ok_or(Refusal::Rebalancing)?;
        if session.is_late {
            return Err(Refusal::UnknownMember);
        }
        let newest = session.assignment.borrow().clone().ok_or(Refusal::Rebalancing)?;
        let share = session.classic.as_mut().ok_or(Refusal::Rebalancing)?;
        share.may_read.extend(&newest.partitions);
        share.received = Some(newest.partitions.clone());
        session.reads = Some((newest.number, share.may_read.clone()));
        session.last_heard = now;
        // A cooperative member joins once to learn of a revocation, and again to report it. Each join may wait for the
        // application's next poll, so each gets the whole timeout.
        if session.asked.is_some() && !session.has_synced {
            session.asked = Some(now);
            session.has_synced = true;
        }
        self.changed.insert(group_id.clone());
        Ok(newest.partitions)
    }

    /// Records a heartbeat, and asks the member to join again unless it reads exactly its newest assignment.
    pub(crate) fn hear_classic(
        &mut self,
        group_id: &GroupId,
        member_id: &MemberId,
        now: Instant,
    ) -> Result<(), Refusal> {
        let session = self.session(group_id, member_id).ok_or(Refusal::Rebalancing)?;
        if session.is_late {
            return Err(Refusal::UnknownMember);
        }
        session.last_heard = now;
        if session.is_settled() { Ok(()) } else { Err(Refusal::Rebalancing) }
    }
}

impl Session {
    fn is_settled(&self) -> bool {
        let newest = self.assignment.borrow();
        self.classic.as_ref().zip(newest.as_ref()).is_some_and(|(share, newest)| {
            self.asked.is_none()
                && share.may_read == newest.partitions
                && share.received.as_ref() == Some(&newest.partitions)
        })
    }
}
