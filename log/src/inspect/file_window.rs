//! Reads a file through a buffer of bounded size (the window).

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::environment::{Environment, OpenMode, StorageFile};
use crate::segment::later_frames::SegmentBytes;
use crate::segment::scan;

/// Maximum bytes per read, unless a single frame needs more.
const WINDOW_BYTES_MAX: u64 = 1024 * 1024;

/// Minimum bytes per read.
const WINDOW_BYTES_MIN: u64 = 16 * 1024;

/// Reads a file by copying, never through a mapping, because another process may be writing to the file and may
/// truncate its preallocated space.
pub(crate) struct FileWindow {
    file: Arc<dyn StorageFile>,
    /// Length of the file when it was opened, or less if it was truncated since.
    len_bytes: u64,
    window: Bytes,
    /// Position of the window in the file.
    start_bytes: u64,
    /// Bytes per read.
    read_bytes: u64,
}

impl FileWindow {
    /// Opens the file at `path`.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn open(environment: &dyn Environment, path: &Path) -> io::Result<Self> {
        Self::of_file(environment.open_file(path, OpenMode::Read)?, u64::MAX)
    }

    /// Creates a window for the first `max_bytes` of an open file.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn of_file(file: Arc<dyn StorageFile>, max_bytes: u64) -> io::Result<Self> {
        let len_bytes = file.len_bytes()?.min(max_bytes);
        Ok(Self { file, len_bytes, window: Bytes::new(), start_bytes: 0, read_bytes: WINDOW_BYTES_MAX })
    }

    /// Sets how many bytes are read at a time, clamped to `WINDOW_BYTES_MIN..=WINDOW_BYTES_MAX`.
    pub(crate) fn read_at_once(&mut self, bytes: u64) {
        self.read_bytes = bytes.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
    }

    pub(super) fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    /// Returns whether everything from `position_bytes` on is zero: allocated but never written.
    ///
    /// # Errors
    /// I/O errors.
    pub(super) fn rest_is_unwritten(&mut self, mut position_bytes: u64) -> io::Result<bool> {
        while position_bytes < self.len_bytes {
            let bytes = self.at(position_bytes, 1)?;
            if !scan::rest_is_unwritten(&bytes, 0) {
                return Ok(false);
            }
            position_bytes += bytes.len() as u64;
        }
        Ok(true)
    }

    fn load(&mut self, position_bytes: u64, needed_bytes: u64) -> io::Result<()> {
        loop {
            let end = self.len_bytes.min(position_bytes.saturating_add(needed_bytes.max(self.read_bytes)));
            let len = usize::try_from(end.saturating_sub(position_bytes)).map_err(|_| io::ErrorKind::FileTooLarge)?;
            let mut buffer = vec![0; len];
            match self.file.read_exact_at(&mut buffer, position_bytes) {
                Ok(()) => {
                    self.window = buffer.into();
                    self.start_bytes = position_bytes;
                    return Ok(());
                }
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    let len_bytes = self.file.len_bytes()?;
                    if len_bytes >= self.len_bytes {
                        return Err(error);
                    }
                    self.len_bytes = len_bytes;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the buffered bytes from `position_bytes` on. Returns `None` if fewer than `needed_bytes` are buffered,
    /// unless the buffer reaches the end of the file.
    fn held(&self, position_bytes: u64, needed_bytes: u64) -> Option<Bytes> {
        let skip = usize::try_from(position_bytes.checked_sub(self.start_bytes)?).ok()?;
        let held = self.window.get(skip..)?.len() as u64;
        let available = self.len_bytes.saturating_sub(position_bytes);
        (held >= needed_bytes.min(available)).then(|| self.window.slice(skip..))
    }
}

impl SegmentBytes for FileWindow {
    fn at(&mut self, position_bytes: u64, needed_bytes: u64) -> io::Result<Bytes> {
        if let Some(held) = self.held(position_bytes, needed_bytes) {
            return Ok(held);
        }
        self.load(position_bytes, needed_bytes)?;
        Ok(self.window.clone())
    }
}

impl fmt::Debug for FileWindow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, len_bytes, window, start_bytes, read_bytes: _ } = self;
        f.debug_struct("FileWindow")
            .field("file", file)
            .field("len_bytes", len_bytes)
            .field("held", &(*start_bytes..start_bytes + window.len() as u64))
            .finish()
    }
}
