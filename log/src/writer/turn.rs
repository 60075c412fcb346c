//! Compactions, repairs and imports of one log take turns, because they write to the same files.

use std::sync::{Arc, Weak};

/// Exclusive permission to write new segments into the log's directory. The next compaction, repair or import can start
/// when all clones are dropped.
#[derive(Clone, Debug)]
pub(crate) struct CompactionTurn {
    _held: Arc<()>,
}

/// Allows one compaction, repair or import of a log at a time.
#[derive(Debug, Default)]
pub(crate) struct CompactionTurns {
    held: Weak<()>,
}

impl CompactionTurns {
    /// Takes the exclusive permission to write new segments. Returns `None` if it is already taken.
    pub(crate) fn start(&mut self) -> Option<CompactionTurn> {
        if self.held.strong_count() > 0 {
            return None;
        }
        let held = Arc::new(());
        self.held = Arc::downgrade(&held);
        Some(CompactionTurn { _held: held })
    }
}
