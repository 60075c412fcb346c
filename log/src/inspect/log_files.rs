//! Lists and classifies the files in a log's directory, without opening the log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_proto::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};

use super::VerifyError;
use super::file_window::FileWindow;
use crate::checkpoint::{CHECKPOINT_FILE, Checkpoint};
use crate::compaction::install::is_our_file;
use crate::compaction::manifest::Manifest;
use crate::environment::Environment;
use crate::identity::{LOG_ENDING, LogIdentity, SEGMENT_ENDINGS, SegmentName, TEMPORARY_ENDING};
use crate::segment::SegmentContext;
use crate::segment::builder::waiting_ending;
use crate::segment::later_frames::SegmentBytes;
use crate::segment::takeover::Takeover;
use crate::small_file::SmallFileError;

/// Maximum number of attempts to list the directory. A listing is repeated if a running broker changes the checkpoint
/// meanwhile.
const ATTEMPTS_MAX: usize = 5;

/// The content of a log's directory.
#[derive(Debug)]
pub(super) struct LogFiles {
    pub(super) context: SegmentContext,
    pub(super) checkpoint: Result<Option<Checkpoint>, SmallFileError>,
    /// The interrupted installation of compacted segments, if any.
    pub(super) manifest: Result<Option<Manifest>, SmallFileError>,
    /// The interrupted import of segments from another replica, if any.
    takeover: Option<Takeover>,
    /// The sorted segments. If an installation was interrupted, this is the list as it will be after recovery.
    pub(super) segments: Vec<SegmentName>,
    /// All files, sorted by name.
    names: Vec<String>,
}

/// The role of a file in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileRole {
    /// Part of the log.
    Used,
    /// A file left behind by an interrupted operation.
    LeftOver,
    /// Not a file of a log.
    Unknown,
}

impl LogFiles {
    /// Lists the log in `dir` and reads its metadata files, such as the checkpoint.
    ///
    /// # Errors
    /// The directory could not be listed, or has no log.
    pub(super) fn find(environment: &Arc<dyn Environment>, dir: &Path) -> Result<Self, VerifyError> {
        let io_error = |error| VerifyError::Io { path: dir.to_owned(), error };
        let Listing { names, checkpoint } = list(environment.as_ref(), dir).map_err(io_error)?;
        let segments = SegmentName::list(&names);
        let has_checkpoint = names.iter().any(|name| name == CHECKPOINT_FILE);
        if segments.is_empty() && !has_checkpoint {
            return Err(VerifyError::NotALog { dir: dir.to_owned() });
        }
        let stored = checkpoint.as_ref().ok().and_then(Option::as_ref).map(|checkpoint| checkpoint.identity);
        let identity = LogIdentity::of_dir(dir)
            .or(stored)
            .or_else(|| segments.iter().find_map(|name| identity_in_header(environment.as_ref(), dir, *name)))
            .ok_or_else(|| VerifyError::UnknownIdentity { dir: dir.to_owned() })?;
        let context = SegmentContext {
            environment: Arc::clone(environment),
            dir: dir.to_owned(),
            identity,
            seed: identity.seed(),
            index_interval_bytes: 0,
        };
        let manifest = Manifest::read(&context);
        let takeover = Takeover::read(&context).map_err(io_error)?;
        let mut files = Self { context, checkpoint, manifest, takeover, segments, names };
        files.finish_swap();
        files.finish_reset();
        Ok(files)
    }

    /// Returns the path at which a segment's file currently is. This takes an interrupted installation into account.
    pub(super) fn path(&self, name: SegmentName, ending: &str) -> PathBuf {
        let is_output = self.pending_swap().is_some_and(|manifest| manifest.sources.first() == Some(&name))
            || self.takeover.as_ref().is_some_and(|takeover| takeover.segments.contains(&name));
        let waiting = waiting_ending(ending).filter(|_| is_output).map(|ending| name.file_name(ending));
        match waiting.filter(|waiting| self.names.contains(waiting)) {
            Some(waiting) => self.context.dir.join(waiting),
            None => self.context.path(name, ending),
        }
    }

    /// Returns the manifest of an interrupted installation of compacted segments, if it exists and is intact.
    pub(super) fn pending_swap(&self) -> Option<&Manifest> {
        self.manifest.as_ref().ok().and_then(Option::as_ref)
    }

    /// Returns the checkpoint, if it is intact and belongs to this log.
    pub(super) fn sound_checkpoint(&self) -> Option<&Checkpoint> {
        let checkpoint = self.checkpoint.as_ref().ok().and_then(Option::as_ref);
        checkpoint.filter(|checkpoint| checkpoint.identity == self.context.identity)
    }

    /// Returns every file that is not part of the log, and its role.
    pub(super) fn strays(&self) -> impl Iterator<Item = (PathBuf, FileRole)> {
        let roles = self.names.iter().map(|name| (self.context.dir.join(name), self.role(name)));
        roles.filter(|(_, role)| *role != FileRole::Used)
    }

    /// Returns whether a file still exists.
    pub(super) fn is_still_there(&self, path: &Path) -> io::Result<bool> {
        let names = self.context.environment.list_files(&self.context.dir)?;
        Ok(names.iter().any(|name| self.context.dir.join(name) == path))
    }

    fn role(&self, file_name: &str) -> FileRole {
        let is_pending = self.pending_swap().is_some() || self.takeover.is_some();
        match SegmentName::parse_file(file_name) {
            Some((name, ending)) if SEGMENT_ENDINGS.contains(&ending) && self.segments.contains(&name) => {
                FileRole::Used
            }
            Some((_, ending)) if SEGMENT_ENDINGS.contains(&ending) => FileRole::LeftOver,
            _ if file_name.ends_with(&format!(".{TEMPORARY_ENDING}")) => FileRole::LeftOver,
            _ if file_name == CHECKPOINT_FILE => FileRole::Used,
            _ if is_our_file(file_name) => {
                if is_pending {
                    FileRole::Used
                } else {
                    FileRole::LeftOver
                }
            }
            _ => FileRole::Unknown,
        }
    }

    /// If a reset of the log was interrupted, changes the list of segments to what recovery would leave. No file is
    /// changed.
    fn finish_reset(&mut self) {
        let checkpoint = self.sound_checkpoint().filter(|found| found.starts_anew).copied();
        self.takeover = self
            .takeover
            .take()
            .filter(|takeover| checkpoint.is_some_and(|checkpoint| checkpoint.raft_start == takeover.start.base_index));
        match (checkpoint, &self.takeover) {
            (Some(_), Some(takeover)) => {
                self.segments.retain(|name| *name == takeover.start);
                self.segments.splice(..0, takeover.segments.iter().copied());
            }
            (Some(checkpoint), None) => self.segments.retain(|name| *name == checkpoint.start()),
            (None, _) => {}
        }
    }

    /// If the installation of a compacted segment was interrupted, changes the list of segments to what recovery would
    /// leave. No file is changed.
    fn finish_swap(&mut self) {
        let Some((output, others)) = self.pending_swap().and_then(|manifest| manifest.sources.split_first()) else {
            return;
        };
        let output = *output;
        let others = others.to_vec();
        self.segments.retain(|name| *name != output && !others.contains(name));
        let waiting = waiting_ending(LOG_ENDING).map(|ending| output.file_name(ending));
        let candidates = waiting.into_iter().chain([output.file_name(LOG_ENDING)]);
        if candidates.into_iter().any(|candidate| self.names.contains(&candidate)) {
            self.segments.push(output);
            self.segments.sort_unstable();
        }
    }
}

/// The file names in a directory, and the checkpoint that was current when they were listed.
struct Listing {
    names: Vec<String>,
    checkpoint: Result<Option<Checkpoint>, SmallFileError>,
}

/// Lists a directory that a running broker may be changing.
fn list(environment: &dyn Environment, dir: &Path) -> io::Result<Listing> {
    let read = || Checkpoint::read_any(environment, &dir.join(CHECKPOINT_FILE));
    let mut before = read();
    for _ in 1..ATTEMPTS_MAX {
        let names = environment.list_files(dir)?;
        let after = read();
        match (&before, &after) {
            (Ok(before), Ok(after)) if before != after => {}
            _ => return Ok(Listing { names, checkpoint: after }),
        }
        before = after;
    }
    Ok(Listing { names: environment.list_files(dir)?, checkpoint: before })
}

fn identity_in_header(environment: &dyn Environment, dir: &Path, name: SegmentName) -> Option<LogIdentity> {
    let mut window = FileWindow::open(environment, &name.path(dir, LOG_ENDING)).ok()?;
    let start = window.at(0, SEGMENT_HEADER_BYTES as u64).ok()?;
    let SegmentHeader { topic_id, partition, .. } = SegmentHeader::decode(&start).ok()?;
    Some(LogIdentity { topic_id, partition })
}
