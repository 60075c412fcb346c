//! Decides, when the runtime first runs a handler's task, whether the handler may still begin.
//!
//! If handlers block, that can be minutes after the task was spawned. The partition may have moved by then, or the
//! worker may have to stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use crate::consumer::commit_position::CommitPosition;
use crate::consumer::shared::ConsumerShared;

/// A handler waits if the worker's loop has not run for this long, so that blocking handlers cannot keep the loop from
/// committing, or from seeing a shutdown. It is well above the interval at which a busy loop runs anyway.
const LOOP_SILENCE_MAX: Duration = Duration::from_millis(500);

/// How often a waiting handler checks again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Shared by the worker's loop and the tasks of its handlers.
#[derive(Debug)]
pub(super) struct Gate {
    fetching: Arc<ConsumerShared>,
    /// When the loop last ran, in milliseconds of the session's time.
    loop_ran_at_ms: AtomicU64,
    has_loop_ended: AtomicBool,
}

impl Gate {
    pub(super) const fn new(fetching: Arc<ConsumerShared>) -> Self {
        Self { fetching, loop_ran_at_ms: AtomicU64::new(0), has_loop_ended: AtomicBool::new(false) }
    }

    pub(super) fn note_loop(&self, now: Duration) {
        self.loop_ran_at_ms.store(u64::try_from(now.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(super) fn note_end_of_loop(&self) {
        self.has_loop_ended.store(true, Ordering::Relaxed);
    }

    /// Waits until a handler may begin. Returns false if it must not, because its partition or its worker is gone.
    pub(super) async fn admits(&self, progress: Option<&CommitPosition>) -> bool {
        loop {
            let now = self.fetching.session_time();
            // The member revokes its partitions before it clears the deadline, so the deadline is read first.
            let is_alive = now < self.fetching.alive_until();
            if progress.is_some_and(CommitPosition::is_revoked) {
                return false;
            }
            let loop_ran_at = Duration::from_millis(self.loop_ran_at_ms.load(Ordering::Relaxed));
            if is_alive && now < loop_ran_at + LOOP_SILENCE_MAX {
                return true;
            }
            if self.has_loop_ended.load(Ordering::Relaxed) {
                return false;
            }
            sleep(RECHECK_INTERVAL).await;
        }
    }
}
