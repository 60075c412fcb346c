//! Routes a message, and sends one copy to each of its queues.

pub(crate) mod relay;
pub(crate) mod transactions;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use tidelog_broker::access::permission::WriteTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::removal::Removal;
use tidelog_client::Delivery;
use tidelog_raft::ClusterClock;
use tokio::sync::oneshot;

use super::Hub;
use super::permitted::MayClaim;
use crate::message::Message;
use crate::message::record::{Headers, Terms};
use crate::metrics::Counted;
use crate::topology::entry::{Declared, Entry, Id, Kind, id_of_key, key_of};
use crate::topology::names::REPLY_TO;
use crate::wire::fault::{Result, fault};

/// The queues of a message.
pub(crate) type Targets = Vec<Arc<Declared>>;

/// A queue that a message may go to.
pub(crate) struct Destination {
    pub(crate) queue: Arc<Declared>,
    /// For the queue, or for the exchange of the message. `None` only for a direct reply.
    permit: Option<Arc<Permit<WriteTopic>>>,
}

impl Destination {
    pub(crate) const fn new(queue: Arc<Declared>, permit: Arc<Permit<WriteTopic>>) -> Self {
        Self { queue, permit: Some(permit) }
    }

    /// Returns a queue for direct replies, which needs no permit; `None` for any other.
    pub(crate) fn of_reply(queue: &Arc<Declared>) -> Option<Self> {
        queue.is_for_replies().then(|| Self { queue: Arc::clone(queue), permit: None })
    }

    /// Returns the permit to write to the queue's topic; `None` if the queue is in memory.
    pub(super) fn permit_to_store(&self) -> Option<&Permit<WriteTopic>> {
        self.permit.as_deref().filter(|_| !self.queue.exclusive)
    }
}

/// What has become of a copy, from best to worst.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    /// The queue has it, or was deleted.
    #[default]
    Done,
    /// The queue is full, closing, or exclusive on a broker that only this one cannot reach.
    Refused,
    /// The copy may or may not be stored.
    Failed(String),
}

/// A copy on its way to a queue.
pub(crate) enum Sending {
    Ended(Outcome),
    Stored { delivery: Delivery, queue: Arc<Declared>, _counted: Option<[Counted; 2]> },
    Relayed(oneshot::Receiver<Outcome>),
}

impl Hub {
    /// Returns the queues of a message, and removes its header `BCC`.
    pub(crate) async fn route(
        &self,
        virtual_host: &str,
        message: &mut Message,
        may_claim: MayClaim<'_>,
    ) -> Result<Targets> {
        let targets = match self.known_route(virtual_host, message) {
            Some(targets) if !targets.is_empty() && targets.iter().all(|queue| self.is_open(queue)) => targets,
            _ => Box::pin(self.find_route(virtual_host, message, may_claim)).await?,
        };
        message.set_header("BCC", None);
        self.metrics.unroutable.inc_by(targets.is_empty().into());
        Ok(targets)
    }

    pub(crate) fn send(self: &Arc<Self>, to: &Destination, message: &Message) -> Sending {
        let queue = &to.queue;
        if queue.exclusive && queue.broker() != self.me() {
            return Sending::Relayed(self.relay(queue, message));
        }
        let Some(permit) = to.permit_to_store() else {
            return Sending::Ended(if self.push(queue.id, message) { Outcome::Done } else { Outcome::Refused });
        };
        if !self.is_open(queue) && self.is_deleted(queue) {
            return Sending::Ended(self.missed(queue));
        }
        let _counted = queue.storage.get().map(|storage| storage.reserve(&message.body));
        let headers = record_headers(queue, message, self.node().clock());
        let headers = headers.borrowed();
        let failure = match self.producer.send_routed(permit, queue.topic(), &message.record(&headers, self.now_ms())) {
            Some(Ok(delivery)) => return Sending::Stored { delivery, queue: Arc::clone(queue), _counted },
            Some(Err(error)) => error.to_string(),
            None if self.is_deleted(queue) => return Sending::Ended(self.missed(queue)),
            None => "its topic was replaced, or too many messages wait".to_owned(),
        };
        Sending::Ended(Outcome::Failed(format!("{queue} has not stored a message: {failure}")))
    }

    /// Returns the name under which any broker reaches a queue for direct replies.
    pub(crate) fn reply_address(&self, id: Id) -> String {
        format!("{REPLY_TO}.{}.{}", self.me(), key_of(id))
    }

    /// Adds a message to an exclusive queue of this broker. Returns `false` if that refuses it.
    pub(super) fn push(&self, id: Id, message: &Message) -> bool {
        let queue = self.exclusive(id);
        self.count(Removal::AmqpQueueDeleted, queue.is_none().into());
        queue.is_none_or(|queue| queue.push(message))
    }

    /// Checks whether a stored queue has ended or has lost its topic, even if another has its name by now.
    pub(crate) fn is_deleted(&self, queue: &Declared) -> bool {
        queue.has_ended() || self.has_lost_topic(queue)
    }

    pub(super) fn has_lost_topic(&self, queue: &Declared) -> bool {
        queue.storage.get().is_some_and(|it| self.metadata.borrow().topic(it.topic_id).is_none())
    }

    /// Counts a copy whose queue was deleted after the routing, and returns its outcome.
    pub(super) fn missed(&self, queue: &Declared) -> Outcome {
        let outcome = stored_in(queue);
        self.count(Removal::AmqpQueueDeleted, (outcome == Outcome::Done).into());
        outcome
    }

    fn known_route(&self, virtual_host: &str, message: &mut Message) -> Option<Targets> {
        let topology = self.topology.read();
        if !message.exchange.is_empty() {
            self.is_caught_up().then_some(())?;
            let exchange = topology.named(Kind::Exchange, virtual_host, &message.exchange)?;
            let mut targets = topology.route(exchange, message);
            targets.retain(|queue| queue.options().expires_ms.is_none() || !topology.is_dormant(queue));
            return Some(targets);
        }
        let [key] = message.keys()[..] else { return None };
        let queue = topology.named(Kind::Queue, virtual_host, str::from_utf8(key).ok()?)?;
        (queue.options().expires_ms.is_none() || !topology.is_dormant(queue)).then(|| vec![Arc::clone(queue)])
    }

    /// Returns the queue that a key of the default exchange names, if it takes messages.
    async fn find_target(&self, wanted: &Entry, may_claim: MayClaim<'_>) -> Result<Option<Arc<Declared>>> {
        let is_dormant = |queue: &Arc<Declared>| self.topology.read().is_dormant(queue);
        if self.known(wanted).as_ref().is_some_and(is_dormant) {
            self.catch_up().await?;
        }
        let found = self.find_queue(wanted, may_claim).await?;
        if found.is_none()
            && let Some(holder) = self.holder(Kind::Queue, wanted.native().as_str())
            && !holder.is_named_like(wanted)
            && let Some(messages) = self.strays.count()
        {
            tracing::warn!(%wanted, %holder, messages, "an unroutable key names a queue of another virtual host");
        }
        Ok(found.filter(|queue| !is_dormant(queue)))
    }

    async fn find_route(&self, virtual_host: &str, message: &mut Message, may_claim: MayClaim<'_>) -> Result<Targets> {
        let named =
            |kind: Kind, name: &str| Entry { virtual_host: virtual_host.into(), name: name.into(), ..kind.entry() };
        let mut targets = Targets::new();
        if message.exchange.is_empty() {
            for key in message.keys() {
                let Ok(name) = str::from_utf8(key) else { continue };
                let queue = match reply_queue(name) {
                    None => self.find_target(&named(Kind::Queue, name), may_claim).await?,
                    found => found,
                };
                targets.extend(queue.filter(|queue| targets.iter().all(|other| other.id != queue.id)));
            }
            return Ok(targets);
        }
        self.catch_up().await?;
        let wanted = named(Kind::Exchange, &message.exchange);
        let exchange = self.find_exchange(&wanted).await?.ok_or_else(|| fault!(NotFound, "no {wanted}"))?;
        let routed = self.topology.read().route(&exchange, message);
        for queue in routed {
            targets.extend(self.open(&queue).await?.then_some(queue));
        }
        targets.retain(|queue| !self.topology.read().is_dormant(queue));
        Ok(targets)
    }
}

impl Sending {
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Outcome> {
        Poll::Ready(match self {
            Self::Ended(outcome) => outcome.clone(),
            Self::Relayed(answer) => ready!(answer.poll_unpin(context)).unwrap_or(Outcome::Refused),
            Self::Stored { delivery, queue, .. } => match ready!(delivery.poll_unpin(context)) {
                Ok(_) => stored_in(queue),
                Err(error) => Outcome::Failed(format!("{queue} may not have stored a message: {error}")),
            },
        })
    }

    /// Stops waiting if the queue is deleted. The producer would wait until its timeout.
    pub(crate) fn end_if_deleted(&mut self, hub: &Hub) {
        if let Self::Stored { queue, .. } = self
            && hub.is_deleted(queue)
        {
            *self = Self::Ended(hub.missed(queue));
        }
    }
}

/// Returns the queue of a [reply address](Hub::reply_address). It has no entry, and its random ID is the permission.
pub(crate) fn reply_queue(name: &str) -> Option<Arc<Declared>> {
    let (broker, id) = name.strip_prefix(REPLY_TO)?.strip_prefix('.')?.split_once('.')?;
    let entry =
        Entry { name: REPLY_TO.into(), exclusive: true, broker_id: broker.parse().ok()?, ..Kind::Queue.entry() };
    Some(Arc::new(Declared::new(id_of_key(id.as_bytes())?, entry)))
}

pub(super) fn record_headers<'a>(queue: &'a Declared, message: &'a Message, clock: &ClusterClock) -> Headers<'a> {
    let now_ms = clock.now_ms();
    let only_for = (*queue.topic() != queue.native).then(|| queue.native.as_str());
    let ttl_ms = queue.options().ttl_ms;
    let priority_max = queue.own_options.priority_max;
    let has_two_priorities = queue.creates_topic && queue.own_options.has_two_priorities();
    let needs_seal = message.barred_keys.is_some() && message.keys_beyond(&queue.name).next().is_some();
    let seal_id = needs_seal.then_some(queue.id);
    message.record_headers(&Terms { seal_id, ttl_ms, priority_max, has_two_priorities, only_for, now_ms })
}

/// Checks whether a deletion with `if-empty` has begun, which may not count a message that is stored now.
pub(super) fn is_closing(queue: &Declared) -> bool {
    queue.is_closing.load(Ordering::Relaxed)
}

fn stored_in(queue: &Declared) -> Outcome {
    if is_closing(queue) { Outcome::Refused } else { Outcome::Done }
}
