//! Writes the entries that bypass Raft: a new replica's first entry, and the one that forces a single-voter group.

use std::collections::BTreeSet;
use std::io;

use openraft::entry::RaftEntry;
use openraft::storage::RaftLogStorage;
use tidelog_log::storage::Durability;
use tidelog_proto::ids::{RaftIndex, RaftTerm};
use tidelog_state::ReplicaId;
use tidelog_state::metadata::METADATA_LOG;

use super::{LogStore, READ_BYTES_MAX, log_id};
use crate::consensus::entry::{LogEntry, Payload};
use crate::consensus::history::recovery_term;
use crate::consensus::membership::Membership;
use crate::consensus::type_config::{LogId, StoredMembership, Vote};

impl LogStore {
    /// Durably writes the initial voters as the first entry of an empty log. Every initial voter writes an identical
    /// entry. Does nothing if the log has entries.
    ///
    /// openraft's own initialization is not used, because a crash in the middle of it might leave a replica with a vote
    /// but no membership, a state that cannot be repaired.
    ///
    /// # Errors
    /// The log is empty although the replica has voted. A replica votes only after its log is initialized, so the log
    /// must have been lost.
    pub(crate) async fn begin(&mut self, initial_voters: &BTreeSet<ReplicaId>) -> io::Result<()> {
        if self.end.next_index > 0 {
            return Ok(());
        }
        if self.shared.vote.lock().is_some() {
            return Err(log_is_gone());
        }
        let members = Membership::new_with_defaults(vec![initial_voters.clone()], []);
        let entry = LogEntry::new(log_id(RaftTerm::new(0), RaftIndex::ZERO), Payload::Membership(members));
        // Use 0 as the append time, because every initial voter must write an identical entry.
        let entry = self.encode_next(entry, 0)?;
        self.append_own(&entry).await
    }

    /// Fails if the log is empty although the journal shows committed entries. The replica has then lost acknowledged
    /// entries.
    pub(crate) fn check_begun(&self) -> io::Result<()> {
        let committed = self.shared.hard_states.get(self.shared.log.identity).committed;
        let is_gone = self.end.next_index == 0 && committed.is_some_and(|committed| committed > RaftIndex::ZERO);
        if is_gone { Err(log_is_gone()) } else { Ok(()) }
    }

    /// Checks whether `me` was ever a member of this group. `known` comes from the newest persisted snapshot, and holds
    /// its last entry and its membership.
    pub(crate) async fn is_known(&self, me: ReplicaId, known: Option<&(LogId, StoredMembership)>) -> io::Result<bool> {
        let is_known = |members: &Membership| members.get_node(&me).is_some();
        if known.is_some_and(|(_, members)| is_known(members.membership())) {
            return Ok(true);
        }
        let mut next = known.map_or(0, |(applied, _)| applied.index() + 1).max(self.shared.first_index().get());
        while next < self.end.next_index {
            let entries = self.shared.read(next, self.end.next_index, READ_BYTES_MAX).await?;
            if entries.iter().filter_map(RaftEntry::get_membership).any(|members| is_known(&members)) {
                return Ok(true);
            }
            next = entries.last().map_or(self.end.next_index, |last| last.index() + 1);
        }
        Ok(false)
    }

    /// Makes `me` the only voter of the group, durably. For disaster recovery: an operator has decided to continue
    /// without the majority.
    pub(crate) async fn force_single_member(&mut self, me: ReplicaId) -> io::Result<()> {
        tracing::warn!(partition = %self.shared.log.identity, replica = %me, "replica forced to be the only voter");
        let last_term = self.end.last_log_id.map_or(0, |last| **last.committed_leader_id());
        let voted_term = self.shared.vote.lock().map_or(0, |vote| vote.leader_id.term);
        // Use a new term, so that no other replica can have an entry with the same term and index.
        let last_term = voted_term.max(last_term);
        let term = if self.shared.log.identity == METADATA_LOG { recovery_term(last_term) } else { last_term + 1 };
        self.save_vote(&Vote::new(term, me)).await?;
        let members = Membership::new_with_defaults(vec![BTreeSet::from([me])], []);
        let id = log_id(RaftTerm::new(term), RaftIndex::new(self.end.next_index));
        let entry = self.encode_next(LogEntry::new(id, Payload::Membership(members)), self.shared.clock.now_ms())?;
        self.append_own(&entry).await
    }

    /// Appends an entry that this replica created itself, bypassing Raft.
    async fn append_own(&self, entry: &LogEntry) -> io::Result<()> {
        let frames = entry.frame().cloned().into_iter().collect();
        self.shared.append_synced(frames).await?.map_err(io::Error::other)?;
        self.shared.log.note_end(self.end.next_index);
        self.shared.note_flushed(self.end.next_index, Durability::Synced);
        Ok(())
    }
}

fn log_is_gone() -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        "the log is empty, but the replica took part in its group: its entries are lost",
    )
}
