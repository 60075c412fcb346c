//! Makes a log that recovery refuses whole again, by giving up what is not intact. Only an operator decides that.
//!
//! The log keeps the newest run of segments that follow each other, up to the first damage in the last of them. Nothing
//! is deleted: what the log gives up stays in its directory, in files that end in `.lost`.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_proto::ids::{Offset, RaftIndex, RaftTerm};
use tidelog_proto::segment_header::SEGMENT_HEADER_BYTES;

use super::deleted_count;
use crate::checkpoint::Checkpoint;
use crate::continuity::{Density, FrameChain};
use crate::environment::{Environment, OpenMode, remove_if_there};
use crate::identity::{LOG_ENDING, LogIdentity, OFFSET_INDEX_ENDING, SegmentName, TIME_INDEX_ENDING};
use crate::inspect::file_window::FileWindow;
use crate::inspect::segment_walk::{Found, SegmentWalk};
use crate::segment::SegmentContext;
use crate::segment::scan::create_file;

/// Bytes per read when the end of a segment is copied.
const COPY_BYTES: usize = 1024 * 1024;

/// What a log would keep and lose.
#[derive(Debug)]
pub struct Salvage {
    context: SegmentContext,
    /// `None` if the checkpoint is missing or damaged.
    stored: Option<Checkpoint>,
    /// The segments before a gap.
    dropped: Vec<SegmentName>,
    first: SegmentName,
    last: Intact,
    /// The index after the newest segment that compaction has rewritten.
    compacted_end: RaftIndex,
    last_term: RaftTerm,
}

/// The part of a segment that can be kept.
#[derive(Clone, Copy, Debug)]
struct Intact {
    name: SegmentName,
    end: FrameChain,
    end_bytes: u64,
    is_compacted: bool,
    /// Whether damaged bytes follow.
    is_cut: bool,
}

impl Intact {
    /// Stands for the last segment of a log that has none. Like a compacted one, it cannot be appended to.
    fn missing(name: SegmentName) -> Self {
        let end = FrameChain::starting_at(name.base_offset, name.base_index);
        Self { name, end, end_bytes: 0, is_compacted: true, is_cut: true }
    }
}

impl Salvage {
    /// Examines the log in `dir`, and changes nothing. Damage below `applied_end` does not end the log, because a
    /// snapshot covers those entries.
    ///
    /// # Errors
    /// An I/O error, or a file of a later release.
    pub fn plan(
        environment: Arc<dyn Environment>,
        dir: &Path,
        identity: LogIdentity,
        applied_end: RaftIndex,
    ) -> io::Result<Self> {
        let stored = match Checkpoint::read(environment.as_ref(), dir, identity) {
            Err(error) if error.is_damage() => None,
            read => read.map_err(io::Error::other)?.map(|(checkpoint, _)| checkpoint),
        };
        let files = environment.list_files(dir)?;
        let mut names = SegmentName::list(&files);
        names.drain(..stored.map_or(0, |stored| deleted_count(&names, &stored)));
        let seed = identity.seed();
        let context = SegmentContext { environment, dir: dir.to_owned(), identity, seed, index_interval_bytes: 0 };
        let last = match names.pop() {
            None => Intact::missing(stored.map_or(SegmentName::FIRST, |stored| stored.start())),
            Some(name) => match summarized(&context, name)? {
                Some(last) if last.is_compacted => last,
                _ => walk(&context, name, Density::Dense, applied_end)?,
            },
        };
        let compacted_end = if last.is_compacted { last.end.next_index } else { RaftIndex::ZERO };
        let last_term = last.end.last_term;
        let mut salvage = Self { context, stored, dropped: names, first: last.name, last, compacted_end, last_term };
        salvage.keep_earlier_segments()?;
        Ok(salvage)
    }

    /// Takes segments from `dropped`, newest first, while each ends where the next starts.
    fn keep_earlier_segments(&mut self) -> io::Result<()> {
        while let Some(&name) = self.dropped.last() {
            let earlier = match summarized(&self.context, name)? {
                Some(earlier) => earlier,
                None => walk(&self.context, name, Density::Rising, RaftIndex::ZERO)?,
            };
            if earlier.is_cut || earlier.end.next() != (self.first.base_offset, self.first.base_index) {
                break;
            }
            if earlier.is_compacted {
                self.compacted_end = self.compacted_end.max(earlier.end.next_index);
            }
            self.last_term = self.last_term.max(earlier.end.last_term);
            self.first = name;
            self.dropped.pop();
        }
        Ok(())
    }

    /// Returns the offsets that the log keeps.
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        let end = self.last.end.next_offset;
        let start = self.stored.map_or(Offset::ZERO, |stored| stored.log_start_offset).max(self.first.base_offset);
        start.min(end)..end
    }

    /// Returns the entries that Raft can read afterwards.
    #[must_use]
    pub fn indexes(&self) -> Range<RaftIndex> {
        let end = self.last.end.next_index;
        let stored = self.stored.map_or(RaftIndex::ZERO, |stored| stored.raft_start);
        stored.max(self.first.base_index).max(self.compacted_end).min(end)..end
    }

    /// Returns the term of the last entry that is kept; 0 if none is.
    #[must_use]
    pub fn last_term(&self) -> RaftTerm {
        self.last_term
    }

    /// Checks whether the log loses its oldest records.
    #[must_use]
    pub fn loses_start(&self) -> bool {
        self.stored.map_or(!self.dropped.is_empty(), |stored| stored.log_start_offset < self.first.base_offset)
    }

    /// Checks whether the log loses its newest entries. Without a checkpoint that is unknown, so it may.
    #[must_use]
    pub fn may_lose_end(&self) -> bool {
        self.last.is_cut || self.stored.is_none_or(|stored| self.last.end.next_index < stored.durable_end)
    }

    /// Changes the files, so that the log opens. If damage was passed, [`Log::seal_damaged`](super::Log::seal_damaged)
    /// must follow. The log must be closed. After a crash, plan again.
    ///
    /// # Errors
    /// An I/O error.
    pub fn apply(&self) -> io::Result<()> {
        let environment = self.context.environment.as_ref();
        let dir = &self.context.dir;
        let end = SegmentName { base_offset: self.last.end.next_offset, base_index: self.last.end.next_index };
        if self.last.is_compacted {
            create_file(&self.context, end)?;
        } else {
            self.cut_last_segment()?;
        }
        for &name in &self.dropped {
            environment.rename(&self.context.path(name, LOG_ENDING), &self.lost_path(name, 0))?;
        }
        environment.sync_dir(dir)?;
        let offsets = self.offsets();
        let compacted_to = self.stored.map_or(Offset::ZERO, |stored| stored.compacted_to);
        let checkpoint = Checkpoint {
            durable_end: end.base_index,
            log_start_offset: offsets.start,
            raft_start: self.indexes().start,
            compacted_to: compacted_to.clamp(offsets.start, offsets.end),
            ..Checkpoint::new(self.context.identity, end)
        };
        checkpoint.write(environment, dir, None)
    }

    fn cut_last_segment(&self) -> io::Result<()> {
        let environment = self.context.environment.as_ref();
        let Intact { name, end_bytes, is_cut, .. } = self.last;
        for ending in [OFFSET_INDEX_ENDING, TIME_INDEX_ENDING] {
            remove_if_there(environment, &self.context.path(name, ending))?;
        }
        let file = environment.open_file(&self.context.path(name, LOG_ENDING), OpenMode::ReadWrite)?;
        if is_cut {
            let lost = environment.open_file(&self.lost_path(name, end_bytes), OpenMode::CreateEmpty)?;
            let len_bytes = file.len_bytes()?;
            let mut buffer = vec![0; COPY_BYTES];
            for position_bytes in (end_bytes..len_bytes).step_by(COPY_BYTES) {
                let left = usize::try_from(len_bytes - position_bytes).unwrap_or(usize::MAX);
                let part = &mut buffer[..left.min(COPY_BYTES)];
                file.read_exact_at(part, position_bytes)?;
                lost.write_all_at(part, position_bytes - end_bytes)?;
            }
            lost.sync_data()?;
            environment.sync_dir(&self.context.dir)?;
        }
        file.write_all_at(&self.context.header(name).encode(), 0)?;
        file.set_len(end_bytes)?;
        file.sync_data()
    }

    /// Returns the file for the bytes of a segment from a position on.
    fn lost_path(&self, name: SegmentName, position_bytes: u64) -> PathBuf {
        self.context.path(name, &format!("{position_bytes}.lost"))
    }
}

/// Describes a sealed segment by its summary, as recovery does. Returns `None` if that is missing or does not fit.
fn summarized(context: &SegmentContext, name: SegmentName) -> io::Result<Option<Intact>> {
    let len_bytes = context.environment.open_file(&context.path(name, LOG_ENDING), OpenMode::Read)?.len_bytes()?;
    let summary = context.sealed_summary(name)?.filter(|summary| summary.log_bytes <= len_bytes);
    Ok(summary.map(|summary| Intact {
        name,
        end: summary.end(),
        end_bytes: summary.log_bytes,
        is_compacted: summary.is_compacted,
        is_cut: false,
    }))
}

/// Reads a segment up to the first damage that loses an entry from `applied_end` on.
fn walk(context: &SegmentContext, name: SegmentName, density: Density, applied_end: RaftIndex) -> io::Result<Intact> {
    let window = FileWindow::open(context.environment.as_ref(), &context.path(name, LOG_ENDING))?;
    let start = FrameChain::starting_at(name.base_offset, name.base_index);
    let mut walk = SegmentWalk::new(window, context.header(name), density, start);
    let mut intact =
        Intact { name, end: start, end_bytes: SEGMENT_HEADER_BYTES as u64, is_compacted: false, is_cut: false };
    loop {
        match walk.look()? {
            Found::End | Found::Unwritten => return Ok(intact),
            Found::Frame(found) if found.broken_link.is_none() => {
                if intact.is_cut && found.meta.stamp.index > applied_end {
                    return Ok(intact);
                }
                let has_gap = (found.meta.base_offset, found.meta.stamp.index) != intact.end.next();
                intact.is_compacted |= has_gap && !intact.is_cut;
                walk.pass(&found);
                intact =
                    Intact { end: walk.tail().chain, end_bytes: walk.tail().position_bytes, is_cut: false, ..intact };
            }
            Found::Damage(fault) if walk.is_of_newer_release(&fault)? => {
                return Err(io::Error::other("a later release has written the log"));
            }
            Found::Frame(_) | Found::Damage(_) => {
                intact.is_cut = true;
                if intact.end.next_index >= applied_end {
                    return Ok(intact);
                }
                walk.pass_damage()?;
            }
        }
    }
}
