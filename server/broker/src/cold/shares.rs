//! Divides the cache among the consumers that read from the object store.
//!
//! A consumer that downloaded a chunk for each of its partitions at once could evict its own chunks, and those of other
//! consumers, before they are read. So each consumer uses only its share. If the share has fewer chunks than the
//! consumer has partitions, the partitions take turns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_raft::tier::CHUNK_BYTES;
use tokio::time::Instant;

/// The most partitions of one consumer that have a turn. Each waits for one download, so this many hide the store's
/// latency.
const TURNS_MAX: usize = 24;

/// A consumer has no share once it has not read from the store for this long, so a stalled one slows no other.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// The consumers of a broker that read from the store.
#[derive(Debug)]
pub(super) struct Shares {
    /// The chunks to divide: half of the cache. The rest is for footers, queues, and downloads that are partly read.
    chunks: usize,
    last_id: AtomicU64,
    last_reads: Mutex<BTreeMap<u64, Instant>>,
}

/// One consumer's claim to a share of the cache.
#[derive(Debug)]
pub struct Share {
    shares: Arc<Shares>,
    id: u64,
}

/// How a consumer may use its share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// How many partitions may have a chunk that is downloading or partly read; at least 1.
    pub turns: usize,
    /// How many further chunks each partition may read ahead. It is 0 while partitions wait, so that each turn ends.
    pub chunks_ahead: usize,
}

impl Shares {
    pub(super) fn new(cache_bytes: u64) -> Arc<Self> {
        let chunks = usize::try_from(cache_bytes / 2 / CHUNK_BYTES).unwrap_or(usize::MAX);
        Arc::new(Self { chunks, last_id: AtomicU64::new(0), last_reads: Mutex::default() })
    }

    pub(super) fn claim(self: &Arc<Self>) -> Share {
        Share { shares: Arc::clone(self), id: self.last_id.fetch_add(1, Ordering::Relaxed) }
    }

    /// Takes the shares of idle consumers.
    pub(super) fn expire(&self) {
        self.last_reads.lock().retain(|_, read_at| read_at.elapsed() < IDLE_MAX);
    }
}

impl Share {
    /// Counts the consumer as active, and divides its share among the `partitions` that it reads from the store.
    #[must_use]
    pub fn divide(&self, partitions: usize) -> Allowance {
        let mut last_reads = self.shares.last_reads.lock();
        last_reads.insert(self.id, Instant::now());
        let chunks = self.shares.chunks / last_reads.len();
        let turns = chunks.clamp(1, TURNS_MAX);
        let chunks_each = if partitions > turns { 0 } else { chunks / partitions.max(1) };
        Allowance { turns, chunks_ahead: chunks_each.saturating_sub(1) }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.shares.last_reads.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CACHE_BYTES: u64 = 128 * CHUNK_BYTES;

    #[test]
    fn partitions_read_ahead_only_while_none_waits() {
        let share = Shares::new(CACHE_BYTES).claim();
        assert_eq!(share.divide(1), Allowance { turns: 24, chunks_ahead: 63 });
        assert_eq!(share.divide(24), Allowance { turns: 24, chunks_ahead: 1 });
        assert_eq!(share.divide(25), Allowance { turns: 24, chunks_ahead: 0 });
    }

    #[test]
    fn each_of_very_many_consumers_has_a_turn() {
        let shares = Shares::new(CACHE_BYTES);
        let claims: Vec<Share> = (0..100).map(|_| shares.claim()).collect();
        let allowances: Vec<Allowance> = claims.iter().map(|share| share.divide(1)).collect();
        assert_eq!(allowances[7], Allowance { turns: 8, chunks_ahead: 7 });
        assert_eq!(allowances[99], Allowance { turns: 1, chunks_ahead: 0 });
    }

    #[tokio::test(start_paused = true)]
    async fn closed_and_idle_consumers_lose_their_shares() {
        let shares = Shares::new(CACHE_BYTES);
        let [closed, idle, active] = [shares.claim(), shares.claim(), shares.claim()];
        assert_eq!(closed.divide(1).chunks_ahead, 63);
        assert_eq!(idle.divide(1).chunks_ahead, 31);
        drop(closed);
        assert_eq!(active.divide(1).chunks_ahead, 31);

        tokio::time::advance(IDLE_MAX).await;
        shares.expire();
        assert_eq!(active.divide(1).chunks_ahead, 63);
    }
}
