//! Finds the newest records across several partitions, for `--last`.

use tidelog_client::{
    Client, ConsumedRecord, ConsumerBuilder, IsolationLevel, Offset, OffsetSpec, OutOfRange, Position,
};

use crate::error::CommandError;

/// The largest value of `--last`. It is limited because the records stay in memory until all partitions are read.
pub(super) const LAST_MAX: i64 = 100_000;

/// Collects the records with the newest timestamps.
pub(super) struct Last {
    count: usize,
    isolation: IsolationLevel,
    /// Ordered by timestamp.
    records: Vec<ConsumedRecord>,
}

impl Last {
    pub(super) fn new(count: u32, isolation: IsolationLevel) -> Self {
        Self { count: count as usize, isolation, records: Vec::new() }
    }

    /// Reads a partition backwards from its end in offset ranges of growing size. One range may not be enough, because
    /// offsets can have gaps and the filter can reject records.
    pub(super) async fn read(
        &mut self,
        client: &Client,
        (topic, partition): (&str, u32),
        filtered: impl Fn(ConsumerBuilder) -> ConsumerBuilder,
    ) -> Result<(), CommandError> {
        let admin = client.admin();
        let look_up = async |spec| admin.list_offset(topic, partition, spec).await;
        let start = look_up(OffsetSpec::Earliest).await?.offset.map_or(0, Offset::get);
        let mut end = look_up(OffsetSpec::Latest(self.isolation)).await?.offset.map_or(0, Offset::get);
        let (mut piece, mut found) = (self.count as u64, 0);
        while start < end && found < self.count {
            let from = end.saturating_sub(piece).max(start);
            let builder = filtered(client.consumer().isolation_level(self.isolation));
            let builder = builder.assign_until(topic, partition, Position::Offset(Offset::new(from)), Offset::new(end));
            // Retention may delete old records meanwhile.
            let builder = builder.out_of_range(OutOfRange::Earliest);
            let mut consumer = builder.build().await?;
            let before = self.records.len();
            while let Some(record) = consumer.next().await {
                self.records.push(record?);
                if self.records.len() >= before + 2 * self.count {
                    // Drop the older records to bound memory: a range may hold far more records than were requested.
                    self.records.drain(before..before + self.count);
                }
            }
            found += self.records.len() - before;
            (end, piece) = (from, piece.saturating_mul(4));
        }
        self.records.sort_by_key(|record| (record.timestamp_ms, record.partition, record.offset));
        self.records.drain(..self.records.len().saturating_sub(self.count));
        Ok(())
    }

    pub(super) fn records(&self) -> &[ConsumedRecord] {
        &self.records
    }
}
