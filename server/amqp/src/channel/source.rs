//! The state of one consumer, or of `basic.get`, in one queue. It lasts until the client has settled all its messages.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures_util::FutureExt;
use tidelog_client::{ErrorCode, Job, QueueError};
use tidelog_link::{ProxyMember, Settled};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::settlement::Outcome;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, Sleep, sleep};

use crate::errors::unavailable;
use crate::exclusive::{ExclusiveQueue, Item};
use crate::hub::live::Lease;
use crate::message::{Message, death};
use crate::metrics::Counted;
use crate::topology::entry::{Declared, Id};
use crate::wire::fault::Result;
use crate::wire::method::Method;
use crate::wire::table::Value;

/// About this many bytes are in flight to a consumer, so that a consumer that does not read takes little memory.
const WINDOW_BYTES: usize = 1024 * 1024;

/// The bytes in flight to all consumers of a connection together. Each consumer may still ask for one message.
const WINDOWS_BYTES: usize = 4 * WINDOW_BYTES;

/// How long messages wait for a channel whose other consumers have used up its prefetch.
const PARKED_FOR: Duration = Duration::from_secs(1);

/// The assumed size of a message until one has arrived.
const FIRST_BYTES: usize = 64 * 1024;

pub(super) struct Source {
    pub(super) queue: Arc<Declared>,
    pub(super) role: Role,
    /// The messages that the client has and has not settled.
    pub(super) unacked: usize,
    feed: Feed,
    /// The messages that were asked for and not taken yet.
    requested: usize,
    /// The estimated size of the next message. It rises at once with a large message, and falls slowly.
    message_bytes: usize,
    /// The settled messages by their verdict, until they are passed on to the queue together.
    decided: [Vec<Lock>; Verdict::ALL.len()],
    /// The verdicts that are not stored yet, each with the number of messages that it requeues.
    settling: VecDeque<(Settled, usize)>,
    /// Fires when the messages that the client has no room for must return to the queue.
    parked: Option<Pin<Box<Sleep>>>,
}

pub(super) enum Role {
    Consumer(Consumer),
    Get,
    /// Receives nothing more.
    Cancelled,
}

pub(super) struct Consumer {
    pub(super) tag: String,
    pub(super) no_ack: bool,
    /// 0: unlimited.
    pub(super) prefetch: u16,
    /// Whether another consumer may have a lower priority.
    pub(super) is_preferred: bool,
    /// `None` for an exclusive queue.
    pub(super) lease: Option<Lease>,
    /// False while another is the single active consumer.
    pub(super) is_active: bool,
    pub(super) is_exclusive: bool,
    /// `None` if the consumer stays when its messages time out.
    pub(super) timeout: Option<AckTimeout>,
    pub(super) _counted: [Counted; 2],
}

/// How long a consumer may leave a message unacknowledged.
pub(super) struct AckTimeout {
    pub(super) limit: Duration,
    /// No message times out before this.
    pub(super) check: Pin<Box<Sleep>>,
}

pub(super) enum Feed {
    Stored(ProxyMember),
    /// With the subscription of a consumer.
    Exclusive(Arc<ExclusiveQueue>, Option<(Id, mpsc::UnboundedReceiver<Item>)>),
    /// The queue is deleted.
    Ended,
}

/// The right to settle a message.
pub(super) enum Lock {
    Stored(Job),
    Exclusive(Box<Item>),
}

pub(super) struct Unacked {
    pub(super) source: u64,
    /// When the client got the message.
    pub(super) since: Instant,
    pub(super) lock: Lock,
}

pub(super) struct Delivery {
    pub(super) message: Message,
    pub(super) is_redelivered: bool,
    pub(super) lock: Lock,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Ack,
    Requeue,
    Reject,
    /// The client has not seen the message.
    Unsent,
}

impl Source {
    pub(super) fn new(queue: Arc<Declared>, feed: Feed, role: Role) -> Self {
        Self {
            queue,
            role,
            unacked: 0,
            feed,
            requested: 0,
            message_bytes: FIRST_BYTES,
            decided: Default::default(),
            settling: VecDeque::new(),
            parked: None,
        }
    }

    pub(super) const fn consumer(&self) -> Option<&Consumer> {
        if let Role::Consumer(consumer) = &self.role { Some(consumer) } else { None }
    }

    pub(super) const fn has_ended(&self) -> bool {
        matches!(self.feed, Feed::Ended)
    }

    pub(super) fn end(&mut self) {
        self.feed = Feed::Ended;
        self.settling.clear();
    }

    /// Asks for messages, so that at most `free` are on their way. `consumers` share the connection.
    pub(super) fn request(&mut self, free: usize, consumers: usize) {
        let bytes = WINDOW_BYTES.min(WINDOWS_BYTES / consumers.max(1));
        // A requeued message must be back in its place before the next one is chosen.
        let requeuing: usize = self.settling.iter().map(|(_, count)| count).sum();

        // A queue that drops waiting messages, or prefers this consumer, is asked for all that the client can take.
        // Otherwise it would drop a message, or send it elsewhere, although this consumer has room.
        let options = self.queue.options();
        let is_urgent = self.queue.exclusive
            || options.limits_length()
            || self.consumer().is_some_and(|it| it.is_preferred)
            || options.ttl_ms.is_some_and(|ms| ms < 1000);
        let window = if is_urgent { free } else { (bytes / self.message_bytes).max(1) };
        let window = window.min(free.saturating_sub(requeuing));
        if self.requested >= window || self.requested * 2 > window && !is_urgent {
            return;
        }

        let count = window - std::mem::replace(&mut self.requested, window);
        match &self.feed {
            Feed::Stored(member) => member.request(count),
            Feed::Exclusive(queue, subscription) => subscription.iter().for_each(|(id, _)| queue.request(*id, count)),
            Feed::Ended => {}
        }
    }

    /// Returns the next message; `None` if the queue is deleted, or is exclusive and has none for `basic.get`.
    pub(super) fn poll_next(&mut self, frame_max: usize, context: &mut Context<'_>) -> Poll<Result<Option<Delivery>>> {
        let next = match &mut self.feed {
            Feed::Ended => None,
            Feed::Exclusive(queue, None) => queue.take().map(Delivery::from),
            Feed::Exclusive(_, Some((_, items))) => ready!(items.poll_recv(context)).map(Delivery::from),
            Feed::Stored(member) => loop {
                match ready!(member.poll_next(context)) {
                    Ok((job, _)) if job.interruption().is_some() => {
                        member.request(self.requested.min(1));
                    }
                    Ok((job, record)) => break Some(Delivery::of(&self.queue, job, record, frame_max)),
                    Err(QueueError::Topic { .. }) => break None,
                    Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => break None,
                    Err(error) => return Poll::Ready(Err(unavailable(error))),
                }
            },
        };

        match &next {
            Some(next) => self.message_bytes = next.message.bytes().max(self.message_bytes - self.message_bytes / 8),
            None if matches!(self.feed, Feed::Exclusive(_, None)) => {}
            None => self.end(),
        }
        self.requested = self.requested.saturating_sub(1);
        Poll::Ready(Ok(next))
    }

    /// Leaves the queue to other consumers while the client has no room.
    pub(super) fn park(&mut self, context: &mut Context<'_>) {
        if std::mem::take(&mut self.requested) > 0 {
            match &self.feed {
                Feed::Stored(member) => drop(member.withdraw()),
                Feed::Exclusive(queue, Some((id, _))) => queue.withdraw(*id),
                _ => {}
            }
            self.parked = Some(Box::pin(sleep(PARKED_FOR)));
        }
        if self.parked.take_if(|until| until.poll_unpin(context).is_ready()).is_some() {
            self.return_unsent(context);
        }
    }

    /// Cancels all requests. After the answer, call [`Source::return_unsent`].
    pub(super) fn withdraw(&mut self) -> Option<oneshot::Receiver<()>> {
        match (&self.feed, std::mem::take(&mut self.requested)) {
            (Feed::Stored(member), 1..) => return Some(member.withdraw()),
            (Feed::Exclusive(queue, Some((id, _))), _) => queue.unsubscribe(*id),
            _ => {}
        }
        None
    }

    /// Gives back the messages that have arrived.
    pub(super) fn return_unsent(&mut self, context: &mut Context<'_>) {
        let unsent = &mut self.decided[Verdict::Unsent as usize];
        match &mut self.feed {
            Feed::Stored(member) => {
                while let Poll::Ready(next) = member.poll_next(context) {
                    let Ok((job, _)) = next else { return self.end() };
                    unsent.push(Lock::Stored(job));
                }
            }
            Feed::Exclusive(_, Some((_, items))) => {
                unsent.extend(std::iter::from_fn(|| Some(Lock::Exclusive(Box::new(items.try_recv().ok()?)))));
            }
            _ => {}
        }
    }

    pub(super) fn settle(&mut self, lock: Lock, verdict: Verdict) {
        self.decided[verdict as usize].push(lock);
    }

    /// Sends the verdicts on. Ready once all are stored. A lost lock is no error: the message is delivered again.
    pub(super) fn poll_settled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        for verdict in Verdict::ALL {
            if !self.decided[verdict as usize].is_empty() {
                self.send_verdict(verdict);
            }
        }
        while let Some((answer, _)) = self.settling.front_mut() {
            drop(ready!(answer.poll_unpin(context)));
            self.settling.pop_front();
        }
        Poll::Ready(())
    }

    fn send_verdict(&mut self, verdict: Verdict) {
        let mut jobs = Vec::new();
        let mut items = Vec::new();
        for lock in std::mem::take(&mut self.decided[verdict as usize]) {
            match lock {
                Lock::Stored(job) => jobs.push(job),
                Lock::Exclusive(mut item) => {
                    item.is_redelivered |= verdict == Verdict::Requeue;
                    items.push(*item);
                }
            }
        }

        let outcome = match (&self.feed, verdict) {
            (Feed::Ended, _) | (Feed::Exclusive(..), Verdict::Ack) => return,
            (Feed::Exclusive(queue, _), Verdict::Reject) => {
                return items.into_iter().for_each(|item| queue.discard(item, death::REJECTED));
            }
            (Feed::Exclusive(queue, _), _) => return queue.requeue(items),
            (_, Verdict::Ack) => Outcome::Accept(v1::Accept::default()),
            (_, Verdict::Reject) => Outcome::Reject(v1::Reject::default()),
            (_, Verdict::Requeue) if self.queue.options().delivery_limit.is_some() => {
                Outcome::Retry(v1::Retry { delay_ms: Some(0), reason: String::new() })
            }
            _ => Outcome::Release(v1::Release { delay_ms: 0, is_unseen: verdict == Verdict::Unsent }),
        };
        let requeued = if verdict == Verdict::Requeue { jobs.len() } else { 0 };
        self.settling.push_back((tidelog_link::settle(jobs, &outcome), requeued));
    }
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

impl Delivery {
    fn of(queue: &Declared, job: Job, record: v1::Record, frame_max: usize) -> Self {
        let mut message = Message::of_record(record, &queue.name, frame_max);
        let earlier = job.delivery_count() - 1;
        if earlier > 0 && queue.own_options.counts_deliveries {
            message.set_header("x-delivery-count", Some(Value(b'l', &i64::from(earlier).to_be_bytes())));
        }
        Self { message, is_redelivered: earlier > 0, lock: Lock::Stored(job) }
    }
}

impl From<Item> for Delivery {
    fn from(item: Item) -> Self {
        Self { message: item.message.clone(), is_redelivered: item.is_redelivered, lock: Lock::Exclusive(item.into()) }
    }
}

/// Returns a context for a poll that needs no wake-up.
pub(super) const fn no_wait() -> Context<'static> {
    Context::from_waker(Waker::noop())
}
