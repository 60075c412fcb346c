//! Commands from a queue consumer and its jobs to the background task, and the task's replies.

use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::settlement::Outcome;
use tokio::sync::oneshot;

use super::context::DeliveryId;
use crate::queue::error::SettleError;

type Sender = oneshot::Sender<Result<(), SettleError>>;

#[derive(Debug)]
pub(crate) enum Command {
    Settle(Settlement),
    SettleAll(Vec<Settlement>),
    /// Asks for further records for a proxy member.
    Request(usize),
    /// Says that a proxy member has passed these records on.
    Forwarded(Vec<DeliveryId>),
    /// Cancels the requests of a proxy member, and answers once the brokers have given back their credit.
    Withdraw(oneshot::Sender<()>),
    /// Stops new deliveries by taking back the flow control credit from all brokers.
    Stop,
    /// Leaves the queue once the brokers have answered all settlements.
    Close,
}

/// A request to settle one delivered record, or to renew its lock.
#[derive(Debug)]
pub(crate) struct Settlement {
    pub(crate) id: DeliveryId,
    pub(crate) outcome: Outcome,
    pub(crate) reply: Reply,
    /// The transaction that an accept belongs to.
    pub(crate) transaction: Option<Arc<v1::TransactionRef>>,
}

/// Where to send the broker's answer to a settlement. If this is dropped without an answer, the waiting caller gets
/// [`SettleError::Closed`].
#[derive(Debug)]
pub(crate) enum Reply {
    None,
    One(Sender),
    Batch(Arc<Mutex<BatchReply>>),
}

/// Combines the answers for all jobs of a batch into one result. The answers may come from several brokers.
#[derive(Debug)]
pub(crate) struct BatchReply {
    unanswered: usize,
    first_error: Option<SettleError>,
    /// Sends the combined result to the caller; `None` once the result is sent.
    sender: Option<Sender>,
}

impl Settlement {
    pub(crate) const fn new(id: DeliveryId, outcome: Outcome, reply: Reply) -> Self {
        Self { id, outcome, reply, transaction: None }
    }

    /// Checks whether this reports work that is repeated if it is not stored, unlike a renewal or a release.
    pub(crate) const fn is_verdict(&self) -> bool {
        !matches!(self.outcome, Outcome::Renew(_) | Outcome::Release(_))
    }
}

impl BatchReply {
    pub(crate) fn new(jobs: usize, sender: Sender) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { unanswered: jobs, first_error: None, sender: Some(sender) }))
    }
}

impl Reply {
    /// Passes an answer to the caller, unless it has stopped waiting.
    pub(crate) fn send(self, result: Result<(), SettleError>) {
        match self {
            Self::None => {}
            Self::One(sender) => drop(sender.send(result)),
            Self::Batch(batch) => {
                let mut batch = batch.lock();
                batch.unanswered -= 1;
                if let Err(error) = result {
                    batch.first_error.get_or_insert(error);
                }
                if batch.unanswered == 0
                    && let Some(sender) = batch.sender.take()
                {
                    drop(sender.send(batch.first_error.take().map_or(Ok(()), Err)));
                }
            }
        }
    }
}
