//! Asks the application where each assigned partition starts.

use std::error::Error;
use std::fmt;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use tidelog_proto::error_code::ErrorCode;
use tokio::task::JoinSet;

use super::fetch::partition::Slot;
use super::shared::ConsumerShared;
use crate::error::with_causes;
use crate::{AssignedPartition, BrokerError, Position};

/// How many calls run at a time. A member with thousands of partitions must not flood the application's database.
const CALLS_MAX: usize = 16;

/// The start of a partition, if the application knows one.
type Answer = Result<Option<Position>, Box<dyn Error + Send + Sync>>;

/// The function of [`ConsumerBuilder::start_with`](crate::ConsumerBuilder::start_with).
#[derive(Clone)]
pub(super) struct StartHook(Arc<dyn Fn(AssignedPartition) -> BoxFuture<'static, Answer> + Send + Sync>);

/// The calls of a consumer's hook. They are tasks, so that they continue while the application processes the records of
/// other partitions: a suspended call might hold a lock or a connection that those need.
#[derive(Debug)]
pub(super) struct StartCalls {
    hook: StartHook,
    running: JoinSet<Answered>,
}

#[derive(Debug)]
struct Answered {
    slot: Slot,
    /// The generation of the partition at the call. After a seek or a new assignment, the answer is stale.
    generation: u32,
    answer: Answer,
}

impl StartHook {
    pub(super) fn new<F, E>(hook: impl Fn(AssignedPartition) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Option<Position>, E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
    {
        Self(Arc::new(move |partition| hook(partition).map_err(Into::into).boxed()))
    }
}

impl fmt::Debug for StartHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StartHook").finish_non_exhaustive()
    }
}

impl StartCalls {
    pub(super) fn new(hook: StartHook) -> Self {
        Self { hook, running: JoinSet::new() }
    }

    /// Passes the answers to the fetcher, and starts the calls that are due.
    pub(super) fn advance(&mut self, shared: &ConsumerShared, context: &mut Context<'_>) {
        // The waker is registered first, so that the assignment of a partition cannot fall between the check and the wait.
        shared.state.lock().reader = Some(context.waker().clone());
        loop {
            while self.running.len() < CALLS_MAX && self.start_next(shared) {}
            let Poll::Ready(Some(ended)) = self.running.poll_join_next(context) else { return };
            match ended.map_err(tokio::task::JoinError::try_into_panic) {
                Ok(Answered { slot, generation, answer }) => {
                    let answer = answer.map(|start| start.map(Into::into)).map_err(|error| hook_failed(&*error));
                    shared.state.lock().fetcher.take_start(slot, generation, answer);
                    shared.wake.notify_one();
                    shared.member_wake.notify_one();
                }
                Err(Ok(panic)) => resume_unwind(panic),
                // The runtime is shutting down.
                Err(Err(_)) => return,
            }
        }
    }

    /// Calls the hook for one partition. Returns false if no call is due.
    fn start_next(&mut self, shared: &ConsumerShared) -> bool {
        let mut state = shared.state.lock();
        let Some(slot) = state.fetcher.next_to_ask() else { return false };
        let generation = state.fetcher.assignment(slot).generation;
        let partition = state.fetcher.assignment(slot).named();
        drop(state);
        let call = (self.hook.0)(partition);
        self.running.spawn(async move { Answered { slot, generation, answer: call.await } });
        true
    }
}

/// Converts an error of the application's hook to the error that stops the partition.
fn hook_failed(error: &dyn Error) -> BrokerError {
    BrokerError::of_code(ErrorCode::InvalidRequest, format!("start_with has failed: {}", with_causes(error)))
}
