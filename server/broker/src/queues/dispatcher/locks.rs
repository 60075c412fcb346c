//! Issues lock IDs, and remembers what concerns the locks of a partition as a whole. The holder and the deadline of a
//! single lock are part of its record.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::ids::{LeaderEpoch, Offset};
use tidelog_raft::queues::QueueState;
use tokio::time::Instant;

use super::Takeover;
use super::now::Now;
use super::records::Tracked;

/// How long the leader keeps a record lock only in memory before committing it. If the member settles the record
/// sooner, the lock is never written to the log.
const LOCK_COMMIT_DELAY: Duration = Duration::from_millis(50);

/// How long a new leader pauses deliveries, so that members can first report the records that they still hold from the
/// previous leader.
pub(super) const ADOPTION_PAUSE: Duration = Duration::from_millis(250);

/// Lock IDs are reserved in blocks of this size. Each leader epoch starts a new block, so two leaders never issue the
/// same ID.
pub(super) const LOCK_BLOCK: u64 = 1 << 32;

/// How many locks of records that were delivered again are remembered.
const SUPERSEDED_MAX: usize = 1000;

/// Informs a member that a lock is revoked, or that its record is cancelled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Notice {
    pub(crate) member_id: Arc<str>,
    pub(crate) offset: Offset,
    pub(crate) lock_id: u64,
    pub(crate) is_cancellation: bool,
}

/// A lock that only this leader knows so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct UncommittedLock {
    pub(super) since: Instant,
    pub(super) offset: Offset,
    pub(super) lock_id: u64,
}

impl UncommittedLock {
    /// Returns when the lock must be committed, if the member still holds it then.
    pub(super) fn commit_due(&self) -> Instant {
        self.since + LOCK_COMMIT_DELAY
    }
}

/// The lock IDs of a partition, the locks that wait for their commit, and the notices for their holders.
#[derive(Debug)]
pub(super) struct Locks {
    epoch: LeaderEpoch,
    /// The lock IDs that earlier dispatchers may have issued, except those invalidated by a seek.
    earlier_ids: RangeInclusive<u64>,
    /// An earlier dispatcher may have delivered records below this offset.
    earlier_delivered_end: Offset,
    last_id: u64,
    /// The newest locks whose records were delivered again. A settled record keeps no lock ID, so only this tells a
    /// late outcome from a repeated one.
    superseded: BTreeSet<u64>,
    /// Oldest first. Entries are removed lazily, so some of these locks have already ended.
    uncommitted: VecDeque<UncommittedLock>,
    /// No record is locked before this time, because the locks are passing from one leader to the next.
    paused_until: Option<Instant>,
    notices: Vec<Notice>,
}

impl Locks {
    /// Continues after the locks of all earlier dispatchers. Starts paused if a member may still hold one of them.
    pub(super) fn new(takeover: &Takeover, state: &QueueState, now: Now) -> Self {
        let first_block = u64::from(takeover.epoch.get()).saturating_add(state.lock_blocks);
        let last_id = takeover.last_lock.max(first_block.saturating_mul(LOCK_BLOCK));
        let earlier_ids = state.fenced_locks.max(LOCK_BLOCK) + 1..=last_id;

        let summary = &state.summary;
        let may_be_held =
            takeover.delivered_end > summary.frontier || !state.unsettled.is_empty() || !summary.blocked.is_empty();
        let paused_until = (may_be_held && !earlier_ids.is_empty()).then(|| now.instant + ADOPTION_PAUSE);

        Self {
            epoch: takeover.epoch,
            earlier_ids,
            earlier_delivered_end: takeover.delivered_end,
            last_id,
            superseded: BTreeSet::new(),
            uncommitted: VecDeque::new(),
            paused_until,
            notices: Vec::new(),
        }
    }

    pub(super) const fn last_id(&self) -> u64 {
        self.last_id
    }

    /// Returns a new lock ID that no member holds.
    pub(super) const fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Returns the lock ID for a delivery. `earlier_id` is that of the record's previous delivery, or 0.
    pub(super) fn issue(&mut self, offset: Offset, earlier_id: u64, now: Instant) -> u64 {
        if earlier_id != 0 && self.superseded.insert(earlier_id) && self.superseded.len() > SUPERSEDED_MAX {
            self.superseded.pop_first();
        }

        let lock_id = self.next_id();
        self.uncommitted.push_back(UncommittedLock { since: now, offset, lock_id });
        lock_id
    }

    /// Returns how many blocks of IDs the replicated state must reserve, besides the one of each leader epoch. The next
    /// block is reserved when half of the current one is used.
    pub(super) fn reserved_blocks(&self) -> u64 {
        ((self.last_id + LOCK_BLOCK / 2) / LOCK_BLOCK).saturating_sub(self.epoch.get().into())
    }

    /// Checks whether an earlier dispatcher may have issued this lock without committing it.
    pub(super) fn may_be_inherited(&self, offset: Offset, lock_id: u64) -> bool {
        self.earlier_ids.contains(&lock_id) && offset < self.earlier_delivered_end
    }

    /// Checks whether a lock was issued since the last seek, and is not known to be followed by another delivery.
    pub(super) fn may_be_latest(&self, lock_id: u64) -> bool {
        (*self.earlier_ids.start()..=self.last_id).contains(&lock_id) && !self.superseded.contains(&lock_id)
    }

    pub(super) fn oldest_uncommitted(&self) -> Option<UncommittedLock> {
        self.uncommitted.front().copied()
    }

    pub(super) fn remove_oldest_uncommitted(&mut self) {
        self.uncommitted.pop_front();
    }

    pub(super) const fn paused_until(&self) -> Option<Instant> {
        self.paused_until
    }

    pub(super) const fn pause(&mut self, until: Instant) {
        self.paused_until = Some(until);
    }

    pub(super) fn resume_if_due(&mut self, now: Instant) {
        self.paused_until.take_if(|until| *until <= now);
    }

    /// Queues a notice for the member that holds a record, if there is one.
    pub(super) fn notify(&mut self, offset: Offset, record: &Tracked, is_cancellation: bool) {
        if let Some(member_id) = record.member_id().cloned() {
            self.notices.push(Notice { member_id, offset, lock_id: record.state.lock_id, is_cancellation });
        }
    }

    pub(super) fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }
}

#[cfg(test)]
mod tests {
    use tidelog_raft::queues::QueueNumber;

    use super::*;
    use crate::queues::dispatcher::tests::leader::{at, start};

    fn locks(epoch: u32, delivered_end: u64, state: &QueueState) -> Locks {
        let takeover = Takeover {
            queue: QueueNumber::new(1),
            epoch: LeaderEpoch::new(epoch),
            last_lock: 0,
            delivered_end: at(delivered_end),
            jitter_seed: 1,
        };
        Locks::new(&takeover, state, start())
    }

    #[test]
    fn a_new_leader_inherits_only_locks_that_an_earlier_one_may_have_issued() {
        let old_id = locks(1, 0, &QueueState::default()).issue(at(4), 0, Instant::now());
        let mut next = locks(2, 5, &QueueState::default());
        let new_id = next.next_id();

        assert!(next.may_be_inherited(at(4), old_id));
        assert!(!next.may_be_inherited(at(5), old_id));
        assert!(!next.may_be_inherited(at(4), new_id));

        let after_seek = QueueState { fenced_locks: old_id, ..QueueState::default() };
        assert!(!locks(2, 5, &after_seek).may_be_inherited(at(4), old_id));
    }

    #[test]
    fn only_a_leader_whose_predecessor_may_have_delivered_starts_paused() {
        let is_paused =
            |epoch, delivered_end| locks(epoch, delivered_end, &QueueState::default()).paused_until().is_some();
        assert_eq!([is_paused(1, 5), is_paused(2, 0), is_paused(2, 5)], [false, false, true]);
    }

    #[test]
    fn a_second_delivery_supersedes_the_first_lock() {
        let mut locks = locks(1, 0, &QueueState::default());
        let first = locks.issue(at(0), 0, Instant::now());
        let second = locks.issue(at(0), first, Instant::now());

        assert_eq!([first, second, second + 1].map(|id| locks.may_be_latest(id)), [false, true, false]);
    }
}
