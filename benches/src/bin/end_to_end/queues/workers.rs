//! The members that consume a queue during a measurement, and their results.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::{Buf, Bytes};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tidelog_benches::spread::percentiles;
use tidelog_benches::{Outcome, interrupt};
use tidelog_client::{Client, Queue};
use tokio::task::JoinSet;

/// Number of workers. Each has its own connection.
const WORKERS: usize = 8;

/// Number of records that a worker requests at once.
pub(super) const PREFETCH: usize = 100;

const VALUE_BYTES: usize = 100;

/// How long `wait_until` waits for its condition, which it checks every `CHECK_INTERVAL`.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The running worker tasks. Dropping this value aborts them.
pub(super) struct Workers {
    tasks: JoinSet<Outcome<()>>,
    pub(super) progress: Arc<Progress>,
}

/// The results that all workers share.
#[derive(Default)]
pub(super) struct Progress {
    confirmed: AtomicU64,
    latency_nanos: Mutex<Vec<u64>>,
}

impl Workers {
    /// Starts workers that use the client crate.
    pub(super) fn start(bootstrap: &str, queue: &Queue) -> Self {
        Self::spawn(|progress| work(bootstrap.to_owned(), queue.name().to_owned(), progress))
    }

    /// Starts a task for each worker.
    pub(super) fn spawn<F>(mut work: impl FnMut(Arc<Progress>) -> F) -> Self
    where
        F: Future<Output = Outcome<()>> + Send + 'static,
    {
        let progress = Arc::default();
        Self { tasks: (0..WORKERS).map(|_| work(Arc::clone(&progress))).collect(), progress }
    }

    /// Waits for a condition. Fails if a worker fails.
    pub(super) async fn wait_until(&mut self, condition: impl Fn(&Progress) -> bool) -> Outcome<()> {
        let start = Instant::now();
        while !condition(&self.progress) {
            interrupt::check()?;
            self.tasks.try_join_next().transpose()?.transpose()?;
            if start.elapsed() > PATIENCE {
                return Err(format!("the workers timed out after {} acks", self.progress.confirmed()).into());
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until the workers have measured the latency of `records` records. Returns the median and the 99th
    /// percentile in milliseconds.
    pub(super) async fn latency(&mut self, records: u64) -> Outcome<[f64; 2]> {
        self.wait_until(|progress| progress.latencies().len() as u64 >= records).await?;
        Ok(summary(self.progress.latencies().clone()))
    }
}

impl Progress {
    /// Returns the number of acks that the broker has confirmed.
    pub(super) fn confirmed(&self) -> u64 {
        self.confirmed.load(Ordering::Relaxed)
    }

    pub(super) fn confirm(&self, acks: usize) {
        self.confirmed.fetch_add(acks as u64, Ordering::Relaxed);
    }

    fn latencies(&self) -> MutexGuard<'_, Vec<u64>> {
        self.latency_nanos.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn handle(&self, mut value: &[u8]) -> Outcome<()> {
        let due_nanos = value.try_get_u64()?;
        if due_nanos != 0 {
            let latency = now_nanos()?.checked_sub(due_nanos).ok_or("a record was delivered before it was due")?;
            self.latencies().push(latency);
        }
        Ok(())
    }
}

/// Builds a record value that contains `due_nanos`, the time from which a worker measures the record's latency. With
/// `None`, the record is not measured.
pub(super) fn value(due_nanos: Option<u64>) -> Bytes {
    let mut value = vec![0; VALUE_BYTES];
    value[..8].copy_from_slice(&due_nanos.unwrap_or(0).to_be_bytes());
    value.into()
}

/// Returns the time since the Unix epoch. Brokers schedule records by the same clock.
pub(super) fn now_nanos() -> Outcome<u64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_nanos().try_into()?)
}

/// Returns the median and the 99th percentile, in milliseconds.
pub(super) fn summary(nanos: Vec<u64>) -> [f64; 2] {
    percentiles(nanos, [500, 990]).map(|nanos| nanos as f64 / 1e6)
}

/// Runs one worker, which acks the available records in batches. The worker limits its unconfirmed acks, because the
/// client alone would fetch more records as soon as an ack is sent. Without the limit, Tidelog could cover more acks
/// with one disk sync than the other systems, which would be unfair.
async fn work(bootstrap: String, queue: String, progress: Arc<Progress>) -> Outcome<()> {
    let queue = Client::connect(bootstrap).await?.queue(queue).open().await?;
    let mut consumer = queue.consumer().prefetch(PREFETCH).build();
    let (mut in_flight, mut unconfirmed) = (FuturesUnordered::new(), 0);
    loop {
        tokio::select! {
            biased;
            Some((acks, accepted)) = in_flight.next() => {
                let () = accepted?;
                unconfirmed -= acks;
                progress.confirm(acks);
            }
            jobs = consumer.next_batch(PREFETCH - unconfirmed, Duration::ZERO), if unconfirmed < PREFETCH => {
                let jobs = jobs?;
                jobs.iter().try_for_each(|job| progress.handle(job.value()))?;
                unconfirmed += jobs.len();
                in_flight.push(async move { (jobs.len(), jobs.accept().await) });
            }
        }
    }
}
