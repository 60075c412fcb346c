//! A replica's log, plus the state that the log store, the state machine and the replica's handles share.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_log::storage::{Durability, LogHandle};
use tidelog_log::{ImportGuard, LogIdentity, LogReader};
use tidelog_proto::ids::{Offset, RaftIndex, RaftTerm};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::consensus::disk_full::DiskFullGate;
use crate::consensus::entry_cache::{TailBudget, TailCache};
use crate::consensus::group_queue::GroupQueue;
use crate::consensus::history::History;
use crate::consensus::repair_state::SegmentRepair;
use crate::consensus::type_config::LogId;
use crate::producers::fence::Fence;
use crate::tasks::blocking;

/// How often a read that waits for a repair checks whether the damaged records are deleted.
const DAMAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often a log that is appended to reports its activity.
const ACTIVITY_INTERVAL: Duration = Duration::from_secs(1);

/// The shared state of a log: written by the log store, applied by the state machine, read by the replica's handles.
#[derive(Debug)]
pub(crate) struct ReplicaLog {
    pub(crate) identity: LogIdentity,
    pub(crate) reader: LogReader,
    pub(crate) handle: LogHandle,
    /// How durable an entry must be before this replica counts towards its quorum. Changing this setting affects only
    /// later entries.
    pub(crate) durability: Mutex<Durability>,
    pub(crate) stalls: DiskFullGate,
    /// The cache of the newest entries. The log store fills it, and the state machine trims it.
    pub(crate) tail: Mutex<TailCache>,
    pub(crate) fence: Fence,
    pub(crate) history: History,
    /// The Raft index and the record offset that follow the newest snapshot. Resetting the log to that point needs
    /// both, and the offset is stored nowhere but in the snapshot.
    restart: Mutex<Option<(RaftIndex, Offset)>>,
    pub(crate) repair: SegmentRepair,
    /// Keeps compaction away from segments that were copied from the leader along with a snapshot. The guard is held
    /// until the log is reset to continue after those segments.
    beginning: Mutex<Option<ImportGuard>>,
    /// A lock that is held while segments are imported from the leader and its snapshot is then installed.
    pub(crate) installing: Arc<tokio::sync::Mutex<()>>,
    /// The high watermark of an installed snapshot. It is held back here until the log has dropped the entries that the
    /// snapshot replaces.
    installed: Mutex<Option<PublishedEnds>>,
    /// How far the log is appended and flushed. Updated by the log store.
    flushing: watch::Sender<Flushing>,
    /// The newest term whose first entry has been applied. The state machine updates it.
    pub(crate) begun_term: watch::Sender<Option<RaftTerm>>,
    /// The newest term in which this replica has voted. Unlike openraft's metrics, it does not wait for the vote's sync.
    pub(crate) voted_term: AtomicU64,
    /// The index after the last entry that this replica has proposed. Its proposers wait for the commit, also after a
    /// transfer of leadership. It is only a hint, so its ordering is relaxed.
    pub(crate) proposed_end: AtomicU64,
    /// Where the log reports that it is in use. Set when the replica is open.
    pub(crate) active: OnceLock<Arc<GroupQueue>>,
    /// When another replica has last received a part of this log's segments.
    pub(crate) copied_at: Mutex<Option<Instant>>,
    /// The index below which this replica wants to delete its entries. It is only a hint, so its ordering is relaxed.
    pub(crate) released_end: AtomicU64,
    /// Notified after each append.
    appends: Notify,
    /// Not set for the metadata, which every broker reads all the time.
    pub(crate) readers: OnceLock<Weak<dyn Readers>>,
}

/// The consumers that read from one replica.
pub(crate) trait Readers: fmt::Debug + Send + Sync {
    /// Checks whether there are any.
    fn exist(&self) -> bool;
}

/// How far a log is appended, and how far it is flushed to disk.
#[derive(Clone, Copy, Debug)]
struct Flushing {
    /// The index after the last appended entry.
    appended_end: u64,
    /// Every entry below this index is flushed as the log's `Durability` requires. Never above `appended_end`.
    flushed_end: u64,
    /// The last time at which the disk either made progress or had nothing to write.
    since: Instant,
    /// An append failed: no more entries will be flushed.
    has_failed: bool,
    /// When an append was last reported as activity.
    reported: Option<Instant>,
    slowest: SlowestFlush,
}

/// The longest recent wait for a flush. It is forgotten after four times its length, or ten minutes.
#[derive(Clone, Copy, Debug)]
struct SlowestFlush {
    took: Duration,
    ended: Instant,
}

impl SlowestFlush {
    fn at(self, now: Instant) -> Duration {
        if now - self.ended < (4 * self.took).min(Duration::from_secs(600)) { self.took } else { Duration::ZERO }
    }

    fn note(&mut self, began: Instant, ended: Instant) {
        if ended - began >= self.at(ended) {
            *self = Self { took: ended - began, ended };
        }
    }
}

impl Flushing {
    /// Checks whether no entry up to `index` is in flight: each one is flushed or truncated.
    fn is_settled(&self, index: u64) -> bool {
        self.flushed_end >= self.appended_end.min(index.saturating_add(1))
    }
}

impl ReplicaLog {
    pub(crate) fn new(
        identity: LogIdentity,
        reader: LogReader,
        handle: LogHandle,
        durability: Durability,
        tail_budget: Arc<TailBudget>,
    ) -> Arc<Self> {
        let end = reader.end_index().get();
        let since = Instant::now();
        let slowest = SlowestFlush { took: Duration::ZERO, ended: since };
        let flushing =
            Flushing { appended_end: end, flushed_end: end, since, has_failed: false, reported: None, slowest };
        Arc::new(Self {
            identity,
            reader,
            handle,
            durability: Mutex::new(durability),
            stalls: DiskFullGate::new(),
            tail: Mutex::new(TailCache::new(tail_budget)),
            fence: Fence::default(),
            history: History::default(),
            restart: Mutex::default(),
            repair: SegmentRepair::new(),
            beginning: Mutex::default(),
            installing: Arc::default(),
            installed: Mutex::default(),
            flushing: watch::Sender::new(flushing),
            begun_term: watch::Sender::new(None),
            voted_term: AtomicU64::new(0),
            proposed_end: AtomicU64::new(0),
            active: OnceLock::new(),
            copied_at: Mutex::default(),
            released_end: AtomicU64::new(0),
            appends: Notify::new(),
            readers: OnceLock::new(),
        })
    }

    /// Checks whether anything on this broker waits for new entries.
    pub(crate) fn is_read(&self) -> bool {
        self.readers.get().and_then(Weak::upgrade).is_none_or(|readers| readers.exist())
            || self.proposed_end.load(Ordering::Relaxed) > self.reader.committed_end().get()
    }

    /// Waits until entry `index` is appended. It need not be written.
    pub(crate) async fn appended(&self, index: u64) {
        loop {
            let next = self.appends.notified();
            if self.flushing.borrow().appended_end > index {
                return;
            }
            next.await;
        }
    }

    /// Returns the last damaged entry that lies before the log start offset, and is not purged yet.
    pub(crate) fn deleted_damage(&self) -> Option<RaftIndex> {
        let deleted = self.repair.places().into_iter().filter(|(offset, _)| *offset < self.reader.log_start_offset());
        deleted.map(|(_, index)| index).max().filter(|index| *index >= self.reader.raft_start())
    }

    /// Waits until a damaged entry from index `from` on is deleted. No repair is needed then, and none may succeed.
    pub(crate) async fn await_deleted_damage(&self, from: u64) {
        loop {
            tokio::time::sleep(DAMAGE_CHECK_INTERVAL).await;
            if self.deleted_damage().is_some_and(|index| index.get() >= from) {
                return;
            }
        }
    }

    /// Reports that the health or the size of the replica may have changed.
    pub(crate) fn note_activity(&self) {
        self.active.get().inspect(|active| active.add(self.identity));
    }

    /// Records the first index after a snapshot, and the record offset at that index.
    pub(crate) fn note_restart(&self, index: RaftIndex, offset: Offset) {
        *self.restart.lock() = Some((index, offset));
    }

    /// Returns the record offset at which the log continues after a reset to `index`. The offset is known only if a
    /// snapshot ends just before `index`; otherwise returns `None`.
    pub(crate) fn restart_offset(&self, index: u64) -> Option<Offset> {
        let noted = *self.restart.lock();
        noted.filter(|(noted, _)| noted.get() == index).map(|(_, offset)| offset)
    }

    /// Publishes the ends of an installed snapshot, but only after [`ReplicaLog::note_replaced`]. Until then
    /// the log may end with entries that were never committed, and a higher watermark would expose them to readers.
    pub(crate) fn publish_when_replaced(&self, ends: PublishedEnds) {
        *self.installed.lock() = Some(ends);
    }

    /// Records that the log now agrees with the installed snapshot. Either the log was reset to start after the
    /// snapshot, or it already had the snapshot's entries.
    pub(crate) fn note_replaced(&self) {
        let installed = self.installed.lock().take();
        for (installed, published) in installed.into_iter().flatten() {
            raise_high_watermark(&published, installed);
        }
    }

    /// Protects segments copied from the leader against compaction. `None` releases the protection.
    pub(crate) fn hold_beginning(&self, held: Option<ImportGuard>) {
        *self.beginning.lock() = held;
    }

    /// Records that the entries below `end_index` were appended and are not flushed yet.
    pub(crate) fn note_append(&self, end_index: u64) {
        self.flushing.send_if_modified(|flushing| {
            let now = Instant::now();
            if flushing.flushed_end == flushing.appended_end {
                flushing.since = now;
            }
            if flushing.reported.is_none_or(|reported| now - reported >= ACTIVITY_INTERVAL) {
                flushing.reported = Some(now);
                self.note_activity();
            }
            flushing.appended_end = end_index;
            // Return `false` to wake no subscriber: subscribers wait for flushes, not for appends.
            false
        });
        self.appends.notify_waiters();
    }

    /// Records that the entries below `end_index` are flushed, and wakes waiters. Restarts the stall timer, since a
    /// slow disk is not a stalled one.
    pub(crate) fn note_flush(&self, end_index: u64) {
        self.flushing.send_modify(|flushing| {
            let now = Instant::now();
            // A wait for free space says nothing about the speed of the disk.
            if flushing.flushed_end < flushing.appended_end && !self.stalls.is_stalled() {
                flushing.slowest.note(flushing.since, now);
            }
            flushing.flushed_end = flushing.flushed_end.max(end_index.min(flushing.appended_end));
            flushing.since = now;
        });
    }

    /// Records that the log ends at `end_index` after a truncation or reset, with nothing in flight.
    pub(crate) fn note_end(&self, end_index: u64) {
        self.flushing.send_modify(|flushing| {
            flushing.appended_end = end_index;
            flushing.flushed_end = end_index;
            flushing.since = Instant::now();
        });
        self.note_activity();
    }

    /// Records that an append failed permanently.
    pub(crate) fn note_failure(&self) {
        self.flushing.send_modify(|flushing| flushing.has_failed = true);
    }

    /// Returns how long the slowest of the recent flushes took.
    pub(crate) fn slowest_flush(&self) -> Duration {
        self.flushing.borrow().slowest.at(Instant::now())
    }

    /// Returns for how long the disk has made no progress; `None` if nothing is in flight, or if writes are only
    /// waiting for free space. When many logs roll at once, this one may wait for its turn, so their rolls count as progress.
    pub(crate) fn stalled_for(&self) -> Option<Duration> {
        let flushing = *self.flushing.borrow();
        let is_waiting = flushing.flushed_end < flushing.appended_end && !self.stalls.is_stalled();
        let waited = is_waiting.then(|| flushing.since.elapsed())?;
        Some(self.handle.since_housekeeping_progress().map_or(waited, |since| since.min(waited)))
    }

    /// Waits until every entry up to `index` is flushed or truncated. Returns `false` if that will never happen, see
    /// [`ReplicaLog::written`].
    pub(crate) async fn settled(&self, index: u64) -> bool {
        if self.flushing.borrow().is_settled(index) {
            return true;
        }
        let mut flushing = self.flushing.subscribe();
        tokio::select! {
            // The wait cannot fail, because `self` owns the sender of the channel.
            settled = flushing.wait_for(|flushing| flushing.has_failed || flushing.is_settled(index)) => {
                settled.is_ok_and(|flushing| flushing.is_settled(index))
            }
            () = self.stalls.given_up() => false,
        }
    }

    /// Checks whether the log has this committed entry, and thus all earlier ones. An entry of another term at the same
    /// index does not count: Raft will truncate it, with everything after the committed entries.
    pub(crate) async fn has(&self, entry: LogId) -> bool {
        let reader = self.reader.clone();
        let index = RaftIndex::new(entry.index());
        if index < reader.raft_start().max(reader.committed_end()) {
            return true;
        }
        let read = move || reader.read_entries(index, index.next(), u64::MAX);
        let Ok(Ok(frames)) = blocking(read).await else { return false };
        frames.first().is_some_and(|frame| frame.stamp().term.get() == **entry.committed_leader_id())
    }

    /// Waits until this committed entry and all earlier ones are flushed to the local log, or until the log starts
    /// after the entry. Returns `false` if that will never happen.
    pub(crate) async fn holds(&self, entry: LogId) -> bool {
        let mut flushing = self.flushing.subscribe();
        while !self.has(entry).await {
            if !self.advances(&mut flushing).await {
                return false;
            }
        }
        self.settled(entry.index()).await
    }

    /// Waits until every entry below `end` is readable from the local log. Even a committed entry may not be readable
    /// yet, if other replicas formed its quorum.
    ///
    /// Returns `false` if the entries will never be written: an append failed, or the replica was closed while it
    /// waited for disk space.
    pub(crate) async fn written(&self, end: RaftIndex) -> bool {
        if self.reader.end_index() >= end {
            return true;
        }
        let mut flushing = self.flushing.subscribe();
        while self.reader.end_index() < end {
            if !self.advances(&mut flushing).await {
                return false;
            }
        }
        true
    }

    /// Waits until the flush state has changed since `flushing` last saw it. Returns `false` if the log will make no
    /// more progress.
    async fn advances(&self, flushing: &mut watch::Receiver<Flushing>) -> bool {
        // Use `borrow`, which does not mark the value as seen. Progress made since the caller checked its condition
        // must still wake `changed` below.
        if flushing.borrow().has_failed {
            return false;
        }
        tokio::select! {
            // The wait cannot fail, because `self` owns the sender of the channel.
            _ = flushing.changed() => true,
            () = self.stalls.given_up() => false,
        }
    }
}

/// The high watermark and the last stable offset, in the order in which they rise, each with its channel.
pub(crate) type PublishedEnds = [(Offset, watch::Sender<Offset>); 2];

/// Raises a high watermark to `to`. Never lowers it.
pub(crate) fn raise_high_watermark(published: &watch::Sender<Offset>, to: Offset) {
    published.send_if_modified(|high_watermark| {
        let rises = *high_watermark < to;
        *high_watermark = to.max(*high_watermark);
        // An announcement takes eight locks. A receiver that subscribes after this check reads the new value.
        rises && published.receiver_count() > 0
    });
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tidelog_log::environment::simulated::SimulatedEnvironment;
    use tidelog_log::storage::{Storage, StorageConfig};
    use tidelog_log::{Log, LogConfig};
    use tidelog_proto::ids::{PartitionId, TopicId};

    use super::*;

    /// When 1,000 partitions took over 5 s to roll, the brokers gave up all their leaderships.
    #[tokio::test(start_paused = true)]
    async fn disk_is_not_stalled_while_many_logs_roll() {
        let machine = SimulatedEnvironment::new(1);
        let dir = Path::new("/data");
        let environment = Arc::new(machine.clone());
        let open = |partition| {
            let identity = LogIdentity { topic_id: TopicId::new([1; 16]), partition: PartitionId::new(partition) };
            Log::open(environment.clone(), &identity.dir(dir), identity, LogConfig::default()).expect("a new log")
        };
        let own = open(0);
        let others: Vec<_> = (1..30).map(open).collect();
        let storage = Storage::start(environment.clone(), dir, StorageConfig::default()).expect("it starts");
        let add = |writer| storage.add(writer).expect("the storage runs");
        let others: Vec<_> = others.into_iter().map(|log| add(log.writer)).collect();
        let handle = add(own.writer);
        let log = ReplicaLog::new(handle.identity(), own.reader, handle, Durability::Synced, TailBudget::new(0));
        let stalled_after_rolls = async |rolling: &[LogHandle]| {
            rolling.iter().for_each(|other| other.roll(drop).expect("the queue has room"));
            machine.run_until_idle();
            machine.advance(Duration::from_secs(3));
            tokio::time::advance(Duration::from_secs(3)).await;
            log.stalled_for().map(|stalled| stalled.as_secs())
        };

        log.note_append(1);
        assert_eq!(stalled_after_rolls(&[]).await, Some(3));
        assert_eq!(stalled_after_rolls(&others).await, Some(3));
        assert_eq!(stalled_after_rolls(&others[..1]).await, Some(6), "a single job keeps no log waiting");
    }

    #[test]
    fn slow_flush_outlasts_quick_ones_and_is_then_forgotten() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut slowest = SlowestFlush { took: Duration::ZERO, ended: start };
        slowest.note(at(0), at(30));
        slowest.note(at(30), at(31));
        assert_eq!([31, 149, 150].map(|now| slowest.at(at(now)).as_secs()), [30, 30, 0]);
        slowest.note(at(150), at(152));
        assert_eq!(slowest.at(at(152)).as_secs(), 2);
    }
}
