//! Errors from commands on consumer groups.

use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::text::Counted;

use crate::transactions::TransactionError;

/// Error from a rejected command. The state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The group does not exist.
    #[error("consumer group {group_id} does not exist")]
    UnknownGroup {
        /// Group ID.
        group_id: GroupId,
    },
    /// The member never joined the group, or has left it.
    #[error("{member_id} is not a member of the group")]
    UnknownMember {
        /// Member ID.
        member_id: MemberId,
    },
    /// The group has members: only they can commit, and the group cannot be deleted.
    #[error("group has {}, which must leave first", Counted(*.members as u64, "member", "members"))]
    HasMembers {
        /// Number of members.
        members: usize,
    },
    /// A transfer names the wrong previous owner of a partition, or two transfers name the same partition.
    #[error("partition {partition} is assigned to {}", .owner.as_ref().map_or("no member", MemberId::as_str))]
    NotOwner {
        /// Partition.
        partition: LogIdentity,
        /// Current owner.
        owner: Option<MemberId>,
    },
    /// The group was not deleted, because it was active after the command's `inactive_since_ms`.
    #[error("group was last active at {last_active_ms} ms")]
    Active {
        /// Last activity, in Unix milliseconds.
        last_active_ms: i64,
    },
    /// The group has rebalanced since the coordinator accepted a commit.
    #[error("the group has rebalanced since the commit was accepted")]
    OtherGeneration,
    /// An open transaction has an offset that the command would change.
    #[error("an open transaction has offsets of the group; try again when it has ended")]
    Unstable,
    /// A step of a transaction is rejected.
    #[error("{0}")]
    Transaction(TransactionError),
    /// A limit is exceeded.
    #[error("limit {} exceeded: {found}, maximum is {}", .limit.name(), .limit.max())]
    Limit {
        /// The limit that is exceeded.
        limit: GroupLimit,
        /// The value that exceeds the limit.
        found: usize,
    },
}

/// Limits of the state machine. They are not configurable, because all replicas must apply the same ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupLimit {
    /// Size of all groups of one coordinator, in bytes.
    StateBytes,
    /// Size of the metadata of one offset, in bytes.
    OffsetMetadataBytes,
    /// Size of a member's subscription, in bytes.
    MemberBytes,
}

impl GroupLimit {
    /// Returns the name used in replies.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::StateBytes => "coordinator_state_bytes_max",
            Self::OffsetMetadataBytes => "offset_metadata_bytes_max",
            Self::MemberBytes => "group_member_bytes_max",
        }
    }

    /// Returns the maximum value.
    #[must_use]
    pub const fn max(self) -> usize {
        match self {
            // Enough for about 400,000 offsets, yet small enough to leave room for the other fields of a snapshot file.
            Self::StateBytes => 32 * 1024 * 1024,
            Self::OffsetMetadataBytes => 4096,
            Self::MemberBytes => 64 * 1024,
        }
    }

    pub(super) fn check(self, found: usize) -> Result<(), GroupError> {
        if found <= self.max() { Ok(()) } else { Err(GroupError::Limit { limit: self, found }) }
    }
}

impl GroupError {
    /// Returns the error for replies.
    #[must_use]
    pub fn to_error(&self) -> v1::Error {
        match self {
            Self::Unstable => v1::Error::extended(ExtendedErrorCode::UnstableOffsetCommit, self.to_string()),
            Self::Transaction(error) => error.to_error(),
            _ => v1::Error::new(self.code(), self.to_string()),
        }
    }

    /// Returns the nearest of the closed error codes. [`GroupError::to_error`] has the exact one.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownGroup { .. } => ErrorCode::GroupIdNotFound,
            Self::UnknownMember { .. } => ErrorCode::UnknownMemberId,
            Self::HasMembers { .. } | Self::Active { .. } => ErrorCode::NonEmptyGroup,
            Self::NotOwner { .. } | Self::OtherGeneration => ErrorCode::FencedMemberEpoch,
            Self::Limit { limit: GroupLimit::OffsetMetadataBytes, .. } => ErrorCode::OffsetMetadataTooLarge,
            Self::Limit { .. } => ErrorCode::InvalidRequest,
            Self::Unstable => ErrorCode::CoordinatorLoadInProgress,
            Self::Transaction(_) => ErrorCode::InvalidTxnState,
        }
    }
}
