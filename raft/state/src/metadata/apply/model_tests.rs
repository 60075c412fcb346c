//! Random commands, checked against invariants and a simple model.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;
use tidelog_proto::ids::{BrokerId, PartitionId, RaftIndex, TopicId};

use super::test_commands::{
    Cluster, add_partitions, allocate, alter, assign, assignments, broker_id, confirm, create, delete, delete_queue,
    format, moved, put_queue, recover, remove, removed, replace, replace_replica, set, start, topic, topic_id, unset,
};
use crate::metadata::{
    Assignment, BootId, ClusterId, ClusterVersion, ConfigChange, CreateTopic, DirectoryId, MetadataCommand,
    MetadataError, MetadataOutcome, MetadataState, Partition, RegisterBroker, TopicConfigKey, place,
};
use crate::replica_id::ReplicaId;

/// A random step of the model test. Names and numbers come from small ranges, so that steps often hit the same objects.
#[derive(Clone, Debug)]
enum Step {
    Format(u8),
    Version(u32),
    Register { broker: u32, boot: u64, boot_id: u8, directory: Option<u8>, knows: u32 },
    Create { name: u8, id: IdChoice, brokers: Vec<Vec<u32>>, config: Option<ConfigChange> },
    CreatePlaced { name: u8, partitions: u32, replicas: u32 },
    Delete(u32),
    Alter { topic: u32, changes: Vec<ConfigChange> },
    AddPartitions { topic: u32, offset_by: u32, brokers: Vec<Vec<u32>> },
    Allocate { broker: u32, count: u32 },
    Confirm { broker: u32, topic: u32 },
    Assign { topic: u32, partition: u32, brokers: Vec<u32> },
    // Reports that the reassignment of a partition is complete.
    Moved { topic: u32, partition: u32 },
    Removed { topic: u32, partition: u32 },
    Replace(u32),
    ReplaceReplica { topic: u32, partition: u32 },
    Recover { topic: u32, partition: u32, broker: u32 },
    Remove(u32),
    PutQueue { name: u8, topic: u32, starts: Vec<u64>, config: Option<ConfigChange> },
    DeleteQueue(u8),
}

#[derive(Clone, Copy, Debug)]
enum IdChoice {
    /// An ID that no earlier step has used.
    New,
    /// An ID that an earlier step may have used.
    Used(u32),
}

fn config() -> impl Strategy<Value = ConfigChange> {
    let key = prop::sample::select(vec!["retention_ms", "cleanup_policy", "segment_bytes", "flush_mode", "nonsense"]);
    let value = prop::sample::select(vec!["none", "-1", "1000", "1048576", "compact", "delete", "interval", "", "07"]);
    (key, value, any::<bool>()).prop_map(|(key, value, is_set)| if is_set { set(key, value) } else { unset(key) })
}

fn queue_config() -> impl Strategy<Value = ConfigChange> {
    let key = prop::sample::select(vec!["attempts_max", "lock_ms", "nonsense"]);
    let value = prop::sample::select(vec!["none", "-1", "5", "30000"]);
    (key, value, any::<bool>()).prop_map(|(key, value, is_set)| if is_set { set(key, value) } else { unset(key) })
}

fn step() -> impl Strategy<Value = Step> {
    // Give most partitions a single replica, because longer random broker lists are often invalid.
    let replicas =
        || prop_oneof![4 => prop::collection::vec(1..6_u32, 1..2), 1 => prop::collection::vec(1..6_u32, 0..4)];
    let brokers = move || prop::collection::vec(replicas(), 0..4);
    let id = prop_oneof![3 => Just(IdChoice::New), 1 => (0..12_u32).prop_map(IdChoice::Used)];
    let changes = prop::collection::vec(config(), 0..3);
    let register = (1..6_u32, 1..5_u64, 0..2_u8, prop::option::weighted(0.1, 0..8_u8), 0..3_u32);
    prop_oneof![
        1 => (0..2_u8).prop_map(Step::Format),
        1 => (0..3_u32).prop_map(Step::Version),
        4 => register.prop_map(|(broker, boot, boot_id, directory, knows)| {
            Step::Register { broker, boot, boot_id, directory, knows }
        }),
        4 => (0..6_u8, id, brokers(), prop::option::of(config()))
            .prop_map(|(name, id, brokers, config)| Step::Create { name, id, brokers, config }),
        4 => (0..6_u8, 0..6_u32, 0..4_u32)
            .prop_map(|(name, partitions, replicas)| Step::CreatePlaced { name, partitions, replicas }),
        3 => (0..12_u32).prop_map(Step::Delete),
        3 => (0..12_u32, changes).prop_map(|(topic, changes)| Step::Alter { topic, changes }),
        3 => (0..12_u32, prop::sample::select(vec![0, 0, 0, 1]), brokers())
            .prop_map(|(topic, offset_by, brokers)| Step::AddPartitions { topic, offset_by, brokers }),
        2 => (1..6_u32, 0..2000_u32).prop_map(|(broker, count)| Step::Allocate { broker, count }),
        5 => (1..6_u32, 0..12_u32).prop_map(|(broker, topic)| Step::Confirm { broker, topic }),
        5 => (0..12_u32, 0..3_u32, replicas())
            .prop_map(|(topic, partition, brokers)| Step::Assign { topic, partition, brokers }),
        4 => (0..12_u32, 0..3_u32).prop_map(|(topic, partition)| Step::Moved { topic, partition }),
        4 => (0..12_u32, 0..3_u32).prop_map(|(topic, partition)| Step::Removed { topic, partition }),
        1 => (1..6_u32).prop_map(Step::Replace),
        2 => (0..12_u32, 0..3_u32).prop_map(|(topic, partition)| Step::ReplaceReplica { topic, partition }),
        2 => (0..12_u32, 0..3_u32, 1..6_u32)
            .prop_map(|(topic, partition, broker)| Step::Recover { topic, partition, broker }),
        2 => (1..6_u32).prop_map(Step::Remove),
        3 => (0..3_u8, 0..12_u32, prop::collection::vec(0..9_u64, 0..3), prop::option::of(queue_config()))
            .prop_map(|(name, topic, starts, config)| Step::PutQueue { name, topic, starts, config }),
        1 => (0..3_u8).prop_map(Step::DeleteQueue),
    ]
}

/// The cluster under test, and a model of what has happened to it.
#[derive(Default)]
struct Run {
    cluster: Cluster,
    next_topic: u32,
    /// All entries, as encoded in the log.
    log: Vec<(RaftIndex, bytes::Bytes)>,
    /// All replica IDs ever assigned, with their partitions.
    issued: BTreeMap<ReplicaId, (TopicId, usize)>,
    /// For each deleted topic, the brokers that have not confirmed the deletion yet.
    pending: BTreeMap<TopicId, BTreeSet<BrokerId>>,
    producer_ids_end: u64,
    /// Last directory that each broker registered with.
    directories: BTreeMap<BrokerId, DirectoryId>,
    /// Expected names and IDs of the topics.
    names: BTreeMap<String, TopicId>,
}

impl Run {
    fn command(&mut self, step: Step) -> MetadataCommand {
        match step {
            Step::Format(0) => format(),
            Step::Format(other) => MetadataCommand::FormatCluster {
                cluster_id: ClusterId::new([other; 16]),
                cluster_version: ClusterVersion::new(u32::from(other) - 1),
            },
            Step::Version(number) => {
                MetadataCommand::SetClusterVersion { cluster_version: ClusterVersion::new(number) }
            }
            Step::Register { broker, boot, boot_id, directory, knows } => {
                let usual = start(broker, boot);
                MetadataCommand::RegisterBroker(RegisterBroker {
                    boot_id: BootId::new([boot_id; 16]),
                    directory_id: directory.map_or(usual.directory_id, |byte| DirectoryId::new([byte; 16])),
                    cluster_version_max: ClusterVersion::new(knows.max(1)),
                    ..usual
                })
            }
            Step::Create { name, id, brokers, config } => {
                let number = match id {
                    IdChoice::New => self.new_topic(),
                    IdChoice::Used(number) => number,
                };
                let (assignments, configs) = (assigned(&brokers), config.into_iter().collect());
                let topic = CreateTopic { assignments, configs, ..topic(number, topic_name(name), &[]) };
                MetadataCommand::CreateTopic(topic)
            }
            Step::CreatePlaced { name, partitions, replicas } => {
                let assignments = place(&self.cluster.state.broker_loads(), partitions, replicas).unwrap_or_default();
                let topic = topic(self.new_topic(), topic_name(name), &[]);
                MetadataCommand::CreateTopic(CreateTopic { assignments, ..topic })
            }
            Step::Delete(topic) => delete(self.pick_topic(topic)),
            Step::Alter { topic, changes } => alter(self.pick_topic(topic), &changes),
            Step::AddPartitions { topic, offset_by, brokers } => {
                let topic_id = topic_id(self.pick_topic(topic));
                let known = self.cluster.state.topic(topic_id).map_or(0, |topic| topic.partition_count());
                let (first_partition, assignments) = (PartitionId::new(known + offset_by), assigned(&brokers));
                MetadataCommand::CreatePartitions { topic_id, first_partition, assignments }
            }
            Step::Allocate { broker, count } => allocate(broker, count),
            Step::Confirm { broker, topic } => {
                confirm(broker, Self::pick(topic, self.cluster.state.deleted_topics().map(|(id, _)| id).collect()))
            }
            Step::Assign { topic, partition, brokers } => assign(self.pick_topic(topic), partition, &brokers),
            Step::Moved { topic, partition } => {
                let (topic, known) = self.pick_partition(topic, partition);
                moved(topic, partition, &known.map_or_default(|partition| partition.replicas))
            }
            Step::Removed { topic, partition } => {
                let (topic, known) = self.pick_partition(topic, partition);
                removed(topic, partition, last_of(known.map(|partition| partition.left)))
            }
            Step::Replace(broker) => replace(broker),
            Step::ReplaceReplica { topic, partition } => {
                let (topic, known) = self.pick_partition(topic, partition);
                replace_replica(topic, partition, last_of(known.map(|partition| partition.replicas)))
            }
            Step::Recover { topic, partition, broker } => recover(self.pick_topic(topic), partition, broker),
            Step::Remove(broker) => remove(broker),
            Step::PutQueue { name, topic, starts, config } => {
                put_queue(queue_name(name), self.pick_topic(topic), &starts, config.as_slice())
            }
            Step::DeleteQueue(name) => delete_queue(queue_name(name)),
        }
    }

    /// Picks a partition. Returns the number of its topic, and the partition's state if it exists.
    fn pick_partition(&self, topic: u32, partition: u32) -> (u32, Option<Partition>) {
        let topic = self.pick_topic(topic);
        let known = self.cluster.state.topic(topic_id(topic));
        (topic, known.and_then(|topic| topic.partition(PartitionId::new(partition))).cloned())
    }

    /// Picks a topic: usually an existing one, otherwise one that may have existed.
    fn pick(number: u32, mut there: Vec<TopicId>) -> u32 {
        if there.is_empty() || number >= 10 {
            return number;
        }
        let picked = there.swap_remove(number as usize % there.len());
        let [.., a, b, c, d] = picked.get();
        u32::from_be_bytes([a, b, c, d])
    }

    fn pick_topic(&self, number: u32) -> u32 {
        Self::pick(number, self.cluster.state.topics().map(|topic| topic.id).collect())
    }

    fn new_topic(&mut self) -> u32 {
        self.next_topic += 1;
        self.next_topic - 1
    }

    /// Applies a command with `Cluster::apply`, and compares the outcome with the model.
    fn step(&mut self, step: Step) {
        let command = self.command(step);
        let result = self.cluster.apply(&command);
        self.log.push((RaftIndex::new(self.cluster.last_index), command.encode().unwrap()));
        self.check_outcome(&command, result);
        self.check_state();
    }

    fn check_outcome(&mut self, command: &MetadataCommand, result: Result<MetadataOutcome, MetadataError>) {
        match (command, result) {
            (MetadataCommand::CreateTopic(asked), Ok(MetadataOutcome::TopicCreated(topic))) => {
                assert!(!self.pending.contains_key(&topic.id), "a deleted topic with this ID may still have files");
                assert!(self.names.values().all(|id| *id != topic.id), "the ID was unused");
                let old = self.names.insert(asked.name.to_string(), topic.id);
                assert_eq!(old, None, "the name was unused");
                self.note_replicas(topic.id, 0, &topic.partitions);
                let brokers = topic.partitions.iter().map(|partition| partition.replicas.iter().map(|id| id.broker()));
                let brokers: Vec<Vec<_>> = brokers.map(Iterator::collect).collect();
                let requested = asked.assignments.iter().map(|assignment| &assignment.brokers);
                assert!(requested.eq(&brokers), "the assignment is the requested one");
            }
            (MetadataCommand::CreateTopic(asked), Err(MetadataError::TopicExists { topic_id, .. })) => {
                assert_eq!(self.names.get(asked.name.as_str()), Some(&topic_id));
            }
            (
                MetadataCommand::CreatePartitions { first_partition, .. },
                Ok(MetadataOutcome::PartitionsCreated(topic)),
            ) => {
                let first = first_partition.get() as usize;
                self.note_replicas(topic.id, first, &topic.partitions[first..]);
            }
            (MetadataCommand::DeleteTopic { topic_id }, Ok(outcome)) => {
                assert_eq!(outcome, MetadataOutcome::TopicDeleted(*topic_id));
                self.names.retain(|_, id| id != topic_id);
                let brokers = self.cluster.state.brokers().map(|(broker_id, _)| broker_id).collect();
                self.pending.insert(*topic_id, brokers);
            }
            (
                MetadataCommand::ReplicaDataDeleted { broker_id, topic_id },
                Ok(MetadataOutcome::ReplicaDataDeleted { is_forgotten, .. }),
            ) => {
                let pending = self.pending.get_mut(topic_id).unwrap();
                assert!(pending.remove(broker_id));
                assert_eq!(pending.is_empty(), is_forgotten);
                if is_forgotten {
                    self.pending.remove(topic_id);
                }
            }
            (MetadataCommand::AssignReplicas { topic_id, partition, assignment }, Ok(outcome)) => {
                let topic = Arc::clone(self.cluster.state.topic(*topic_id).unwrap());
                let brokers = topic.partition(*partition).unwrap().replicas.iter().map(|replica| replica.broker());
                assert!(brokers.eq(assignment.brokers.iter().copied()), "the assignment is the requested one");
                if outcome != MetadataOutcome::Unchanged {
                    self.note_new_replicas();
                }
            }
            (MetadataCommand::ReplaceReplica { .. } | MetadataCommand::RecoverPartition { .. }, Ok(_)) => {
                self.note_new_replicas();
            }
            (MetadataCommand::RemoveBroker { broker_id }, Ok(MetadataOutcome::BrokerRemoved(_))) => {
                for pending in self.pending.values_mut() {
                    pending.remove(broker_id);
                }
                self.pending.retain(|_, pending| !pending.is_empty());
            }
            (MetadataCommand::RegisterBroker(command), Ok(_)) => self.note_directory(command),
            (MetadataCommand::AllocateProducerIds { count, .. }, Ok(MetadataOutcome::ProducerIdsAllocated(block))) => {
                assert_eq!((block.first.get(), block.count), (self.producer_ids_end, *count));
                self.producer_ids_end += u64::from(block.count);
            }
            (MetadataCommand::AlterTopicConfigs { changes, .. }, Ok(MetadataOutcome::TopicConfigsAltered(topic))) => {
                for change in changes {
                    let key = TopicConfigKey::from_key(&change.key).unwrap();
                    let expected = change.value.as_deref().map(|text| key.kind().parse(text).unwrap());
                    assert_eq!(topic.configs.get(key), expected);
                }
            }
            _ => {}
        }
    }

    fn note_replicas(&mut self, topic_id: TopicId, first: usize, partitions: &[Partition]) {
        for (number, partition) in (first..).zip(partitions) {
            for replica in &partition.replicas {
                let before = self.issued.insert(*replica, (topic_id, number));
                assert_eq!(before, None, "replica {replica} was assigned before");
            }
        }
    }

    /// Records a broker's data directory in the model. If the directory changed, checks that the broker's replicas got
    /// new IDs.
    fn note_directory(&mut self, command: &RegisterBroker) {
        let known = self.directories.insert(command.broker_id, command.directory_id);
        if known.is_none_or(|known| known == command.directory_id) {
            return;
        }
        // Skip partitions with two replicas, where a lost replica keeps its ID. Every quorum of such a partition
        // includes the surviving replica, so the lost votes do no harm.
        let is_one_of_two = |held: &&Partition| held.replicas.len() == 2;
        let partitions = self.cluster.state.topics().flat_map(|topic| &topic.partitions);
        for partition in partitions.filter(|held| !is_one_of_two(held)) {
            let held = partition.all_replicas().filter(|replica| replica.broker() == command.broker_id);
            let known = held.filter(|replica| self.issued.contains_key(replica)).count();
            assert_eq!(known, 0, "a replica that may have lost a vote must be replaced");
        }
        self.note_new_replicas();
    }

    /// Records new replica IDs of reassigned partitions, and checks that none is used for two partitions.
    fn note_new_replicas(&mut self) {
        for topic in self.cluster.state.topics() {
            for (log, partition) in topic.partitions() {
                for replica in &partition.replicas {
                    let place = (log.topic_id, log.partition.get() as usize);
                    let before = *self.issued.entry(*replica).or_insert(place);
                    assert_eq!(before, place, "replica {replica} was assigned to another partition");
                }
            }
        }
    }

    fn check_state(&self) {
        let state = &self.cluster.state;
        state.check().unwrap();
        let names: BTreeMap<_, _> = state.topics().map(|topic| (topic.name.to_string(), topic.id)).collect();
        assert_eq!(names, self.names);
        assert_eq!(state.topic_count(), names.len());
        let deleted = state.deleted_topics().map(|(id, topic)| (id, topic.pending.clone()));
        assert_eq!(deleted.collect::<BTreeMap<_, _>>(), self.pending);
        let partitions = state.topics().map(|topic| topic.partitions.len()).sum::<usize>();
        assert_eq!(state.partition_count(), partitions);
        let mut held = 0;
        for (broker_id, _) in state.brokers() {
            for (log, replica) in state.replicas_on(broker_id) {
                assert_eq!(self.issued[&replica], (log.topic_id, log.partition.get() as usize));
                held += 1;
            }
        }
        let brokers = |partition: &Partition| {
            let replicas = partition.replicas.iter().chain(&partition.leaving);
            replicas.map(|replica| replica.broker()).collect::<BTreeSet<_>>().len()
        };
        let replicas = state.topics().flat_map(|topic| &topic.partitions).map(brokers);
        assert_eq!(held, replicas.sum::<usize>(), "every replica is on a registered broker");
        assert_eq!(state.next_producer_id().get(), self.producer_ids_end);
        if self.is_readable() {
            assert_eq!(MetadataState::decode(state.encode()).as_ref(), Ok(state));
        }
    }

    /// Checks whether this release can decode a snapshot of the cluster. It cannot if newer brokers have raised the
    /// cluster version too far.
    fn is_readable(&self) -> bool {
        self.cluster.state.cluster_version() <= Some(ClusterVersion::NEWEST)
    }

    /// Applies the entries of the log, starting at position `from`.
    fn replay(&self, mut state: MetadataState, from: usize) -> MetadataState {
        for (index, bytes) in &self.log[from..] {
            let _ = state.apply(*index, &MetadataCommand::decode(bytes).unwrap());
        }
        state
    }
}

/// Returns the last replica, or an arbitrary one if there is none.
fn last_of(replicas: Option<Vec<ReplicaId>>) -> ReplicaId {
    replicas.and_then(|replicas| replicas.last().copied()).unwrap_or(ReplicaId::new(broker_id(1), 1))
}

fn assigned(brokers: &[Vec<u32>]) -> Vec<Assignment> {
    assignments(&brokers.iter().map(Vec::as_slice).collect::<Vec<_>>())
}

fn queue_name(number: u8) -> &'static str {
    ["mails", "bills", "alpha"][usize::from(number)]
}

fn topic_name(number: u8) -> &'static str {
    ["alpha", "beta", "gamma", "delta", "__coordinator", "epsilon"][usize::from(number)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn invariants_hold_and_a_replay_reaches_the_same_state(
        is_formatted in prop::bool::weighted(0.95),
        steps in prop::collection::vec(step(), 0..150),
        snapshot_at in any::<prop::sample::Index>(),
    ) {
        let mut run = Run::default();
        let first = is_formatted.then_some(Step::Format(0));
        let brokers = (1..4).map(|broker| Step::Register { broker, boot: 1, boot_id: 0, directory: None, knows: 2 });
        let steps: Vec<_> = first.into_iter().chain(brokers).chain(steps).collect();
        let snapshot_at = snapshot_at.index(steps.len());
        let mut snapshot = (0, MetadataState::new().encode());
        for (position, step) in steps.into_iter().enumerate() {
            if position == snapshot_at && run.is_readable() {
                snapshot = (position, run.cluster.state.encode());
            }
            run.step(step);
        }
        let replayed = run.replay(MetadataState::new(), 0);
        prop_assert_eq!(&replayed, &run.cluster.state);
        prop_assert_eq!(replayed.encode(), run.cluster.state.encode());
        let (from, snapshot) = snapshot;
        let restored = run.replay(MetadataState::decode(snapshot).unwrap(), from);
        prop_assert_eq!(&restored, &run.cluster.state);
    }
}

#[test]
fn clone_is_not_affected_by_later_changes() {
    let mut cluster = Cluster::of(2);
    cluster.apply(&create(1, "a", &[&[1, 2]])).unwrap();
    let snapshot = cluster.state.clone();
    let bytes = snapshot.encode();
    cluster.apply(&alter(1, &[set("retention_ms", "1")])).unwrap();
    cluster.apply(&add_partitions(1, 1, &[&[2, 1]])).unwrap();
    cluster.apply(&delete(1)).unwrap();
    assert_eq!(snapshot.encode(), bytes);
    assert_eq!(snapshot.replicas_on(broker_id(1)).count(), 1);
}
