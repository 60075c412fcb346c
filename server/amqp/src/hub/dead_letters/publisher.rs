//! Sends the copies of a dead letter, and waits for them.

use std::collections::HashSet;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::connections::Attempts;
use tidelog_broker::queue_manager::QueueManager as _;
use tidelog_broker::queues::owner::barred_from;
use tidelog_broker::removal::Removal;
use tidelog_client::{Operation, Resource};
use tidelog_proto::ids::TopicName;
use tidelog_proto::security::AccessMode;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

use super::plan::{self, Verdict};
use super::routes::{Barred, Letter, LetterRouter};
use crate::exclusive::Dead;
use crate::hub::alerts::{LetterAlerts, RETRY_MS};
use crate::hub::cluster::Cluster;
use crate::hub::imports::Imports;
use crate::hub::log::TopologyLog;
use crate::hub::publisher::Publisher;
use crate::hub::publisher::copy::{Destination, Sending};
use crate::hub::storage::QueueStorage;
use crate::message::{Message, death};
use crate::session::rights::on_topic;
use crate::topology::entry::{Declared, Id, Route};
use crate::wire::fault::{Code, Result, ensure};

/// How often a broker looks for new dead-letter topics.
pub(super) const INTERVAL: Duration = Duration::from_millis(250);

/// The letters that are forwarded together.
pub(super) const BATCH: usize = 256;

/// Publishes the letters of stored and exclusive queues, and messages that a full queue refuses.
pub(crate) struct LetterPublisher {
    cluster: Arc<Cluster>,
    alerts: Arc<LetterAlerts>,
    log: Arc<TopologyLog>,
    storage: Arc<QueueStorage>,
    imports: Arc<Imports>,
    publisher: Arc<Publisher>,
    letter_router: Arc<LetterRouter>,
    /// Failures of refused messages. Each task counts its own.
    failures: Attempts,
}

/// The copies of a letter on their way.
#[derive(Default)]
pub(super) struct Copies {
    sending: Vec<(Arc<Declared>, Sending)>,
    /// Whether a refused copy is retried. Otherwise it is dropped.
    is_kept: bool,
}

/// The queues that a retry of a letter skips, because they have their copy or it was dropped. A new leader does not know
/// them, and sends duplicates.
pub(super) type Served = HashSet<Id>;

impl LetterPublisher {
    pub(in crate::hub) fn new(
        cluster: &Arc<Cluster>,
        alerts: &Arc<LetterAlerts>,
        log: &Arc<TopologyLog>,
        storage: &Arc<QueueStorage>,
        imports: &Arc<Imports>,
        publisher: &Arc<Publisher>,
        letter_router: &Arc<LetterRouter>,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            alerts: Arc::clone(alerts),
            log: Arc::clone(log),
            storage: Arc::clone(storage),
            imports: Arc::clone(imports),
            publisher: Arc::clone(publisher),
            letter_router: Arc::clone(letter_router),
            failures: Attempts::default(),
        }
    }

    /// Forwards the letters of exclusive queues. One that fails is repeated while the broker runs, unless its user lacks
    /// the permission.
    pub(in crate::hub) async fn forward_exclusive(self: Arc<Self>, mut dead: mpsc::UnboundedReceiver<Dead>) {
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
                self.cluster.count_removed(Removal::AmqpUnroutable, is_barred.into());
                if self.has_arrived(&queue.declared, copies, &mut served, &failures).await || is_barred {
                    queue.note_forwarded();
                } else {
                    failed.push((letter, served));
                }
            }
        }
    }

    /// Makes a dead letter of a message that a full stored queue refuses. Tries once, as the publisher gets a nack.
    pub(crate) async fn forward_refused(&self, queue: &Declared, message: &Message) {
        let mut served = Served::new();
        let letter = Letter::new(message.clone(), death::OVERFLOW, Route::of(&queue.options()));
        let copies = self.forward_for_owner(queue, Letter { is_kept: false, ..letter }, &mut served).await;
        self.has_arrived(queue, copies, &mut served, &self.failures).await;
    }

    /// Forwards a letter of a stored queue, with the rights of its owner where they count.
    pub(super) async fn forward_for_owner(
        &self,
        queue: &Declared,
        letter: Letter,
        served: &mut Served,
    ) -> Result<Copies> {
        let native = self.storage.native_of(queue);
        let is_self_contained = native.as_ref().is_none_or(|native| self.storage.is_self_contained(native));
        let barred = |route: &Route, topic: &TopicName, virtual_host: Option<&str>| match &native {
            _ if is_self_contained && virtual_host.is_some() && self.letter_router.has_fixed_way(queue, route) => None,
            Some(native) => barred_from(&self.cluster.metadata(), native.owner.as_ref(), topic, virtual_host),
            None => (self.cluster.metadata().security().mode == AccessMode::Login)
                .then(|| "it has no owner any more".to_owned()),
        };
        self.forward(queue, letter, &barred, served).await
    }

    /// Waits for the copies of a letter, and logs a failure.
    pub(super) async fn has_arrived(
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
                    Err(_) => self.publisher.end_if_deleted(&mut copy),
                }
            };
            match plan::verdict(outcome, &target, is_kept) {
                Verdict::Retry(reason) => failure = Some(reason),
                Verdict::Dropped => {
                    self.cluster.count_removed(Removal::AmqpUnroutable, 1);
                    served.insert(target.id);
                }
                Verdict::Arrived => {
                    served.insert(target.id);
                }
            }
        }

        let Some(error) = failure else { return true };
        self.alerts.report(queue, &error);
        if let Some(letters) = failures.count() {
            tracing::warn!(queue = queue.name, error, letters, "failed to publish to a dead-letter exchange");
        }
        false
    }

    /// Sends the copies of a letter. Unless it is kept, it is dropped without a route, and a full queue gets no copy.
    async fn forward(
        &self,
        queue: &Declared,
        letter: Letter,
        barred: Barred<'_>,
        served: &mut Served,
    ) -> Result<Copies> {
        if !self.log.is_caught_up() {
            Box::pin(self.log.catch_up()).await?;
        }
        ensure!(!self.imports.awaits_import(queue), PreconditionFailed, "{}", self.imports.awaited_import(queue));

        let keeps = letter.is_kept;
        let (message, mut targets) = self.letter_router.route_letter(queue, letter, barred).await?;
        // The routing may have seen the first bindings of an import that has begun meanwhile.
        ensure!(!self.imports.awaits_import(queue), PreconditionFailed, "{}", self.imports.awaited_import(queue));
        ensure!(!(keeps && targets.is_empty()), NotFound, "no queue is bound for them");

        let is_unroutable = targets.is_empty() && served.is_empty();
        targets.retain(|target| !served.contains(&target.id));
        let mut dropped: Vec<_> = targets.extract_if(.., |target| message.would_circle(&target.name)).collect();
        let mut with_room = Vec::new();
        for target in targets {
            if self.publisher.has_room(&target, &message).await? {
                // `barred` has checked the rights of the queue's owner, which has no session.
                let permit = Arc::new(on_topic(self.cluster.own_access(), target.topic())?);
                with_room.push(Destination::new(target, permit));
            } else {
                ensure!(!keeps, PreconditionFailed, "{target} is full");
                dropped.push(target);
            }
        }

        self.cluster.count_removed(Removal::AmqpUnroutable, if is_unroutable { 1 } else { dropped.len() as u64 });
        served.extend(dropped.iter().map(|target| target.id));
        let sending = with_room.iter().map(|to| (Arc::clone(&to.queue), self.publisher.send(to, &message))).collect();
        Ok(Copies { sending, is_kept: keeps })
    }
}
