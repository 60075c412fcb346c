//! Builds cluster metadata in memory, for unit tests.

use tidelog_proto::ids::{BrokerId, RaftIndex, TopicId, TopicName};
use tidelog_raft::metadata::{
    Address, Assignment, BootId, ClusterId, ClusterVersion, CreateTopic, DirectoryId, MetadataCommand, MetadataState,
    Rack, RegisterBroker,
};

/// Creates the metadata of a cluster without brokers.
pub(crate) fn cluster(cluster_version: ClusterVersion) -> MetadataState {
    let mut metadata = MetadataState::new();
    let cluster_id = ClusterId::new([1; 16]);
    apply(&mut metadata, &MetadataCommand::FormatCluster { cluster_id, cluster_version });
    metadata
}

pub(crate) fn apply(metadata: &mut MetadataState, command: &MetadataCommand) {
    let next = RaftIndex::new(metadata.metadata_version().get() + 1);
    metadata.apply(next, command).unwrap();
}

/// Returns the registration that a broker sends at its first start.
pub(crate) fn registration(id: u8, rack: Option<&str>) -> RegisterBroker {
    RegisterBroker {
        broker_id: BrokerId::new(id.into()),
        address: Address::new(format!("h:{id}")).unwrap(),
        rack: rack.map(|rack| Rack::new(rack).unwrap()),
        directory_id: DirectoryId::new([id; 16]),
        boot_counter: 1,
        boot_id: BootId::new([id; 16]),
        cluster_version_max: ClusterVersion::NEWEST,
    }
}

/// Creates a topic with one partition per item of `brokers`. Each item names the broker of that partition's only
/// replica.
pub(crate) fn create_topic(metadata: &mut MetadataState, id: u8, name: &str, brokers: impl Iterator<Item = u32>) {
    let command = CreateTopic {
        topic_id: TopicId::new([id; 16]),
        name: TopicName::new(name).unwrap(),
        internal: false,
        assignments: brokers.map(|broker| Assignment { brokers: vec![BrokerId::new(broker)] }).collect(),
        configs: Vec::new(),
        replicas_wanted: None,
    };
    apply(metadata, &MetadataCommand::CreateTopic(command));
}
