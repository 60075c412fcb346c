//! Tracks idempotent producers that must resend failed batches.
//!
//! A producer that a partition does not know may begin at any sequence number, and the partition does not see the
//! batches that fail before they reach it. So the stream fails all later batches too, until the producer resends a
//! failed one.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use tidelog_proto::api::TopicSelector;
use tidelog_proto::batch::ProducerStamp;
use tidelog_proto::ids::{PartitionId, ProducerEpoch, ProducerId, Sequence};

/// Maximum number of producers with failed batches on one stream. The stream ends if there are more.
const PRODUCERS_MAX: usize = 1024;

/// How far one sequence number can be ahead of another: half of the range. Sequence numbers wrap around, so a number
/// that seems further ahead is actually older.
const AHEAD_MAX: u32 = Sequence::MAX.get() / 2;

/// Failed batches of one stream that have not been resent. No I/O, no clock.
///
/// After a failed batch, all later batches of the same producer and partition fail as well, until the producer resends
/// one of them. Otherwise a partition that does not know the producer would accept a later batch as its first. The
/// producer may resume with any of the failed batches, because another leader may have stored the earlier ones
/// meanwhile.
#[derive(Debug, Default)]
pub(super) struct FailedProducers {
    failed: HashMap<Key, Failed>,
}

/// Identifies an entry: the topic (as the client named it), the partition and the producer.
type Key = (TopicSelector, PartitionId, ProducerId);

/// The range of a producer's failed batches, from the first to the most recent.
#[derive(Clone, Copy, Debug)]
struct Failed {
    epoch: ProducerEpoch,
    base_sequence: Sequence,
    last: Sequence,
}

/// The error when more than `PRODUCERS_MAX` producers on one stream have failed batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TooManyProducers;

impl FailedProducers {
    /// The maximum number of producers with failed batches.
    pub(super) const PRODUCERS_MAX: usize = PRODUCERS_MAX;

    /// Returns whether a batch must fail because an earlier batch of its producer failed. The failure is forgotten when
    /// the producer resends a failed batch or starts a new epoch.
    pub(super) fn is_behind(
        &mut self,
        topic: &TopicSelector,
        partition: PartitionId,
        stamp: Option<ProducerStamp>,
    ) -> bool {
        let Some((stamp, base_sequence)) = sequenced(stamp) else {
            return false;
        };
        if self.failed.is_empty() {
            return false;
        }

        let Entry::Occupied(failed) = self.failed.entry((topic.clone(), partition, stamp.id)) else { return false };
        let first = *failed.get();
        if first.epoch == stamp.epoch && ahead_by(first.base_sequence, base_sequence) > AHEAD_MAX {
            // The batch precedes the failed ones, so it overtakes none. The log detects duplicates itself.
            return false;
        }

        let is_new = (1..=AHEAD_MAX).contains(&ahead_by(first.last, base_sequence));
        if first.epoch != stamp.epoch || !is_new {
            failed.remove();
            return false;
        }
        failed.into_mut().last = base_sequence;
        true
    }

    /// Forgets a producer's failure once a batch is appended at or after the first failed sequence number. Such an
    /// append shows that the producer has resent the failed batch.
    pub(super) fn forget(&mut self, topic: &TopicSelector, partition: PartitionId, stamp: Option<ProducerStamp>) {
        if self.failed.is_empty() {
            return;
        }
        let Some((stamp, base_sequence)) = sequenced(stamp) else { return };
        if let Entry::Occupied(failed) = self.failed.entry((topic.clone(), partition, stamp.id)) {
            let first = *failed.get();
            if first.epoch == stamp.epoch && ahead_by(first.base_sequence, base_sequence) <= AHEAD_MAX {
                failed.remove();
            }
        }
    }

    /// Records that a batch failed.
    ///
    /// # Errors
    /// Too many producers have failed batches.
    pub(super) fn note(
        &mut self,
        topic: &TopicSelector,
        partition: PartitionId,
        stamp: Option<ProducerStamp>,
    ) -> Result<(), TooManyProducers> {
        let Some((stamp, base_sequence)) = sequenced(stamp) else {
            return Ok(());
        };
        let count = self.failed.len();
        let epoch = stamp.epoch;
        match self.failed.entry((topic.clone(), partition, stamp.id)) {
            Entry::Occupied(mut failed) if failed.get().epoch == epoch => {
                let failed = failed.get_mut();
                if ahead_by(failed.base_sequence, base_sequence) > AHEAD_MAX {
                    failed.base_sequence = base_sequence;
                }
                // After a failed retry, the batches that follow it must fail again.
                failed.last = base_sequence;
            }
            Entry::Vacant(_) if count >= PRODUCERS_MAX => return Err(TooManyProducers),
            entry => _ = entry.insert_entry(Failed { epoch, base_sequence, last: base_sequence }),
        }
        Ok(())
    }
}

/// Returns the producer and sequence of an idempotent batch.
fn sequenced(stamp: Option<ProducerStamp>) -> Option<(ProducerStamp, Sequence)> {
    stamp.and_then(|stamp| Some((stamp, stamp.base_sequence?)))
}

/// Returns how far `later` is ahead of `earlier`, with wraparound.
fn ahead_by(earlier: Sequence, later: Sequence) -> u32 {
    let sequences = Sequence::MAX.get() + 1;
    (later.get() + sequences - earlier.get()) % sequences
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic() -> TopicSelector {
        TopicSelector::Name(tidelog_proto::ids::TopicName::new("t").unwrap())
    }

    fn stamp(id: u64, epoch: u16, sequence: u32) -> Option<ProducerStamp> {
        let base_sequence = Some(Sequence::new(sequence));
        Some(ProducerStamp { id: ProducerId::new(id), epoch: ProducerEpoch::new(epoch), base_sequence })
    }

    fn is_behind(failed: &mut FailedProducers, stamp: Option<ProducerStamp>) -> bool {
        failed.is_behind(&topic(), PartitionId::new(0), stamp)
    }

    #[test]
    fn later_batches_fail_until_the_first_is_resent() {
        let mut failed = FailedProducers::default();
        failed.note(&topic(), PartitionId::new(0), stamp(1, 0, 10)).unwrap();
        assert!(is_behind(&mut failed, stamp(1, 0, 11)));
        failed.note(&topic(), PartitionId::new(0), stamp(1, 0, 11)).unwrap();
        assert!(is_behind(&mut failed, stamp(1, 0, 12)));
        assert!(!is_behind(&mut failed, stamp(1, 0, 9)), "the log decides about a duplicate of an older batch");
        assert!(!is_behind(&mut failed, stamp(1, 0, 10)));
        assert!(!is_behind(&mut failed, stamp(1, 0, 11)));
    }

    /// Batches fail on this broker, and the producer resends them to another leader. When this broker leads again, it
    /// must accept the producer, although it never sees the first failed batch again.
    #[test]
    fn producer_that_continued_elsewhere_is_accepted_once_it_resends() {
        let mut failed = FailedProducers::default();
        failed.note(&topic(), PartitionId::new(0), stamp(1, 0, 10)).unwrap();
        assert!(is_behind(&mut failed, stamp(1, 0, 11)));
        assert!(
            is_behind(&mut failed, stamp(1, 0, 50)),
            "it may have been in flight before the producer saw the failure"
        );
        assert!(is_behind(&mut failed, stamp(1, 0, 51)));
        assert!(!is_behind(&mut failed, stamp(1, 0, 50)));
        assert!(!is_behind(&mut failed, stamp(1, 0, 51)));
    }

    #[test]
    fn later_batches_fail_again_after_a_failed_retry() {
        for retried in [9, 10] {
            let mut failed = FailedProducers::default();
            for sequence in [10, 11, retried] {
                failed.note(&topic(), PartitionId::new(0), stamp(1, 0, sequence)).unwrap();
            }
            assert!(is_behind(&mut failed, stamp(1, 0, retried + 1)));
            assert!(!is_behind(&mut failed, stamp(1, 0, retried)));
        }
    }

    #[test]
    fn failure_is_cleared_when_the_resent_batch_is_appended() {
        let mut failed = FailedProducers::default();
        failed.note(&topic(), PartitionId::new(0), stamp(1, 0, 10)).unwrap();
        failed.forget(&topic(), PartitionId::new(0), stamp(1, 0, 9));
        assert!(is_behind(&mut failed, stamp(1, 0, 11)));
        failed.forget(&topic(), PartitionId::new(0), stamp(1, 0, 10));
        assert!(!is_behind(&mut failed, stamp(1, 0, 11)));
    }

    #[test]
    fn other_producers_partitions_and_epochs_are_not_affected() {
        let mut failed = FailedProducers::default();
        failed.note(&topic(), PartitionId::new(0), stamp(1, 0, 10)).unwrap();
        assert!(!is_behind(&mut failed, stamp(2, 0, 11)));
        assert!(!is_behind(&mut failed, None));
        assert!(!failed.is_behind(&topic(), PartitionId::new(1), stamp(1, 0, 11)));
        assert!(!is_behind(&mut failed, stamp(1, 1, 0)), "a new epoch ends the failed state");
        assert!(!is_behind(&mut failed, stamp(1, 1, 1)));
    }

    #[test]
    fn order_continues_when_sequences_wrap_around() {
        let mut failed = FailedProducers::default();
        failed.note(&topic(), PartitionId::new(0), stamp(1, 0, Sequence::MAX.get())).unwrap();
        assert!(is_behind(&mut failed, stamp(1, 0, 3)));
    }

    #[test]
    fn number_of_tracked_producers_is_bounded() {
        let mut failed = FailedProducers::default();
        let mut note = |id: u64| failed.note(&topic(), PartitionId::new(0), stamp(id, 0, 0));
        for id in 0..PRODUCERS_MAX as u64 {
            note(id).unwrap();
        }
        assert_eq!(note(PRODUCERS_MAX as u64), Err(TooManyProducers));
        assert_eq!(note(0), Ok(()));
    }
}
