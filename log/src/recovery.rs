//! Opening a log. A sealed segment is not read if its index header holds a valid summary. Other segments are read and
//! checked completely.

mod active_segment;
mod error;
mod interrupted_install;
mod salvage;

use std::io;
use std::path::Path;
use std::sync::Arc;

use tidelog_proto::ids::RaftIndex;
use tidelog_proto::segment_header::SEGMENT_HEADER_BYTES;

pub use error::OpenError;
pub use salvage::Salvage;

use self::interrupted_install::finish_install;
use crate::append_journal::{AppendJournal, complete_log_in};
use crate::checkpoint::{CHECKPOINT_FILE, Checkpoint};
use crate::compaction::install::is_our_file;
use crate::config::LogConfig;
use crate::continuity::{Density, FrameChain};
use crate::damage::{Damage, Fault};
use crate::environment::{Environment, OpenMode, remove_if_there};
use crate::identity::{
    LOG_ENDING, LogIdentity, OFFSET_INDEX_ENDING, SEGMENT_ENDINGS, SegmentName, TEMPORARY_ENDING, TIME_INDEX_ENDING,
};
use crate::index::header::SegmentSummary;
use crate::reader::LogReader;
use crate::segment::committed_end::CommittedEnd;
use crate::segment::scan::{create_file, keep_indexes, scan_sealed};
use crate::segment::takeover::Takeover;
use crate::segment::{Segment, SegmentContext, SegmentIndexes, remove_files};
use crate::writer::{JournalUse, LogWriter};

/// One partition's log on a local disk.
#[derive(Debug)]
pub struct Log {
    /// The only writer.
    pub writer: LogWriter,
    /// A reader, which can be cloned.
    pub reader: LogReader,
    /// What recovery found and repaired while opening the log.
    pub report: OpenReport,
}

/// What recovery found and repaired while opening a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenReport {
    /// The log was shut down cleanly, so nothing had to be read.
    pub clean: bool,
    /// The torn tail that was truncated, if any: an unfinished write that was never acknowledged.
    pub torn_tail: Option<Damage>,
    /// Segments whose indexes were rebuilt from their frames.
    pub rebuilt_indexes: Vec<SegmentName>,
    /// Unknown files in the directory. They are left alone.
    pub unknown_files: Vec<String>,
}

impl Log {
    /// Opens the log in `dir`, or creates one that starts at offset 0 and Raft index 0.
    ///
    /// Recovers every durable entry, also from the append journal of its data directory. An entry that was not durable
    /// is recovered either completely or not at all. The directory must be locked for this process, see
    /// [`DataDir`](crate::data_dir::DataDir).
    ///
    /// # Errors
    /// A configuration value out of bounds, damage below the durable end, or an I/O error. No record is truncated,
    /// deleted or overwritten in these cases. Recovery may, however, have rebuilt indexes, or installed a compaction
    /// whose manifest was durable.
    pub fn open(
        environment: Arc<dyn Environment>,
        dir: &Path,
        identity: LogIdentity,
        config: LogConfig,
    ) -> Result<Self, OpenError> {
        let start = SegmentName::FIRST;
        Self::open_at(environment, dir, identity, config, start)
    }

    /// Like [`Log::open`], but if the log has to be created, it starts at `start`, for example after a snapshot.
    ///
    /// # Errors
    /// See [`Log::open`].
    pub fn open_at(
        environment: Arc<dyn Environment>,
        dir: &Path,
        identity: LogIdentity,
        config: LogConfig,
        start: SegmentName,
    ) -> Result<Self, OpenError> {
        Self::open_with(environment, dir, identity, config, start, None, OnDamage::Refuse)
    }

    /// Like [`Log::open`], for a log in the data directory of `journal` whose small appends may use it. Add the writer
    /// to the [`Storage`](crate::storage::Storage) of that journal, and open the log only this way while it runs.
    ///
    /// # Errors
    /// See [`Log::open`].
    pub fn open_journaled(
        journal: &AppendJournal,
        identity: LogIdentity,
        config: LogConfig,
    ) -> Result<Self, OpenError> {
        let dir = identity.dir(journal.data_dir());
        journal.complete(identity).map_err(|error| OpenError::Io { path: dir.clone(), error })?;
        let environment = Arc::clone(journal.environment());
        Self::open_with(
            environment,
            &dir,
            identity,
            config,
            SegmentName::FIRST,
            Some(journal.clone()),
            OnDamage::Refuse,
        )
    }

    /// Seals the last segment of a log that [`Log::open_journaled`] has refused for damage in it. The log then opens, and
    /// only reads of the damaged frames fail. This is for a log of which no other copy exists.
    ///
    /// # Errors
    /// See [`Log::open`]. Damage that no intact frame follows is still refused, because it hides the end of the log.
    pub fn seal_damaged(journal: &AppendJournal, identity: LogIdentity, config: LogConfig) -> Result<(), OpenError> {
        let dir = identity.dir(journal.data_dir());
        let environment = Arc::clone(journal.environment());
        let journal = Some(journal.clone());
        let mut log =
            Self::open_with(environment, &dir, identity, config, SegmentName::FIRST, journal, OnDamage::Pass)?;
        log.writer.roll().map_err(OpenError::Write)?;
        log.writer.close().map_err(OpenError::Write)
    }

    fn open_with(
        environment: Arc<dyn Environment>,
        dir: &Path,
        identity: LogIdentity,
        config: LogConfig,
        start: SegmentName,
        journal: Option<AppendJournal>,
        on_damage: OnDamage,
    ) -> Result<Self, OpenError> {
        config.validate().map_err(OpenError::Config)?;
        let context = Arc::new(SegmentContext {
            environment,
            dir: dir.to_owned(),
            identity,
            seed: identity.seed(),
            index_interval_bytes: config.index_interval_bytes,
        });
        let mut opening = Opening { context, on_damage, report: OpenReport::default(), files: Vec::new() };
        let mut writer = opening.open(config, start, JournalUse::new(journal))?;
        writer.delete_before_start().map_err(OpenError::Write)?;
        Ok(Self { reader: writer.reader(), writer, report: opening.report })
    }
}

/// What recovery does about damage to durable bytes of the last segment.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnDamage {
    Refuse,
    Pass,
}

/// A log that is being opened.
struct Opening {
    context: Arc<SegmentContext>,
    on_damage: OnDamage,
    report: OpenReport,
    /// The names of the files that were in the directory before recovery. Files left behind by interrupted operations
    /// are deleted only after the log has passed all checks.
    files: Vec<String>,
}

impl Opening {
    fn open(
        &mut self,
        config: LogConfig,
        start: SegmentName,
        mut journal_use: JournalUse,
    ) -> Result<LogWriter, OpenError> {
        let environment = self.context.environment.as_ref();
        environment.create_dir_all(&self.context.dir).map_err(|error| self.io_error(error))?;
        let (checkpoint, key) = Checkpoint::read(environment, &self.context.dir, self.context.identity)?.unzip();
        journal_use.key = key.flatten();
        journal_use.is_inherited = journal_use.key.is_some();
        if journal_use.is_inherited && journal_use.journal.is_none() {
            complete_log_in(environment, &self.context.dir, self.context.identity)
                .map_err(|error| self.io_error(error))?;
        }
        // If the checkpoint is missing, an existing log will be refused. Leave an interrupted compaction untouched in
        // that case.
        if checkpoint.is_some() {
            finish_install(&self.context)?;
        }
        let mut names = self.list_segments()?;
        let checkpoint = match checkpoint {
            Some(checkpoint) if checkpoint.starts_anew => {
                Some(self.finish_reset(checkpoint, &mut names).map_err(|error| self.io_error(error))?)
            }
            checkpoint => checkpoint,
        };
        let (checkpoint, mut names) = self.or_create(checkpoint, names, start, &mut journal_use)?;
        let deleted: Vec<_> = names.drain(..deleted_count(&names, &checkpoint)).collect();
        self.check_start(&checkpoint, names[0])?;
        let mut segments = Vec::with_capacity(names.len());
        let mut previous = FrameChain::starting_at(names[0].base_offset, names[0].base_index);
        for pair in names.windows(2) {
            let summary = self.sealed_summary(&checkpoint, pair[0], pair[1])?;
            previous = summary.end();
            segments.push(Segment::sealed(&self.context, pair[0], summary));
        }
        let last = names[names.len() - 1];
        let active = match self.open_clean(&checkpoint, last)? {
            Some(active) => active,
            None => self.recover(&checkpoint, last, previous)?,
        };
        self.remove_deleted(&deleted)?;
        self.remove_left_over(&names)?;
        segments.push(active.for_readers(&self.context, last, &config));
        // Until the caller calls `advance_committed`, only entries below the Raft start index are known to be
        // committed.
        let before_start = names.iter().rev().find(|name| name.base_index <= checkpoint.raft_start);
        let committed = CommittedEnd {
            index: checkpoint.raft_start,
            segment_base_index: before_start.unwrap_or(&names[0]).base_index,
            position_bytes: SEGMENT_HEADER_BYTES as u64,
        };
        Ok(LogWriter::new(Arc::clone(&self.context), config, segments, active, checkpoint, committed, journal_use))
    }

    /// Lists the segments, sorted.
    fn list_segments(&mut self) -> Result<Vec<SegmentName>, OpenError> {
        let environment = self.context.environment.as_ref();
        self.files = environment.list_files(&self.context.dir).map_err(|error| self.io_error(error))?;
        let names = SegmentName::list(&self.files);
        let is_known = |file: &&String| {
            file.ends_with(&format!(".{TEMPORARY_ENDING}"))
                || SegmentName::parse_file(file).is_some_and(|(_, ending)| SEGMENT_ENDINGS.contains(&ending))
                || is_our_file(file)
                || *file == CHECKPOINT_FILE
        };
        self.report.unknown_files = self.files.iter().filter(|file| !is_known(file)).cloned().collect();
        Ok(names)
    }

    /// Removes files left behind by interrupted operations: temporary files, and index files whose segment is not in
    /// `names`. `names` includes the segments created during recovery, because their index files may have the same
    /// names as leftovers and must be kept.
    fn remove_left_over(&self, names: &[SegmentName]) -> Result<(), OpenError> {
        let is_left_over = |file: &&String| {
            file.ends_with(&format!(".{TEMPORARY_ENDING}"))
                || indexed_segment(file).is_some_and(|segment| !names.contains(&segment))
        };
        let environment = self.context.environment.as_ref();
        // Some of the files may have been replaced or renamed since.
        let mut paths = self.files.iter().filter(is_left_over).map(|file| self.context.dir.join(file));
        paths.try_for_each(|path| remove_if_there(environment, &path)).map_err(|error| self.io_error(error))
    }

    /// Removes segments that lie below the log start.
    fn remove_deleted(&self, deleted: &[SegmentName]) -> Result<(), OpenError> {
        let remove = |name: &SegmentName| remove_files(self.context.environment.as_ref(), &self.context.dir, *name);
        deleted.iter().try_for_each(remove).map_err(|error| self.io_error(error))
    }

    /// Finishes a reset of the log that a crash interrupted.
    fn finish_reset(&self, checkpoint: Checkpoint, names: &mut Vec<SegmentName>) -> io::Result<Checkpoint> {
        let environment = self.context.environment.as_ref();
        let dir = &self.context.dir;
        let takeover = Takeover::read(&self.context)?;
        let takeover = takeover.filter(|takeover| takeover.start.base_index == checkpoint.raft_start);
        let (start, before) = match &takeover {
            Some(takeover) => (takeover.start, takeover.segments.as_slice()),
            None => (checkpoint.start(), [].as_slice()),
        };
        let is_kept = |name: &SegmentName| *name == start || before.contains(name);
        names.iter().filter(|name| !is_kept(name)).try_for_each(|name| remove_files(environment, dir, *name))?;
        environment.sync_dir(dir)?;
        if let Some(takeover) = &takeover {
            takeover.apply(&self.context)?;
        }
        if !names.contains(&start) {
            create_file(&self.context, start)?;
        }
        *names = before.iter().copied().chain([start]).collect();
        let done = Checkpoint { starts_anew: false, ..checkpoint };
        done.write(environment, dir, None)?;
        if takeover.is_some() {
            Takeover::done(&self.context)?;
        }
        Ok(done)
    }

    /// Creates a new log: first its checkpoint, durably, then its first segment.
    fn or_create(
        &self,
        checkpoint: Option<Checkpoint>,
        names: Vec<SegmentName>,
        start: SegmentName,
        journal_use: &mut JournalUse,
    ) -> Result<(Checkpoint, Vec<SegmentName>), OpenError> {
        let environment = self.context.environment.as_ref();
        if !names.is_empty() {
            let missing = || OpenError::CheckpointMissing { dir: self.context.dir.clone() };
            return Ok((checkpoint.ok_or_else(missing)?, names));
        }
        let checkpoint = match checkpoint {
            Some(found) => {
                let start = found.start();
                if found != Checkpoint::new(self.context.identity, start) {
                    let fault = Fault::EndsEarly { durable: RaftIndex::new(found.durable_end.get().saturating_sub(1)) };
                    let start = FrameChain::starting_at(start.base_offset, start.base_index);
                    return Err(OpenError::Damaged(Damage::at(self.context.dir.clone(), 0, &start, fault)));
                }
                found
            }
            None => {
                let new = Checkpoint::new(self.context.identity, start);
                journal_use.key = journal_use.new_key();
                new.write(environment, &self.context.dir, journal_use.key).map_err(|error| self.io_error(error))?;
                new
            }
        };
        let name = checkpoint.start();
        create_file(&self.context, name).map_err(|error| self.io_error(error))?;
        Ok((checkpoint, vec![name]))
    }

    fn check_start(&self, checkpoint: &Checkpoint, first: SegmentName) -> Result<(), OpenError> {
        if first.base_index <= checkpoint.raft_start && first.base_offset <= checkpoint.log_start_offset {
            return Ok(());
        }
        let start = FrameChain::starting_at(checkpoint.log_start_offset, checkpoint.raft_start);
        let fault = Fault::MissingBefore { found: first.base_index };
        Err(OpenError::Damaged(Damage::at(self.context.path(first, LOG_ENDING), 0, &start, fault)))
    }

    /// Returns the summary of a sealed segment from its index header. Reads all frames instead if that header is
    /// invalid, or does not match the file's length or the start of the next segment.
    fn sealed_summary(
        &mut self,
        checkpoint: &Checkpoint,
        name: SegmentName,
        next: SegmentName,
    ) -> Result<SegmentSummary, OpenError> {
        let environment = self.context.environment.as_ref();
        let log_path = self.context.path(name, LOG_ENDING);
        let io_error = |path: &Path, error| OpenError::Io { path: path.to_owned(), error };
        let index_path = self.context.path(name, OFFSET_INDEX_ENDING);
        let file = environment.open_file(&log_path, OpenMode::Read).map_err(|error| io_error(&log_path, error))?;
        let log_bytes = file.len_bytes().map_err(|error| io_error(&log_path, error))?;
        let sealed = self.context.sealed_summary(name).map_err(|error| io_error(&index_path, error))?;
        let connects =
            |summary: &SegmentSummary| summary.end_index == next.base_index && summary.end_offset == next.base_offset;
        if let Some(summary) = sealed.filter(|summary| summary.log_bytes <= log_bytes && connects(summary)) {
            return Ok(summary);
        }
        // Compaction rewrites only segments that end at or below the Raft start index.
        let may_be_compacted = next.base_index <= checkpoint.raft_start;
        let density = if may_be_compacted { Density::Rising } else { Density::Dense };
        let indexes = SegmentIndexes::in_memory();
        let mut tail = scan_sealed(&self.context, name, file.as_ref(), density, Some(&indexes))?;
        tail.is_compacted = may_be_compacted;
        let summary = tail.summary();
        if !connects(&summary) {
            let fault = Fault::MissingBefore { found: next.base_index };
            return Err(OpenError::Damaged(Damage::at(log_path, summary.log_bytes, &summary.end(), fault)));
        }
        keep_indexes(&self.context, name, &indexes, summary).map_err(|error| io_error(&index_path, error))?;
        self.report.rebuilt_indexes.push(name);
        Ok(summary)
    }

    fn io_error(&self, error: io::Error) -> OpenError {
        OpenError::Io { path: self.context.dir.clone(), error }
    }
}

/// Returns how many of the first segments lie below the log start. A crash leaves them behind, and so does a copy onto
/// an earlier copy. They are not checked, because those after them may be gone.
fn deleted_count(names: &[SegmentName], checkpoint: &Checkpoint) -> usize {
    let starts_in_time = |name: &SegmentName| {
        name.base_index <= checkpoint.raft_start && name.base_offset <= checkpoint.log_start_offset
    };
    names.iter().rposition(starts_in_time).unwrap_or(0)
}

/// Returns the segment that an index file belongs to. Returns `None` for any other kind of file.
fn indexed_segment(file: &str) -> Option<SegmentName> {
    let (name, ending) = SegmentName::parse_file(file)?;
    (ending == OFFSET_INDEX_ENDING || ending == TIME_INDEX_ENDING).then_some(name)
}
