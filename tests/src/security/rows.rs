//! A valid request for every call, with the permissions that it needs. They are written here a second time on purpose:
//! the broker's own table is what the matrix tests.

use bytes::Bytes;
use tidelog_proto::api::{peer, v1};
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, ProducerStamp};
use tidelog_proto::ids::{ProducerEpoch, ProducerId, Sequence};
use tonic_health::pb as health;
use tonic_reflection::pb::v1 as reflection;

use super::wire::{Sent, sent};

/// What the requests name.
#[derive(Clone)]
pub(super) struct Names {
    pub(super) topic: &'static str,
    pub(super) group: &'static str,
    pub(super) queue: &'static str,
    pub(super) transactional_id: &'static str,
    /// The ID of the topic `orders`.
    pub(super) topic_id: Bytes,
    /// The ID of a token of the user `ana`.
    pub(super) token_id: String,
}

pub(super) struct Row {
    pub(super) sent: Sent,
    /// The permissions, each of which is necessary.
    pub(super) needs: Vec<&'static str>,
    /// Permissions that every user has in this row.
    pub(super) given: Vec<&'static str>,
    /// If set, a missing permission is no error, but removes this text from the response.
    pub(super) shows: Option<&'static str>,
    /// Part of the error of a permitted call, if the call cannot succeed on a single broker.
    pub(super) fails: Option<&'static str>,
}

/// Builds a row from the path, the request's type with the fields that are set, the response's type, and permissions.
macro_rules! row {
    ($path:literal, $request:ident { $($field:ident: $value:expr),* } -> $response:ident $(, $need:literal)*) => {{
        #[allow(clippy::needless_update, reason = "some requests set all their fields")]
        let request = v1::$request { $($field: $value,)* ..Default::default() };
        Row::new(sent::<v1::$response>($path, &request), &[$($need),*])
    }};
}

impl Row {
    fn new(sent: Sent, needs: &[&'static str]) -> Self {
        Self { sent, needs: needs.to_vec(), given: Vec::new(), shows: None, fails: None }
    }

    fn shows(self, text: &'static str) -> Self {
        Self { shows: Some(text), ..self }
    }

    fn given(self, permission: &'static str) -> Self {
        Self { given: vec![permission], ..self }
    }

    fn fails(self, text: &'static str) -> Self {
        Self { fails: Some(text), ..self }
    }
}

pub(super) fn named(name: &str) -> Option<v1::TopicRef> {
    Some(v1::TopicRef { by: Some(v1::topic_ref::By::Name(name.to_owned())) })
}

pub(super) fn produce(topic: Option<v1::TopicRef>) -> v1::ProduceRequest {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(&NewRecord { timestamp: 1_700_000_000_000, value: Some(b"new"), ..NewRecord::default() }).unwrap();
    let batch = v1::ProduceBatch { topic, record_batch: builder.finish().unwrap().into_bytes(), ..Default::default() };
    v1::ProduceRequest { batches: vec![batch], ..Default::default() }
}

/// Sends the first batch of a transaction.
pub(super) fn produce_in(topic: &str, transaction: v1::TransactionRef) -> Sent {
    let epoch = ProducerEpoch::new(transaction.producer_epoch.try_into().unwrap());
    let stamp =
        ProducerStamp { id: ProducerId::new(transaction.producer_id), epoch, base_sequence: Some(Sequence::new(0)) };
    let mut builder = BatchBuilder::new(Compression::None).producer(stamp).transactional();
    builder.push(&NewRecord { timestamp: 1_700_000_000_000, ..NewRecord::default() }).unwrap();
    let mut request = produce(named(topic));
    request.batches[0].record_batch = builder.finish().unwrap().into_bytes();
    request.batches[0].transactional_id = Some(transaction.transactional_id);
    sent::<v1::ProduceResponse>("Broker/Produce", &request)
}

pub(super) fn fetch(topic: Option<v1::TopicRef>) -> Sent {
    let open = v1::FetchOpen { topic, position: Some(v1::fetch_open::Position::Offset(0)), ..Default::default() };
    let commands = vec![v1::FetchCommand { fetch_id: 1, command: Some(v1::fetch_command::Command::Open(open)) }];
    sent::<v1::FetchResponse>("Broker/Fetch", &v1::FetchRequest { credit_bytes: 1 << 20, commands })
}

pub(super) fn fetch_records(topic: &str) -> Sent {
    let position = Some(v1::fetch_records_request::Position::Offset(0));
    let request = v1::FetchRecordsRequest { topic: named(topic), position, ..Default::default() };
    sent::<v1::FetchRecordsResponse>("Broker/FetchRecords", &request)
}

pub(super) fn consume(queue: &str) -> Sent {
    let open = v1::ConsumeOpen { queue: queue.to_owned(), member_id: "member".to_owned(), ..Default::default() };
    let step = |step| v1::ConsumeRequest { step: Some(step) };
    sent::<v1::ConsumeResponse>("Queues/Consume", &step(v1::consume_request::Step::Open(open)))
        .then(&step(v1::consume_request::Step::CreditRecords(100)))
}

pub(super) fn join(group: &str, topic: &str) -> Sent {
    let subscription = v1::MemberSubscription {
        group_id: group.to_owned(),
        member_id: format!("member-{}", fastrand::u64(..)),
        topics: vec![topic.to_owned()],
        session_timeout_ms: 45_000,
        rebalance_timeout_ms: 45_000,
        ..Default::default()
    };
    let request = v1::JoinRequest { step: Some(v1::join_request::Step::Subscribe(subscription)) };
    sent::<v1::JoinResponse>("Groups/Join", &request)
}

/// Returns all rows. `Join` is the last, because its members stay until their sessions expire.
pub(super) fn rows(names: &Names) -> Vec<Row> {
    let all = [
        records(names),
        topics(names),
        cluster(names),
        security(names),
        others(),
        transactions(names),
        mirrors(names),
        queues(names),
        groups(names),
    ];
    all.into_iter().flatten().collect()
}

fn records(names: &Names) -> Vec<Row> {
    let topic = || named(names.topic);
    let by_id = || Some(v1::TopicRef { by: Some(v1::topic_ref::By::Id(names.topic_id.clone())) });
    let place = Some(v1::list_offsets_query::Place::TimestampMs(0));
    let query = v1::ListOffsetsQuery { topic: topic(), place, ..Default::default() };
    let record = v1::NewRecord { value: Some("new".into()), ..Default::default() };
    vec![
        Row::new(sent::<v1::ProduceResponse>("Broker/Produce", &produce(topic())), &["write topic:orders"]),
        Row::new(sent::<v1::ProduceResponse>("Broker/Produce", &produce(by_id())), &["write topic:orders"]),
        row!("Broker/ProduceRecords", ProduceRecordsRequest { topic: topic(), records: vec![record] }
            -> ProduceRecordsResponse, "write topic:orders"),
        Row::new(fetch(topic()), &["read topic:orders"]),
        Row::new(fetch(by_id()), &["read topic:orders"]),
        Row::new(fetch_records(names.topic), &["read topic:orders"]),
        row!("Broker/ListOffsets", ListOffsetsRequest { queries: vec![query] }
            -> ListOffsetsResponse, "describe topic:orders"),
        row!("Broker/Metadata", MetadataRequest { topics: Vec::from_iter(topic()) }
            -> MetadataResponse, "describe topic:orders"),
        row!("Broker/Metadata", MetadataRequest { all_topics: true } -> MetadataResponse, "describe topic:orders")
            .shows("orders"),
        row!("Broker/Metadata",
            MetadataRequest { topics: Vec::from_iter(named("new")), allow_auto_topic_creation: true }
            -> MetadataResponse, "create topic:new")
        .given("describe topic:new")
        .shows("PartitionMetadata"),
        row!("Broker/InitProducerId", InitProducerIdRequest {} -> InitProducerIdResponse),
    ]
}

fn topics(names: &Names) -> Vec<Row> {
    let topic = || named(names.topic);
    let new = || vec![v1::NewTopic { name: "new".to_owned(), ..Default::default() }];
    let changes = vec![v1::ConfigChange { key: "retention_bytes".to_owned(), value: Some("9999999999".to_owned()) }];
    let end = Some(v1::delete_records_partition::End::All(true));
    let of_topic = v1::ConfigResource { resource: topic().map(v1::config_resource::Resource::Topic) };
    vec![
        row!("Admin/CreateTopics", CreateTopicsRequest { topics: new() } -> CreateTopicsResponse, "create topic:new"),
        row!("Admin/ListTopics", ListTopicsRequest {} -> ListTopicsResponse, "describe topic:orders").shows("orders"),
        row!("Admin/DescribeTopics", DescribeTopicsRequest { topics: Vec::from_iter(topic()) }
            -> DescribeTopicsResponse, "describe topic:orders"),
        row!("Admin/DescribeTopics", DescribeTopicsRequest { topics: Vec::from_iter(named("orders")) }
            -> DescribeTopicsResponse, "describe-configs topic:orders")
        .given("describe topic:orders")
        .shows("segment_bytes"),
        row!("Admin/DeleteTopics", DeleteTopicsRequest { topics: Vec::from_iter(topic()) }
            -> DeleteTopicsResponse, "delete topic:orders"),
        row!("Admin/AlterTopicConfigs",
            AlterTopicConfigsRequest { topics: vec![v1::TopicConfigChanges { topic: topic(), changes }] }
            -> AlterTopicConfigsResponse, "alter-configs topic:orders"),
        row!("Admin/CreatePartitions",
            CreatePartitionsRequest { topics: vec![v1::TopicPartitionCount { topic: topic(), partition_count: 2 }] }
            -> CreatePartitionsResponse, "alter topic:orders"),
        row!("Admin/DeleteRecords",
            DeleteRecordsRequest { partitions: vec![v1::DeleteRecordsPartition { topic: topic(), partition: 0, end }] }
            -> DeleteRecordsResponse, "delete topic:orders"),
        row!("Admin/DescribeConfigs", DescribeConfigsRequest { resources: vec![of_topic] }
            -> DescribeConfigsResponse, "describe-configs topic:orders"),
    ]
}

fn cluster(names: &Names) -> Vec<Row> {
    let topic = || named(names.topic);
    let of_broker = v1::ConfigResource { resource: Some(v1::config_resource::Resource::BrokerId(1)) };
    let assignments = vec![v1::ReplicaAssignment { topic: topic(), partition: 0, broker_ids: vec![1] }];
    vec![
        row!("Admin/DescribeConfigs", DescribeConfigsRequest { resources: vec![of_broker] }
            -> DescribeConfigsResponse, "describe-configs cluster"),
        row!("Admin/DescribeClusterConfigs", DescribeClusterConfigsRequest {}
            -> DescribeClusterConfigsResponse, "describe-configs cluster"),
        row!("Admin/AlterClusterConfigs",
            AlterClusterConfigsRequest { changes: vec![v1::ConfigChange { key: "retention_ms".into(), value: None }] }
            -> AlterClusterConfigsResponse, "alter-configs cluster"),
        row!("Admin/DescribeCluster", DescribeClusterRequest {} -> DescribeClusterResponse),
        row!("Admin/DescribeBroker", DescribeBrokerRequest {} -> DescribeBrokerResponse, "describe cluster"),
        row!("Admin/TransferLeadership", TransferLeadershipRequest { topic: topic(), to_broker_id: Some(1) }
            -> TransferLeadershipResponse, "alter cluster"),
        row!("Admin/AssignReplicas", AssignReplicasRequest { assignments: assignments }
            -> AssignReplicasResponse, "alter cluster"),
        row!("Admin/SetReplicationFactor", SetReplicationFactorRequest { topic: topic(), replication_factor: 1 }
            -> SetReplicationFactorResponse, "alter cluster"),
        row!("Admin/ListTier", ListTierRequest {} -> ListTierResponse, "describe cluster").fails("tier_url"),
        row!("Admin/RestoreFromTier", RestoreFromTierRequest {}
            -> RestoreFromTierResponse, "alter cluster", "alter security")
        .fails("tier_url"),
        row!("Admin/ClaimTier", ClaimTierRequest {} -> ClaimTierResponse, "alter cluster").fails("tier_url"),
        row!("Admin/VerifyTier", VerifyTierRequest {} -> VerifyTierResponse, "describe cluster").fails("tier_url"),
        row!("Admin/SpreadReplicas", SpreadReplicasRequest {} -> SpreadReplicasResponse, "alter cluster"),
        row!("Admin/ReplaceBroker", ReplaceBrokerRequest { broker_id: 77 } -> ReplaceBrokerResponse, "alter cluster")
            .fails("77"),
        row!("Admin/RemoveBroker", RemoveBrokerRequest { broker_id: 77 } -> RemoveBrokerResponse, "alter cluster")
            .fails("77"),
        row!("Admin/UpgradeCluster", UpgradeClusterRequest {} -> UpgradeClusterResponse, "alter cluster"),
        row!("Admin/RecoverPartition", RecoverPartitionRequest { topic: topic(), accept_loss: true }
            -> RecoverPartitionResponse, "alter cluster", "delete topic:orders")
        .fails("needs no recovery"),
        row!("Admin/SetLinkCuts", SetLinkCutsRequest {} -> SetLinkCutsResponse, "alter cluster").fails("disabled"),
    ]
}

fn security(names: &Names) -> Vec<Row> {
    let text = str::to_owned;
    let rule = v1::Rule { deny: false, operation: text("read"), resource: text("topic:*") };
    let quota = Some(v1::Quota { requests: 9, ..Default::default() });
    vec![
        row!("Security/Login",
            LoginRequest { mechanism: text("SCRAM-SHA-256"), message: text("n,,n=ana,r=0123456789ab") }
            -> LoginResponse),
        row!("Security/DescribeCaller", DescribeCallerRequest {} -> DescribeCallerResponse),
        row!("Security/CreateUser", CreateUserRequest { name: text("new") } -> SecurityChanged, "alter security"),
        row!("Security/AlterUser", AlterUserRequest { name: text("ana"), add_roles: vec![text("admin")] }
            -> SecurityChanged, "alter security"),
        row!("Security/DeleteUser", DeleteUserRequest { name: text("ana") } -> SecurityChanged, "alter security"),
        row!("Security/ListUsers", ListUsersRequest {} -> ListUsersResponse, "describe security"),
        row!("Security/CreateRole", CreateRoleRequest { name: text("new") } -> SecurityChanged, "alter security"),
        row!("Security/DeleteRole", DeleteRoleRequest { name: text("team") } -> SecurityChanged, "alter security"),
        row!("Security/ListRoles", ListRolesRequest {} -> ListRolesResponse, "describe security"),
        row!("Security/ChangeRules", ChangeRulesRequest { grantee: text("user:ana"), add: vec![rule] }
            -> SecurityChanged, "alter security"),
        row!("Security/CheckAccess",
            CheckAccessRequest { user: text("ana"), operation: text("read"), resource: text("topic:orders") }
            -> CheckAccessResponse, "describe security"),
        row!("Security/CreateToken", CreateTokenRequest { user: text("ana") } -> CreateTokenResponse, "alter security"),
        row!("Security/DeleteToken", DeleteTokenRequest { id: names.token_id.clone() }
            -> SecurityChanged, "alter security"),
        row!("Security/ListTokens", ListTokensRequest {} -> ListTokensResponse, "describe security").shows("\"ana\""),
        row!("Security/CreateJoinToken", CreateJoinTokenRequest {} -> CreateJoinTokenResponse, "alter security"),
        row!("Security/SetAccess", SetAccessRequest { mode: v1::AccessMode::Open.into() }
            -> SecurityChanged, "alter security"),
        row!("Security/DescribeAccess", DescribeAccessRequest {} -> DescribeAccessResponse, "describe cluster"),
        row!("Security/SetQuota", SetQuotaRequest { user: Some(text("ana")), quota: quota }
            -> SecurityChanged, "alter-configs cluster"),
    ]
}

/// The calls of brokers, of probes and of reflection. An empty request reaches the handler, which rejects it.
fn others() -> Vec<Row> {
    let empty = |path, error| Row::new(sent::<()>(path, &()), &[]).fails(error);
    let challenge = peer::ChallengeRequest { broker_id: 2, to_broker_id: 1, nonce: vec![1; 32].into() };
    let list = reflection::server_reflection_request::MessageRequest::ListServices(String::new());
    let list = reflection::ServerReflectionRequest { host: String::new(), message_request: Some(list) };
    let mut rows = vec![
        empty("Peer/Link", "handshake"),
        empty("Peer/InstallState", "header"),
        empty("Peer/ReadLog", "handshake"),
        empty("Peer/Propose", "handshake"),
        empty("Participation/JoinTransaction", "transactional_id"),
        empty("Participation/ApplyOutcome", "transactional_id"),
        empty("Participation/CheckTransaction", "transactional_id"),
        empty("Amqp/Relay", "request_id"),
        empty("Trust/Prove", "secret"),
        empty("Trust/Redeem", "token"),
    ];
    let served = [
        sent::<peer::DescribeResponse>("Peer/Describe", &()),
        sent::<peer::ChallengeResponse>("Trust/Challenge", &challenge),
        sent::<peer::ConfirmResponse>("Trust/Confirm", &()),
        sent::<health::HealthCheckResponse>("Health/Check", &()),
        sent::<health::HealthCheckResponse>("Health/Watch", &()),
        sent::<()>("v1.ServerReflection/ServerReflectionInfo", &list),
        sent::<()>("v1alpha.ServerReflection/ServerReflectionInfo", &list),
    ];
    rows.extend(served.map(|sent| Row::new(sent, &[])));
    rows
}

/// The id `copier` has an open transaction in the topic. A permitted call with the id `absent` reaches the coordinator.
fn transactions(names: &Names) -> Vec<Row> {
    let (id, absent) = (|| names.transactional_id.to_owned(), || "absent".to_owned());
    let unknown = || Some(v1::TransactionRef { transactional_id: absent(), ..Default::default() });
    let offsets = vec![v1::GroupOffset { topic: named(names.topic), ..Default::default() }];
    vec![
        Row::new(produce_in(names.topic, unknown().unwrap()), &["write transaction:absent", "write topic:orders"])
            .fails("unknown"),
        row!("Transactions/InitTransactions", InitTransactionsRequest { transactional_id: id() }
            -> InitTransactionsResponse, "write transaction:copier"),
        row!("Transactions/SendOffsets",
            SendOffsetsRequest { transaction: unknown(), group_id: names.group.to_owned(), offsets: offsets }
            -> SendOffsetsResponse, "write transaction:absent", "read group:billing", "read topic:orders")
        .fails("unknown"),
        row!("Transactions/EndTransaction", EndTransactionRequest { transaction: unknown() }
            -> EndTransactionResponse, "write transaction:absent")
        .fails("unknown"),
        row!("Transactions/ListTransactions", ListTransactionsRequest {}
            -> ListTransactionsResponse, "describe transaction:copier")
        .shows("copier"),
        row!("Transactions/ListTransactions", ListTransactionsRequest { transactional_id: Some(id()) }
            -> ListTransactionsResponse, "describe transaction:copier"),
        row!("Transactions/ListOpenTransactions", ListOpenTransactionsRequest {}
            -> ListOpenTransactionsResponse, "describe transaction:copier", "describe topic:orders")
        .shows("copier"),
        row!("Transactions/AbortTransaction", AbortTransactionRequest { transactional_id: id() }
            -> AbortTransactionResponse, "write transaction:copier"),
        row!("Transactions/DeleteTransactionalId", DeleteTransactionalIdRequest { transactional_id: id() }
            -> DeleteTransactionalIdResponse, "write transaction:copier")
        .fails("has not ended"),
        row!("Transactions/EndOrphanedTransaction",
            EndOrphanedTransactionRequest { topic: named(names.topic), producer_id: 1 << 40 }
            -> EndOrphanedTransactionResponse, "alter cluster", "describe topic:orders")
        .fails("no open transaction"),
    ]
}

/// The calls name no mirror. `cli/tests/commands/security/mirrors.rs` has one.
fn mirrors(names: &Names) -> Vec<Row> {
    let nameless = [
        row!("Mirrors/PutMirror", PutMirrorRequest {} -> PutMirrorResponse, "alter cluster"),
        row!("Mirrors/PlanReplacement", PlanReplacementRequest {} -> PlanReplacementResponse, "alter cluster"),
        row!("Mirrors/DescribeMirror", DescribeMirrorRequest {} -> DescribeMirrorResponse, "describe cluster"),
        row!("Mirrors/PauseMirror", PauseMirrorRequest {} -> PauseMirrorResponse, "alter cluster"),
        row!("Mirrors/PromoteMirror", PromoteMirrorRequest {} -> PromoteMirrorResponse, "alter cluster"),
        row!("Mirrors/DeleteMirror", DeleteMirrorRequest {} -> DeleteMirrorResponse, "alter cluster"),
        row!("Mirrors/VerifyMirror", VerifyMirrorRequest { topic: names.topic.to_owned() }
            -> VerifyMirrorResponse, "alter cluster", "describe topic:orders"),
        row!("Mirrors/CheckMirrorSource", CheckMirrorSourceRequest {} -> CheckMirrorSourceResponse, "alter cluster"),
    ];
    let list = row!("Mirrors/ListMirrors", ListMirrorsRequest {} -> ListMirrorsResponse);
    let export = row!("Mirrors/ExportLogins", ExportLoginsRequest {} -> ExportLoginsResponse, "read security");
    nameless.into_iter().map(|row| row.fails("name of")).chain([list, export.fails("TLS")]).collect()
}

fn queues(names: &Names) -> Vec<Row> {
    let queue = || names.queue.to_owned();
    let configs = vec![v1::ConfigChange { key: "attempts_max".to_owned(), value: Some("7".to_owned()) }];
    let unchanged = v1::ConfigChange { key: "attempts_max".to_owned(), value: None };
    let long_hold = v1::ConfigChange { key: "retention_hold_ms".to_owned(), value: Some("8d".to_owned()) };
    let cancel = v1::RecordAction::Cancel.into();
    let refusing = [("length_max", "9"), ("on_overflow", "refuse")]
        .map(|(key, value)| v1::ConfigChange { key: key.to_owned(), value: Some(value.to_owned()) });
    let settled = v1::SavedRecord { is_settled: true, ..Default::default() };
    let schedule = v1::Schedule { name: "new".to_owned(), cron: "0 0 29 2 *".to_owned(), ..Default::default() };
    vec![
        row!("Queues/PutQueue", PutQueueRequest { name: "new".to_owned(), topic: named(names.topic) }
            -> PutQueueResponse, "alter group:new", "read topic:orders", "write topic:new.dlq", "create topic:new.dlq"),
        row!("Queues/PutQueue", PutQueueRequest { name: queue(), configs: configs }
            -> PutQueueResponse, "alter group:emails", "read topic:orders"),
        row!("Queues/PutQueue", PutQueueRequest { name: queue(), configs: vec![unchanged] }
            -> PutQueueResponse, "describe group:emails", "describe topic:orders"),
        row!("Queues/PutQueue", PutQueueRequest { name: queue(), configs: vec![long_hold] }
            -> PutQueueResponse, "alter group:emails", "read topic:orders", "alter-configs topic:orders"),
        row!("Queues/DeleteQueue", DeleteQueueRequest { name: queue() } -> DeleteQueueResponse, "delete group:emails"),
        row!("Queues/ListQueues", ListQueuesRequest {} -> ListQueuesResponse, "describe group:emails")
            .shows("\"emails\""),
        row!("Queues/DescribeQueue", DescribeQueueRequest { name: queue() }
            -> DescribeQueueResponse, "describe group:emails"),
        row!("Queues/DescribeQueues", DescribeQueuesRequest { names: vec![queue()] }
            -> DescribeQueuesResponse, "describe group:emails")
        .shows("\"emails\""),
        row!("Queues/ListRecords", ListRecordsRequest { queue: queue() }
            -> ListRecordsResponse, "read group:emails", "read topic:orders"),
        row!("Queues/ChangeRecords", ChangeRecordsRequest { queue: queue(), offsets: vec![1], action: cancel }
            -> ChangeRecordsResponse, "read group:emails", "read topic:orders"),
        row!("Queues/SeekQueue", SeekQueueRequest { queue: queue(), offset: 2 }
            -> SeekQueueResponse, "read group:emails", "read topic:orders"),
        row!("Queues/AwaitRecord", AwaitRecordRequest { queue: queue() }
            -> AwaitRecordResponse, "read group:emails", "describe topic:orders"),
        row!("Queues/PutQueue", PutQueueRequest { name: queue(), configs: refusing.into() }
            -> PutQueueResponse, "alter group:emails", "read topic:orders", "alter-configs topic:orders"),
        row!("Queues/ExportQueue", ExportQueueRequest { queue: queue() }
            -> ExportQueueResponse, "describe group:emails", "read topic:orders"),
        row!("Queues/ImportQueue", ImportQueueRequest { queue: queue(), records: vec![settled] }
            -> ImportQueueResponse, "read group:emails", "read topic:orders"),
        row!("Queues/PutSchedule", PutScheduleRequest { queue: queue(), schedule: Some(schedule) }
            -> PutScheduleResponse, "alter group:emails", "write topic:orders"),
        row!("Queues/DeleteSchedule", DeleteScheduleRequest { queue: queue(), name: "report".to_owned() }
            -> DeleteScheduleResponse, "alter group:emails"),
        row!("Queues/ListSchedules", ListSchedulesRequest { queue: queue() }
            -> ListSchedulesResponse, "describe group:emails"),
        Row::new(consume(names.queue), &["read group:emails", "read topic:orders"]),
    ]
}

fn groups(names: &Names) -> Vec<Row> {
    let group = || names.group.to_owned();
    let offsets = vec![v1::GroupOffset { topic: named(names.topic), offset: 2, ..Default::default() }];
    let partitions = vec![v1::TopicPartitions { topic_id: names.topic_id.clone(), partitions: vec![0] }];
    vec![
        row!("Groups/CommitOffsets", CommitOffsetsRequest { group_id: group(), offsets: offsets }
            -> CommitOffsetsResponse, "read group:billing", "read topic:orders"),
        row!("Groups/DescribeGroup", DescribeGroupRequest { group_id: group() }
            -> DescribeGroupResponse, "describe group:billing"),
        row!("Groups/DescribeGroup", DescribeGroupRequest { group_id: "billing".to_owned() }
            -> DescribeGroupResponse, "describe topic:orders")
        .given("describe group:billing")
        .shows("orders"),
        row!("Groups/ListGroups", ListGroupsRequest {} -> ListGroupsResponse, "describe group:billing")
            .shows("billing"),
        row!("Groups/DeleteOffsets", DeleteOffsetsRequest { group_id: group(), partitions: partitions }
            -> DeleteOffsetsResponse, "delete group:billing", "read topic:orders"),
        row!("Groups/DeleteGroup", DeleteGroupRequest { group_id: group() }
            -> DeleteGroupResponse, "delete group:billing"),
        Row::new(join("live", names.topic), &["read group:live", "read topic:orders"]),
    ]
}
