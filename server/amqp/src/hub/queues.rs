//! Finds, creates and opens queues.
//!
//! A stored queue is an entry first, which decides between concurrent declarations. Then its topic and its native queue
//! are created, and the mark `Created` is set. Its deletion begins with the mark `Deleting`. Every step can be repeated
//! by another broker.

pub(super) mod consumers;
pub(super) mod endings;

use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::access::Access;
use tidelog_proto::security::{Operation, Resource};
use tokio::time::timeout;

use self::endings::QueueDeleter;
use super::cluster::Cluster;
use super::declarations::Declarations;
use super::log::TopologyLog;
use super::permitted::MayClaim;
use super::policies::reconciler::PolicyReconciler;
use super::storage::{Phase, QueueStorage};
use super::writers::FormerWriters;
use crate::errors::{PATIENCE, Retries, unavailable};
use crate::topology::decoded::Decoded;
use crate::topology::entry::{Declared, Entry, Id, Kind, Storage, new_id};
use crate::topology::names;
use crate::wire::fault::{Code, Result, ensure, fault};

/// Turns the name of a queue into an entry whose storage this broker can use.
pub(crate) struct Queues {
    cluster: Arc<Cluster>,
    log: Arc<TopologyLog>,
    declarations: Arc<Declarations>,
    storage: Arc<QueueStorage>,
    reconciler: Arc<PolicyReconciler>,
    writers: Arc<FormerWriters>,
    deleter: Arc<QueueDeleter>,
}

impl Queues {
    pub(super) fn new(
        cluster: &Arc<Cluster>,
        log: &Arc<TopologyLog>,
        declarations: &Arc<Declarations>,
        storage: &Arc<QueueStorage>,
        reconciler: &Arc<PolicyReconciler>,
        writers: &Arc<FormerWriters>,
        deleter: &Arc<QueueDeleter>,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            log: Arc::clone(log),
            declarations: Arc::clone(declarations),
            storage: Arc::clone(storage),
            reconciler: Arc::clone(reconciler),
            writers: Arc::clone(writers),
            deleter: Arc::clone(deleter),
        }
    }

    /// Returns the queue with the name of `wanted`. A queue that another protocol has created is claimed for the
    /// virtual host, unless `may_claim` fails. A resting queue is an error, so that its messages are not dropped as
    /// unroutable.
    pub(crate) async fn find_queue(&self, wanted: &Entry, may_claim: MayClaim<'_>) -> Result<Option<Arc<Declared>>> {
        if let Some(queue) = self.entry_of_queue(wanted).await? {
            return Ok(self.open(&queue).await?.then_some(queue));
        }

        let wanted = &self.storage.with_copied_name(wanted);
        let name = names::group(&wanted.native());
        let mirrors = Arc::clone(self.cluster.metadata().mirrors());
        let resting = mirrors.resting_queue(&name).cloned();
        let Some(native) = resting.or_else(|| self.storage.adoptable(&wanted.native())) else { return Ok(None) };

        let id = new_id();
        let entry = Entry {
            virtual_host: wanted.virtual_host.clone(),
            name: wanted.name.clone(),
            native_name: wanted.native_name.clone(),
            durable: true,
            is_adopted: true,
            ..Kind::Queue.entry()
        };
        let unclaimed = Declared::new(id, entry.clone());
        unclaimed.storage.get_or_init(|| Storage::new(self.cluster.topic_of(wanted.native()), native.topic_id, false));

        may_claim(&unclaimed)?;
        mirrors.check_not_resting(&name).map_err(|error| fault!(ResourceLocked, "{error}"))?;
        let created = Decoded::Created { queue_number: native.number.get(), topic_ids: &[] };
        self.declarations.claim(id, entry, Some(created.on(id))).await?;
        Box::pin(self.find_queue(wanted, may_claim)).await
    }

    /// Returns the entry of a queue, which may still be created. Ends one that another protocol has deleted.
    pub(crate) async fn entry_of_queue(&self, wanted: &Entry) -> Result<Option<Arc<Declared>>> {
        let known = self.log.known(wanted);
        if known.as_ref().is_some_and(|queue| queue.exclusive || matches!(self.storage.phase(queue), Phase::Ready(_))) {
            return Ok(known);
        }
        loop {
            self.log.catch_up().await?;
            let Some(queue) = self.log.known(wanted) else { return Ok(None) };
            match self.storage.phase(&queue) {
                Phase::Deleting => {}
                Phase::Stale => self.deleter.end_stale(&queue).await?,
                _ => return Ok(Some(queue)),
            }
        }
    }

    /// Gives a new queue a native name that no other entry has. After `Unavailable`, the caller looks for the queue
    /// again. If the queue can only take the name of its predecessor, returns that, which the caller must remove.
    pub(crate) async fn choose_native_name(&self, access: &Access, wanted: &mut Entry) -> Result<Option<Id>> {
        let mut number = 0;
        *wanted = self.storage.with_copied_name(wanted);
        wanted.is_successor = false;
        while let Some(holder) =
            self.log.holder(Kind::Queue, wanted.native().as_str()).or_else(|| self.foreign_successor(wanted))
        {
            let has_ended = holder.has_ended();
            let is_outdated =
                if has_ended { self.deleter.await_deletion(&holder).await? } else { holder.is_named_like(wanted) };
            ensure!(!is_outdated, Unavailable, "other clients keep replacing {wanted}");

            number += 1;
            let spare = names::spare(&wanted.virtual_host, &wanted.name, number);
            let is_predecessor = holder.is_named_like(wanted);
            if !is_predecessor
                || access.in_virtual_host(&wanted.virtual_host).may(Operation::Alter, Resource::Group(&spare))
            {
                wanted.is_successor |= is_predecessor && number == 1;
            } else {
                let is_vacated = Box::pin(self.deleter.vacate(&holder)).await?;
                let native = &holder.native;
                ensure!(
                    is_vacated,
                    Unavailable,
                    "the deleted {wanted} still forwards its dead letters; bind a queue with room for them, or give \
                     them up by deleting the topics {native} and {native}.dlq"
                );
                return Ok(Some(holder.id));
            }
            wanted.native_name = spare;
        }
        Ok(None)
    }

    /// Prepares this broker to use a queue. Returns `false` if it does not exist yet, or no longer.
    pub(crate) async fn open(&self, queue: &Declared) -> Result<bool> {
        let retries = Retries::new();
        while !self.storage.is_open(queue) {
            let topic_id = match self.storage.phase(queue) {
                Phase::Ready(native) => native.topic_id,
                Phase::Unknown => {
                    retries.after(unavailable("the metadata of this broker lags behind")).await?;
                    continue;
                }
                _ => return Ok(false),
            };
            let Some(topic) = self.cluster.metadata().topic(topic_id).map(|it| it.name.clone()) else {
                return Ok(false);
            };

            // Its creator may not have attached the topic for the dead letters of a policy yet.
            if queue.options().next_exchange != queue.own_options.next_exchange {
                self.reconciler.enforce_or_alert(queue).await?;
            }
            let is_own = self.storage.own_topics(queue).contains(&topic_id);
            match self.cluster.client().learn_topic(&topic, topic_id, 0).await {
                Ok(()) => drop(queue.storage.set(Storage::new(topic, topic_id, is_own))),
                Err(error) => retries.after(error.into()).await?,
            }
        }
        Ok(true)
    }

    /// Creates what is missing of a stored queue.
    pub(crate) async fn create_queue(&self, access: &Access, queue: &Declared) -> Result<()> {
        let retries = Retries::new();
        while matches!(self.storage.phase(queue), Phase::Creating) {
            match timeout(PATIENCE, Box::pin(self.storage.create_storage(access, queue))).await? {
                Ok((queue_number, topic_ids)) => {
                    let created = Decoded::Created { queue_number, topic_ids: &topic_ids }.on(queue.id);
                    let sealed = self.writers.lacks_seal_mark(queue).then(|| self.writers.seal_mark(queue, vec![0]));
                    self.log.write(sealed.into_iter().chain([created]).collect()).await?;
                }
                Err(fault) if fault.code == Code::Unavailable => retries.after(fault).await?,
                Err(fault) => {
                    // Another declaration may have succeeded meanwhile, or may be about to.
                    let is_failed = !queue.creates_topic || self.cluster.native_queue(&queue.native).is_none();
                    if is_failed && matches!(self.storage.phase(queue), Phase::Creating) {
                        self.storage.delete_new_topics(queue).await?;
                        self.declarations.remove(vec![queue.id]).await?;
                    }
                    return Err(fault);
                }
            }
        }
        Ok(())
    }

    /// Postpones the expiry of a stored queue, at most four times within its `x-expires`.
    pub(crate) async fn touch(&self, queue: &Declared) -> Result<()> {
        let is_due = |ms: i64| {
            let topology = self.log.topology();
            let used = topology.last_use(queue);
            used.is_dormant
                || used.time_ms + ms / 4 < self.cluster.now_ms()
                || used.read_at.elapsed() > Duration::from_millis(ms.unsigned_abs() / 4)
        };
        let is_due = !queue.exclusive && queue.options().expires_ms.is_some_and(is_due);
        if is_due { self.log.write(vec![Kind::Used.on(queue.id)]).await } else { Ok(()) }
    }

    /// Returns a successor in another virtual host that uses the rules of the native name of `wanted`.
    fn foreign_successor(&self, wanted: &Entry) -> Option<Arc<Declared>> {
        let topology = self.log.topology();
        let mut successors = topology.successors().filter(|it| !it.is_named_like(wanted));
        successors.find(|it| it.usual_name() == Some(wanted.native())).cloned()
    }
}
