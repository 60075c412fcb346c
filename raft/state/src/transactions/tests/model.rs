//! Random histories of producers that copy the input of a consumer group to two partitions. The state machines are
//! real. Clients and brokers are modelled, and each of their messages may be lost, repeated or delayed.
//!
//! | | Rule |
//! |---|---|
//! | T1 | A committed reader gets no record of an open or aborted transaction, and all of a committed one. |
//! | T2 | Participants and producers learn the decided outcome. Each input is committed once, with its output. |
//! | T3 | The last stable offset never decreases. Without faults, it reaches the end of the log. |
//! | T4 | A stored state equals the replayed one, and compaction keeps the committed records. |
//!
//! `TIDELOG_SEED` runs one seed, and `TIDELOG_TRANSACTION_SEEDS` that many; a full run has 10,000.

mod brokers;
mod clients;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::catch_unwind;

use tidelog_log::environment::simulated::Rng;
use tidelog_proto::group::{InstanceId, MemberId, TransactionalId};
use tidelog_proto::ids::ProducerId;

use self::brokers::Partition;
use self::clients::{Client, Work};
use super::{Coordinator, group_id, id, partition};
use crate::coordinator::{GroupChange, Member, Transfer};
use crate::transactions::{
    End, EndCause, Outcome, ProducerIdAndEpoch, TransactionError, TransactionLimits, TransactionNumber, TransactionStep,
};

const STEPS: usize = 1000;
const SEEDS_DEFAULT: u64 = 200;
const IDS: usize = 6;

/// The participant with the offsets of the group. Those below it have records.
const OFFSETS: usize = 2;

const TINY: TransactionLimits =
    TransactionLimits { epoch_max: 2, ids_bytes_max: 700, participants_max: 3, open_max: 2, ended_max: 1 };

/// What the seeds must reach between them, or the checks prove little.
const CASES: [&str; 20] = [
    "producer",
    "timeout",
    "operator",
    "fenced",
    "commit of version 1",
    "commit of version 2",
    "commit after an abort",
    "last epoch",
    "evicted id",
    "transactional_ids_bytes_max",
    "open_transactions_max",
    "stray batch",
    "begin after its end",
    "begin after a forgotten end",
    "end during a later transaction",
    "orphan",
    "offsets of a former owner",
    "withheld partition",
    "compacted range",
    "deleted range",
];

type Event = fn(&mut World);

/// The events, each with its relative frequency.
const EVENTS: [(usize, Event); 12] = [
    (300, World::transmit),
    (10, World::release),
    (50, World::run_client),
    (15, World::send_outcomes),
    (10, World::rebalance),
    (3, World::ask_about_open),
    (2, World::clean_up),
    (1, World::fail_over),
    (1, |world| world.abort_any(EndCause::Timeout)),
    (1, |world| world.abort_any(EndCause::Operator)),
    (1, |world| {
        let slot = world.rng.index(world.running.len());
        world.start_client(slot);
    }),
    (1, |world| {
        let remove = TransactionStep::Remove { idle_since_ms: None };
        world.network.push(Message::Step(None, id(world.rng.index(IDS)), remove));
    }),
];

/// The part of a client's transaction in one participant.
#[derive(Clone, Copy, Debug)]
struct Write {
    work: usize,
    to: usize,
}

#[derive(Clone, Debug)]
enum Message {
    /// To the coordinator, with the client that waits for the answer.
    Step(Option<usize>, TransactionalId, TransactionStep),
    Answer(usize, TransactionStep, Result<ProducerIdAndEpoch, TransactionError>),
    /// From a participant to the coordinator.
    Join(Write),
    Begin(Write, TransactionNumber),
    Batch(Write),
    Written(Write, bool),
    End(usize, End),
    Ended(usize, TransactionNumber),
}

struct World {
    rng: Rng,
    limits: TransactionLimits,
    network: Vec<Message>,
    delayed: Vec<Message>,
    coordinator: Coordinator,
    partitions: [Partition; 2],
    /// The participants that have confirmed an outcome to the current leader of the coordinator.
    confirmed: BTreeSet<(usize, TransactionNumber)>,
    /// The participants that have ever applied an outcome.
    applied: BTreeSet<(usize, TransactionNumber)>,
    clients: Vec<Client>,
    running: [usize; 3],
    works: Vec<Work>,
    /// The client that has received each identity.
    owners: BTreeMap<ProducerIdAndEpoch, usize>,
    decisions: BTreeMap<(ProducerId, TransactionNumber), Outcome>,
    /// How many records of each input partition the committed transactions have copied.
    copied: [u64; 3],
    reached: BTreeSet<&'static str>,
}

#[test]
fn random_transactions_take_effect_whole_or_not_at_all() {
    let number = |name| std::env::var(name).ok().map(|number| number.parse::<u64>().unwrap());
    let all = 0..number("TIDELOG_TRANSACTION_SEEDS").unwrap_or(SEEDS_DEFAULT);
    let seeds = number("TIDELOG_SEED").map_or(all, |seed| seed..seed + 1);
    let mut reached = BTreeMap::from(CASES.map(|case| (case, 0)));
    for seed in seeds.clone() {
        let cases = catch_unwind(|| World::new(seed).run()).unwrap_or_else(|_| panic!("TIDELOG_SEED={seed} fails"));
        cases.into_iter().for_each(|case| *reached.get_mut(case).unwrap() += 1);
    }
    eprintln!("seeds that have reached each case: {reached:#?}");
    assert!(seeds.end - seeds.start < SEEDS_DEFAULT || reached.values().all(|seeds| *seeds > 0));
}

fn member_id(client: usize) -> MemberId {
    MemberId::new(client.to_string()).unwrap()
}

impl World {
    fn new(seed: u64) -> Self {
        let limits = if seed.is_multiple_of(4) { TransactionLimits::DEFAULT } else { TINY };
        Self {
            rng: Rng::new(seed),
            limits,
            network: Vec::new(),
            delayed: Vec::new(),
            coordinator: Coordinator::with_limits(limits),
            partitions: [limits; 2].map(Partition::new),
            confirmed: BTreeSet::new(),
            applied: BTreeSet::new(),
            clients: Vec::new(),
            running: [0; 3],
            works: Vec::new(),
            owners: BTreeMap::new(),
            decisions: BTreeMap::new(),
            copied: [0; 3],
            reached: BTreeSet::new(),
        }
    }

    fn run(mut self) -> BTreeSet<&'static str> {
        let events: Vec<Event> = EVENTS.into_iter().flat_map(|(weight, event)| vec![event; weight]).collect();
        (0..self.running.len()).for_each(|slot| self.start_client(slot));
        for _ in 0..STEPS {
            events[self.rng.index(events.len())](&mut self);
        }
        // The clients vanish, and the faults end.
        self.network.append(&mut self.delayed);
        let time_out: Event = |world| (0..IDS).for_each(|number| world.abort(&id(number), EndCause::Timeout));
        for event in [Self::fail_over, time_out, Self::send_outcomes, Self::send_outcomes, Self::ask_about_open] {
            event(&mut self);
            while let Some(message) = self.network.pop() {
                self.receive(message);
            }
        }
        self.check_at_rest();
        self.reached
    }

    fn note(&mut self, case: &'static str, is_reached: bool) {
        self.reached.extend(is_reached.then_some(case));
    }

    fn transmit(&mut self) {
        if self.network.is_empty() {
            return if self.rng.percent(70) { self.run_client() } else { self.send_outcomes() };
        }
        let message = self.network.swap_remove(self.rng.index(self.network.len()));
        if self.rng.percent(8) {
            self.delayed.push(message.clone());
        }
        if self.rng.percent(92) {
            self.receive(message);
        }
    }

    fn release(&mut self) {
        if !self.delayed.is_empty() {
            self.network.push(self.delayed.swap_remove(self.rng.index(self.delayed.len())));
        }
    }

    fn receive(&mut self, message: Message) {
        match message {
            Message::Step(client, id, step) => {
                let answer = self.coordinate(&id, &step).map(|reply| reply.producer);
                self.network.extend(client.map(|client| Message::Answer(client, step, answer)));
            }
            Message::Answer(client, step, answer) => self.answered(client, &step, answer),
            Message::Join(write) => self.join(write),
            Message::Begin(write, number) => self.begin(write, number),
            Message::Batch(write) => self.append(write),
            Message::Written(write, true) => self.works[write.work].pending.retain(|to| *to != write.to),
            Message::Written(write, false) => self.works[write.work].has_failed = true,
            Message::End(to, end) => self.end(to, end),
            Message::Ended(from, number) => drop(self.confirmed.insert((from, number))),
        }
    }

    /// Replaces a client. The new one may take the id or the partitions of another that still runs.
    fn start_client(&mut self, slot: usize) {
        let number = if self.rng.percent(90) { 2 * slot + self.rng.index(2) } else { self.rng.index(IDS) };
        if self.rng.percent(50) {
            let member_ids = vec![member_id(self.running[slot])];
            drop(self.coordinator.change(GroupChange::Leave { member_ids, time_ms: 0 }));
        }
        self.running[slot] = self.clients.len();
        self.clients.push(Client::new(id(number), self.rng.percent(40), self.rng.next_u64()));
        let member = Member { instance_id: InstanceId::new(number.to_string()).ok(), ..Member::of([]) };
        self.coordinator.change(GroupChange::Join { member_id: member_id(self.running[slot]), member }).unwrap();
    }

    /// Moves an input partition without waiting for its owner, as after a timeout.
    fn rebalance(&mut self) {
        let partition = partition(self.rng.index(self.copied.len()));
        let owner = self.coordinator.state.group(&group_id()).and_then(|group| group.owner(partition));
        let to = Some(member_id(self.running[self.rng.index(self.running.len())]));
        let transfers = vec![Transfer { partition, from: owner.map(|owner| owner.member_id.clone()), to }];
        drop(self.coordinator.change(GroupChange::Assign { transfers, partition_counts: BTreeMap::new() }));
    }

    fn abort_any(&mut self, cause: EndCause) {
        let client = self.running[self.rng.index(self.running.len())];
        self.abort(&self.clients[client].id.clone(), cause);
    }

    fn abort(&mut self, id: &TransactionalId, cause: EndCause) {
        if let Some(stored) = self.coordinator.state.transactions().get(id) {
            self.network.push(Message::Step(None, id.clone(), TransactionStep::Abort { number: stored.number, cause }));
        }
    }

    fn outcome(&self, work: usize) -> Option<Outcome> {
        self.decisions.get(&(self.works[work].producer.id, self.works[work].number?)).copied()
    }
}
