//! The life of queues and of their consumers.
//!
//! A stored queue is an entry first, which decides between concurrent declarations. Then its topic and its native queue
//! are created, and the mark `Created` is set. Its deletion begins with the mark `Deleting`. Every step can be repeated
//! by another broker.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use tidelog_broker::access::Access;
use tidelog_broker::clock::now_ms;
use tidelog_client::embedded;
use tidelog_proto::ids::TopicName;
use tidelog_raft::metadata::Queue;
use tokio::time::timeout;

use super::{Hub, Lease, Live, Signal};
use crate::errors::{PATIENCE, Retries, unavailable};
use crate::exclusive::ExclusiveQueue;
use crate::session::Session;
use crate::session::meter::Meter;
use crate::topology::entry::{Change, Declared, Entry, Id, Kind, Storage, new_id};
use crate::topology::{Topology, names};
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
    /// Returns the queue with a native name. A queue that another protocol has created gets an entry.
    pub(crate) fn find_queue<'a>(&'a self, wanted: &'a Entry) -> BoxFuture<'a, Result<Option<Arc<Declared>>>> {
        Box::pin(async {
            let native = names::topic(&wanted.virtual_host, &wanted.name);
            if let Some(queue) = self.entry_of_queue(&native).await? {
                return Ok(self.open(&queue).await?.then_some(queue));
            }
            let Some(number) = self.native_queue(&native).map(|queue| queue.number.get()) else { return Ok(None) };
            let (id, virtual_host, name) = (new_id(), wanted.virtual_host.clone(), wanted.name.clone());
            let entry = Entry { virtual_host, name, durable: true, is_adopted: true, ..Kind::Queue.entry() };
            self.claim(id, entry, Some(created(id, number, Vec::new()))).await?;
            self.find_queue(wanted).await
        })
    }

    /// Returns the entry with a native name, which may still be created. Removes those of queues that have ended.
    pub(crate) async fn entry_of_queue(&self, native: &TopicName) -> Result<Option<Arc<Declared>>> {
        let known = self.known(Kind::Queue, native.as_str());
        if known.as_ref().is_some_and(|queue| queue.exclusive || matches!(self.phase(queue), Phase::Ready(_))) {
            return Ok(known);
        }
        loop {
            self.catch_up().await?;
            let Some(queue) = self.known(Kind::Queue, native.as_str()) else { return Ok(None) };
            match self.phase(&queue) {
                Phase::Deleting => self.delete_queue(&queue).await?,
                Phase::Stale => self.remove(vec![queue.id]).await?,
                _ => return Ok(Some(queue)),
            }
        }
    }

    /// Prepares this broker to use a queue. Returns `false` if it does not exist yet, or no longer.
    pub(crate) fn open<'a>(&'a self, queue: &'a Declared) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async {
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
                let is_own = self.own_topics(queue).contains(&topic_id);
                match embedded::learn_topic(&self.client, &topic, topic_id).await {
                    Ok(()) => drop(queue.storage.set(Storage::new(topic, topic_id, is_own))),
                    Err(error) => retries.after(error.into()).await?,
                }
            }
            Ok(true)
        })
    }

    /// Checks cheaply that a queue is prepared, and that no other protocol has deleted it since.
    pub(super) fn is_open(&self, queue: &Declared) -> bool {
        let Some(Storage { seen_in, .. }) = queue.storage.get() else { return queue.exclusive };
        let version = self.metadata.borrow().metadata_version().get();
        if seen_in.load(Ordering::Relaxed) < version && matches!(self.phase(queue), Phase::Ready(_)) {
            seen_in.fetch_max(version, Ordering::Relaxed);
        }
        seen_in.load(Ordering::Relaxed) >= version
    }

    /// Creates what is missing of a stored queue.
    pub(crate) async fn create_queue(&self, access: &Access, queue: &Declared) -> Result<()> {
        let retries = Retries::new();
        while matches!(self.phase(queue), Phase::Creating) {
            match timeout(PATIENCE, Box::pin(self.create_storage(access, queue))).await? {
                Ok((number, topics)) => self.write(vec![created(queue.id, number, topics)]).await?,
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

    pub(crate) fn delete_queue<'a>(&'a self, queue: &'a Declared) -> BoxFuture<'a, Result<()>> {
        Box::pin(async {
            if !queue.exclusive {
                self.write(vec![Kind::Deleting.on(queue.id)]).await?;
                self.delete_storage(queue).await?;
                // The mark now names metadata without the queue, so no broker adopts the queue from older metadata.
                self.write(vec![Kind::Deleting.on(queue.id)]).await?;
            }
            self.remove(vec![queue.id]).await
        })
    }

    /// Deletes a stored queue, unless a consumer or a use comes first.
    pub(super) async fn delete_if(
        &self,
        queue: &Declared,
        is_unused: &(dyn Fn(&Topology) -> bool + Sync),
    ) -> Result<()> {
        if self.write_if(is_unused, Kind::Deleting.on(queue.id)).await? {
            self.delete_queue(queue).await
        } else {
            Ok(())
        }
    }

    /// Deletes a queue for a client, and returns the number of its messages.
    pub(crate) async fn delete_checked(&self, queue: &Declared, if_unused: bool, if_empty: bool) -> Result<u64> {
        let check = |(messages, consumers): (u64, u64)| {
            ensure!(!if_unused || consumers == 0, PreconditionFailed, "{queue} in use");
            ensure!(!if_empty || messages == 0, PreconditionFailed, "{queue} not empty");
            Ok(messages)
        };
        let messages = check(self.counts(queue).await?)?;
        if if_empty && !queue.exclusive {
            // A publish is either confirmed before the mark, and counted now, or not confirmed.
            self.write(vec![Kind::Closing.on(queue.id)]).await?;
            if let Err(fault) = self.counts(queue).await.and_then(check) {
                return self.remove(vec![Kind::Closing.mark_of(queue.id)]).await.and(Err(fault));
            }
        }
        self.delete_queue(queue).await.map(|()| messages)
    }

    /// Returns the native queue of an entry, also during its deletion.
    pub(super) fn native_of(&self, queue: &Declared) -> Option<Arc<Queue>> {
        let number = self.topology.read().mark(queue.id, Kind::Created)?.queue_number;
        self.native_queue(&queue.native).filter(|native| native.number.get() == number)
    }

    /// Creates an exclusive queue in memory. Other connections find it only after it is [claimed](Self::claim).
    pub(crate) fn open_exclusive(&self, session: &Arc<Session>, entry: Entry) -> Arc<ExclusiveQueue> {
        let (id, meter) = (new_id(), Meter::new(&self.metrics.exclusive_bytes));
        let queue = ExclusiveQueue::new(Declared::new(id, entry), Arc::clone(session), meter, self.dead.clone());
        self.live.lock().insert(id, Live::Queue(Arc::clone(&queue)));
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
    pub(crate) fn detach(&self, consumers: Vec<Id>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let (mut changes, mut queues) = (Vec::new(), Vec::new());
            for id in consumers {
                let topology = self.topology.read();
                let Some(queue) = topology.get(id).and_then(|it| topology.get(it.target)) else { continue };
                changes.extend(queue.options.expires_ms.map(|_| Kind::Used.on(queue.id)));
                changes.push((id, None));
                queues.push(Arc::clone(queue));
            }
            self.write(changes).await?;
            for queue in queues {
                self.delete_if(&queue, &|topology| topology.is_abandoned(queue.id)).await?;
            }
            Ok(())
        })
    }

    /// Postpones the expiry of a stored queue, at most four times within its `x-expires`.
    pub(crate) async fn touch(&self, queue: &Declared) -> Result<()> {
        let is_due = |ms| self.topology.read().used_ms(queue) + ms / 4 < now_ms();
        let is_due = !queue.exclusive && queue.options.expires_ms.is_some_and(is_due);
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
