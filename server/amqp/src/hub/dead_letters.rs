//! Publishes dead letters to the dead-letter exchange of their queue.
//!
//! A stored queue writes them to its dead-letter topic. The leader of that topic forwards them, at least once. Letters
//! that cannot be forwarded stay there, where `tidelog queue dlq` and the alerts show them.
//!
//! Like a binding, a dead-letter exchange is authorized when it is declared, and outlasts its author. Only letters whose
//! way the declaration has not fixed within the virtual host need the current rights of the queue's owner.

mod routes;
mod supervisor;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tidelog_broker::access::Access;
use tidelog_broker::connections::Attempts;
use tidelog_broker::finding::{AlertRule, Finding};
use tidelog_broker::queues::calls::definition::put_queue;
use tidelog_broker::queues::managed::QueueManager as _;
use tidelog_broker::queues::owner::barred_from;
use tidelog_broker::removal::Removal;
use tidelog_client::{Job, Operation, Resource};
use tidelog_link::MemberPermits;
use tidelog_proto::api::v1::{self, settlement};
use tidelog_proto::ids::{TopicId, TopicName};
use tidelog_proto::queue::{DLQ_CAUSE, DLQ_INCOMPLETE, DLQ_TOPIC_ID};
use tidelog_proto::security::AccessMode;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::routes::{Barred, Letter};
use super::Hub;
use super::publisher::{Destination, Outcome, Sending};
use super::writers::Origin;
use crate::errors::{PATIENCE, unavailable};
use crate::exclusive::Dead;
use crate::message::record::header;
use crate::message::{Message, death};
use crate::session::rights::{on_queue, on_topic};
use crate::topology::entry::{Declared, Id, Kind, Route};
use crate::topology::names;
use crate::wire::fault::{Code, Result, ensure};

/// How long a forwarder stays a member of the queue of the letters after the last one.
const LINGER: Duration = Duration::from_secs(5);

/// How often a broker looks for new dead-letter topics.
const INTERVAL: Duration = Duration::from_millis(250);

/// The letters that are forwarded together.
const BATCH: usize = 256;

/// The wait of a letter that was not forwarded.
const RETRY_MS: u32 = 5_000;

/// The size that the properties of another producer's record may have.
const FRAME_MAX: usize = 64 * 1024;

const IMPORTING: &str = "they wait for the end of `tidelog amqp import`; if that was interrupted, repeat it";

/// The copies of a letter on their way.
#[derive(Default)]
struct Copies {
    sending: Vec<(Arc<Declared>, Sending)>,
    /// Whether a refused copy is retried. Otherwise it is dropped.
    is_kept: bool,
}

/// The queues that a retry of a letter skips, because they have their copy or it was dropped. A new leader does not know
/// them, and sends duplicates.
type Served = HashSet<Id>;

/// The last failure of each queue, and its time.
#[derive(Default)]
pub(super) struct Stuck(Mutex<BTreeMap<String, (Instant, String)>>);

impl Hub {
    /// Returns an alert for each queue whose dead letters this broker has just failed to forward.
    pub(super) fn stuck_letters(&self) -> Vec<Finding> {
        let mut stuck = self.stuck.0.lock();
        stuck.retain(|_, (at, _)| at.elapsed() < 3 * Duration::from_millis(RETRY_MS.into()));
        let rule = AlertRule::QueueDeadLettersStuck;
        stuck
            .iter()
            .map(|(queue, (_, text))| Finding { rule, group: Some(queue.clone()), message: text.clone() })
            .collect()
    }

    /// Checks whether the letters of a queue depend on the rights of another user than the caller.
    pub(crate) fn depends_on_other_user(&self, access: &Access, queue: &Declared) -> bool {
        let Some((route, native)) = Route::of(&queue.options()).zip(self.native_of(queue)) else {
            return false;
        };
        let is_other = native
            .owner
            .as_ref()
            .zip(access.identity().user())
            .is_some_and(|(owner, user)| owner.is_deleted || owner.user != *user);
        let key = route.key.as_ref().filter(|_| route.exchange.is_empty());
        let leaves_host = key.is_some_and(|name| self.is_foreign(&queue.virtual_host, name));
        is_other && (leaves_host || !self.has_fixed_way(queue, &route) || !self.is_self_contained(&native))
    }

    /// Checks whether the declaration of a queue has authorized the exchange or the queue that gets its letters.
    fn has_fixed_way(&self, queue: &Declared, route: &Route) -> bool {
        if !route.exchange.is_empty() {
            return true;
        }
        // The letters' own routing keys can name any queue.
        let Some(name) = &route.key else { return self.outlasts_owner(queue) };
        // The declaration may have checked the usual name of the target, which belongs to another virtual host.
        let topology = self.topology.read();
        let target = topology.named(Kind::Queue, &queue.virtual_host, name);
        target.is_none_or(|target| target.is_successor || target.usual_name().is_none())
    }

    /// Checks whether an open route needs no owner: it comes from a policy, whose author may write to all queues, or its
    /// owner was allowed the same and is deleted.
    fn outlasts_owner(&self, queue: &Declared) -> bool {
        let is_deleted =
            self.native_of(queue).is_some_and(|it| it.owner.as_ref().is_some_and(|owner| owner.is_deleted));
        let was_unrestricted = self.topology.read().mark(queue.id, Kind::Sealed).is_some_and(|it| it.is_unrestricted);
        queue.own_options.next_exchange.is_none() || is_deleted && was_unrestricted
    }

    /// Makes the caller the owner of a queue.
    pub(crate) async fn take_over(&self, access: &Access, queue: &Declared) -> Result<()> {
        let owner = access.identity().user().map(ToString::to_string);
        let request = v1::PutQueueRequest { name: queue.native.to_string(), owner, ..Default::default() };
        timeout(PATIENCE, Box::pin(put_queue(self.node(), access, request))).await??;
        Ok(())
    }

    /// Forwards the letters of exclusive queues. One that fails is repeated while the broker runs, unless its user lacks
    /// the permission.
    pub(super) async fn forward_exclusive(self: Arc<Self>, mut dead: mpsc::UnboundedReceiver<Dead>) {
        let failures = Attempts::default();
        let mut received = Vec::new();
        let mut failed = Vec::new();
        let mut retry_at = Instant::now();
        loop {
            let mut letters: Vec<(Dead, Served)> = tokio::select! {
                _ = dead.recv_many(&mut received, BATCH) => received.drain(..).map(|it| (it, Served::new())).collect(),
                () = sleep_until(retry_at), if !failed.is_empty() => std::mem::take(&mut failed),
            };
            let mut sent = Vec::new();
            for ((queue, item, reason), served) in &mut letters {
                let access = queue.session.rights.access("basic.publish");
                let barred = |route: &Route, topic: &TopicName, virtual_host: Option<&str>| {
                    // The declaration has authorized a named exchange. A key may name another queue by now.
                    if !route.exchange.is_empty() {
                        return None;
                    }
                    let access = virtual_host.map_or_else(|| access.clone(), |it| access.in_virtual_host(it));
                    let may_write = access.may(Operation::Write, Resource::Topic(topic.as_str()));
                    (!may_write).then(|| format!("its user is not authorized to write topic:{topic}"))
                };
                let declared = &queue.declared;
                let route = Route::of(&declared.options()).or_else(|| declared.replaced_route.lock().clone());
                let letter = Letter::new(item.message.clone(), reason, route);
                sent.push(self.forward(declared, letter, &barred, served).await);
            }
            if failed.is_empty() {
                retry_at = Instant::now() + Duration::from_millis(RETRY_MS.into());
            }
            for ((letter, mut served), copies) in letters.into_iter().zip(sent) {
                let (queue, ..) = &letter;
                let is_barred = copies.as_ref().is_err_and(|fault| fault.code == Code::AccessRefused);
                self.count(Removal::AmqpUnroutable, is_barred.into());
                if self.has_arrived(&queue.declared, copies, &mut served, &failures).await || is_barred {
                    queue.note_forwarded();
                } else {
                    failed.push((letter, served));
                }
            }
        }
    }

    pub(super) fn report(&self, queue: &Declared, problem: &str) {
        let message = format!("the dead letters of queue {} do not reach their exchange: {problem}", queue.native);
        self.stuck.0.lock().insert(queue.native.to_string(), (Instant::now(), message));
    }

    /// Returns the dead-letter topic of a queue, if this broker leads it.
    fn led_letters(&self, queue: &Declared) -> Option<TopicId> {
        Some(self.letters_of(queue)?.topic_id).filter(|topic_id| self.leader(*topic_id, 0) == Ok(self.me()))
    }

    async fn forward_stored(self: &Arc<Self>, queue: &Declared, failures: &Attempts) -> Result<()> {
        // A broker that is starting does not know all bindings yet.
        self.catch_up().await?;
        let topic = self.led_letters(queue).and_then(|topic_id| self.metadata().topic(topic_id).cloned());
        let Some(topic) = topic else { return Ok(()) };
        self.client.learn_topic(&topic.name, topic.id, 0).await?;
        let letters = names::dead_letters(&queue.native);
        let permits = MemberPermits {
            queue: on_queue(&self.own_access, &letters)?,
            topic: on_topic(&self.own_access, &topic.name)?,
        };
        let mut member = self.join(&permits, &letters, &topic.name, "dead-letter exchange", 0)?;
        member.request(BATCH);
        let place = |job: &Job| (job.record().partition, job.record().offset);
        let mut partly_served: HashMap<_, Served> = HashMap::new();
        let mut last_letter = Instant::now();
        while self.led_letters(queue).is_some() {
            if last_letter.elapsed() >= LINGER && !self.has_local_letters(queue) && !self.has_spread_letters(queue) {
                break;
            }
            let mut next = timeout(4 * INTERVAL, poll_fn(|context| member.poll_next(context))).await.ok();
            let mut sent: Vec<(Job, _, _)> = Vec::new();
            while let Some((job, record)) = next.transpose().map_err(unavailable)? {
                let mut served = partly_served.remove(&place(&job)).unwrap_or_default();
                let copies = self.forward_record(queue, job.record().partition.get(), record, &mut served).await;
                sent.push((job, copies, served));
                next = poll_fn(|context| member.poll_next(context)).now_or_never();
            }
            for (job, copies, mut served) in sent {
                if self.has_arrived(queue, copies, &mut served, failures).await {
                    job.accept_nowait();
                } else {
                    if !served.is_empty() {
                        partly_served.insert(place(&job), served);
                    }
                    drop(tidelog_link::settle(
                        vec![job],
                        &settlement::Outcome::Release(v1::Release { delay_ms: RETRY_MS, ..Default::default() }),
                    ));
                }
                member.request(1);
                last_letter = Instant::now();
            }
        }
        Ok(())
    }

    async fn forward_record(
        self: &Arc<Self>,
        queue: &Declared,
        partition: u32,
        record: v1::Record,
        served: &mut Served,
    ) -> Result<Copies> {
        ensure!(header(&record, DLQ_INCOMPLETE).is_none(), PreconditionFailed, "a dead letter has lost its content");
        let reason = match header(&record, DLQ_CAUSE).map(|cause| &**cause) {
            Some(b"expired" | b"retention") => death::EXPIRED,
            Some(b"overflow") => death::OVERFLOW,
            Some(b"retry" | b"timeout" | b"member_lost" | b"aborted") => death::DELIVERY_LIMIT,
            _ => death::REJECTED,
        };
        // The letters of a predecessor have waited for a route, and continue to.
        let own_topic = self.own_topics(queue).first().map(ToString::to_string);
        let is_inherited =
            header(&record, DLQ_TOPIC_ID).zip(own_topic).is_some_and(|(source, own)| source[..] != *own.as_bytes());
        // A broker that lags behind may not know the route of a new policy.
        if !self.is_caught_up() {
            Box::pin(self.catch_up()).await?;
        }
        self.await_import(queue).await;
        let routes = self.routes_of(queue, reason, record.timestamp_ms);
        let origin = Origin::of(&record, partition, is_inherited);
        let mut letter = Letter::new(Message::of_record(record, &queue.name, FRAME_MAX), reason, routes);
        let was_held =
            self.topology.read().mark(queue.id, Kind::Held).is_some_and(|mark| origin.letter.is_before(mark));
        letter.is_kept |= is_inherited || was_held;
        letter.message.barred_keys = self.has_logins().then(|| self.barred_keys(queue, &letter.message, &origin));
        self.forward_for_owner(queue, letter, served).await
    }

    /// Holds the letters of a queue, in their order, while an import may not have completed their route.
    async fn await_import(&self, queue: &Declared) {
        let began = Instant::now();
        while self.awaits_import(queue) && self.led_letters(queue).is_some() {
            if began.elapsed() > LINGER {
                self.report(queue, &self.awaited_import(queue));
            }
            sleep(INTERVAL).await;
        }
    }

    /// Says which import the letters of a queue wait for.
    fn awaited_import(&self, queue: &Declared) -> String {
        let is_begun = self.topology.read().import(&queue.virtual_host).is_some();
        self.missing_bindings(&queue.virtual_host).filter(|_| !is_begun).unwrap_or_else(|| IMPORTING.to_owned())
    }

    /// Makes a dead letter of a message that a full stored queue refuses. Tries once, as the publisher gets a nack.
    pub(crate) async fn forward_refused(self: &Arc<Self>, queue: &Declared, message: &Message) {
        let mut served = Served::new();
        let letter = Letter::new(message.clone(), death::OVERFLOW, Route::of(&queue.options()));
        let copies = self.forward_for_owner(queue, Letter { is_kept: false, ..letter }, &mut served).await;
        self.has_arrived(queue, copies, &mut served, &self.failures).await;
    }

    /// Forwards a letter of a stored queue, with the rights of its owner where they count.
    async fn forward_for_owner(
        self: &Arc<Self>,
        queue: &Declared,
        letter: Letter,
        served: &mut Served,
    ) -> Result<Copies> {
        let native = self.native_of(queue);
        let is_self_contained = native.as_ref().is_none_or(|native| self.is_self_contained(native));
        let barred = |route: &Route, topic: &TopicName, virtual_host: Option<&str>| match &native {
            _ if is_self_contained && virtual_host.is_some() && self.has_fixed_way(queue, route) => None,
            Some(native) => barred_from(&self.metadata(), native.owner.as_ref(), topic, virtual_host),
            None => {
                (self.metadata().security().mode == AccessMode::Login).then(|| "it has no owner any more".to_owned())
            }
        };
        self.forward(queue, letter, &barred, served).await
    }

    /// Sends the copies of a letter. Unless it is kept, it is dropped without a route, and a full queue gets no copy.
    async fn forward(
        self: &Arc<Self>,
        queue: &Declared,
        letter: Letter,
        barred: Barred<'_>,
        served: &mut Served,
    ) -> Result<Copies> {
        if !self.is_caught_up() {
            Box::pin(self.catch_up()).await?;
        }
        ensure!(!self.awaits_import(queue), PreconditionFailed, "{}", self.awaited_import(queue));
        let keeps = letter.is_kept;
        let (message, mut targets) = self.route_letter(queue, letter, barred).await?;
        // The routing may have seen the first bindings of an import that has begun meanwhile.
        ensure!(!self.awaits_import(queue), PreconditionFailed, "{}", self.awaited_import(queue));
        ensure!(!(keeps && targets.is_empty()), NotFound, "no queue is bound for them");
        let is_unroutable = targets.is_empty() && served.is_empty();
        targets.retain(|target| !served.contains(&target.id));
        let mut dropped: Vec<_> = targets.extract_if(.., |target| message.would_circle(&target.name)).collect();
        let mut with_room = Vec::new();
        for target in targets {
            if self.has_room(&target, &message).await? {
                // `barred` has checked the rights of the queue's owner, which has no session.
                let permit = Arc::new(on_topic(&self.own_access, target.topic())?);
                with_room.push(Destination::new(target, permit));
            } else {
                ensure!(!keeps, PreconditionFailed, "{target} is full");
                dropped.push(target);
            }
        }
        self.count(Removal::AmqpUnroutable, if is_unroutable { 1 } else { dropped.len() as u64 });
        served.extend(dropped.iter().map(|target| target.id));
        let sending = with_room.iter().map(|to| (Arc::clone(&to.queue), self.send(to, &message))).collect();
        Ok(Copies { sending, is_kept: keeps })
    }

    /// Waits for the copies of a letter, and logs a failure.
    async fn has_arrived(
        &self,
        queue: &Declared,
        copies: Result<Copies>,
        served: &mut Served,
        failures: &Attempts,
    ) -> bool {
        let mut failure = copies.as_ref().err().map(|fault| fault.text.clone());
        let Copies { sending, is_kept } = copies.unwrap_or_default();
        for (target, mut copy) in sending {
            let outcome = loop {
                match timeout(INTERVAL, poll_fn(|context| copy.poll(context))).await {
                    Ok(outcome) => break outcome,
                    Err(_) => copy.end_if_deleted(self),
                }
            };
            match outcome {
                Outcome::Failed(reason) => failure = Some(reason),
                Outcome::Refused if is_kept => failure = Some(format!("{target} is full, closing or unreachable")),
                Outcome::Refused => {
                    self.count(Removal::AmqpUnroutable, 1);
                    served.insert(target.id);
                }
                Outcome::Done => {
                    served.insert(target.id);
                }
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
