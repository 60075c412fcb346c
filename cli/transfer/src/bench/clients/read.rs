//! The clients that consume.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidelog_client::{Client, ConsumeError, ConsumedBatch, ConsumedRecord, Consumer, Offset, OutOfRange, Position};
use tidelog_proto::batch::BatchError;
use tidelog_records::RunError;
use tokio::time::{sleep_until, timeout_at};

use super::Clients;
use super::measured::{Done, Measured};

/// How long to wait for outstanding records after the load ends.
const LATE: Duration = Duration::from_secs(20);

/// Interval between two checks whether all records have arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A partition, with its log start offset (inclusive) and its current log end offset (exclusive).
pub(crate) type Range = (u32, Offset, Offset);

/// Starts clients that read the ranges again and again until the end of the benchmark.
pub(crate) fn start_over(
    readers: &[Client],
    topic: &str,
    ranges: &[Range],
    measured: &Arc<Measured>,
    clients: &mut Clients,
) {
    for (number, (reader, ranges)) in (0..).zip(readers.iter().zip(shares(ranges, readers.len()))) {
        clients.spawn(read_over((number, reader.clone()), topic.to_owned(), ranges, Arc::clone(measured)));
    }
}

async fn read_over(
    (number, client): (u32, Client),
    topic: String,
    ranges: Vec<Range>,
    measured: Arc<Measured>,
) -> Result<(), RunError> {
    let mut read_count = 0;
    let (start, end) = (measured.schedule.start, measured.schedule.end);
    sleep_until(start.into()).await;
    while Instant::now() < end {
        // Retention may delete records meanwhile. The consumer then continues at the new log start offset.
        let mut builder = client.consumer().out_of_range(OutOfRange::Earliest);
        for (partition, start, end) in &ranges {
            builder = builder.assign_until(&topic, *partition, Position::Offset(*start), *end);
        }
        let mut consumer = builder.build().await.map_err(RunError::ConsumerConfig)?;
        if measured.schedule.rate.is_some() {
            let is_over = read_when_due(&mut consumer, number, &mut read_count, &measured).await?;
            drop(consumer.close().await);
            if is_over {
                break;
            }
            continue;
        }
        // Stop if the benchmark has ended, or if the consumer has reached the end of its offset ranges.
        while Instant::now() < end
            && let Ok(Some(batch)) = timeout_at(end.into(), consumer.next_batch()).await
        {
            let batch = batch.map_err(RunError::Consume)?;
            let (records, bytes) = count(&batch).map_err(|error| undecodable(&batch, error))?;
            measured.read(records, bytes);
        }
        drop(consumer.close().await);
    }
    Ok(())
}

/// Decodes every record of a batch. Returns the number of records and the bytes of their values.
fn count(batch: &ConsumedBatch) -> Result<(u64, u64), BatchError> {
    batch.records()?.views().try_fold((0, 0), |(records, bytes), record| {
        Ok((records + 1, bytes + record?.value.map_or(0, <[u8]>::len) as u64))
    })
}

fn undecodable(batch: &ConsumedBatch, error: BatchError) -> RunError {
    let (topic, partition) = (batch.topic().clone(), batch.partition());
    let position = Some(batch.stored().header().base_offset());
    RunError::Consume(ConsumeError::Corrupt { topic, partition, position, error })
}

/// Reads each record when it is due, and measures its latency. Returns `true` at the end of the benchmark, and `false`
/// at the end of the range.
async fn read_when_due(
    consumer: &mut Consumer,
    client: u32,
    read_count: &mut u64,
    measured: &Measured,
) -> Result<bool, RunError> {
    while let Some(due) = measured.schedule.due(client, *read_count, Instant::now()) {
        sleep_until(due.into()).await;
        let Ok(next) = timeout_at(measured.schedule.end.into(), consumer.next()).await else { return Ok(true) };
        let Some(record) = next else { return Ok(false) };
        let bytes = value_bytes(&record.map_err(RunError::Consume)?);
        measured.done(Instant::now(), &[Done { due, records: 1, bytes }]);
        *read_count += 1;
    }
    Ok(true)
}

/// Starts clients that read new records, and measure their latency. With `has_acks`, a missing or duplicate record
/// counts as failed.
pub(crate) fn follow_all(consumers: Vec<Consumer>, measured: &Arc<Measured>, has_acks: bool, clients: &mut Clients) {
    for consumer in consumers {
        clients.spawn(follow(consumer, Arc::clone(measured), has_acks));
    }
}

async fn follow(mut consumer: Consumer, measured: Arc<Measured>, has_acks: bool) -> Result<(), RunError> {
    let (start, end) = (measured.schedule.start, measured.schedule.end);
    // For each partition, the number of the next record of each client.
    let mut next: Vec<BTreeMap<u64, u64>> = Vec::new();
    loop {
        let now = Instant::now();
        if now >= end + LATE || (now >= end && measured.is_all_read()) {
            break;
        }
        let wait = if now < end { end } else { now + POLL_INTERVAL };
        let Ok(Some(record)) = timeout_at(wait.into(), consumer.next()).await else { continue };
        let record = record.map_err(RunError::Consume)?;
        // Skip records of other producers: their keys do not have the benchmark's layout.
        let Some(([run, client, number, nanos], [])) = record.key.as_deref().map(<[u8]>::as_chunks::<8>) else {
            continue;
        };
        let [run, client, number, nanos] = [run, client, number, nanos].map(|part| u64::from_le_bytes(*part));
        if run != measured.run {
            continue;
        }
        let place = record.partition.get() as usize;
        next.resize_with(next.len().max(place + 1), BTreeMap::new);
        let expected = next[place].entry(client).or_default();
        if has_acks && number != *expected {
            let (partition, offset) = (record.partition, record.offset);
            let found = format_args!("found record {number} of client {client}, expected {expected}");
            measured.failed(&format_args!("partition {partition}, offset {offset}: {found}"));
        }
        *expected = number + 1;
        let due = start + Duration::from_nanos(nanos);
        measured.done(Instant::now(), &[Done { due, records: 1, bytes: value_bytes(&record) }]);
        measured.to_read(-1);
    }
    drop(consumer.close().await);
    Ok(())
}

fn value_bytes(record: &ConsumedRecord) -> u64 {
    record.value.as_ref().map_or(0, |value| value.len() as u64)
}

/// Distributes the partitions over the clients.
pub(crate) fn shares(ranges: &[Range], clients: usize) -> Vec<Vec<Range>> {
    let mut shares = vec![Vec::new(); clients];
    ranges.iter().enumerate().for_each(|(place, range)| shares[place % clients].push(*range));
    shares
}
