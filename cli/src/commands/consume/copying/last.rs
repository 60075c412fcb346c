//! Finds the newest records across several partitions, for `--last`.

use tidelog_client::{ConsumedRecord, Consumer};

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

    /// Reads a range of offsets to its end, and returns how many of its newest records were added.
    ///
    /// # Errors
    /// The consumer stops.
    pub(crate) async fn read(&mut self, mut consumer: Consumer) -> Result<usize, RunError> {
        let before = self.records.len();
        while let Some(record) = consumer.next().await {
            self.records.push(record?);
            if self.records.len() >= before + 2 * self.count {
                // Drop the older records to bound memory: a range may hold far more records than were requested.
                self.records.drain(before..before + self.count);
            }
        }
        Ok(self.records.len() - before)
    }

    /// Orders the records by timestamp, and drops all but the newest.
    pub(crate) fn keep_newest(&mut self) {
        self.records.sort_by_key(|record| (record.timestamp_ms, record.partition, record.offset));
        self.records.drain(..self.records.len().saturating_sub(self.count));
    }

    /// Writes the records, and flushes the output.
    ///
    /// # Errors
    /// The output cannot be written.
    pub(crate) fn write(&self, output: &mut RecordOutput) -> Result<(), RunError> {
        self.records.iter().try_for_each(|record| output.write(record))?;
        output.flush()
    }
}
