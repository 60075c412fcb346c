//! The file descriptors that the process uses, and their limit.

use rustix::process::{Resource, getrlimit};

use crate::metrics::process::open_descriptors;

/// The process counts as running out of file descriptors once it uses this percentage of its limit.
const SHORT_PERCENT: u64 = 95;

/// Open file descriptors of this process, connections included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OpenFiles {
    pub(crate) open: u64,
    pub(crate) limit: u64,
}

impl OpenFiles {
    /// Reads the number of open descriptors and their limit; `None` if the system does not provide them.
    pub(crate) fn read() -> Option<Self> {
        Some(Self { open: open_descriptors()?, limit: limit()? })
    }

    /// Returns whether the process is about to reach the limit.
    pub(crate) const fn is_short(self) -> bool {
        self.open.saturating_mul(100) >= self.limit.saturating_mul(SHORT_PERCENT)
    }
}

/// Returns the soft limit; `None` if there is none. Opens no file, so it also works when all descriptors are in use.
pub(crate) fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_limit_is_read() {
        let read = OpenFiles::read().expect("Linux provides both");
        assert!(read.open > 0 && read.open <= read.limit, "{read:?}");
    }

    #[test]
    fn usage_of_95_percent_is_short() {
        assert!(!OpenFiles { open: 284, limit: 300 }.is_short());
        assert!(OpenFiles { open: 285, limit: 300 }.is_short());
    }
}
