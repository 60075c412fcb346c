//! A broker, and a client that sends any request.

use std::time::Duration;

use bytes::{Buf as _, Bytes};
use tempfile::TempDir;
use tidelog_kafka::codec::{Api, Reader, Records, Wire as _, Writer, create_topics, fetch, produce};
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord};
use tidelog_server::{Broker, Platform};
use tidelog_testkit::memory_dir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::brokers::start_broker;

pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

pub(crate) async fn start(configs: &[(&str, &str)]) -> (Broker, TempDir) {
    let dir = memory_dir();
    // Tests open connections before they use them, which can take long on a busy machine.
    let configs = [&[("handshake_timeout_ms", "60000")], configs].concat();
    (start_broker(&Platform::default(), dir.path(), &configs).await, dir)
}

pub(crate) struct Client(pub(super) TcpStream);

/// Encodes a request with its header, but without its length.
pub(crate) fn encoded<R: Api>(version: i16, request: &R) -> Vec<u8> {
    let mut to = Writer::new(version, false);
    [R::KEY, version, 0, 7].iter().for_each(|number| number.write(&mut to));
    "test".to_owned().write(&mut to);
    to.is_flexible = version >= R::FLEXIBLE;
    to.end_struct();
    request.write(&mut to);
    to.into_bytes().into()
}

/// Returns the highest version of an API, but for `Fetch` the last one that has the names of topics.
fn usual_version<R: Api>() -> i16 {
    if R::KEY == fetch::Request::KEY { 12 } else { *R::VERSIONS.end() }
}

pub(crate) fn framed(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

pub(crate) fn batch(value: &str, timestamp: i64) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(&NewRecord { timestamp, value: Some(value.as_bytes()), ..NewRecord::default() }).unwrap();
    builder.finish().unwrap().into_bytes()
}

pub(crate) fn produce(topic: &str, index: i32, batch: Bytes) -> produce::Request {
    let partition_data = vec![produce::PartitionProduceData { index, records: Records(vec![batch]) }];
    let topic_data = vec![produce::TopicProduceData { name: topic.to_owned(), partition_data }];
    produce::Request { acks: -1, timeout_ms: 30_000, topic_data, transactional_id: None }
}

pub(crate) fn fetch(topic: &str, partition: i32, fetch_offset: i64) -> fetch::Request {
    let partitions =
        vec![fetch::FetchPartition { partition, fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() }];
    let topic = fetch::FetchTopic { topic: topic.to_owned(), partitions, ..Default::default() };
    fetch::Request { topics: vec![topic], ..Default::default() }
}

pub(crate) fn create(topic: &str, num_partitions: i32) -> create_topics::Request {
    let topic = create_topics::CreatableTopic {
        name: topic.to_owned(),
        num_partitions,
        replication_factor: -1,
        ..Default::default()
    };
    create_topics::Request { topics: vec![topic], ..Default::default() }
}

impl Client {
    pub(crate) async fn of(broker: &Broker) -> Self {
        let stream = TcpStream::connect(broker.address()).await.unwrap();
        stream.set_nodelay(true).unwrap();
        Self(stream)
    }

    pub(crate) async fn send<R: Api>(&mut self, request: &R) {
        self.0.write_all(&framed(&encoded(usual_version::<R>(), request))).await.unwrap();
    }

    /// Returns the next response without its correlation ID; `None` if the broker closes the connection.
    pub(crate) async fn frame(&mut self) -> Option<Bytes> {
        let length = timeout(PATIENCE, self.0.read_u32()).await.expect("the broker answers or disconnects").ok()?;
        let mut bytes = vec![0; length as usize];
        self.0.read_exact(&mut bytes).await.unwrap();
        let mut bytes = Bytes::from(bytes);
        assert_eq!(bytes.get_i32(), 7);
        Some(bytes)
    }

    pub(crate) async fn receive_in<R: Api>(&mut self, version: i16) -> Option<R::Response> {
        let mut from = Reader::new(self.frame().await?, version, version >= R::FLEXIBLE);
        if R::NAME != "ApiVersions" {
            from.end_struct().unwrap();
        }
        let response = from.read().unwrap();
        assert!(from.bytes.is_empty());
        Some(response)
    }

    pub(crate) async fn receive<R: Api>(&mut self) -> R::Response {
        self.receive_in::<R>(usual_version::<R>()).await.expect("the connection stays open")
    }

    pub(crate) async fn call<R: Api>(&mut self, request: R) -> R::Response {
        self.send(&request).await;
        self.receive::<R>().await
    }

    pub(crate) async fn call_in<R: Api>(&mut self, version: i16, request: R) -> R::Response {
        self.0.write_all(&framed(&encoded(version, &request))).await.unwrap();
        self.receive_in::<R>(version).await.expect("the connection stays open")
    }
}

/// Returns the error codes in a response that are not 0.
pub(crate) fn errors(response: &impl std::fmt::Debug) -> Vec<i16> {
    let text = format!("{response:?}");
    let codes = text.split("error_code: ").skip(1).map(|rest| rest.split([',', ' ']).next().unwrap().parse().unwrap());
    codes.filter(|code| *code != 0).collect()
}
