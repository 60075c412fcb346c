//! Transactions as an operator needs them: what their coordinators know, joined with the partitions that they hold back.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tidelog_client::{
    Admin, AdminError, BrokerId, Offset, OpenTransaction, TopicDescription, TransactionDescription, TransactionState,
};
use tokio::time::timeout;

/// How long a broker may take to list its open transactions, so that an offline one does not delay the others.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The transactions of a cluster.
#[derive(Debug)]
pub struct Transactions {
    /// Orphans first, then the other unfinished transactions from the oldest, then the idle ids by name.
    pub rows: Vec<TransactionRow>,
    /// Why the coordinators' ids are missing, if they are.
    pub error: Option<AdminError>,
    /// The brokers that did not answer, so that their partitions are missing.
    pub silent: Vec<BrokerId>,
}

/// A transactional id, or a transaction that only its partitions know.
#[derive(Debug)]
pub struct TransactionRow {
    /// The transactional id; `None` if the caller may not describe it.
    pub id: Option<String>,
    /// The producer id.
    pub producer_id: u64,
    /// What the coordinator knows; `None` for an orphan, and if the coordinator is offline or hides the id.
    pub described: Option<TransactionDescription>,
    /// The partitions in which the transaction is open, in order.
    pub open: Vec<OpenTransaction>,
}

impl Transactions {
    /// Asks all brokers.
    ///
    /// # Errors
    /// No broker answers.
    pub async fn list(admin: &Admin) -> Result<Self, AdminError> {
        let brokers = admin.describe_cluster().await?.brokers.into_iter().map(|broker| broker.id).collect();
        let (ids, (open, silent)) = join(admin.list_transactions(), open_at(admin, brokers)).await;
        let error = ids.as_ref().err().cloned();
        Ok(Self { rows: joined(ids.unwrap_or_default(), open), error, silent })
    }

    /// Describes one id, with the partitions in which it is open or has an orphan.
    ///
    /// # Errors
    /// The id does not exist, or its coordinator does not answer.
    pub async fn describe(
        admin: &Admin,
        id: &str,
    ) -> Result<(TransactionDescription, Vec<OpenTransaction>), AdminError> {
        let described = admin.describe_transaction(id).await?;
        let brokers = admin.describe_cluster().await?.brokers.into_iter().map(|broker| broker.id).collect();
        let (mut open, _) = open_at(admin, brokers).await;
        open.retain(|open| open.id.as_deref() == Some(id));
        Ok((described, open))
    }
}

impl TransactionRow {
    /// Checks whether the coordinator has lost the transaction, so that an operator must end it.
    pub fn is_orphaned(&self) -> bool {
        self.open.iter().any(|open| open.is_orphaned)
    }

    /// Returns the state as one word.
    pub fn state(&self) -> String {
        let state = self.described.as_ref().map_or(TransactionState::Unknown, |described| described.state);
        if self.is_orphaned() { "orphaned".to_owned() } else { state.to_string() }
    }

    /// Returns when the transaction began, in milliseconds since the Unix epoch; `None` if it has ended everywhere.
    pub fn began_ms(&self) -> Option<i64> {
        let known = self.described.as_ref().and_then(|described| described.began_ms);
        known.or_else(|| self.open.iter().map(|open| open.began_ms).min())
    }

    /// Returns the number of partitions in which the transaction has not ended.
    pub fn partition_count(&self) -> u64 {
        self.described.as_ref().map_or(0, |described| described.partition_count.into()).max(self.open.len() as u64)
    }

    /// Names the first places at which committed reads wait, as in `orders/0@17`.
    pub fn holds_back(&self) -> String {
        const NAMED_MAX: usize = 3;
        let place = |open: &OpenTransaction| Some(format!("{}/{}@{}", open.topic, open.partition, open.first_offset?));
        let mut places: Vec<String> = self.open.iter().filter_map(place).collect();
        if places.len() > NAMED_MAX {
            let more = places.split_off(NAMED_MAX).len();
            places.push(format!("{more} more"));
        }
        places.join(", ")
    }

    /// Returns the commands that abort an orphan, one for each partition.
    pub fn remedies(&self) -> impl Iterator<Item = String> {
        self.open.iter().filter(|open| open.is_orphaned).map(
            |OpenTransaction { topic, partition, producer_id, .. }| {
                format!("tidelog transaction end --partition {topic}/{partition} --producer {producer_id} --abort")
            },
        )
    }
}

/// A partition in which committed reads end before the high watermark.
#[derive(Debug)]
pub struct HeldBack {
    /// The last stable offset.
    pub offset: Offset,
    /// The transaction that has the first undecided record.
    pub transaction: OpenTransaction,
}

/// Returns the partitions of a topic that an open transaction holds back, as far as their leaders answer.
pub async fn held_back(admin: &Admin, topic: &TopicDescription) -> Vec<HeldBack> {
    let mut leaders: Vec<BrokerId> = topic.partitions.iter().filter_map(|partition| partition.leader).collect();
    leaders.sort_unstable();
    leaders.dedup();
    let (open, _) = open_at(admin, leaders).await;
    let held = open.into_iter().filter(|open| open.topic == topic.name.as_str()).filter_map(|transaction| {
        // An operator may have deleted the first records of the transaction.
        let replica = topic.partitions.get(transaction.partition as usize).and_then(|partition| partition.replica);
        let offset = transaction.first_offset?.max(replica.map_or(Offset::ZERO, |replica| replica.log_start_offset));
        Some(HeldBack { offset, transaction })
    });
    let mut held: Vec<HeldBack> = held.collect();
    held.dedup_by_key(|held| held.transaction.partition);
    held
}

/// Returns the open transactions of brokers, ordered by partition and first offset, and the brokers that did not answer.
async fn open_at(admin: &Admin, brokers: Vec<BrokerId>) -> (Vec<OpenTransaction>, Vec<BrokerId>) {
    let answers = join_all(brokers.iter().map(|broker| timeout(ANSWER_TIMEOUT, admin.open_transactions_at(*broker))));
    let (mut open, mut silent) = (Vec::new(), Vec::new());
    for (broker, answer) in brokers.iter().zip(answers.await) {
        match answer {
            Ok(Ok(answer)) => open.extend(answer),
            _ => silent.push(*broker),
        }
    }
    open.sort_by(|a, b| (&a.topic, a.partition, a.first_offset).cmp(&(&b.topic, b.partition, b.first_offset)));
    (open, silent)
}

fn joined(ids: Vec<TransactionDescription>, open: Vec<OpenTransaction>) -> Vec<TransactionRow> {
    // A row without a description is kept apart by its producer id.
    let mut rows = BTreeMap::new();
    for described in ids {
        let (id, producer_id) = (Some(described.id.clone()), described.producer_id);
        rows.insert(
            (id.clone(), None),
            TransactionRow { id, producer_id, described: Some(described), open: Vec::new() },
        );
    }
    for open in open {
        let (id, producer_id) = (open.id.clone(), open.producer_id);
        let is_known = !open.is_orphaned && rows.contains_key(&(id.clone(), None));
        let row = rows.entry((id.clone(), (!is_known).then_some(producer_id)));
        row.or_insert(TransactionRow { id, producer_id, described: None, open: Vec::new() }).open.push(open);
    }
    let mut rows: Vec<TransactionRow> = rows.into_values().collect();
    rows.sort_by_key(|row| (!row.is_orphaned(), row.began_ms().unwrap_or(i64::MAX)));
    rows
}
