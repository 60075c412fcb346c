//! Groups of Kafka clients, with the classic protocol: members join, one of them computes the assignment, and the
//! coordinator hands it out.
//!
//! Only the result of a rebalance is replicated, before any member receives it. Waiting requests and timers are in the
//! leader's memory. In a *mixed* group, which also has other members, the coordinator computes the assignment.
//!
//! - `group`: the rules of one group, without I/O
//! - `messages`: its requests and answers

mod group;
mod messages;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tidelog_proto::api::Assignor;
use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::ids::TopicName;
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::CoordinateError;
use tidelog_raft::coordinator::{
    ClassicMember, ClassicRole, ConsumerGroup, CoordinatorState, EndedGeneration, Generation, GroupChange, GroupError,
    Member, Transfer,
};
use tidelog_raft::metadata::MetadataState;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::group::ClassicGroup;
use self::group::Write;
pub use self::messages::{Claim, Join, Joined, Phase, Refusal, Synced};
use super::consumer_protocol::{self, CONSUMER};
use super::heartbeats::HeartbeatError;
use super::{Groups, RETRY, TICK};
use crate::access::Access;

/// The interval of the timers while a group rebalances.
const REBALANCE_TICK: Duration = Duration::from_millis(50);

/// The most memory that one coordinator uses for all its classic groups.
const BYTES_MAX: usize = 64 * 1024 * 1024;

/// The strategies whose members need nothing from an assignment but its partitions.
const PLAIN_STRATEGIES: [&str; 4] = ["cooperative-sticky", "range", "roundrobin", "sticky"];

/// The leader of a generation that no member has assigned. Such a generation begins with a rebalance.
const NO_LEADER: &str = "coordinator";

/// The groups of one coordinator that have members, or expect some.
#[derive(Debug)]
pub struct ClassicGroups {
    groups: BTreeMap<GroupId, ClassicGroup>,
    /// The groups that are changing their protocol; their timers pause. Each has its conversion until the coordinator's
    /// task takes it.
    converting: BTreeMap<GroupId, Option<Conversion>>,
    /// The size of all groups at the last tick, and of the joins since then.
    bytes: usize,
}

/// A conversion that waits for the coordinator's task.
#[derive(Debug)]
struct Conversion {
    change: GroupChange,
    outcome: oneshot::Sender<Result<(), CoordinateError>>,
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

    /// Returns the group that a member joins, and creates it if necessary. A new group continues the generation numbers
    /// of `stored`.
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
    /// Calls `work` with the classic groups. Set `wakes` if it may begin a rebalance or need a write, so that the
    /// coordinator's task sees the change.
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
            let now = Instant::now();
            let mut tick = None;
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

    /// Replicates a group's generation, and then answers the members that wait for it.
    async fn write_generation(&self, group_id: GroupId, write: Write) {
        let (number, members) = write.generation.as_ref().map_or((0, 0), |it| (it.number, it.members.len()));
        let change = if write.generation.is_none() {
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
                sleep(RETRY).await;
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

/// Converts a running group from the classic protocol, and back (KIP-848). Its members keep their partitions.
///
/// The coordinator's task commits a conversion, so that a caller that disconnects cannot leave it half done. Meanwhile,
/// classic requests for the group get an error that clients retry.
impl Groups {
    /// Checks whether a group has members, and all of them use the classic protocol with a leader of their own.
    pub(crate) fn is_classic(&self, group_id: &GroupId) -> bool {
        self.assigned_group(group_id).is_none()
            && self.with_classic(false, |classic| Ok(classic.get(group_id).is_some())) == Ok(true)
    }

    /// Converts a classic group, and adds its first member of the new protocol.
    pub(crate) async fn upgrade(
        &self,
        group_id: &GroupId,
        member_id: &MemberId,
        member: Member,
    ) -> Result<(), HeartbeatError> {
        let refused = |reason| {
            // Some clients do not show the message of the error.
            let error = HeartbeatError::Classic(reason);
            tracing::warn!(group = %group_id, %error, "member with group.protocol=consumer refused");
            error
        };

        let group = self.stored(group_id);
        let generation = group.as_ref().and_then(|group| group.generation()).ok_or(HeartbeatError::Changing)?;
        let change = upgraded(&self.metadata.borrow(), generation, member_id, member);
        let change = change.ok_or_else(|| refused("their assignor has data of its own; stop them all first"))?;
        let is_ready = |group: Option<&ClassicGroup>| {
            // The members in memory must be the stored ones.
            group.is_some_and(|it| it.phase() == Phase::Stable && it.is_written() && it.is_generation(generation))
        };

        match self.convert(group_id, change, is_ready).await {
            Some(Ok(())) => Ok(()),
            Some(Err(CoordinateError::TooLarge(_) | CoordinateError::Refused(GroupError::Limit { .. }))) => {
                Err(refused("it is too large to be converted; stop them all first"))
            }
            _ => Err(HeartbeatError::Changing),
        }
    }

    /// Returns a group of classic members to their own protocol. Returns whether that is committed.
    async fn downgrade(&self, group_id: &GroupId, group: &ConsumerGroup, role: &ClassicRole) -> bool {
        let Ok(leader) = MemberId::new(NO_LEADER) else { return false };
        let metadata = self.metadata.borrow().clone();
        let members = group.members().map(|(member_id, member)| {
            let classic = ClassicMember {
                instance_id: member.instance_id.clone(),
                client_id: member.client_id.clone(),
                host: String::new(),
                session_timeout_ms: member.session_timeout_ms,
                rebalance_timeout_ms: member.rebalance_timeout_ms,
                subscription: consumer_protocol::encode_subscription(&member.topics),
                assignment: consumer_protocol::encode_assignment(&metadata, &group.owned_by(member_id).collect()),
            };
            (member_id.clone(), classic)
        });
        let generation = Generation {
            number: role.generation,
            protocol_type: CONSUMER.to_owned(),
            protocol: role.protocol.clone(),
            leader,
            members: members.collect(),
        };

        let change = GroupChange::Downgrade { epoch: group.epoch(), generation };
        self.convert(group_id, change, |group| group.is_none()).await == Some(Ok(()))
    }

    /// Waits for the outcome of a conversion; `None` if it cannot begin now, or this broker stops coordinating.
    async fn convert(
        &self,
        group_id: &GroupId,
        change: GroupChange,
        is_ready: impl FnOnce(Option<&ClassicGroup>) -> bool,
    ) -> Option<Result<(), CoordinateError>> {
        let (outcome, converted) = oneshot::channel();
        let queued = self.with_classic(true, |classic| {
            classic.check_not_converting(group_id)?;
            if !is_ready(classic.groups.get(group_id)) {
                return Err(Refusal::Rebalancing);
            }
            classic.converting.insert(group_id.clone(), Some(Conversion { change, outcome }));
            Ok(())
        });
        queued.ok()?;
        converted.await.ok()
    }

    /// Replicates a conversion, and brings the classic group in memory in line with its outcome.
    async fn commit_conversion(&self, group_id: GroupId, conversion: Conversion) {
        // Both commands name the state that they replace, so a repetition changes nothing.
        let outcome = loop {
            match self.change(&group_id, conversion.change.clone()).await {
                Err(CoordinateError::Log(_)) => sleep(RETRY).await,
                outcome => break outcome.map(drop),
            }
        };

        let stored = self.stored(&group_id);
        let generation = stored.as_ref().and_then(|group| group.generation());
        if let Some(classic) = self.classic.lock().as_mut() {
            classic.converting.remove(&group_id);
            if let Some(generation) = generation {
                classic
                    .groups
                    .entry(group_id.clone())
                    .or_insert_with(|| ClassicGroup::restored(generation, Instant::now()));
            } else {
                classic.groups.remove(&group_id);
            }
        }

        if outcome.is_ok() {
            let protocol = if generation.is_some() { "classic" } else { "consumer" };
            tracing::info!(group = %group_id, protocol, "Kafka group converted");
        }
        self.with_sessions(|sessions| sessions.schedule_rebalance([group_id].into()));
        drop(conversion.outcome.send(outcome));
    }
}

/// Serves the classic members of a group that also has other members, as during a change of `group.protocol` (KIP-848).
///
/// The coordinator assigns all partitions, so no classic member is the leader, and each one rebalances alone. Their
/// generation stays the same: the ownership of partitions fences their commits.
impl Groups {
    /// Returns a group if it has members whose partitions the coordinator assigns.
    pub fn assigned_group(&self, group_id: &GroupId) -> Option<Arc<ConsumerGroup>> {
        self.stored(group_id).filter(|group| group.members().len() > 0)
    }

    /// Serves `JoinGroup`.
    pub async fn join_mixed(
        &self,
        group_id: &GroupId,
        group: &ConsumerGroup,
        access: &Access,
        join: Join,
    ) -> Result<Joined, Refusal> {
        let Join { member_id, is_new, member, protocol_type, protocols, .. } = join;

        let shared = group.members().find_map(|(_, member)| member.classic.as_ref());
        let chosen = protocols.into_iter().find(|(name, _)| shared.is_none_or(|role| role.protocol == *name));
        let (protocol, subscription) =
            chosen.filter(|_| protocol_type == CONSUMER).ok_or(Refusal::InconsistentProtocol)?;
        let generation = shared.map_or(1, |role| role.generation);
        let role = ClassicRole { generation, protocol: protocol.clone() };
        let mut member = converted(&member, &subscription, role).ok_or(Refusal::InconsistentProtocol)?;
        member.topics.retain(|topic| access.may(Operation::Describe, Resource::Topic(topic.as_str())));

        let holder = member.instance_id.as_ref().and_then(|instance_id| group.instance(instance_id));
        if !is_new && holder.is_some_and(|holder| *holder != member_id) {
            return Err(Refusal::Fenced);
        }
        // The generation never changes, so only its ID fences an evicted member. A new member gets its ID with this
        // answer, which does not wait for a rebalance.
        if !is_new && group.member(&member_id).is_none_or(|known| known.classic.is_none()) {
            return Err(Refusal::UnknownMember);
        }
        if self.is_late(group_id, &member_id) {
            return Err(Refusal::UnknownMember);
        }

        if group.member(&member_id) != Some(&member) {
            let change = GroupChange::JoinLarge { member_id: member_id.clone(), member: member.clone() };
            self.change(group_id, change).await.map_err(|error| match error {
                CoordinateError::TooLarge(_) | CoordinateError::Refused(GroupError::Limit { .. }) => Refusal::Full,
                _ => Refusal::NotCoordinator,
            })?;
        }

        let owned = consumer_protocol::resolve(&self.metadata.borrow(), consumer_protocol::owned(&subscription));
        let opened = self.with_sessions(|sessions| {
            sessions.open(group_id, &member_id, (&member, access.clone()), Instant::now());
            sessions.join_classic(group_id, &member_id, owned);
        });
        opened.ok_or(Refusal::NotCoordinator)?;
        Ok(Joined {
            generation,
            protocol_type,
            protocol,
            leader: String::new(),
            members: Vec::new(),
            skips_assignment: false,
        })
    }

    /// Serves `SyncGroup`.
    pub async fn sync_mixed(
        &self,
        group_id: &GroupId,
        group: &ConsumerGroup,
        claim: &Claim,
    ) -> Result<Synced, Refusal> {
        let (member_id, role) = check_claim(group, claim)?;
        if let Some(mut planned) =
            self.with_sessions(|sessions| sessions.watch_assignment(group_id, member_id)).flatten()
        {
            // Without an assignment in time, the member joins again.
            drop(timeout(10 * TICK, planned.wait_for(Option::is_some)).await);
        }

        let partitions = self.with_sessions(|sessions| sessions.sync_classic(group_id, member_id, Instant::now()));
        let partitions = partitions.ok_or(Refusal::NotCoordinator)??;
        let assignment = consumer_protocol::encode_assignment(&self.metadata.borrow(), &partitions);
        Ok(Synced { protocol_type: CONSUMER.to_owned(), protocol: role.protocol.clone(), assignment })
    }

    /// Serves `Heartbeat`. Returns the group to the classic protocol if only classic members are left.
    pub async fn heartbeat_mixed(
        &self,
        group_id: &GroupId,
        group: &ConsumerGroup,
        claim: &Claim,
    ) -> Result<(), Refusal> {
        let (member_id, role) = check_claim(group, claim)?;
        let heard = self.with_sessions(|sessions| sessions.hear_classic(group_id, member_id, Instant::now()));
        if group.members().all(|(_, member)| member.classic.is_some()) && self.downgrade(group_id, group, role).await {
            return Err(Refusal::Rebalancing);
        }
        heard.ok_or(Refusal::NotCoordinator)?
    }
}

/// Checks that a request comes from a classic member of the group.
pub(super) fn check_claim<'a>(
    group: &'a ConsumerGroup,
    claim: &'a Claim,
) -> Result<(&'a MemberId, &'a ClassicRole), Refusal> {
    let found = claim.member_id.as_ref().and_then(|id| Some((id, group.member(id)?.classic.as_ref()?)));
    let holder = claim.instance_id.as_ref().and_then(|instance_id| group.instance(instance_id));
    let (member_id, role) = found.ok_or(if holder.is_some() { Refusal::Fenced } else { Refusal::UnknownMember })?;
    if u32::try_from(claim.generation) == Ok(role.generation) {
        Ok((member_id, role))
    } else {
        Err(Refusal::IllegalGeneration)
    }
}

/// Returns a classic member as one of a mixed group; `None` if its subscription is malformed.
fn converted(member: &ClassicMember, subscription: &[u8], role: ClassicRole) -> Option<Member> {
    Some(Member {
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        // An application may rely on getting the same partitions of each topic.
        assignor: if role.protocol == "range" { Assignor::Range } else { Assignor::Sticky },
        session_timeout_ms: member.session_timeout_ms,
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        classic: Some(role),
        ..Member::of(consumer_protocol::subscription(subscription)?.into_iter().flat_map(TopicName::new))
    })
}

/// Returns the command that converts a generation; `None` if only its own leader can compute its assignments.
fn upgraded(
    metadata: &MetadataState,
    generation: &Generation,
    joining_id: &MemberId,
    joining: Member,
) -> Option<GroupChange> {
    let has_user_data = generation.members.values().any(|it| consumer_protocol::has_user_data(&it.assignment));
    if generation.protocol_type != CONSUMER || has_user_data && !PLAIN_STRATEGIES.contains(&&*generation.protocol) {
        return None;
    }

    let role = ClassicRole { generation: generation.number, protocol: generation.protocol.clone() };
    let mut members = BTreeMap::new();
    let mut owners = BTreeMap::new();
    for (member_id, member) in &generation.members {
        let is_replaced = member.instance_id.is_some() && member.instance_id == joining.instance_id;
        let owner = if is_replaced { joining_id } else { member_id };
        members.insert(owner.clone(), converted(member, &member.subscription, role.clone())?);
        // Between the two rounds of a cooperative rebalance, a member still reads what is assigned to none.
        for partition in consumer_protocol::resolve(metadata, consumer_protocol::owned(&member.subscription)) {
            owners.entry(partition).or_insert(owner);
        }
        for partition in consumer_protocol::resolve(metadata, consumer_protocol::assignment(&member.assignment)) {
            owners.insert(partition, owner);
        }
    }
    members.insert(joining_id.clone(), joining);

    let topics = owners.keys().filter_map(|partition| metadata.topic(partition.topic_id));
    let partition_counts = topics.map(|topic| (topic.id, topic.partition_count())).collect();
    let transfers = owners.into_iter().map(|(partition, to)| Transfer { partition, from: None, to: Some(to.clone()) });
    Some(GroupChange::Upgrade {
        generation: generation.number,
        members,
        transfers: transfers.collect(),
        partition_counts,
    })
}
