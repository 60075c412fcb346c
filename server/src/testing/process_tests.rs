//! Tests of a whole broker process with Raft groups of one replica, from start to shutdown and restart.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use tidelog_broker::config::BrokerConfig;
use tidelog_broker::data_plane::DataPlane;
use tidelog_broker::metrics::TopicTraffic;
use tidelog_broker::partitions::hosted::HostedPartition;
use tidelog_broker::partitions::table::ClusterSnapshot;
use tidelog_grpc::services::broker::BrokerService;
use tidelog_log::environment::{Environment, RealEnvironment};
use tidelog_log::storage::Durability;
use tidelog_log::{LogConfig, LogIdentity};
use tidelog_port::platform::Platform;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::api::v1::fetch_command::Command;
use tidelog_proto::api::v1::fetch_open::Position;
use tidelog_proto::ids::{BrokerId, PartitionId};
use tidelog_raft::{Bootstrap, Group, GroupKind, Host, HostConfig, ReplicaId, ReplicatedLog};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

use crate::broker::process::{Ended, PortServices, Ports, Process};
use crate::testing::logs::{TOPIC_ID, batch_from, settings};
use crate::testing::server::{NoCluster, config, data_plane, topology, try_next};
use crate::testing::streams::{Reader, acks, appended_of, command, entry, fetch_request, open, produce_request};
use crate::transport::grpc::routes;

const PARTITIONS: u32 = 2;

/// A broker with two partitions.
struct Running {
    process: Process,
    host: Host,
    groups: Vec<Arc<Group>>,
    plane: Arc<DataPlane>,
    http: std::net::SocketAddr,
    channel: Channel,
}

async fn start(dir: &Path) -> Running {
    let any_port = "127.0.0.1:0".parse().unwrap();
    let config = BrokerConfig {
        data_dir: dir.to_owned(),
        listen: any_port,
        http_listen: any_port,
        disk_reserve_bytes: 0,
        shutdown_timeout: Duration::from_secs(20),
        ..config()
    };
    let ports = Ports::bind(&config, &Platform::default()).unwrap();
    let (grpc, http) = (ports.grpc.address().unwrap(), ports.http.address().unwrap());

    let environment: Arc<dyn Environment> = Arc::new(RealEnvironment::new());
    let host = Host::open(Arc::clone(&environment), &config.data_dir, BrokerId::new(1), HostConfig::default()).unwrap();
    let mut groups = Vec::new();
    for partition in 0..PARTITIONS {
        let identity = LogIdentity { topic_id: TOPIC_ID, partition: PartitionId::new(partition) };
        let founding = Bootstrap::alone(ReplicaId::new(BrokerId::new(1), 1));
        let group = host
            .open_group(identity, 1, founding, LogConfig::default(), Durability::Synced, GroupKind::Records)
            .await
            .unwrap();
        let mut leadership = group.leadership();
        leadership.wait_for(|leadership| leadership.is_serving).await.unwrap();
        groups.push(Arc::new(group));
    }
    let plane = data_plane(config);
    let host_one = |group: &Arc<Group>| {
        let log: Arc<dyn ReplicatedLog> = Arc::clone(group) as _;
        Arc::new(HostedPartition::new(log, settings(&[]), TopicTraffic::default()))
    };
    plane.table.replace(topology(&groups.iter().map(host_one).collect::<Vec<_>>(), false));

    let routes = routes(BrokerService::new(Arc::clone(&plane), Arc::new(NoCluster)));
    let process = Process::start(ports, routes, PortServices::default(), Arc::clone(&plane), environment);
    let channel = Endpoint::from_shared(format!("http://{grpc}")).unwrap().connect().await.unwrap();
    Running { process, host, groups, plane, http, channel }
}

async fn stop(running: Running) {
    let Running { process, host, groups, plane, channel, .. } = running;
    drop(channel);
    assert!(matches!(process.shutdown().await, Ended::Drained));
    plane.table.replace(ClusterSnapshot::default());
    for group in &groups {
        group.close().await.unwrap();
    }
    drop((plane, groups));
    tokio::task::spawn_blocking(move || host.shutdown()).await.unwrap().unwrap();
}

async fn health(address: std::net::SocketAddr) -> String {
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(b"GET /health/ready HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    client.read_to_string(&mut answer).await.unwrap();
    answer
}

/// Sends batches from one producer to every partition. For each batch, returns its base offset and whether it was a
/// duplicate.
async fn produce(channel: &Channel, sequences: std::ops::Range<u32>) -> Vec<(u64, bool)> {
    let batch = |sequence: u32, partition: u32| {
        let batch = batch_from(5, sequence, &[&format!("{partition}/{sequence}")]);
        entry((sequence * PARTITIONS + partition).into(), partition, &batch)
    };
    let batches: Vec<_> =
        sequences.flat_map(|sequence| (0..PARTITIONS).map(move |partition| batch(sequence, partition))).collect();
    let count = batches.len();
    let requests = futures_util::stream::iter([produce_request(batches)]);
    let mut responses = BrokerClient::new(channel.clone()).produce(requests).await.unwrap().into_inner();
    let mut acks = acks(&mut responses, count).await;
    assert!(try_next(&mut responses).await.unwrap().is_none());
    acks.sort_by_key(|ack| ack.correlation_id);
    acks.iter().map(appended_of).map(|appended| (appended.base_offset, appended.duplicate)).collect()
}

/// Reads the first `count` records of a partition.
async fn fetch(channel: &Channel, partition: u32, count: u64) -> Vec<Bytes> {
    let bounded = v1::FetchOpen { end_offset: Some(count), ..open(partition, Position::Offset(0)) };
    let request = fetch_request(1 << 20, vec![command(partition, Command::Open(bounded))]);
    let requests = futures_util::stream::iter([request]).chain(futures_util::stream::pending());
    let mut reader = Reader::new(BrokerClient::new(channel.clone()).fetch(requests).await.unwrap().into_inner());
    reader.opened().await;
    let records = reader.records(usize::try_from(count).unwrap()).await;
    assert_eq!(reader.closed().await.reason(), v1::FetchCloseReason::EndReached);
    records.into_iter().map(|record| record.value.unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acked_records_exist_once_and_in_order_even_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let running = start(dir.path()).await;
    assert!(health(running.http).await.contains("503"), "not ready yet");
    running.process.set_ready();
    assert!(health(running.http).await.contains("200 OK"));

    let first: Vec<_> = (0..5).flat_map(|offset| [(offset, false); PARTITIONS as usize]).collect();
    assert_eq!(produce(&running.channel, 0..5).await, first);
    let again: Vec<_> = first.iter().map(|(offset, _)| (*offset, true)).collect();
    assert_eq!(produce(&running.channel, 0..5).await, again, "a duplicate returns the original offset");
    stop(running).await;

    let running = start(dir.path()).await;
    assert_eq!(produce(&running.channel, 0..5).await, again, "duplicates are detected after a restart");
    let next: Vec<_> = (5..8).flat_map(|offset| [(offset, false); PARTITIONS as usize]).collect();
    assert_eq!(produce(&running.channel, 5..8).await, next);
    for partition in 0..PARTITIONS {
        let expected: Vec<_> = (0..8).map(|sequence| Bytes::from(format!("{partition}/{sequence}"))).collect();
        assert_eq!(fetch(&running.channel, partition, 8).await, expected);
    }
    stop(running).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_ends_open_streams() {
    let dir = tempfile::tempdir().unwrap();
    let running = start(dir.path()).await;
    let mut client = BrokerClient::new(running.channel.clone());
    let mut responses = client.fetch(futures_util::stream::pending()).await.unwrap().into_inner();
    let waiting = tokio::spawn(async move { responses.message().await.unwrap_err().code() });
    let ended = tokio::time::timeout(Duration::from_secs(20), stop(running));
    ended.await.expect("shutdown does not wait for idle streams");
    assert_eq!(waiting.await.unwrap(), tonic::Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_watch_does_not_delay_the_shutdown() {
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_client::HealthClient;

    let dir = tempfile::tempdir().unwrap();
    let running = start(dir.path()).await;
    let mut health = HealthClient::new(running.channel.clone());
    let mut watched = health.watch(HealthCheckRequest { service: String::new() }).await.unwrap().into_inner();
    assert_eq!(watched.message().await.unwrap().unwrap().status, 2, "not serving yet");
    running.process.set_ready();
    assert_eq!(watched.message().await.unwrap().unwrap().status, 1, "serving");
    let watching = tokio::spawn(async move { while let Ok(Some(_)) = watched.message().await {} });
    drop(health);
    let ended = tokio::time::timeout(Duration::from_secs(20), stop(running));
    ended.await.expect("shutdown does not wait for health watches");
    watching.await.unwrap();
}
