//! The requests of the members of a classic group, and their answers.

use bytes::Bytes;
use tidelog_proto::group::{InstanceId, MemberId};
use tidelog_raft::coordinator::ClassicMember;

/// The estimated memory for a group, a member or a strategy, not counting its strings.
pub(super) const ENTRY_BYTES: usize = 512;

/// ```text
/// Empty --join--> Preparing --all have joined, or timeout--> Completing --the assignment is stored--> Stable
///   ^               |   ^                                        |                                      |
///   +--last leaves--+   +----------------a member joins, leaves or expires-------------------------------+
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Empty,
    Preparing,
    Completing,
    Stable,
}

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    NotCoordinator,
    IllegalGeneration,
    /// The member has no strategy in common with the others, or is of another kind.
    InconsistentProtocol,
    UnknownMember,
    /// The member must join again.
    Rebalancing,
    /// The member must repeat its join with the ID that it was given.
    MemberIdRequired,
    /// The group or the coordinator has no memory left.
    Full,
    /// Another member has taken over the instance ID.
    Fenced,
    /// The generation exceeds the size of a command.
    TooLarge,
}

/// A request to join.
#[derive(Clone, Debug)]
pub struct Join {
    pub member_id: MemberId,
    /// Whether the coordinator has just made up `member_id`, because the request had none.
    pub is_new: bool,
    /// Whether a new member can repeat its request with its ID. A lost response then leaves no member behind.
    pub can_repeat: bool,
    /// The member, without subscription and assignment.
    pub member: ClassicMember,
    pub protocol_type: String,
    /// The strategies that the member supports, the preferred one first, each with its subscription.
    pub protocols: Vec<(String, Bytes)>,
}

/// The answer to a join.
#[derive(Clone, Debug)]
pub struct Joined {
    pub generation: u32,
    pub protocol_type: String,
    pub protocol: String,
    pub leader: String,
    /// All members, if the receiver is the leader.
    pub members: Vec<(MemberId, ClassicMember)>,
    /// Whether the receiver is a static leader that returns to a stable group. It must keep the assignment, but watch
    /// the topics of all members (KIP-814).
    pub skips_assignment: bool,
}

/// The answer to a sync.
#[derive(Clone, Debug)]
pub struct Synced {
    pub protocol_type: String,
    pub protocol: String,
    pub assignment: Bytes,
}

/// Which member a request claims to come from.
#[derive(Clone, Debug)]
pub struct Claim {
    /// `None` if the request names no valid ID.
    pub member_id: Option<MemberId>,
    pub instance_id: Option<InstanceId>,
    pub generation: i32,
}

impl Join {
    pub(super) fn bytes(&self) -> usize {
        ENTRY_BYTES + self.member.bytes() + self.protocol_type.len() + protocol_bytes(&self.protocols)
    }
}

pub(super) fn protocol_bytes(protocols: &[(String, Bytes)]) -> usize {
    protocols.iter().map(|(name, subscription)| ENTRY_BYTES / 8 + name.len() + subscription.len()).sum()
}
