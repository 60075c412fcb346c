//! Numbers the dead letters of a partition, and keeps the producer that writes them. The number is the sequence of that
//! producer, so a dead letter that a new leader writes again is stored only once.

use tidelog_raft::queues::{DeadLetterWriter, FailureCause, QueueSummary, RecordPhase};

#[derive(Debug)]
pub(super) struct DeadLetters {
    next_number: u64,
    /// A newly chosen producer ID and target partition. Cleared once the choice is committed.
    new_writer: Option<DeadLetterWriter>,
}

impl DeadLetters {
    pub(super) const fn new(committed: &QueueSummary) -> Self {
        Self { next_number: committed.totals.dead, new_writer: None }
    }

    /// Assigns the next dead-letter sequence number, and returns a `Dead` phase with that number.
    pub(super) const fn next_phase(&mut self, cause: FailureCause) -> RecordPhase {
        let number = self.next_number;
        self.next_number += 1;
        RecordPhase::Dead { number, cause }
    }

    /// Returns the committed writer, unless it is being replaced.
    pub(super) fn writer(&self, committed: &QueueSummary) -> Option<DeadLetterWriter> {
        committed.dead_letter_writer.filter(|_| self.new_writer.is_none())
    }

    /// Returns the writer that the next change must commit.
    pub(super) const fn new_writer(&self) -> Option<DeadLetterWriter> {
        self.new_writer
    }

    pub(super) const fn replace_writer(&mut self, writer: DeadLetterWriter) {
        self.new_writer = Some(writer);
    }

    pub(super) fn note_commit(&mut self, committed: &QueueSummary) {
        self.new_writer.take_if(|writer| committed.dead_letter_writer == Some(*writer));
    }
}
