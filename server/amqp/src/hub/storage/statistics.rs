//! The counts and rates of a stored queue, for monitoring. Reading them is no use of the queue.

use std::time::Duration;

use tidelog_proto::api::v1;
use tokio::time::{Instant, timeout};

use super::CALL_TIMEOUT;
use crate::hub::Hub;
use crate::topology::entry::{Declared, Totals};
use crate::wire::fault::Result;

/// The least time between two totals that are kept for rates.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Statistics {
    pub(crate) ready: u64,
    pub(crate) unacknowledged: u64,
    pub(crate) consumers: u64,
    pub(crate) totals: Totals,
    /// The totals of an earlier call at this broker, if there was one.
    pub(crate) earlier: Option<Totals>,
}

impl Hub {
    pub(crate) async fn statistics(&self, queue: &Declared) -> Result<Statistics> {
        let native = self.ready(queue).or_else(|fault| self.adoptable(&queue.native).ok_or(fault))?;
        let described = timeout(CALL_TIMEOUT, self.describe(&native)).await??;
        let counts = self.counts_of(queue, &native, &described);
        let sum = |count: fn(&v1::QueuePartition) -> u64| described.partitions.iter().map(count).sum::<u64>();
        let unacknowledged = sum(|it| it.acquired);
        let totals = Totals {
            at: Instant::now(),
            published: sum(|it| it.end_offset),
            delivered: sum(|it| it.accepted) + unacknowledged,
        };
        let mut samples = queue.samples.lock();
        let is_first = samples.is_empty();
        if samples.last().is_none_or(|last| last.at.elapsed() >= SAMPLE_INTERVAL) {
            *samples = samples.last().copied().into_iter().chain([totals]).collect();
        }
        let earlier = samples.first().copied().filter(|_| !is_first);
        Ok(Statistics { ready: counts.ready, unacknowledged, consumers: counts.consumers, totals, earlier })
    }
}
