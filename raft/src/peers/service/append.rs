//! A follower's side of replication: it passes entries to Raft, unless they contradict its log or it lacks space.

use std::sync::atomic::Ordering;

use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use tidelog_proto::api::peer;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::ids::Offset;

use crate::consensus::replica_log::ReplicaLog;
use crate::consensus::type_config::{LogId, TypeConfig, Vote};
use crate::peers::{Peers, wire};
use crate::state_machine::RaftHandle;

/// Answers an append request. After `None`, the leader backs off, and no longer keeps the entries for this follower.
pub(super) async fn answer(peers: &Peers, raft: &RaftHandle, log: &ReplicaLog, append: peer::Append) -> Option<Reply> {
    let leader_start = Offset::new(append.log_start_offset);
    let may_use_reserve = append.may_use_reserve;
    let terms = wire::read_terms(&append.term_starts);
    let mut append = wire::read_append(append, log.identity.seed())?;
    let sent = append.prev_log_id.into_iter().chain(append.entries.iter().map(RaftEntry::log_id));
    if let Some(committed) = log.history.check(&append.vote, &terms, sent) {
        Box::pin(refuse(raft, log, append.vote, committed)).await;
        return Some(Reply::Contradicted(wire::entry_id(&committed)));
    }
    if log.stalls.is_stalled() {
        log.give_up_for(leader_start);
        if !append.entries.is_empty() {
            return None;
        }
    }
    let has_space = peers.take_space(wire::record_bytes(&append)) || may_use_reserve;
    if !has_space {
        // The rest of the request still brings the commit index, and shows the leader where the logs agree.
        append.entries.clear();
    }
    let has_entries = !append.entries.is_empty();
    let reply = tokio::select! {
        biased;
        reply = store(peers, raft, log, append) => reply?,
        () = log.stalls.began(), if has_entries => return None,
    };
    if peers.lacks_space() {
        Box::pin(log.follow_start(leader_start)).await;
    }
    (has_space || !matches!(reply, Reply::Matched(_))).then_some(reply)
}

async fn store(
    peers: &Peers,
    raft: &RaftHandle,
    log: &ReplicaLog,
    append: AppendEntriesRequest<TypeConfig>,
) -> Option<Reply> {
    let previous = append.prev_log_id;
    let last = append.entries.last().map(RaftEntry::log_id).or(previous);
    let response = raft.append_entries(append).await.ok()?;
    // openraft takes a saved vote as proof that all earlier appends are flushed. But votes go to the journal
    // and do not wait for the log, so only the log itself knows.
    if response.is_ok()
        && let Some(last) = last
        && !log.settled(last.index()).await
    {
        return None;
    }
    Some(wire::appended(response, !log.is_read(), peers.lacks_space()))
}

/// Reports a leader that lacks a committed entry, and adopts only its term. That deposes a rival leader on this broker.
pub(super) async fn refuse(raft: &RaftHandle, log: &ReplicaLog, vote: Vote, committed: LogId) {
    tracing::error!(
        partition = %log.identity, leader = %vote.leader_id.voted_for, %committed,
        "leader lacks committed entries, refusing its log"
    );
    log.note_activity();
    if vote.leader_id.term > log.voted_term.load(Ordering::Relaxed).max(**committed.committed_leader_id()) {
        let term_only = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        drop(raft.append_entries(term_only).await);
    }
}
