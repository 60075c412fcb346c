//! Errors of system calls that pass by themselves and change nothing.

use std::io;

use rustix::io::Errno;

/// A resource that the process or the machine lacks for now. The call that failed has changed nothing, and can be
/// repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Shortage {
    /// No file can be opened (`EMFILE`, `ENFILE`).
    #[error("out of file descriptors")]
    Descriptors,
    /// The kernel lacks memory, or the process has reached `vm.max_map_count` (`ENOMEM`).
    #[error("out of memory or memory mappings")]
    Memory,
}

impl Shortage {
    /// Returns the shortage that caused `error`, if any. A failed sync never counts as one.
    #[must_use]
    pub fn of(error: &io::Error) -> Option<Self> {
        match Errno::from_io_error(error)? {
            Errno::MFILE | Errno::NFILE => Some(Self::Descriptors),
            Errno::NOMEM => Some(Self::Memory),
            _ => None,
        }
    }
}

/// Returns whether `error` is a full disk or a [`Shortage`].
pub(crate) fn is_transient(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::StorageFull || Shortage::of(error).is_some()
}
