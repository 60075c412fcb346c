//! Runs a broker with real sockets and a real disk. Also has the steps that many tests share.

use std::collections::BTreeMap;
use std::time::Duration;

use tempfile::TempDir;
use tidelog_client::{Client, ConsumedRecord, Consumer, IsolationLevel, NewTopic, OffsetSpec, Position, Record};
use tidelog_server::{Broker, Platform};
use tidelog_testkit::memory_dir;
use tokio::time::timeout;

use crate::brokers::start_broker;

/// Timeout of each step.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// A broker and its data directory.
pub(crate) struct Running {
    pub(crate) broker: Broker,
    pub(crate) dir: TempDir,
}

impl Running {
    /// Starts a broker on free ports, with some configs.
    pub(crate) async fn start(configs: &[(&str, &str)]) -> Self {
        let dir = memory_dir();
        let broker = start_broker(&Platform::default(), &dir.path().join("data"), configs).await;
        Self { broker, dir }
    }

    /// Starts a broker with a topic.
    pub(crate) async fn with_topic(name: &str, partitions: u32) -> (Self, Client) {
        let running = Self::start(&[]).await;
        let client = running.client().await;
        create(&client, name, partitions).await;
        (running, client)
    }

    pub(crate) async fn client(&self) -> Client {
        Client::connect(&self.broker.address().to_string()).await.expect("the broker responds")
    }

    /// Shuts the broker down cleanly, and starts it again at the same address.
    pub(crate) async fn restart(self) -> Self {
        self.restart_after(async {}).await
    }

    /// Like [`Running::restart`], but the broker stays down until `outage` ends.
    pub(crate) async fn restart_after(self, outage: impl Future<Output = ()>) -> Self {
        let Self { broker, dir } = self;
        let address = broker.address().to_string();
        broker.stop().await.expect("a clean shutdown");
        outage.await;
        let broker = start_broker(&Platform::default(), &dir.path().join("data"), &[("listen", &address)]).await;
        Self { broker, dir }
    }

    pub(crate) async fn stop(self) {
        self.broker.stop().await.expect("a clean shutdown");
    }
}

pub(crate) async fn create(client: &Client, name: &str, partitions: u32) {
    let topic = NewTopic::new(name).partitions(partitions);
    client.admin().create_topic(topic).await.expect("the topic is created");
}

/// Sends records one by one, so that each has its own batch.
pub(crate) async fn send(client: &Client, records: impl IntoIterator<Item = Record>) {
    let producer = client.producer().build().await.expect("valid settings");
    for record in records {
        producer.send(record).await.expect("the buffer has room").await.expect("the record is stored");
    }
    producer.close().await.expect("the producer closes");
}

/// Returns the next record, or fails after a timeout.
pub(crate) async fn next(consumer: &mut Consumer) -> ConsumedRecord {
    let next = timeout(PATIENCE, consumer.next()).await.expect("a record arrives");
    next.expect("the stream has no end").expect("the record is readable")
}

/// Reads all committed records, and checks that their offsets have no gaps. Returns each partition's values in order.
pub(crate) async fn read_all(client: &Client, topic: &str, partitions: u32) -> BTreeMap<u32, Vec<String>> {
    let mut values: BTreeMap<u32, Vec<String>> = (0..partitions).map(|partition| (partition, Vec::new())).collect();
    let mut builder = client.consumer();
    for partition in 0..partitions {
        let latest = OffsetSpec::Latest(IsolationLevel::ReadUncommitted);
        let end = client.admin().list_offset(topic, partition, latest).await.expect("the partition has a leader");
        builder = builder.assign_until(topic, partition, Position::Start, end.offset.expect("there is always an end"));
    }
    let mut consumer = builder.build().await.expect("valid settings");
    while let Some(record) = timeout(PATIENCE, consumer.next()).await.expect("it comes to its end") {
        let record = record.expect("the record is readable");
        let partition = values.get_mut(&record.partition.get()).expect("it was assigned");
        assert_eq!(record.offset.get(), partition.len() as u64, "offsets are dense");
        partition.push(String::from_utf8(record.value.expect("a value").to_vec()).expect("text"));
    }
    consumer.close().await.expect("the consumer closes");
    values
}
