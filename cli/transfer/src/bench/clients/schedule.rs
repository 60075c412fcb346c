//! When each record is due.

use std::time::{Duration, Instant};

/// Time for the clients to prepare once all are connected.
const SET_UP: Duration = Duration::from_millis(200);

/// The schedule of all clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    /// When the first record is due.
    pub start: Instant,
    /// The end of the warm-up. Latencies of records that are due earlier do not count.
    pub(super) warm_end: Instant,
    pub(super) end: Instant,
    clients: u32,
    /// Records per second over all clients. `None` if a record is due as soon as its client is ready.
    pub(super) rate: Option<u32>,
}

impl Schedule {
    /// Creates a schedule that starts shortly.
    pub(crate) fn new(clients: u32, rate: Option<u32>, warm_up: Duration, duration: Duration) -> Self {
        let start = Instant::now() + SET_UP;
        Self { start, warm_end: start + warm_up, end: start + warm_up + duration, clients, rate }
    }

    /// Returns when record `number` of a client is due, or `None` if that is after the end of the benchmark. With a
    /// fixed rate, time slots are assigned to the clients round-robin. Without one, the record is due `now`.
    pub(super) fn due(&self, client: u32, number: u64, now: Instant) -> Option<Instant> {
        let due = match self.rate {
            None => now.max(self.start),
            Some(rate) => {
                let place = u128::from(number) * u128::from(self.clients) + u128::from(client);
                let nanos = place * 1_000_000_000 / u128::from(rate);
                self.start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
            }
        };
        (due < self.end).then_some(due)
    }

    /// Returns the number of records of all clients that are due between the end of the warm-up and `end`; `None`
    /// without a rate.
    pub(super) fn due_until(&self, end: Instant) -> Option<u64> {
        let nanos = end.saturating_duration_since(self.warm_end).as_nanos();
        self.rate.map(|rate| u64::try_from(nanos * u128::from(rate) / 1_000_000_000).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_take_turns_and_end_together() {
        let schedule = Schedule::new(2, Some(4), Duration::from_secs(1), Duration::from_secs(1));
        let due =
            |client, number| schedule.due(client, number, schedule.start).map(|due| (due - schedule.start).as_millis());
        assert_eq!([due(0, 0), due(1, 0), due(0, 1), due(1, 3)], [Some(0), Some(250), Some(500), Some(1750)]);
        assert_eq!((due(0, 4), due(1, 4)), (None, None));
        assert_eq!(schedule.due_until(schedule.end), Some(4));
    }
}
