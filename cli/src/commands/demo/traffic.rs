//! Produces, consumes and checks the records of `tidelog demo`.

mod ledger;

use std::error::Error;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::select_all;
use tidelog_client::{Consumer, Delivery, ProduceError, Producer, Record};
use tidelog_records::Progress;
use tidelog_records::clock::now_ms;
use tokio::sync::mpsc;
use tokio::time::timeout;

pub(super) use self::ledger::Ledger;

/// The topic of the demo.
pub(super) const TOPIC: &str = "demo";

/// The progress bar advances by at least this many bytes at a time.
const SHOWN_BYTES_MIN: u64 = 256 * 1024;

/// How long to wait for the next record.
const RECORD_DEADLINE: Duration = Duration::from_secs(30);

/// Maximum number of `Delivery` futures that may queue up to be awaited. They need their own limit, because the
/// producer's buffer limit covers only the records.
const UNAWAITED_MAX: usize = 100_000;

/// Any error of the demo. The demo only prints it.
pub(super) type TourError = Box<dyn Error + Send + Sync>;

/// A file of the input.
pub(super) struct TextFile {
    /// The path of the file, which is used as the record key for each of its lines.
    pub key: String,
    /// The content of the file.
    pub text: Bytes,
}

impl TextFile {
    /// Returns the number of lines, their total size, and the size of the longest.
    pub(super) fn line_sizes(&self) -> (u64, u64, usize) {
        self.lines().fold((0, 0, 0), |(count, bytes, longest), line| {
            (count + 1, bytes + line.len() as u64, line.len().max(longest))
        })
    }

    /// Returns the non-empty lines, without their line ends. They share the file's buffer.
    pub(super) fn lines(&self) -> impl Iterator<Item = Bytes> {
        let lines = self.text.split(|byte| *byte == b'\n');
        lines.map(|line| self.text.slice_ref(line)).filter(|line| !line.is_empty())
    }
}

/// The outcome of [`produce`].
#[derive(Debug)]
pub(super) struct Produced {
    /// All sent records.
    pub ledger: Ledger,
    /// The time until the last acknowledgement.
    pub took: Duration,
    /// The longest time between two acknowledgements.
    pub gap: Duration,
    /// The record timestamps at the points where 25%, 50%, 75% and 100% of the input bytes had been sent.
    pub quarters_ms: Vec<i64>,
}

/// The outcome of [`consume`].
#[derive(Debug)]
pub(super) struct Consumed {
    /// All consumed records.
    pub ledger: Ledger,
    /// The records in a time range from the middle of the run. A replay of that range must match them.
    pub middle: Ledger,
    /// The time from the first record to the last.
    pub took: Duration,
}

/// Produces the lines of `files`, whose total size is `bytes`. Awaits `halfway` once half of them are sent.
///
/// # Errors
/// A record is not stored, or `halfway` fails.
pub(super) async fn produce(
    producer: Producer,
    files: &[TextFile],
    bytes: u64,
    progress: &dyn Progress,
    halfway: LocalBoxFuture<'_, Result<(), TourError>>,
) -> Result<Produced, TourError> {
    let mut ledger = Ledger::default();
    let (sent, deliveries) = mpsc::channel(UNAWAITED_MAX);
    let acks = tokio::spawn(await_acks(deliveries));
    let started = Instant::now();
    let (mut sent_bytes, mut halfway, mut shown) = (0, Some(halfway), Shown::new(progress));
    let mut quarters_ms = Vec::new();
    for file in files {
        let key = Bytes::from(file.key.clone());
        for line in file.lines() {
            ledger.note(&key, &line);
            shown.advance(line.len() as u64);
            sent_bytes += line.len() as u64;
            let now = now_ms();
            while quarters_ms.len() < 4 && sent_bytes * 4 >= bytes * (quarters_ms.len() as u64 + 1) {
                quarters_ms.push(now);
            }
            let record = Record::to(TOPIC).key(key.clone()).value(line).timestamp(now);
            let delivery = producer.send(record).await?;
            // Sending fails only if `await_acks` has stopped at a failed record. Its error is returned below.
            drop(sent.send(delivery).await);
            if let Some(halfway) = halfway.take_if(|_| sent_bytes * 2 >= bytes) {
                halfway.await?;
            }
        }
    }
    producer.close().await?;
    drop(sent);
    let gap = acks.await??;
    Ok(Produced { ledger, took: started.elapsed(), gap, quarters_ms })
}

/// Waits for the acknowledgements of all records in send order. Returns the longest gap between two acknowledgements.
async fn await_acks(mut deliveries: mpsc::Receiver<Delivery>) -> Result<Duration, ProduceError> {
    let (mut last, mut gap) = (None, Duration::ZERO);
    while let Some(delivery) = deliveries.recv().await {
        delivery.await?;
        let now = Instant::now();
        gap = gap.max(last.replace(now).map_or(Duration::ZERO, |last| now - last));
    }
    Ok(gap)
}

/// Reads with the members of a group until `records` have arrived.
///
/// # Errors
/// A member stops, or cannot commit.
pub(super) async fn consume(
    members: Vec<Consumer>,
    records: u64,
    middle_ms: Range<i64>,
    progress: &dyn Progress,
) -> Result<Consumed, TourError> {
    let (mut members, mut shown) = (select_all(members), Shown::new(progress));
    let (mut ledger, mut middle) = (Ledger::default(), Ledger::default());
    // Measure from the first record, since joining the group takes longer than reading.
    let mut started = None;
    for _ in 0..records {
        // On a timeout just stop: the later comparison with the sent records reports what is missing.
        let Ok(Some(record)) = timeout(RECORD_DEADLINE, members.next()).await else { break };
        let record = record?;
        started.get_or_insert_with(Instant::now);
        let (key, value) = (record.key.unwrap_or_default(), record.value.unwrap_or_default());
        shown.advance(value.len() as u64);
        ledger.note(&key, &value);
        if middle_ms.contains(&record.timestamp_ms) {
            middle.note(&key, &value);
        }
    }
    let took = started.map_or(Duration::ZERO, |started| started.elapsed());
    for member in members {
        member.close().await?;
    }
    Ok(Consumed { ledger, middle, took })
}

/// Reads a range to its end, and notes the records whose timestamps are in `times_ms`.
///
/// # Errors
/// The consumer stops.
pub(super) async fn replay(mut consumer: Consumer, times_ms: Range<i64>) -> Result<Ledger, TourError> {
    let mut ledger = Ledger::default();
    while let Some(record) = consumer.next().await {
        let record = record?;
        if times_ms.contains(&record.timestamp_ms) {
            ledger.note(&record.key.unwrap_or_default(), &record.value.unwrap_or_default());
        }
    }
    consumer.close().await?;
    Ok(ledger)
}

/// A progress bar, and the bytes that it does not show yet.
struct Shown<'a> {
    progress: &'a dyn Progress,
    left_bytes: u64,
}

impl<'a> Shown<'a> {
    const fn new(progress: &'a dyn Progress) -> Self {
        Self { progress, left_bytes: 0 }
    }

    fn advance(&mut self, bytes: u64) {
        self.left_bytes += bytes;
        if self.left_bytes >= SHOWN_BYTES_MIN {
            self.progress.advance(std::mem::take(&mut self.left_bytes));
        }
    }
}
