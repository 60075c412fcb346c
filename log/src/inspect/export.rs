//! Exporting a log as a plain Kafka log: its batches one after another, and nothing else.

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_proto::frame::Frame;
use tidelog_proto::ids::Offset;

use super::VerifyError;
use super::finding::Finding;
use super::log_files::LogFiles;
use super::verify::{Observer, verify_files};
use crate::environment::{Environment, OpenMode, StorageFile, open_if_there};

/// Bytes per write.
const WRITE_BYTES: usize = 1024 * 1024;

/// What an export does if the target file already exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overwrite {
    /// The export fails.
    Refuse,
    /// The file is replaced when the export is complete.
    Replace,
}

/// Totals of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exported {
    /// Number of batches, including transaction markers.
    pub batches: u64,
    /// Number of records in the exported batches.
    pub records: u64,
    /// Size of the file in bytes.
    pub bytes: u64,
    /// Base offset of the first batch, and the offset after the last batch. `None` if there is no batch.
    pub offsets: Option<(Offset, Offset)>,
}

/// Copies the batches of the log in `dir` byte for byte to the file `target`. They are written in offset order, from
/// the log start offset on. The export includes transaction markers, but no frame headers and no internal entries. A
/// torn tail is left out. Uncommitted batches are included, because they cannot be recognized offline.
///
/// The log is verified during the export. Any damage outside the indexes fails the export. The file is written under a
/// temporary name, synced, and renamed. The callback `read_bytes` receives the number of segment bytes read since its
/// previous call, and may stop the export.
///
/// # Errors
/// The target exists and must not be replaced, or is in the log's directory; the log is damaged; an I/O error; the
/// export was stopped by `read_bytes`. The target is then unchanged.
pub fn export(
    environment: &Arc<dyn Environment>,
    dir: &Path,
    target: &Path,
    overwrite: Overwrite,
    read_bytes: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> Result<Exported, ExportError> {
    let files = LogFiles::find(environment, dir).map_err(ExportError::Log)?;
    let io_error = |error| ExportError::Target { path: target.to_owned(), error };
    let parent = target.parent().ok_or_else(|| io_error(io::ErrorKind::InvalidInput.into()))?;
    if parent == dir {
        return Err(ExportError::TargetInLog { path: target.to_owned() });
    }
    let existing = || open_if_there(environment.as_ref(), target, OpenMode::Read).map_err(io_error);
    if overwrite == Overwrite::Refuse && existing()?.is_some() {
        return Err(ExportError::TargetExists { path: target.to_owned() });
    }
    let temporary =
        temporary_path(environment.as_ref(), target).ok_or_else(|| io_error(io::ErrorKind::InvalidInput.into()))?;
    let file = environment.open_file(&temporary, OpenMode::CreateNew).map_err(io_error)?;
    let outcome = write(&files, file, target, read_bytes).and_then(|exported| {
        environment.rename(&temporary, target).and_then(|()| environment.sync_dir(parent)).map_err(io_error)?;
        Ok(exported)
    });
    if outcome.is_err() {
        // Ignore a failed clean-up: the caller needs the error that stopped the export.
        drop(environment.remove_file(&temporary));
    }
    outcome
}

fn write(
    files: &LogFiles,
    file: Arc<dyn StorageFile>,
    target: &Path,
    read_bytes: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> Result<Exported, ExportError> {
    let io_error = |error| ExportError::Target { path: target.to_owned(), error };
    let log_start_offset = files.sound_checkpoint().map_or(Offset::ZERO, |checkpoint| checkpoint.log_start_offset);
    let mut exporting = Exporting {
        file,
        target,
        log_start_offset,
        buffer: Vec::with_capacity(WRITE_BYTES),
        exported: Exported { batches: 0, records: 0, bytes: 0, offsets: None },
        read_bytes,
        error: None,
    };
    verify_files(files, &mut exporting);
    if let Some(error) = exporting.error.take() {
        return Err(error);
    }
    exporting.flush().and_then(|()| exporting.file.sync_data()).map_err(io_error)?;
    Ok(exporting.exported)
}

/// An export in progress. It receives the frames from the verification.
struct Exporting<'a> {
    file: Arc<dyn StorageFile>,
    target: &'a Path,
    log_start_offset: Offset,
    /// Batches that are not written yet. They will be written at position `exported.bytes` of the file.
    buffer: Vec<u8>,
    exported: Exported,
    read_bytes: &'a mut dyn FnMut(u64) -> ControlFlow<()>,
    /// The error that ends the export: damage in the log, a failed write, or a stop requested by the caller.
    error: Option<ExportError>,
}

impl Exporting<'_> {
    fn flush(&mut self) -> io::Result<()> {
        self.file.write_all_at(&self.buffer, self.exported.bytes)?;
        self.exported.bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

impl Observer for Exporting<'_> {
    fn found(&mut self, finding: Finding) {
        if finding.reason.concerns_records() {
            self.error.get_or_insert(ExportError::Damaged(Box::new(finding)));
        }
    }

    fn passed(&mut self, frame: &Frame) {
        let Some(batch) = frame.batch().filter(|batch| batch.header().next_offset() > self.log_start_offset) else {
            return;
        };
        let header = batch.header();
        let first = self.exported.offsets.map_or(header.base_offset(), |(first, _)| first);
        self.exported.offsets = Some((first, header.next_offset()));
        self.exported.batches += 1;
        self.exported.records += u64::from(header.record_count());
        self.buffer.extend_from_slice(batch.bytes());
        if self.buffer.len() >= WRITE_BYTES
            && let Err(error) = self.flush()
        {
            self.error.get_or_insert(ExportError::Target { path: self.target.to_owned(), error });
        }
    }

    fn read_bytes(&mut self, bytes: u64) {
        if (self.read_bytes)(bytes).is_break() {
            self.error.get_or_insert(ExportError::Stopped);
        }
    }

    fn is_done(&self) -> bool {
        self.error.is_some()
    }
}

/// Returns a unique path for the temporary file, in the same directory as `target`.
fn temporary_path(environment: &dyn Environment, target: &Path) -> Option<PathBuf> {
    let file_name = target.file_name()?.to_string_lossy();
    Some(target.with_file_name(format!(".{file_name}.{:016x}.tmp", environment.random_u64())))
}

/// A failed export.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The target already exists.
    #[error("{path}: the file already exists")]
    TargetExists {
        /// The target.
        path: PathBuf,
    },
    /// The target is in the log's own directory.
    #[error("{path}: the target is in the directory of the log itself")]
    TargetInLog {
        /// The target.
        path: PathBuf,
    },
    /// The target could not be written.
    #[error("{path}: {error}")]
    Target {
        /// The target.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
    /// The log is damaged.
    #[error("{0}")]
    Damaged(Box<Finding>),
    /// There is no log, or it could not be listed.
    #[error("{0}")]
    Log(VerifyError),
    /// The caller has stopped the export.
    #[error("the export was stopped")]
    Stopped,
}

impl ExportError {
    /// Returns whether trying again may succeed.
    #[must_use]
    pub fn retriable(&self) -> bool {
        match self {
            Self::TargetExists { .. } | Self::TargetInLog { .. } | Self::Damaged(_) => false,
            Self::Target { .. } | Self::Stopped => true,
            Self::Log(error) => error.retriable(),
        }
    }
}
