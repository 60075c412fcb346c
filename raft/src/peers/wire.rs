//! Encodes outgoing Raft messages, and decodes and validates incoming ones.

use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tidelog_log::LogIdentity;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::api::peer::request::Message;
use tidelog_proto::api::{peer, topic_id};
use tidelog_proto::frame::{Frame, FrameSeed, FrameType};
use tidelog_proto::ids::{Offset, PartitionId};
use tidelog_state::ReplicaId;

use crate::consensus::entry::LogEntry;
use crate::consensus::history::History;
use crate::consensus::term_starts::{TermStart, TermStarts};
use crate::consensus::type_config::{CommittedLeaderId, LogId, TypeConfig, Vote};

/// Creates a request to a replica. The request id is set when it is sent.
pub(crate) fn request(group: LogIdentity, to: ReplicaId, message: Message) -> peer::Request {
    peer::Request {
        request_id: 0,
        topic_id: Bytes::copy_from_slice(group.topic_id.as_bytes()),
        partition: group.partition.get(),
        to_replica: to.get(),
        message: Some(message),
    }
}

/// Decodes the group of a message; `None` if the topic id is invalid.
pub(crate) fn group(id: &[u8], partition: u32) -> Option<LogIdentity> {
    Some(LogIdentity { topic_id: topic_id("topic_id", id).ok()?, partition: PartitionId::new(partition) })
}

pub(crate) fn vote(vote: &Vote) -> peer::Vote {
    peer::Vote { term: vote.leader_id.term, replica: vote.leader_id.voted_for.get(), committed: vote.committed }
}

/// The highest term accepted from a peer. Batches store the term as a 32-bit leader epoch, and a term that does not fit
/// would stop the partition. Real elections never reach this limit.
const TERM_MAX: u64 = i32::MAX as u64 / 2;

/// Decodes a vote; `None` if its term is invalid.
pub(crate) fn read_vote(vote: &peer::Vote) -> Option<Vote> {
    let replica = ReplicaId::from_number(vote.replica);
    let read = if vote.committed { Vote::new_committed(vote.term, replica) } else { Vote::new(vote.term, replica) };
    (vote.term <= TERM_MAX).then_some(read)
}

pub(super) fn entry_id(log_id: &LogId) -> peer::EntryId {
    peer::EntryId { term: **log_id.committed_leader_id(), index: log_id.index() }
}

/// The highest index accepted from a peer. No real log reaches it, and incrementing it cannot overflow.
const INDEX_MAX: u64 = u64::MAX / 2;

/// Checks that a snapshot's last applied entry is plausible: its term is not above the sender's, and its index is
/// valid.
pub(super) fn may_lead_to(vote: &Vote, applied: &LogId) -> bool {
    **applied.committed_leader_id() <= vote.leader_id.term && applied.index() <= INDEX_MAX
}

/// Decodes the id of an entry; `None` if it is invalid.
pub(super) fn read_entry_id(id: peer::EntryId) -> Option<LogId> {
    let is_possible = id.term <= TERM_MAX && id.index <= INDEX_MAX;
    is_possible.then(|| LogId::new(CommittedLeaderId::new(id.term), id.index))
}

/// Decodes an optional entry ID. Returns `Some(None)` if the ID is absent, and `None` if it is invalid.
fn read_if_said(id: Option<peer::EntryId>) -> Option<Option<LogId>> {
    id.map_or(Some(None), |id| read_entry_id(id).map(Some))
}

fn term_start(TermStart { term, index, append_time_ms }: TermStart) -> peer::TermStart {
    peer::TermStart { term, index, append_time_ms }
}

pub(super) fn log_end(last: LogId, append_time_ms: Option<i64>, history: &History) -> peer::LogEnd {
    peer::LogEnd {
        append_time_ms,
        last: Some(entry_id(&last)),
        term_starts: history.terms_up_to(Some(last)).iter().map(term_start).collect(),
    }
}

pub(super) fn read_terms(starts: &[peer::TermStart]) -> TermStarts {
    starts
        .iter()
        .map(|&peer::TermStart { term, index, append_time_ms }| TermStart { term, index, append_time_ms })
        .collect()
}

pub(crate) fn frame(frame: &Frame) -> peer::Frame {
    peer::Frame { header: Bytes::copy_from_slice(&frame.header().encode()), body: frame.body().clone() }
}

pub(crate) fn append(
    append: &AppendEntriesRequest<TypeConfig>,
    log_start_offset: Offset,
    may_use_reserve: bool,
    terms: &TermStarts,
) -> Message {
    Message::Append(peer::Append {
        vote: Some(vote(&append.vote)),
        previous: append.prev_log_id.as_ref().map(entry_id),
        committed: append.leader_commit.as_ref().map(entry_id),
        // `filter_map` drops nothing here: every entry is encoded as a frame before it is replicated.
        frames: append.entries.iter().filter_map(LogEntry::frame).map(frame).collect(),
        log_start_offset: log_start_offset.get(),
        may_use_reserve,
        term_starts: terms.iter().map(term_start).collect(),
    })
}

/// Returns the size of the record batches in an append request.
pub(super) fn record_bytes(append: &AppendEntriesRequest<TypeConfig>) -> u64 {
    let frames = append.entries.iter().filter_map(LogEntry::frame);
    frames.filter(|frame| frame.frame_type() == FrameType::Data).map(|frame| frame.body().len() as u64).sum()
}

/// Decodes an append request, verifying its entries with the log's checksum seed. Returns `None` if the entries are
/// damaged or not consecutive.
pub(crate) fn read_append(append: peer::Append, seed: FrameSeed) -> Option<AppendEntriesRequest<TypeConfig>> {
    let prev_log_id = read_if_said(append.previous)?;
    let first_index = prev_log_id.map_or(0, |previous| previous.index() + 1);
    let mut entries = Vec::with_capacity(append.frames.len());
    for (index, frame) in (first_index..).zip(append.frames) {
        let entry = LogEntry::from_frame(Frame::from_parts(seed, &frame.header, frame.body).ok()?).ok()?;
        if entry.index() != index {
            return None;
        }
        entries.push(entry);
    }
    Some(AppendEntriesRequest {
        vote: read_vote(&append.vote?)?,
        prev_log_id,
        leader_commit: read_if_said(append.committed)?,
        entries,
    })
}

pub(crate) fn appended(result: AppendResult<TypeConfig>, commit_may_wait: bool, lacks_space: bool) -> Reply {
    match result {
        Ok(last) => Reply::Matched(peer::Matched { last: last.as_ref().map(entry_id), commit_may_wait, lacks_space }),
        Err(AppendError::Conflict { log_id: at, hint: _ }) => Reply::Conflict(entry_id(&at)),
        Err(AppendError::HigherVote(higher)) => Reply::HigherVote(vote(&higher)),
    }
}

/// Decodes the response to an append request; `None` if the reply is for another kind of request.
pub(crate) fn read_appended(reply: Reply) -> Option<AppendResult<TypeConfig>> {
    match reply {
        Reply::Matched(matched) => Some(Ok(read_if_said(matched.last)?)),
        Reply::Conflict(at) => Some(Err(AppendError::Conflict { log_id: read_entry_id(at)?, hint: None })),
        Reply::HigherVote(higher) => Some(Err(AppendError::HigherVote(read_vote(&higher)?))),
        Reply::Ballot(_)
        | Reply::Transfer(_)
        | Reply::Heartbeat(_)
        | Reply::Mark(_)
        | Reply::Contradicted(_)
        | Reply::HasLog(_) => None,
    }
}

/// How many terms a ballot names. A failover sends ballots for thousands of groups at once.
const BALLOT_TERMS_MAX: usize = 32;

pub(crate) fn ballot(request: &VoteRequest<TypeConfig>, history: &History) -> peer::Ballot {
    let terms = history.terms_up_to(request.last_log_id);
    peer::Ballot {
        vote: Some(vote(&request.vote)),
        last: request.last_log_id.as_ref().map(entry_id),
        leadership_transfer: request.leadership_transfer_from.is_some(),
        term_starts: terms.iter().rev().take(BALLOT_TERMS_MAX).map(term_start).collect(),
    }
}

/// Decodes a ballot, without its flag `leadership_transfer`.
pub(crate) fn read_ballot(ballot: &peer::Ballot) -> Option<VoteRequest<TypeConfig>> {
    Some(VoteRequest::new(read_vote(ballot.vote.as_ref()?)?, read_if_said(ballot.last)?))
}

pub(crate) fn ballot_answer(response: &VoteResponse<TypeConfig>) -> Reply {
    Reply::Ballot(peer::BallotAnswer {
        vote: Some(vote(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(entry_id),
    })
}

pub(crate) fn read_ballot_answer(reply: Reply) -> Option<VoteResponse<TypeConfig>> {
    let Reply::Ballot(answer) = reply else { return None };
    Some(VoteResponse::new(read_vote(&answer.vote?)?, read_if_said(answer.last)?, answer.granted))
}

pub(crate) fn transfer(request: &TransferLeaderRequest<TypeConfig>) -> Message {
    Message::Transfer(peer::Transfer {
        from: Some(vote(request.from_leader())),
        to_replica: request.to_node_id().get(),
        last: request.last_log_id().map(entry_id),
    })
}

pub(crate) fn read_transfer(transfer: &peer::Transfer) -> Option<TransferLeaderRequest<TypeConfig>> {
    let to = ReplicaId::from_number(transfer.to_replica);
    Some(TransferLeaderRequest::new(read_vote(transfer.from.as_ref()?)?, to, read_if_said(transfer.last)?))
}

pub(crate) fn transfer_answer(response: &TransferLeaderResponse<TypeConfig>) -> Reply {
    let (vote, last) = match response {
        Ok(()) => (None, None),
        Err(TransferLeaderError::VoteChanged { actual, .. }) => (Some(vote(actual)), None),
        Err(TransferLeaderError::LogNotFlushed { actual, .. }) => (None, actual.as_ref().map(entry_id)),
    };
    Reply::Transfer(peer::TransferAnswer { accepted: response.is_ok(), vote, last })
}

/// Decodes the response to a leadership transfer request.
pub(crate) fn read_transfer_answer(
    request: &TransferLeaderRequest<TypeConfig>,
    reply: Reply,
) -> Option<TransferLeaderResponse<TypeConfig>> {
    let Reply::Transfer(answer) = reply else { return None };
    Some(match answer.vote {
        _ if answer.accepted => Ok(()),
        Some(actual) => {
            let expected = *request.from_leader();
            Err(TransferLeaderError::VoteChanged { expected, actual: read_vote(&actual)? })
        }
        None => {
            let expected = request.last_log_id().copied();
            Err(TransferLeaderError::LogNotFlushed { expected, actual: read_if_said(answer.last)? })
        }
    })
}
