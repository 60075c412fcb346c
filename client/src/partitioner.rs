//! Partitioners: choose the partition of each record.

mod key_hash;
mod round_robin;
mod sticky;

use std::fmt::Debug;

pub use key_hash::KeyHash;
pub use round_robin::RoundRobin;
pub use sticky::Sticky;
use tidelog_proto::ids::{PartitionId, TopicName};
pub use tidelog_proto::key_hash::murmur2;

/// The properties of a record that a partitioner may use.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct PartitionRequest<'a> {
    /// The topic of the record.
    pub topic: &'a TopicName,
    /// The key of the record.
    pub key: Option<&'a [u8]>,
    /// The approximate size of the record in its batch.
    pub record_bytes: usize,
    /// The number of partitions of the topic, at least 1. Partitions are numbered from 0.
    pub partition_count: u32,
    /// The partitions that have a leader, ascending; empty if none has.
    pub available: &'a [PartitionId],
}

/// Chooses a partition for every record that does not specify its own.
///
/// The partitioner must not block, because it runs under the producer's lock.
pub trait Partitioner: Debug + Send + 'static {
    /// Returns the record's partition, which must be below `partition_count`. Otherwise `send` fails.
    fn partition(&mut self, request: &PartitionRequest<'_>) -> PartitionId;

    /// Drops any state about a topic that was deleted. By default, it does nothing.
    fn forget(&mut self, _topic: &TopicName) {}
}

/// Returns `available[place % available.len()]`, where `available` lists the partitions that have a leader. If no
/// partition has a leader, chooses among all partitions instead.
fn at_place(request: &PartitionRequest<'_>, place: u64) -> PartitionId {
    let available = request.available;
    if available.is_empty() {
        let number = place % u64::from(request.partition_count.max(1));
        return PartitionId::new(u32::try_from(number).unwrap_or(0));
    }
    let place = place % available.len() as u64;
    usize::try_from(place).ok().and_then(|place| available.get(place).copied()).unwrap_or(available[0])
}
