//! Produces the records of a backup, for `tidelog restore`.

mod renumbered;

use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use tidelog_client::{ConsumedRecord, Producer, TopicName};
use tidelog_proto::batch::{BATCH_HEADER_BYTES, BatchError, BatchHeader, DecodeLimits, Record, RecordBatch};
use tidelog_proto::ids::PartitionId;
use tidelog_records::copy::copy;
use tidelog_records::deliveries::Deliveries;
use tidelog_records::totals::Totals;
use tidelog_records::{Progress, RunError};

pub(super) use self::renumbered::Renumbered;

/// A restore in progress.
pub(super) struct Restoring<'a> {
    topic: Arc<TopicName>,
    producer: Producer,
    deliveries: Deliveries<()>,
    /// Totals of the records that were sent.
    totals: &'a mut Totals,
    progress: &'a dyn Progress,
    /// How many of the next records the topic has already. They are added to the totals, but not sent.
    pub(super) present: u64,
}

impl<'a> Restoring<'a> {
    /// Creates a restore that adds each sent record to `totals`.
    pub(super) fn new(
        topic: TopicName,
        producer: Producer,
        totals: &'a mut Totals,
        progress: &'a dyn Progress,
    ) -> Self {
        Self { topic: Arc::new(topic), producer, deliveries: Deliveries::default(), totals, progress, present: 0 }
    }

    /// Reads one backup file, and produces the records whose offsets are in `range`. The file holds whole batches, so
    /// its last batch may include records beyond the range.
    ///
    /// # Errors
    /// The file cannot be read or is damaged, or a record was not stored.
    pub(super) async fn file<'b>(
        &'b mut self,
        path: PathBuf,
        number: u32,
        range: Range<u64>,
        renumbered: &'b mut Renumbered,
    ) -> Result<(), RunError> {
        let file = File::open(&path).map_err(RunError::at(&path))?;
        let (mut file, mut position) = (BufReader::new(file), 0);
        let damaged =
            |position, reason: &dyn std::fmt::Display| RunError::Damaged(path.clone(), position, reason.to_string());
        while let Some(batch) = next_batch(&mut file).map_err(|error| damaged(position, &error))? {
            let records = batch.records(DecodeLimits::DEFAULT).map_err(|error| damaged(position, &error))?;
            let timestamp_type = batch.header().attributes().timestamp_type();
            let records_before = self.totals.records;
            for record in records {
                let record = record.map_err(|error| damaged(position, &error))?;
                if !range.contains(&record.offset.get()) {
                    continue;
                }
                renumbered.add(record.offset.get());
                let record = ConsumedRecord {
                    topic: Arc::clone(&self.topic),
                    partition: PartitionId::new(number),
                    offset: record.offset,
                    leader_epoch: None,
                    timestamp_ms: record.timestamp,
                    timestamp_type,
                    key: record.key,
                    value: record.value,
                    headers: record.headers,
                };
                self.totals.add(&record);
                self.send(&record).await?;
            }
            self.progress.advance(self.totals.records - records_before);
            position += batch.bytes().len() as u64;
        }
        Ok(())
    }

    async fn send(&mut self, record: &ConsumedRecord) -> Result<(), RunError> {
        if self.present > 0 {
            self.present -= 1;
            tokio::task::consume_budget().await;
            return Ok(());
        }
        let delivery = self.producer.send(copy(record, self.topic.as_str(), true)).await?;
        self.deliveries.push((), delivery).await;
        self.failure()
    }

    /// Waits until the brokers have acknowledged all records.
    ///
    /// # Errors
    /// A record was not stored.
    pub(super) async fn finish(mut self) -> Result<(), RunError> {
        drop(self.producer.flush().await);
        self.deliveries.collect_all().await;
        self.failure()
    }

    fn failure(&mut self) -> Result<(), RunError> {
        let Some(((), error)) = self.deliveries.take_failure() else { return Ok(()) };
        Err(RunError::NotRestored(error.to_string()))
    }
}

/// Renumbers the records of a partition like a restore, but produces nothing. Returns the last record in `range`.
///
/// # Errors
/// A file cannot be read or is damaged.
pub(super) fn scan(
    files: &[PathBuf],
    range: Range<u64>,
    renumbered: &mut Renumbered,
) -> Result<Option<Record>, RunError> {
    let mut last = None;
    visit_batches(files, |batch| {
        for record in batch.records(DecodeLimits::DEFAULT)? {
            let record = record?;
            if range.contains(&record.offset.get()) {
                renumbered.add(record.offset.get());
                last = Some(record);
            }
        }
        Ok(())
    })?;
    Ok(last)
}

/// Verifies each batch in the files of a partition, and passes it to `visit`.
///
/// # Errors
/// A file cannot be read or is damaged.
pub(super) fn visit_batches(
    files: &[PathBuf],
    mut visit: impl FnMut(&RecordBatch) -> Result<(), BatchError>,
) -> Result<(), RunError> {
    for path in files {
        let mut file = BufReader::new(File::open(path).map_err(RunError::at(path))?);
        let mut position = 0;
        let damaged = |position, error: ReadError| RunError::Damaged(path.clone(), position, error.to_string());
        while let Some(batch) = next_batch(&mut file).map_err(|error| damaged(position, error))? {
            visit(&batch).map_err(|error| damaged(position, error.into()))?;
            position += batch.bytes().len() as u64;
        }
    }
    Ok(())
}

/// The reason why a backup file cannot be read.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Batch(#[from] BatchError),
}

/// Reads the next batch, taking its length from the batch header. Returns `None` at the end of the file.
fn next_batch(file: &mut impl io::BufRead) -> Result<Option<RecordBatch>, ReadError> {
    if file.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut bytes = vec![0; BATCH_HEADER_BYTES];
    file.read_exact(&mut bytes)?;
    let batch_bytes = BatchHeader::parse(&bytes)?.total_bytes();
    file.take(u64::from(batch_bytes) - BATCH_HEADER_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(Some(RecordBatch::parse(bytes.into()).and_then(RecordBatch::verified)?))
}
