//! Sends one copy of a message to each of its queues.
//!
//! - `router`: finds the queues; `copy`: a copy on its way
//! - `relay`: reaches exclusive queues of other brokers
//! - `transactions`: stores several copies atomically
//!
//! For `x-overflow=reject-publish`, the publisher's broker compares the queue's length with its limit, because the native
//! `on_overflow=refuse` would make the publisher wait instead.

pub(crate) mod copy;
pub(super) mod relay;
pub(crate) mod router;
pub(crate) mod transactions;

use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::connections::Attempts;
use tidelog_link::{OwnProducer, ProducerSettings, WhenFull};
use tidelog_raft::metadata::TOPIC_BATCH_BYTES_MAX;
use tokio::time::Instant;

use self::copy::{Destination, Outcome, Sending, count_missed, record_headers};
use self::relay::Relay;
use super::cluster::{Cluster, PRODUCER};
use super::live::LiveEntries;
use super::storage::QueueStorage;
use crate::errors::unavailable;
use crate::message::{Message, ORDINARY_BODY_BYTES_MAX};
use crate::topology::entry::{Declared, Id, Length, key_of};
use crate::topology::names::REPLY_TO;
use crate::wire::fault::{Code, Result, ensure};

/// How long a broker counts its own publishes only. Other brokers can overfill the queue meanwhile.
const COUNT_AGE_MAX: Duration = Duration::from_millis(100);

/// The room in a batch for the properties of a message, and for the headers of its dead letter.
const AROUND_A_BODY_BYTES: usize = 320_000;

/// Decides whether a message fits into a queue, and sends it there.
pub(crate) struct Publisher {
    cluster: Arc<Cluster>,
    live: Arc<LiveEntries>,
    storage: Arc<QueueStorage>,
    relay: Arc<Relay>,
    producer: OwnProducer,
    failures: Attempts,
}

impl Publisher {
    pub(super) async fn new(
        cluster: &Arc<Cluster>,
        live: &Arc<LiveEntries>,
        storage: &Arc<QueueStorage>,
        relay: &Arc<Relay>,
    ) -> Result<Self> {
        let settings =
            ProducerSettings { delivery_timeout: Duration::from_secs(120), when_full: WhenFull::Outlast, ..PRODUCER };
        Ok(Self {
            cluster: Arc::clone(cluster),
            live: Arc::clone(live),
            storage: Arc::clone(storage),
            relay: Arc::clone(relay),
            producer: cluster.client().producer(settings).await.map_err(unavailable)?,
            failures: Attempts::default(),
        })
    }

    /// Refuses a large message that the topic of a queue, or that of its dead letters, would not take.
    pub(crate) fn check_size(&self, queue: &Declared, message: &Message) -> Result<()> {
        let bytes = message.body.len();
        if bytes <= ORDINARY_BODY_BYTES_MAX {
            return Ok(());
        }

        let Some(native) = self.storage.native_of(queue) else { return Ok(()) };
        let metadata = self.cluster.metadata();
        for topic_id in [native.topic_id].into_iter().chain(native.dead_letter_topic) {
            let Some(topic) = metadata.topic(topic_id) else { continue };
            ensure!(
                bytes + AROUND_A_BODY_BYTES
                    <= self.cluster.node().defaults().settings(&topic.configs).batch_bytes_max as usize,
                PreconditionFailed,
                "message size {bytes} is too large; run: tidelog topic alter {} -c batch_bytes_max={}",
                topic.name,
                TOPIC_BATCH_BYTES_MAX
            );
        }
        Ok(())
    }

    /// Takes the room for a message, which the caller sends next.
    pub(crate) async fn has_room(&self, queue: &Declared, message: &Message) -> Result<bool> {
        let rejects = queue.options().overflow.rejects() && queue.options().limits_length();
        let Some(storage) = queue.storage.get().filter(|_| rejects) else { return Ok(true) };
        let with_message = |length: Length| {
            let messages = length.messages + 1;
            let bytes = length.bytes + message.body.len() as u64;
            (!queue.options().is_exceeded_by(messages, bytes)).then_some(Length { messages, bytes, ..length })
        };

        let mut length = storage.length.lock().await;
        *length = length.filter(|known| known.counted.elapsed() < COUNT_AGE_MAX).and_then(with_message);
        if length.is_none() {
            // Read first, because these messages may be stored during the call.
            let unconfirmed = storage.unconfirmed.get().unsigned_abs();
            let unconfirmed_bytes = storage.unconfirmed_bytes.get().unsigned_abs();
            let counts = match self.storage.all_counts(queue).await {
                Err(fault) if fault.code == Code::NotFound => return Ok(true),
                counts => counts?,
            };
            let messages = counts.ready + unconfirmed;
            let bytes = counts.ready_bytes + unconfirmed_bytes;
            *length = with_message(Length { messages, bytes, counted: Instant::now() });
        }
        Ok(length.is_some())
    }

    /// Starts to send one copy. It never waits, so the copies of a channel keep their order.
    pub(crate) fn send(&self, to: &Destination, message: &Message) -> Sending {
        let queue = &to.queue;
        if queue.exclusive && queue.broker() != self.cluster.me() {
            return Sending::Relayed(self.relay.relay(queue, message));
        }
        let Some(permit) = to.permit_to_store() else {
            return Sending::Ended(if self.live.push(queue.id, message) { Outcome::Done } else { Outcome::Refused });
        };
        if !self.storage.is_open(queue) && self.storage.is_deleted(queue) {
            return Sending::Ended(count_missed(&self.cluster, queue));
        }

        let _counted = queue.storage.get().map(|storage| storage.reserve(&message.body));
        let headers = record_headers(queue, message, self.cluster.node().clock());
        let headers = headers.borrowed();
        let failure =
            match self.producer.send_routed(permit, queue.topic(), &message.record(&headers, self.cluster.now_ms())) {
                Some(Ok(delivery)) => return Sending::Stored { delivery, queue: Arc::clone(queue), _counted },
                Some(Err(error)) => error.to_string(),
                None if self.storage.is_deleted(queue) => return Sending::Ended(count_missed(&self.cluster, queue)),
                None => "its topic was replaced, or too many messages wait".to_owned(),
            };
        Sending::Ended(Outcome::Failed(format!("{queue} has not stored a message: {failure}")))
    }

    /// Stops waiting for a copy whose queue is deleted, because the producer would wait until its timeout.
    pub(crate) fn end_if_deleted(&self, copy: &mut Sending) {
        if let Sending::Stored { queue, .. } = copy
            && self.storage.is_deleted(queue)
        {
            *copy = Sending::Ended(count_missed(&self.cluster, queue));
        }
    }

    /// Returns the name under which any broker reaches a queue for direct replies.
    pub(crate) fn reply_address(&self, id: Id) -> String {
        format!("{REPLY_TO}.{}.{}", self.cluster.me(), key_of(id))
    }

    /// Logs why a message was not stored, which a nack cannot say, at most once a minute.
    pub(crate) fn log_failure(&self, outcome: &Outcome) {
        if let Outcome::Failed(error) = outcome
            && let Some(messages) = self.failures.count()
        {
            tracing::warn!(error, messages, "failed to store an AMQP message");
        }
    }
}
