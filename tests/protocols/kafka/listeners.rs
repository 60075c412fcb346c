//! Extra listeners, through Kafka's protocol and gRPC.

use std::time::Instant;

use futures_util::{StreamExt as _, stream};
use tempfile::TempDir;
use tidelog_broker::cluster::extra_listeners::warnings;
use tidelog_kafka::call::topic_ref;
use tidelog_kafka::codec::{create_topics, describe_cluster, find_coordinator, metadata};
use tidelog_proto::api::v1::admin_client::AdminClient;
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::api::v1::groups_client::GroupsClient;
use tidelog_proto::api::{Position, decode_status_details, v1};
use tidelog_proto::ids::BrokerId;
use tidelog_server::Broker;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

use super::client::{Client, PATIENCE, batch, create, errors, start};

/// Three brokers, of which the third lacks the listener `out`. Partition N of `t` is only on broker N + 1.
async fn cluster() -> [(Broker, TempDir); 3] {
    let listener = ("extra_listen", "out=127.0.0.1:0");
    let first = start(&[listener]).await;
    let join = first.0.address().to_string();
    // Nothing connects to this address.
    let advertised = ("extra_advertise", "out=localhost:2");
    let second = start(&[("node_id", "2"), ("join", &join), listener, advertised]).await;
    let third = start(&[("node_id", "3"), ("join", &join)]).await;
    let assignments = (1..=3)
        .map(|id| create_topics::CreatableReplicaAssignment { partition_index: id - 1, broker_ids: vec![id] })
        .collect();
    let mut request = create("t", -1);
    request.topics[0].assignments = assignments;
    assert_eq!(errors(&Client::of(&first.0).await.call(request).await), [0; 0]);
    [first, second, third]
}

/// Returns the address of a broker's only extra listener.
fn outside(broker: &Broker) -> String {
    let state = broker.node().metadata().state().borrow().clone();
    state.broker(broker.node().config.node_id).unwrap().listeners.values().next().unwrap().to_string()
}

async fn channel(address: &str) -> Channel {
    Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_an_extra_listener_get_only_its_addresses() {
    let brokers = cluster().await;
    let (node, address) = (brokers[0].0.node(), outside(&brokers[0].0));
    let deadline = Instant::now() + PATIENCE;
    let mut main = Client::of(&brokers[0].0).await;
    loop {
        let listed = main.call(metadata::Request { topics: None, ..Default::default() }).await;
        if errors(&listed).is_empty() && listed.brokers.len() == 3 {
            let ports = Vec::from_iter(listed.brokers.iter().map(|broker| broker.port));
            assert_eq!(ports, brokers.each_ref().map(|(broker, _)| i32::from(broker.address().port())));
            break;
        }
        assert!(Instant::now() < deadline, "{listed:?}");
    }
    let state = node.metadata().state().borrow().clone();
    assert!(state.broker(BrokerId::new(3)).unwrap().listeners.is_empty());
    assert!(warnings(&state, &node.config)[0].contains("lack it (3)"));

    kafka_names_brokers(&address).await;
    grpc_names_brokers(&address).await;
    grpc_names_leaders(&address).await;
    grpc_names_coordinators(&address).await;
    for (broker, _dir) in brokers.into_iter().rev() {
        broker.stop().await.unwrap();
    }
}

async fn kafka_names_brokers(address: &str) {
    let (mut client, expected) = (Client(TcpStream::connect(address).await.unwrap()), [address, "localhost:2"]);
    let listed = client.call(metadata::Request { topics: None, ..Default::default() }).await;
    assert_eq!(Vec::from_iter(listed.brokers.iter().map(|it| format!("{}:{}", it.host, it.port))), expected);
    let leaders = Vec::from_iter(listed.topics[0].partitions.iter().map(|it| (it.leader_id, it.error_code)));
    assert_eq!(leaders, [(1, 0), (2, 0), (-1, 5)]);
    let described = client.call(describe_cluster::Request::default()).await;
    assert_eq!(Vec::from_iter(described.brokers.iter().map(|it| format!("{}:{}", it.host, it.port))), expected);

    let coordinator_keys = (0..40).map(|number| format!("g{number}")).collect();
    let found = client.call(find_coordinator::Request { coordinator_keys, ..Default::default() }).await;
    let found = Vec::from_iter(found.coordinators.iter().filter(|it| it.error_code == 0));
    assert!(
        !found.is_empty() && found.iter().all(|it| expected.contains(&format!("{}:{}", it.host, it.port).as_str()))
    );
}

async fn grpc_names_brokers(address: &str) {
    let addresses = |brokers: Vec<v1::BrokerAddress>| Vec::from_iter(brokers.into_iter().map(|broker| broker.address));
    let listed = BrokerClient::new(channel(address).await).metadata(v1::MetadataRequest::default()).await;
    assert_eq!(addresses(listed.unwrap().into_inner().brokers), [address, "localhost:2"]);
    let mut admin = AdminClient::new(channel(address).await);
    let cluster = admin.describe_cluster(v1::DescribeClusterRequest {}).await.unwrap().into_inner();
    assert_eq!(addresses(cluster.brokers), [address, "localhost:2", ""]);
    let own = admin.describe_broker(v1::DescribeBrokerRequest::default()).await.unwrap().into_inner();
    assert_eq!(own.broker.unwrap().address, address);
}

/// Sends each call that has hints in its response to broker 1, for the partitions of brokers 2 and 3.
async fn grpc_names_leaders(address: &str) {
    let (mut broker, mut admin) = (BrokerClient::new(channel(address).await), AdminClient::new(channel(address).await));
    for (partition, expected) in [(1, "address: \"localhost:2\""), (2, "broker 3 advertises no listener out")] {
        let topic = || Some(topic_ref("t"));
        let check = |response: &dyn std::fmt::Debug| {
            let text = format!("{response:?}");
            assert!(text.contains(expected) && !text.contains("127.0.0.1"), "{text}");
        };
        let batches =
            vec![v1::ProduceBatch { topic: topic(), partition, record_batch: batch("a", 1), ..Default::default() }];
        let request = stream::iter([v1::ProduceRequest { batches, ..Default::default() }]);
        check(&broker.produce(request).await.unwrap().into_inner().message().await);
        let request = v1::TransferLeadershipRequest { topic: topic(), partition, ..Default::default() };
        check(&admin.transfer_leadership(request).await);
        let end = Some(v1::delete_records_partition::End::All(true));
        let partitions = vec![v1::DeleteRecordsPartition { topic: topic(), partition, end }];
        check(&admin.delete_records(v1::DeleteRecordsRequest { partitions }).await);
        let (start, place) = (Position::Earliest, Some(v1::list_offsets_query::Place::TimestampMs(0)));
        let queries = vec![v1::ListOffsetsQuery { topic: topic(), partition, place, ..Default::default() }];
        check(&broker.list_offsets(v1::ListOffsetsRequest { queries, ..Default::default() }).await);
        let request =
            v1::FetchRecordsRequest { topic: topic(), partition, position: Some(start.into()), ..Default::default() };
        check(&broker.fetch_records(request).await.unwrap().into_inner().message().await);
        let open = v1::FetchOpen { topic: topic(), partition, position: Some(start.into()), ..Default::default() };
        let commands =
            vec![v1::FetchCommand { command: Some(v1::fetch_command::Command::Open(open)), ..Default::default() }];
        let request = stream::iter([v1::FetchRequest { commands, credit_bytes: 1 << 20 }]).chain(stream::pending());
        check(&broker.fetch(request).await.unwrap().into_inner().message().await);
    }
    // The broker forwards these records to the main address of their leader.
    let records = vec![v1::NewRecord::default()];
    let request =
        v1::ProduceRecordsRequest { topic: Some(topic_ref("t")), partition: Some(1), records, ..Default::default() };
    let result = broker.produce_records(request).await.unwrap().into_inner().results.remove(0).result;
    assert!(matches!(result, Some(v1::produce_records_result::Result::Appended(_))), "{result:?}");
}

/// A unary call has its status in the headers, and a stream in the trailers.
async fn grpc_names_coordinators(address: &str) {
    let mut groups = GroupsClient::new(channel(address).await);
    let hint = |status: tonic::Status| Some(decode_status_details(status.details().to_vec().into())?.leader?.address);
    let (mut unary, mut streamed) = (Vec::new(), Vec::new());
    for group_id in (0..20).map(|number| format!("g{number}")) {
        let described = groups.describe_group(v1::DescribeGroupRequest { group_id: group_id.clone() }).await;
        let Some(address) = hint(described.unwrap_err()) else { continue };
        unary.push(address);
        let (member_id, topics) = ("m".to_owned(), vec!["t".to_owned()]);
        let timeouts =
            v1::MemberSubscription { session_timeout_ms: 1000, rebalance_timeout_ms: 1000, ..Default::default() };
        let subscription = v1::MemberSubscription { group_id, member_id, topics, ..timeouts };
        let request = v1::JoinRequest { step: Some(v1::join_request::Step::Subscribe(subscription)) };
        let mut responses = groups.join(stream::iter([request])).await.unwrap().into_inner();
        streamed.extend(responses.message().await.err().and_then(hint));
    }
    for hints in [unary, streamed] {
        assert!(hints.iter().any(|hint| hint == "localhost:2"), "{hints:?}");
        assert!(hints.iter().all(|hint| hint == "localhost:2" || hint == address), "{hints:?}");
    }
}
