//! Keeps replication from filling a disk, because a replica needs a little space to delete records.
//!
//! A follower takes records only within a budget. A leader accepts records only while a majority has its reserve.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tidelog_log::LogIdentity;
use tidelog_proto::ids::BrokerId;
use tidelog_state::ReplicaId;

use super::Peers;

/// The latest measurements. No other memory depends on them, so their ordering is relaxed.
#[derive(Debug)]
pub(super) struct DiskSpace {
    /// How many bytes of records the followers on this broker may take until the next measurement.
    budget_bytes: AtomicU64,
    /// Whether any broker lacks its reserve. While none does, a batch costs no further check.
    is_any_full: AtomicBool,
}

impl DiskSpace {
    pub(super) fn new() -> Self {
        Self { budget_bytes: AtomicU64::new(u64::MAX), is_any_full: AtomicBool::new(false) }
    }
}

impl Peers {
    /// Sets how many bytes of records the followers on this broker may take, and notes which brokers are full. Call it
    /// after each measurement of the disk.
    pub fn set_space_budget(&self, budget_bytes: u64) {
        self.0.space.budget_bytes.store(budget_bytes, Ordering::Relaxed);
        let is_any_full = self.others().into_iter().any(|broker| self.is_full(broker));
        self.0.space.is_any_full.store(is_any_full, Ordering::Relaxed);
    }

    /// Tells the other brokers whether this one is close to its reserve.
    pub fn set_low(&self, is_low: bool) {
        self.liveness().is_low.store(is_low, Ordering::Relaxed);
    }

    /// Checks whether another broker has said that it is close to its reserve.
    #[must_use]
    pub fn is_low(&self, broker: BrokerId) -> bool {
        self.liveness().heard().is_low(broker)
    }

    /// Tells the other brokers whether this one's disk is fuller than the cluster wants.
    pub fn set_filling(&self, is_filling: bool) {
        self.liveness().is_filling.store(is_filling, Ordering::Relaxed);
    }

    /// Checks whether another broker has said that its disk is fuller than the cluster wants.
    #[must_use]
    pub fn is_filling(&self, broker: BrokerId) -> bool {
        self.liveness().heard().is_filling(broker)
    }

    /// Takes bytes from the budget. Returns `false` if it was used up before.
    pub(super) fn take_space(&self, bytes: u64) -> bool {
        let take = |budget: u64| (budget > 0).then(|| budget.saturating_sub(bytes));
        bytes == 0 || self.0.space.budget_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    pub(super) fn lacks_space(&self) -> bool {
        self.0.space.budget_bytes.load(Ordering::Relaxed) == 0
    }

    /// Returns the other voters of a group that lack their reserve, if there is no majority without them.
    pub(crate) fn full_voters_needed(&self, group: LogIdentity) -> Option<Vec<BrokerId>> {
        if !self.0.space.is_any_full.load(Ordering::Relaxed) {
            return None;
        }
        let voters: Vec<BrokerId> = self.groups().raft(group)?.voter_ids().map(ReplicaId::broker).collect();
        let up = voters.iter().copied().filter(|voter| !self.is_down(*voter));
        let (full, with_space): (Vec<_>, Vec<_>) = up.partition(|voter| self.is_full(*voter));
        (!full.is_empty() && 2 * with_space.len() <= voters.len()).then_some(full)
    }
}
