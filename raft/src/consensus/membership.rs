//! The members of a group, and their encoding for the log and for snapshots.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use tidelog_state::ReplicaId;

/// The members of a group.
pub(crate) type Membership = openraft::Membership<ReplicaId, ()>;

/// The protobuf encoding of a membership. Field numbers are never reused.
#[derive(Clone, PartialEq, Message)]
struct StoredMembership {
    /// One set of voters, or two during a joint configuration.
    #[prost(message, repeated, tag = "1")]
    voters: Vec<ReplicaSet>,
    /// All members: both voters and learners.
    #[prost(fixed64, repeated, tag = "2")]
    members: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct ReplicaSet {
    #[prost(fixed64, repeated, tag = "1")]
    replicas: Vec<u64>,
}

/// Encodes the members of a group.
pub(crate) fn encode_membership(membership: &Membership) -> Vec<u8> {
    let numbers = |set: &BTreeSet<ReplicaId>| ReplicaSet { replicas: set.iter().map(|id| id.get()).collect() };
    StoredMembership {
        voters: membership.get_joint_config().iter().map(numbers).collect(),
        members: membership.nodes().map(|(id, ())| id.get()).collect(),
    }
    .encode_to_vec()
}

/// Decodes the members of a group.
///
/// # Errors
/// The bytes were not written by [`encode_membership`], or the members are inconsistent.
pub(crate) fn decode_membership(bytes: &[u8]) -> Result<Membership, MembershipError> {
    let stored = StoredMembership::decode(bytes).map_err(|_| MembershipError::Encoding)?;
    if stored.encode_to_vec() != bytes {
        return Err(MembershipError::NotOurs);
    }
    let set = |set: ReplicaSet| set.replicas.into_iter().map(ReplicaId::from_number).collect::<BTreeSet<_>>();
    let members: BTreeMap<_, _> = stored.members.into_iter().map(|id| (ReplicaId::from_number(id), ())).collect();
    Membership::new(stored.voters.into_iter().map(set).collect(), members).map_err(|_| MembershipError::Members)
}

/// The members of a group cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// The bytes are not a valid protobuf encoding of a membership.
    #[error("the members of the group have an invalid encoding")]
    Encoding,
    /// The encoding has unknown fields. A later release may have written them.
    #[error(
        "the members of the group have fields that this release does not know; a later release may have written them"
    )]
    NotOurs,
    /// A voter is not a member, or there are no voters.
    #[error("the members of the group are inconsistent")]
    Members,
}
