//! Decides when the append journal switches to its other file, and which segments must be synced before that.
//!
//! A *generation* is one use of one of the two files. It ends when it is large or old. The segments that have records
//! in it are then synced, which is called a *late sync*. The next generation cannot end before these syncs have,
//! because its successor overwrites those records. If the journal fills up meanwhile, group commits sync the segments
//! instead.
//!
//! A late sync delays the appends of its own log, and the large appends in the same group commit. The late syncs are
//! therefore spread over the first half of the next generation.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tidelog_proto::ids::RaftIndex;

use crate::append_journal::{Generation, SegmentRange};
use crate::checkpoint::JournalKey;
use crate::storage::work::LogKey;

/// The most that one of the two files holds.
const FILE_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// On a small disk, a file holds at most this fraction of it.
const DISK_SHARE: u64 = 128;

/// After this time without a small append, all late syncs are due.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// The newest record of a log in a generation.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastRecord {
    pub(super) key: JournalKey,
    pub(super) end_index: RaftIndex,
}

/// The space in the append journal, and the logs that depend on it. A record counts from the time when its group commit
/// is prepared.
pub(super) struct Generations {
    file_bytes_max: u64,
    age_max: Duration,
    current: Generation,
    used_bytes: u64,
    /// When the current generation got its first record.
    begun_at: Option<Duration>,
    /// Whether a write has failed in the current generation. It takes no more records, and ends by its age.
    has_failed: bool,
    /// The logs whose segments may lack records of the current generation.
    live: BTreeMap<LogKey, LastRecord>,
    /// The logs whose segments may lack records of the previous generation.
    draining: BTreeMap<LogKey, LastRecord>,
    /// The logs of `draining` whose late sync has not been prepared.
    late: VecDeque<LogKey>,
    /// The length of `late` when the previous generation ended.
    late_total: usize,
    last_record_at: Duration,
}

impl Generations {
    pub(super) fn new(disk_bytes: u64, age_max: Duration) -> Self {
        Self {
            file_bytes_max: FILE_BYTES_MAX.min(disk_bytes / DISK_SHARE),
            age_max,
            current: Generation::default(),
            used_bytes: 0,
            begun_at: None,
            has_failed: false,
            live: BTreeMap::new(),
            draining: BTreeMap::new(),
            late: VecDeque::new(),
            late_total: 0,
            last_record_at: Duration::ZERO,
        }
    }

    pub(super) fn current(&self) -> Generation {
        self.current
    }

    /// Returns about how many segments have unsynced records.
    pub(super) fn unsynced_logs(&self) -> usize {
        self.live.len().max(self.draining.len())
    }

    /// Returns whether the current generation takes `bytes` more.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        !self.has_failed && self.used_bytes + bytes <= self.file_bytes_max
    }

    /// Takes `bytes` of the current generation for a range. Returns `false` if there is no room.
    pub(super) fn reserve(&mut self, log: LogKey, range: &SegmentRange, bytes: u64, now: Duration) -> bool {
        if !self.has_room(bytes) {
            return false;
        }
        self.used_bytes += bytes;
        self.begun_at.get_or_insert(now);
        self.last_record_at = now;
        self.live.insert(log, LastRecord { key: range.key, end_index: range.end_index });
        true
    }

    pub(super) fn note_failure(&mut self, generation: Generation) {
        self.has_failed |= generation == self.current;
    }

    /// Stops tracking the journal records that a log no longer needs.
    pub(super) fn release(&mut self, log: LogKey, is_needless: impl Fn(LastRecord) -> bool) {
        for logs in [&mut self.live, &mut self.draining] {
            if logs.get(&log).is_some_and(|last| is_needless(*last)) {
                logs.remove(&log);
            }
        }
    }

    /// Ends the current generation if that is due and possible.
    pub(super) fn advance(&mut self, now: Duration) {
        let Some(begun_at) = self.begun_at else { return };
        // The last quarter is the room for the group commit that passes the limit, and for slow late syncs.
        let is_large = self.used_bytes >= self.file_bytes_max / 4 * 3 && !self.has_failed;
        if !self.draining.is_empty() || !is_large && now < begun_at + self.age_max {
            return;
        }

        self.current = self.current.next();
        self.used_bytes = 0;
        self.begun_at = None;
        self.has_failed = false;
        self.draining = std::mem::take(&mut self.live);
        self.late = self.draining.keys().copied().collect();
        self.late_total = self.late.len();
    }

    /// Returns whether a late sync is due.
    pub(super) fn has_late(&self, now: Duration) -> bool {
        if self.late.is_empty() {
            return false;
        }

        let done = (self.late_total - self.late.len()) as f64 / self.late_total as f64;
        let age = self.begun_at.map_or(Duration::ZERO, |begun_at| now.saturating_sub(begun_at));
        let used = age.div_duration_f64(self.age_max).max(self.used_bytes as f64 / self.file_bytes_max as f64);
        // The late syncs keep pace with the generation, and are all due when half of it is used.
        done <= 2.0 * used || now >= self.last_record_at + IDLE_AFTER
    }

    /// Returns the next log whose late sync is due, unless it `is_lent`.
    pub(super) fn take_late(&mut self, now: Duration, is_lent: impl Fn(LogKey) -> bool) -> Option<LogKey> {
        while self.has_late(now) {
            let log = self.late.pop_front_if(|log| !is_lent(*log))?;
            if self.draining.contains_key(&log) {
                return Some(log);
            }
        }
        None
    }

    /// Drops the pending late syncs at shutdown, because closing a log syncs it.
    pub(super) fn stop_late_syncs(&mut self) {
        self.late.clear();
    }
}
