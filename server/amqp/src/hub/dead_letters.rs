//! Publishes dead letters to the dead-letter exchange of their queue.
//!
//! A stored queue writes them to its dead-letter topic. The leader of that topic forwards them, at least once. Letters
//! that cannot be forwarded stay there, where `tidelog queue dlq` and the alerts show them.
//!
//! - `plan`: the decisions
//! - `routes`: finds and authorizes the queues of a letter
//! - `publisher`: sends its copies

mod plan;
pub(super) mod publisher;
pub(super) mod routes;

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tidelog_broker::connections::Attempts;
use tidelog_client::Job;
use tidelog_link::MemberPermits;
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1::{self, settlement};
use tidelog_proto::ids::{PartitionId, TopicId};
use tidelog_proto::queue::{DLQ_CAUSE, DLQ_INCOMPLETE, DLQ_TOPIC_ID};
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::metadata::Queue;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use self::publisher::{BATCH, Copies, INTERVAL, LetterPublisher, Served};
use self::routes::Letter;
use super::alerts::{LetterAlerts, RETRY_MS};
use super::cluster::Cluster;
use super::imports::Imports;
use super::log::TopologyLog;
use super::log::agenda::Agenda;
use super::storage::QueueStorage;
use super::writers::{FormerWriters, LetterOrigin};
use crate::errors::unavailable;
use crate::message::Message;
use crate::message::record::header;
use crate::session::rights::{on_queue, on_topic};
use crate::topology::decoded::Decoded;
use crate::topology::entry::{Declared, Id, Kind, Route};
use crate::topology::names;
use crate::wire::fault::{Result, ensure};

/// How long a forwarder stays a member of the queue of the letters after the last one.
const LINGER: Duration = Duration::from_secs(5);

/// The size that the properties of another producer's record may have.
const FRAME_MAX: usize = 64 * 1024;

/// Consumes each dead-letter topic that this broker leads while it has letters. Any other has no member and no timer.
pub(super) struct DeadLetterForwarder {
    cluster: Arc<Cluster>,
    alerts: Arc<LetterAlerts>,
    log: Arc<TopologyLog>,
    storage: Arc<QueueStorage>,
    imports: Arc<Imports>,
    writers: Arc<FormerWriters>,
    letter_publisher: Arc<LetterPublisher>,
}

impl DeadLetterForwarder {
    pub(super) fn new(
        cluster: &Arc<Cluster>,
        alerts: &Arc<LetterAlerts>,
        log: &Arc<TopologyLog>,
        storage: &Arc<QueueStorage>,
        imports: &Arc<Imports>,
        writers: &Arc<FormerWriters>,
        letter_publisher: &Arc<LetterPublisher>,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            alerts: Arc::clone(alerts),
            log: Arc::clone(log),
            storage: Arc::clone(storage),
            imports: Arc::clone(imports),
            writers: Arc::clone(writers),
            letter_publisher: Arc::clone(letter_publisher),
        }
    }

    /// Watches the dead-letter topics with a replica on this broker, because it may become their leader at any time.
    pub(super) async fn run(self) {
        let forwarder = &self;
        let failures = &Attempts::default();
        let mut agenda = Agenda::new(Kind::Queue);
        let mut running = HashMap::<Id, Arc<Notify>>::new();
        let mut watchers = FuturesUnordered::new();
        loop {
            for queue in self.log.next_round(&mut agenda) {
                if self.report_lost_topic(&queue) {
                    agenda.revisit(queue.id, 4 * INTERVAL);
                }
                if let Some(outdated) = running.get(&queue.id) {
                    outdated.notify_one();
                } else if self.hosted_letters(&queue).is_some() {
                    let outdated = Arc::clone(running.entry(queue.id).or_default());
                    watchers.push(async move {
                        if let Err(fault) = forwarder.watch_letters(&queue, &outdated, failures).await {
                            tracing::debug!(queue = queue.name, error = fault.text, "stopped to forward dead letters");
                        }
                        queue.id
                    });
                }
            }

            let mut pause = std::pin::pin!(sleep(INTERVAL));
            loop {
                tokio::select! {
                    Some(id) = watchers.next() => {
                        running.remove(&id);
                        agenda.revisit(id, Duration::ZERO);
                    }
                    () = &mut pause => break,
                }
            }
        }
    }

    /// Waits for letters and for the leadership of their topic, and forwards them.
    async fn watch_letters(&self, queue: &Declared, outdated: &Notify, failures: &Attempts) -> Result<()> {
        while let Some(letters) = self.hosted_letters(queue) {
            let open = self.cluster.node().partitions().get(&first_partition(&letters)).cloned();
            let open = open.ok_or_else(|| unavailable("the replica is not open"))?;
            let mut leadership = open.group.leadership();
            let mut end = open.group.high_watermark();
            drop(open);
            end.mark_unchanged();
            let is_leader = leadership.borrow_and_update().is_serving;
            // Only the first partition is watched, so the member stays if an operator has added more.
            if is_leader && (self.has_local_letters(queue) || self.has_spread_letters(queue)) {
                return Box::pin(self.forward_stored(queue, failures)).await;
            }
            tokio::select! {
                changed = leadership.changed() => changed.map_err(unavailable)?,
                changed = end.changed(), if is_leader => changed.map_err(unavailable)?,
                () = outdated.notified() => {}
            }
        }
        Ok(())
    }

    /// Forwards the letters of a queue until this broker no longer leads their topic, or none has come for a while.
    async fn forward_stored(&self, queue: &Declared, failures: &Attempts) -> Result<()> {
        // A broker that is starting does not know all bindings yet.
        self.log.catch_up().await?;
        let topic = self.led_letters(queue).and_then(|topic_id| self.cluster.metadata().topic(topic_id).cloned());
        let Some(topic) = topic else { return Ok(()) };
        self.cluster.client().learn_topic(&topic.name, topic.id, 0).await?;

        let letters = names::dead_letters(&queue.native);
        let permits = MemberPermits {
            queue: on_queue(self.cluster.own_access(), &letters)?,
            topic: on_topic(self.cluster.own_access(), &topic.name)?,
        };
        let mut member = self.storage.join(&permits, &letters, &topic.name, "dead-letter exchange", 0)?;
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
                if self.letter_publisher.has_arrived(queue, copies, &mut served, failures).await {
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
        &self,
        queue: &Declared,
        partition: u32,
        record: v1::Record,
        served: &mut Served,
    ) -> Result<Copies> {
        ensure!(header(&record, DLQ_INCOMPLETE).is_none(), PreconditionFailed, "a dead letter has lost its content");
        let reason = plan::reason_of(header(&record, DLQ_CAUSE).map(|cause| &**cause));
        // The letters of a predecessor have waited for a route, and continue to.
        let own_topic = self.storage.own_topics(queue).first().map(ToString::to_string);
        let is_inherited =
            header(&record, DLQ_TOPIC_ID).zip(own_topic).is_some_and(|(source, own)| source[..] != *own.as_bytes());

        // A broker that lags behind may not know the route of a new policy.
        if !self.log.is_caught_up() {
            Box::pin(self.log.catch_up()).await?;
        }
        self.await_import(queue).await;

        let recorded = self.log.topology().recorded_routes(queue);
        let routes = plan::routes_of(Route::of(&queue.options()), recorded, reason, record.timestamp_ms);
        let origin = LetterOrigin::of(&record, partition, is_inherited);
        let mut letter = Letter::new(Message::of_record(record, &queue.name, FRAME_MAX), reason, routes);
        let was_held = match self.log.topology().decoded_mark(queue.id, Kind::Held) {
            Some(Decoded::Held { ends }) => origin.letter.is_before(ends),
            _ => false,
        };
        letter.is_kept |= is_inherited || was_held;
        letter.message.barred_keys =
            self.cluster.has_logins().then(|| self.writers.barred_keys(queue, &letter.message, &origin));
        self.letter_publisher.forward_for_owner(queue, letter, served).await
    }

    /// Holds the letters of a queue, in their order, while an import may not have completed their route.
    async fn await_import(&self, queue: &Declared) {
        let began = Instant::now();
        while self.imports.awaits_import(queue) && self.led_letters(queue).is_some() {
            if began.elapsed() > LINGER {
                self.alerts.report(queue, &self.imports.awaited_import(queue));
            }
            sleep(INTERVAL).await;
        }
    }

    /// Checks whether an operator has deleted the dead-letter topic of a declaration. The queue's leader reports that.
    fn report_lost_topic(&self, queue: &Declared) -> bool {
        // The topic for a policy is created again.
        let Some(native) = self.storage.native_of(queue).filter(|_| queue.own_options.next_exchange.is_some()) else {
            return false;
        };
        let is_lost =
            native.dead_letter_topic.is_none_or(|topic_id| self.cluster.borrow_metadata().topic(topic_id).is_none());
        if is_lost && self.cluster.leader(native.topic_id, 0) == Ok(self.cluster.me()) {
            let remedy = format!("tidelog queue alter {0} --dead-letter-topic {0}.dlq", native.name);
            self.alerts.report(queue, &format!("they are dropped, because their topic is deleted; run: {remedy}"));
        }
        is_lost
    }

    /// Returns the native queue of the letters to forward, if its first partition is assigned to this broker.
    fn hosted_letters(&self, queue: &Declared) -> Option<Arc<Queue>> {
        let letters = self.storage.letters_of(queue).filter(|_| self.storage.forwards_letters(queue))?;
        let metadata = self.cluster.metadata();
        let (_, first) = metadata.topic(letters.topic_id)?.partitions().next()?;
        first.replica_on(self.cluster.me()).map(|_| letters)
    }

    /// Returns the dead-letter topic of a queue, if this broker leads it.
    fn led_letters(&self, queue: &Declared) -> Option<TopicId> {
        Some(self.storage.letters_of(queue)?.topic_id)
            .filter(|topic_id| self.cluster.leader(*topic_id, 0) == Ok(self.cluster.me()))
    }

    /// Checks whether the replica on this broker knows of unsettled letters.
    fn has_local_letters(&self, queue: &Declared) -> bool {
        let Some(letters) = self.storage.letters_of(queue) else { return false };
        let identity = first_partition(&letters);
        let Some(open) = self.cluster.node().partitions().get(&identity).cloned() else { return false };
        let end = *open.group.high_watermark().borrow();
        open.group.look_at_queues(|queues| match queues.get(letters.number) {
            Some(state) => {
                let summary = &state.summary;
                summary.frontier < end || state.unsettled.len() + summary.delayed.len() + summary.blocked.len() > 0
            }
            None => letters.start(identity.partition) != end,
        })
    }

    /// Checks whether the dead-letter topic of a queue has several partitions.
    fn has_spread_letters(&self, queue: &Declared) -> bool {
        let Some(letters) = self.storage.letters_of(queue) else { return false };
        self.cluster.metadata().topic(letters.topic_id).is_some_and(|topic| topic.partition_count() > 1)
    }
}

fn first_partition(queue: &Queue) -> LogIdentity {
    LogIdentity { topic_id: queue.topic_id, partition: PartitionId::new(0) }
}
