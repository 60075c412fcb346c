//! Fills a topic with the records of one workload, and counts the resulting batches.

use tidelog_benches::Outcome;
use tidelog_benches::raw::settle;

use crate::scale::Scale;
use crate::shape::Shape;
use crate::tidelog::{Produced, Reading, Tidelog};
use crate::values::Values;

/// Number of records that are produced before timing starts, so that the producer is already connected.
const WARM_UP_RECORDS: u64 = 1;

/// The contents of a topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Filled {
    pub(crate) produced: Produced,
    /// Number of records that were produced during the timed part, which excludes the warm-up.
    pub(crate) records: u64,
    /// Number of batches in the topic. `batch_bytes` is their total encoded size.
    pub(crate) batches: u64,
    pub(crate) batch_bytes: u64,
}

impl Filled {
    /// Returns the average size of a batch.
    pub(crate) fn mean_batch_bytes(&self) -> Outcome<usize> {
        Ok(usize::try_from(self.batch_bytes.div_ceil(self.batches.max(1)))?)
    }
}

/// Creates and fills a topic, then counts its contents outside the measured time.
pub(crate) fn fill(tidelog: &Tidelog, shape: Shape, values: &Values, scale: &Scale) -> Outcome<(String, Filled)> {
    let topic = tidelog.create_topic(shape.partitions, &[])?;
    let records = scale.records(shape.record_bytes);
    let sent = values.records(&topic, records);
    let producer = tidelog.warm_producer(&topic, |producer| shape.configure(producer))?;
    settle(tidelog.data_dir())?;
    let produced = tidelog.produce(producer, sent)?;
    let stored = tidelog.consume(&topic, shape.partitions, Reading::Batches)?;
    expect_records(records, stored.records)?;
    let filled = Filled { produced, records, batches: stored.batches, batch_bytes: stored.batch_bytes };
    Ok((topic, filled))
}

/// Checks that a topic holds every sent record exactly once.
pub(crate) fn expect_records(sent: u64, found: u64) -> Outcome<()> {
    let expected = sent + WARM_UP_RECORDS;
    if found == expected { Ok(()) } else { Err(format!("{expected} records were sent and {found} were found").into()) }
}
