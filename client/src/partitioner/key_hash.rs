//! Chooses a record's partition by hashing its key, like Kafka's Java client.

use tidelog_proto::ids::{PartitionId, TopicName};
use tidelog_proto::key_hash::partition_for_key;

use super::{PartitionRequest, Partitioner, Sticky};

/// Assigns records by the hash of their key, so records with equal keys share a partition. Records without a key go to
/// [`Sticky`]. This is the default.
///
/// Given the same number of partitions, a key goes to the same partition as with Kafka's Java client.
#[derive(Clone, Debug, Default)]
pub struct KeyHash {
    without_key: Sticky,
}

impl KeyHash {
    /// Creates the partitioner. Records without a key go to one partition until it has received `batch_bytes` bytes,
    /// and then to another.
    #[must_use]
    pub fn new(batch_bytes: usize) -> Self {
        Self { without_key: Sticky::new(batch_bytes) }
    }
}

impl Partitioner for KeyHash {
    fn partition(&mut self, request: &PartitionRequest<'_>) -> PartitionId {
        match request.key {
            // Hash over all partitions, including those without a leader. Otherwise keys would move whenever a
            // partition loses its leader.
            Some(key) => partition_for_key(key, request.partition_count),
            None => self.without_key.partition(request),
        }
    }

    fn forget(&mut self, topic: &TopicName) {
        self.without_key.forget(topic);
    }
}

#[cfg(test)]
mod tests {
    use tidelog_proto::key_hash::murmur2;

    use super::*;

    #[test]
    fn hashes_equal_those_of_kafkas_java_client() {
        // The cases of Kafka's own UtilsTest.testMurmur2.
        assert_eq!(murmur2(b"21"), -973_932_308);
        assert_eq!(murmur2(b"foobar"), -790_332_482);
        assert_eq!(murmur2(b"a-little-bit-long-string"), -985_981_536);
        assert_eq!(murmur2(b"a-little-bit-longer-string"), -1_486_304_829);
        assert_eq!(murmur2(b"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8"), -58_897_971);
        assert_eq!(murmur2(b"abc"), 479_470_107);
    }

    #[test]
    fn a_key_keeps_its_partition_when_leaders_change() {
        let topic = TopicName::new("t").unwrap();
        let all: Vec<PartitionId> = (0..6).map(PartitionId::new).collect();
        let mut partitioner = KeyHash::new(100);
        let mut with = |available| {
            let request = PartitionRequest {
                topic: &topic,
                key: Some(b"foobar"),
                record_bytes: 10,
                partition_count: 6,
                available,
            };
            partitioner.partition(&request).get()
        };
        let positive = (-790_332_482_i32).cast_unsigned() & 0x7fff_ffff;
        assert_eq!(with(&all), positive % 6);
        assert_eq!(with(&all[..2]), positive % 6);
        assert_eq!(with(&[]), positive % 6);
    }
}
