//! Remembers when a queue first saw each record committed.
//!
//! After a clock was ahead, the append times in the log lie in the future, and say nothing about a record's age. A
//! record is at least as old as the time since the queue first saw it, so its time to live can still run out.

use std::time::Duration;

use tidelog_proto::ids::Offset;
use tokio::time::Instant;

/// The most high watermarks that are kept. Beyond that, every second one is dropped. Its records then seem younger,
/// which only keeps them longer.
const ENTRIES_MAX: usize = 256;

/// High watermarks in ascending order, each with the time at which it was first seen.
#[derive(Debug, Default)]
pub(super) struct FirstSeenTimes(Vec<(Offset, Instant)>);

impl FirstSeenTimes {
    /// Notes that all records below `high_watermark` exist at `now`.
    pub(super) fn note(&mut self, high_watermark: Offset, now: Instant) {
        if self.0.last().is_some_and(|(last, _)| *last >= high_watermark) {
            return;
        }
        if self.0.len() == ENTRIES_MAX {
            self.0 = self.0.iter().copied().skip(1).step_by(2).collect();
        }
        self.0.push((high_watermark, now));
    }

    /// Returns a lower bound for the age of the record at `offset`.
    pub(super) fn age(&self, offset: Offset, now: Instant) -> Duration {
        let first = self.0.get(self.0.partition_point(|(end, _)| *end <= offset));
        first.map_or(Duration::ZERO, |(_, seen)| now.saturating_duration_since(*seen))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: each read started the time to live anew, so a delay queue drained one cache at a time.
    #[test]
    fn a_backlog_ages_together_and_no_record_seems_older_than_it_is() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut first_seen = FirstSeenTimes::default();
        first_seen.note(Offset::new(100), at(0));
        first_seen.note(Offset::new(100), at(5));
        assert_eq!([0, 99, 100].map(|offset| first_seen.age(Offset::new(offset), at(5)).as_secs()), [5, 5, 0]);

        for offset in 100..2000 {
            first_seen.note(Offset::new(offset + 1), at(offset));
        }
        assert!(first_seen.0.len() <= ENTRIES_MAX);
        for offset in 100..2000 {
            let age = first_seen.age(Offset::new(offset), at(2000)).as_secs();
            assert!((1..=2000 - offset).contains(&age), "{offset} {age}");
        }
    }
}
