//! Members that follow the protocol, with random delays, crashes, failed writes and changes of the coordinator.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::group::{InstanceId, MemberId};
use tidelog_raft::coordinator::{ClassicMember, Generation};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::Instant;

use super::group::{Answer, Write};
use super::messages::Synced;
use super::{Claim, ClassicGroup, Join, Joined, Phase, Refusal};

#[derive(Debug, Default)]
enum Step {
    #[default]
    Outside,
    Joining(Answer<Joined>),
    Joined(Joined),
    Syncing(Answer<Synced>),
    Reading,
    Crashed,
}

#[derive(Debug, Default)]
struct Client {
    member_id: Option<MemberId>,
    instance_id: Option<InstanceId>,
    generation: u32,
    step: Step,
}

struct Coordinator {
    group: ClassicGroup,
    stored: Option<Generation>,
    writing: Option<Write>,
    now: Instant,
    ids: u32,
    /// The leader of each generation under the current coordinator.
    leaders: BTreeMap<u32, String>,
}

impl Coordinator {
    fn new() -> Self {
        let (group, stored, writing, ids, leaders) = Default::default();
        Self { group, stored, writing, now: Instant::now(), ids, leaders }
    }

    fn tick(&mut self, outcome: Result<(), Refusal>) {
        self.now += Duration::from_millis(100);
        if let Some(write) = self.writing.take() {
            if outcome.is_ok() {
                self.stored.clone_from(&write.generation);
            }
            self.group.written(&write, outcome, self.now);
        }
        self.group.advance(self.now);
        self.writing = self.group.take_write();
    }

    fn fail_over(&mut self) {
        self.group = self.stored.as_ref().map_or_default(|stored| ClassicGroup::restored(stored, self.now));
        (self.writing, self.leaders) = Default::default();
    }

    /// Runs the coordinator and the clients until all that have not crashed read in one generation.
    fn settle(&mut self, clients: &mut [Client]) {
        for _ in 0..300 {
            self.tick(Ok(()));
            clients.iter_mut().for_each(|client| client.act(self));
        }
        let alive: Vec<_> = clients.iter().filter(|client| !matches!(client.step, Step::Crashed)).collect();
        assert_eq!(self.stored.as_ref().map_or(0, |stored| stored.members.len()), alive.len(), "{clients:?}");
        assert_eq!(self.group.phase(), if alive.is_empty() { Phase::Empty } else { Phase::Stable });
        assert!(alive.iter().all(|client| matches!(client.step, Step::Reading)), "{clients:?}");
    }
}

fn polled<T>(answer: &mut Answer<T>) -> Result<Option<T>, Refusal> {
    match answer.try_recv() {
        Ok(answer) => answer.map(Some),
        Err(TryRecvError::Empty) => Ok(None),
        Err(TryRecvError::Closed) => Err(Refusal::NotCoordinator),
    }
}

impl Client {
    fn claim(&self) -> Claim {
        let generation = self.generation.try_into().unwrap();
        Claim { member_id: self.member_id.clone(), instance_id: self.instance_id.clone(), generation }
    }

    fn act(&mut self, coordinator: &mut Coordinator) {
        match self.next(coordinator) {
            Ok(None) => {}
            Ok(Some(step)) => self.step = step,
            Err(refusal) => {
                self.member_id.take_if(|_| matches!(refusal, Refusal::UnknownMember | Refusal::Fenced));
                self.step = Step::Outside;
            }
        }
    }

    fn next(&mut self, coordinator: &mut Coordinator) -> Result<Option<Step>, Refusal> {
        let Coordinator { group, stored, now, ids, leaders, .. } = coordinator;
        let claim = self.claim();
        Ok(match &mut self.step {
            Step::Outside => {
                *ids += 1;
                let member_id = self.member_id.get_or_insert(MemberId::new(format!("m{ids}")).unwrap()).clone();
                let instance_id = claim.instance_id;
                let session_timeout_ms = 3000;
                let rebalance_timeout_ms = 5000;
                let member =
                    ClassicMember { instance_id, session_timeout_ms, rebalance_timeout_ms, ..Default::default() };
                let protocol_type = "consumer".to_owned();
                let protocols = vec![("range".to_owned(), Bytes::new())];
                let is_new = claim.member_id.is_none();
                Some(Step::Joining(
                    group.join(Join { member_id, is_new, can_repeat: true, member, protocol_type, protocols }, *now)?,
                ))
            }
            Step::Joining(answer) => polled(answer)?.map(|joined| {
                self.generation = joined.generation;
                Step::Joined(joined)
            }),
            Step::Joined(joined) => {
                let assigned = |(id, _): &(MemberId, _)| (id.to_string(), format!("{}", joined.generation).into());
                joined.members.retain(|_| !joined.skips_assignment);
                let answer = group.sync(&claim, (None, None), joined.members.iter().map(assigned).collect(), *now)?;
                if !joined.members.is_empty() {
                    let leader = claim.instance_id.map_or_else(|| joined.leader.clone(), |id| id.to_string());
                    assert_eq!(*leaders.entry(joined.generation).or_insert(leader.clone()), leader);
                }
                Some(Step::Syncing(answer))
            }
            Step::Syncing(answer) => polled(answer)?.map(|synced| {
                assert_eq!(synced.assignment, self.generation.to_string(), "the assignment is that of the leader");
                Step::Reading
            }),
            Step::Reading => {
                if let Ok(fence) = group.commit(&claim, *now) {
                    assert_eq!(Some(fence), stored.as_ref().map(|stored| stored.number));
                    assert!(fence <= self.generation, "a member of an older generation has committed");
                }
                group.heartbeat(&claim, *now).map(|()| None)?
            }
            Step::Crashed => None,
        })
    }
}

fn clients() -> [Client; 4] {
    let instances = [None, None, Some("a"), Some("b")];
    instances.map(|id| Client { instance_id: id.map(|id| InstanceId::new(id).unwrap()), ..Client::default() })
}

#[test]
fn members_agree_on_each_generation_and_the_group_becomes_stable() {
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut coordinator = Coordinator::new();
        let mut clients = clients();
        for _ in 0..1500 {
            let client = &mut clients[random.usize(..4)];
            match random.u32(..400) {
                0 => coordinator.fail_over(),
                1 | 2 => client.step = Step::Crashed,
                3..=6 => *client = Client { instance_id: client.instance_id.clone(), ..Client::default() },
                7 => {
                    client.step = coordinator
                        .group
                        .leave(&client.claim(), coordinator.now)
                        .map_or(Step::Outside, |()| Step::Crashed);
                }
                8 | 9 => client.step = Step::Outside,
                10..=19 => coordinator.tick(Err(Refusal::NotCoordinator)),
                20..=119 => coordinator.tick(Ok(())),
                _ => client.act(&mut coordinator),
            }
        }
        coordinator.settle(&mut clients);
    }
}

#[test]
fn no_member_gets_its_assignment_before_it_is_stored() {
    let mut coordinator = Coordinator::new();
    let mut client = Client::default();
    while coordinator.stored.is_none() {
        assert!(!matches!(client.step, Step::Reading));
        coordinator.tick(Ok(()));
        (0..3).for_each(|_| client.act(&mut coordinator));
    }
    assert!(matches!(client.step, Step::Reading));
}

#[test]
fn neither_a_new_coordinator_nor_a_restart_of_static_members_causes_a_rebalance() {
    let mut coordinator = Coordinator::new();
    let mut clients = clients();
    let clients = &mut clients[2..];
    coordinator.settle(clients);
    coordinator.fail_over();
    for place in 0..2 {
        let restarted = Client { instance_id: clients[place].instance_id.clone(), ..Client::default() };
        let before = std::mem::replace(&mut clients[place], restarted);
        coordinator.settle(clients);
        assert_eq!(coordinator.group.heartbeat(&before.claim(), coordinator.now), Err(Refusal::Fenced));
    }
    assert_eq!(coordinator.stored.unwrap().number, 1);
}
