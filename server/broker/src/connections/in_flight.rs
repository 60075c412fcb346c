//! Limits how many produced bytes may be unacknowledged, per connection and per broker.
//!
//! Bytes are reserved once a message has arrived, not when its length is declared. Otherwise, a few clients could use
//! up the budget by declaring large messages and sending nothing.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes that each batch reserves beyond its own size, to cover the memory for its acknowledgement and bookkeeping.
const BATCH_OVERHEAD_BYTES: u32 = 512;

/// Limits unacknowledged produced bytes, both for one connection and for the whole broker. Clones share the limits. A
/// call that would exceed a limit waits, and reads no further requests meanwhile.
#[derive(Clone, Debug)]
pub struct InFlightBudget {
    connection: Arc<Semaphore>,
    connection_bytes_max: u32,
    broker: Arc<Semaphore>,
}

/// Reserved bytes, released when dropped.
#[derive(Debug, Default)]
pub(crate) struct BytesInFlight {
    /// The permits taken from the connection's budget and from the broker's budget. `None` if an earlier batch's
    /// reservation covers these bytes.
    permits: Option<(OwnedSemaphorePermit, OwnedSemaphorePermit)>,
}

impl InFlightBudget {
    /// Creates the budget of a new connection.
    pub(crate) fn new(connection_bytes_max: u32, broker: Arc<Semaphore>) -> Self {
        Self { connection: Arc::new(Semaphore::new(connection_bytes_max as usize)), connection_bytes_max, broker }
    }

    /// Reserves `bytes`, waiting until they are available. The amount is capped at the connection's limit, because a
    /// larger reservation would wait forever.
    pub(crate) async fn acquire(&self, bytes: u32) -> BytesInFlight {
        let bytes = bytes.min(self.connection_bytes_max);
        // Acquire the connection's budget first. In the other order, a connection at its own limit would hold part of
        // the broker's budget while it waits, and block other connections.
        let connection = Arc::clone(&self.connection).acquire_many_owned(bytes).await;
        let broker = Arc::clone(&self.broker).acquire_many_owned(bytes).await;
        // Acquiring cannot fail, because the semaphores are never closed.
        BytesInFlight { permits: connection.ok().zip(broker.ok()) }
    }

    /// Reserves `bytes` if they are available now. Never overtakes a call of [`InFlightBudget::acquire`], because
    /// released bytes go to the waiting calls first.
    pub(crate) fn try_acquire(&self, bytes: u32) -> Option<BytesInFlight> {
        let connection = Arc::clone(&self.connection).try_acquire_many_owned(bytes).ok()?;
        let broker = Arc::clone(&self.broker).try_acquire_many_owned(bytes).ok()?;
        Some(BytesInFlight { permits: Some((connection, broker)) })
    }

    /// Returns the bytes that the connection and the broker have left.
    pub fn available(&self) -> (usize, usize) {
        (self.connection.available_permits(), self.broker.available_permits())
    }
}

impl BytesInFlight {
    /// Moves `bytes` of this reservation into a new one. If fewer bytes are left, moves all of them.
    pub(crate) fn split(&mut self, bytes: u32) -> Self {
        let Some((connection, broker)) = &mut self.permits else { return Self::default() };
        let bytes = (bytes as usize).min(connection.num_permits()).min(broker.num_permits());
        Self { permits: connection.split(bytes).zip(broker.split(bytes)) }
    }
}

/// Returns how many bytes a batch of this length reserves.
pub(crate) fn batch_cost(batch_bytes: usize) -> u32 {
    u32::try_from(batch_bytes).unwrap_or(u32::MAX).saturating_add(BATCH_OVERHEAD_BYTES)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn budget(connection: u32, broker: usize) -> InFlightBudget {
        InFlightBudget::new(connection, Arc::new(Semaphore::new(broker)))
    }

    #[test]
    fn bytes_are_released_as_each_part_is_dropped() {
        let budget = budget(100, 1000);
        let mut taken = budget.acquire(90).now_or_never().unwrap();
        assert_eq!(budget.available(), (10, 910));
        let part = taken.split(60);
        drop(taken);
        assert_eq!(budget.available(), (40, 940));
        drop(part);
        assert_eq!(budget.available(), (100, 1000));
    }

    #[test]
    fn exhausted_connection_or_broker_budget_blocks() {
        let small = budget(100, 1000);
        let taken = small.acquire(60).now_or_never().unwrap();
        assert!(small.acquire(60).now_or_never().is_none());
        drop(taken);
        assert!(small.acquire(60).now_or_never().is_some());

        let crowded = budget(100, 50);
        let taken = crowded.acquire(40).now_or_never().unwrap();
        assert!(crowded.acquire(40).now_or_never().is_none());
        drop(taken);
        assert_eq!(crowded.available(), (100, 50));
    }

    #[test]
    fn request_above_the_budget_reserves_all_of_it() {
        let budget = budget(100, 1000);
        let mut taken = budget.acquire(5000).now_or_never().unwrap();
        assert_eq!(budget.available(), (0, 900));
        let (first, second) = (taken.split(80), taken.split(80));
        drop((taken, second));
        assert_eq!(budget.available(), (20, 920));
        drop(first);
        assert_eq!(budget.available(), (100, 1000));
    }
}
