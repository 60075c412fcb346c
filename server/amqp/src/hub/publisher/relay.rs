//! Takes messages to the exclusive queues of other brokers, once and in order. They are never stored.
//!
//! While such a broker is offline, its messages wait until it is back, or the sweep has removed its queues. A nack would
//! make the publisher repeat a message that its other queues have.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_broker::removal::Removal;
use tidelog_proto::api::peer::amqp_server::Amqp;
use tidelog_proto::api::peer::{RelayRequest, RelayResponse, RelayedMessage, amqp_client};
use tidelog_proto::ids::BrokerId;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Response, Status};

use crate::errors::PATIENCE;
use crate::hub::Hub;
use crate::hub::publisher::Outcome;
use crate::hub::storage::CALL_TIMEOUT;
use crate::message::barred::BarredKeys;
use crate::message::{Message, OVERHEAD_BYTES};
use crate::topology::entry::{Declared, Id, new_id};
use crate::wire::properties::Properties;

/// A request takes no further message at this size, so that it has room for the largest one.
const REQUEST_BYTES: usize = 200 * 1024;

/// Set in the `deaths` of a relayed message that has a barred key. The receiver bars all its keys.
const BARRED: u32 = 1 << 31;

const RETRY: Duration = Duration::from_millis(10);

/// The sender of a message that is on its way.
struct Waiter {
    queue_id: Id,
    /// When the message is refused, if its queue is neither reached nor removed.
    deadline: Instant,
    /// Dropping it refuses the message.
    reply: oneshot::Sender<Outcome>,
}

type Waiting = (RelayedMessage, Waiter);

#[derive(Default)]
pub(in crate::hub) struct Relay {
    /// The task for each broker. Connections limit the messages that wait.
    senders: Mutex<BTreeMap<BrokerId, mpsc::UnboundedSender<Waiting>>>,
    /// The last request of each broker and its answer, in case it is repeated.
    answered: Mutex<BTreeMap<u32, (u64, RelayResponse)>>,
}

/// The gRPC service `tidelog.peer.v1.Amqp`. The hub starts when the cluster first uses AMQP.
#[derive(Clone, Debug, Default)]
pub(crate) struct RelayService(pub(crate) Arc<OnceLock<Weak<Hub>>>);

impl Hub {
    pub(in crate::hub) fn relay(self: &Arc<Self>, queue: &Declared, message: &Message) -> oneshot::Receiver<Outcome> {
        let Message { exchange, key, properties, body, delay_ms, deaths, barred_keys } = message.clone();
        let to = queue.broker();
        let is_barred = barred_keys.is_some_and(|keys| !keys.is_empty()) && self.is_upgraded();
        let deaths = if is_barred { deaths | BARRED } else { deaths.min(BARRED - 1) };
        // The receiver reads a longer delay from the headers.
        let delay_ms = delay_ms.try_into().unwrap_or(u32::MAX);
        let message =
            RelayedMessage { queue_id: queue.id, exchange, routing_key: key, properties, body, delay_ms, deaths };
        let start = || {
            let (sender, waiting) = mpsc::unbounded_channel();
            self.home.spawn(Arc::clone(self).relay_all(to, waiting));
            sender
        };
        let (reply, outcome) = oneshot::channel();
        if queue.is_for_replies() && !self.node().is_up(to) {
            // A direct reply is delivered at most once.
            drop(reply.send(self.missed(queue)));
        } else {
            let waiter = Waiter { queue_id: queue.id, deadline: Instant::now() + PATIENCE, reply };
            drop(self.relay.senders.lock().entry(to).or_insert_with(start).send((message, waiter)));
        }
        outcome
    }

    /// Repeats a request until it is answered, the broker is down, or `patience` has passed.
    pub(in crate::hub) async fn call_relay(
        &self,
        to: BrokerId,
        request: &RelayRequest,
        patience: Duration,
    ) -> Option<RelayResponse> {
        let began = Instant::now();
        while self.node().is_up(to) && began.elapsed() < patience {
            let call = self.client.ask(to, amqp_client::RELAY, request.clone());
            match timeout(patience.min(CALL_TIMEOUT), call).await {
                Ok(Ok(response)) => return Some(response),
                _ => sleep(RETRY).await,
            }
        }
        None
    }

    async fn relay_all(self: Arc<Self>, to: BrokerId, mut waiting: mpsc::UnboundedReceiver<Waiting>) {
        while let mut next @ Some(_) = waiting.recv().await {
            let mut request = RelayRequest { broker_id: self.me().get(), request_id: new_id(), ..Default::default() };
            let (mut replies, mut bytes) = (Vec::new(), 0);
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
            if let Some(response) = self.call_relay(to, request, CALL_TIMEOUT).await {
                for (_, waiter) in waiters.into_iter().filter(|(place, _)| !response.refused.contains(place)) {
                    drop(waiter.reply.send(Outcome::Done));
                }
                return;
            }
            let is_lost = |it: &Waiter| !self.node().is_up(to) && self.topology.read().get(it.queue_id).is_none();
            for (_, waiter) in waiters.extract_if(.., |(_, waiter)| is_lost(waiter)) {
                self.count(Removal::AmqpQueueDeleted, 1);
                drop(waiter.reply.send(Outcome::Done));
            }
            waiters.retain(|(_, waiter)| Instant::now() < waiter.deadline);
            if waiters.is_empty() {
                return;
            }
            sleep(RETRY).await;
        }
    }

    fn receive(&self, request: RelayRequest) -> RelayResponse {
        let mut answered = self.relay.answered.lock();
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
                if !(is_valid && self.push(queue_id, &message)) {
                    response.refused.push(place);
                }
            }
        }
        response.clone()
    }
}

#[tonic::async_trait]
impl Amqp for RelayService {
    async fn relay(&self, request: Request<RelayRequest>) -> Result<Response<RelayResponse>, Status> {
        let request = request.into_inner();
        if request.request_id == 0 {
            return Err(Status::invalid_argument("request_id is missing"));
        }
        // Without a hub, this broker has no connection and no queue. It reads the topology before its first.
        let Some(hub) = self.0.get().and_then(Weak::upgrade) else { return Ok(Response::new(Default::default())) };
        if !request.messages.is_empty() {
            return Ok(Response::new(hub.receive(request)));
        }
        let mut running = hub.home.running.clone();
        tokio::select! {
            read = hub.read_to(request.topology_end) => read.map_err(|fault| Status::unavailable(fault.text))?,
            _ = running.changed() => {}
        }
        Ok(Response::new(RelayResponse::default()))
    }
}
