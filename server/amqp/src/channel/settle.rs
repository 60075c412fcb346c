//! `basic.ack`, `basic.nack`, `basic.reject` and `basic.recover`.

use std::future::poll_fn;
use std::task::Poll;

use tokio::time::timeout;

use super::Channel;
use super::source::Unacked;
use crate::errors::PATIENCE;
use crate::wire::fault::{Result, ensure};
use crate::wire::method::Method;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Ack,
    Requeue,
    Reject,
    /// The client has not seen the message.
    Unsent,
}

impl Verdict {
    pub(super) const ALL: [Self; 4] = [Self::Ack, Self::Requeue, Self::Reject, Self::Unsent];

    /// Returns the tag that a method settles, whether it also means the earlier ones, and the verdict.
    pub(super) fn of(method: &Method) -> Option<(u64, bool, Self)> {
        let refusal = |requeue| if requeue { Self::Requeue } else { Self::Reject };
        match *method {
            Method::Ack { tag, multiple } => Some((tag, multiple, Self::Ack)),
            Method::Nack { tag, multiple, requeue } => Some((tag, multiple, refusal(requeue))),
            Method::Reject { tag, requeue } => Some((tag, false, refusal(requeue))),
            _ => None,
        }
    }
}

impl Channel {
    pub(super) fn settle(&mut self, tag: u64, is_multiple: bool, verdict: Verdict) -> Result<()> {
        let means_all = is_multiple && tag == 0;
        ensure!(means_all || self.unacked.contains_key(&tag), PreconditionFailed, "unknown delivery tag {tag}");
        loop {
            let first = self.unacked.keys().next().filter(|first| means_all || is_multiple && **first < tag);
            let Some((tag, unacked)) = self.unacked.remove_entry(&first.map_or(tag, |first| *first)) else {
                return Ok(());
            };
            match &mut self.transaction {
                Some(transaction) => transaction.settlements.push((tag, unacked, verdict)),
                None => self.apply(unacked, verdict),
            }
        }
    }

    pub(super) fn requeue_all(&mut self) {
        while let Some((_, unacked)) = self.unacked.pop_first() {
            self.apply(unacked, Verdict::Requeue);
        }
    }

    pub(super) fn apply(&mut self, Unacked { source, lock, .. }: Unacked, verdict: Verdict) {
        if let Some(source) = self.sources.get_mut(&source) {
            source.unacked -= 1;
            source.settle(lock, verdict);
        }
    }

    /// Waits until the queues have stored all verdicts.
    pub(super) async fn settled(&mut self) -> Result<()> {
        let all = poll_fn(|context| {
            let waiting = self.sources.values_mut().map(|it| it.poll_settled(context)).filter(Poll::is_pending).count();
            if waiting == 0 { Poll::Ready(()) } else { Poll::Pending }
        });
        Ok(timeout(PATIENCE, all).await?)
    }
}
