//! Fetches from one broker of the source, while the writers commit the previous response.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use tidelog_broker::connections::in_flight::InFlightBudget;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::error::CopyError;
use super::partition::{Assignment, Partition};
use crate::run::Run;
use crate::source::Source;

/// The most bytes that a fetch asks for.
const RESPONSE_BYTES: i32 = 8 * 1024 * 1024;

/// The most partitions of a request. Further ones take turns.
const PARTITIONS_MAX: usize = 4000;

/// How long the source may hold a fetch while it has no records.
const WAIT_MS: i32 = 500;

/// The same for a fetch that lacks a partition, because that partition must wait for the next fetch.
const SHORT_WAIT_MS: i32 = 20;

/// The least time between two fetches of a link that has caught up. It makes both sides work on larger responses.
const LINGER: Duration = Duration::from_millis(50);

/// How long a fetch waits for a partition whose writer is busy.
const WRITER_WAIT: Duration = Duration::from_millis(100);

struct Link {
    run: Arc<Run>,
    address: String,
    source: Source,
    budget: InFlightBudget,
    /// Ordered by `served_at`. The source fills a response from the front, so this order lets all partitions take
    /// turns.
    partitions: Vec<Partition>,
}

pub(super) async fn run(run: Arc<Run>, address: String, mut assignments: watch::Receiver<Vec<Assignment>>) {
    let mut link = Link {
        source: run.source(),
        budget: run.node().plane.in_flight_budget(),
        partitions: Vec::new(),
        run,
        address,
    };
    assignments.mark_changed();
    while let Ok(has_changed) = assignments.has_changed() {
        if has_changed {
            link.assign(&assignments.borrow_and_update());
        }
        for partition in &mut link.partitions {
            partition.prepare().await;
        }
        link.await_writers().await;
        let next_at = link.fetch().await;
        if next_at > Instant::now() {
            sleep_until(next_at).await;
        }
    }
}

impl Link {
    /// Replaces the partitions. One whose assignment is unchanged keeps its session.
    fn assign(&mut self, assignments: &[Assignment]) {
        let mut new: BTreeMap<_, _> = assignments.iter().map(|assignment| (assignment.log, assignment)).collect();
        self.partitions.retain(|known| new.get(&known.assignment.log) == Some(&&known.assignment));
        for known in &self.partitions {
            new.remove(&known.assignment.log);
        }
        self.partitions.extend(new.into_values().map(|assignment| Partition::new(&self.run, assignment.clone())));
    }

    /// Waits for a busy writer, unless another partition has records to fetch.
    async fn await_writers(&mut self) {
        let busy: Vec<_> =
            self.partitions.iter().filter_map(Partition::busy_writer).map(|it| Box::pin(it.room())).collect();
        if !busy.is_empty() && !self.partitions.iter().any(|it| it.is_behind && it.position().is_some()) {
            drop(timeout(WRITER_WAIT, select_all(busy)).await);
        }
    }

    /// Fetches once, and passes the answers on. Returns when the next fetch is due.
    async fn fetch(&mut self) -> Instant {
        let began = Instant::now();
        let ready = self
            .partitions
            .iter()
            .enumerate()
            .filter_map(|(number, it)| Some((number, (&it.assignment.source_partition, it.position()?))));
        let (numbers, positions): (Vec<_>, Vec<_>) = ready.take(PARTITIONS_MAX).unzip();
        if numbers.is_empty() {
            return began + LINGER;
        }

        let has_too_many = numbers.len() == PARTITIONS_MAX;
        let is_urgent = has_too_many || self.partitions.iter().any(|it| it.busy_writer().is_some());
        let rate = self.run.changes.definition.rate_bytes;
        let max_bytes =
            rate.and_then(|rate| i32::try_from(rate).ok()).map_or(RESPONSE_BYTES, |it| it.min(RESPONSE_BYTES));
        let wait_ms = if is_urgent { SHORT_WAIT_MS } else { WAIT_MS };

        let fetched = match self.source.fetch(&self.address, &positions, max_bytes, wait_ms).await {
            Ok(fetched) => fetched,
            Err(error) => {
                self.run.layout_is_outdated.notify_one();
                let error = CopyError::Source(error);
                self.partitions.iter_mut().for_each(|partition| partition.fail(&error));
                return began + LINGER;
            }
        };

        let connection = self.source.connects;
        let mut bytes = 0;
        let mut is_behind = false;
        for (number, answer) in numbers.into_iter().zip(fetched.partitions) {
            let Some(answer) = answer else { continue };
            let partition = &mut self.partitions[number];
            bytes += answer.records.0.iter().map(|records| records.len() as u64).sum::<u64>();
            let has_moved = partition.take(&answer, began, connection, &mut self.source, &self.budget).await;
            is_behind |= has_moved && partition.is_behind;
            if has_moved || (has_too_many && !partition.is_behind) {
                partition.served_at = Some(began);
            }
        }
        self.partitions.sort_by_key(|partition| partition.served_at);
        self.run.fetched_bytes.inc_by(bytes);

        // A link that is behind fetches again at once, as far as the mirror's rate and the source's quota allow.
        let mut next_at = if is_behind { began } else { began + LINGER };
        if let Some(rate) = rate {
            let mut paced_until = self.run.paced_until.lock();
            *paced_until = paced_until.max(began) + Duration::from_micros(bytes * 1_000_000 / rate.max(1));
            next_at = next_at.max(*paced_until);
        }
        next_at.max(Instant::now() + fetched.throttle)
    }
}
