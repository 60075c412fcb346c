//! Copies the records of `tidelog route` in rounds. A round ends with a commit of the source offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tidelog_client::{
    AbortCause, CommitError, ConsumeError, ConsumedRecord, Consumer, Offset, PartitionId, Producer, Record, SendError,
    TopicName, Transaction, TransactionError, TransactionalProducer,
};
use tidelog_proto::queue::MESSAGE_ID;
use tokio::time::{Instant, timeout_at};

use crate::copy::copy;
use crate::totals::bytes_of;

/// How long a round waits for its first record. A round without records commits the offsets that the filter has passed.
const IDLE: Duration = Duration::from_millis(500);

/// How long a round reads after its first batch. It is the latency that a route trades for fewer commits.
const ROUND: Duration = Duration::from_millis(50);

/// The size of keys and values at which a round ends, so that a slow target stores it within the transaction's timeout.
const ROUND_BYTES: u64 = 4 * 1024 * 1024;

/// The writing side of a route.
pub enum Sink {
    /// The cluster of the source: records and offsets are in one transaction.
    Local(Box<TransactionalProducer>),
    /// Another cluster: offsets are committed after the records are acknowledged.
    Mirror(Producer),
}

/// The reading side of a route.
pub struct Router {
    /// A group member with `AutoCommit::Off`.
    pub consumer: Consumer,
    /// The name of the target topic.
    pub topic: String,
    /// The partition count of the target topic.
    pub partition_count: u32,
    /// The first and the last offset that the current round has sent from each partition.
    pub sent: BTreeMap<(TopicName, PartitionId), (Offset, Offset)>,
}

/// A round has failed. Its consumer must not commit again, because it has passed records that may not be stored.
#[derive(Debug, thiserror::Error)]
pub enum RoundError {
    /// The source cannot be read.
    #[error("{0}")]
    Consume(#[from] ConsumeError),
    /// The transaction has failed.
    #[error("{0}")]
    Transaction(#[from] TransactionError),
    /// The other cluster has not stored a record.
    #[error("{0}")]
    Send(#[from] SendError),
    /// The offsets were not committed.
    #[error("{0}")]
    Commit(#[from] CommitError),
}

/// Where a round sends its records.
#[derive(Clone, Copy)]
enum Writer<'a> {
    Local(&'a Transaction<'a>),
    Mirror(&'a Producer),
}

impl Router {
    /// Runs a round, and returns the number of records that it has stored.
    ///
    /// # Errors
    /// See [`RoundError`].
    pub fn round<'a>(&'a mut self, sink: &'a mut Sink) -> LocalBoxFuture<'a, Result<u64, RoundError>> {
        Box::pin(async move {
            self.sent.clear();
            match sink {
                Sink::Local(producer) => self.transact(producer).await,
                Sink::Mirror(producer) => self.mirror(producer).await,
            }
        })
    }

    async fn transact(&mut self, producer: &mut TransactionalProducer) -> Result<u64, RoundError> {
        let transaction = producer.begin().await?;
        let count = self.send(Writer::Local(&transaction)).await?;
        match transaction.send_offsets(&self.consumer).await {
            // A partition has moved. Rejoining the group would move more of them, and fail the other members.
            Err(TransactionError::Aborted(cause)) if *cause == AbortCause::Offsets(CommitError::Fenced) => {
                transaction.abort().await?;
                self.consumer.rewind().await?;
                return Ok(0);
            }
            sent => sent?,
        }
        transaction.commit().await?;
        Ok(count)
    }

    async fn mirror(&mut self, producer: &Producer) -> Result<u64, RoundError> {
        let count = self.send(Writer::Mirror(producer)).await?;
        producer.flush().await?;
        match self.consumer.commit().await {
            // The next owner of a moved partition repeats its records. The next round commits the other partitions.
            Ok(()) | Err(CommitError::Fenced) => Ok(count),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends the records of a round, and returns their number.
    async fn send(&mut self, writer: Writer<'_>) -> Result<u64, RoundError> {
        let (mut deadline, mut count, mut bytes) = (Instant::now() + IDLE, 0, 0);
        while bytes < ROUND_BYTES
            && Instant::now() < deadline
            && let Ok(Some(batch)) = timeout_at(deadline, self.consumer.next_batch()).await
        {
            deadline = deadline.min(Instant::now() + ROUND);
            let batch = batch?;
            let (topic, partition) = (batch.topic(), batch.partition());
            let position = Some(batch.stored().header().base_offset());
            let corrupt = |error| ConsumeError::Corrupt { topic: topic.clone(), partition, position, error };
            let records: Vec<ConsumedRecord> = batch.records().and_then(Iterator::collect).map_err(corrupt)?;
            let Some((first, last)) = records.first().zip(records.last()) else { continue };
            self.sent.entry((topic.clone(), partition)).or_insert((first.offset, last.offset)).1 = last.offset;
            for record in &records {
                match writer {
                    Writer::Local(transaction) => transaction.send(self.partitioned(record)).await?,
                    Writer::Mirror(producer) => drop(producer.send(copy(record, &self.topic, true)).await?),
                }
                (count, bytes) = (count + 1, bytes + bytes_of(record));
            }
        }
        Ok(count)
    }

    /// Copies a record. The producer partitions it by its key or message ID. Records with neither stay together with
    /// those of their source partition, which keeps their order.
    fn partitioned(&self, record: &ConsumedRecord) -> Record {
        let copy = copy(record, &self.topic, false);
        let is_hashed = record.key.is_some() || record.headers.get(MESSAGE_ID).is_some();
        if is_hashed { copy } else { copy.partition(record.partition.get() % self.partition_count.max(1)) }
    }
}

impl RoundError {
    /// Checks whether a new consumer and producer may succeed, from the committed offsets.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Consume(error) => error.is_retriable(),
            Self::Transaction(error) => error.is_retriable() || error.is_outcome_unknown() || error.is_fenced(),
            Self::Send(error) => {
                error.failed_records().map_or(error.is_retriable(), |it| it.first_error.is_retriable())
            }
            Self::Commit(error) => error.is_retriable(),
        }
    }

    /// Checks whether the target has not taken a record.
    pub fn is_about_record(&self) -> bool {
        match self {
            Self::Transaction(TransactionError::Aborted(cause)) => {
                matches!(**cause, AbortCause::Send(_) | AbortCause::Produce(_))
            }
            error => matches!(error, Self::Send(_)),
        }
    }
}
