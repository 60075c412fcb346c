//! The downloads of a broker, and what they have loaded.
//!
//! A download reserves its memory first. The memory returns when both the cache and all readers have dropped the piece,
//! so the limit holds whatever readers do. A download outlives the request that has started it.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tidelog_proto::ids::PartitionId;
use tidelog_raft::metadata::Home;
use tidelog_raft::tier::{Footer, ObjectName};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep};

use super::error::ColdError;

const DOWNLOADS_MAX: usize = 32;

/// Reading ahead leaves this many downloads to readers that wait.
const DOWNLOADS_SPARED: usize = 8;

/// Memory is counted in units of this size. One more unit for each piece covers its entry.
const UNIT_BYTES: u64 = 1024;

/// A failure is repeated to readers for this long, so that their retries do not flood the store.
const FAILURE_KEPT: Duration = Duration::from_secs(2);

/// A piece is dropped if it was not used for this long.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// A chunk or a footer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) home: Home,
    pub(super) partition: PartitionId,
    pub(super) name: ObjectName,
    pub(super) position_bytes: u64,
}

/// What a download has loaded: either frames with their positions, or a footer.
#[derive(Debug, Default)]
pub(super) struct Content {
    pub(super) frames: Bytes,
    pub(super) positions: Vec<usize>,
    pub(super) footer: Footer,
}

#[derive(Debug)]
pub(super) struct Piece {
    pub(super) content: Content,
    /// Whether it was downloaded before a reader needed it.
    pub(super) is_ahead: bool,
    _memory: OwnedSemaphorePermit,
}

/// Has `None` during the download.
type Outcome = watch::Receiver<Option<Result<Arc<Piece>, ColdError>>>;

#[derive(Debug)]
pub(super) struct Cache {
    units_max: u32,
    memory: Arc<Semaphore>,
    downloads: Arc<Semaphore>,
    /// Notified when a download ends, as its piece can then be evicted.
    ended: Notify,
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    by_key: BTreeMap<Key, Entry>,
    by_rank: BTreeMap<Rank, Key>,
    uses: u64,
    /// The memory of the pieces that were read ahead, and are not used yet.
    unread_units: u32,
}

#[derive(Debug)]
struct Entry {
    outcome: Outcome,
    units: u32,
    rank: Rank,
    used_at: Instant,
}

/// The piece with the lowest rank is evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_unread: bool,
    last_use: u64,
}

impl Cache {
    pub(super) fn new(bytes_max: u64) -> Arc<Self> {
        let units_max = u32::try_from(bytes_max / UNIT_BYTES).unwrap_or(u32::MAX);
        Arc::new(Self {
            units_max,
            memory: Arc::new(Semaphore::new(units_max as usize)),
            downloads: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
            ended: Notify::new(),
            entries: Mutex::default(),
        })
    }

    pub(super) fn used_bytes(&self) -> u64 {
        (u64::from(self.units_max) - self.memory.available_permits() as u64) * UNIT_BYTES
    }

    /// Returns a piece that takes `bytes` of memory. The caller must hold no other piece, or it could wait for itself.
    pub(super) async fn get(
        self: &Arc<Self>,
        key: Key,
        bytes: u64,
        download: impl Future<Output = Result<Content, ColdError>> + Send + 'static,
    ) -> Result<Arc<Piece>, ColdError> {
        let known = self.entries.lock().touch(key);
        let mut outcome = match known {
            Some(outcome) => outcome,
            None => self.start(key, bytes, false, download).await.ok_or(ColdError::Stopped)?,
        };
        let ended = outcome.wait_for(Option::is_some).await;
        ended.ok().and_then(|ended| ended.clone()).unwrap_or(Err(ColdError::Stopped))
    }

    /// Starts a download that no reader waits for yet. Returns `false` if such pieces have their half of the memory.
    pub(super) async fn read_ahead(
        self: &Arc<Self>,
        key: Key,
        bytes: u64,
        download: impl Future<Output = Result<Content, ColdError>> + Send + 'static,
    ) -> bool {
        if self.entries.lock().by_key.contains_key(&key) {
            return true;
        }
        let has_room = self.entries.lock().unread_units + self.units(bytes) <= self.units_max / 2;
        let has_turn = self.downloads.available_permits() > DOWNLOADS_SPARED;
        has_room && has_turn && self.start(key, bytes, true, download).await.is_some()
    }

    /// Drops the pieces that are no longer used.
    pub(super) fn expire(&self) {
        let mut entries = self.entries.lock();
        let is_idle = |entry: &Entry| entry.used_at.elapsed() >= IDLE_MAX && entry.outcome.borrow().is_some();
        let idle: Vec<Key> = entries.by_key.iter().filter(|(_, entry)| is_idle(entry)).map(|(key, _)| *key).collect();
        for key in idle {
            entries.remove(key);
        }
    }

    /// A piece that is larger than the cache takes all of it.
    fn units(&self, bytes: u64) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT_BYTES) + 1).unwrap_or(u32::MAX).min(self.units_max)
    }

    async fn start(
        self: &Arc<Self>,
        key: Key,
        bytes: u64,
        is_ahead: bool,
        download: impl Future<Output = Result<Content, ColdError>> + Send + 'static,
    ) -> Option<Outcome> {
        let units = self.units(bytes);
        let turn = Arc::clone(&self.downloads).acquire_owned().await.ok()?;
        let memory = self.reserve(units).await?;
        let mut entries = self.entries.lock();
        if let Some(started_meanwhile) = entries.touch(key) {
            return Some(started_meanwhile);
        }
        let (sender, outcome) = watch::channel(None);
        entries.insert(key, outcome.clone(), units, is_ahead);
        let cache = Arc::clone(self);
        tokio::spawn(async move {
            let piece = download.await.map(|content| Arc::new(Piece { content, is_ahead, _memory: memory }));
            let has_failed = piece.is_err();
            sender.send_replace(Some(piece));
            drop(turn);
            cache.ended.notify_waiters();
            if has_failed {
                sleep(if is_ahead { Duration::ZERO } else { FAILURE_KEPT }).await;
                cache.entries.lock().remove(key);
            }
        });
        Some(outcome)
    }

    /// Evicts pieces until the memory is free. Readers get it in the order in which they have asked.
    async fn reserve(&self, units: u32) -> Option<OwnedSemaphorePermit> {
        let mut granted = pin!(unconstrained(Arc::clone(&self.memory).acquire_many_owned(units)));
        loop {
            let ended = self.ended.notified();
            if let Some(memory) = granted.as_mut().now_or_never() {
                return memory.ok();
            }
            if !self.entries.lock().evict() {
                tokio::select! {
                    memory = &mut granted => return memory.ok(),
                    () = ended => {}
                }
            }
        }
    }
}

impl Entries {
    /// Marks a piece as used, if it is cached or being downloaded.
    fn touch(&mut self, key: Key) -> Option<Outcome> {
        let entry = self.remove(key)?;
        self.insert(key, entry.outcome.clone(), entry.units, false);
        Some(entry.outcome)
    }

    fn insert(&mut self, key: Key, outcome: Outcome, units: u32, is_unread: bool) {
        self.uses += 1;
        self.unread_units += if is_unread { units } else { 0 };
        let rank = Rank { is_unread, last_use: self.uses };
        self.by_rank.insert(rank, key);
        self.by_key.insert(key, Entry { outcome, units, rank, used_at: Instant::now() });
    }

    fn remove(&mut self, key: Key) -> Option<Entry> {
        let entry = self.by_key.remove(&key)?;
        self.by_rank.remove(&entry.rank);
        self.unread_units -= if entry.rank.is_unread { entry.units } else { 0 };
        Some(entry)
    }

    /// Drops the downloaded piece with the lowest rank. Returns `false` if there is none.
    fn evict(&mut self) -> bool {
        let is_loaded = |key: &Key| matches!(*self.by_key[key].outcome.borrow(), Some(Ok(_)));
        let lowest = self.by_rank.values().copied().find(is_loaded);
        lowest.and_then(|key| self.remove(key)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tidelog_proto::ids::{LeaderEpoch, Offset, TopicId};
    use tidelog_raft::metadata::ClusterId;
    use tokio::time::timeout;

    use super::*;

    /// A quarter of the cache, with its entry.
    const PIECE_BYTES: u64 = 9 * UNIT_BYTES;
    const CACHE_BYTES: u64 = 40 * UNIT_BYTES;

    fn key(position_bytes: u64) -> Key {
        let home = Home { cluster_id: ClusterId::new([1; 16]), topic_id: TopicId::new([2; 16]) };
        let name = ObjectName { end_offset: Offset::ZERO, recovery: 0, epoch: LeaderEpoch::new(1), random: 0 };
        Key { home, partition: PartitionId::new(0), name, position_bytes }
    }

    async fn load(cache: &Arc<Cache>, number: u64) -> Result<Arc<Piece>, ColdError> {
        cache.get(key(number), PIECE_BYTES, ready(Ok(Content::default()))).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_waits_for_the_memory_that_readers_hold() {
        let cache = Cache::new(CACHE_BYTES);
        let mut held = Vec::new();
        for number in 0..4 {
            held.push(load(&cache, number).await.unwrap());
        }
        let mut fifth = pin!(load(&cache, 4));
        assert!(timeout(IDLE_MAX, &mut fifth).await.is_err());
        held.pop();
        fifth.await.unwrap();
        cache.get(key(5), 0, ready(Ok(Content::default()))).await.unwrap();

        held.clear();
        tokio::time::advance(IDLE_MAX).await;
        cache.expire();
        assert_eq!(cache.used_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn reading_ahead_takes_half_of_the_memory_and_outlasts_other_readers() {
        let cache = Cache::new(CACHE_BYTES);
        for number in 0..3 {
            assert_eq!(cache.read_ahead(key(number), PIECE_BYTES, ready(Ok(Content::default()))).await, number < 2);
        }
        for number in 10..20 {
            load(&cache, number).await.unwrap();
        }
        assert!(timeout(IDLE_MAX, cache.get(key(0), PIECE_BYTES, pending())).await.unwrap().unwrap().is_ahead);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_repeated_only_briefly() {
        let cache = Cache::new(CACHE_BYTES);
        cache.get(key(0), PIECE_BYTES, ready(Err(ColdError::NoId))).await.unwrap_err();
        assert_eq!(load(&cache, 0).await.unwrap_err(), ColdError::NoId);
        timeout(2 * FAILURE_KEPT, pending::<()>()).await.unwrap_err();
        load(&cache, 0).await.unwrap();
    }
}
