//! The members of a group of Kafka clients. One of them computes the assignment, so the broker stores it as bytes.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidelog_proto::group::{InstanceId, MemberId};

/// The estimated number of bytes that a member adds to the stored state, not counting its strings.
const MEMBER_BYTES: usize = 64;

/// The result of a rebalance. A new coordinator continues with it, without another rebalance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Generation {
    /// Counts the rebalances of the group.
    pub number: u32,
    /// The kind of the members, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// The assignment strategy, such as `range`.
    pub protocol: String,
    /// The member that has computed the assignment. If it is not among `members`, the group must rebalance.
    pub leader: MemberId,
    /// The members. Never empty.
    pub members: BTreeMap<MemberId, ClassicMember>,
}

/// What a group keeps when its last Kafka client has left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndedGeneration {
    /// The number of the last generation.
    pub number: u32,
    /// The kind of its members.
    pub protocol_type: String,
}

/// Marks a client of the classic protocol in a group whose partitions the coordinator assigns. Needs cluster version 4.
/// All such members of a group have the same values, so that they can form a [`Generation`] again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicRole {
    /// The generation in its requests.
    pub generation: u32,
    /// The assignment strategy that it was told.
    pub protocol: String,
}

/// A member of a [`Generation`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClassicMember {
    /// The ID of a static member.
    pub instance_id: Option<InstanceId>,
    /// Name of the application, for display.
    pub client_id: String,
    /// The member's IP address, for display.
    pub host: String,
    /// Session timeout in milliseconds.
    pub session_timeout_ms: u32,
    /// How long the member may take to join again in a rebalance, in milliseconds.
    pub rebalance_timeout_ms: u32,
    /// What the member has sent for the generation's strategy.
    pub subscription: Bytes,
    /// What the leader has assigned to the member.
    pub assignment: Bytes,
}

impl Generation {
    pub(super) fn bytes(&self) -> usize {
        let members = self.members.iter().map(|(member_id, member)| member_id.as_str().len() + member.bytes());
        self.protocol_type.len() + self.protocol.len() + members.sum::<usize>()
    }
}

impl EndedGeneration {
    pub(super) fn bytes(&self) -> usize {
        MEMBER_BYTES + self.protocol_type.len()
    }
}

impl ClassicMember {
    /// Estimates the size of the member.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let instance = self.instance_id.as_ref().map_or(0, |instance_id| instance_id.as_str().len());
        let texts = instance + self.client_id.len() + self.host.len();
        MEMBER_BYTES + texts + self.subscription.len() + self.assignment.len()
    }
}
