//! The interface of a mapped file, real or simulated.

use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

/// A file mapped for reading. The mapping shows all later writes, and stays readable after the file is unlinked.
pub trait Mapping: fmt::Debug + Send + Sync {
    /// Returns the length of the mapping.
    fn len_bytes(&self) -> u64;

    /// Returns the bytes in `range` as a slice that keeps the mapping alive. The real environment does not copy them.
    ///
    /// # Safety
    /// The function is released as a safe one, but it is sound only under these conditions, which the log keeps.
    /// The bytes in the range must already be written, must lie within the file, and must not change while a slice of
    /// them exists.
    ///
    /// # Errors
    /// `UnexpectedEof` if the range exceeds the mapping or the file. The simulated environment panics if it exceeds the
    /// file.
    fn bytes(self: Arc<Self>, range: Range<u64>) -> io::Result<Bytes>;

    /// Copies a few bytes into `buffer`. A byte that is being written concurrently may have its old or its new value.
    ///
    /// # Errors
    /// `UnexpectedEof` if the range exceeds the mapping or the file. The simulated environment panics if it exceeds the
    /// file.
    fn read_exact_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()>;

    /// Returns whether a range is known to be in memory, so that reading it does not wait for the disk.
    fn is_in_memory(&self, range: Range<u64>) -> bool;
}
