//! Decides when a producer, consumer or queue member leaves a broker after the metadata names another leader.
//!
//! A former leader may hang, and never answer. What the client still awaits from it decides how long the client stays.

use std::time::Duration;

/// How long a former leader may take to answer what it has accepted.
const GRACE: Duration = Duration::from_millis(500);

/// The requests that a former leader has not answered.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Unanswered {
    /// The new leader can serve them at once.
    Reads,
    /// Idempotent batches, or settlements and credit. The answer saves sending them again.
    RepeatableWrites,
    /// Batches that would be stored twice if they were sent again.
    OtherWrites,
}

impl Unanswered {
    /// Returns how long the client waits for the former leader; `None` if it waits as long as for a leader.
    pub(crate) const fn grace(self) -> Option<Duration> {
        match self {
            Self::Reads => Some(Duration::ZERO),
            Self::RepeatableWrites => Some(GRACE),
            Self::OtherWrites => None,
        }
    }

    /// Checks whether the client leaves the former leader after it has waited this long.
    pub(crate) fn is_overdue(self, waited: Duration) -> bool {
        self.grace().is_some_and(|grace| waited >= grace)
    }
}
