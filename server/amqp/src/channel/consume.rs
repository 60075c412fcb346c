//! Messages to the client: `basic.consume`, `basic.cancel`, `basic.qos` and `basic.get`, the deliveries, and their
//! settlement by `basic.ack`, `basic.nack`, `basic.reject` and `basic.recover`.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tidelog_broker::access::Access;
use tidelog_link::MemberPermits;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Channel;
use super::source::{AckTimeout, Consumer, Delivery, Feed, Role, Source, Unacked, Verdict, no_wait};
use crate::errors::PATIENCE;
use crate::hub::Hub;
use crate::metrics::Counted;
use crate::session::outbox::DELIVERIES_BYTES;
use crate::session::rights::{Rights, access_to};
use crate::topology::decoded::Decoded;
use crate::topology::entry::{Declared, Entry, Id, Kind, key_of, new_id};
use crate::topology::names::REPLY_TO;
use crate::wire::fault::{Result, ensure, fault};
use crate::wire::field::Short;
use crate::wire::method::Method;
use crate::wire::table::{Table, Value};

/// The most consumers of a connection.
const CONSUMERS_MAX: i64 = 4096;

/// How many further messages a consumer without a prefetch may ask for at once.
const UNLIMITED: usize = 50_000;

/// The most queues of which a channel stays a member between two calls of `basic.get`.
const GETTERS_MAX: usize = 16;

/// How long `basic.get` waits for a message that the queue counts as ready, and how long a cancel waits for messages in
/// flight.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a waiting `basic.get` checks whether the message has gone to another consumer, or has expired.
const RECOUNT_INTERVAL: Duration = Duration::from_millis(20);

/// With this many unsent bytes, a connection asks for no further message.
const READING_BYTES: usize = 2 * DELIVERIES_BYTES;

/// The arguments of `basic.consume`.
pub(super) struct Subscription {
    pub(super) queue: String,
    pub(super) tag: String,
    pub(super) no_ack: bool,
    pub(super) exclusive: bool,
    pub(super) arguments: Table,
}

impl Channel {
    /// Adds a consumer, and returns its tag.
    pub(super) async fn consume(&mut self, access: &Access, wanted: Subscription) -> Result<String> {
        let Subscription { queue, tag, no_ack, exclusive, arguments } = wanted;
        let tag = if tag.is_empty() { format!("amq.ctag-{}", key_of(new_id())) } else { tag };
        ensure!(self.consumer(&tag).is_none(), NotAllowed, "attempt to reuse consumer tag '{tag}'");
        let has_room = self.session.consumers.get() < CONSUMERS_MAX;
        ensure!(has_room, NotAllowed, "the connection has reached its limit of {CONSUMERS_MAX} consumers");

        let priority = arguments.entries().get("x-priority").map_or(Some(0), Value::integer);
        let priority = priority.and_then(|priority| i32::try_from(priority).ok());
        let priority =
            priority.ok_or_else(|| fault!(PreconditionFailed, "x-priority must be an integer of 32 bits"))?;
        ensure!(
            arguments.entries().get("x-stream-offset").is_none(),
            PreconditionFailed,
            "x-stream-offset is not supported"
        );
        self.barrier().await?;
        let (queue, permits) = if queue == REPLY_TO {
            (self.open_replies(no_ack)?, None)
        } else {
            let (queue, permits) = self.readable(access, queue).await?;
            (queue, Some(permits))
        };

        let (feed, lease) = if let Some(in_memory) = self.hub.live.exclusive(queue.id) {
            let id = new_id();
            let items = in_memory.subscribe(id, exclusive, priority)?;
            (Feed::Exclusive(in_memory, Some((id, items))), None)
        } else {
            let entry = Decoded::Consumer { tag: &tag, exclusive, priority: priority.into() }
                .in_host(&self.session.virtual_host);
            let permits = permits.ok_or_else(|| fault!(NotFound, "no {queue}"))?;
            (
                self.feed(&permits, &queue, &tag, priority)?,
                Some(self.hub.consumers.attach(&queue, entry, &self.signal).await?),
            )
        };

        let _counted = [&self.session.consumers, &self.hub.metrics.consumers].map(Counted::new);
        let timeout = ack_timeout(&self.hub, &queue, exclusive);
        let consumer = Consumer {
            tag: tag.clone(),
            no_ack,
            prefetch: self.prefetch,
            is_preferred: priority > 0,
            lease,
            is_active: true,
            is_exclusive: exclusive,
            timeout,
            _counted,
        };
        self.add_source(Source::new(queue, feed, Role::Consumer(consumer)));
        self.signal.raise();
        Ok(tag)
    }

    /// Ends consumers. Their unacknowledged messages stay with the client.
    pub(super) async fn cancel(&mut self, sources: Vec<u64>) -> Result<()> {
        self.withdraw(&sources).await;
        // An auto-delete queue must store its rejections before it is deleted, or their dead letters would be lost.
        if sources.iter().any(|id| self.sources.get(id).is_some_and(|source| source.queue.auto_delete)) {
            self.settled().await?;
        }

        let mut leases = Vec::new();
        let mut abandoned = Vec::new();
        for id in sources {
            let Some(source) = self.sources.get_mut(&id) else { continue };
            let _ = source.poll_settled(&mut no_wait());
            let Role::Consumer(consumer) = std::mem::replace(&mut source.role, Role::Cancelled) else { continue };
            leases.extend(consumer.lease);
            let is_unused = self.hub.live.exclusive(source.queue.id).is_some_and(|queue| queue.counts().1 == 0);
            abandoned.extend((is_unused && source.queue.auto_delete).then_some(source.queue.id));
        }
        self.hub.declarations.remove_own(abandoned).await?;
        self.hub.consumers.detach(leases.iter().map(|lease| lease.id).collect()).await
    }

    /// Delivers the messages in flight to a consumer that cancels, as RabbitMQ does. A consumer with `no_ack` gets
    /// none, because its client would drop them, and they would be lost.
    pub(super) async fn deliver_last(&mut self, id: u64) -> Result<()> {
        let acks = |source: &&mut Source| source.consumer().is_some_and(|it| !it.no_ack && it.lease.is_some());
        if let Some(answer) = self.sources.get_mut(&id).filter(acks).and_then(Source::withdraw) {
            drop(timeout(ARRIVAL_TIMEOUT, answer).await);
            while self.deliver_one(id, &mut no_wait())? {}
        }
        Ok(())
    }

    /// Stops the flow from queues, and gives back the messages that were on their way.
    pub(super) async fn withdraw(&mut self, sources: &[u64]) {
        let answers: Vec<_> = sources.iter().filter_map(|id| self.sources.get_mut(id)?.withdraw()).collect();
        let deadline = Instant::now() + ARRIVAL_TIMEOUT;
        for answer in answers {
            // A message that arrives later is given back then.
            drop(timeout_at(deadline, answer).await);
        }
        for id in sources {
            self.sources.get_mut(id).into_iter().for_each(|source| source.return_unsent(&mut no_wait()));
        }
    }

    /// Delivers one message. Returns `false` if the queue is empty.
    pub(super) async fn get(&mut self, access: &Access, name: String, no_ack: bool) -> Result<bool> {
        self.barrier().await?;
        let (queue, permits) = self.readable(access, name).await?;
        self.hub.queues.touch(&queue).await?;

        let began = Instant::now();
        let frame_max = self.session.outbox.frame_max;
        let mut used = None;
        while let (ready @ 1.., _) = self.hub.storage.counts(&queue).await?
            && (used.is_none() || began.elapsed() < ARRIVAL_TIMEOUT)
        {
            let id = *used.insert(self.getter(&permits, &queue)?);
            let Some(source) = self.sources.get_mut(&id) else { break };
            source.request(1, 1);
            let next = timeout(RECOUNT_INTERVAL, poll_fn(|context| source.poll_next(frame_max, context))).await;
            if let Some(delivery) = next.unwrap_or(Ok(None))? {
                self.hand_over(id, delivery, no_ack, ready - 1);
                return Ok(true);
            }
        }

        // The queue counts no ready message any more, but the last one may be in flight to this channel.
        let Some((id, source)) = used.and_then(|id| Some((id, self.sources.get_mut(&id)?))) else { return Ok(false) };
        if let Some(answer) = source.withdraw() {
            drop(timeout(ARRIVAL_TIMEOUT, answer).await);
        }
        let Poll::Ready(Some(delivery)) = source.poll_next(frame_max, &mut no_wait())? else { return Ok(false) };
        self.hand_over(id, delivery, no_ack, 0);
        Ok(true)
    }

    pub(super) fn set_prefetch(&mut self, count: u16, is_global: bool) {
        *(if is_global { &mut self.shared_prefetch } else { &mut self.prefetch }) = count;
        // Celery raises its prefetch for each task with a countdown, and stalls if running consumers keep theirs.
        if !is_global && self.session.client_property("product") == Some("py-amqp") {
            for source in self.sources.values_mut() {
                let Role::Consumer(consumer) = &mut source.role else { continue };
                consumer.prefetch = count;
            }
        }
    }

    /// Passes settlements on to the queues, delivers the messages that have arrived, and asks for more.
    pub(super) fn deliver(&mut self, context: &mut Context<'_>) -> Result<()> {
        if self.signal.take(context) {
            self.follow_topology()?;
        }
        self.check_timeouts(context)?;

        let mut turns: Vec<u64> = self.sources.keys().copied().collect();
        // Consumers take turns, because they share the socket and perhaps a prefetch. The one after the last served
        // goes first.
        let served = turns.partition_point(|id| *id <= self.last_served);
        turns.rotate_left(served);
        for id in &turns {
            while self.deliver_one(*id, context)? {}
        }

        let consumers = self.session.consumers.get().try_into().unwrap_or(1);
        let is_reading = self.session.outbox.has_room(self.number, READING_BYTES, context);
        for id in turns {
            let free = self.free(id);
            let Some(source) = self.sources.get_mut(&id) else { continue };
            if source.consumer().is_none() {
                source.return_unsent(context);
            } else if free == 0 && !self.session.is_closing() {
                source.park(context);
            }
            if source.has_ended()
                && let Role::Consumer(Consumer { tag, .. }) = std::mem::replace(&mut source.role, Role::Cancelled)
                && self.session.has_capability("consumer_cancel_notify")
            {
                self.session.outbox.send(self.number, &Method::Cancel { consumer: tag, no_wait: true }, None);
            }
            let is_idle = source.poll_settled(context).is_ready() && source.unacked == 0;
            source.request(if is_reading { free } else { 0 }, consumers);
            if is_idle && matches!(source.role, Role::Cancelled) {
                self.sources.remove(&id);
            }
        }
        Ok(())
    }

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

    /// Checks the permissions again if they may have changed.
    pub(super) fn check_rights(&mut self) -> Result<()> {
        let version = self.session.rights.version();
        if std::mem::replace(&mut self.rights_version, version) == version {
            return Ok(());
        }
        self.writable = None;
        let access = self.session.rights.access("basic.consume");
        let used = self.sources.values().filter(|source| source.consumer().is_some() || source.unacked > 0);
        used.filter(|source| !source.queue.is_for_replies())
            .try_for_each(|source| may_read(&self.session.rights, &access, &source.queue).map(drop))
    }

    /// Returns the source of the consumer with a tag.
    pub(super) fn consumer(&self, tag: &str) -> Option<u64> {
        self.sources.iter().find(|(_, source)| source.consumer().is_some_and(|it| it.tag == tag)).map(|(id, _)| *id)
    }

    pub(super) fn reply_queue(&self) -> Option<Id> {
        let is_for_replies = |source: &&Source| source.consumer().is_some() && source.queue.is_for_replies();
        self.sources.values().find(is_for_replies).map(|source| source.queue.id)
    }

    /// Returns how many more messages a consumer may receive.
    fn free(&self, id: u64) -> usize {
        let left = |prefetch, used| if prefetch == 0 { UNLIMITED } else { usize::from(prefetch).saturating_sub(used) };
        match self.sources.get(&id).and_then(|source| Some((source.consumer()?, source.unacked))) {
            Some((consumer, _)) if !consumer.is_active || self.session.is_closing() => 0,
            Some((consumer, _)) if consumer.no_ack => UNLIMITED,
            Some((it, unacked)) if self.shared_prefetch == 0 => left(it.prefetch, unacked),
            Some((it, unacked)) => {
                let consumed = self.sources.values().filter(|source| !matches!(source.role, Role::Get));
                left(it.prefetch, unacked).min(left(self.shared_prefetch, consumed.map(|source| source.unacked).sum()))
            }
            None => 0,
        }
    }

    fn deliver_one(&mut self, id: u64, context: &mut Context<'_>) -> Result<bool> {
        let outbox = &self.session.outbox;
        let may_send = self.free(id) > 0 && outbox.has_room(self.number, DELIVERIES_BYTES, context);
        let Some(source) = self.sources.get_mut(&id).filter(|_| may_send) else { return Ok(false) };
        let Poll::Ready(Some(delivery)) = source.poll_next(outbox.frame_max, context)? else { return Ok(false) };
        let no_ack = source.consumer().is_some_and(|consumer| consumer.no_ack);
        self.hand_over(id, delivery, no_ack, 0);
        Ok(true)
    }

    /// Sends a message to the client. `left` is what `basic.get` reports as ready.
    fn hand_over(&mut self, id: u64, delivery: Delivery, no_ack: bool, left: u64) {
        let Delivery { mut message, is_redelivered: redelivered, lock } = delivery;
        let Some(source) = self.sources.get_mut(&id) else { return };
        self.last_tag += 1;
        self.last_served = id;

        let exchange = std::mem::take(&mut message.exchange);
        let key = Short(std::mem::take(&mut message.key));
        let tag = self.last_tag;
        let method = match source.consumer() {
            Some(consumer) => Method::Deliver { consumer: consumer.tag.clone(), tag, redelivered, exchange, key },
            None => Method::GetOk { tag, redelivered, exchange, key, messages: left.try_into().unwrap_or(u32::MAX) },
        };
        self.session.outbox.send(self.number, &method, Some(&message));
        self.hub.metrics.delivered.inc();

        if no_ack {
            return source.settle(lock, Verdict::Ack);
        }
        source.unacked += 1;
        self.unacked.insert(tag, Unacked { source: id, since: Instant::now(), lock });
    }

    /// Fails if a consumer has left a message unacknowledged for too long, so that another consumer can take over.
    fn check_timeouts(&mut self, context: &mut Context<'_>) -> Result<()> {
        for (id, source) in &mut self.sources {
            let Role::Consumer(Consumer { timeout: Some(timeout), tag, .. }) = &mut source.role else { continue };
            while timeout.check.as_mut().poll(context).is_ready() {
                let now = Instant::now();
                let uncommitted = self.transaction.iter().flat_map(|it| &it.settlements).map(|(_, unacked, _)| unacked);
                let held = self.unacked.values().chain(uncommitted).filter(|unacked| unacked.source == *id);
                let due = held.map(|unacked| unacked.since).min().unwrap_or(now) + timeout.limit;
                let ms = timeout.limit.as_millis();
                ensure!(
                    now < due,
                    PreconditionFailed,
                    "consumer '{tag}' has not acknowledged a message within {ms} ms"
                );
                timeout.check.as_mut().reset(due);
            }
        }
        Ok(())
    }

    fn follow_topology(&mut self) -> Result<()> {
        for source in self.sources.values_mut() {
            let Role::Consumer(Consumer {
                lease: Some(lease),
                is_active,
                is_exclusive,
                is_preferred,
                timeout,
                tag,
                ..
            }) = &mut source.role
            else {
                continue;
            };
            *timeout = ack_timeout(&self.hub, &source.queue, *is_exclusive);
            let topology = self.hub.log.topology();
            let first = topology.of(source.queue.id, Kind::Consumer).next().map(|first| first.id);
            *is_preferred |= topology.of(source.queue.id, Kind::Consumer).any(|other| other.priority < 0);
            *is_active = !source.queue.own_options.has_single_consumer || first == Some(lease.id);
            if topology.get(source.queue.id).is_none_or(|queue| queue.has_ended()) {
                source.end();
            } else if topology.get(lease.id).is_none() {
                return Err(fault!(ConnectionForced, "the broker was offline, and has lost the consumer '{tag}'"));
            }
        }
        Ok(())
    }

    async fn readable(&self, access: &Access, name: String) -> Result<(Arc<Declared>, MemberPermits)> {
        let rights = &self.session.rights;
        let queue = self.queue(access, name, &|queue| may_read(rights, access, queue).map(drop)).await?;
        may_read(rights, access, &queue).map(|permits| (queue, permits))
    }

    fn open_replies(&self, no_ack: bool) -> Result<Arc<Declared>> {
        ensure!(no_ack, PreconditionFailed, "reply consumer cannot acknowledge");
        ensure!(self.reply_queue().is_none(), PreconditionFailed, "reply consumer already set");
        let entry = Entry { exclusive: true, auto_delete: true, ..self.session.named(Kind::Queue, REPLY_TO.into()) };
        Ok(Arc::new(Declared::new(
            self.hub.declarations.open_exclusive(&self.session, entry.clone()).declared.id,
            entry,
        )))
    }

    /// Returns the source for `basic.get`.
    fn getter(&mut self, permits: &MemberPermits, queue: &Arc<Declared>) -> Result<u64> {
        let getters = || self.sources.iter().filter(|(_, source)| matches!(source.role, Role::Get));
        if let Some((id, _)) = getters().find(|(_, source)| source.queue.id == queue.id && !source.has_ended()) {
            return Ok(*id);
        }
        let oldest = getters().next().filter(|_| getters().count() >= GETTERS_MAX).map(|(id, _)| *id);
        oldest.and_then(|id| self.sources.get_mut(&id)).into_iter().for_each(|source| source.role = Role::Cancelled);
        Ok(self.add_source(Source::new(Arc::clone(queue), self.feed(permits, queue, "basic.get", 0)?, Role::Get)))
    }

    fn feed(&self, permits: &MemberPermits, queue: &Declared, purpose: &str, priority: i32) -> Result<Feed> {
        if queue.exclusive {
            return Ok(Feed::Exclusive(
                self.hub.live.exclusive(queue.id).ok_or_else(|| fault!(NotFound, "no {queue}"))?,
                None,
            ));
        }
        let name = format!("{} at {}, {purpose}", self.session.client_name(), self.session.rights.origin.address);
        self.hub.storage.join(permits, &queue.native, queue.topic(), &name, priority).map(Feed::Stored)
    }

    fn add_source(&mut self, source: Source) -> u64 {
        self.last_source += 1;
        self.sources.insert(self.last_source, source);
        self.last_source
    }
}

fn may_read(rights: &Rights, access: &Access, queue: &Declared) -> Result<MemberPermits> {
    let access = &access_to(access, queue);
    Ok(MemberPermits { queue: rights.on_queue(access, queue)?, topic: rights.on_topic(access, queue, queue.topic())? })
}

/// Returns the timeout of a consumer, if its queue has asked for one, or if it keeps other consumers out.
fn ack_timeout(hub: &Hub, queue: &Declared, is_exclusive: bool) -> Option<AckTimeout> {
    let options = queue.options();
    let applies = options.consumer_timeout_ms.is_some() || options.has_single_consumer || is_exclusive;
    if !applies || queue.exclusive {
        return None;
    }
    Some(AckTimeout { limit: hub.reconciler.lock_max(queue)?, check: Box::pin(sleep(Duration::ZERO)) })
}
