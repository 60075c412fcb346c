//! Finds the newest records across several partitions, for `--last`.

use std::collections::BTreeMap;

use tidelog_client::{ConsumedRecord, ConsumerBuilder};
use tidelog_command::error::CommandError;
use tidelog_command::ranges::Backwards;
use tidelog_records::RunError;
use tidelog_records::output::RecordOutput;
use tidelog_records::selector::Selector;

/// How many partitions a round after the first reads. It holds the last records of each, with their batches.
const PARTITIONS_MAX: usize = 64;

/// How many records such a round holds, unless one partition needs more.
const HELD_MAX: usize = 100_000;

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

    /// Adds the last selected records of each partition of a topic. One round may not be enough, because offsets can
    /// have gaps and the filter can reject records.
    pub(crate) async fn search(
        &mut self,
        backwards: &mut Backwards,
        builder: impl Fn() -> ConsumerBuilder,
        selector: &Selector,
    ) -> Result<(), CommandError> {
        let partitions_max = (HELD_MAX / (2 * self.count)).clamp(1, PARTITIONS_MAX);
        let mut is_first = true;
        while let Some(round) = backwards.next_round(builder(), if is_first { usize::MAX } else { partitions_max }) {
            let mut consumer = round.build().await?;
            let mut tails = BTreeMap::<_, Vec<_>>::new();
            while let Some(mut record) = consumer.next().await.transpose()? {
                if !selector.select(&mut record).await.map_err(RunError::from)? {
                    continue;
                }
                backwards.found(record.partition.get());
                if is_first {
                    self.add(record);
                    continue;
                }
                // A later round can reach far beyond the last records. The earlier ones go, whatever their timestamps.
                let tail = tails.entry(record.partition).or_default();
                tail.push(record);
                if tail.len() >= 2 * self.count {
                    tail.drain(..self.count);
                }
            }
            tails.into_values().flatten().for_each(|record| self.add(record));
            is_first = false;
        }
        Ok(())
    }

    /// Adds a record, and drops older ones to bound the memory.
    fn add(&mut self, record: ConsumedRecord) {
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
