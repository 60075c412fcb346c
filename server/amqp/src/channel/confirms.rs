//! Waits for the copies of published messages, and confirms the messages in order.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Sleep, sleep};

use super::PUBLISH;
use super::stall::Stall;
use crate::errors::unavailable;
use crate::hub::Hub;
use crate::hub::publisher::copy::{Outcome, Sending};
use crate::session::Session;
use crate::session::meter::Charge;
use crate::wire::fault::{Fault, Result};
use crate::wire::method::Method;

/// How often a channel checks that the queues of its copies in flight still exist, and can store them.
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

    /// Sends the confirms that are due. Ready once no copy is in flight.
    pub(super) fn poll(
        &mut self,
        hub: &Hub,
        session: &Arc<Session>,
        channel: u16,
        context: &mut Context<'_>,
    ) -> Poll<Result<()>> {
        if self.check.take_if(|check| check.poll_unpin(context).is_ready()).is_some() {
            if let Some(Step::Copy(oldest)) = self.steps.front() {
                self.stall.check(hub, session, oldest, self.last_tag.is_some());
            }
            for step in &mut self.steps {
                let Step::Copy(copy) = step else { continue };
                hub.publisher.end_if_deleted(copy);
            }
        }

        let send = |method: Option<Method>| method.iter().for_each(|it| session.outbox.send(channel, it, None));
        let mut ack = None;
        while let Some(step) = self.steps.front_mut() {
            match step {
                Step::Copy(copy) => {
                    let Poll::Ready(outcome) = copy.poll(context) else { break };
                    self.outcome = outcome.max(std::mem::take(&mut self.outcome));
                }
                Step::End { tag, .. } => {
                    hub.metrics.refused.inc_by((self.outcome != Outcome::Done).into());
                    match (*tag, std::mem::take(&mut self.outcome)) {
                        (Some(tag), Outcome::Done) => ack = Some(Method::Ack { tag, multiple: ack.is_some() }),
                        (Some(tag), outcome) => {
                            hub.publisher.log_failure(&outcome);
                            send(ack.take());
                            send(Some(Method::Nack { tag, multiple: false, requeue: false }));
                        }
                        (None, Outcome::Failed(why)) => Err(Fault { method: PUBLISH, ..unavailable(why) })?,
                        (None, outcome) => self.has_refused |= outcome == Outcome::Refused,
                    }
                }
            }
            self.steps.pop_front();
        }
        send(ack);

        if self.steps.is_empty() {
            self.stall = Stall::default();
            self.steps.shrink_to(1024);
            return Poll::Ready(Ok(()));
        }
        if self.check.is_none() {
            let _ = self.check.insert(Box::pin(sleep(CHECK_INTERVAL))).poll_unpin(context);
        }
        Poll::Pending
    }
}
