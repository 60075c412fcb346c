//! Tracks whether the records that a command has sent were stored.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use tidelog_client::{Delivery, ProduceError};

/// Maximum number of sent records whose results are still to be counted. The producer's own limit is not enough, as it
/// covers only records in flight. Results are counted in send order, so acknowledged records can pile up behind one
/// slow partition.
const WAITING_MAX: usize = 1 << 18;

/// The number of sent records between two checks for results. Checking after every record would be wasteful: a check
/// takes locks, and results arrive a whole batch at a time.
const LOOK_EVERY: usize = 256;

/// Tracks the results of sent records, in send order. `P` identifies a record's position in the input.
#[derive(Debug)]
pub struct Deliveries<P> {
    waiting: VecDeque<(P, Delivery)>,
    counts: DeliveryCounts,
    /// The first record that failed.
    failure: Option<(P, ProduceError)>,
}

/// How many records ended with each kind of result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeliveryCounts {
    /// The number of records that were acknowledged, as `--acks` requires.
    pub acked: u64,
    /// The number of records that are known not to be stored.
    pub refused: u64,
    /// The number of records that were not acknowledged, but may be stored.
    pub unknown: u64,
    /// The number of acknowledged records that were sent after the first failed record.
    pub behind_failure: u64,
}

impl<P> Default for Deliveries<P> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), counts: DeliveryCounts::default(), failure: None }
    }
}

impl<P> Deliveries<P> {
    /// Adds a sent record. If more than `WAITING_MAX` results are outstanding, waits for the oldest results.
    pub async fn push(&mut self, place: P, delivery: Delivery) {
        self.waiting.push_back((place, delivery));
        if self.waiting.len().is_multiple_of(LOOK_EVERY) {
            self.collect_ready();
        }
        while self.waiting.len() > WAITING_MAX {
            self.collect_one().await;
            // Also count all other available results. Otherwise the queue would stay full, and a failure further back
            // in it would be noticed late.
            self.collect_ready();
        }
    }

    /// Counts the available results in send order, up to the first record still in flight. Does not wait.
    pub fn collect_ready(&mut self) {
        while let Some((_, delivery)) = self.waiting.front_mut() {
            let Poll::Ready(result) = Pin::new(delivery).poll(&mut Context::from_waker(Waker::noop())) else { return };
            self.count(result.map(drop));
        }
    }

    /// Waits for the results of all records.
    pub async fn collect_all(&mut self) {
        while !self.waiting.is_empty() {
            self.collect_one().await;
        }
    }

    async fn collect_one(&mut self) {
        if let Some((_, delivery)) = self.waiting.front_mut() {
            let result = delivery.await;
            self.count(result.map(drop));
        }
    }

    fn count(&mut self, result: Result<(), ProduceError>) {
        let Some((place, _)) = self.waiting.pop_front() else { return };
        match result {
            Ok(()) => {
                self.counts.acked += 1;
                self.counts.behind_failure += u64::from(self.failure.is_some());
            }
            Err(error) => {
                let count = if error.may_be_stored() { &mut self.counts.unknown } else { &mut self.counts.refused };
                *count += 1;
                self.failure.get_or_insert((place, error));
            }
        }
    }

    /// Returns the number of sent records whose results are still to be counted.
    pub fn waiting(&self) -> u64 {
        self.waiting.len() as u64
    }

    pub const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    pub const fn counts(&self) -> DeliveryCounts {
        self.counts
    }

    /// Takes the error of the first failed record, together with the record's position in the input.
    pub const fn take_failure(&mut self) -> Option<(P, ProduceError)> {
        self.failure.take()
    }
}

impl fmt::Display for DeliveryCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let were = |count| if count == 1 { "record was" } else { "records were" };
        write!(f, "{} {} stored", self.acked, were(self.acked))?;
        if self.refused > 0 {
            write!(f, ", {} {} not", self.refused, were(self.refused))?;
        }
        match self.unknown {
            0 => Ok(()),
            1 => f.write_str(", 1 record may be stored or not"),
            unknown => write!(f, ", {unknown} records may be stored or not"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_shown_as_a_sentence() {
        let counts = DeliveryCounts { acked: 1, ..DeliveryCounts::default() };
        assert_eq!(counts.to_string(), "1 record was stored");
        let counts = DeliveryCounts { acked: 2, refused: 1, unknown: 1, behind_failure: 1 };
        assert_eq!(counts.to_string(), "2 records were stored, 1 record was not, 1 record may be stored or not");
    }
}
