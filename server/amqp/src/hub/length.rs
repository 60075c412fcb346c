//! Decides whether a stored queue with `x-overflow=reject-publish` has room. The native `on_overflow=refuse` would make
//! the publisher wait instead.

use std::time::Duration;

use tokio::time::Instant;

use super::Hub;
use crate::topology::entry::Declared;
use crate::wire::fault::{Code, Result};

/// How long a broker counts its own publishes only. Other brokers can overfill the queue meanwhile.
const COUNT_AGE_MAX: Duration = Duration::from_millis(100);

impl Hub {
    /// Takes the room for one message, which the caller sends next.
    pub(crate) async fn has_room(&self, queue: &Declared) -> Result<bool> {
        let length_max = queue.options().length_max.filter(|_| queue.options().overflow.rejects());
        let Some((storage, length_max)) = queue.storage.get().zip(length_max) else { return Ok(true) };
        let mut room = storage.room.lock().await;
        let (left, counted) = match room.filter(|(left, counted)| *left > 0 && counted.elapsed() < COUNT_AGE_MAX) {
            Some(known) => known,
            None => {
                // Read first, because these messages may be stored during the call.
                let unconfirmed = storage.unconfirmed.get().unsigned_abs();
                let length = match self.counts(queue).await {
                    Err(fault) if fault.code == Code::NotFound => return Ok(true),
                    counts => counts?.0 + unconfirmed,
                };
                (length_max.unsigned_abs().saturating_sub(length), Instant::now())
            }
        };
        *room = Some((left.saturating_sub(1), counted));
        Ok(left > 0)
    }
}
