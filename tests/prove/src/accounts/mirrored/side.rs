//! A mirrored topic in one of its two clusters.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;

use serde_json::{Value, json};
use tidelog_client::{Client, IsolationLevel, OffsetSpec, Pace, Position, RecordAction, RecordSelection, RecordState};
use tidelog_proto::queue::DLQ_SUFFIX;

use crate::accounts::audit::id_of;
use crate::accounts::{Books, Rules};

/// Each victim of a pair of faults leads one partition.
pub(super) const PARTITIONS: u32 = 2;

pub(super) type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone, Debug)]
pub(super) struct Side {
    pub(super) client: Client,
    pub(super) books: Arc<Books>,
    pub(super) topic: String,
    /// The account of the records that are sent to this side.
    pub(super) account: String,
}

impl Side {
    pub(super) fn open(client: &Client, books: &Arc<Books>, topic: &str, account: String) -> Self {
        books.open(&account, Rules::TOPIC);
        Self { client: client.clone(), books: Arc::clone(books), topic: topic.to_owned(), account }
    }

    pub(super) fn group(&self) -> String {
        format!("{}-group", self.topic)
    }

    /// Records an event of one record.
    pub(super) fn note(&self, action: &str, id: u64) {
        self.books.note(&json!({ "action": action, "record": id }));
    }

    /// Checks that the group has an offset in each partition.
    pub(super) async fn check_committed(&self) -> Outcome {
        let group = self.client.admin().describe_group(&self.group()).await?;
        let count = group.partitions.iter().filter(|partition| partition.committed.is_some()).count();
        if count == PARTITIONS as usize { Ok(()) } else { Err(format!("the group has {count} offsets").into()) }
    }

    /// Returns the offset and the id of each record of a partition. Fails while a transaction is open.
    pub(super) async fn read(&self, partition: u32, isolation: IsolationLevel) -> Outcome<Vec<Value>> {
        let admin = self.client.admin();
        let latest = |isolation| admin.list_offset(&self.topic, partition, OffsetSpec::Latest(isolation));
        let end = latest(IsolationLevel::ReadUncommitted).await?.offset.ok_or("no end offset")?;
        if latest(IsolationLevel::ReadCommitted).await?.offset < Some(end) {
            return Err("a transaction is open".into());
        }
        let consumer = self.client.consumer().isolation_level(isolation);
        let mut consumer = consumer.assign_until(&self.topic, partition, Position::Start, end).build().await?;
        let mut stored = Vec::new();
        while let Some(record) = consumer.next().await.transpose()? {
            stored.push(json!({ "offset": record.offset.get(), "record": id_of(&record) }));
        }
        Ok(stored)
    }

    /// Makes the snoozed jobs due. A mirror copies their delays. A job that it has wrongly settled stays settled.
    pub(super) async fn wake_jobs(&self) -> Outcome {
        let snoozed = RecordSelection { states: vec![RecordState::Delayed], ..RecordSelection::default() };
        let queue = self.client.queue(&self.topic).open().await?;
        queue.change_selected(snoozed, RecordAction::Reset, Pace::default()).await?;
        Ok(())
    }

    pub(super) async fn dead_letters(&self) -> Outcome<BTreeSet<u64>> {
        let mut consumer = self.client.consumer().replay(self.dead_letter_topic(), Position::Start).build().await?;
        let mut ids = BTreeSet::new();
        while let Some(record) = consumer.next().await.transpose()? {
            ids.insert(id_of(&record));
        }
        Ok(ids)
    }

    /// Deletes the queue and the topics, so that the cluster does not grow in a long run. What remains does no harm.
    pub(super) async fn delete(&self) {
        if let Ok(queue) = self.client.queue(&self.topic).open().await {
            drop(queue.delete().await);
        }
        for topic in [&self.topic, &self.dead_letter_topic()] {
            drop(self.client.admin().delete_topic(topic).await);
        }
    }

    fn dead_letter_topic(&self) -> String {
        format!("{}{DLQ_SUFFIX}", self.topic)
    }
}
