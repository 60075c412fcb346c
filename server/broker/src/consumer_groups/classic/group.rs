//! The rules of one classic group. No I/O: the caller passes the time, and stores what [`ClassicGroup::take_write`]
//! returns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::group::{InstanceId, MemberId};
use tidelog_raft::coordinator::{ClassicMember, EndedGeneration, Generation};
use tokio::sync::oneshot::{self, Receiver, Sender};
use tokio::time::Instant;

use super::messages::{Claim, ENTRY_BYTES, Join, Joined, Phase, Refusal, Synced, protocol_bytes};

/// How long the first members of a group wait for further ones, so that they share one rebalance.
const GATHERING: Duration = Duration::from_millis(500);

/// The most memory that one group may use.
const BYTES_MAX: usize = 8 * 1024 * 1024;

/// The maximum size of all assignments of a generation. Larger ones do not fit into a command.
const ASSIGNMENT_BYTES_MAX: usize = 1024 * 1024;

/// The maximum number of strategies of a member.
const PROTOCOLS_MAX: usize = 32;

/// The answer to a request that may have to wait.
pub(crate) type Answer<T> = Receiver<Result<T, Refusal>>;

/// A group of Kafka clients.
#[derive(Debug, Default)]
pub struct ClassicGroup {
    phase: Phase,
    /// When the members that have not answered in this phase are removed.
    deadline: Option<Instant>,
    /// Until when a group that was empty waits for further members.
    gathering: Option<Instant>,
    generation: u32,
    protocol_type: String,
    protocol: String,
    leader: Option<MemberId>,
    members: BTreeMap<MemberId, Member>,
    /// The IDs that were given out and have not joined yet, each with its expiry.
    invited: BTreeMap<MemberId, Instant>,
    /// Whether the leader has sent the assignment of this generation.
    is_assigned: bool,
    /// The generation in the replicated state.
    stored: Option<u32>,
    /// The most recent write, if it has not begun.
    unwritten: Option<Write>,
    /// Numbers the writes. Only the outcome of the most recent one answers the members.
    writes: u64,
    is_writing: bool,
}

#[derive(Debug)]
struct Member {
    stored: ClassicMember,
    protocols: Vec<(String, Bytes)>,
    heard_at: Instant,
    join: Option<Sender<Result<Joined, Refusal>>>,
    sync: Option<Sender<Result<Synced, Refusal>>>,
}

/// A change of the replicated state.
#[derive(Clone, Debug)]
pub(super) struct Write {
    number: u64,
    /// `None` once the last member has left.
    pub(super) generation: Option<Generation>,
    /// What the group keeps if `generation` is `None`.
    pub(super) ended: EndedGeneration,
}

fn millis(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

fn answer<T>(waiting: &mut Option<Sender<T>>, answer: T) {
    // The client may have disconnected.
    waiting.take().into_iter().zip([answer]).for_each(|(waiting, answer)| drop(waiting.send(answer)));
}

impl Member {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.stored.bytes() + protocol_bytes(&self.protocols)
    }

    fn subscription(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, subscription)| subscription)
    }

    /// Checks whether the session has expired. It cannot while the member waits for an answer, because the member sends
    /// no heartbeats then.
    fn has_expired(&self, now: Instant) -> bool {
        let is_waiting = self.join.as_ref().is_some_and(|join| !join.is_closed())
            || self.sync.as_ref().is_some_and(|sync| !sync.is_closed());
        !is_waiting && now >= self.heard_at + millis(self.stored.session_timeout_ms)
    }

    fn refuse(&mut self, refusal: Refusal) {
        answer(&mut self.join, Err(refusal));
        answer(&mut self.sync, Err(refusal));
    }
}

/// Requests of members.
impl ClassicGroup {
    /// Adds or replaces a member, and begins a rebalance unless nothing has changed. The answer waits for that
    /// rebalance.
    pub fn join(&mut self, join: Join, now: Instant) -> Result<Answer<Joined>, Refusal> {
        let is_known = self.members.contains_key(&join.member_id);
        let before = self.instance(join.member.instance_id.as_ref());
        self.check_protocols(&join, before.as_ref())?;
        if !join.is_new && before.as_ref().is_some_and(|before| *before != join.member_id) {
            return Err(Refusal::Fenced);
        }
        let replaced = self.members.get(before.as_ref().unwrap_or(&join.member_id));
        if self.bytes() + join.bytes() > BYTES_MAX + replaced.map_or(0, Member::bytes) {
            return Err(Refusal::Full);
        }

        let Join { member_id, is_new, can_repeat, member, protocol_type, protocols } = join;
        if is_new && can_repeat && member.instance_id.is_none() {
            self.invited.insert(member_id, now + millis(member.session_timeout_ms));
            return Err(Refusal::MemberIdRequired);
        }
        if !is_new && !is_known && self.invited.remove(&member_id).is_none() {
            return Err(Refusal::UnknownMember);
        }

        let (sender, receiver) = oneshot::channel();
        let mut joined = Member { stored: member, protocols, heard_at: now, join: Some(sender), sync: None };
        let before_id = before.unwrap_or_else(|| member_id.clone());
        let mut is_unchanged = false;
        if let Some(mut before) = self.members.remove(&before_id) {
            before.refuse(if is_new { Refusal::Fenced } else { Refusal::Rebalancing });
            // A restarted static member has lost the state that some strategies put into their subscription.
            is_unchanged = if is_new {
                joined.subscription(&self.protocol).is_some()
            } else {
                joined.protocols == before.protocols
            };
            joined.stored.subscription = before.stored.subscription;
            joined.stored.assignment = before.stored.assignment;
        }
        self.members.insert(member_id.clone(), joined);
        self.protocol_type = protocol_type;
        let is_leader = self.leader.as_ref() == Some(&before_id);
        if is_leader {
            self.leader = Some(member_id.clone());
        }

        match self.phase {
            // The new ID of a static member is stored before the member is answered.
            Phase::Stable if is_unchanged && is_new => self.write(),
            // A leader joins again when it wants another assignment, for example for new partitions.
            Phase::Stable if is_unchanged && !is_leader => self.answer_join(&member_id, now),
            Phase::Completing if is_unchanged && !is_new => self.answer_join(&member_id, now),
            phase => {
                self.prepare(now);
                if phase == Phase::Empty || self.gathering.is_some() && !is_known {
                    self.gathering = Some(now + GATHERING);
                }
                self.advance(now);
            }
        }
        Ok(receiver)
    }

    /// Returns a member's assignment. `assignments` counts only if it comes from the leader.
    pub fn sync(
        &mut self,
        claim: &Claim,
        (protocol_type, protocol): (Option<&str>, Option<&str>),
        mut assignments: BTreeMap<String, Bytes>,
        now: Instant,
    ) -> Result<Answer<Synced>, Refusal> {
        let member_id = self.hear(claim, now)?;
        if protocol_type.is_some_and(|it| it != self.protocol_type) || protocol.is_some_and(|it| it != self.protocol) {
            return Err(Refusal::InconsistentProtocol);
        }
        if self.phase == Phase::Preparing {
            return Err(Refusal::Rebalancing);
        }
        if assignments.values().map(Bytes::len).sum::<usize>() > ASSIGNMENT_BYTES_MAX {
            return Err(Refusal::TooLarge);
        }

        let (sender, receiver) = oneshot::channel();
        if let Some(member) = self.members.get_mut(&member_id) {
            answer(&mut member.sync.replace(sender), Err(Refusal::Rebalancing));
        }
        if self.phase == Phase::Stable {
            self.answer_syncs(now);
        } else if self.leader == Some(member_id) && !self.is_assigned {
            for (member_id, member) in &mut self.members {
                member.stored.assignment = assignments.remove(member_id.as_str()).unwrap_or_default();
            }
            self.is_assigned = true;
            self.write();
        }
        Ok(receiver)
    }

    pub fn heartbeat(&mut self, claim: &Claim, now: Instant) -> Result<(), Refusal> {
        self.hear(claim, now)?;
        if self.phase == Phase::Preparing { Err(Refusal::Rebalancing) } else { Ok(()) }
    }

    /// Checks that a member may commit. Returns the stored generation, which must still be the same when the commit is
    /// applied. While a rebalance is being prepared, members commit what they have read in the old generation.
    pub fn commit(&mut self, claim: &Claim, now: Instant) -> Result<u32, Refusal> {
        self.hear(claim, now)?;
        self.stored.filter(|_| self.phase != Phase::Completing).ok_or(Refusal::Rebalancing)
    }

    /// Removes a member. An operator names a static member by its instance ID alone.
    pub fn leave(&mut self, claim: &Claim, now: Instant) -> Result<(), Refusal> {
        if claim.member_id.as_ref().is_some_and(|member_id| self.invited.remove(member_id).is_some()) {
            return Ok(());
        }
        let member_id = claim.member_id.clone().or_else(|| self.instance(claim.instance_id.as_ref()));
        let member_id = self.identify(&Claim { member_id, ..claim.clone() })?;
        self.remove(now, |id, _| *id == member_id);
        self.advance(now);
        Ok(())
    }

    /// Returns the member that a request comes from. An unknown one is fenced if another member has its instance ID.
    fn identify(&self, claim: &Claim) -> Result<MemberId, Refusal> {
        let known = claim.member_id.clone().filter(|member_id| self.members.contains_key(member_id));
        known.ok_or_else(|| {
            self.instance(claim.instance_id.as_ref()).map_or(Refusal::UnknownMember, |_| Refusal::Fenced)
        })
    }

    /// Checks that a request comes from a member of the current generation, and extends its session.
    fn hear(&mut self, claim: &Claim, now: Instant) -> Result<MemberId, Refusal> {
        let member_id = self.identify(claim)?;
        if u32::try_from(claim.generation) != Ok(self.generation) {
            return Err(Refusal::IllegalGeneration);
        }
        if let Some(member) = self.members.get_mut(&member_id) {
            member.heard_at = now;
        }
        Ok(member_id)
    }

    fn instance(&self, instance_id: Option<&InstanceId>) -> Option<MemberId> {
        let instance_id = instance_id?;
        let found = self.members.iter().find(|(_, member)| member.stored.instance_id.as_ref() == Some(instance_id));
        found.map(|(member_id, _)| member_id.clone())
    }

    /// Checks that a joining member shares a strategy with all others.
    fn check_protocols(&self, join: &Join, replaced: Option<&MemberId>) -> Result<(), Refusal> {
        let others = || self.members.iter().filter(|(id, _)| **id != join.member_id && Some(*id) != replaced);
        let is_shared = |(name, _): &(String, Bytes)| others().all(|(_, other)| other.subscription(name).is_some());
        let is_same_kind = self.members.is_empty() || join.protocol_type == self.protocol_type;
        let is_valid = !join.protocol_type.is_empty() && join.protocols.len() <= PROTOCOLS_MAX;
        if is_valid && is_same_kind && join.protocols.iter().any(is_shared) {
            Ok(())
        } else {
            Err(Refusal::InconsistentProtocol)
        }
    }
}

/// Phases, timers and writes.
impl ClassicGroup {
    pub(super) fn restored(stored: &Generation, now: Instant) -> Self {
        let member = |(member_id, member): (&MemberId, &ClassicMember)| {
            let protocols = vec![(stored.protocol.clone(), member.subscription.clone())];
            (member_id.clone(), Member { stored: member.clone(), protocols, heard_at: now, join: None, sync: None })
        };
        let mut group = Self {
            phase: Phase::Stable,
            generation: stored.number,
            protocol_type: stored.protocol_type.clone(),
            protocol: stored.protocol.clone(),
            leader: Some(stored.leader.clone()),
            members: stored.members.iter().map(member).collect(),
            stored: Some(stored.number),
            ..Self::default()
        };
        if group.leader.take_if(|leader| !stored.members.contains_key(leader)).is_some() {
            group.prepare(now);
        }
        group
    }

    pub(super) fn is_generation(&self, stored: &Generation) -> bool {
        self.generation == stored.number && self.members.keys().eq(stored.members.keys())
    }

    /// Creates a group without members, whose generations continue after `generation`.
    pub(super) fn after(generation: u32) -> Self {
        Self { generation, ..Self::default() }
    }

    /// Removes the members whose time is up, and ends a phase that is complete.
    pub(super) fn advance(&mut self, now: Instant) {
        self.invited.retain(|_, expiry| now < *expiry);
        self.remove(now, |_, member| member.has_expired(now));
        let is_late = self.deadline.is_some_and(|deadline| now >= deadline);
        if self.phase == Phase::Completing && is_late && !self.is_assigned {
            self.remove(now, |_, member| member.sync.is_none());
        } else if self.phase == Phase::Preparing {
            // A static member keeps its partitions until its session expires.
            self.remove(now, |_, member| is_late && member.join.is_none() && member.stored.instance_id.is_none());
            let have_joined = self.members.values().all(|member| member.join.is_some());
            if is_late || have_joined && self.gathering.is_none_or(|until| now >= until) {
                self.complete(now);
            }
        }
    }

    pub(super) fn take_write(&mut self) -> Option<Write> {
        let write = self.unwritten.take_if(|_| !self.is_writing)?;
        self.is_writing = true;
        Some(write)
    }

    /// Answers the requests that have waited for a write.
    pub(super) fn written(&mut self, write: &Write, outcome: Result<(), Refusal>, now: Instant) {
        self.is_writing = false;
        if outcome.is_ok() {
            self.stored = write.generation.as_ref().map(|generation| generation.number);
        }
        match (outcome, self.phase) {
            _ if write.number != self.writes => {}
            // Members that have left must not stay in the replicated state.
            (Err(_), _) if write.generation.is_none() => self.unwritten = Some(write.clone()),
            (_, Phase::Empty | Phase::Preparing) => {}
            (_, Phase::Completing) if !self.is_assigned => {}
            (Ok(()), _) => {
                self.phase = Phase::Stable;
                self.deadline = None;
                self.answer_syncs(now);
                self.answer_joins(now);
            }
            (Err(refusal), _) => {
                self.members.values_mut().for_each(|member| member.refuse(refusal));
                self.prepare(now);
            }
        }
    }

    /// Checks whether the group can be forgotten.
    pub(super) fn is_over(&self) -> bool {
        self.members.is_empty() && self.invited.is_empty() && self.is_written()
    }

    pub(super) const fn is_written(&self) -> bool {
        self.unwritten.is_none() && !self.is_writing
    }

    pub(super) fn bytes(&self) -> usize {
        ENTRY_BYTES * (1 + self.invited.len()) + self.members.values().map(Member::bytes).sum::<usize>()
    }

    pub const fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns the members as they are now; `None` before the first rebalance has chosen a leader.
    pub fn current(&self) -> Option<Generation> {
        let members = self.members.iter().map(|(member_id, member)| (member_id.clone(), member.stored.clone()));
        Some(Generation {
            number: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.as_ref().or(self.members.keys().next())?.clone(),
            members: members.collect(),
        })
    }

    fn write(&mut self) {
        self.writes += 1;
        let ended = EndedGeneration { number: self.generation, protocol_type: self.protocol_type.clone() };
        self.unwritten = Some(Write { number: self.writes, generation: self.current(), ended });
    }

    fn remove(&mut self, now: Instant, is_removed: impl Fn(&MemberId, &Member) -> bool) {
        let count = self.members.len();
        self.members.retain(|member_id, member| {
            let is_removed = is_removed(member_id, member);
            if is_removed {
                member.refuse(Refusal::UnknownMember);
            }
            !is_removed
        });

        if self.members.len() == count {
            return;
        }
        self.leader.take_if(|leader| !self.members.contains_key(leader));
        if self.members.is_empty() {
            self.phase = Phase::Empty;
            self.deadline = None;
            self.gathering = None;
            self.write();
        } else {
            self.prepare(now);
        }
    }

    fn rebalance_timeout(&self) -> Duration {
        millis(self.members.values().map(|member| member.stored.rebalance_timeout_ms).max().unwrap_or(0))
    }

    /// Begins a rebalance, unless one is being prepared.
    fn prepare(&mut self, now: Instant) {
        if self.phase != Phase::Preparing {
            self.phase = Phase::Preparing;
            self.deadline = Some(now + self.rebalance_timeout());
            for member in self.members.values_mut().filter(|member| member.sync.is_some()) {
                member.heard_at = now;
                answer(&mut member.sync, Err(Refusal::Rebalancing));
            }
        }
    }

    /// Begins the next generation with the current members, and asks one that has joined for the assignment.
    fn complete(&mut self, now: Instant) {
        let mut joined =
            self.members.iter().filter(|(_, member)| member.join.is_some()).map(|(member_id, _)| member_id);
        let Some(leader) = joined.clone().find(|id| self.leader.as_ref() == Some(id)).or(joined.next()).cloned() else {
            return;
        };

        // Each member votes for the first of its strategies that all support.
        let mut supporters = BTreeMap::<&str, usize>::new();
        for member in self.members.values() {
            let names: BTreeSet<&str> = member.protocols.iter().map(|(name, _)| name.as_str()).collect();
            names.into_iter().for_each(|name| *supporters.entry(name).or_default() += 1);
        }
        let mut votes = BTreeMap::<&str, usize>::new();
        for member in self.members.values() {
            let shared = member.protocols.iter().find(|(name, _)| supporters[name.as_str()] == self.members.len());
            shared.into_iter().for_each(|(name, _)| *votes.entry(name).or_default() += 1);
        }
        self.protocol = votes.into_iter().max_by_key(|(_, votes)| *votes).map_or_default(|(name, _)| name.to_owned());
        for member in self.members.values_mut() {
            member.stored.subscription = member.subscription(&self.protocol).cloned().unwrap_or_default();
        }

        // Kafka's generations are positive `i32`s.
        self.generation = self.generation % i32::MAX.unsigned_abs() + 1;
        self.phase = Phase::Completing;
        self.deadline = Some(now + self.rebalance_timeout());
        self.leader = Some(leader);
        self.gathering = None;
        self.is_assigned = false;
        self.answer_joins(now);
    }

    fn answer_joins(&mut self, now: Instant) {
        let waiting = self.members.iter().filter(|(_, member)| member.join.is_some());
        let waiting: Vec<MemberId> = waiting.map(|(member_id, _)| member_id.clone()).collect();
        waiting.iter().for_each(|member_id| self.answer_join(member_id, now));
    }

    fn answer_join(&mut self, member_id: &MemberId, now: Instant) {
        let is_leader = self.leader.as_ref() == Some(member_id);
        let leader = self.leader.as_ref().map_or_default(MemberId::to_string);
        let mut members = Vec::new();
        if is_leader {
            members.extend(self.members.iter().map(|(member_id, member)| (member_id.clone(), member.stored.clone())));
        }
        let protocol_type = self.protocol_type.clone();
        let protocol = self.protocol.clone();
        let skips_assignment = is_leader && self.phase != Phase::Completing;
        let joined = Joined { generation: self.generation, protocol_type, protocol, leader, members, skips_assignment };
        if let Some(member) = self.members.get_mut(member_id) {
            member.heard_at = now;
            answer(&mut member.join, Ok(joined));
        }
    }

    fn answer_syncs(&mut self, now: Instant) {
        for member in self.members.values_mut().filter(|member| member.sync.is_some()) {
            let protocol_type = self.protocol_type.clone();
            let protocol = self.protocol.clone();
            member.heard_at = now;
            answer(
                &mut member.sync,
                Ok(Synced { protocol_type, protocol, assignment: member.stored.assignment.clone() }),
            );
        }
    }
}
