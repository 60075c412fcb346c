//! Limits the memory and the rate of a broker's uploads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// How many objects a broker has in memory for their upload.
pub(super) const UPLOADS_MAX: usize = 4;

/// The memory and the rate that the uploads of a broker share.
#[derive(Debug)]
pub(super) struct Uplink {
    turns: Semaphore,
    rate_bytes: Option<u64>,
    /// When the rate allows the next upload.
    free_at: Mutex<Instant>,
    leader_count: AtomicU64,
}

impl Uplink {
    pub(super) fn new(rate_bytes: Option<u64>) -> Self {
        Self {
            turns: Semaphore::new(UPLOADS_MAX),
            rate_bytes,
            free_at: Mutex::new(Instant::now()),
            leader_count: AtomicU64::new(0),
        }
    }

    /// Returns how many leaders have used the uplink before.
    pub(super) fn count_leader(&self) -> u64 {
        self.leader_count.fetch_add(1, Ordering::Relaxed)
    }

    /// Waits until one more object may be in memory. Keep the permit for as long as the object.
    pub(super) async fn turn(&self) -> Result<SemaphorePermit<'_>, AcquireError> {
        self.turns.acquire().await
    }

    /// Reserves the rate for an upload of this size, and returns when the upload may start.
    pub(super) fn book(&self, bytes: usize) -> Instant {
        let mut free_at = self.free_at.lock();
        let start = Instant::now().max(*free_at);
        *free_at = start + Duration::from_micros(self.rate_bytes.map_or(0, |rate| bytes as u64 * 1_000_000 / rate));
        start
    }
}
