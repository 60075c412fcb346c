//! Installing rewritten segments.
//!
//! The rewritten segment (the output) and its indexes are first made durable under temporary names. Then the manifest
//! is written; from here on, recovery finishes the installation after a crash. The output takes the name of the first
//! segment that it replaces, the other replaced segments are deleted, and the indexes are renamed. Finally the
//! directory is synced, and the manifest is deleted. Every step is idempotent.

use std::io;
use std::iter;
use std::sync::Arc;

use tidelog_proto::ids::{Offset, RaftIndex};

use super::manifest::{MANIFEST_FILE, Manifest};
use super::rewrite::Output;
use super::{Compaction, CompactionStats};
use crate::checkpoint::Checkpoint;
use crate::environment::{Directory, remove_if_there};
use crate::identity::SegmentName;
use crate::reader::SegmentInfo;
use crate::segment::builder::{install_waiting, remove_all_waiting, remove_waiting, waiting_segment};
use crate::segment::takeover::TAKEOVER_FILE;
use crate::segment::{Segment, SegmentContext, remove_files};
use crate::writer::{LogWriter, WriteError};

impl LogWriter {
    /// Replaces the source segments by the rewritten ones (the outputs). Reads in progress continue on the old files.
    ///
    /// An output is discarded if retention has deleted any of its sources meanwhile. If some of those sources remain,
    /// they may hold a deleted value, and a later output may have dropped its tombstone. To keep that value deleted,
    /// all later outputs are then discarded too, and the round does not count as completed.
    ///
    /// # Errors
    /// If the disk is full, descriptors are short or a source is unreadable, the remaining outputs are discarded, and
    /// the log stays usable. If a file cannot be renamed or removed, the log is poisoned (it rejects further writes),
    /// and recovery finishes the installation when the log is next opened.
    pub fn install_compaction(&mut self, compaction: Compaction) -> Result<CompactionStats, WriteError> {
        let stats = compaction.stats;
        Ok(if self.install_compaction_part(compaction)? { stats } else { CompactionStats::default() })
    }

    /// Like [`LogWriter::install_compaction`]. Returns `false` if the part was discarded, and no later one of its round
    /// may be installed.
    ///
    /// # Errors
    /// See [`LogWriter::install_compaction`].
    pub fn install_compaction_part(&mut self, part: Compaction) -> Result<bool, WriteError> {
        self.check_not_poisoned()?;
        let Compaction { outputs, compacted_to, turn: _turn, .. } = part;
        let mut outputs = outputs.into_iter();
        while let Some(output) = outputs.next() {
            let outcome = match self.find(&output.sources) {
                Sources::InPlace(first) => self.install(first, &output),
                Sources::Gone => {
                    let outcome = remove_waiting(&self.context, output.name);
                    self.poison_on_error(outcome)
                }
                Sources::PartlyGone => {
                    remove_all_waiting(&self.context, outputs_left(output, outputs));
                    return Ok(false);
                }
            };
            if let Err(error) = outcome {
                // After a failed write (a poisoned log), the manifest may be on disk. Keep the rewritten files in that
                // case, because recovery needs them to finish the installation.
                if !self.is_poisoned() {
                    remove_all_waiting(&self.context, outputs_left(output, outputs));
                }
                return Err(error);
            }
        }
        self.note_compacted_to(compacted_to)?;
        Ok(true)
    }

    fn find(&self, sources: &[Arc<Segment>]) -> Sources {
        let number_of = |source: &Arc<Segment>| {
            let number = self.segments.partition_point(|segment| segment.base_index() < source.base_index());
            self.segments.get(number).is_some_and(|segment| Arc::ptr_eq(segment, source)).then_some(number)
        };
        let found: Vec<usize> = sources.iter().filter_map(number_of).collect();
        match found.first() {
            Some(&first) if found.len() == sources.len() => Sources::InPlace(first),
            Some(_) => Sources::PartlyGone,
            None => Sources::Gone,
        }
    }

    /// Installs one rewritten segment in place of its sources, which start at segment number `first`. Opens the files
    /// of the sources first, so that reads in progress can continue on them.
    fn install(&mut self, first: usize, output: &Output) -> Result<(), WriteError> {
        let pinned = output.sources.iter().try_for_each(|source| source.pin());
        let outcome = pinned.map_err(WriteError::from).and_then(|()| self.swap_in(first, output));
        if outcome.is_err() && !self.is_poisoned() {
            output.sources.iter().for_each(|source| source.reinstate());
        }
        outcome
    }

    /// Like [`LogWriter::install`], but does not keep the files of the replaced segments open. Readers of those
    /// segments may have to retry with the new view.
    pub(crate) fn swap_in(&mut self, first: usize, output: &Output) -> Result<(), WriteError> {
        let context = Arc::clone(&self.context);
        let sources = &output.sources;
        let names = sources.iter().map(|source| source.name).collect();
        let manifest = Manifest { sources: names, log_bytes: output.summary.log_bytes };
        let dir = self.open_dir()?;
        let outcome = manifest.write(&context);
        self.poison_unless_transient(outcome)?;
        sources.iter().for_each(|source| source.retire());
        let outcome = apply(&context, &manifest, dir.as_ref());
        self.poison_on_error(outcome)?;
        let segment = Segment::sealed(&context, output.name, output.summary);
        self.shared.note_freed(sources, Some(&segment));
        self.segments.splice(first..first + sources.len(), [segment]);
        self.publish();
        Ok(())
    }

    fn note_compacted_to(&mut self, compacted_to: Offset) -> Result<(), WriteError> {
        if compacted_to <= self.checkpoint.compacted_to {
            return Ok(());
        }
        self.replace_checkpoint(Checkpoint { compacted_to, ..self.checkpoint })?;
        self.publish();
        Ok(())
    }

    /// Returns the offset below which the log is compacted.
    #[must_use]
    pub fn compacted_to(&self) -> Offset {
        self.checkpoint.compacted_to
    }

    /// Returns the segments that may be compacted. Such a segment is sealed, committed and below the Raft start index,
    /// and its last entry is at least `lag_ms` old at `now_ms`.
    pub(super) fn segments_below_start(&self, now_ms: i64, lag_ms: i64) -> Vec<Arc<Segment>> {
        let limit: RaftIndex = self.checkpoint.raft_start.min(self.shared.committed().index);
        let newest_ms = now_ms.saturating_sub(lag_ms);
        let lies_below = |info: &SegmentInfo| {
            info.summary.is_some_and(|summary| summary.end_index <= limit && summary.last_append_time_ms <= newest_ms)
        };
        let count = self.reader().segments_at(now_ms).into_iter().take_while(lies_below).count();
        self.segments[..count].to_vec()
    }
}

fn outputs_left(output: Output, rest: impl Iterator<Item = Output>) -> impl Iterator<Item = SegmentName> {
    iter::once(output).chain(rest).map(|output| output.name)
}

/// Which sources of a rewritten segment are still in the log.
enum Sources {
    /// All sources are still in the log, starting with this segment number.
    InPlace(usize),
    PartlyGone,
    Gone,
}

/// Returns whether a file belongs to a compaction or an import that is not installed yet.
pub(crate) fn is_our_file(file_name: &str) -> bool {
    file_name == MANIFEST_FILE || file_name == TAKEOVER_FILE || waiting_segment(file_name).is_some()
}

/// Installs the rewritten segment that a manifest describes. Idempotent: some steps may already be done.
pub(crate) fn apply(context: &SegmentContext, manifest: &Manifest, dir: &dyn Directory) -> io::Result<()> {
    let environment = context.environment.as_ref();
    install_waiting(context, manifest.sources[0])?;
    for source in &manifest.sources[1..] {
        remove_files(environment, &context.dir, *source)?;
    }
    dir.sync()?;
    remove_if_there(environment, &Manifest::path(context))?;
    dir.sync()
}
