//! A set of periods that do not count as age.

use std::ops::Range;
use std::time::Duration;

/// Periods in milliseconds since the Unix epoch, oldest first. None is empty, and no two overlap or touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Periods(Vec<Range<i64>>);

impl Periods {
    /// Returns the periods that end after `time_ms`, oldest first.
    pub fn ending_after(&self, time_ms: i64) -> impl DoubleEndedIterator<Item = Range<i64>> {
        self.0[self.0.partition_point(|period| period.end <= time_ms)..].iter().cloned()
    }

    /// Returns when `span` has passed after `from_ms`, if these periods do not count.
    #[must_use]
    pub fn after(&self, from_ms: i64, span: Duration) -> i64 {
        let mut end_ms = from_ms.saturating_add(millis(span));
        for period in self.ending_after(from_ms) {
            let start_ms = period.start.max(from_ms);
            if start_ms >= end_ms {
                break;
            }
            end_ms = end_ms.saturating_add_unsigned(period.end.abs_diff(start_ms));
        }
        end_ms
    }

    /// Returns the latest time from which `span` has passed at `now_ms`, if these periods do not count.
    #[must_use]
    pub fn before(&self, now_ms: i64, span: Duration) -> i64 {
        let mut start_ms = now_ms.saturating_sub(millis(span));
        for period in self.iter().rev().filter(|period| period.start < now_ms) {
            let end_ms = period.end.min(now_ms);
            if end_ms <= start_ms {
                break;
            }
            start_ms = start_ms.saturating_sub_unsigned(end_ms.abs_diff(period.start));
        }
        start_ms
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = Range<i64>> + ExactSizeIterator {
        self.0.iter().cloned()
    }

    /// Returns these periods and a further one.
    pub(super) fn with(&self, period: Range<i64>) -> Self {
        self.iter().chain([period]).collect()
    }

    /// Returns the time that both sets contain.
    pub(super) fn intersection(&self, other: &Self) -> Self {
        let mut common = Vec::new();
        for own in self.iter() {
            let overlapping = other.ending_after(own.start).take_while(|theirs| theirs.start < own.end);
            common.extend(overlapping.map(|theirs| own.start.max(theirs.start)..own.end.min(theirs.end)));
        }
        Self(common)
    }
}

impl FromIterator<Range<i64>> for Periods {
    /// Joins the periods that overlap, so that no time counts twice.
    fn from_iter<I: IntoIterator<Item = Range<i64>>>(periods: I) -> Self {
        let mut periods: Vec<_> = periods.into_iter().filter(|period| !period.is_empty()).collect();
        periods.sort_unstable_by_key(|period| period.start);
        periods.dedup_by(|later, earlier| {
            let overlaps = later.start <= earlier.end;
            if overlaps {
                earlier.end = earlier.end.max(later.end);
            }
            overlaps
        });
        Self(periods)
    }
}

fn millis(span: Duration) -> i64 {
    i64::try_from(span.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ranges() -> impl Strategy<Value = Vec<Range<i64>>> {
        prop::collection::vec((0..100_i64, 0..20_i64).prop_map(|(start, length)| start..start + length), 0..6)
    }

    fn has(ranges: &[Range<i64>], ms: i64) -> bool {
        ranges.iter().any(|range| range.contains(&ms))
    }

    proptest! {
        #[test]
        fn overlapping_periods_count_once(ranges in ranges(), time_ms in 0..120_i64, span_ms in 1..60_u8) {
            let periods = Periods::from_iter(ranges.clone());
            let span = Duration::from_millis(span_ms.into());
            let last = usize::from(span_ms) - 1;
            let is_counted = |ms: &i64| !has(&ranges, *ms);
            prop_assert_eq!(Some(periods.after(time_ms, span) - 1), (time_ms..).filter(is_counted).nth(last));
            prop_assert_eq!(Some(periods.before(time_ms, span)), (-99..time_ms).rev().filter(is_counted).nth(last));
        }

        #[test]
        fn the_intersection_has_the_time_of_both(one in ranges(), other in ranges()) {
            let expected = (0..120).filter(|ms| has(&one, *ms) && has(&other, *ms)).map(|ms| ms..ms + 1);
            let expected: Periods = expected.collect();
            prop_assert_eq!(Periods::from_iter(one).intersection(&Periods::from_iter(other)), expected);
        }
    }

    #[test]
    fn nothing_is_old_if_all_the_past_is_lost() {
        let periods = Periods::default().with(i64::MIN..1000);
        assert_eq!([10, 11].map(|ms| periods.before(1010, Duration::from_millis(ms))), [1000, i64::MIN]);
    }
}
