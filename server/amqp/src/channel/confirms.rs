//! Waits for the copies of published messages, and confirms the messages in order.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Sleep, sleep};

use super::stall::Stall;
use super::{Channel, PUBLISH};
use crate::errors::unavailable;
use crate::hub::publisher::copy::{Outcome, Sending};
use crate::session::meter::Charge;
use crate::wire::fault::{Fault, Result};
use crate::wire::method::Method;

/// How often a channel with copies in flight looks whether their queues still exist, and can store them.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct Confirms {
    /// The tag of the last publish; `None` until `confirm.select`.
    pub(super) last_tag: Option<u64>,
    /// Whether a message without a tag was refused. A transaction reads and clears it.
    pub(super) has_refused: bool,
    steps: VecDeque<Step>,
    /// The worst outcome among the copies of the first message.
    outcome: Outcome,
    stall: Stall,
    check: Option<Pin<Box<Sleep>>>,
}

enum Step {
    Copy(Sending),
    /// The end of a message, with its tag.
    End {
        tag: Option<u64>,
        _charge: Charge,
    },
}

impl Confirms {
    pub(super) fn add_copy(&mut self, copy: Sending) {
        self.steps.push_back(Step::Copy(copy));
    }

    pub(super) fn end_message(&mut self, charge: Charge) {
        self.last_tag = self.last_tag.map(|tag| tag + 1);
        self.steps.push_back(Step::End { tag: self.last_tag, _charge: charge });
    }
}

impl Channel {
    /// Sends the confirms that are due. Ready once no copy is in flight.
    pub(super) fn poll_confirms(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        let Self { confirms, hub, session, number, .. } = self;
        if confirms.check.take_if(|check| check.poll_unpin(context).is_ready()).is_some() {
            if let Some(Step::Copy(oldest)) = confirms.steps.front() {
                confirms.stall.check(hub, session, oldest, confirms.last_tag.is_some());
            }
            for step in &mut confirms.steps {
                let Step::Copy(copy) = step else { continue };
                hub.publisher.end_if_deleted(copy);
            }
        }
        let send = |method: Option<Method>| method.iter().for_each(|it| session.outbox.send(*number, it, None));
        let mut ack = None;
        while let Some(step) = confirms.steps.front_mut() {
            match step {
                Step::Copy(copy) => {
                    let Poll::Ready(outcome) = copy.poll(context) else { break };
                    confirms.outcome = outcome.max(std::mem::take(&mut confirms.outcome));
                }
                Step::End { tag, .. } => {
                    hub.metrics.refused.inc_by((confirms.outcome != Outcome::Done).into());
                    match (*tag, std::mem::take(&mut confirms.outcome)) {
                        (Some(tag), Outcome::Done) => ack = Some(Method::Ack { tag, multiple: ack.is_some() }),
                        (Some(tag), outcome) => {
                            hub.publisher.log_failure(&outcome);
                            send(ack.take());
                            send(Some(Method::Nack { tag, multiple: false, requeue: false }));
                        }
                        (None, Outcome::Failed(why)) => Err(Fault { method: PUBLISH, ..unavailable(why) })?,
                        (None, outcome) => confirms.has_refused |= outcome == Outcome::Refused,
                    }
                }
            }
            confirms.steps.pop_front();
        }
        send(ack);
        if confirms.steps.is_empty() {
            confirms.stall = Stall::default();
            confirms.steps.shrink_to(1024);
            return Poll::Ready(Ok(()));
        }
        if confirms.check.is_none() {
            let _ = confirms.check.insert(Box::pin(sleep(CHECK_INTERVAL))).poll_unpin(context);
        }
        Poll::Pending
    }
}
