//! The steps that the tests of transactions share.

use tidelog_client::{
    AutoCommit, Client, ConsumerBuilder, IsolationLevel, OffsetSpec, Position, Record, Transaction,
    TransactionalProducer,
};
use tokio::time::timeout;

pub(super) use crate::end_to_end::queues::steps::{HOUR, until};
use crate::running::PATIENCE;

/// Starts a producer whose transactions do not time out during a test.
pub(super) async fn producer(client: &Client, id: &str) -> TransactionalProducer {
    client.producer().transactional(id).timeout(HOUR).build().await.unwrap()
}

pub(super) fn record(topic: &str, partition: u32, value: &str) -> Record {
    Record::to(topic).partition(partition).value_from(value)
}

/// Begins a transaction, and stores each record in its own batch.
pub(super) async fn begin(
    producer: &mut TransactionalProducer,
    records: impl IntoIterator<Item = Record>,
) -> Transaction<'_> {
    let transaction = producer.begin().await.unwrap();
    for record in records {
        transaction.send_with_delivery(record).await.unwrap().await.unwrap();
    }
    transaction
}

/// Reads a topic up to its current end. Returns the values by partition and offset, separated by spaces.
pub(super) async fn read(builder: ConsumerBuilder, topic: &str) -> String {
    let (mut consumer, mut records) = (builder.replay(topic, Position::Start).build().await.unwrap(), Vec::new());
    while let Some(record) = timeout(PATIENCE, consumer.next()).await.expect("the read ends").transpose().unwrap() {
        records.push((record.partition, text(record.value.as_deref())));
    }
    records.sort_by_key(|(partition, _)| *partition);
    records.into_iter().map(|(_, value)| value).collect::<Vec<_>>().join(" ")
}

pub(super) async fn committed(client: &Client, topic: &str) -> String {
    read(client.consumer(), topic).await
}

pub(super) async fn uncommitted(client: &Client, topic: &str) -> String {
    read(client.consumer().isolation_level(IsolationLevel::ReadUncommitted), topic).await
}

pub(super) fn text(value: Option<&[u8]>) -> String {
    String::from_utf8_lossy(value.unwrap_or(b"null")).into_owned()
}

/// Returns the last stable offset of partition 0.
pub(super) async fn stable(client: &Client, topic: &str) -> u64 {
    let latest = OffsetSpec::Latest(IsolationLevel::ReadCommitted);
    client.admin().list_offset(topic, 0, latest).await.unwrap().offset.unwrap().get()
}

/// Prepares a member of the group `copiers`.
pub(super) fn member(client: &Client, topic: &str) -> ConsumerBuilder {
    client.consumer().group("copiers").subscribe([topic]).start(Position::Start).auto_commit(AutoCommit::Off, HOUR)
}

/// Returns the sum of the committed offsets of the group `copiers`.
pub(super) async fn progress(client: &Client) -> u64 {
    let partitions = client.admin().describe_group("copiers").await.unwrap().partitions;
    partitions.iter().filter_map(|partition| Some(partition.committed.as_ref()?.offset.get())).sum()
}
