//! Groups of Kafka clients, with the classic protocol: members join, one of them computes the assignment, and the
//! coordinator hands it out.
//!
//! Only the result of a rebalance is replicated, before any member receives it. Waiting requests and timers are in the
//! leader's memory. A group that also has other members is served by `mixed` instead.
//!
//! - `convert`: changes the protocol of a running group
//! - `group`: the rules of one group, without I/O
//! - `messages`: its requests and answers

mod convert;
mod group;
mod messages;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tidelog_proto::group::GroupId;
use tidelog_raft::CoordinateError;
use tidelog_raft::coordinator::{ConsumerGroup, CoordinatorState, EndedGeneration, GroupChange, GroupError};
use tidelog_raft::metadata::ClusterVersion;
use tokio::time::{Instant, sleep};

use self::convert::Conversion;
pub(super) use self::convert::converted;
pub(crate) use self::group::ClassicGroup;
use self::group::Write;
pub use self::messages::{Claim, Join, Joined, Phase, Refusal, Synced};
use super::{Groups, TICK};

/// The interval of the timers while a group rebalances.
const REBALANCE_TICK: Duration = Duration::from_millis(50);

/// The memory of one coordinator for all its groups.
const BYTES_MAX: usize = 64 * 1024 * 1024;

/// The groups of one coordinator that have members, or expect some.
#[derive(Debug)]
pub struct ClassicGroups {
    groups: BTreeMap<GroupId, ClassicGroup>,
    /// The groups that change their protocol, each with its conversion until that has begun. Their timers pause.
    converting: BTreeMap<GroupId, Option<Conversion>>,
    /// The size of all groups at the last tick, and of the joins since then.
    bytes: usize,
}

impl ClassicGroups {
    /// Continues with the stored generations. Every member gets a full session timeout.
    pub(super) fn restored(state: &CoordinatorState, now: Instant) -> Self {
        let stored = state.groups().filter_map(|(group_id, group)| Some((group_id, group.generation()?)));
        let groups = stored.map(|(group_id, generation)| (group_id.clone(), ClassicGroup::restored(generation, now)));
        Self { groups: groups.collect(), converting: BTreeMap::new(), bytes: 0 }
    }

    pub fn get(&self, group_id: &GroupId) -> Option<&ClassicGroup> {
        self.groups.get(group_id).filter(|group| group.phase() != Phase::Empty)
    }

    pub fn ids(&self) -> impl Iterator<Item = &GroupId> {
        self.groups.keys()
    }

    pub fn existing(&mut self, group_id: &GroupId) -> Result<&mut ClassicGroup, Refusal> {
        self.check_not_converting(group_id)?;
        self.groups.get_mut(group_id).ok_or(Refusal::UnknownMember)
    }

    fn check_not_converting(&self, group_id: &GroupId) -> Result<(), Refusal> {
        if self.converting.contains_key(group_id) { Err(Refusal::NotCoordinator) } else { Ok(()) }
    }

    /// Returns the group for a join, which may be new. Its generations continue those of `stored`.
    pub fn joinable(
        &mut self,
        group_id: &GroupId,
        stored: Option<&ConsumerGroup>,
        join: &Join,
    ) -> Result<&mut ClassicGroup, Refusal> {
        self.check_not_converting(group_id)?;
        if self.bytes + join.bytes() > BYTES_MAX {
            return Err(Refusal::Full);
        }
        self.bytes += join.bytes();
        let last =
            stored.and_then(|group| group.generation().map(|it| it.number).or(group.ended().map(|it| it.number)));
        Ok(self.groups.entry(group_id.clone()).or_insert_with(|| ClassicGroup::after(last.unwrap_or(0))))
    }
}

impl Groups {
    /// Calls `work` with the classic groups. `wakes` must be set if that may begin a rebalance or need a write.
    pub fn with_classic<T>(
        &self,
        wakes: bool,
        work: impl FnOnce(&mut ClassicGroups) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let done = self.classic.lock().as_mut().map_or(Err(Refusal::NotCoordinator), work);
        if wakes {
            self.wake_classic.notify_one();
        }
        done
    }

    /// Waits briefly until a group whose last member has left is empty in the replicated state too.
    pub async fn settled(&self, group_id: &GroupId) {
        let is_ending = |group: &ClassicGroup| group.phase() == Phase::Empty && !group.is_written();
        let deadline = Instant::now() + TICK;
        while self.with_classic(false, |classic| Ok(classic.groups.get(group_id).is_some_and(is_ending))) == Ok(true)
            && Instant::now() < deadline
        {
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// Runs the timers of the classic groups, and stores their generations.
    pub(super) async fn run_classic(&self) {
        let mut writes = FuturesUnordered::new();
        let mut conversions = FuturesUnordered::new();
        loop {
            let (now, mut tick) = (Instant::now(), None);
            if let Some(ClassicGroups { groups, converting, bytes }) = self.classic.lock().as_mut() {
                for (group_id, conversion) in converting.iter_mut() {
                    conversions.extend(conversion.take().map(|it| self.commit_conversion(group_id.clone(), it)));
                }
                for (group_id, group) in groups.iter_mut().filter(|(group_id, _)| !converting.contains_key(*group_id)) {
                    group.advance(now);
                    writes.extend(group.take_write().map(|write| self.write_generation(group_id.clone(), write)));
                }
                groups.retain(|_, group| !group.is_over());
                *bytes = groups.values().map(ClassicGroup::bytes).sum();
                let interval =
                    |group: &ClassicGroup| if group.phase() == Phase::Preparing { REBALANCE_TICK } else { TICK };
                tick = groups.values().map(interval).min();
            }
            tokio::select! {
                () = self.wake_classic.notified() => {}
                Some(()) = writes.next() => {}
                Some(()) = conversions.next() => {}
                () = sleep(tick.unwrap_or_default()), if tick.is_some() => {}
            }
        }
    }

    async fn write_generation(&self, group_id: GroupId, write: Write) {
        let (number, members) = write.generation.as_ref().map_or((0, 0), |it| (it.number, it.members.len()));
        let keeps_empty = self.metadata.borrow().cluster_version() >= Some(ClusterVersion::THIRD);
        let change = if write.generation.is_none() && keeps_empty {
            let EndedGeneration { number, protocol_type } = write.ended.clone();
            GroupChange::EndGeneration { number, protocol_type, time_ms: self.clock.now_ms() }
        } else {
            GroupChange::SetGeneration { generation: write.generation.clone(), time_ms: self.clock.now_ms() }
        };
        let outcome = match self.change(&group_id, change).await {
            Ok(_) | Err(CoordinateError::Refused(GroupError::UnknownGroup { .. })) => {
                tracing::debug!(group = %group_id, generation = number, members, "Kafka group rebalanced");
                self.rebalances.inc();
                Ok(())
            }
            Err(CoordinateError::Refused(GroupError::HasMembers { .. })) => {
                // A member of another protocol came first. The waiting members join again, as those of a mixed group.
                if let Some(classic) = self.classic.lock().as_mut() {
                    classic.groups.remove(&group_id);
                }
                return;
            }
            Err(CoordinateError::Log(_)) => {
                sleep(super::RETRY).await;
                Err(Refusal::NotCoordinator)
            }
            Err(error) => {
                tracing::warn!(group = %group_id, %error, "the assignment of a Kafka group cannot be stored");
                Err(Refusal::TooLarge)
            }
        };
        if let Some(group) = self.classic.lock().as_mut().and_then(|classic| classic.groups.get_mut(&group_id)) {
            group.written(&write, outcome, Instant::now());
        }
    }
}
