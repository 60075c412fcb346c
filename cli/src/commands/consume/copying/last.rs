//! Finds the newest records across several partitions, for `--last`.

use tidelog_client::ConsumedRecord;

use crate::records::RunError;
use crate::records::output::RecordOutput;

/// Collects the records with the newest timestamps.
#[derive(Debug)]
pub(crate) struct Last {
    count: usize,
    records: Vec<ConsumedRecord>,
}

impl Last {
    /// Creates a collection that keeps `count` records.
    pub(crate) const fn new(count: usize) -> Self {
        Self { count, records: Vec::new() }
    }

    /// Adds a record, and drops older ones to bound the memory.
    pub(crate) fn add(&mut self, record: ConsumedRecord) {
        self.records.push(record);
        if self.records.len() >= 2 * self.count {
            self.keep_newest();
        }
    }

    /// Orders the records by timestamp, and drops all but the newest.
    fn keep_newest(&mut self) {
        self.records.sort_by_key(|record| (record.timestamp_ms, record.partition, record.offset));
        self.records.drain(..self.records.len().saturating_sub(self.count));
    }

    /// Writes the records, and flushes the output.
    ///
    /// # Errors
    /// The output cannot be written.
    pub(crate) fn write(mut self, output: &mut RecordOutput) -> Result<(), RunError> {
        self.keep_newest();
        self.records.iter().try_for_each(|record| output.write(record))?;
        output.flush()
    }
}
