//! Detects that only one log is busy. Its requests then gain nothing by waiting for those of other logs.

use crate::identity::LogIdentity;

/// A log is the only busy one after this many requests in a row. Among a few busy logs, shorter streaks are common.
pub(super) const ALONE_AFTER: u8 = 8;

/// Counts the latest requests that were all for the same log.
#[derive(Debug, Default)]
pub struct Streak {
    log: Option<LogIdentity>,
    requests: u8,
}

impl Streak {
    /// Counts a request for `log`.
    pub fn note(&mut self, log: LogIdentity) {
        let is_same = self.log.replace(log) == Some(log);
        self.requests = if is_same { self.requests.saturating_add(1) } else { 1 };
    }

    /// Returns whether the log of the last request is the only busy one.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.requests >= ALONE_AFTER
    }
}
