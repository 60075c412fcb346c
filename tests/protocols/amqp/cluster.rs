//! A cluster with its users, and the native calls that the tests need.

use serde_json::Value as Json;
use tempfile::TempDir;
use tidelog_broker::access::Access;
use tidelog_broker::cluster::create_topics::create_topics;
use tidelog_broker::queues::calls::definition::put_queue;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::ids::Offset;
use tidelog_raft::metadata::MetadataState;
use tidelog_server::{Broker, TestCluster};
use tidelog_testkit::memory_dir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

use super::client::Client;
use crate::brokers::start_cluster_in;
use crate::users::{ALL, Users as _};

/// How the entry of a connection starts in `__amqp`.
const CONNECTION: [u8; 2] = [8, 14];

/// The same for a former writer.
pub(super) const FORMER_WRITER: [u8; 2] = [8, 17];

pub(super) struct Cluster {
    pub(super) brokers: TestCluster,
    /// Tokens of the users `admin` and `ana`; empty in an open cluster.
    pub(super) admin: String,
    pub(super) ana: String,
    _dir: TempDir,
}

impl Cluster {
    pub(super) async fn start(count: u32) -> Self {
        Self::start_in(memory_dir(), count, &[]).await
    }

    pub(super) async fn start_in(dir: TempDir, count: u32, configs: &[(&str, &str)]) -> Self {
        let brokers = start_cluster_in(dir.path(), count, configs).await;
        Self { brokers, admin: String::new(), ana: String::new(), _dir: dir }
    }

    /// Starts a cluster with a secret and logins, in which `ana` may use all topics and queues.
    pub(super) async fn secured(count: u32) -> Self {
        let dir = memory_dir();
        let (brokers, [admin, ana]) = TestCluster::secured(dir.path(), count).await;
        let cluster = Self { brokers, admin, ana, _dir: dir };
        cluster.brokers.allow(ALL).await;
        cluster
    }

    pub(super) fn broker(&self, id: u32) -> &Broker {
        self.brokers.broker(id).unwrap()
    }

    pub(super) fn state(&self) -> MetadataState {
        self.broker(1).node().metadata.state().borrow().clone()
    }

    pub(super) async fn client(&self, id: u32) -> Client {
        Client::log_in(self.broker(id), &self.admin).await.unwrap()
    }

    pub(super) async fn as_ana(&self) -> Client {
        Client::log_in(self.broker(1), &self.ana).await.unwrap()
    }

    /// Returns the sum of the metrics of broker 1 whose names contain `name`.
    pub(super) fn metric(&self, name: &str) -> f64 {
        let text = self.broker(1).metrics()();
        let lines = text.lines().filter(|line| line.contains(name) && !line.starts_with('#'));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).reduce(|a, b| a + b).unwrap()
    }

    pub(super) async fn channel(&self, id: u32) -> Channel {
        Endpoint::from_shared(format!("http://{}", self.broker(id).address())).unwrap().connect().await.unwrap()
    }

    /// Creates a native queue, and its topic if that is missing.
    pub(super) async fn create_native(&self, queue: &str, topic: &str) {
        let node = self.broker(1).node();
        let topics = vec![v1::NewTopic { name: topic.into(), partition_count: Some(1), ..Default::default() }];
        let (access, dead_letter_topic) = (Access::own(&node.plane.gate), Some(String::new()));
        create_topics(node, &access, v1::CreateTopicsRequest { topics, validate_only: false }).await.unwrap();
        let (name, topic) = (queue.into(), named(topic));
        let request = v1::PutQueueRequest { name, topic, dead_letter_topic, ..Default::default() };
        put_queue(node, &access, request).await.unwrap();
    }

    /// Checks whether broker 1 lets ana read a topic by gRPC.
    pub(super) async fn ana_can_fetch(&self, topic: &str) -> bool {
        let position = Some(v1::fetch_records_request::Position::Offset(0));
        let request = v1::FetchRecordsRequest { topic: named(topic), position, ..Default::default() };
        let response = BrokerClient::new(self.channel(1).await).fetch_records(signed(&self.ana, request)).await;
        let first = response.unwrap().into_inner().message().await;
        matches!(first.ok().flatten().and_then(|it| it.result), Some(v1::fetch_records_response::Result::Fetched(_)))
    }

    /// Calls the management API of broker 1, and returns the status and the body.
    pub(super) async fn manage(&self, token: &str, method: &str, path: &str, body: Json) -> (u16, Json) {
        let (head, body) = self.manage_with_head(token, method, path, body).await;
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body)
    }

    /// Like [`Cluster::manage`], but returns the status line and the headers.
    pub(super) async fn manage_with_head(&self, token: &str, method: &str, path: &str, body: Json) -> (String, Json) {
        let length = body.to_string().len();
        let headers = format!("authorization: Bearer {token}\r\ncontent-length: {length}\r\nconnection: close");
        let mut stream = TcpStream::connect(self.broker(1).http_address()).await.unwrap();
        stream.write_all(format!("{method} /api/{path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.to_owned(), body.parse().unwrap_or_default())
    }

    /// Returns the IDs of all connections that were ever listed.
    pub(super) async fn connection_ids(&self) -> Vec<String> {
        let mut records = self.records("__amqp").await;
        records.retain(|record| record.value.as_ref().is_some_and(|value| value.starts_with(&CONNECTION)));
        records.iter().map(key_text).collect()
    }

    /// Counts the records of `__amqp`, except those of connections and former writers, which brokers write at any time.
    pub(super) async fn topology_changes(&self) -> usize {
        let records = self.records("__amqp").await;
        let connections = self.connection_ids().await;
        let writers =
            records.iter().filter(|it| it.value.as_ref().is_some_and(|value| value.starts_with(&FORMER_WRITER)));
        let ignored: Vec<_> = writers.map(key_text).chain(connections).collect();
        records.iter().filter(|record| !ignored.contains(&key_text(record))).count()
    }

    /// Returns the records of a topic on broker 1.
    pub(super) async fn records(&self, topic: &str) -> Vec<v1::Record> {
        let end = self.brokers.high_watermark(1, topic, 0).map(Offset::get).filter(|end| *end > 0);
        let Some(end) = end else { return Vec::new() };
        let (topic, position) = (named(topic), Some(v1::fetch_records_request::Position::Offset(0)));
        let request = v1::FetchRecordsRequest { topic, position, end_offset: Some(end), ..Default::default() };
        let (mut client, mut records) = (BrokerClient::new(self.channel(1).await), Vec::new());
        let mut responses = client.fetch_records(signed(&self.admin, request)).await.unwrap().into_inner();
        while let Some(response) = responses.message().await.unwrap() {
            let Some(v1::fetch_records_response::Result::Fetched(found)) = response.result else { break };
            records.extend(found.records);
        }
        records
    }
}

pub(super) fn named(topic: &str) -> Option<v1::TopicRef> {
    Some(v1::TopicRef { by: Some(v1::topic_ref::By::Name(topic.into())) })
}

pub(super) fn signed<T>(token: &str, request: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(request);
    if !token.is_empty() {
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    }
    request
}

fn key_text(record: &v1::Record) -> String {
    String::from_utf8_lossy(record.key.as_deref().unwrap_or_default()).into_owned()
}
