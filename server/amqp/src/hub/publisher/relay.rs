//! Takes messages to the exclusive queues of other brokers, once and in order. They are never stored.
//!
//! While such a broker is offline, its messages wait until it is back, or the sweep has removed its queues. A nack would
//! make the publisher repeat a message that its other queues have.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_broker::removal::Removal;
use tidelog_proto::api::peer::{RelayRequest, RelayResponse, RelayedMessage};
use tidelog_proto::ids::BrokerId;
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::copy::{Outcome, count_missed};
use crate::errors::PATIENCE;
use crate::hub::cluster::{CALL_TIMEOUT, Cluster, RETRY};
use crate::hub::live::LiveEntries;
use crate::hub::log::TopologyLog;
use crate::message::barred::BarredKeys;
use crate::message::{Message, OVERHEAD_BYTES};
use crate::topology::entry::{Declared, Id, new_id};
use crate::wire::properties::Properties;

/// A request takes no further message at this size, so that it has room for the largest one.
const REQUEST_BYTES: usize = 200 * 1024;

/// Set in the `deaths` of a relayed message that has a barred key. The receiver bars all its keys.
const BARRED: u32 = 1 << 31;

/// Sends to other brokers, and receives from them.
pub(crate) struct Relay {
    cluster: Arc<Cluster>,
    live: Arc<LiveEntries>,
    log: Arc<TopologyLog>,
    /// The task for each broker. Connections limit the messages that wait.
    senders: Mutex<BTreeMap<BrokerId, mpsc::UnboundedSender<Waiting>>>,
    /// The last request of each broker and its answer, in case it is repeated.
    answered: Mutex<BTreeMap<u32, (u64, RelayResponse)>>,
}

/// The sender of a message that is on its way.
struct Waiter {
    queue_id: Id,
    /// When the message is refused, if its queue is neither reached nor removed.
    deadline: Instant,
    /// Dropping it refuses the message.
    reply: oneshot::Sender<Outcome>,
}

type Waiting = (RelayedMessage, Waiter);

impl Relay {
    pub(in crate::hub) fn new(cluster: &Arc<Cluster>, live: &Arc<LiveEntries>, log: &Arc<TopologyLog>) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            live: Arc::clone(live),
            log: Arc::clone(log),
            senders: Mutex::default(),
            answered: Mutex::default(),
        }
    }

    pub(super) fn relay(self: &Arc<Self>, queue: &Declared, message: &Message) -> oneshot::Receiver<Outcome> {
        let Message { exchange, key, properties, body, delay_ms, deaths, barred_keys } = message.clone();
        let to = queue.broker();
        let is_barred = barred_keys.is_some_and(|keys| !keys.is_empty());
        let deaths = if is_barred { deaths | BARRED } else { deaths.min(BARRED - 1) };
        // The receiver reads a longer delay from the headers.
        let delay_ms = delay_ms.try_into().unwrap_or(u32::MAX);
        let message =
            RelayedMessage { queue_id: queue.id, exchange, routing_key: key, properties, body, delay_ms, deaths };

        let start = || {
            let (sender, waiting) = mpsc::unbounded_channel();
            spawn(
                TaskKind::Background(&self.cluster.protocol().scope),
                "AMQP relay",
                Arc::clone(self).relay_all(to, waiting),
            );
            sender
        };
        let (reply, outcome) = oneshot::channel();
        if queue.is_for_replies() && !self.cluster.node().is_up(to) {
            // A direct reply is delivered at most once.
            drop(reply.send(count_missed(&self.cluster, queue)));
        } else {
            let waiter = Waiter { queue_id: queue.id, deadline: Instant::now() + PATIENCE, reply };
            drop(self.senders.lock().entry(to).or_insert_with(start).send((message, waiter)));
        }
        outcome
    }

    pub(crate) fn receive(&self, request: RelayRequest) -> RelayResponse {
        let mut answered = self.answered.lock();
        let (last, response) = answered.entry(request.broker_id).or_default();
        if std::mem::replace(last, request.request_id) != request.request_id {
            response.refused.clear();
            for (place, message) in (0..).zip(request.messages) {
                let RelayedMessage { queue_id, exchange, routing_key: key, properties, body, delay_ms, deaths } =
                    message;
                let is_valid = Properties::are_valid(&properties);
                let mut message = Message {
                    exchange,
                    key,
                    properties,
                    body,
                    delay_ms: delay_ms.into(),
                    deaths: deaths & !BARRED,
                    barred_keys: None,
                };
                if deaths & BARRED != 0 {
                    message.barred_keys = Some(BarredKeys::of(message.keys_beyond("")));
                }
                if delay_ms == u32::MAX {
                    message.delay_ms = message.wanted_delay_ms();
                }
                if !(is_valid && self.live.push(queue_id, &message)) {
                    response.refused.push(place);
                }
            }
        }
        response.clone()
    }

    async fn relay_all(self: Arc<Self>, to: BrokerId, mut waiting: mpsc::UnboundedReceiver<Waiting>) {
        while let mut next @ Some(_) = waiting.recv().await {
            let mut request =
                RelayRequest { broker_id: self.cluster.me().get(), request_id: new_id(), ..Default::default() };
            let mut replies = Vec::new();
            let mut bytes = 0;
            while let Some((message, reply)) = next {
                bytes += prost::Message::encoded_len(&message) + OVERHEAD_BYTES;
                request.messages.push(message);
                replies.push(reply);
                next = (bytes < REQUEST_BYTES).then(|| waiting.try_recv().ok()).flatten();
            }
            self.relay_request(to, &request, replies).await;
        }
    }

    async fn relay_request(&self, to: BrokerId, request: &RelayRequest, waiters: Vec<Waiter>) {
        let mut waiters: Vec<(u32, Waiter)> = (0..).zip(waiters).collect();
        loop {
            if let Some(response) = self.cluster.call_relay(to, request, CALL_TIMEOUT).await {
                for (_, waiter) in waiters.into_iter().filter(|(place, _)| !response.refused.contains(place)) {
                    drop(waiter.reply.send(Outcome::Done));
                }
                return;
            }
            let is_lost =
                |it: &Waiter| !self.cluster.node().is_up(to) && self.log.topology().get(it.queue_id).is_none();
            for (_, waiter) in waiters.extract_if(.., |(_, waiter)| is_lost(waiter)) {
                self.cluster.count_removed(Removal::AmqpQueueDeleted, 1);
                drop(waiter.reply.send(Outcome::Done));
            }
            waiters.retain(|(_, waiter)| Instant::now() < waiter.deadline);
            if waiters.is_empty() {
                return;
            }
            sleep(RETRY).await;
        }
    }
}
