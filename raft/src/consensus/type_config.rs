//! The type parameters of openraft.

use openraft::RaftTypeConfig;
use openraft::impls::{BoxedErrorSource, InlineBatch, leader_id_std};
use tidelog_state::ReplicaId;

use crate::consensus::apply_result::Applied;
use crate::consensus::entry::{LogEntry, Payload, Proposal};
use crate::consensus::responder::WriteResponder;
use crate::consensus::runtime::Runtime;

/// The openraft type parameters. All kinds of groups use the same ones, so that one transport and one log store serve them.
///
/// A term has at most one leader, so the term alone serves as the leader epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Proposal;
    type R = Applied;
    type NodeId = ReplicaId;
    type Node = ();
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, ReplicaId>;
    type Vote = Vote;
    type Membership = openraft::impls::Membership<ReplicaId, ()>;
    type MembershipEdit = openraft::impls::ChangeMembers<ReplicaId, ()>;
    type Payload = Payload;
    type Entry = LogEntry;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = WriteResponder<T>
    where
        T: Send + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// Identifies the leader that proposed an entry. The term suffices, because a term has at most one leader.
pub(crate) type CommittedLeaderId =
    <leader_id_std::LeaderId<u64, ReplicaId> as openraft::vote::RaftLeaderId>::Committed;

/// An entry's term and index.
pub(crate) type LogId = openraft::LogId<CommittedLeaderId>;

/// A Raft vote: a term, and the candidate or leader that this replica supports in that term.
pub(crate) type Vote = openraft::impls::Vote<leader_id_std::LeaderId<u64, ReplicaId>>;

/// The members of a group, and the ID of the log entry that defined this membership.
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
