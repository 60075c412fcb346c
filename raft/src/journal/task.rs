//! The task that writes and syncs the journal.

use std::sync::Arc;

use tidelog_log::environment::{Step, Task};

use super::error::SaveError;
use super::shared::{Noted, Request, Shared, Taken};
use super::writer::JournalWriter;

/// The task that writes the journal. It saves all pending requests in one group commit, and then runs their callbacks.
pub(super) struct JournalTask {
    shared: Arc<Shared>,
    writer: JournalWriter,
}

impl JournalTask {
    pub(super) fn new(shared: Arc<Shared>, writer: JournalWriter) -> Self {
        Self { shared, writer }
    }

    fn save(&mut self, requests: Vec<Request>, noted: Noted) {
        let entries = requests.iter().map(|request| request.entry).collect();
        let outcome = self.writer.save(entries, noted);
        if matches!(outcome, Err(SaveError::NoSpace { .. })) && requests.len() > 1 {
            // Retry the requests one by one, so that only those that need more disk space fail.
            return requests.into_iter().for_each(|request| self.save(vec![request], Noted::new()));
        }
        requests.into_iter().for_each(|request| (request.completion)(outcome.clone()));
    }
}

impl Task for JournalTask {
    fn step(&mut self) -> Step {
        let Taken { requests, noted, is_ticked, is_stopping } = self.shared.take();
        if !requests.is_empty() {
            self.save(requests, noted);
            return Step::Again;
        }
        if is_stopping {
            let ended = self.writer.close(noted);
            self.shared.lock().ended = Some(ended);
            return Step::Done;
        }
        if is_ticked {
            // No request waits for this write. If it fails, the next tick or request repairs the journal.
            drop(self.writer.write_lazily(noted));
        }
        Step::Wait
    }
}

impl Drop for JournalTask {
    fn drop(&mut self) {
        self.shared.abandon();
    }
}
