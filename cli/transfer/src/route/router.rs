//! Copies the records of `tidelog route` in rounds. A round ends with a commit of the source offsets.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tidelog_client::{
    AbortCause, CommitError, ConsumedRecord, Consumer, Offset, PartitionId, Producer, Record, TopicName, Transaction,
    TransactionError, TransactionalProducer,
};
use tidelog_command::error::RoundError;
use tidelog_proto::queue::MESSAGE_ID;
use tidelog_records::copy::copy;
use tidelog_records::selector::{SelectError, Selector};
use tidelog_records::totals::bytes_of;
use tokio::time::{Instant, timeout_at};

/// How long a round waits for its first record. A round without records commits the offsets that the filter has passed.
const IDLE: Duration = Duration::from_millis(500);

/// How long a round reads after its first record. It is the latency that a route trades for fewer commits.
const ROUND: Duration = Duration::from_millis(50);

/// The size of the first round, which even a slow target stores within the transaction's timeout.
const ROUND_BYTES_MIN: u64 = 16 * 1024;

/// The size beyond which larger rounds gain no throughput.
const ROUND_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// How long a round with a backlog should take at most. The transaction times out after 10 s.
const ROUND_TIME_MAX: Duration = Duration::from_secs(6);

/// About what a record needs in a batch besides its key, value and headers.
const RECORD_OVERHEAD_BYTES: u64 = 10;

/// The writing side of a route.
pub(super) enum Sink {
    /// The cluster of the source: records and offsets are in one transaction.
    Local(Box<TransactionalProducer>),
    /// Another cluster: offsets are committed after the records are acknowledged.
    Mirror(Producer),
}

/// The reading side of a route.
pub(super) struct Router {
    /// A group member with `AutoCommit::Off`.
    pub consumer: Consumer,
    /// Shared with the instance, which outlives its routers.
    selector: Rc<Selector>,
    /// The selector's count of unreadable records at the last commit. Later ones are read again after a failure.
    unreadable_count: u64,
    /// Why the last round has ended before a record. The next round fails with it.
    obstacle: Option<SelectError>,
    /// Whether a mirror waits for its target, and not for its source. It is read while a round runs.
    pub is_storing: Rc<Cell<bool>>,
    /// The name of the target topic.
    topic: String,
    /// The partition count of the target topic.
    partition_count: u32,
    /// The first and the last offset that the current round has sent from each partition.
    pub sent: BTreeMap<(Arc<TopicName>, PartitionId), (Offset, Offset)>,
    /// The size of the current round.
    bytes: u64,
    /// The size at which a round ends. It follows the speed of the target.
    bytes_max: u64,
}

/// Where a round sends its records.
#[derive(Clone, Copy)]
enum Writer<'a> {
    Local(&'a Transaction<'a>),
    Mirror(&'a Producer),
}

impl Router {
    /// Returns a router into `topic`, which starts with small rounds.
    pub(super) fn new(consumer: Consumer, selector: Rc<Selector>, topic: String, partition_count: u32) -> Self {
        Self {
            consumer,
            unreadable_count: selector.unreadable_count.get(),
            selector,
            obstacle: None,
            is_storing: Rc::default(),
            topic,
            partition_count,
            sent: BTreeMap::new(),
            bytes: 0,
            bytes_max: ROUND_BYTES_MIN,
        }
    }

    /// Runs a round, and returns the number of records that it has stored.
    ///
    /// # Errors
    /// See [`RoundError`].
    pub(super) async fn round(&mut self, sink: &mut Sink) -> Result<u64, RoundError> {
        if let Some(error) = self.obstacle.take() {
            return Err(error.into());
        }
        self.sent.clear();
        self.bytes = 0;
        let started = Instant::now();
        let count = match sink {
            Sink::Local(producer) => self.transact(producer).await,
            Sink::Mirror(producer) => self.mirror(producer).await,
        };
        self.selector.unreadable_count.set(self.unreadable_count);
        let count = count?;
        if self.bytes >= self.bytes_max || started.elapsed() > ROUND_TIME_MAX {
            self.bytes_max = next_round_bytes(self.bytes.min(self.bytes_max), started.elapsed());
        }
        Ok(count)
    }

    async fn transact(&mut self, producer: &mut TransactionalProducer) -> Result<u64, RoundError> {
        let transaction = producer.begin().await?;
        let count = self.send(Writer::Local(&transaction)).await?;
        match transaction.send_offsets(&self.consumer).await {
            // A partition has moved. Rejoining the group would move more of them, and fail the other members.
            Err(TransactionError::Aborted(cause)) if *cause == AbortCause::Offsets(CommitError::Fenced) => {
                transaction.abort().await?;
                self.consumer.rewind().await?;
                self.obstacle = None;
                return Ok(0);
            }
            sent => sent?,
        }
        transaction.commit().await?;
        self.unreadable_count = self.selector.unreadable_count.get();
        Ok(count)
    }

    async fn mirror(&mut self, producer: &Producer) -> Result<u64, RoundError> {
        self.is_storing.set(true);
        let count = self.send(Writer::Mirror(producer)).await?;
        producer.flush().await?;
        self.is_storing.set(false);
        match self.consumer.commit().await {
            // The next owner of a moved partition repeats its records. The next round commits the other partitions.
            Ok(()) | Err(CommitError::Fenced) => {
                self.unreadable_count = self.selector.unreadable_count.get();
                Ok(count)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Sends the records of a round, and returns their number.
    async fn send(&mut self, writer: Writer<'_>) -> Result<u64, RoundError> {
        let (mut deadline, mut count) = (Instant::now() + IDLE, 0);
        // One batch of the source can be too much for a slow target, so a round may end within it.
        while self.bytes < self.bytes_max
            && let Ok(Some(record)) = timeout_at(deadline, self.consumer.next()).await
        {
            let mut record = record?;
            match self.selector.select(&mut record).await {
                Ok(true) => {}
                Ok(false) => continue,
                // The round commits the records before this one.
                Err(error) if self.consumer.seek_to_record(&record).is_ok() => {
                    self.obstacle = Some(error);
                    break;
                }
                Err(error) => return Err(error.into()),
            }
            if count == 0 {
                deadline = Instant::now() + ROUND;
            }
            let range = self.sent.entry((Arc::clone(&record.topic), record.partition));
            range.or_insert((record.offset, record.offset)).1 = record.offset;
            match writer {
                Writer::Local(transaction) => transaction.send(self.partitioned(&record)).await?,
                Writer::Mirror(producer) => drop(producer.send(copy(&record, &self.topic, true)).await?),
            }
            let headers: usize = record.headers.iter().map(|it| it.key.len() + it.value.map_or(0, <[u8]>::len)).sum();
            self.bytes += bytes_of(&record) + headers as u64 + RECORD_OVERHEAD_BYTES;
            count += 1;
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

/// Returns what the target would store in `ROUND_TIME_MAX`. A quota allows a burst, so rounds grow in steps.
fn next_round_bytes(bytes: u64, took: Duration) -> u64 {
    let scaled = u128::from(bytes) * ROUND_TIME_MAX.as_millis() / took.max(ROUND_TIME_MAX / 3).as_millis();
    u64::try_from(scaled).unwrap_or(u64::MAX).clamp(ROUND_BYTES_MIN, ROUND_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_grow_despite_slow_commits_and_stay_within_the_timeout() {
        for (commit_ms, bytes_per_ms, reached) in [(3800, 10_000, ROUND_BYTES_MAX), (10, 100, 500_000)] {
            let last = (0..15).fold(ROUND_BYTES_MIN, |bytes, _| {
                let took = Duration::from_millis(commit_ms + bytes / bytes_per_ms);
                assert!(took <= ROUND_TIME_MAX);
                next_round_bytes(bytes, took)
            });
            assert!(last >= reached, "{last}");
        }
    }
}
