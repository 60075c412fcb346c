//! Finds the starts of terms in the entries that the state machine has not applied.

use std::io;

use openraft::entry::RaftEntry;

use super::LogStore;

impl LogStore {
    /// Searches the entries after the last committed one. Reads nothing unless their term differs from its term.
    pub(super) fn find_term_starts(&self) -> io::Result<()> {
        let Some(last) = self.end.last_log_id else { return Ok(()) };
        let mut known = match self.committed {
            Some(committed) => committed,
            None => self.shared.read_one(self.shared.first_index().get())?.log_id(),
        };
        while known.committed_leader_id() < last.committed_leader_id() {
            let mut later = self.shared.read_one(last.index())?;
            while known.index() + 1 < later.index() {
                let middle = self.shared.read_one(known.index().midpoint(later.index()))?;
                if middle.log_id().committed_leader_id() == known.committed_leader_id() {
                    known = middle.log_id();
                } else {
                    later = middle;
                }
            }
            self.shared.log.history.note_entry(Some(known), &later);
            known = later.log_id();
        }
        Ok(())
    }
}
