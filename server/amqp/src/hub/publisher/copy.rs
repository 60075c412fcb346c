//! One copy of a message: its queue, its record, and what has become of it.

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

use crate::hub::cluster::Cluster;
use crate::message::Message;
use crate::message::record::{Headers, Terms};
use crate::metrics::Counted;
use crate::topology::entry::Declared;

/// A queue that a message may go to.
pub(crate) struct Destination {
    pub(crate) queue: Arc<Declared>,
    /// For the queue, or for the exchange of the message. `None` only for a direct reply.
    permit: Option<Arc<Permit<WriteTopic>>>,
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

/// Counts a copy whose queue was deleted after the routing, and returns its outcome.
pub(super) fn count_missed(cluster: &Cluster, queue: &Declared) -> Outcome {
    let outcome = stored_in(queue);
    cluster.count_removed(Removal::AmqpQueueDeleted, (outcome == Outcome::Done).into());
    outcome
}
