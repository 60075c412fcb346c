//! Tells an idle queue from one that cannot be reached or read.

use std::time::Duration;

use tidelog_client::{Queue, QueueError};
use tidelog_records::RunError;
use tokio::time::{Instant, sleep, timeout};

/// How long the partitions may take to answer. It is enough for an election.
const OUTAGE_MAX: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How much longer a member waits if records are ready. It may still be connecting to their leader.
const RECONNECT_TIME: Duration = Duration::from_secs(2);

/// The flag `--idle-timeout`.
#[derive(Debug)]
pub(crate) struct Idle {
    /// The queue that is consumed.
    pub queue: Queue,
    /// How long no record may arrive.
    pub timeout: Duration,
}

impl Idle {
    /// Waits for the timeout, then checks that the leaders of all partitions answer.
    pub(super) async fn elapsed(&self) -> Result<(), RunError> {
        sleep(self.timeout).await;
        if self.has_ready_records().await? {
            self.wait_for_reads().await?;
            sleep(RECONNECT_TIME).await;
            if self.has_ready_records().await? && self.wait_for_reads().await? {
                sleep(RECONNECT_TIME).await;
            }
        }
        Ok(())
    }

    /// Waits while the leaders read, unless their reads keep failing. Returns whether they were reading.
    async fn wait_for_reads(&self) -> Result<bool, RunError> {
        let mut has_waited = false;
        let mut last_sound = Instant::now();
        loop {
            let reading = self.queue.reading().await?;
            if !reading.is_in_progress {
                return Ok(has_waited);
            }
            match reading.fault {
                Some(fault) if last_sound.elapsed() >= OUTAGE_MAX => return Err(RunError::QueueUnreadable(fault)),
                Some(_) => {}
                None => last_sound = Instant::now(),
            }
            has_waited = true;
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn has_ready_records(&self) -> Result<bool, RunError> {
        let answered = async {
            loop {
                match self.describe().await {
                    Ok(Some(has_ready)) => return Ok(has_ready),
                    Err(error) if !error.is_retriable() => return Err(error.into()),
                    Ok(None) | Err(_) => sleep(POLL_INTERVAL).await,
                }
            }
        };
        timeout(OUTAGE_MAX, answered).await.map_err(|_| RunError::QueueUnavailable)?
    }

    /// Returns whether records may be waiting for a member; `None` if a partition has no leader.
    async fn describe(&self) -> Result<Option<bool>, QueueError> {
        let described = self.queue.describe().await?;
        let has_ready = described.partitions.iter().any(|partition| partition.ready() + partition.unread > 0);
        let is_paused = self.queue.listing().config("paused") == Some("true");
        Ok(self.queue.missing_partitions(&described)?.is_empty().then_some(has_ready && !is_paused))
    }
}
