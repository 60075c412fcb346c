//! Sample commands for the replicated state machines: the main kinds, in an order in which most of them succeed.

use std::collections::BTreeMap;
use std::error::Error;

use bytes::Bytes;
use tidelog_log::LogIdentity;
use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::ids::{BrokerId, Offset, PartitionId, ProducerId, RaftIndex, TopicId, TopicName};
use tidelog_proto::security::Name;
use tidelog_state::coordinator::{
    ClassicMember, ClassicRole, CommittedOffset, Committer, CoordinatorCommand, CoordinatorState, Generation,
    GroupChange, GroupEpoch, Member, StagedBy, Transfer,
};
use tidelog_state::metadata::{
    Address, Assignment, BootId, ClusterId, ClusterVersion, ConfigChange, CreateTopic, DirectoryId, MetadataCommand,
    MetadataState, MirrorChange, Rack, RegisterBroker,
};
use tidelog_state::queues::{
    DeadLetterWriter, Ending, Failure, FailureCause, Forget, MessageId, OffsetMap, QueueChange, QueueNumber,
    RecordPhase, RecordRun, Seek, TaskResult, UnsettledRecord,
};

const TOPIC: TopicId = TopicId::new([0xaa; 16]);
const PARTITION: PartitionId = PartitionId::new(0);

/// Encoded commands, each paired with a snapshot of the state after the command was applied.
type Commands = Vec<(Bytes, Bytes)>;

/// Returns metadata commands that cover a cluster's life, from registering its first broker to deleting its topic.
///
/// # Errors
/// Never: all names and lengths are valid.
pub fn metadata() -> Result<Commands, Box<dyn Error>> {
    let mut state = MetadataState::new();
    let assignment = |brokers: &[u32]| Assignment { brokers: brokers.iter().copied().map(BrokerId::new).collect() };
    let mut commands = vec![MetadataCommand::FormatCluster {
        cluster_id: ClusterId::new([0xc1; 16]),
        cluster_version: ClusterVersion::FIRST,
    }];
    for number in 1..=3 {
        commands.push(MetadataCommand::RegisterBroker(RegisterBroker {
            broker_id: BrokerId::new(number.into()),
            address: Address::new(format!("b{number}:7420"))?,
            rack: (number == 2).then(|| Rack::new("r")).transpose()?,
            directory_id: DirectoryId::new([number; 16]),
            boot_counter: 1,
            boot_id: BootId::new([0xb0; 16]),
            cluster_version_max: ClusterVersion::NEWEST,
        }));
    }
    commands.extend([
        MetadataCommand::CreateTopic(CreateTopic {
            topic_id: TOPIC,
            name: TopicName::new("t")?,
            internal: false,
            assignments: vec![assignment(&[1, 2])],
            configs: vec![ConfigChange { key: "cleanup_policy".to_owned(), value: Some("compact".to_owned()) }],
            replicas_wanted: None,
        }),
        MetadataCommand::AlterTopicConfigs {
            topic_id: TOPIC,
            changes: vec![ConfigChange { key: "cleanup_policy".to_owned(), value: None }],
        },
        MetadataCommand::CreatePartitions {
            topic_id: TOPIC,
            first_partition: PartitionId::new(1),
            assignments: vec![assignment(&[2, 3])],
        },
        MetadataCommand::AllocateProducerIds { broker_id: BrokerId::new(1), count: 100 },
        MetadataCommand::AssignReplicas { topic_id: TOPIC, partition: PARTITION, assignment: assignment(&[2, 3]) },
        MetadataCommand::ReplaceBroker { broker_id: BrokerId::new(3) },
        MetadataCommand::RecoverPartition { topic_id: TOPIC, partition: PARTITION, broker_id: BrokerId::new(2) },
        MetadataCommand::DeleteTopic { topic_id: TOPIC },
        MetadataCommand::ReplicaDataDeleted { broker_id: BrokerId::new(2), topic_id: TOPIC },
        MetadataCommand::RemoveBroker { broker_id: BrokerId::new(3) },
        MetadataCommand::SetClusterVersion { cluster_version: ClusterVersion::NEWEST },
    ]);
    commands.extend(mirror()?);
    let mut encoded = Vec::new();
    for (index, command) in (1..).zip(&commands) {
        // Some commands are refused, which is a valid result.
        let _ = state.apply(RaftIndex::new(index), command);
        encoded.push((command.encode()?, state.encode()));
    }
    Ok(encoded)
}

/// Returns the life of a mirror, from its creation to its promotion.
fn mirror() -> Result<[MetadataCommand; 4], Box<dyn Error>> {
    let topic_id = TopicId::new([0xbb; 16]);
    let topic = CreateTopic {
        topic_id,
        name: TopicName::new("copy")?,
        internal: false,
        assignments: vec![Assignment { brokers: vec![BrokerId::new(1)] }],
        configs: Vec::new(),
        replicas_wanted: None,
    };
    let offsets = vec![Offset::new(7)];
    let changes = [
        MirrorChange::PutMirror { definition: Default::default(), is_new: true },
        MirrorChange::CopyTopic {
            topic,
            source_id: TOPIC,
            origins: vec!["east".to_owned()],
            starts: offsets.clone(),
            source_configs: Default::default(),
        },
        MirrorChange::BeginPromotion { topic_ids: Vec::new(), promoter: None },
        MirrorChange::FinishPromotion { topic_id, ends: offsets },
    ];
    let name = Name::new("m")?;
    Ok(changes.map(|change| MetadataCommand::ChangeMirror { name: name.clone(), change }))
}

/// Returns commands that cover a consumer group's life, from its first member joining to the group's deletion.
///
/// # Errors
/// Never: all names and lengths are valid.
pub fn coordinator() -> Result<Commands, Box<dyn Error>> {
    let mut state = CoordinatorState::default();
    let (first, second) = (MemberId::new("a")?, MemberId::new("b")?);
    let partition = LogIdentity { topic_id: TOPIC, partition: PARTITION };
    let member = Member::of([TopicName::new("t")?]);
    let reached = CommittedOffset { offset: Offset::new(7), leader_epoch: None, metadata: "m".to_owned(), time_ms: 5 };
    let transfer = |from: Option<&MemberId>, to: &MemberId| GroupChange::Assign {
        transfers: vec![Transfer { partition, from: from.cloned(), to: Some(to.clone()) }],
        partition_counts: BTreeMap::from([(TOPIC, 1)]),
    };
    let committer = Committer { member_id: first.clone(), epoch: GroupEpoch::new(RaftIndex::new(2)) };
    let role = ClassicRole { generation: 1, protocol: "range".to_owned() };
    let generation = Generation {
        number: role.generation,
        protocol_type: "consumer".to_owned(),
        protocol: role.protocol.clone(),
        leader: second.clone(),
        members: BTreeMap::from([(first.clone(), ClassicMember::default())]),
    };
    let classic = Member { classic: Some(role), ..member.clone() };
    let mixed = [
        GroupChange::JoinLarge { member_id: first.clone(), member: classic.clone() },
        GroupChange::Downgrade { epoch: GroupEpoch::new(RaftIndex::new(10)), generation },
        GroupChange::Upgrade {
            generation: 1,
            members: BTreeMap::from([(first.clone(), classic)]),
            transfers: vec![Transfer { partition, from: None, to: Some(first.clone()) }],
            partition_counts: BTreeMap::from([(TOPIC, 1)]),
        },
        GroupChange::CommitLatest {
            by: StagedBy::CurrentMember(first.clone()),
            offsets: BTreeMap::from([(partition, reached.clone())]),
            keeps_higher: true,
        },
    ];
    let changes = [
        GroupChange::Join { member_id: first.clone(), member: member.clone() },
        transfer(None, &first),
        GroupChange::Commit { by: Some(committer), offsets: BTreeMap::from([(partition, reached.clone())]) },
        GroupChange::Join { member_id: second.clone(), member },
        transfer(Some(&first), &second),
        GroupChange::Leave { member_ids: vec![first, second], time_ms: 9 },
        GroupChange::Commit { by: None, offsets: BTreeMap::from([(partition, reached)]) },
        GroupChange::DeleteOffsets { partitions: vec![partition] },
        GroupChange::Delete { inactive_since_ms: Some(10) },
    ];
    let mut encoded = Vec::new();
    for (index, change) in (1..).zip(changes.into_iter().chain(mixed)) {
        let command = CoordinatorCommand { group_id: GroupId::new("g")?, change };
        let _ = state.apply(RaftIndex::new(index), &command);
        encoded.push((command.encode()?, state.encode()));
    }
    Ok(encoded)
}

/// Returns changes that cover a queue's life, from its start to its deletion. They come without snapshots.
#[must_use]
pub fn queue() -> Commands {
    let (offset, cause, empty) = (Offset::new(5), FailureCause::Retry, QueueChange::default);
    let phases = [
        RecordPhase::Available,
        RecordPhase::Locked { since_ms: 1, is_cancelled: false, is_detached: true },
        RecordPhase::Waiting { due_ms: 2 },
        RecordPhase::Dead { number: 0, cause },
        RecordPhase::Blocking,
    ];
    let records = phases.map(|phase| UnsettledRecord { phase, lock_id: 9, ..UnsettledRecord::default() });
    let unsettled = RecordRun::group((3..).map(Offset::new).zip(records));
    let failure =
        Failure { offset, attempts: 1, cause, member: Some("a".into()), reason: Some("b".into()), previous: None };
    let writer = DeadLetterWriter { producer: ProducerId::new(1), partition: PARTITION };
    let results = vec![TaskResult { offset, value: "done".into() }];
    let mut map = OffsetMap::default();
    [8, 9, 70_000].into_iter().for_each(|offset| map.insert(Offset::new(offset), Ending::Cancelled.bits()));
    let changes = [
        QueueChange { frontier: Offset::new(10), unsettled, failures: vec![failure], lock_blocks: 1, ..empty() },
        QueueChange { delayed: map.clone(), message_ids: vec![MessageId { offset, append_ms: 1, hash: 2 }], ..empty() },
        QueueChange { blocked: map.clone(), dead_letter_writer: Some(writer), ..empty() },
        QueueChange { endings: map, missed: 1, ..empty() },
        QueueChange { settled: (4..6).map(Offset::new).collect(), accepted: 2, results, ..empty() },
        QueueChange { forget: Some(Forget { endings_below: Offset::new(9), ..Forget::default() }), ..empty() },
        QueueChange { seek: Some(Seek { offset, last_lock: 9 }), ..empty() },
        QueueChange::deletion(QueueNumber::default()),
    ];
    changes.iter().map(|change| (change.encode(), Bytes::new())).collect()
}
