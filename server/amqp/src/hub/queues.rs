//! The life of queues and of their consumers.
//!
//! A stored queue is an entry first, which decides between concurrent declarations. Then its topic and its native queue
//! are created, and the mark `Created` is set. Its deletion begins with the mark `Deleting`. Every step can be repeated
//! by another broker.

mod endings;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidelog_broker::access::Access;
use tidelog_broker::removal::Removal;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::TopicName;
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::metadata::Queue;
use tokio::time::timeout;

use super::permitted::MayClaim;
use super::{Hub, Lease, Live, Signal};
use crate::errors::{PATIENCE, Retries, unavailable};
use crate::exclusive::ExclusiveQueue;
use crate::session::Session;
use crate::session::meter::Meter;
use crate::topology::entry::{Change, Declared, Entry, Id, Kind, Storage, new_id};
use crate::topology::names;
use crate::wire::fault::{Code, Result, ensure, fault};

/// How the entry of a stored queue relates to the metadata.
pub(super) enum Phase {
    Creating,
    /// This broker's metadata is older than the queue.
    Unknown,
    Ready(Arc<Queue>),
    Deleting,
    /// The native queue was deleted through another protocol.
    Stale,
}

impl Hub {
    /// Returns the queue with the name of `wanted`. A queue that another protocol has created is claimed for the
    /// virtual host, unless `may_claim` fails. A resting queue is an error, so that its messages are not dropped as
    /// unroutable.
    pub(crate) async fn find_queue(&self, wanted: &Entry, may_claim: MayClaim<'_>) -> Result<Option<Arc<Declared>>> {
        if let Some(queue) = self.entry_of_queue(wanted).await? {
            return Ok(self.open(&queue).await?.then_some(queue));
        }
        let wanted = &self.with_copied_name(wanted);
        let name = names::group(&wanted.native());
        let mirrors = Arc::clone(self.metadata().mirrors());
        let resting = mirrors.resting_queue(&name).cloned();
        let Some(native) = resting.or_else(|| self.adoptable(&wanted.native())) else { return Ok(None) };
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
        unclaimed.storage.get_or_init(|| Storage::new(self.topic_of(wanted.native()), native.topic_id, false));
        may_claim(&unclaimed)?;
        mirrors.check_not_resting(&name).map_err(|error| fault!(ResourceLocked, "{error}"))?;
        self.claim(id, entry, Some(created(id, native.number.get(), Vec::new()))).await?;
        Box::pin(self.find_queue(wanted, may_claim)).await
    }

    /// Gives a queue without an entry the spare name that it had before a mirror or a restore, or else its usual one.
    pub(crate) fn with_copied_name(&self, wanted: &Entry) -> Entry {
        let state = self.metadata();
        let exists = |name: GroupId| state.queue(&name).or_else(|| state.mirrors().resting_queue(&name)).is_some();
        let is_copied = |name: &str| {
            !wanted.exclusive && GroupId::new(name).is_ok_and(exists) && self.holder(Kind::Queue, name).is_none()
        };
        let spare = names::copied_spare(&wanted.virtual_host, &wanted.name, is_copied);
        Entry { native_name: spare.unwrap_or_default(), ..wanted.clone() }
    }

    /// Returns a native queue that no virtual host has.
    pub(crate) fn adoptable(&self, native: &TopicName) -> Option<Arc<Queue>> {
        self.native_queue(native).filter(|_| self.holder(Kind::Queue, native.as_str()).is_none())
    }

    /// Returns the entry of a queue, which may still be created. Ends one that another protocol has deleted.
    pub(crate) async fn entry_of_queue(&self, wanted: &Entry) -> Result<Option<Arc<Declared>>> {
        let known = self.known(wanted);
        if known.as_ref().is_some_and(|queue| queue.exclusive || matches!(self.phase(queue), Phase::Ready(_))) {
            return Ok(known);
        }
        loop {
            self.catch_up().await?;
            let Some(queue) = self.known(wanted) else { return Ok(None) };
            match self.phase(&queue) {
                Phase::Deleting => {}
                Phase::Stale => self.end_stale(&queue).await?,
                _ => return Ok(Some(queue)),
            }
        }
    }

    /// Gives a new queue a native name that no other entry has. After `Unavailable`, the caller looks for the queue
    /// again. If the queue can only take the name of its predecessor, returns that, which the caller must remove.
    pub(crate) async fn choose_native_name(&self, access: &Access, wanted: &mut Entry) -> Result<Option<Id>> {
        let mut number = 0;
        *wanted = self.with_copied_name(wanted);
        wanted.is_successor = false;
        while let Some(holder) = self.holder(Kind::Queue, wanted.native().as_str()).or_else(|| self.heir(wanted)) {
            let has_ended = holder.has_ended();
            let is_outdated =
                if has_ended { self.await_deletion(&holder).await? } else { holder.is_named_like(wanted) };
            ensure!(!is_outdated, Unavailable, "other clients keep replacing {wanted}");
            number += 1;
            let spare = names::spare(&wanted.virtual_host, &wanted.name, number);
            if !holder.is_named_like(wanted) {
                self.check_separation(wanted)?;
            } else if access.in_virtual_host(&wanted.virtual_host).may(Operation::Alter, Resource::Group(&spare))
                && self.check_separation(wanted).is_ok()
            {
                wanted.is_successor |= number == 1;
            } else {
                let is_vacated = Box::pin(self.vacate(&holder)).await?;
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

    /// Returns a successor in another virtual host that uses the rules of the native name of `wanted`.
    fn heir(&self, wanted: &Entry) -> Option<Arc<Declared>> {
        let topology = self.topology.read();
        let mut successors = topology.successors().filter(|it| !it.is_named_like(wanted));
        successors.find(|it| it.usual_name() == Some(wanted.native())).cloned()
    }

    /// Prepares this broker to use a queue. Returns `false` if it does not exist yet, or no longer.
    pub(crate) async fn open(&self, queue: &Declared) -> Result<bool> {
        let retries = Retries::new();
        while !self.is_open(queue) {
            let topic_id = match self.phase(queue) {
                Phase::Ready(native) => native.topic_id,
                Phase::Unknown => {
                    retries.after(unavailable("the metadata of this broker lags behind")).await?;
                    continue;
                }
                _ => return Ok(false),
            };
            let Some(topic) = self.metadata().topic(topic_id).map(|it| it.name.clone()) else { return Ok(false) };
            // Its creator may not have attached the topic for the dead letters of a policy yet.
            if queue.options().next_exchange != queue.own_options.next_exchange {
                self.enforce_or_alert(queue).await?;
            }
            let is_own = self.own_topics(queue).contains(&topic_id);
            match self.client.learn_topic(&topic, topic_id, 0).await {
                Ok(()) => drop(queue.storage.set(Storage::new(topic, topic_id, is_own))),
                Err(error) => retries.after(error.into()).await?,
            }
        }
        Ok(true)
    }

    /// Checks cheaply that a queue is prepared, and that no other protocol has deleted it since.
    pub(super) fn is_open(&self, queue: &Declared) -> bool {
        let Some(Storage { seen_in, .. }) = queue.storage.get() else { return queue.exclusive };
        let version = self.metadata.borrow().metadata_version().get();
        if seen_in.load(Ordering::Relaxed) < version && matches!(self.phase(queue), Phase::Ready(_)) {
            seen_in.fetch_max(version, Ordering::Relaxed);
        }
        seen_in.load(Ordering::Relaxed) >= version && !queue.has_ended()
    }

    /// Creates what is missing of a stored queue.
    pub(crate) async fn create_queue(&self, access: &Access, queue: &Declared) -> Result<()> {
        let retries = Retries::new();
        while matches!(self.phase(queue), Phase::Creating) {
            match timeout(PATIENCE, Box::pin(self.create_storage(access, queue))).await? {
                Ok((number, topics)) => {
                    let sealed = self.lacks_seal_mark(queue).then(|| self.seal_mark(queue, vec![0]));
                    self.write(sealed.into_iter().chain([created(queue.id, number, topics)]).collect()).await?;
                }
                Err(fault) if fault.code == Code::Unavailable => retries.after(fault).await?,
                Err(fault) => {
                    // Another declaration may have succeeded meanwhile, or may be about to.
                    let is_failed = !queue.creates_topic || self.native_queue(&queue.native).is_none();
                    if is_failed && matches!(self.phase(queue), Phase::Creating) {
                        self.delete_topics(self.new_topics(queue)).await?;
                        self.remove(vec![queue.id]).await?;
                    }
                    return Err(fault);
                }
            }
        }
        Ok(())
    }

    /// Returns the native queue of an entry, also during its deletion.
    pub(super) fn native_of(&self, queue: &Declared) -> Option<Arc<Queue>> {
        let number = self.topology.read().mark(queue.id, Kind::Created)?.queue_number;
        self.native_queue(&queue.native).filter(|native| native.number.get() == number)
    }

    /// Creates an exclusive queue in memory. Other connections find it only after it is [claimed](Self::claim).
    pub(crate) fn open_exclusive(&self, session: &Arc<Session>, entry: Entry) -> Arc<ExclusiveQueue> {
        let (id, meter) = (new_id(), Meter::new(&self.metrics.exclusive_bytes));
        let queue =
            ExclusiveQueue::new(Declared::new(id, entry), Arc::clone(session), meter, self.dead.clone(), self.node());
        // Under this lock, the queue misses no change of a policy.
        let topology = self.topology.read();
        topology.configure(&queue.declared);
        self.live.lock().insert(id, Live::Queue(Arc::clone(&queue)));
        drop(topology);
        session.exclusive_queues.lock().insert(id);
        queue
    }

    pub(crate) fn close_exclusive(&self, id: Id) {
        if let Some(queue) = self.exclusive(id) {
            self.live.lock().remove(&id);
            queue.delete();
        }
    }

    /// Registers a consumer of a stored queue. Of two that exclude each other, the first in the log stays.
    pub(crate) async fn attach(
        self: &Arc<Self>,
        queue: &Declared,
        entry: Entry,
        signal: &Arc<Signal>,
    ) -> Result<Lease> {
        let (lease, is_exclusive) = (self.lease(signal), entry.exclusive);
        let is_excluded = || {
            let topology = self.topology.read();
            let mut earlier = topology.of(queue.id, Kind::Consumer).take_while(|other| other.id != lease.id);
            earlier.any(|other| is_exclusive || other.exclusive)
        };
        if !is_excluded() {
            self.add(lease.id, Entry { target: queue.id, ..entry }, self.first_use(queue)).await?;
            ensure!(matches!(self.phase(queue), Phase::Ready(_)), NotFound, "no {queue}");
            if !is_excluded() {
                return Ok(lease);
            }
        }
        self.remove(vec![lease.id]).await?;
        Err(fault!(AccessRefused, "{queue} in exclusive use"))
    }

    /// Removes consumers, and the `auto-delete` queues that lose their last one.
    pub(crate) async fn detach(&self, consumers: Vec<Id>) -> Result<()> {
        let (mut changes, mut queues) = (Vec::new(), Vec::new());
        for id in consumers {
            let topology = self.topology.read();
            let Some(queue) = topology.get(id).and_then(|it| topology.get(it.target)) else { continue };
            changes.extend(queue.options().expires_ms.map(|_| Kind::Used.on(queue.id)));
            changes.push((id, None));
            queues.push(Arc::clone(queue));
        }
        self.write(changes).await?;
        for queue in queues {
            self.delete_if(&queue, Removal::AmqpQueueAbandoned, &|topology| topology.is_abandoned(queue.id)).await?;
        }
        Ok(())
    }

    /// Postpones the expiry of a stored queue, at most four times within its `x-expires`.
    pub(crate) async fn touch(&self, queue: &Declared) -> Result<()> {
        let is_due = |ms: i64| {
            let topology = self.topology.read();
            let used = topology.last_use(queue);
            used.is_dormant
                || used.time_ms + ms / 4 < self.now_ms()
                || used.read_at.elapsed() > Duration::from_millis(ms.unsigned_abs() / 4)
        };
        let is_due = !queue.exclusive && queue.options().expires_ms.is_some_and(is_due);
        if is_due { self.write(vec![Kind::Used.on(queue.id)]).await } else { Ok(()) }
    }

    pub(super) fn phase(&self, queue: &Declared) -> Phase {
        let (state, topology) = (self.metadata(), self.topology.read());
        match topology.mark(queue.id, Kind::Created).map(|mark| mark.queue_number) {
            _ if topology.mark(queue.id, Kind::Deleting).is_some() => Phase::Deleting,
            None if topology.get(queue.id).is_none() => Phase::Stale,
            None => Phase::Creating,
            Some(number) if number > state.last_queue().get() => Phase::Unknown,
            Some(number) => {
                let native = state.queue(&names::group(&queue.native)).filter(|it| it.number.get() == number);
                native.cloned().map_or(Phase::Stale, Phase::Ready)
            }
        }
    }
}

fn created(target: Id, queue_number: u32, topic_ids: Vec<u8>) -> Change {
    (Kind::Created.mark_of(target), Some(Entry { target, queue_number, topic_ids, ..Kind::Created.entry() }))
}
