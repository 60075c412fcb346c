//! The clients that produce.

use std::pin::pin;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use tidelog_client::{Deliveries, Producer, RecordRef, SendAllError, SendError};
use tidelog_records::RunError;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::coop::unconstrained;
use tokio::time::timeout;

use super::Clients;
use super::measured::{Done, Measured};
use super::schedule::Schedule;

/// The size of a buffer of random text. Record values are slices of this buffer. The number is prime, so that values
/// of any size have many different starts.
const TEXT_BYTES: usize = 1_000_003;

/// Without a rate, a client sends about one batch of records in each call, but at most this many.
const GROUP_RECORDS_MAX: u32 = 2048;

/// A client passes sent records to a collector, the task that awaits their acks, once it has this many.
const HANDED_OVER_MAX: usize = 256;

/// The capacity of the channel that passes lists of sent records to the task that awaits one partition's acks. A full
/// channel would stop the client from sending to any partition. The capacity is therefore so large that, if a partition
/// stalls, the producer's buffer fills up first.
const HEAPS_MAX: usize = 1 << 19;

/// The longest time until a client notices that the benchmark has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Records that were sent in one call. Acknowledgements of a partition arrive in the order of sending.
struct Sent {
    done: Done,
    deliveries: Deliveries,
}

/// One client.
struct Sender {
    number: u32,
    schedule: Schedule,
    measured: Arc<Measured>,
    topic: Arc<str>,
    text: Bytes,
    sizes: (u32, u32),
    /// The number of records in each call of the producer.
    group_records: u32,
    /// Whether record keys hold the client, a sequence number and the scheduled send time. Readers use them to find
    /// missing and duplicate records, and to measure latencies.
    is_stamped: bool,
    /// One entry per partition. A separate task awaits each partition's acks; the entry holds the sent records that
    /// have not been passed to that task yet, and the channel to the task.
    waiting: Vec<(Vec<Sent>, mpsc::Sender<Vec<Sent>>)>,
    /// The entries of `waiting` that may hold records.
    filled: Vec<usize>,
    /// For each entry of `waiting`, whether it is in `filled`.
    is_filled: Vec<bool>,
}

/// What all producing clients have in common.
#[derive(Debug)]
pub(crate) struct Senders {
    topic: Arc<str>,
    partition_count: u32,
    text: Bytes,
    sizes: (u32, u32),
    batch_bytes: u32,
    is_stamped: bool,
}

impl Senders {
    /// Prepares values with sizes in this range. With `is_stamped`, keys carry the send time and the consumers measure
    /// latency.
    pub(crate) fn new(
        topic: &str,
        partition_count: u32,
        sizes: (u32, u32),
        batch_bytes: u32,
        is_stamped: bool,
    ) -> Self {
        Self {
            topic: topic.into(),
            partition_count,
            text: random_text(sizes.1 as usize),
            sizes,
            batch_bytes,
            is_stamped,
        }
    }

    /// Starts client `number`.
    pub(crate) fn start(&self, number: u32, producer: Producer, measured: &Arc<Measured>, clients: &mut Clients) {
        let is_grouped = measured.schedule.rate.is_none() && !self.is_stamped;
        let batch_records = self.batch_bytes / self.sizes.1.max(1);
        let waiting = (0..self.partition_count).map(|_| {
            let (sender, sent) = mpsc::channel(HEAPS_MAX);
            measured.collects(1);
            clients.spawn(collect(sent, Arc::clone(measured), self.is_stamped));
            (Vec::new(), sender)
        });
        let sender = Sender {
            number,
            schedule: measured.schedule,
            measured: Arc::clone(measured),
            topic: Arc::clone(&self.topic),
            text: self.text.clone(),
            sizes: self.sizes,
            group_records: if is_grouped { batch_records.clamp(1, GROUP_RECORDS_MAX) } else { 1 },
            is_stamped: self.is_stamped,
            waiting: waiting.collect(),
            filled: Vec::new(),
            is_filled: vec![false; self.partition_count as usize],
        };
        // Timers of the runtime are late by up to a millisecond, so each client waits on a thread of its own.
        let handle = Handle::current();
        clients.spawn_blocking(move || handle.block_on(sender.run(producer)));
    }
}

/// Generates text that compresses no better than base64, so that different slices of it can serve as random values.
fn random_text(value_bytes_max: usize) -> Bytes {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut next = || {
        // Marsaglia's xorshift.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        ALPHABET[(state >> 58) as usize]
    };
    (0..TEXT_BYTES + value_bytes_max).map(|_| next()).collect()
}

/// Returns the value of record `number`: a slice of `text` with a pseudo-random size from `from` to `to`.
/// Consecutive values follow each other in the text, so that the benchmark does not measure its own cache misses.
fn value(text: &[u8], (from, to): (u32, u32), number: u64) -> &[u8] {
    let extra = if from == to { 0 } else { number.wrapping_mul(0x9e37_79b9) % u64::from(to - from + 1) };
    let start = usize::try_from(number.wrapping_mul(to.into()) % TEXT_BYTES as u64).unwrap_or(0);
    &text[start..][..from as usize + usize::try_from(extra).unwrap_or(0)]
}

impl Sender {
    /// Sends records when they are due, until the end. It may block its thread, which runs nothing else.
    async fn run(mut self, producer: Producer) -> Result<(), RunError> {
        // A late wake-up would count as latency.
        tidelog_records::platform::wake_punctually();
        for number in 0.. {
            let mut now = Instant::now();
            let Some(due) = self.schedule.due(self.number, number, now) else { break };
            if due > now {
                self.hand_over_all().await;
                self.wait_until(due);
                now = Instant::now();
            }
            if self.measured.is_stopped() {
                // The benchmark was stopped early, so do not wait for the records in flight.
                return Ok(());
            }
            // Stop at the end time even if this client is behind schedule. The report counts its remaining records as
            // unsent.
            if now >= self.schedule.end || !self.send(&producer, number, due).await? {
                break;
            }
        }
        self.hand_over_all().await;
        // The result of closing is not needed: the `collect` tasks report the outcome of each remaining record.
        unless_stopped(&self.measured, producer.close()).await;
        Ok(())
    }

    fn wait_until(&self, due: Instant) {
        while let Some(left) = due.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            if self.measured.is_stopped() {
                break;
            }
            thread::park_timeout(left.min(POLL_INTERVAL));
        }
    }

    /// Sends group `number` of records to one partition. Returns `false` if the producer is closed or the benchmark has
    /// stopped.
    async fn send(&mut self, producer: &Producer, number: u64, due: Instant) -> Result<bool, RunError> {
        let place = usize::try_from((number + u64::from(self.number)) % self.waiting.len() as u64).unwrap_or(0);
        let mut record = RecordRef::new().partition(u32::try_from(place).unwrap_or(0));
        let nanos = u64::try_from((due - self.schedule.start).as_nanos()).unwrap_or(u64::MAX);
        // In each partition, the stamped records of a client are numbered from 0 without gaps.
        let in_partition = number / self.waiting.len() as u64;
        let stamp = [self.measured.run, self.number.into(), in_partition, nanos].map(u64::to_le_bytes);
        if self.is_stamped {
            record = record.key(stamp.as_flattened());
        }
        let (text, topic) = (self.text.clone(), Arc::clone(&self.topic));
        let mut done = Done { due, records: self.group_records, bytes: 0 };
        let first = number * u64::from(self.group_records);
        let values = (first..first + u64::from(self.group_records)).map(|number| value(&text, self.sizes, number));
        let records: Vec<_> = values.inspect(|it| done.bytes += it.len() as u64).map(|it| record.value(it)).collect();
        let mut sent = pin!(unconstrained(producer.send_all(&topic, &records)));
        let sent = match sent.as_mut().now_or_never() {
            Some(sent) => sent,
            None => {
                self.hand_over_all().await;
                let Some(sent) = unless_stopped(&self.measured, sent).await else { return Ok(false) };
                sent
            }
        };
        let deliveries = match sent {
            Ok(deliveries) => deliveries,
            Err(SendAllError { error: SendError::Closed, .. }) => return Ok(false),
            Err(SendAllError { error, .. }) => return Err(RunError::Send(error)),
        };
        let (heap, _) = &mut self.waiting[place];
        heap.push(Sent { done, deliveries });
        if !std::mem::replace(&mut self.is_filled[place], true) {
            self.filled.push(place);
        }
        if heap.len() * self.group_records as usize >= HANDED_OVER_MAX {
            self.hand_over(place).await;
        }
        Ok(true)
    }

    async fn hand_over_all(&mut self) {
        while let Some(place) = self.filled.pop() {
            self.is_filled[place] = false;
            self.hand_over(place).await;
        }
    }

    async fn hand_over(&mut self, place: usize) {
        let (heap, collector) = &mut self.waiting[place];
        if !heap.is_empty() {
            // Sending fails only if the collector task has ended, in which case the benchmark is over.
            drop(collector.send(std::mem::take(heap)).await);
        }
    }
}

/// Waits for `work`, or returns `None` when the benchmark stops. Clients must check for the stop themselves, because
/// they run on blocking threads, which cannot be aborted.
async fn unless_stopped<T>(measured: &Measured, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    loop {
        match timeout(POLL_INTERVAL, &mut work).await {
            Ok(done) => return Some(done),
            Err(_) if measured.is_stopped() => return None,
            Err(_) => {}
        }
    }
}

/// Waits for the acknowledgements of one partition, and measures their latency. In an end-to-end benchmark, the
/// consumers measure latency instead.
async fn collect(
    mut sent: mpsc::Receiver<Vec<Sent>>,
    measured: Arc<Measured>,
    is_stamped: bool,
) -> Result<(), RunError> {
    let mut done = Vec::with_capacity(HANDED_OVER_MAX);
    // Counts the acknowledged records in `done` all at once, using the current time as their time of acknowledgement.
    let note = |done: &mut Vec<Done>| {
        measured.done(Instant::now(), done);
        done.clear();
    };
    while let Some(heap) = sent.recv().await {
        for Sent { done: group, mut deliveries } in heap {
            let outcome = match (&mut deliveries).now_or_never() {
                Some(outcome) => outcome,
                None => {
                    // Count the acknowledged records before waiting for the next ack, or a stall would delay their
                    // reporting.
                    note(&mut done);
                    (&mut deliveries).await
                }
            };
            let stored = if outcome.is_ok() { group } else { stored_part(group, &deliveries, &measured) };
            if is_stamped {
                measured.to_read(stored.records.into());
            } else if stored.records > 0 {
                done.push(stored);
            }
        }
        note(&mut done);
    }
    measured.collects(-1);
    Ok(())
}

/// Counts the failed records of a resolved group, and returns the others. Their bytes are estimated from the average.
fn stored_part(group: Done, deliveries: &Deliveries, measured: &Measured) -> Done {
    let mut records = group.records;
    for error in deliveries.each().filter_map(|delivery| delivery.now_or_never()?.err()) {
        measured.failed(&error);
        records -= 1;
    }
    Done { records, bytes: group.bytes * u64::from(records) / u64::from(group.records), ..group }
}
