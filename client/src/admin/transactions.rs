//! Transactional ids, and the transactions that are open in partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use tidelog_proto::api::grpc::{Method, Payload};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::transactions_client;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::TransactionalId;
use tidelog_proto::ids::{BrokerId, Offset, PartitionId};

use super::{Admin, AdminError, Refusal, Subject, only, topic_name, topic_ref};
use crate::BrokerError;
use crate::cluster::Target;

/// A transactional id and its latest transaction, as the coordinator knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionDescription {
    /// The transactional id.
    pub id: String,
    /// The current producer id.
    pub producer_id: u64,
    /// The current producer epoch, which rises with each transaction.
    pub producer_epoch: u32,
    /// The coordinator of the id.
    pub coordinator: BrokerId,
    /// The state of the latest transaction.
    pub state: TransactionState,
    /// How long a transaction may stay open, in milliseconds.
    pub timeout_ms: u32,
    /// When the transaction began, in milliseconds since the Unix epoch; `None` if it has ended in all partitions.
    pub began_ms: Option<i64>,
    /// When the id last changed, in milliseconds since the Unix epoch.
    pub updated_ms: i64,
    /// The topics and partitions in which the transaction has not ended, as far as the caller may describe them. A
    /// partition of `__coordinator` stands for offsets of groups. Only [`Admin::describe_transaction`] fills it.
    pub partitions: Vec<(String, Vec<u32>)>,
    /// The number of those partitions, including the ones that are left out.
    pub partition_count: u32,
    /// What has aborted the transaction: `producer`, `timeout`, `operator`, or `fenced` for a newer producer.
    pub abort_reason: Option<String>,
}

/// The state of the latest transaction of an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransactionState {
    /// The producer has not begun a transaction yet.
    Empty,
    /// The transaction is open.
    Open,
    /// The transaction is committed, but some partitions do not know it yet.
    Committing,
    /// The transaction is aborted, but some partitions do not know it yet.
    Aborting,
    /// The transaction is committed.
    Committed,
    /// The transaction is aborted.
    Aborted,
    /// A state that this version of the client does not know.
    Unknown,
}

impl fmt::Display for TransactionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Empty => "empty",
            Self::Open => "open",
            Self::Committing => "committing",
            Self::Aborting => "aborting",
            Self::Committed => "committed",
            Self::Aborted => "aborted",
            Self::Unknown => "unknown",
        })
    }
}

/// A transaction, as one of its partitions knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenTransaction {
    /// The name of the topic.
    pub topic: String,
    /// The number of the partition.
    pub partition: u32,
    /// The transactional id; `None` if the caller may not describe it.
    pub id: Option<String>,
    /// The producer id.
    pub producer_id: u64,
    /// The offset of its first record, at which committed reads wait; `None` if it has no record in the partition.
    pub first_offset: Option<Offset>,
    /// When it began in the partition, in milliseconds since the Unix epoch.
    pub began_ms: i64,
    /// Whether its coordinator has lost it, so that only [`Admin::end_orphaned_transaction`] can end it.
    pub is_orphaned: bool,
}

impl Admin {
    /// Lists the transactional ids of the cluster, in order.
    ///
    /// # Errors
    /// If any coordinator is offline or does not answer, because its ids would be missing from the list.
    pub async fn list_transactions(&self) -> Result<Vec<TransactionDescription>, AdminError> {
        let mut coordinators = self.coordinators().await?;
        loop {
            let mut listed = BTreeMap::new();
            for broker in coordinators.values().copied().collect::<BTreeSet<_>>() {
                let subject = Subject::Broker(broker);
                let target = Target::Broker(broker);
                let request = v1::ListTransactionsRequest { transactional_id: None };
                let answer = self.about(subject, target, transactions_client::LIST_TRANSACTIONS, request, Ok).await?;
                listed.extend(answer.transactions.into_iter().map(described).map(|it| (it.id.clone(), it)));
            }
            // An id would be missing if it moved to a broker after that broker had answered.
            let now = self.coordinators().await?;
            if now == coordinators {
                return Ok(listed.into_values().collect());
            }
            coordinators = now;
        }
    }

    /// Describes a transactional id and its latest transaction.
    ///
    /// # Errors
    /// If the id does not exist, or its coordinator is offline.
    pub async fn describe_transaction(&self, id: &str) -> Result<TransactionDescription, AdminError> {
        let request = v1::ListTransactionsRequest { transactional_id: Some(id.to_owned()) };
        let answer = self.at_transaction_coordinator(id, transactions_client::LIST_TRANSACTIONS, request, |answer| {
            Ok(only(answer.transactions)?)
        });
        answer.await.map(described)
    }

    /// Aborts the open transaction of an id. Returns whether there was one. Its producer can go on with the next one.
    ///
    /// # Errors
    /// See [`Admin::describe_transaction`].
    pub async fn abort_transaction(&self, id: &str) -> Result<bool, AdminError> {
        let request = v1::AbortTransactionRequest { transactional_id: id.to_owned() };
        self.at_transaction_coordinator(id, transactions_client::ABORT_TRANSACTION, request, |it| Ok(it.aborted)).await
    }

    /// Deletes a transactional id, which fences its producer.
    ///
    /// # Errors
    /// If the id does not exist or has an open transaction, or its coordinator is offline.
    pub async fn delete_transactional_id(&self, id: &str) -> Result<(), AdminError> {
        let request = v1::DeleteTransactionalIdRequest { transactional_id: id.to_owned() };
        self.at_transaction_coordinator(id, transactions_client::DELETE_TRANSACTIONAL_ID, request, |_| Ok(())).await
    }

    /// Lists the transactions that are open in a partition, oldest first.
    ///
    /// # Errors
    /// If the partition does not exist, or its leader does not answer.
    pub async fn open_transactions(&self, topic: &str, partition: u32) -> Result<Vec<OpenTransaction>, AdminError> {
        let name = topic_name(topic)?;
        let number = PartitionId::new(partition);
        let request = v1::ListOpenTransactionsRequest { topic: Some(topic_ref(&name)), partition };
        self.list_open(Subject::Partition(name.clone(), number), Target::Leader(&name, number), request).await
    }

    /// Lists the transactions that are open in the partitions that a broker leads: at most the 10,000 oldest.
    ///
    /// # Errors
    /// If the broker does not answer.
    pub async fn open_transactions_at(&self, broker: BrokerId) -> Result<Vec<OpenTransaction>, AdminError> {
        self.list_open(Subject::Broker(broker), Target::Broker(broker), v1::ListOpenTransactionsRequest::default())
            .await
    }

    /// Commits or aborts a transaction in one partition, if its coordinator has lost it.
    ///
    /// # Errors
    /// If the transaction is not open there, its coordinator knows it, or the leader does not answer.
    pub async fn end_orphaned_transaction(
        &self,
        topic: &str,
        partition: u32,
        producer_id: u64,
        commit: bool,
    ) -> Result<(), AdminError> {
        let name = topic_name(topic)?;
        let number = PartitionId::new(partition);
        let request =
            v1::EndOrphanedTransactionRequest { topic: Some(topic_ref(&name)), partition, producer_id, commit };
        let subject = Subject::Partition(name.clone(), number);
        let target = Target::Leader(&name, number);
        self.about(subject, target, transactions_client::END_ORPHANED_TRANSACTION, request, |_| Ok(())).await
    }

    async fn list_open(
        &self,
        subject: Subject,
        target: Target<'_>,
        request: v1::ListOpenTransactionsRequest,
    ) -> Result<Vec<OpenTransaction>, AdminError> {
        let answer = self.about(subject, target, transactions_client::LIST_OPEN_TRANSACTIONS, request, Ok).await?;
        let mut open: Vec<OpenTransaction> = answer.transactions.into_iter().map(open).collect();
        open.sort_by_key(|it| it.began_ms);
        Ok(open)
    }

    /// Calls the coordinator of a transactional id. [`Subject`] is closed, so errors are about the cluster.
    async fn at_transaction_coordinator<Q: Payload, T, A: Send>(
        &self,
        id: &str,
        method: Method<Q, T>,
        request: Q,
        read: impl Fn(T) -> Result<A, Refusal> + Sync,
    ) -> Result<A, AdminError> {
        let id = TransactionalId::new(id).map_err(|error| AdminError::Refused {
            subject: Subject::Cluster,
            error: BrokerError::of_code(ErrorCode::InvalidRequest, format!("transactional id {id:?}: {error}")),
        })?;
        let (topic, partition) = self.cluster.coordinator(&id.as_group()).await.map_err(AdminError::Call)?;
        self.about(Subject::Cluster, Target::Leader(&topic, partition), method, request, read).await
    }
}

fn described(answer: v1::TransactionDescription) -> TransactionDescription {
    let state = match answer.state() {
        v1::TransactionState::Unspecified => TransactionState::Unknown,
        v1::TransactionState::Empty => TransactionState::Empty,
        v1::TransactionState::Open => TransactionState::Open,
        v1::TransactionState::Committing => TransactionState::Committing,
        v1::TransactionState::Aborting => TransactionState::Aborting,
        v1::TransactionState::Committed => TransactionState::Committed,
        v1::TransactionState::Aborted => TransactionState::Aborted,
    };
    let v1::TransactionRef { transactional_id, producer_id, producer_epoch } = answer.transaction.unwrap_or_default();
    TransactionDescription {
        id: transactional_id,
        producer_id,
        producer_epoch,
        coordinator: BrokerId::new(answer.coordinator_id),
        state,
        timeout_ms: answer.timeout_ms,
        began_ms: answer.began_ms,
        updated_ms: answer.updated_ms,
        partitions: answer.partitions.into_iter().map(|it| (it.topic, it.partitions)).collect(),
        partition_count: answer.partition_count,
        abort_reason: Some(answer.abort_reason).filter(|reason| !reason.is_empty()),
    }
}

fn open(answer: v1::OpenTransaction) -> OpenTransaction {
    let v1::TransactionRef { transactional_id, producer_id, .. } = answer.transaction.unwrap_or_default();
    OpenTransaction {
        topic: answer.topic,
        partition: answer.partition,
        id: Some(transactional_id).filter(|id| !id.is_empty()),
        producer_id,
        first_offset: answer.first_offset.map(Offset::new),
        began_ms: answer.began_ms,
        is_orphaned: answer.orphaned,
    }
}
