//! Saves the uncommitted tail of a replica that was moved away before a new leader could truncate it.

use std::io;

use tidelog_proto::ids::RaftIndex;
use tidelog_state::ReplicaId;

use super::Replica;
use crate::blocking;

impl Replica {
    /// Saves the records that `replicas` lack, as a truncation does. Returns `false`, and saves nothing, unless they
    /// confirm all that this closed replica knows to be committed.
    pub(crate) async fn save_uncommitted_tail(&self, replicas: &[ReplicaId]) -> io::Result<bool> {
        let Some(from) = self.first_unconfirmed(replicas).await else { return Ok(false) };
        let truncated = self.truncated.clone();
        let reader = self.log.reader.clone();
        let saved = blocking(move || {
            let frames = reader.read_entries(from, from.next(), u64::MAX).map_err(io::Error::other)?;
            truncated.save(&reader, frames.first().ok_or(io::ErrorKind::UnexpectedEof)?)
        });
        saved.await??;
        Ok(true)
    }

    /// Searches the uncommitted entries for the first that `replicas` do not confirm. They have denied the last.
    async fn first_unconfirmed(&self, replicas: &[ReplicaId]) -> Option<RaftIndex> {
        let committed = self.log.history.committed()?;
        if !self.peers.have_committed(replicas, &self.log, committed).await? {
            return None;
        }
        let terms = self.log.history.terms_from(Some(committed));
        let mut confirmed = committed.index();
        let mut denied = self.log.reader.end_index().get().checked_sub(1).filter(|last| *last > confirmed)?;
        while confirmed + 1 < denied {
            let middle = confirmed.midpoint(denied);
            if self.peers.have_committed(replicas, &self.log, terms.entry_at(middle)?).await? {
                confirmed = middle;
            } else {
                denied = middle;
            }
        }
        Some(RaftIndex::new(denied))
    }
}
