//! Group commit: schedules the writes, selects the logs that are synced together, and collects ready completions.
//!
//! One storage task holds the `GroupCommit` at a time. That task passes in requests and finished syncs, and runs the
//! resulting disk jobs and completion callbacks.
//!
//! A *round* is one group commit: the logs that are synced together. A *turn* is one log's share of the queued
//! requests. A *late sync* syncs a segment whose newest entries are so far durable only in the append journal.

mod generations;
mod lent_logs;
mod parallel;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use self::generations::Generations;
use self::lent_logs::LentLogs;
use super::config::StorageConfig;
use super::owned_log::OwnedLog;
use super::sync_job::{Lane, LogSync, OVERLAPPING_MAX, ReadyJobs, SYNCFS_BYTES_MIN, SmallSync, SyncJob, SyncRound};
use super::work::{Effects, LogKey, ReadyCompletion, Work};
use crate::append_journal::SegmentRange;
use crate::environment::{Environment, map_together};
use crate::identity::LogIdentity;
use crate::segment::write_buffer::WriteBuffer;
use crate::writer::{LogWriter, WriteError};

/// Once a group commit has this many bytes, it is synced as soon as the disk is idle, without waiting for more appends.
const SYNC_BYTES_MIN: u64 = 1024 * 1024;

/// Under constant load, this many group commits run between two checkpoints, because each checkpoint costs two syncs.
const ROUNDS_PER_CHECKPOINT: u32 = 8;

/// While appends wait for syncs, about this many checkpoints are written per checkpoint interval. Each delays a group
/// commit, so with thousands of logs, most appends would wait for one.
const CHECKPOINTS_PER_INTERVAL: u32 = 100;

/// Appends with `Durability::Written` are synced when their log's checkpoint is due. This constant limits how much of
/// their data joins one group commit, in multiples of `write_out_bytes`. A log with a larger backlog is skipped,
/// because it would delay the synced appends in that group commit.
const PIECES_PER_ROUND: u64 = 8;

/// Limits the logs that join a group commit at once although no append waits for them: those with a due checkpoint or a
/// late sync. Each may need a sync of its own, which delays the appends that do wait.
const LOGS_PER_ROUND: usize = 16;

/// If a log has more new bytes than this in a group commit, its segment is synced. Writing those bytes to the journal
/// as well would cost more than that sync.
const SMALL_BYTES_MAX: u64 = 32 * 1024;

/// All logs of a storage thread, and the next group commit.
///
/// A request that must wait for its log's I/O is set aside (parked). No further requests are taken from that log's
/// queue meanwhile, see [`Effects::turns_ended`]. Invariant: while an append waits for a sync, its log is part of the
/// current or the next group commit.
pub(super) struct GroupCommit {
    config: StorageConfig,
    /// A log with more new bytes than this is synced in [`Lane::Segments`], where a `syncfs` may serve it better.
    journal_lane_bytes_max: u64,
    logs: BTreeMap<LogKey, OwnedLog>,
    /// The logs that the next group commit will sync. They stay here until they are moved into a `SyncJob`. No log is
    /// listed twice.
    round: Vec<LogKey>,
    /// Bytes that were written for the next group commit.
    round_bytes: u64,
    /// Bytes written for the sync jobs that are prepared but not started yet.
    ready_bytes: u64,
    /// The value of `written_bytes` when the first log joined the next group commit.
    written_before_round: u64,
    /// Total bytes written to all logs since the storage threads started.
    written_bytes: u64,
    /// Number of disk jobs (group commits, checkpoints and write-outs) that are prepared or in flight.
    jobs: u32,
    /// The logs that have changed since their last checkpoint, each with the time of the first change, oldest first.
    /// `OwnedLog::changed` keeps a log from being listed twice.
    changed: VecDeque<(LogKey, Duration)>,
    /// The logs whose checkpoint is due, oldest first. `OwnedLog::in_checkpoints` keeps a log from being listed twice.
    checkpoints: VecDeque<LogKey>,
    /// The earliest time of the next checkpoint.
    checkpoints_at: Duration,
    rounds_since_checkpoint: u32,
    generations: Generations,
    /// The logs that wait for a write-out, which flushes `write_out_bytes` of unsynced data ahead of the next sync.
    /// Each log is listed at most once, and not at all while its write-out is in flight.
    write_outs: VecDeque<LogKey>,
    /// Requests that had to wait for their log's I/O and can run now.
    unparked: VecDeque<(LogKey, Work)>,
    /// The logs that the housekeeper has at the moment. They are not in `logs`.
    lent: LentLogs,
    /// A write buffer for each writing thread. All logs share them, so that idle logs need no buffer of their own.
    buffers: Vec<WriteBuffer>,
    /// The completion callbacks of finished requests, in the order in which they must run.
    completions: Vec<ReadyCompletion>,
    effects: Effects,
    /// Logs that could not be closed.
    failures: Vec<(LogIdentity, WriteError)>,
}

impl GroupCommit {
    /// `disk_bytes` is the size of the file system. `config` must allow `syncfs` only if it is reliable.
    pub(super) fn new(config: StorageConfig, disk_bytes: u64, processors: usize) -> Self {
        Self {
            generations: Generations::new(disk_bytes, Duration::from_millis(config.checkpoint_interval_ms)),
            journal_lane_bytes_max: config.syncfs_files_min.map_or(SMALL_BYTES_MAX, |_| SYNCFS_BYTES_MIN),
            config,
            logs: BTreeMap::new(),
            round: Vec::new(),
            round_bytes: 0,
            written_before_round: 0,
            ready_bytes: 0,
            written_bytes: 0,
            jobs: 0,
            changed: VecDeque::new(),
            checkpoints: VecDeque::new(),
            checkpoints_at: Duration::ZERO,
            rounds_since_checkpoint: 0,
            write_outs: VecDeque::new(),
            unparked: VecDeque::new(),
            lent: LentLogs::default(),
            buffers: parallel::write_buffers(processors),
            completions: Vec::new(),
            effects: Effects::default(),
            failures: Vec::new(),
        }
    }

    /// Adds a log.
    pub(super) fn add(&mut self, key: LogKey, writer: LogWriter) {
        self.logs.insert(key, OwnedLog::new(writer, self.config.write_out_bytes));
        self.reschedule(key);
    }

    /// Returns the completions that are ready. The caller must run them before it executes more requests of their logs.
    pub(super) fn take_completions(&mut self) -> Vec<ReadyCompletion> {
        std::mem::take(&mut self.completions)
    }

    pub(super) fn has_completions(&self) -> bool {
        !self.completions.is_empty()
    }

    /// Returns what the request queues need to know: which logs are ready for more requests, were poisoned, or were
    /// removed.
    pub(super) fn take_effects(&mut self) -> Effects {
        std::mem::take(&mut self.effects)
    }

    /// Returns the total bytes written to all logs since the storage threads started.
    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Returns whether the next group commit has room for more writes.
    pub(super) fn has_room(&self) -> bool {
        self.ready_bytes + self.round_bytes < self.config.round_bytes_max
    }

    /// Returns work that had to wait for its log's I/O and can run now. It must run before new work from the queues.
    pub(super) fn take_unparked(&mut self) -> Option<(LogKey, Work)> {
        self.unparked.pop_front()
    }

    pub(super) fn has_unparked(&self) -> bool {
        !self.unparked.is_empty()
    }

    /// Executes one log's work. Sets it aside (parks it) if it has to wait for that log's I/O, and leaves it to the
    /// housekeeper if it syncs.
    pub(super) fn execute(&mut self, key: LogKey, work: Work, now: Duration) {
        let held_back_bytes_max = self.held_back_bytes_max();
        let log = self.logs.get_mut(&key).expect("work is given to logs that were added and not closed");
        if !log.can_do(&work, held_back_bytes_max) {
            log.park(work);
            return;
        }
        if log.needs_housekeeping(&work) {
            return self.lend_to_housekeeper(key, work);
        }

        let bytes = work.frame_bytes();
        if let Work::Appends(appends) = work {
            log.append(appends, &mut self.buffers[0], &mut self.completions);
            self.end_turn(key, bytes, now);
        } else {
            let log = self.take_log(key).execute(work, &mut self.buffers[0], &mut self.completions);
            assert!(log.is_none(), "the only other work without a sync abandons the log");
            self.note_removed(key);
        }
    }

    /// Schedules the disk jobs that a log needs after its turn, in which it has written `bytes`.
    fn end_turn(&mut self, key: LogKey, bytes: u64, now: Duration) {
        let Some(log) = self.logs.get_mut(&key) else { return };
        self.written_bytes += bytes;
        self.lent.count_turn();
        if log.wants_sync() {
            log.round_bytes += bytes;
            self.round_bytes += bytes;
        }

        if !log.changed {
            log.changed = true;
            self.changed.push_back((key, now));
        }

        if log.wants_sync() && !log.in_round {
            self.join_round(key);
        } else if log.wants_write_out() && !log.in_write_outs {
            log.in_write_outs = true;
            self.write_outs.push_back(key);
        }

        self.effects.turns_ended.push(key);
        self.reschedule(key);
    }

    /// Adds a log to the next group commit, which must not contain the log yet.
    fn join_round(&mut self, key: LogKey) {
        let Some(log) = self.logs.get_mut(&key) else { return };
        log.in_round = true;
        if self.round.is_empty() {
            self.written_before_round = self.written_bytes;
        }
        self.round.push(key);
    }

    /// Removes a log for work that syncs or abandons it. Its bytes then no longer count towards the next group commit.
    fn take_log(&mut self, key: LogKey) -> OwnedLog {
        let mut log = self.logs.remove(&key).expect("a log has one piece of work at a time");
        self.round_bytes -= std::mem::take(&mut log.round_bytes);
        log
    }

    /// Forgets a log. If its segment lacks entries, the append journal keeps them for the log's next opening.
    fn note_removed(&mut self, key: LogKey) {
        self.generations.release(key, |_| true);
        self.effects.removed.push(key);
    }

    /// Prepares the next disk jobs and puts them in `ready`, where any storage thread may take them at any time:
    ///
    /// 1. a checkpoint, if one is due and either no log needs a sync, or the checkpoint has waited for enough group
    ///    commits
    /// 2. the next group commit of each lane. If the previous one has not started, the logs join it instead. A small group
    ///    commit waits if more can be added (`may_wait`) and the disk has nothing else to do.
    /// 3. a write-out, which fills the time when there is nothing to sync
    pub(super) fn prepare_jobs(&mut self, ready: &mut ReadyJobs, may_wait: bool, now: Duration) {
        // Do not wait for more appends while a write-out is pending: the write-out would take the disk first and delay
        // the sync.
        let may_wait = may_wait && ready.write_out.is_none() && self.write_outs.is_empty();
        self.note_ready(ready);
        self.generations.advance(now);

        let is_checkpoint_first = self.round.is_empty() || self.rounds_since_checkpoint >= ROUNDS_PER_CHECKPOINT;
        if ready.sync.is_none() && is_checkpoint_first {
            self.note_due_checkpoints(now);
            ready.sync = self.begin_checkpoint(now);
        }

        let has_syncs = !self.round.is_empty() || self.generations.has_late(now);
        if has_syncs && (!may_wait || self.is_round_large()) {
            self.prepare_rounds(ready, now);
        }

        self.prepare_write_out(&mut ready.write_out);
    }

    /// Returns whether the group commit is large enough to be synced without waiting for more appends.
    fn is_round_large(&self) -> bool {
        // Appends that need no sync count too. Otherwise a steady stream of them would keep the group commit waiting.
        let written_bytes = self.round_bytes.max(self.written_bytes - self.written_before_round);
        written_bytes >= SYNC_BYTES_MIN || !self.has_room()
    }

    /// Updates `ready_bytes`, because a thread may have taken a prepared job.
    pub(super) fn note_ready(&mut self, ready: &ReadyJobs) {
        self.ready_bytes = ready.bytes();
    }

    /// Returns how many unflushed bytes one log may accumulate: its share of the configured limit.
    fn held_back_bytes_max(&self) -> u64 {
        self.config.held_back_bytes_max / (self.write_outs.len() as u64 + 1)
    }

    /// Prepares a write-out: a job that writes part of one log's unsynced data to the disk, so that its next sync is
    /// short.
    fn prepare_write_out(&mut self, ready: &mut Option<SyncJob>) {
        while ready.is_none()
            && let Some(key) = self.write_outs.pop_front_if(|key| !self.lent.contains(*key))
        {
            let Some(log) = self.logs.get_mut(&key) else { continue };
            if log.may_join(Lane::Segments)
                && let Some(pending) = log.begin_write_out()
            {
                self.jobs += 1;
                *ready = Some(SyncJob::write_out(key, pending, log.is_parked()));
            } else {
                // The log needs no write-out any more, because a finished or running sync covers its data.
                log.in_write_outs = false;
                self.reschedule(key);
            }
        }
    }

    fn checkpoint_interval(&self) -> Duration {
        Duration::from_millis(self.config.checkpoint_interval_ms)
    }

    /// Queues a checkpoint for each log that changed an interval ago, and schedules the sync of its unsynced appends.
    fn note_due_checkpoints(&mut self, now: Duration) {
        let interval = self.checkpoint_interval();
        let bytes_max = PIECES_PER_ROUND.saturating_mul(self.config.write_out_bytes);
        let mut room_bytes = bytes_max;
        let logs_max = self.round.len() + LOGS_PER_ROUND;
        while room_bytes > 0
            && self.round.len() < logs_max
            && let Some((key, _)) =
                self.changed.pop_front_if(|(key, since)| *since + interval <= now && !self.lent.contains(*key))
        {
            let Some(log) = self.logs.get_mut(&key) else { continue };
            if !std::mem::replace(&mut log.in_checkpoints, true) {
                self.checkpoints.push_back(key);
            }

            log.changed = log.has_uncovered_entries();
            if log.changed {
                // The log has unsynced appends, but none of them asked for a sync, so add it to a group commit here.
                // This checkpoint records only what is durable already; the next one, an interval later, covers the
                // rest.
                //
                // A log with a large backlog is not added. Its data is written out in pieces, and synced once the
                // backlog is small or the segment rolls.
                let bytes = log.unflushed_bytes();
                if bytes <= bytes_max {
                    room_bytes = room_bytes.saturating_sub(bytes);
                    self.join_round(key);
                }
                self.changed.push_back((key, now));
            }
        }
    }

    /// Starts a checkpoint for the log that has waited longest for one, unless checkpoints are pausing.
    fn begin_checkpoint(&mut self, now: Duration) -> Option<SyncJob> {
        while now >= self.checkpoints_at
            && let Some(key) = self.checkpoints.pop_front_if(|key| !self.lent.contains(*key))
        {
            let Some(log) = self.logs.get_mut(&key) else { continue };
            log.in_checkpoints = false;
            if let Some(pending) = log.begin_checkpoint() {
                self.jobs += 1;
                self.rounds_since_checkpoint = 0;
                return Some(SyncJob::Checkpoint { key, pending, outcome: Ok(()) });
            }
        }
        None
    }

    /// Applies the outcome of a finished disk job. The jobs of a lane must be passed in the order in which they ran.
    pub(super) fn finish_job(&mut self, job: SyncJob, now: Duration) {
        self.jobs -= 1;
        match job {
            SyncJob::Round(round) => self.finish_round(round, now),
            SyncJob::Checkpoint { key, pending, outcome } => {
                let log = self.logs.get_mut(&key).expect("a log is not closed during its checkpoint");
                let is_done = log.finish_checkpoint(&pending, outcome, &mut self.completions);
                if !is_done && !log.changed {
                    log.changed = true;
                    self.changed.push_back((key, now));
                }
                self.reschedule(key);
            }
            SyncJob::WriteOut { key, outcome, .. } => {
                let log = self.logs.get_mut(&key).expect("a log is not closed during its write-out");
                log.finish_write_out(outcome, &mut self.completions);
                log.in_write_outs = log.wants_write_out();
                match (log.in_write_outs, log.is_parked()) {
                    (true, true) => self.write_outs.push_front(key),
                    (true, false) => self.write_outs.push_back(key),
                    (false, _) => {}
                }
                self.reschedule(key);
            }
        }
    }

    /// Reacts to a change in a log's state. If the log is poisoned, reports that to the request queues. If a request
    /// or sync was waiting for the log's I/O, schedules it.
    fn reschedule(&mut self, key: LogKey) {
        let held_back_bytes_max = self.held_back_bytes_max();
        let Some(log) = self.logs.get_mut(&key) else { return };
        self.generations.release(key, |last| log.is_independent_of(last.key, last.end_index));
        if log.is_poisoned() {
            self.effects.poisoned.push(key);
        }
        if let Some(work) = log.unpark(held_back_bytes_max) {
            self.unparked.push_back((key, work));
        }
        if std::mem::take(&mut log.is_deferred) {
            self.join_round(key);
        }
    }

    // Shutdown.

    /// Drops the pending checkpoints and late syncs at shutdown. Closing a log does both.
    pub(super) fn stop_checkpoints(&mut self) {
        self.changed.clear();
        self.checkpoints.clear();
        self.generations.stop_late_syncs();
    }

    /// Returns whether nothing is in flight and nothing is left to do.
    pub(super) fn is_idle(&self) -> bool {
        self.jobs == 0 && self.round.is_empty() && self.unparked.is_empty() && self.lent.is_empty()
    }

    /// Closes some of the remaining logs. Returns `false` if none is left. No disk job may be in flight.
    pub(super) fn close_next(&mut self, environment: &dyn Environment) -> bool {
        let logs = std::iter::from_fn(|| self.logs.pop_first()).take(OVERLAPPING_MAX).collect();
        let closed = map_together(environment, logs, |(_, log)| (log.identity(), log.close()));
        let has_closed = !closed.is_empty();
        self.failures.extend(closed.into_iter().filter_map(|(identity, outcome)| Some((identity, outcome.err()?))));
        has_closed
    }

    /// Returns the logs that could not be closed.
    pub(super) fn take_failures(&mut self) -> Vec<(LogIdentity, WriteError)> {
        std::mem::take(&mut self.failures)
    }
}

// Fills the group commits of both lanes with the syncs of logs, and applies their outcomes.
impl GroupCommit {
    /// Moves the logs of the next group commit into the jobs of their lanes.
    fn prepare_rounds(&mut self, ready: &mut ReadyJobs, now: Duration) {
        if ready.sync.is_none() {
            self.join_late_syncs(now);
        }
        let mut keys = std::mem::take(&mut self.round);
        keys.retain(|key| !self.prepare_sync(*key, ready, now));
        self.round = keys;
        self.note_ready(ready);
    }

    /// Adds the next late syncs to the next group commit.
    fn join_late_syncs(&mut self, now: Duration) {
        let mut joined = 0;
        while joined < LOGS_PER_ROUND
            && let Some(key) = self.generations.take_late(now, |key| self.lent.contains(key))
        {
            // A poisoned log keeps its records until it is closed.
            let Some(log) = self.logs.get_mut(&key).filter(|log| !log.is_poisoned()) else { continue };
            log.is_late = true;
            if !log.in_round {
                self.join_round(key);
            }
            joined += 1;
        }
    }

    /// Adds a log's sync to the next job of its lane, or defers it until the log is free. Returns `false` if the log
    /// must stay listed, because a checkpoint is the next job of that lane.
    fn prepare_sync(&mut self, key: LogKey, ready: &mut ReadyJobs, now: Duration) -> bool {
        let Some(log) = self.logs.get_mut(&key) else {
            self.lent.note_missed_round(key);
            return true;
        };

        let fits_journal = |bytes| bytes <= self.journal_lane_bytes_max && self.generations.has_room(bytes);
        let lane = if log.journal_bytes().is_some_and(fits_journal) { Lane::Journal } else { Lane::Segments };
        if !log.may_join(lane) {
            log.is_deferred = true;
            return true;
        }
        let place = ready.place(lane);
        if matches!(place, Some(SyncJob::Checkpoint { .. })) {
            return false;
        }

        let bytes = std::mem::take(&mut log.round_bytes);
        self.round_bytes -= bytes;
        let Some((pending, range)) = log.begin_sync() else { return true };
        let is_new = place.is_none();
        let SyncJob::Round(round) = place.get_or_insert_with(|| SyncJob::Round(SyncRound::new(lane))) else {
            unreachable!("write-outs have a place of their own");
        };
        round.bytes += bytes;
        round.generation = self.generations.current();

        let added_bytes = range.as_ref().map_or(0, SegmentRange::record_bytes);
        // The log may be in this job already. If its segment is to be synced, that stays so. If its frames are to be
        // journaled, the new frames extend that range.
        let range = if round.waiting.contains_key(&key) {
            None
        } else if let Some(earlier) = round.small.remove(&key) {
            range.map(|range| SegmentRange { start: earlier.range.start, ..range })
        } else {
            log.join(lane);
            range
        };
        let range = range.filter(|range| range.frames_bytes() <= SMALL_BYTES_MAX);
        match range {
            Some(range) if self.generations.reserve(key, &range, added_bytes, now) => {
                round.small.insert(key, SmallSync { pending, range });
            }
            _ => {
                round.waiting.insert(key, pending);
            }
        }

        round.unsynced_logs = self.generations.unsynced_logs();
        if is_new {
            self.count_round(now);
        }
        true
    }

    /// Counts a new group commit. The first one after a checkpoint starts the pause until the next checkpoint.
    fn count_round(&mut self, now: Duration) {
        self.jobs += 1;
        if self.rounds_since_checkpoint == 0 {
            self.checkpoints_at = now + self.checkpoint_interval() / CHECKPOINTS_PER_INTERVAL;
        }
        self.rounds_since_checkpoint = self.rounds_since_checkpoint.saturating_add(1);
    }

    /// Applies the outcome of a group commit to each of its logs.
    fn finish_round(&mut self, round: SyncRound, now: Duration) {
        if round.has_journal_failed {
            self.generations.note_failure(round.generation);
        }

        for (key, pending) in round.journaled {
            let log = self.logs.get_mut(&key).expect("a log is not closed during its sync");
            log.leave(round.lane);
            log.finish_journaled(&pending, &mut self.completions);
            self.reschedule(key);
        }

        for LogSync { key, pending, outcome } in round.done {
            let log = self.logs.get_mut(&key).expect("a log is not closed during its sync");
            // This sync advances the durable end past entries that only the journal had. No checkpoint covers those
            // entries yet, so the log needs another one.
            if log.has_journaled_entries() && !std::mem::replace(&mut log.changed, true) {
                self.changed.push_back((key, now));
            }
            log.leave(round.lane);
            log.finish_sync(&pending, outcome, &mut self.completions);
            self.reschedule(key);
        }

        if round.has_filesystem_failed {
            self.poison_all();
        }
    }

    /// Poisons every log: a `syncfs` failure may affect any file or directory, and is reported only once.
    fn poison_all(&mut self) {
        self.lent.poison_all();
        let keys: Vec<LogKey> = self.logs.keys().copied().collect();
        for key in keys {
            if let Some(log) = self.logs.get_mut(&key) {
                log.poison(&mut self.completions);
            }
            self.reschedule(key);
        }
    }
}
