//! Builders for the commands used in metadata tests.
#![allow(clippy::unwrap_used, reason = "tests")]

use tidelog_log::LogIdentity;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{BrokerId, Offset, PartitionId, RaftIndex, TopicId, TopicName};

use crate::metadata::{
    Address, Assignment, BootId, ClusterId, ClusterVersion, ConfigChange, CreateTopic, DirectoryId, MetadataCommand,
    MetadataError, MetadataOutcome, MetadataState, Move, Partition, PutQueue, Rack, RegisterBroker,
};
use crate::replica_id::ReplicaId;

pub(crate) fn broker_id(number: u32) -> BrokerId {
    BrokerId::new(number)
}

pub(crate) fn topic_id(number: u32) -> TopicId {
    let mut id = [0xaa; 16];
    id[12..].copy_from_slice(&number.to_be_bytes());
    TopicId::new(id)
}

pub(crate) fn name(name: &str) -> TopicName {
    TopicName::new(name).unwrap()
}

pub(crate) fn format() -> MetadataCommand {
    MetadataCommand::FormatCluster { cluster_id: ClusterId::new([0xc1; 16]), cluster_version: ClusterVersion::FIRST }
}

/// Builds the registration of broker `number` with the boot counter `boot`. Each broker has a distinct directory ID.
pub(crate) fn start(number: u32, boot: u64) -> RegisterBroker {
    let mut boot_id = [0xb0; 16];
    boot_id[8..].copy_from_slice(&boot.to_be_bytes());
    RegisterBroker {
        broker_id: broker_id(number),
        address: Address::new(format!("broker-{number}:7420")).unwrap(),
        rack: number.is_multiple_of(2).then(|| Rack::new("even").unwrap()),
        directory_id: DirectoryId::new([u8::try_from(number % 200).unwrap(); 16]),
        boot_counter: boot,
        boot_id: BootId::new(boot_id),
        cluster_version_max: ClusterVersion::NEWEST,
    }
}

pub(crate) fn register(number: u32) -> MetadataCommand {
    MetadataCommand::RegisterBroker(start(number, 1))
}

pub(crate) fn assignments(brokers: &[&[u32]]) -> Vec<Assignment> {
    let assignment = |brokers: &&[u32]| Assignment { brokers: brokers.iter().copied().map(BrokerId::new).collect() };
    brokers.iter().map(assignment).collect()
}

pub(crate) fn topic(number: u32, topic_name: &str, brokers: &[&[u32]]) -> CreateTopic {
    CreateTopic {
        topic_id: topic_id(number),
        name: name(topic_name),
        internal: topic_name.starts_with("__"),
        assignments: assignments(brokers),
        configs: Vec::new(),
        replicas_wanted: None,
    }
}

pub(crate) fn create(number: u32, topic_name: &str, brokers: &[&[u32]]) -> MetadataCommand {
    MetadataCommand::CreateTopic(topic(number, topic_name, brokers))
}

pub(crate) fn delete(number: u32) -> MetadataCommand {
    MetadataCommand::DeleteTopic { topic_id: topic_id(number) }
}

pub(crate) fn confirm(broker: u32, topic: u32) -> MetadataCommand {
    MetadataCommand::ReplicaDataDeleted { broker_id: broker_id(broker), topic_id: topic_id(topic) }
}

pub(crate) fn add_partitions(topic: u32, first: u32, brokers: &[&[u32]]) -> MetadataCommand {
    MetadataCommand::CreatePartitions {
        topic_id: topic_id(topic),
        first_partition: PartitionId::new(first),
        assignments: assignments(brokers),
    }
}

pub(crate) fn assign(topic: u32, partition: u32, brokers: &[u32]) -> MetadataCommand {
    let topic_id = topic_id(topic);
    let partition = PartitionId::new(partition);
    MetadataCommand::AssignReplicas { topic_id, partition, assignment: assignments(&[brokers]).remove(0) }
}

pub(crate) fn moved(topic: u32, partition: u32, replicas: &[ReplicaId]) -> MetadataCommand {
    let topic_id = topic_id(topic);
    let partition = PartitionId::new(partition);
    MetadataCommand::ReplicasMoved { topic_id, partition, replicas: replicas.to_vec() }
}

pub(crate) fn removed(topic: u32, partition: u32, replica: ReplicaId) -> MetadataCommand {
    MetadataCommand::ReplicaRemoved { topic_id: topic_id(topic), partition: PartitionId::new(partition), replica }
}

pub(crate) fn replace(broker: u32) -> MetadataCommand {
    MetadataCommand::ReplaceBroker { broker_id: broker_id(broker) }
}

pub(crate) fn replace_replica(topic: u32, partition: u32, replica: ReplicaId) -> MetadataCommand {
    MetadataCommand::ReplaceReplica { topic_id: topic_id(topic), partition: PartitionId::new(partition), replica }
}

pub(crate) fn recover(topic: u32, partition: u32, broker: u32) -> MetadataCommand {
    let topic_id = topic_id(topic);
    let partition = PartitionId::new(partition);
    MetadataCommand::RecoverPartition { topic_id, partition, broker_id: broker_id(broker) }
}

pub(crate) fn remove(broker: u32) -> MetadataCommand {
    MetadataCommand::RemoveBroker { broker_id: broker_id(broker) }
}

pub(crate) fn allocate(broker: u32, count: u32) -> MetadataCommand {
    MetadataCommand::AllocateProducerIds { broker_id: broker_id(broker), count }
}

pub(crate) fn set(key: &str, value: &str) -> ConfigChange {
    ConfigChange { key: key.to_owned(), value: Some(value.to_owned()) }
}

pub(crate) fn unset(key: &str) -> ConfigChange {
    ConfigChange { key: key.to_owned(), value: None }
}

pub(crate) fn alter(topic: u32, changes: &[ConfigChange]) -> MetadataCommand {
    MetadataCommand::AlterTopicConfigs { topic_id: topic_id(topic), changes: changes.to_vec() }
}

/// Builds a `PutQueue` command that uses `topic` both as the source and as the dead-letter topic.
pub(crate) fn put_queue(name: &str, topic: u32, starts: &[u64], configs: &[ConfigChange]) -> MetadataCommand {
    MetadataCommand::PutQueue(PutQueue {
        owner: None,
        name: GroupId::new(name).unwrap(),
        topic_id: topic_id(topic),
        starts: starts.iter().copied().map(Offset::new).collect(),
        dead_letter_topic: Some(topic_id(topic)),
        configs: configs.to_vec(),
    })
}

pub(crate) fn schedule(cron: &str, after_ms: i64) -> crate::metadata::Schedule {
    let producer = tidelog_proto::ids::ProducerId::new(after_ms.unsigned_abs());
    let partition = tidelog_proto::ids::PartitionId::new(0);
    let cursor = crate::metadata::ScheduleCursor { after_ms, producer, partition, sequence: 0, last_ms: None };
    let cron = cron.to_owned();
    let time_zone = "UTC".to_owned();
    crate::metadata::Schedule { cron, time_zone, task: bytes::Bytes::new(), owner: None, cursor }
}

pub(crate) fn delete_queue(name: &str) -> MetadataCommand {
    MetadataCommand::DeleteQueue { name: GroupId::new(name).unwrap() }
}

/// A metadata state that applies commands in order.
#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) state: MetadataState,
    pub(crate) last_index: u64,
}

impl Cluster {
    /// Creates a cluster with this number of brokers.
    pub(crate) fn of(brokers: u32) -> Self {
        let mut cluster = Self::default();
        cluster.apply(&format()).unwrap();
        for number in 1..=brokers {
            cluster.apply(&register(number)).unwrap();
        }
        cluster
    }

    /// Returns the first partition of a topic.
    pub(crate) fn partition(&self, topic: u32) -> Partition {
        self.state.topic(topic_id(topic)).unwrap().partitions[0].clone()
    }

    /// Starts reassignments.
    pub(crate) fn reassign(&mut self, moves: &[Move]) {
        for (LogIdentity { topic_id, partition }, assignment) in moves.iter().cloned() {
            self.apply(&MetadataCommand::AssignReplicas { topic_id, partition, assignment }).unwrap();
        }
    }

    /// Applies a command without the checks of [`Cluster::apply`], which are slow for a large state.
    pub(crate) fn apply_unchecked(&mut self, command: &MetadataCommand) {
        self.last_index += 1;
        self.state.apply(RaftIndex::new(self.last_index), command).unwrap();
    }

    /// Encodes, decodes and applies a command. Also checks the invariants that must hold after any command.
    pub(crate) fn apply(&mut self, command: &MetadataCommand) -> Result<MetadataOutcome, MetadataError> {
        let decoded = MetadataCommand::decode(&command.encode().unwrap()).unwrap();
        assert_eq!(&decoded, command);
        let before = self.state.clone();
        let expected = self.state.validate(command);
        self.last_index += 1;
        let index = RaftIndex::new(self.last_index);
        let result = self.state.apply(index, command);
        assert_eq!(result, expected, "validation predicts the outcome");
        if matches!(result, Err(_) | Ok(MetadataOutcome::Unchanged)) {
            assert_eq!(self.state, before, "{command:?} changed the state: {result:?}");
        } else {
            assert_eq!(self.state.metadata_version(), index);
            let unchanged = MetadataState { metadata_version: index, ..before };
            assert_ne!(self.state, unchanged, "{command:?} did not change the state");
        }
        result
    }
}
