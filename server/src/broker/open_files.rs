//! The file descriptors that the process uses, and their limit.

use std::fs;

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

/// Reads the limit; `None` if there is none, or if the system does not provide it.
pub(crate) fn limit() -> Option<u64> {
    limit_of(&fs::read_to_string("/proc/self/limits").ok()?)
}

/// Parses the soft limit; `None` if there is no limit.
fn limit_of(limits: &str) -> Option<u64> {
    limits.lines().find_map(|line| line.strip_prefix("Max open files"))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_limit_is_read() {
        let limits = "Limit                     Soft Limit           Hard Limit           Units     \n\
                      Max processes             64                   64                   processes \n\
                      Max open files            300                  1048576              files     \n";
        assert_eq!(limit_of(limits), Some(300));
        assert_eq!(limit_of("Max open files            unlimited            unlimited            files\n"), None);
        let read = OpenFiles::read().expect("Linux provides both");
        assert!(read.open > 0 && read.open <= read.limit, "{read:?}");
    }

    #[test]
    fn usage_of_95_percent_is_short() {
        assert!(!OpenFiles { open: 284, limit: 300 }.is_short());
        assert!(OpenFiles { open: 285, limit: 300 }.is_short());
    }
}
