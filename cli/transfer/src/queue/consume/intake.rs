//! Receives records from a queue, subject to `--count`, `--rate` and `--idle-timeout`.

mod idle;

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::OptionFuture;
use tidelog_client::{Job, QueueConsumer};
use tidelog_records::RunError;
use tidelog_records::output::{RecordOutput, closed};
use tidelog_records::runtime::{Interrupt, hangups};
use tokio::signal::unix::Signal;
use tokio::time::{Instant, sleep_until};

pub(super) use self::idle::Idle;

/// The maximum number of records that are printed before standard output is flushed.
pub(super) const WRITTEN_TOGETHER: usize = 1_000;

/// The number of printed records after which the command looks for signals again.
const WRITTEN_UNINTERRUPTED: usize = 32;

/// How far the rate limiter may catch up after falling behind. Some catching up is needed, because timers fire too late
/// to sustain a high rate. The cap prevents a burst after an idle period.
const CATCH_UP_MAX: Duration = Duration::from_millis(10);

/// A queue consumer, with its rate limit and the conditions under which it stops.
pub(super) struct Intake {
    consumer: QueueConsumer,
    interrupt: Interrupt,
    /// SIGHUP, which ends the intake like an interrupt; `None` if the process ignores it.
    hangups: Option<Signal>,
    /// How many more records `--count` allows; `None` for no limit.
    left: Option<u64>,
    idle: Option<Idle>,
    /// The time between two records under `--rate`; zero if there is no rate limit.
    interval: Duration,
    /// The earliest time at which the rate limit allows the next record.
    due: Instant,
}

impl Intake {
    /// Creates an intake with the limits that the flags set.
    ///
    /// # Errors
    /// SIGHUP cannot be handled.
    pub(super) fn new(
        consumer: QueueConsumer,
        interrupt: Interrupt,
        count: Option<u64>,
        idle: Option<Idle>,
        rate: Option<f64>,
    ) -> Result<Self, RunError> {
        let interval = rate.map_or(Duration::ZERO, |rate| Duration::from_secs_f64(rate.recip()));
        let hangups = hangups()?;
        Ok(Self { consumer, interrupt, hangups, left: count, idle, interval, due: Instant::now() })
    }

    /// Waits for the next record; `None` once the command must end. The idle timeout applies only if `is_idle`.
    /// Dropping the future loses no record.
    ///
    /// # Errors
    /// The consumer stops, or the queue is idle because it cannot be reached.
    pub(super) async fn next(&mut self, is_idle: bool) -> Result<Option<Job>, RunError> {
        if self.left == Some(0) {
            return Ok(None);
        }
        let idle = self.idle.as_ref().filter(|_| is_idle);
        let next = async {
            if self.due > Instant::now() {
                sleep_until(self.due).await;
            }
            loop {
                let job = tokio::select! {
                    biased;
                    job = self.consumer.next() => job.map(|job| job.map_err(RunError::from)),
                    Some(ended) = OptionFuture::from(idle.map(Idle::elapsed)) => ended.err().map(Err),
                };
                // Skip a job that was cancelled or revoked while it was in the prefetch buffer. Dropping the job
                // releases its record.
                if !matches!(&job, Some(Ok(job)) if job.interruption().is_some()) {
                    return job;
                }
            }
        };
        let job = tokio::select! {
            biased;
            () = signalled(&mut self.interrupt, self.hangups.as_mut()) => None,
            job = next => job,
        };
        self.left = self.left.map(|left| left - 1);
        self.due += self.due.elapsed().saturating_sub(CATCH_UP_MAX) + self.interval;
        job.transpose()
    }

    /// Returns a record that has already arrived, unless a rate limit applies. Does not look for signals.
    fn prefetched(&mut self) -> Option<Result<Option<Job>, RunError>> {
        if self.left == Some(0) || !self.interval.is_zero() {
            return None;
        }
        let job = self.consumer.next().now_or_never()??;
        if matches!(&job, Ok(job) if job.interruption().is_some()) {
            return None;
        }
        self.left = self.left.map(|left| left - 1);
        Some(job.map(Some).map_err(RunError::from))
    }

    /// Writes records, and accepts them once they are written, until the command must end or the output is closed.
    ///
    /// # Errors
    /// The consumer stops, or the output cannot be written.
    pub(super) async fn write_all(&mut self, output: RecordOutput) -> Result<(), RunError> {
        tokio::select! {
            ended = write(self, output) => ended,
            () = closed() => Ok(()),
        }
    }

    /// Waits until the command must end, without taking a record.
    pub(super) async fn ended(&mut self) {
        if self.left != Some(0) {
            signalled(&mut self.interrupt, self.hangups.as_mut()).await;
        }
    }

    /// Sends the pending outcomes, releases prefetched records and leaves the queue.
    ///
    /// # Errors
    /// The brokers do not confirm the outcomes in time.
    pub(super) async fn close(self) -> Result<(), RunError> {
        Ok(self.consumer.close_checked().await?)
    }
}

async fn signalled(interrupt: &mut Interrupt, hangups: Option<&mut Signal>) {
    tokio::select! {
        () = interrupt.asked() => {}
        Some(_) = OptionFuture::from(hangups.map(Signal::recv)) => {}
    }
}

/// Writes records, and accepts them once they are written.
async fn write(intake: &mut Intake, mut output: RecordOutput) -> Result<(), RunError> {
    let mut written = Vec::new();
    loop {
        let prefetched = if written.len() % WRITTEN_UNINTERRUPTED == 0 { None } else { intake.prefetched() };
        let ready = prefetched.or_else(|| intake.next(false).now_or_never());
        // Flush and accept the printed records if no further record is ready, or if enough have accumulated.
        if !matches!(ready, Some(Ok(Some(_)))) || written.len() >= WRITTEN_TOGETHER {
            output.flush()?;
            if output.is_closed() {
                return Ok(());
            }
            written.drain(..).for_each(Job::accept_nowait);
        }
        let next = match ready {
            Some(next) => next,
            None => intake.next(true).await,
        };
        let Some(job) = next? else { return Ok(()) };
        output.write(job.record())?;
        written.push(job);
    }
}
