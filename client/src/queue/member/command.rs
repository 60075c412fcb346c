//! The commands of jobs and of the consumer, and the replies of the member's task.

use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_proto::api::v1::settlement::Outcome;
use tokio::sync::oneshot;

use crate::queue::error::SettleError;
use crate::queue::job::context::DeliveryId;

type Sender = oneshot::Sender<Result<(), SettleError>>;

#[derive(Debug)]
pub(crate) enum Command {
    Settle(Settlement),
    SettleAll(Vec<Settlement>),
    /// Withdraws all credit.
    Stop,
    /// Leaves the queue once all outcomes are answered. The sender is dropped after that.
    Close(oneshot::Sender<()>),
}

/// The outcome or the renewal of one delivery.
#[derive(Debug)]
pub(crate) struct Settlement {
    pub(crate) id: DeliveryId,
    pub(crate) outcome: Outcome,
    pub(crate) reply: Reply,
}

/// Receives the answer to a settlement. If it is dropped instead, the caller gets [`SettleError::Closed`].
#[derive(Debug)]
pub(crate) enum Reply {
    None,
    One(Sender),
    Batch(Arc<Mutex<BatchReply>>),
}

/// Combines the answers for the jobs of a batch, which may come from several brokers.
#[derive(Debug)]
pub(crate) struct BatchReply {
    unanswered: usize,
    first_error: Option<SettleError>,
    /// `None` after the last answer.
    sender: Option<Sender>,
}

impl BatchReply {
    pub(crate) fn new(jobs: usize, sender: Sender) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { unanswered: jobs, first_error: None, sender: Some(sender) }))
    }
}

impl Reply {
    /// Passes an answer to the caller, unless it has stopped waiting.
    pub(super) fn send(self, result: Result<(), SettleError>) {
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
