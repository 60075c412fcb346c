//! The memory that a connection may use for messages that are received but not processed yet.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::ORDINARY_MESSAGE_BYTES_MAX;

/// How many received but unprocessed bytes a connection may have. A larger message is received alone.
const CONNECTION_BYTES_MAX: usize = 2 * ORDINARY_MESSAGE_BYTES_MAX;

/// Messages up to this size bypass the budget, so that fetch commands and credit grants never wait behind large
/// batches.
const UNCOUNTED_BYTES_MAX: usize = 64 * 1024;

/// Limits the received but unprocessed bytes of one connection; clones share the limit. As the limit is per connection,
/// a client that announces large messages and never sends them blocks only itself.
#[derive(Clone, Debug)]
pub struct ReceiveBudget {
    bytes: Arc<Semaphore>,
}

impl Default for ReceiveBudget {
    fn default() -> Self {
        Self { bytes: Arc::new(Semaphore::new(CONNECTION_BYTES_MAX)) }
    }
}

impl ReceiveBudget {
    /// Waits until a message of this length fits into the budget. Returns `None` at once for a message that is small
    /// enough to bypass the budget.
    pub async fn acquire(self, message_bytes: usize) -> Option<OwnedSemaphorePermit> {
        if message_bytes <= UNCOUNTED_BYTES_MAX {
            return None;
        }
        let bytes = u32::try_from(message_bytes.min(CONNECTION_BYTES_MAX)).unwrap_or(u32::MAX);
        // Acquiring cannot fail, because the semaphore is never closed.
        self.bytes.acquire_many_owned(bytes).await.ok()
    }
}
