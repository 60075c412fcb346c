//! Commands that change consumer groups.

use std::collections::BTreeMap;

use tidelog_log::LogIdentity;
use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::ids::TopicId;

use super::{CommittedOffset, GroupEpoch, Member};

/// A change to one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoordinatorCommand {
    /// Group. Created with its first member or offset, and removed with its last.
    pub group_id: GroupId,
    /// Change.
    pub change: GroupChange,
}

/// The change to a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupChange {
    /// Adds or updates a member. A new member replaces one with the same instance ID and takes over its partitions.
    Join {
        /// Member ID.
        member_id: MemberId,
        /// Subscription and settings.
        member: Member,
    },
    /// Removes members that left or whose session timed out. Their partitions become unassigned.
    Leave {
        /// Unknown members are ignored.
        member_ids: Vec<MemberId>,
        /// Time by the coordinator's clock, in Unix milliseconds.
        time_ms: i64,
    },
    /// Reassigns partitions, atomically.
    Assign {
        /// At most one transfer per partition.
        transfers: Vec<Transfer>,
        /// Current number of partitions of each topic. The group remembers the first count that it sees for a topic.
        /// Partitions beyond that count were added later, and are read from their first record. For topics added after
        /// the group's first assignment, [`Coordinator::change`](crate::Coordinator::change) proposes 0, so that this
        /// applies to all their partitions.
        partition_counts: BTreeMap<TopicId, u32>,
    },
    /// Commits offsets.
    Commit {
        /// Member that commits; `None` for a client that is not a member, allowed only while the group has no members.
        by: Option<Committer>,
        /// Offsets by partition.
        offsets: BTreeMap<LogIdentity, CommittedOffset>,
    },
    /// Deletes the committed offsets of partitions.
    DeleteOffsets {
        /// Partitions without a committed offset are ignored.
        partitions: Vec<LogIdentity>,
    },
    /// Deletes a group without members, including its offsets.
    Delete {
        /// Deletes only if the group has been inactive since this time, by the coordinator's clock, in Unix
        /// milliseconds.
        inactive_since_ms: Option<i64>,
    },
}

/// Reassignment of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// Partition.
    pub partition: LogIdentity,
    /// Previous owner; `None` if unassigned.
    pub from: Option<MemberId>,
    /// New owner; `None` to leave it unassigned.
    pub to: Option<MemberId>,
}

/// A member that commits offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committer {
    /// Member ID.
    pub member_id: MemberId,
    /// Latest group epoch that the member had received when it read the records whose offsets it commits.
    pub epoch: GroupEpoch,
}

/// Outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupOutcome {
    /// The command had no effect.
    Unchanged,
    /// Members or owners changed in this epoch, or the group was deleted.
    Changed(GroupEpoch),
    /// Offsets were committed or deleted.
    Committed {
        /// Partitions that were rejected, because the member does not own them now, or did not own them yet in the
        /// epoch that it sent.
        refused: Vec<LogIdentity>,
    },
}
