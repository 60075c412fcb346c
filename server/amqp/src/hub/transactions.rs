//! Commits the publishes and acks of a channel in one native transaction.
//!
//! A transaction is open only during `tx.commit`, so a slow client holds back no queue, and all channels of a broker
//! share a few transactional ids.

use std::time::Duration;

use parking_lot::Mutex;
use tidelog_client::{Job, TransactionError};
use tidelog_link::OwnTransactionalProducer;
use tokio::sync::Semaphore;

use super::send::{Destination, record_headers};
use super::{Hub, PRODUCER};
use crate::message::Message;
use crate::wire::fault::{Result, fault};

/// The transactions that a broker commits at the same time.
const IDS: usize = 32;

/// How long the transaction of a lost broker holds back its queues.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The number of a transactional id, and its producer once that is started.
type Slot = (usize, Option<OwnTransactionalProducer>);

pub(super) struct Pool {
    turns: Semaphore,
    free: Mutex<Vec<Slot>>,
}

impl Default for Pool {
    fn default() -> Self {
        let free = (0..IDS).rev().map(|number| (number, None)).collect();
        Self { turns: Semaphore::new(IDS), free: Mutex::new(free) }
    }
}

impl Hub {
    /// Stores the copies for stored queues, and accepts the jobs of each member: all of it, or nothing.
    pub(crate) async fn commit(&self, messages: &[(Message, Vec<Destination>)], jobs: Vec<Vec<Job>>) -> Result<()> {
        let _turn = self.transactions.turns.acquire().await;
        // The future is dropped only when the listener stops.
        let mut slot = self.transactions.free.lock().pop().ok_or_else(|| fault!(Unavailable, "the broker stops"))?;
        let committed = self.transact(&mut slot, messages, jobs).await;
        slot.1.take_if(|_| committed.is_err());
        self.transactions.free.lock().push(slot);
        committed.map_err(|error| match error.is_aborted() {
            true => fault!(PreconditionFailed, "the transaction has no effect: {error}"),
            false => fault!(Unavailable, "the transaction may or may not be committed: {error}"),
        })
    }

    async fn transact(
        &self,
        (number, started): &mut Slot,
        messages: &[(Message, Vec<Destination>)],
        jobs: Vec<Vec<Job>>,
    ) -> Result<(), TransactionError> {
        let producer = match started {
            Some(producer) => producer,
            None => {
                let id = format!("__amqp-{}-{number}", self.me());
                let timeout = TIMEOUT.min(self.node().config.transaction_timeout_max);
                started.insert(self.client.transactional_producer(PRODUCER, id, timeout).await?)
            }
        };
        let transaction = producer.begin().await?;
        for (message, targets) in messages {
            for to in targets {
                let Some(permit) = to.permit_to_store() else { continue };
                let queue = &to.queue;
                if self.is_deleted(queue) {
                    self.missed(queue);
                    continue;
                }
                let headers = record_headers(queue, message, self.node().clock());
                let headers = headers.borrowed();
                transaction.send_routed(permit, queue.topic(), message.record(&headers, self.timestamp_ms())).await?;
            }
        }
        for of_member in jobs {
            transaction.accept(of_member).await?;
        }
        transaction.commit().await
    }
}
