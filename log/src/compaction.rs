//! Compaction: keeps the last record of every key.
//!
//! A round reads the keys of the dirty segments into a [`KeyTable`] of fixed size ([`CompactionPlan::run`]), writes the
//! remaining records of all older segments to new files ([`rewrite`]), and installs each rewritten segment with one
//! durable manifest ([`LogWriter::install_compaction`]). Reads and appends continue meanwhile. A [`CompactionRound`]
//! returns each rewritten segment before it writes the next, so that a round needs room for only one.
//!
//! A round keeps:
//! - the last record of each key below the offset that the round covers, and every record from there on
//! - tombstones until `delete_retention_ms` after the first compaction of their whole segment, so that a reader that
//!   saw the old value has this time to read the tombstone.
//! - records without a key, control batches, and the frames of memberships and commands
//! - the base and last offset, producer, sequences and times of each batch; the last frame of a segment, if necessary
//!   without records, so that the log end offset is never lost
//!
//! A round ends at the last stable offset. It removes aborted batches, whose records supersede no others.

#[cfg(test)]
mod compaction_tests;
mod error;
pub(crate) mod install;
mod key_table;
pub(crate) mod manifest;
pub(crate) mod rewrite;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use tidelog_proto::batch::{BatchHeader, DecodeLimits};
use tidelog_proto::ids::Offset;

pub use error::CompactionError;
pub use rewrite::CompactionStats;

use crate::config::LogConfig;
use crate::segment::Segment;
use crate::segment::builder::remove_all_waiting;
use crate::writer::LogWriter;
use crate::writer::turn::CompactionTurn;
use key_table::KeyTable;
use rewrite::{Output, Rewrite};

/// A planned round of compaction. It can run on any thread while the log is read and written.
#[derive(Debug)]
pub struct CompactionPlan {
    /// The sealed segments that Raft no longer reads (below `raft_start`), oldest first.
    segments: Vec<Arc<Segment>>,
    /// First dirty offset: all records below it have been compacted.
    compacted_to: Offset,
    config: LogConfig,
    decode_limits: DecodeLimits,
    now_ms: i64,
    turn: CompactionTurn,
    aborted: Aborted,
    /// The round fails instead of leaving the disk less free space than this.
    free_bytes_min: u64,
}

/// A round of compaction that has read the keys, and rewrites the segments part by part.
#[derive(Debug)]
pub struct CompactionRound {
    /// Has no segments, so that those which were replaced free their space at once.
    plan: CompactionPlan,
    /// The segments that are still to be rewritten, oldest first.
    waiting: VecDeque<Arc<Segment>>,
    table: KeyTable,
    covered_to: Offset,
    /// Why a segment was left as it is. The round goes on, because later segments may shrink enough to free the disk.
    skipped: Option<CompactionError>,
}

/// Recognizes the batches of aborted transactions.
struct Aborted(Box<dyn Fn(&BatchHeader<'_>) -> bool + Send + Sync>);

impl fmt::Debug for Aborted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Aborted")
    }
}

/// The segments that a round, or a part of it, has rewritten. They are durable but not installed yet.
#[derive(Debug)]
pub struct Compaction {
    outputs: Vec<Output>,
    /// The first uncompacted offset once the rewritten segments are installed.
    compacted_to: Offset,
    stats: CompactionStats,
    turn: CompactionTurn,
}

impl Compaction {
    /// Returns the statistics of the round.
    #[must_use]
    pub fn stats(&self) -> CompactionStats {
        self.stats
    }
}

impl LogWriter {
    /// Plans a round of compaction if one is due.
    ///
    /// A segment is eligible if it is sealed, committed and below the Raft start index, and if its last entry is older
    /// than `min_compaction_lag_ms`.
    ///
    /// A round is due when the uncompacted share of the eligible bytes reaches `min_cleanable_dirty_ratio`, or when an
    /// uncompacted record is `segment_ms` or `max_compaction_lag_ms` old. Only one round can exist at a time: no new
    /// round is planned until the previous one is installed or dropped. The caller must check the clean-up policy.
    #[must_use]
    pub fn plan_compaction(&mut self, now_ms: i64, decode_limits: DecodeLimits) -> Option<CompactionPlan> {
        self.plan_compaction_below(Offset::MAX, now_ms, decode_limits)
    }

    /// Plans like [`LogWriter::plan_compaction`], for the segments below the last stable offset.
    #[must_use]
    pub fn plan_compaction_below(
        &mut self,
        last_stable_offset: Offset,
        now_ms: i64,
        decode_limits: DecodeLimits,
    ) -> Option<CompactionPlan> {
        self.plan_compaction_by(self.config().clone(), last_stable_offset, now_ms, decode_limits)
    }

    /// Plans like [`LogWriter::plan_compaction_below`], by `config` instead of the log's own.
    #[must_use]
    pub fn plan_compaction_by(
        &mut self,
        config: LogConfig,
        last_stable_offset: Offset,
        now_ms: i64,
        decode_limits: DecodeLimits,
    ) -> Option<CompactionPlan> {
        let turn = self.compaction_turns.start()?;
        let lag_ms = i64::try_from(config.min_compaction_lag_ms).unwrap_or(i64::MAX);
        let mut segments = self.segments_below_start(now_ms, lag_ms);
        segments.retain(|segment| segment.summary.is_some_and(|summary| summary.end_offset <= last_stable_offset));
        let compacted_to = self.compacted_to();
        let is_dirty =
            |segment: &&Arc<Segment>| segment.summary.is_some_and(|summary| summary.end_offset > compacted_to);
        let bytes = |segment: &Arc<Segment>| segment.summary.map_or(0, |summary| summary.log_bytes);
        let dirty_bytes: u64 = segments.iter().filter(is_dirty).map(bytes).sum();
        let dirty_since_ms =
            segments.iter().find(is_dirty).and_then(|dirty| dirty.summary).map(|summary| summary.first_append_time_ms);
        let all_bytes: u64 = segments.iter().map(bytes).sum();
        #[expect(clippy::cast_precision_loss, reason = "a ratio of byte counts needs no more than 53 bits")]
        let dirty_ratio = dirty_bytes as f64 / all_bytes.max(1) as f64;
        let is_late = dirty_since_ms.is_some_and(|since_ms| is_late(since_ms, now_ms, all_bytes, &config));
        let is_due = dirty_bytes > 0 && (dirty_ratio >= config.min_cleanable_dirty_ratio || is_late);
        let aborted = Aborted(Box::new(|_| false));
        is_due.then_some(CompactionPlan {
            segments,
            compacted_to,
            config,
            decode_limits,
            now_ms,
            turn,
            aborted,
            free_bytes_min: 0,
        })
    }
}

/// Limits the cost of compaction rounds that are triggered by the age of records rather than by the dirty ratio. A
/// large log waits longer between such rounds, so that they rewrite at most this many bytes per second on average.
/// `max_compaction_lag_ms` takes precedence.
const LATE_BYTES_PER_SECOND: u64 = 8 * 1024 * 1024;

/// Returns whether uncompacted records are so old that a round is due, however few they are.
fn is_late(since_ms: i64, now_ms: i64, all_bytes: u64, config: &LogConfig) -> bool {
    // A time in the future comes from a clock that was ahead. The real age is unknown, so the records count as overdue.
    let age_ms = if since_ms > now_ms { u64::MAX } else { now_ms.abs_diff(since_ms) };
    let affordable_ms = config.segment_ms.max(all_bytes.saturating_mul(1000) / LATE_BYTES_PER_SECOND);
    age_ms >= affordable_ms.min(config.max_compaction_lag_ms.unwrap_or(u64::MAX))
}

impl CompactionPlan {
    /// Makes the round remove the batches that `is_aborted` selects. All others count as committed.
    #[must_use]
    pub fn without(self, is_aborted: impl Fn(&BatchHeader<'_>) -> bool + Send + Sync + 'static) -> Self {
        Self { aborted: Aborted(Box::new(is_aborted)), ..self }
    }

    /// Makes the round fail before the disk has less free space than this, so that the broker can still work.
    #[must_use]
    pub fn leaving_free(self, free_bytes_min: u64) -> Self {
        Self { free_bytes_min, ..self }
    }

    /// Reads the keys of the dirty segments. Needs the same memory as [`CompactionPlan::run`].
    ///
    /// # Errors
    /// Damage, or an unreadable batch.
    pub fn start(mut self) -> Result<CompactionRound, CompactionError> {
        let end_offset = self.segments.iter().rev().find_map(|segment| Some(segment.summary?.end_offset));
        let dirty_records = end_offset.and_then(|end| end.distance_from(self.compacted_to)).unwrap_or(0);
        let environment = self.segments[0].context.environment.as_ref();
        let mut table = KeyTable::new(environment, dirty_records, self.config.compaction_buffer_bytes);
        let covered_to = self.read_keys(&mut table)?;
        let mut waiting = VecDeque::from(std::mem::take(&mut self.segments));
        waiting.retain(|segment| segment.base_offset() < covered_to);
        Ok(CompactionRound { plan: self, waiting, table, covered_to, skipped: None })
    }

    /// Runs a whole round, which needs room for all rewritten segments.
    ///
    /// Reads the segments and writes the remaining records to new files. Needs memory for one decompressed batch, plus
    /// up to `compaction_buffer_bytes` for the key table. The table grows beyond that only if the keys of a single batch
    /// do not fit.
    ///
    /// # Errors
    /// Damage, an unreadable batch, or a file that could not be written. The log is unchanged. The new files are
    /// removed now or when the log is opened again.
    pub fn run(self) -> Result<Compaction, CompactionError> {
        let mut round = self.start()?;
        let count = round.waiting.len();
        round.rewrite(count)
    }

    /// Reads the dirty segments and stores each key's last offset in `table`, until the table is full. Returns the
    /// first offset that was not covered.
    fn read_keys(&self, table: &mut KeyTable) -> Result<Offset, CompactionError> {
        let mut covered_to = self.compacted_to;
        let counts = |header: &BatchHeader<'_>| !header.is_control() && !self.aborted.0(header);
        for segment in &self.segments {
            let Some(summary) = segment.summary.filter(|summary| summary.end_offset > self.compacted_to) else {
                continue;
            };
            let mut cursor = rewrite::cursor(segment);
            while let Some(meta) = cursor.seek(|frame| frame.next_offset <= covered_to)? {
                let (position_bytes, _) = cursor.position();
                let frame = cursor.take(&meta)?;
                let Some(batch) = frame.batch().filter(|batch| counts(&batch.header())) else { continue };
                let unreadable =
                    |error| CompactionError::Batch { position_bytes, base_offset: meta.base_offset, error };
                // `batch.records` checks the record count against the size of the batch. Call it first, so that a wrong
                // count cannot make `make_room` allocate a huge table.
                let records = batch.records(self.decode_limits).map_err(unreadable)?;
                if !table.make_room(batch.header().record_count()) {
                    return Ok(covered_to);
                }
                for record in records {
                    let record = record.map_err(unreadable)?;
                    if let Some(key) = &record.key {
                        table.note(key, record.offset);
                    }
                }
                covered_to = meta.next_offset;
            }
            covered_to = covered_to.max(summary.end_offset);
        }
        Ok(covered_to)
    }
}

impl CompactionRound {
    /// Rewrites the next segments into one; `None` if the round is complete. Install each part with
    /// [`LogWriter::install_compaction_part`] before the next, and give the round up if that returns `false`.
    ///
    /// # Errors
    /// See [`CompactionPlan::run`]. The parts that are installed stay. A lack of space is reported after the last part.
    pub fn next_part(&mut self) -> Result<Option<Compaction>, CompactionError> {
        while !self.waiting.is_empty() {
            match self.rewrite(1) {
                Err(CompactionError::Io { path, error }) if error.kind() == std::io::ErrorKind::StorageFull => {
                    self.waiting.pop_front();
                    self.skipped = Some(CompactionError::Io { path, error });
                }
                part => return part.map(Some),
            }
        }
        self.skipped.take().map_or(Ok(None), Err)
    }

    /// Writes up to `count` segments.
    fn rewrite(&mut self, count: usize) -> Result<Compaction, CompactionError> {
        let segments = self.waiting.make_contiguous();
        let mut rewrite = Rewrite::new(&self.plan, &self.table, self.covered_to);
        if self.skipped.is_some() {
            rewrite.keep_tombstones();
        }
        let mut done = 0;
        for _ in 0..count {
            if done == segments.len() {
                break;
            }
            done += rewrite.next_group(&segments[done..]).inspect_err(|_| {
                remove_all_waiting(&segments[0].context, segments[..=done].iter().map(|segment| segment.name));
            })?;
        }
        let (outputs, stats) = rewrite.finish();
        self.waiting.drain(..done);
        let is_complete = self.waiting.is_empty() && self.skipped.is_none();
        let compacted_to = if is_complete { self.covered_to } else { self.plan.compacted_to };
        Ok(Compaction { outputs, compacted_to, stats, turn: self.plan.turn.clone() })
    }
}
