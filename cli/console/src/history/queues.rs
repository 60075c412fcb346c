//! Samples of a queue, and the rates between them.

use std::collections::VecDeque;

use tidelog_command::views::queues::{Summary, unsettled};

/// The window over which a queue's rates and backlog trend are computed: one minute, plus slack for a late sample.
const FLOW_MS: i64 = 65_000;

/// The counts of a queue at one time.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueSample {
    pub(super) time_ms: i64,
    pub(super) unsettled: u64,
    /// The sum of the topic's end offsets.
    produced: u64,
    accepted: u64,
}

/// How a queue changed between two samples.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Flow {
    /// Records produced to the topic per second, including those that the queue skips.
    pub(crate) produced: f64,
    /// Records accepted by members per second.
    pub(crate) accepted: f64,
    /// Whether the backlog is growing, shrinking or steady, as text for the page.
    pub(crate) trend: &'static str,
}

impl QueueSample {
    /// Takes a sample of a queue. Returns `None` if its record counts could not be looked up.
    pub(super) fn of(queue: &Summary, time_ms: i64) -> Option<Self> {
        let (produced, accepted) = (queue.sum(|it| it.end_offset)?, queue.sum(|it| it.accepted)?);
        Some(Self { time_ms, unsettled: queue.sum(unsettled)?, produced, accepted })
    }

    /// Returns the same counts for a later time.
    pub(super) const fn repeated(self, time_ms: i64) -> Self {
        Self { time_ms, ..self }
    }

    /// Computes the rates and the backlog trend since the sample `before`. Returns `None` if no time has passed, or if
    /// the counters were reset because the queue was recreated.
    pub(super) fn since(&self, before: &Self) -> Option<Flow> {
        let seconds = Some(self.time_ms - before.time_ms).filter(|ms| *ms > 0)? as f64 / 1000.0;
        let produced = self.produced.checked_sub(before.produced)?;
        let accepted = self.accepted.checked_sub(before.accepted)?;
        // The backlog fluctuates with the records in flight. Treat it as steady if it changed by at most 1% of the
        // records accepted in the interval.
        let trend = match self.unsettled.abs_diff(before.unsettled) {
            change if change <= accepted / 100 => "steady",
            _ if self.unsettled > before.unsettled => "growing",
            _ => "shrinking",
        };
        Some(Flow { produced: produced as f64 / seconds, accepted: accepted as f64 / seconds, trend })
    }
}

/// Returns a queue's rates and backlog trend in the minute before `now_ms`; `None` if that minute has fewer than two
/// samples.
pub(super) fn recent_flow(samples: &VecDeque<QueueSample>, now_ms: i64) -> Option<Flow> {
    samples.back()?.since(samples.iter().find(|sample| now_ms - sample.time_ms <= FLOW_MS)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flow_covers_the_last_minute_of_one_queue() {
        let sample =
            |time_ms, produced, accepted| QueueSample { time_ms, unsettled: produced - accepted, produced, accepted };
        let mut samples = VecDeque::from([sample(0, 0, 0), sample(90_000, 100, 100), sample(100_000, 600, 300)]);
        assert_eq!(recent_flow(&samples, 100_000), Some(Flow { produced: 50.0, accepted: 20.0, trend: "growing" }));
        assert_eq!(recent_flow(&samples, 200_000), None);
        samples.push_back(sample(110_000, 600, 0));
        assert_eq!(recent_flow(&samples, 110_000), None, "the queue was created again");
    }
}
