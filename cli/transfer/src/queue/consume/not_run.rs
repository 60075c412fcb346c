//! Decides whether the exit codes 126 and 127 are a fault of the worker or of one record.
//!
//! A shell exits with them if it cannot execute or find a program. If the command of `--exec` is mistyped, no record
//! may lose an attempt. But a script may also call a missing program for some records only.

use std::cell::Cell;

const CODES: [i32; 2] = [126, 127];

/// After a command has run, this many new records in a row may fail with the codes before the worker stops. The
/// command itself may have been removed.
const TOLERATED: u32 = 10;

/// A record that was released this often loses an attempt, because it would otherwise be first in line at every start.
const RELEASES_MAX: u32 = 3;

/// What follows from an exit code that says that a program did not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Blame {
    pub(super) is_attempt: bool,
    pub(super) stops: bool,
}

/// The history of a worker's exit codes.
#[derive(Debug, Default)]
pub(super) struct NotRun {
    tolerated: Cell<u32>,
}

impl NotRun {
    /// Notes how a command has ended for an `attempt` of a record. Returns `None` for all other exit codes.
    pub(super) fn blame(&self, code: Option<i32>, attempt: u32, delivery_count: u32) -> Option<Blame> {
        if !code.is_some_and(|code| CODES.contains(&code)) {
            self.tolerated.set(TOLERATED);
            return None;
        }
        let tolerated = self.tolerated.get();
        self.tolerated.set(tolerated.saturating_sub((attempt == 1).into()));
        let releases = delivery_count.saturating_sub(attempt);
        Some(Blame { is_attempt: tolerated > 0 || releases >= RELEASES_MAX, stops: tolerated == 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_blamed_if_the_command_works_for_others_or_the_record_stops_every_worker() {
        let history = NotRun::default();
        let blame =
            |attempt, deliveries| history.blame(Some(127), attempt, deliveries).map(|it| (it.is_attempt, it.stops));
        assert_eq!([blame(1, 1), blame(1, 3), blame(5, 5)], [Some((false, true)); 3]);
        assert_eq!(blame(1, 4), Some((true, true)));
        assert_eq!(history.blame(Some(1), 1, 1), None);
        assert!((2..30).all(|attempt| blame(attempt, attempt) == Some((true, false))));
        assert!((0..TOLERATED).all(|_| blame(1, 1) == Some((true, false))));
        assert_eq!(blame(1, 1), Some((false, true)));
    }
}
