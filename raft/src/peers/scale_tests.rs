//! Simulates the metadata, the placement and the heartbeats of a large cluster, without logs, Raft groups or sockets.
//!
//! Commands and heartbeats are encoded and decoded as between real brokers. By default the cluster is small.
//! `TIDELOG_FULL_SCALE=1` selects 100 brokers with 100,000 partitions, and `--nocapture` prints what each step costs.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use tidelog_log::LogIdentity;
use tidelog_log::environment::simulated::SimulatedEnvironment;
use tidelog_proto::api::peer;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::ids::{BrokerId, RaftIndex, RaftTerm, TopicId, TopicName};
use tidelog_state::ReplicaId;
use tidelog_state::metadata::{
    Address, BootId, BrokerLoad, ClusterId, ClusterVersion, CreateTopic, DirectoryId, MetadataCommand, MetadataState,
    Move, Partition, Rack, RegisterBroker, SNAPSHOT_BYTES_MAX, place,
};

use super::heartbeat::{Heartbeats, SILENCE};
use super::led_groups::{LeaderClaim, LedGroups};
use crate::election::situation::rank;

const RACKS: u32 = 3;
const REPLICAS: u32 = 3;

/// The most bytes of a heartbeat without claims, and of each claim.
const HEARTBEAT_BYTES_MAX: usize = 40;
const CLAIM_BYTES_MAX: usize = 40;

/// Returns the number of brokers, and the topics as pairs of their number and their partitions.
fn size() -> (u32, [(u32, u32); 3]) {
    match std::env::var_os("TIDELOG_FULL_SCALE") {
        Some(_) => (100, [(2000, 1), (80, 100), (90, 1000)]),
        None => (10, [(100, 1), (10, 10), (8, 100)]),
    }
}

/// Runs a step, and prints its duration with the text that it returns.
fn step(name: &str, work: impl FnOnce() -> String) {
    let begun = Instant::now();
    let found = work();
    println!("{name}: {found} ({:.1?})", begun.elapsed());
}

fn rack(broker: BrokerId) -> u32 {
    broker.get() % RACKS
}

fn partitions(state: &MetadataState) -> impl Iterator<Item = (LogIdentity, &Partition)> {
    state.topics().flat_map(|topic| topic.partitions())
}

/// Returns the lowest and the highest number.
fn bounds<T: Ord + Copy>(numbers: impl IntoIterator<Item = T>) -> (T, T) {
    let numbers: BTreeSet<T> = numbers.into_iter().collect();
    (*numbers.first().unwrap(), *numbers.last().unwrap())
}

/// Two replicas of the metadata. All brokers apply the same commands, so further ones would only take memory.
#[derive(Default)]
struct Metadata {
    leader: MetadataState,
    follower: MetadataState,
    last_index: u64,
}

impl Metadata {
    /// Creates a cluster of the selected size.
    fn filled() -> Self {
        let (mut metadata, (brokers, topics)) = (Self::default(), size());
        let (cluster_id, cluster_version) = (ClusterId::new([0xc1; 16]), ClusterVersion::FIRST);
        metadata.commit(&MetadataCommand::FormatCluster { cluster_id, cluster_version });
        (1..=brokers).for_each(|number| metadata.register(number));
        let counts = topics.into_iter().flat_map(|(topics, partitions)| (0..topics).map(move |_| partitions));
        for (number, partitions) in (1..).zip(counts) {
            let assignments = place(&metadata.leader.broker_loads(), partitions, REPLICAS).unwrap();
            let mut id = [0xaa; 16];
            id[12..].copy_from_slice(&u32::to_be_bytes(number));
            let (topic_id, name) = (TopicId::new(id), TopicName::new(format!("topic-{number}")).unwrap());
            let command = CreateTopic {
                topic_id,
                name,
                internal: false,
                assignments,
                configs: Vec::new(),
                replicas_wanted: None,
            };
            metadata.commit(&MetadataCommand::CreateTopic(command));
        }
        metadata
    }

    fn commit(&mut self, command: &MetadataCommand) {
        self.last_index += 1;
        let (index, entry) = (RaftIndex::new(self.last_index), command.encode().unwrap());
        self.leader.apply(index, command).unwrap();
        self.follower.apply(index, &MetadataCommand::decode(&entry).unwrap()).unwrap();
    }

    fn register(&mut self, number: u32) {
        let rack = Rack::new(format!("rack-{}", rack(BrokerId::new(number)))).ok();
        self.commit(&MetadataCommand::RegisterBroker(RegisterBroker {
            broker_id: BrokerId::new(number),
            address: Address::new(format!("broker-{number}:7420")).unwrap(),
            rack,
            directory_id: DirectoryId::new([u8::try_from(number).unwrap(); 16]),
            boot_counter: 1,
            boot_id: BootId::new([0xb0; 16]),
            cluster_version_max: ClusterVersion::NEWEST,
        }));
    }

    /// Starts and completes the moves. Returns how many replicas they have copied.
    fn carry_out(&mut self, moves: Vec<Move>) -> usize {
        let mut copied = 0;
        for (LogIdentity { topic_id, partition }, assignment) in moves {
            self.commit(&MetadataCommand::AssignReplicas { topic_id, partition, assignment });
            let moving = self.leader.topic(topic_id).unwrap().partition(partition).unwrap().clone();
            copied += moving.joining.len();
            self.commit(&MetadataCommand::ReplicasMoved { topic_id, partition, replicas: moving.replicas });
        }
        copied
    }

    /// Checks that each partition is in all racks, and that each topic is even among `brokers` within each rack.
    fn check_topics(&self, brokers: impl Fn(BrokerId) -> bool, gap_max: usize) {
        for (log, partition) in partitions(&self.leader) {
            let racks: BTreeSet<u32> = partition.replicas.iter().map(|replica| rack(replica.broker())).collect();
            assert_eq!(racks.len(), RACKS as usize, "{log}");
        }
        for topic in self.leader.topics() {
            let loads = self.leader.broker_loads_of([topic]);
            for number in 0..RACKS {
                let in_rack = loads.iter().filter(|load| rack(load.broker_id) == number && brokers(load.broker_id));
                let (fewest, most) = bounds(in_rack.map(|load| load.replicas));
                assert!(most - fewest <= gap_max, "{}: {fewest} to {most} replicas in rack {number}", topic.name);
            }
        }
    }

    fn loads(&self, of: fn(&BrokerLoad) -> usize) -> (usize, usize) {
        bounds(self.leader.broker_loads().iter().map(of))
    }
}

/// Returns a size for each partition. Every fourth topic has nearly all the data, and its partitions differ tenfold.
fn bytes(log: LogIdentity) -> u64 {
    let unit = if log.topic_id.as_bytes()[15].is_multiple_of(4) { 1 << 30 } else { 1 << 20 };
    unit * u64::from(1 + log.partition.get() % 10)
}

#[test]
fn large_cluster_places_and_moves_replicas_evenly() {
    let (mut metadata, (brokers, _)) = (Metadata::default(), size());
    step("create", || {
        metadata = Metadata::filled();
        format!(
            "{brokers} brokers, {} topics, {} partitions",
            metadata.leader.topic_count(),
            metadata.leader.partition_count()
        )
    });
    metadata.check_topics(|_| true, 3);
    let (leaders, replicas) = (metadata.loads(|load| load.leaders), metadata.loads(|load| load.replicas));
    assert!(leaders.1 - leaders.0 <= 1, "{leaders:?}");
    println!("each broker: {leaders:?} leaderships, {replicas:?} replicas");

    step("snapshot", || {
        let snapshot = metadata.leader.encode();
        assert!(snapshot.len() < SNAPSHOT_BYTES_MAX / 8);
        let found = format!("{} bytes", snapshot.len());
        // From here on, the follower is a broker that has started from the snapshot.
        metadata.follower = MetadataState::decode(snapshot).unwrap();
        found
    });

    let (added, mut moves) = (BrokerId::new(brokers + 1), Vec::new());
    metadata.register(added.get());
    step("plan for a new broker", || {
        moves = metadata.leader.spread_by_size(bytes);
        format!("{} reassignments", moves.len())
    });
    let copied = metadata.carry_out(moves);
    metadata.check_topics(|_| true, 1);
    let share = metadata.leader.replicas_on(added).count();
    println!("{copied} replicas copied, {share} of them to the new broker");
    assert!(copied <= share + share / 2);
    let leaders = metadata.loads(|load| load.leaders);
    assert!(leaders.1 - leaders.0 <= 2, "{leaders:?}");
    let mates = metadata.leader.brokers().map(|(id, _)| id).filter(|id| rack(*id) == rack(added));
    let (least, most) = bounds(mates.map(|id| metadata.leader.replicas_on(id).map(|(log, _)| bytes(log)).sum::<u64>()));
    assert!(most - least <= most / 8, "{least} to {most} bytes in the rack of the new broker");
    assert_eq!(metadata.leader.spread_by_size(bytes), Vec::new());

    let (removed, mut moves) = (BrokerId::new(1), Vec::new());
    step("plan a removal", || {
        moves = metadata.leader.vacate(removed).unwrap();
        format!("{} reassignments", moves.len())
    });
    metadata.carry_out(moves);
    assert_eq!(metadata.leader.replicas_on(removed).count(), 0);
    metadata.check_topics(|id| id != removed, 3);
    assert!(metadata.follower == metadata.leader, "the replicas of the metadata differ");
}

/// What one broker sends and receives in heartbeats.
struct Broker {
    led: LedGroups,
    heartbeats: Heartbeats,
    /// The last answer of each other broker.
    answers: BTreeMap<BrokerId, peer::HeartbeatAnswer>,
}

/// The running brokers.
struct Brokers(BTreeMap<BrokerId, Broker>);

/// The result of one heartbeat from each broker to each other.
#[derive(Debug, Default)]
struct Round {
    /// The most bytes that one broker has received.
    received_bytes: usize,
    /// The fewest and the most groups that a broker must look at again.
    rerouted: (usize, usize),
}

impl Broker {
    fn start(boot_counter: u64) -> Self {
        let heartbeats = Heartbeats::new(Arc::new(SimulatedEnvironment::new(1)));
        Self { led: LedGroups::new(boot_counter), heartbeats, answers: BTreeMap::new() }
    }
}

impl Brokers {
    fn lead(&mut self, group: LogIdentity, term: u64, leader: ReplicaId) {
        let claim = LeaderClaim { term: RaftTerm::new(term), leader };
        assert!(self.0.get_mut(&leader.broker()).unwrap().led.set(group, Some(claim)));
    }

    fn exchange(&mut self) -> Round {
        let (ids, mut received, mut rerouted): (Vec<BrokerId>, usize, _) =
            (self.0.keys().copied().collect(), 0, Vec::new());
        for to in &ids {
            let mut bytes = 0;
            for from in ids.iter().filter(|from| *from != to) {
                let Broker { led, heartbeats, answers } = &self.0[from];
                let sent = heartbeats.message(led, answers.get(to).copied().unwrap_or_default()).encode_to_vec();
                bytes += sent.len();
                let reply = self.0[to].heartbeats.take(*from, peer::Heartbeat::decode(sent.as_slice()).unwrap());
                let Reply::Heartbeat(answer) = reply else { panic!("another kind of answer") };
                self.0.get_mut(from).unwrap().answers.insert(*to, answer);
            }
            self.0[to].heartbeats.expire(Duration::ZERO);
            let mut heard = self.0[to].heartbeats.heard();
            heard.take_news();
            rerouted.push(heard.take_rerouted().len());
            received = received.max(bytes);
        }
        Round { received_bytes: received, rerouted: bounds(rerouted) }
    }

    /// Checks that all other brokers know the leaders of these groups.
    fn check_leaders(&self, leaders: &BTreeMap<LogIdentity, ReplicaId>) {
        for (id, broker) in &self.0 {
            let heard = broker.heartbeats.heard();
            for (group, leader) in leaders.iter().filter(|(_, leader)| leader.broker() != *id) {
                assert_eq!(heard.leader(*group).map(|claim| claim.leader), Some(*leader), "broker {id}, {group}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_of_a_large_cluster_cost_what_has_changed() {
    let state = Metadata::filled().leader;
    let mut brokers = Brokers(state.brokers().map(|(id, _)| (id, Broker::start(1))).collect());
    let (others, count) = (brokers.0.len() - 1, state.partition_count());
    partitions(&state).for_each(|(group, partition)| brokers.lead(group, 1, partition.replicas[0]));
    step("first heartbeats", || {
        let round = brokers.exchange();
        assert!(round.received_bytes <= others * HEARTBEAT_BYTES_MAX + count * CLAIM_BYTES_MAX, "{round:?}");
        assert_eq!(round.rerouted.0, count - count / (others + 1), "each broker learns of all the others' groups");
        format!("{round:?}")
    });
    let sample = || partitions(&state).step_by(count / 199).map(|(group, partition)| (group, partition.replicas[0]));
    brokers.check_leaders(&sample().collect());
    step("idle heartbeats", || {
        let round = brokers.exchange();
        assert!(round.received_bytes <= others * HEARTBEAT_BYTES_MAX && round.rerouted == (0, 0), "{round:?}");
        format!("{round:?}")
    });

    let dead = BrokerId::new(2);
    brokers.0.remove(&dead);
    let orphans: Vec<_> = partitions(&state).filter(|(_, partition)| partition.replicas[0].broker() == dead).collect();
    tokio::time::advance(SILENCE).await;
    assert_eq!(brokers.exchange().rerouted, (orphans.len(), orphans.len()), "only the silent broker is down");
    let (mut successors, mut taken) = (BTreeMap::new(), BTreeMap::<BrokerId, usize>::new());
    for (group, partition) in &orphans {
        let candidates: BTreeSet<ReplicaId> = partition.replicas[1..].iter().copied().collect();
        let first = candidates.iter().copied().find(|candidate| rank(*group, &candidates, *candidate) == 0).unwrap();
        brokers.lead(*group, 2, first);
        successors.insert(*group, first);
        *taken.entry(first.broker()).or_default() += 1;
    }
    let (eligible, (fewest, most)) =
        (brokers.0.keys().filter(|id| rack(**id) != rack(dead)).count(), bounds(taken.values().copied()));
    println!("{} brokers take over {fewest} to {most} of {} leaderships", taken.len(), orphans.len());
    assert!(
        taken.len() == eligible && most <= 3 * orphans.len() / eligible,
        "all other racks share the load: {taken:?}"
    );
    step("heartbeats after a failover", || {
        let round = brokers.exchange();
        assert!(round.received_bytes <= others * HEARTBEAT_BYTES_MAX + orphans.len() * CLAIM_BYTES_MAX, "{round:?}");
        assert!(round.rerouted.1 <= orphans.len(), "{round:?}");
        format!("{round:?}")
    });
    brokers.check_leaders(&successors);

    // The restarted broker's first answers show that it knows nothing, so the second heartbeats bring all claims.
    brokers.0.insert(dead, Broker::start(2));
    brokers.exchange();
    assert_eq!(brokers.exchange().rerouted, (0, count), "only the restarted broker receives claims");
    brokers.check_leaders(&sample().chain(successors).collect());
}
