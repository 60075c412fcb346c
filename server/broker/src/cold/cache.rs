//! The downloads of a broker, and what they have loaded.
//!
//! A download reserves its memory first. The memory returns when both the cache and all readers have dropped the piece,
//! so the limit holds whatever readers do. A download outlives the request that has started it. One download may load
//! several adjacent chunks, whose memory returns with the last of them.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tidelog_proto::ids::PartitionId;
use tidelog_raft::metadata::Home;
use tidelog_raft::tasks::{TaskKind, spawn};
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

/// A piece that was read ahead stops counting as unread after this long. Its reader may have stalled or gone, and must
/// not keep the others from reading ahead.
const UNREAD_MAX: Duration = Duration::from_secs(5);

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
    /// How many chunks a reader was reading ahead when it started the download; 0 if a reader waited for it.
    pub(super) chunks_ahead: usize,
    /// Shared by the pieces of one download, which are slices of one buffer.
    _memory: Arc<OwnedSemaphorePermit>,
}

/// What the cache has of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// A read would start a download.
    Absent,
    /// The piece is downloaded, or its download has started.
    Present,
    /// A read would fail without a download.
    Failed,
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
    stage: Stage,
    last_use: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// A consumer has read the chunk to its end.
    Finished,
    InUse,
    /// The piece was read ahead, and is not used yet.
    Unread,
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
            None => {
                let download = download.map(|content| vec![content]);
                self.start(vec![key], bytes, 0, download).await.ok_or(ColdError::Stopped)?
            }
        };
        let ended = outcome.wait_for(Option::is_some).await;
        ended.ok().and_then(|ended| ended.clone()).unwrap_or(Err(ColdError::Stopped))
    }

    /// Returns the result of a download that has ended, without marking the piece as used.
    pub(super) fn peek(&self, key: Key) -> Option<Result<Arc<Piece>, ColdError>> {
        self.entries.lock().by_key.get(&key)?.outcome.borrow().clone()
    }

    pub(super) fn presence(&self, key: Key) -> Presence {
        match self.entries.lock().by_key.get(&key) {
            None => Presence::Absent,
            Some(entry) if matches!(*entry.outcome.borrow(), Some(Err(_))) => Presence::Failed,
            Some(_) => Presence::Present,
        }
    }

    /// Lets a chunk be evicted before the pieces that readers still need.
    pub(super) fn finish(&self, key: Key) {
        self.entries.lock().restage(key, Stage::Finished);
    }

    /// Starts a download that no reader waits for yet. It must return a result for each of the `keys`, which take
    /// `bytes` together. Returns `false` if the unread pieces have their half of the memory.
    pub(super) async fn read_ahead(
        self: &Arc<Self>,
        keys: Vec<Key>,
        bytes: u64,
        chunks_ahead: usize,
        download: impl Future<Output = Vec<Result<Content, ColdError>>> + Send + 'static,
    ) -> bool {
        let has_room = self.entries.lock().unread_units + self.units(bytes) <= self.units_max / 2;
        let has_turn = self.downloads.available_permits() > DOWNLOADS_SPARED;
        has_room && has_turn && self.start(keys, bytes, chunks_ahead, download).await.is_some()
    }

    /// Drops the pieces that are no longer used.
    pub(super) fn expire(&self) {
        let mut entries = self.entries.lock();
        let is_idle = |entry: &Entry| entry.used_at.elapsed() >= IDLE_MAX && entry.outcome.borrow().is_some();
        let idle: Vec<Key> = entries.by_key.iter().filter(|(_, entry)| is_idle(entry)).map(|(key, _)| *key).collect();
        for key in idle {
            entries.remove(key);
        }
        entries.demote_overdue();
    }

    /// A piece that is larger than the cache takes all of it.
    fn units(&self, bytes: u64) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT_BYTES) + 1).unwrap_or(u32::MAX).min(self.units_max)
    }

    /// Starts a download, unless that of one of its pieces has started meanwhile. Returns the outcome of that piece, or
    /// of the last one.
    async fn start(
        self: &Arc<Self>,
        keys: Vec<Key>,
        bytes: u64,
        chunks_ahead: usize,
        download: impl Future<Output = Vec<Result<Content, ColdError>>> + Send + 'static,
    ) -> Option<Outcome> {
        let units = self.units(bytes);
        let turn = Arc::clone(&self.downloads).acquire_owned().await.ok()?;
        let memory = Arc::new(self.reserve(units).await?);
        let mut entries = self.entries.lock();
        if let Some(started_meanwhile) = keys.iter().find_map(|key| entries.by_key.get(key)) {
            return Some(started_meanwhile.outcome.clone());
        }

        let last = *keys.last()?;
        let stage = if chunks_ahead > 0 { Stage::Unread } else { Stage::InUse };
        let mut senders = Vec::new();
        for key in keys {
            let (sender, outcome) = watch::channel(None);
            // All the memory counts as unread until a reader reaches the last piece.
            entries.insert(key, outcome, if key == last { units } else { 0 }, stage);
            senders.push((key, sender));
        }

        let cache = Arc::clone(self);
        spawn(TaskKind::Detached, "download", async move {
            let mut failed = Vec::new();
            for ((key, sender), content) in senders.into_iter().zip(download.await) {
                if content.is_err() {
                    failed.push(key);
                }
                let piece = content.map(|content| Piece { content, chunks_ahead, _memory: Arc::clone(&memory) });
                sender.send_replace(Some(piece.map(Arc::new)));
            }
            drop(memory);
            drop(turn);
            cache.ended.notify_waiters();
            if !failed.is_empty() && stage == Stage::InUse {
                sleep(FAILURE_KEPT).await;
            }
            for key in failed {
                cache.entries.lock().remove(key);
            }
        });
        Some(entries.by_key[&last].outcome.clone())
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
        self.restage(key, Stage::InUse)
    }

    fn restage(&mut self, key: Key, stage: Stage) -> Option<Outcome> {
        let entry = self.remove(key)?;
        self.insert(key, entry.outcome.clone(), entry.units, stage);
        Some(entry.outcome)
    }

    /// Ranks the pieces that stay unread as if they were used when their download started.
    fn demote_overdue(&mut self) {
        for (key, entry) in &mut self.by_key {
            if entry.rank.stage == Stage::Unread && entry.used_at.elapsed() >= UNREAD_MAX {
                self.by_rank.remove(&entry.rank);
                entry.rank.stage = Stage::InUse;
                self.by_rank.insert(entry.rank, *key);
                self.unread_units -= entry.units;
            }
        }
    }

    fn insert(&mut self, key: Key, outcome: Outcome, units: u32, stage: Stage) {
        self.uses += 1;
        self.unread_units += if stage == Stage::Unread { units } else { 0 };
        let rank = Rank { stage, last_use: self.uses };
        self.by_rank.insert(rank, key);
        self.by_key.insert(key, Entry { outcome, units, rank, used_at: Instant::now() });
    }

    fn remove(&mut self, key: Key) -> Option<Entry> {
        let entry = self.by_key.remove(&key)?;
        self.by_rank.remove(&entry.rank);
        self.unread_units -= if entry.rank.stage == Stage::Unread { entry.units } else { 0 };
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

    async fn read_ahead(cache: &Arc<Cache>, numbers: &[u64]) -> bool {
        let keys = numbers.iter().copied().map(key).collect();
        let contents = numbers.iter().map(|_| Ok(Content::default())).collect();
        cache.read_ahead(keys, numbers.len() as u64 * PIECE_BYTES, 2, ready(contents)).await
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
            assert_eq!(read_ahead(&cache, &[number]).await, number < 2);
        }
        for number in 10..20 {
            load(&cache, number).await.unwrap();
        }
        assert_eq!(cache.presence(key(0)), Presence::Present);
    }

    /// Two short looks at old records made every replay four times slower for a minute.
    #[tokio::test(start_paused = true)]
    async fn pieces_of_a_reader_that_has_gone_soon_let_others_read_ahead() {
        let cache = Cache::new(CACHE_BYTES);
        assert!(read_ahead(&cache, &[0, 1]).await);
        cache.expire();
        assert!(!read_ahead(&cache, &[2]).await);
        sleep(UNREAD_MAX).await;
        cache.expire();
        assert!(read_ahead(&cache, &[2]).await);
        assert_eq!(cache.presence(key(1)), Presence::Present, "a slow reader still finds it");
    }

    #[tokio::test(start_paused = true)]
    async fn the_memory_of_a_download_counts_as_unread_until_its_last_piece_is_used() {
        let cache = Cache::new(CACHE_BYTES);
        assert!(read_ahead(&cache, &[0, 1]).await);
        load(&cache, 0).await.unwrap();
        assert!(!read_ahead(&cache, &[2]).await);
        load(&cache, 1).await.unwrap();
        assert!(read_ahead(&cache, &[2]).await);
    }

    #[tokio::test(start_paused = true)]
    async fn finished_chunks_are_evicted_before_an_older_one_in_use() {
        let cache = Cache::new(CACHE_BYTES);
        load(&cache, 0).await.unwrap();
        for number in 1..10 {
            load(&cache, number).await.unwrap();
            cache.finish(key(number));
        }
        assert_eq!(cache.presence(key(0)), Presence::Present);
        assert_eq!(cache.presence(key(1)), Presence::Absent);
    }

    #[tokio::test(start_paused = true)]
    async fn a_damaged_piece_fails_none_of_the_others_in_its_download() {
        let cache = Cache::new(CACHE_BYTES);
        let download = ready(vec![Err(ColdError::NoId), Ok(Content::default())]);
        assert!(cache.read_ahead(vec![key(0), key(1)], PIECE_BYTES, 2, download).await);
        cache.get(key(1), PIECE_BYTES, pending()).await.unwrap();
        assert_eq!(cache.presence(key(0)), Presence::Absent);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_repeated_only_briefly() {
        let cache = Cache::new(CACHE_BYTES);
        cache.get(key(0), PIECE_BYTES, ready(Err(ColdError::NoId))).await.unwrap_err();
        assert_eq!(load(&cache, 0).await.unwrap_err(), ColdError::NoId);
        assert_eq!(cache.presence(key(0)), Presence::Failed);
        timeout(2 * FAILURE_KEPT, pending::<()>()).await.unwrap_err();
        load(&cache, 0).await.unwrap();
    }
}
