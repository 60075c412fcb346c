//! What a queue's task remembers of a partition from one dispatcher to the next. A dispatcher is discarded at every
//! change of leader and after every failed commit, but lock IDs, pauses and lost time must go on.

use std::collections::BTreeMap;
use std::ops::Range;

use tidelog_proto::ids::{BrokerId, LeaderEpoch, PartitionId};
use tokio::time::Instant;

use crate::queues::dispatcher::LostTime;

/// The state that the next dispatcher of each partition starts with.
#[derive(Debug, Default)]
pub(super) struct Succession {
    /// The last lock ID that each partition's previous dispatcher issued, so that the next one does not reuse IDs.
    last_locks: BTreeMap<PartitionId, u64>,
    /// For each partition, the leader epoch of its last leadership transfer, and the end of the resulting delivery
    /// pause.
    transfers: BTreeMap<PartitionId, (LeaderEpoch, Instant)>,
    /// The time that each partition has lost, while it has a replica here but no dispatcher.
    lost: BTreeMap<PartitionId, LostTime>,
    /// For each partition that another broker leads: that broker, and since when the task knows it.
    leaders: BTreeMap<PartitionId, (BrokerId, Instant)>,
}

impl Succession {
    /// Keeps what a discarded dispatcher leaves behind. The partition loses time from `now` on.
    pub(super) fn note_stop(&mut self, partition: PartitionId, last_lock: u64, mut lost: LostTime, now: Instant) {
        lost.note(true, now);
        self.lost.insert(partition, lost);
        self.last_locks.insert(partition, last_lock);
    }

    /// Returns the last lock ID that this task has issued in a partition, or 0.
    pub(super) fn last_lock(&self, partition: PartitionId) -> u64 {
        self.last_locks.get(&partition).copied().unwrap_or(0)
    }

    pub(super) fn note_transfer(&mut self, partition: PartitionId, epoch: LeaderEpoch, paused_until: Instant) {
        self.transfers.insert(partition, (epoch, paused_until));
    }

    /// Returns the end of the pause for a leadership transfer, if that has begun in `epoch` and still lasts.
    pub(super) fn paused_until(&self, partition: PartitionId, epoch: LeaderEpoch, now: Instant) -> Option<Instant> {
        let (transfer_epoch, until) = *self.transfers.get(&partition)?;
        (transfer_epoch == epoch && until > now).then_some(until)
    }

    /// Notes whether a partition without a dispatcher loses time from `now` on.
    pub(super) fn note_lost(&mut self, partition: PartitionId, is_lost: bool, now: Instant) {
        self.lost.entry(partition).or_default().note(is_lost, now);
    }

    /// Adds lost time to a partition without a dispatcher.
    pub(super) fn note_outage(&mut self, partition: PartitionId, period: Range<Instant>) {
        self.lost.entry(partition).or_default().add(period);
    }

    /// Adds a period in which this broker did not run to all partitions without a dispatcher.
    pub(super) fn note_broker_outage(&mut self, period: &Range<Instant>) {
        for lost in self.lost.values_mut() {
            lost.add(period.clone());
        }
    }

    /// Takes the lost time of a partition for its new dispatcher.
    pub(super) fn take_lost_time(&mut self, partition: PartitionId) -> LostTime {
        self.lost.remove(&partition).unwrap_or_default()
    }

    pub(super) fn note_leader(&mut self, partition: PartitionId, leader: BrokerId, now: Instant) {
        self.leaders.insert(partition, (leader, now));
    }

    /// Takes the other broker that has led a partition so far, and the time since which the task has known it.
    pub(super) fn take_leader(&mut self, partition: PartitionId) -> Option<(BrokerId, Instant)> {
        self.leaders.remove(&partition)
    }

    /// Forgets the times of a partition whose replica has left this broker. Keeps its lock IDs and its pause, because
    /// the replica may be opened again.
    pub(super) fn note_closed(&mut self, partition: PartitionId) {
        self.lost.remove(&partition);
        self.leaders.remove(&partition);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const PARTITION: PartitionId = PartitionId::new(0);

    #[test]
    fn lock_ids_outlast_a_closed_replica() {
        let mut succession = Succession::default();
        succession.note_stop(PARTITION, 7, LostTime::default(), Instant::now());
        succession.note_closed(PARTITION);

        assert_eq!([PARTITION, PartitionId::new(1)].map(|partition| succession.last_lock(partition)), [7, 0]);
    }

    #[test]
    fn the_pause_of_a_transfer_ends_with_its_time_or_its_epoch() {
        let now = Instant::now();
        let until = now + Duration::from_secs(4);
        let mut succession = Succession::default();
        succession.note_transfer(PARTITION, LeaderEpoch::new(2), until);

        assert_eq!(succession.paused_until(PARTITION, LeaderEpoch::new(2), now), Some(until));
        assert_eq!(succession.paused_until(PARTITION, LeaderEpoch::new(2), until), None);
        assert_eq!(succession.paused_until(PARTITION, LeaderEpoch::new(3), now), None);
    }
}
