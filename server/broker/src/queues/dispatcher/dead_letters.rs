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

#[cfg(test)]
mod tests {
    use tidelog_proto::ids::{PartitionId, ProducerId};

    use super::*;

    #[test]
    fn numbers_continue_after_the_committed_ones() {
        let mut committed = QueueSummary::default();
        committed.totals.dead = 5;
        let mut dead_letters = DeadLetters::new(&committed);

        let cause = FailureCause::Rejected;
        assert_eq!(dead_letters.next_phase(cause), RecordPhase::Dead { number: 5, cause });
        assert_eq!(dead_letters.next_phase(cause), RecordPhase::Dead { number: 6, cause });
    }

    #[test]
    fn there_is_no_writer_until_its_replacement_is_committed() {
        let [old, new] =
            [1, 2].map(|id| Some(DeadLetterWriter { producer: ProducerId::new(id), partition: PartitionId::new(0) }));
        let mut committed = QueueSummary { dead_letter_writer: old, ..QueueSummary::default() };
        let mut dead_letters = DeadLetters::new(&committed);

        dead_letters.replace_writer(new.unwrap());
        dead_letters.note_commit(&committed);
        assert_eq!(dead_letters.writer(&committed), None);

        committed.dead_letter_writer = new;
        dead_letters.note_commit(&committed);
        assert_eq!(dead_letters.writer(&committed), new);
    }
}
