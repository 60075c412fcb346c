//! Publishes dead letters to the dead-letter exchange of their queue.
//!
//! A stored queue writes them to its dead-letter topic. The leader of that topic forwards them, at least once. Letters
//! that cannot be forwarded stay there, where `tidelog queue dlq` and the alerts show them.

use std::collections::HashSet;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tidelog_broker::clock::now_ms;
use tidelog_broker::connections::Attempts;
use tidelog_broker::finding::{AlertRule, Finding};
use tidelog_broker::queues::owner::barred_from;
use tidelog_broker::replicas::Node;
use tidelog_client::{Job, Operation, Resource, embedded};
use tidelog_proto::api::v1::{self, settlement};
use tidelog_proto::ids::{TopicId, TopicName};
use tidelog_proto::queue::{DLQ_CAUSE, DLQ_INCOMPLETE};
use tidelog_proto::sorted_map::SortedMap;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Hub;

use super::send::{Outcome, Sending};
use crate::errors::unavailable;
use crate::exclusive::Dead;
use crate::message::record::header;
use crate::message::{Message, death};
use crate::topology::entry::{Declared, Kind};
use crate::topology::names;
use crate::wire::fault::{Code, Result, ensure, fault};

/// How often a broker looks which dead-letter topics it leads.
const INTERVAL: Duration = Duration::from_millis(250);

/// The letters that are forwarded together.
const BATCH: usize = 256;

/// The wait of a letter that was not forwarded.
const RETRY_MS: u32 = 5_000;

/// How long the deletion of a queue waits for its letters.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The size that the properties of another producer's record may have.
const FRAME_MAX: usize = 64 * 1024;

/// Returns why the user of a queue may not write to a topic, if that is so.
type Barred<'a> = &'a (dyn Fn(&TopicName) -> Option<String> + Sync);

/// The last failure of each queue, and its time.
#[derive(Default)]
struct Stuck(Mutex<SortedMap<String, (Instant, String)>>);

/// Returns an alert for each queue whose dead letters this broker has just failed to forward.
pub fn findings(node: &Node) -> Vec<Finding> {
    let mut stuck = node.plane.extensions.get_or_init(Stuck::default).0.lock();
    stuck.retain(|_, (at, _)| at.elapsed() < 3 * Duration::from_millis(RETRY_MS.into()));
    let rule = AlertRule::QueueDeadLettersStuck;
    stuck.iter().map(|(queue, (_, text))| Finding { rule, group: Some(queue.clone()), message: text.clone() }).collect()
}

impl Hub {
    /// Forwards the letters of the dead-letter topics that this broker leads.
    pub(super) async fn supervise_dead_letters(self: Arc<Self>) {
        let (hub, failures) = (&self, &Attempts::default());
        let (mut running, mut forwarders) = (HashSet::new(), FuturesUnordered::new());
        loop {
            for queue in self.with_dead_letter_exchange() {
                self.check_topic(&queue);
                if self.led_letters(&queue).is_some() && running.insert(queue.id) {
                    forwarders.push(async move {
                        if let Err(fault) = hub.forward_stored(&queue, failures).await {
                            tracing::debug!(queue = queue.name, error = fault.text, "stopped to forward dead letters");
                        }
                        queue.id
                    });
                }
            }
            let mut pause = std::pin::pin!(sleep(INTERVAL));
            loop {
                tokio::select! {
                    Some(id) = forwarders.next() => running.remove(&id),
                    () = &mut pause => break,
                };
            }
        }
    }

    /// Forwards the letters of exclusive queues, at most once.
    pub(super) async fn forward_exclusive(self: Arc<Self>, mut dead: mpsc::UnboundedReceiver<Dead>) {
        let (mut letters, failures) = (Vec::new(), Attempts::default());
        while dead.recv_many(&mut letters, BATCH).await > 0 {
            let mut sent = Vec::new();
            for (queue, item, reason) in &letters {
                let access = queue.session.rights.access("basic.publish");
                let barred = |topic: &TopicName| {
                    let may_write = access.may(Operation::Write, Resource::Topic(topic.as_str()));
                    (!may_write).then(|| format!("its user is not authorized to write topic:{topic}"))
                };
                sent.push(self.forward(&queue.declared, item.message.clone(), reason, &barred).await);
            }
            for ((queue, ..), copies) in letters.drain(..).zip(sent) {
                self.has_arrived(&queue.declared, copies, &failures).await;
            }
        }
    }

    /// Waits until the letters of a queue are forwarded. Returns `false` if some are left.
    pub(super) async fn await_dead_letters(&self, queue: &Declared) -> bool {
        let steps = [(self.native_of(queue), false), (self.native_queue(&names::dead_letters(&queue.native)), true)];
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        for (native, are_letters) in steps {
            let Some(native) = native else { continue };
            let left = |it: &v1::QueuePartition| match are_letters {
                true => it.undelivered + it.available + it.acquired + it.backoff + it.delayed,
                false => it.dead,
            };
            loop {
                match timeout_at(deadline, sleep(INTERVAL / 25).then(|()| self.describe(&native))).await {
                    Ok(Ok(described)) if described.partitions.iter().any(|it| left(it) > 0) => {}
                    Ok(_) => break,
                    Err(_) => return false,
                }
            }
        }
        true
    }

    /// Reports a queue of this broker whose dead-letter topic an operator has deleted.
    fn check_topic(&self, queue: &Declared) {
        let Some(native) = self.native_of(queue).filter(|it| self.leader(it.topic_id, 0) == Ok(self.me())) else {
            return;
        };
        if native.dead_letter_topic.is_none_or(|topic_id| self.metadata.borrow().topic(topic_id).is_none()) {
            let remedy = format!("tidelog queue alter {0} --dead-letter-topic {0}.dlq", native.name);
            self.report(queue, &format!("they are dropped, because their topic is deleted; run: {remedy}"));
        }
    }

    fn report(&self, queue: &Declared, problem: &str) {
        let message = format!("the dead letters of queue {} do not reach their exchange: {problem}", queue.native);
        let stuck = self.node().plane.extensions.get_or_init(Stuck::default);
        stuck.0.lock().insert(queue.native.to_string(), (Instant::now(), message));
    }

    fn with_dead_letter_exchange(&self) -> Vec<Arc<Declared>> {
        let topology = self.topology.read();
        let stored = topology.all(Kind::Created).filter_map(|mark| topology.get(mark.target));
        stored.filter(|queue| queue.options.next_exchange.is_some()).cloned().collect()
    }

    /// Returns the dead-letter topic of a queue, if this broker leads it.
    fn led_letters(&self, queue: &Declared) -> Option<TopicId> {
        self.native_of(queue)?.dead_letter_topic.filter(|topic_id| self.leader(*topic_id, 0) == Ok(self.me()))
    }

    async fn forward_stored(self: &Arc<Self>, queue: &Declared, failures: &Attempts) -> Result<()> {
        // A broker that is starting does not know all bindings yet.
        self.catch_up().await?;
        let topic = self.led_letters(queue).and_then(|topic_id| self.metadata().topic(topic_id).cloned());
        let Some(topic) = topic else { return Ok(()) };
        embedded::learn_topic(&self.client, &topic.name, topic.id).await?;
        let mut member = self.join(&names::dead_letters(&queue.native), &topic.name, "dead-letter exchange")?;
        member.request(BATCH);
        while self.led_letters(queue).is_some() {
            let mut next = timeout(4 * INTERVAL, poll_fn(|context| member.poll_next(context))).await.ok();
            let mut sent: Vec<(Job, _)> = Vec::new();
            while let Some((job, record)) = next.transpose().map_err(unavailable)? {
                sent.push((job, self.forward_record(queue, record).await));
                next = poll_fn(|context| member.poll_next(context)).now_or_never();
            }
            for (job, copies) in sent {
                if self.has_arrived(queue, copies, failures).await {
                    job.accept_nowait();
                } else {
                    drop(embedded::settle(
                        vec![job],
                        &settlement::Outcome::Release(v1::Release { delay_ms: RETRY_MS, ..Default::default() }),
                    ));
                }
                member.request(1);
            }
        }
        Ok(())
    }

    async fn forward_record(self: &Arc<Self>, queue: &Declared, record: v1::Record) -> Result<Vec<Sending>> {
        ensure!(header(&record, DLQ_INCOMPLETE).is_none(), PreconditionFailed, "a dead letter has lost its content");
        let reason = match header(&record, DLQ_CAUSE).map(|cause| &**cause) {
            Some(b"expired" | b"retention") => death::EXPIRED,
            Some(b"overflow") => death::OVERFLOW,
            Some(b"retry" | b"timeout" | b"member_lost" | b"aborted") => death::DELIVERY_LIMIT,
            _ => death::REJECTED,
        };
        let native = self.native_queue(&queue.native).ok_or_else(|| fault!(NotFound, "no {queue}"))?;
        let barred = |topic: &TopicName| barred_from(&self.metadata(), native.owner.as_ref(), topic);
        self.forward(queue, Message::of_record(record, &queue.name, FRAME_MAX), reason, &barred).await
    }

    /// Sends the copies of a letter. By default, it is dropped without a route, and a full queue gets no copy.
    async fn forward(
        self: &Arc<Self>,
        queue: &Declared,
        mut message: Message,
        reason: &str,
        barred: Barred<'_>,
    ) -> Result<Vec<Sending>> {
        message.record_death(&queue.name, reason, now_ms());
        (message.exchange, message.delay_ms) = (queue.options.next_exchange.clone().unwrap_or_default(), 0);
        if let Some(key) = &queue.options.dead_letter_key {
            message.key = key.clone().into();
            message.set_header("CC", None);
        }
        let mut targets = match self.route(&queue.virtual_host, &mut message).await {
            Err(fault) if fault.code == Code::NotFound => {
                self.metrics.unroutable.inc();
                Vec::new()
            }
            routed => routed?,
        };
        let keeps = queue.options.keeps_letters;
        ensure!(!(keeps && targets.is_empty()), NotFound, "no queue is bound for them");
        targets.retain(|target| !message.would_circle(&target.name));
        let refusal = match &*message.exchange {
            "" => targets.iter().find_map(|target| barred(target.topic())),
            name => barred(&names::topic(&queue.virtual_host, name)),
        };
        refusal.map_or(Ok(()), |reason| Err(Code::AccessRefused.because(&reason)))?;
        let mut with_room = Vec::new();
        for target in targets {
            let has_room = self.has_room(&target).await?;
            ensure!(has_room || !keeps, PreconditionFailed, "{target} is full");
            with_room.extend(has_room.then_some(target));
        }
        Ok(with_room.into_iter().map(|target| self.send(target, &message)).collect())
    }

    /// Waits for the copies of a letter, and logs a failure.
    async fn has_arrived(&self, queue: &Declared, copies: Result<Vec<Sending>>, failures: &Attempts) -> bool {
        let mut failure = copies.as_ref().err().map(|fault| fault.text.clone());
        for mut copy in copies.unwrap_or_default() {
            let outcome = loop {
                match timeout(INTERVAL, poll_fn(|context| copy.poll(context))).await {
                    Ok(outcome) => break outcome,
                    Err(_) => copy.end_if_deleted(self),
                }
            };
            if let Outcome::Failed(reason) = outcome {
                failure = Some(reason);
            }
        }
        let Some(error) = failure else { return true };
        self.report(queue, &error);
        if let Some(letters) = failures.count() {
            tracing::warn!(queue = queue.name, error, letters, "failed to publish to a dead-letter exchange");
        }
        false
    }
}
