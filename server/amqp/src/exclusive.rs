//! An exclusive queue. It ends with its connection, so it lives in the memory of that connection's broker.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_broker::metrics::Removals;
use tidelog_broker::removal::Removal;
use tidelog_broker::replicas::Node;
use tidelog_raft::tasks::{TaskKind, spawn};
use tidelog_raft::{ClusterClock, Periods, RunningTime};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use crate::message::{Message, death};
use crate::session::Session;
use crate::session::meter::{Charge, Meter};
use crate::topology::arguments::Overflow;
use crate::topology::entry::{Declared, Id};
use crate::wire::fault::{Result, ensure, fault};

/// The memory of one queue, with its unacknowledged messages. Beyond it, the connection closes, so that its
/// application knows that it has missed messages.
const BYTES_MAX: u64 = 64 * 1024 * 1024;

/// A queue of this size stays when all queues together exceed `queue_memory_bytes_max`, until they have twice that.
const SPARED_BYTES: u64 = 256 * 1024;

/// The longest sleep of a queue with a timer. The time of the cluster may be confirmed or corrected meanwhile.
const SLEEP_MS_MAX: i64 = 5_000;

/// A dead letter, its queue, and the reason. It counts as memory of its queue until it is routed.
pub(crate) type Dead = (Arc<ExclusiveQueue>, Item, &'static str);

#[derive(Debug)]
pub(crate) struct ExclusiveQueue {
    pub(crate) declared: Declared,
    pub(crate) session: Arc<Session>,
    meter: Arc<Meter>,
    dead_letters: mpsc::UnboundedSender<Dead>,
    letters: Mutex<Letters>,
    clock: ClusterClock,
    removals: Removals,
    state: Mutex<State>,
}

/// How many dead letters a queue has had, and how many of them have left it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Letters {
    pub(crate) dead: u64,
    pub(crate) forwarded: u64,
}

/// A message of the queue.
#[derive(Debug)]
pub(crate) struct Item {
    pub(crate) message: Message,
    pub(crate) is_redelivered: bool,
    /// The negated priority, and the number of the message.
    place: (i64, u64),
    /// When the time to live starts, and when it ends if no time is lost.
    lifetime: Option<Range<i64>>,
    /// Whether the queue had a dead-letter exchange when the message got its time to live.
    had_route: bool,
    _charge: Charge,
}

impl Item {
    /// Returns when the message expires. Lost time counts only if it then becomes a dead letter, as a timer does.
    fn expires_ms(&self, now: &RunningTime) -> Option<i64> {
        let Range { start, end } = self.lifetime.clone()?;
        let lost: Periods = now.lost_between(start, now.now_ms()).filter(|_| !self.had_route).collect();
        Some(lost.after(start, Duration::from_millis(end.abs_diff(start))))
    }
}

#[derive(Debug, Default)]
struct State {
    ready: BTreeMap<(i64, u64), Item>,
    /// The bytes of their bodies.
    ready_bytes: u64,
    /// By the time at which they are due, and their number.
    delayed: BTreeMap<(i64, u64), Item>,
    last_number: u64,
    /// In the order of their next turn.
    consumers: VecDeque<Consumer>,
    /// The last use, or when the last delayed message is due.
    used_ms: i64,
    /// The task that advances the queue at a time.
    timer: Option<(i64, AbortHandle)>,
    is_deleted: bool,
}

#[derive(Debug)]
struct Consumer {
    id: Id,
    is_exclusive: bool,
    priority: i32,
    credit: usize,
    /// Bounded by the credit.
    items: mpsc::UnboundedSender<Item>,
}

impl State {
    fn add(&mut self, item: Item) {
        self.ready_bytes += item.message.body.len() as u64;
        self.ready.insert(item.place, item);
    }

    fn take(&mut self) -> Option<Item> {
        let (_, item) = self.ready.pop_first()?;
        self.ready_bytes -= item.message.body.len() as u64;
        Some(item)
    }

    /// Returns the place of the consumer that gets the next message.
    fn turn(&self, has_single_consumer: bool) -> Option<usize> {
        let active = self.consumers.iter().enumerate().take(if has_single_consumer { 1 } else { usize::MAX });
        active.filter(|(_, it)| it.credit > 0).min_by_key(|(_, it)| Reverse(it.priority)).map(|(place, _)| place)
    }
}

impl ExclusiveQueue {
    pub(crate) fn new(
        declared: Declared,
        session: Arc<Session>,
        meter: Arc<Meter>,
        dead_letters: mpsc::UnboundedSender<Dead>,
        node: &Node,
    ) -> Arc<Self> {
        let clock = node.clock().clone();
        let removals = node.plane.metrics.removals();
        let state = Mutex::new(State { used_ms: clock.now_ms(), ..State::default() });
        Arc::new(Self { declared, session, meter, dead_letters, letters: Mutex::default(), clock, removals, state })
    }

    /// Adds a message. Returns `false` if the queue refuses it.
    pub(crate) fn push(self: &Arc<Self>, message: &Message) -> bool {
        let options = self.declared.options();
        let properties = message.properties();
        let total_max = self.session.rights.gate.config.queue_memory_bytes_max;
        if self.meter.exceeds(SPARED_BYTES, BYTES_MAX, total_max) || self.meter.exceeds(0, BYTES_MAX, 2 * total_max) {
            let limits = "64 MiB, or its share of queue_memory_bytes_max";
            self.session.fail(fault!(ResourceError, "exclusive {} exceeds {limits}", self.declared));
            return false;
        }
        let mut state = self.state.lock();
        let is_wanted = state.consumers.iter().any(|consumer| consumer.credit > 0);
        let is_full =
            options.is_exceeded_by(state.ready.len() as u64 + 1, state.ready_bytes + message.body.len() as u64);
        let is_refused = options.overflow.rejects() && !is_wanted && is_full;
        if is_refused && options.overflow == Overflow::Reject {
            return false;
        }
        state.last_number += 1;
        let number = state.last_number;
        let due_ms = self.clock.now_ms() + message.delay_ms;
        if message.delay_ms > 0 {
            state.used_ms = state.used_ms.max(due_ms);
        }
        let item = Item {
            message: message.detached(),
            is_redelivered: false,
            place: (-i64::from(Message::priority(&properties, options.priority_max)), number),
            lifetime: Message::expires_ms(&properties, options.ttl_ms, due_ms).map(|end_ms| due_ms..end_ms),
            had_route: options.next_exchange.is_some(),
            _charge: self.meter.charge(message.bytes()),
        };
        if is_refused {
            self.discard(item, death::OVERFLOW);
            return false;
        }
        state.delayed.insert((if message.delay_ms > 0 { due_ms } else { 0 }, number), item);
        self.advance(&mut state);
        true
    }

    /// Puts messages back in their places.
    pub(crate) fn requeue(self: &Arc<Self>, items: Vec<Item>) {
        let mut state = self.state.lock();
        for item in items {
            state.add(item);
        }
        self.advance(&mut state);
    }

    pub(crate) fn discard(self: &Arc<Self>, item: Item, reason: &'static str) {
        if self.declared.options().next_exchange.is_some() || item.had_route && reason == death::EXPIRED {
            self.letters.lock().dead += 1;
            // Sending fails only while the broker stops.
            return drop(self.dead_letters.send((Arc::clone(self), item, reason)));
        }
        let removal = match reason {
            death::EXPIRED => Removal::AmqpExpired,
            death::OVERFLOW => Removal::AmqpOverflow,
            _ => Removal::AmqpRejected,
        };
        self.removals.count(removal, 1);
    }

    pub(crate) fn letters(&self) -> Letters {
        *self.letters.lock()
    }

    pub(crate) fn note_forwarded(&self) {
        self.letters.lock().forwarded += 1;
    }

    pub(crate) fn delayed(&self) -> u64 {
        self.state.lock().delayed.len() as u64
    }

    pub(crate) fn take(self: &Arc<Self>) -> Option<Item> {
        let mut state = self.state.lock();
        self.advance(&mut state);
        state.take()
    }

    /// Adds a consumer without credit. The receiver ends when the queue is deleted.
    pub(crate) fn subscribe(&self, id: Id, is_exclusive: bool, priority: i32) -> Result<mpsc::UnboundedReceiver<Item>> {
        let (mut state, (items, receiver)) = (self.state.lock(), mpsc::unbounded_channel());
        let is_free = state.consumers.front().is_none_or(|other| !other.is_exclusive && !is_exclusive);
        ensure!(is_free, AccessRefused, "{} in exclusive use", self.declared);
        ensure!(!state.is_deleted, NotFound, "no {}", self.declared);
        state.consumers.push_back(Consumer { id, is_exclusive, priority, credit: 0, items });
        Ok(receiver)
    }

    pub(crate) fn unsubscribe(&self, id: Id) {
        self.state.lock().consumers.retain(|consumer| consumer.id != id);
    }

    pub(crate) fn withdraw(&self, id: Id) {
        self.state.lock().consumers.iter_mut().filter(|it| it.id == id).for_each(|consumer| consumer.credit = 0);
    }

    pub(crate) fn request(self: &Arc<Self>, id: Id, count: usize) {
        let mut state = self.state.lock();
        state.consumers.iter_mut().filter(|consumer| consumer.id == id).for_each(|consumer| consumer.credit += count);
        self.advance(&mut state);
    }

    /// Returns the numbers of ready messages and of consumers. The call counts as a use of the queue.
    pub(crate) fn counts(self: &Arc<Self>) -> (u64, u64) {
        let mut state = self.state.lock();
        state.used_ms = state.used_ms.max(self.clock.now_ms());
        self.advance(&mut state);
        (state.ready.len() as u64, state.consumers.len() as u64)
    }

    /// Applies changed options to the waiting messages. The time of `x-expires` starts again.
    pub(crate) fn follow_options(self: &Arc<Self>) {
        self.counts();
    }

    pub(crate) fn purge(&self) -> u64 {
        let mut state = self.state.lock();
        state.ready_bytes = 0;
        std::mem::take(&mut state.ready).len() as u64
    }

    pub(crate) fn has_expired(&self) -> bool {
        let is_unused = |ms: i64, state: &State| {
            let age = Duration::from_millis(ms.unsigned_abs());
            state.consumers.is_empty() && self.clock.running().is_some_and(|now| state.used_ms < now.before(age))
        };
        self.declared.options().expires_ms.is_some_and(|ms| is_unused(ms, &self.state.lock()))
    }

    /// Drops the messages. Those that have expired behind others become dead letters.
    pub(crate) fn delete(self: &Arc<Self>) {
        let state = std::mem::replace(&mut *self.state.lock(), State { is_deleted: true, ..State::default() });
        state.timer.iter().for_each(|(_, task)| task.abort());
        self.session.exclusive_queues.lock().remove(&self.declared.id);
        let now_ms = self.clock.now_ms();
        for item in state.ready.into_values().chain(state.delayed.into_values()) {
            if item.lifetime.as_ref().is_some_and(|lifetime| lifetime.end <= now_ms) {
                self.discard(item, death::EXPIRED);
            } else {
                self.removals.count(Removal::AmqpQueueDeleted, 1);
            }
        }
    }

    /// Delivers, expires and drops the first messages, as far as possible now.
    fn advance(self: &Arc<Self>, state: &mut State) {
        if state.is_deleted {
            return;
        }
        let options = self.declared.options();
        let now_ms = self.clock.now_ms();
        let running = self.clock.running().unwrap_or_else(RunningTime::unknown);
        while let Some(due) = state.delayed.first_entry().filter(|first| first.key().0 <= now_ms) {
            let item = due.remove();
            state.add(item);
        }
        loop {
            let is_too_long = options.is_exceeded_by(state.ready.len() as u64, state.ready_bytes);
            let Some(first) = state.take() else { break };
            if first.expires_ms(&running).is_some_and(|at| at <= running.now_ms()) {
                self.discard(first, death::EXPIRED);
            } else if let Some(turn) = state.turn(options.has_single_consumer) {
                state.consumers[turn].credit -= 1;
                // A consumer unsubscribes before it drops its receiver.
                drop(state.consumers[turn].items.send(first));
                if !options.has_single_consumer {
                    let served = state.consumers.remove(turn);
                    state.consumers.extend(served);
                }
            } else if !options.overflow.rejects() && is_too_long {
                self.discard(first, death::OVERFLOW);
            } else {
                state.add(first);
                break;
            }
        }
        let expiry = state.ready.values().next().and_then(|first| first.expires_ms(&running));
        let expiry = expiry.map(|at| now_ms.saturating_add(at - running.now_ms()));
        let next = expiry.into_iter().chain(state.delayed.keys().next().map(|(due_ms, _)| *due_ms)).min();
        let next = next.map(|at| at.min(now_ms + SLEEP_MS_MAX));
        if let Some(at) = next.filter(|at| state.timer.as_ref().is_none_or(|(armed, _)| at < armed)) {
            let queue = Arc::downgrade(self);
            let task = spawn(TaskKind::Detached, "timer of an exclusive queue", async move {
                tokio::time::sleep(Duration::from_millis(at.abs_diff(now_ms))).await;
                let Some(queue) = queue.upgrade() else { return };
                let mut state = queue.state.lock();
                state.timer = None;
                queue.advance(&mut state);
            });
            state.timer.replace((at, task.abort_handle())).iter().for_each(|(_, later)| later.abort());
        }
    }
}
