//! Decides with which batch an unknown producer may begin.
//!
//! If that batch is above sequence 0, either the partition has forgotten the producer, or the batch has overtaken one
//! that waits at a former leader. Only the producer knows which, and it tells by the batch that it retries first.

use std::collections::HashMap;

use tidelog_proto::batch::ProducerStamp;
use tidelog_proto::ids::{LeaderEpoch, ProducerEpoch, ProducerId, Sequence};

use super::{BATCHES_MAX, is_after};

/// All rejections are forgotten at this number of producers. By then, most of them have long stopped retrying.
const PRODUCERS_MAX: usize = 16 * 1024;

/// A producer that sends this many later batches, more than it can have in flight, has given up the rejected one.
const LATER_BATCHES_MAX: usize = 2 * BATCHES_MAX;

/// The oldest rejected batch of each producer that has no committed one.
#[derive(Debug, Default)]
pub(crate) struct FirstBatches {
    rejected: HashMap<ProducerId, Rejected>,
}

#[derive(Debug)]
struct Rejected {
    epoch: ProducerEpoch,
    sequence: Sequence,
    /// The leader epoch in which the producer was asked to retry.
    asked_in: Option<LeaderEpoch>,
    later_batches: usize,
}

impl FirstBatches {
    /// Returns whether the batch must be rejected to learn the producer's oldest one. That happens once per leader epoch.
    pub(crate) fn ask_for_retry(
        &mut self,
        stamp: ProducerStamp,
        sequence: Sequence,
        leader_epoch: LeaderEpoch,
    ) -> bool {
        sequence.get() > 0 && self.entry(stamp, sequence).asked_in.replace(leader_epoch) != Some(leader_epoch)
    }

    /// Returns whether the producer may begin with this batch: it must not follow a rejected one.
    pub(crate) fn admit(&mut self, stamp: ProducerStamp, sequence: Sequence) -> bool {
        let Some(rejected) = self.rejected.get_mut(&stamp.id) else { return true };
        if rejected.epoch != stamp.epoch || !is_after(sequence, rejected.sequence) {
            rejected.later_batches = 0;
            return true;
        }
        rejected.later_batches += 1;
        if rejected.later_batches == LATER_BATCHES_MAX {
            self.forget(stamp.id);
        }
        false
    }

    pub(crate) fn note_rejected(&mut self, stamp: ProducerStamp, sequence: Sequence) {
        self.entry(stamp, sequence);
    }

    pub(crate) fn forget(&mut self, id: ProducerId) {
        if !self.rejected.is_empty() {
            self.rejected.remove(&id);
            self.rejected.shrink_to(2 * self.rejected.len());
        }
    }

    /// Returns the producer's entry, which then names this batch or an older one.
    fn entry(&mut self, stamp: ProducerStamp, sequence: Sequence) -> &mut Rejected {
        if self.rejected.len() >= PRODUCERS_MAX && !self.rejected.contains_key(&stamp.id) {
            self.rejected = HashMap::new();
        }
        let new = || Rejected { epoch: stamp.epoch, sequence, asked_in: None, later_batches: 0 };
        let rejected = self.rejected.entry(stamp.id).or_insert_with(new);
        if rejected.epoch != stamp.epoch {
            *rejected = new();
        } else if is_after(rejected.sequence, sequence) {
            rejected.sequence = sequence;
        }
        rejected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_taken(batches: &mut FirstBatches, sequence: u32, leader_epoch: u32) -> bool {
        let sequence = Sequence::new(sequence);
        let stamp =
            ProducerStamp { id: ProducerId::new(1), epoch: ProducerEpoch::new(0), base_sequence: Some(sequence) };
        !batches.ask_for_retry(stamp, sequence, LeaderEpoch::new(leader_epoch)) && batches.admit(stamp, sequence)
    }

    #[test]
    fn each_leader_epoch_asks_for_one_retry() {
        let mut batches = FirstBatches::default();
        assert_eq!([1, 3, 3].map(|leader_epoch| is_taken(&mut batches, 70, leader_epoch)), [false, false, true]);
    }

    #[test]
    fn producer_that_gives_up_its_first_batch_continues() {
        let mut batches = FirstBatches::default();
        assert!(!is_taken(&mut batches, 70, 1));
        assert_eq!((0..100).position(|_| is_taken(&mut batches, 71, 1)), Some(LATER_BATCHES_MAX + 1));
    }
}
