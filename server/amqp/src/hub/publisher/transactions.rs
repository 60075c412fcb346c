//! Commits the publishes and acks of a channel in one native transaction.
//!
//! A transaction is open only during `tx.commit`, so a slow client holds back no queue, and all channels of a broker
//! share a few transactional ids.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tidelog_client::{Deliveries, Job, TransactionError};
use tidelog_link::OwnTransactionalProducer;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::copy::{Destination, count_missed, is_closing, record_headers};
use crate::hub::cluster::{Cluster, PRODUCER};
use crate::hub::storage::QueueStorage;
use crate::message::Message;
use crate::topology::entry::Declared;
use crate::wire::fault::{Fault, Result, ensure, fault};

/// The transactions that a broker commits at the same time.
const IDS: usize = 32;

/// How long the transaction of a lost broker holds back its queues.
const TIMEOUT: Duration = Duration::from_secs(15);

/// How often a commit that waits for its copies checks whether their queues still exist.
const DELETION_CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) const NO_EFFECT: &str = "the transaction has no effect";

/// Lends the transactional ids of this broker to one commit at a time.
pub(crate) struct Transactions {
    cluster: Arc<Cluster>,
    storage: Arc<QueueStorage>,
    /// One permit for each free slot.
    turns: Semaphore,
    free: Mutex<Vec<Slot>>,
}

/// The number of a transactional id, and its producer once that is started.
type Slot = (usize, Option<OwnTransactionalProducer>);

impl Transactions {
    pub(in crate::hub) fn new(cluster: &Arc<Cluster>, storage: &Arc<QueueStorage>) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            storage: Arc::clone(storage),
            turns: Semaphore::new(IDS),
            free: Mutex::new((0..IDS).rev().map(|number| (number, None)).collect()),
        }
    }

    /// Stores the copies for stored queues, and accepts the jobs of each member: all of it, or nothing.
    pub(crate) async fn commit(&self, messages: &[(Message, Vec<Destination>)], jobs: Vec<Vec<Job>>) -> Result<()> {
        let _turn = self.turns.acquire().await;
        // The future is dropped only when the listener stops.
        let mut slot = self.free.lock().pop().ok_or_else(|| fault!(Unavailable, "the broker stops"))?;
        let committed = self.transact(&mut slot, messages, jobs).await;
        slot.1.take_if(|_| committed.is_err());
        self.free.lock().push(slot);
        committed
    }

    async fn transact(
        &self,
        (number, started): &mut Slot,
        messages: &[(Message, Vec<Destination>)],
        jobs: Vec<Vec<Job>>,
    ) -> Result<()> {
        let producer = match started {
            Some(producer) => producer,
            None => {
                let id = format!("__amqp-{}-{number}", self.cluster.me());
                let timeout = TIMEOUT.min(self.cluster.node().config.transaction_timeout_max);
                started.insert(self.cluster.client().transactional_producer(PRODUCER, id, timeout).await?)
            }
        };

        let transaction = producer.begin().await?;
        let mut queues = Vec::new();
        let mut deliveries = Vec::new();
        for (message, targets) in messages {
            for to in targets {
                let Some(permit) = to.permit_to_store() else { continue };
                let queue = &to.queue;
                ensure!(!is_closing(queue), PreconditionFailed, "{NO_EFFECT}: {queue} is being deleted");
                if self.storage.is_deleted(queue) {
                    count_missed(&self.cluster, queue);
                    continue;
                }
                let headers = record_headers(queue, message, self.cluster.node().clock());
                let headers = headers.borrowed();
                let record = message.record(&headers, self.cluster.now_ms());
                deliveries.push(transaction.send_routed(permit, queue.topic(), record).await?);
                queues.push(queue.as_ref());
            }
        }
        for of_member in jobs {
            transaction.accept(of_member).await?;
        }

        queues.sort_unstable_by_key(|queue: &&Declared| queue.id);
        queues.dedup_by_key(|queue| queue.id);
        // An error drops the transaction, which aborts it.
        self.await_stored(deliveries, &queues).await?;
        Ok(transaction.commit().await?)
    }

    /// Waits until the copies of an open transaction are stored. From then on, a deletion with `if-empty` counts them.
    async fn await_stored(&self, deliveries: Vec<Deliveries>, queues: &[&Declared]) -> Result<()> {
        let mut stored = pin!(try_join_all(deliveries));
        loop {
            let outcome = timeout(DELETION_CHECK_INTERVAL, &mut stored).await.ok();
            for queue in queues {
                // The producer would wait for a deleted topic until its timeout.
                let is_stuck = outcome.is_none() && self.storage.has_lost_topic(queue);
                ensure!(!is_closing(queue) && !is_stuck, PreconditionFailed, "{NO_EFFECT}: {queue} is being deleted");
            }
            if let Some(outcome) = outcome {
                return outcome.map(drop).map_err(|error| fault!(PreconditionFailed, "{NO_EFFECT}: {error}"));
            }
        }
    }
}

impl From<TransactionError> for Fault {
    fn from(error: TransactionError) -> Self {
        match error.is_aborted() {
            true => fault!(PreconditionFailed, "{NO_EFFECT}: {error}"),
            false => fault!(Unavailable, "the transaction may or may not be committed: {error}"),
        }
    }
}
