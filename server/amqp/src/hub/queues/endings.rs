//! Deletes queues.
//!
//! A stored queue ends for its clients with the mark `Deleting`. Its storage stays until all messages that were rejected
//! or have expired by then are forwarded. A client waits only briefly for that; the sweep continues without a limit, also
//! after a restart.

use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::access::permission::DeleteGroup;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::queue_manager::QueueManager as _;
use tidelog_broker::queues::share::handover;
use tidelog_broker::removal::Removal;
use tokio::time::timeout;

use crate::hub::cluster::{CALL_TIMEOUT, Cluster, back_off};
use crate::hub::declarations::Declarations;
use crate::hub::log::TopologyLog;
use crate::hub::storage::QueueStorage;
use crate::hub::storage::backlog::Backlog;
use crate::hub::storage::native::{NativeQueues, unsettled};
use crate::topology::Topology;
use crate::topology::decoded::Decoded;
use crate::topology::entry::{Declared, Entry, Kind};
use crate::wire::fault::{Result, ensure, fault};

/// How long after the end of a queue its deletion, and a declaration of its name, wait for its letters.
const CLIENT_WAIT: Duration = Duration::from_secs(5);

/// Takes a queue through the steps of its deletion. Any broker can repeat each step.
pub(crate) struct QueueDeleter {
    cluster: Arc<Cluster>,
    log: Arc<TopologyLog>,
    declarations: Arc<Declarations>,
    native: Arc<NativeQueues>,
    storage: Arc<QueueStorage>,
    backlog: Arc<Backlog>,
}

impl QueueDeleter {
    pub(in crate::hub) fn new(
        cluster: &Arc<Cluster>,
        log: &Arc<TopologyLog>,
        declarations: &Arc<Declarations>,
        native: &Arc<NativeQueues>,
        storage: &Arc<QueueStorage>,
        backlog: &Arc<Backlog>,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            log: Arc::clone(log),
            declarations: Arc::clone(declarations),
            native: Arc::clone(native),
            storage: Arc::clone(storage),
            backlog: Arc::clone(backlog),
        }
    }

    /// Deletes a queue for a client, and returns the number of its ready and delayed messages.
    pub(crate) async fn delete_checked(
        &self,
        _: &Permit<DeleteGroup>,
        queue: &Declared,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<u64> {
        let check = async || {
            let counts = self.storage.all_counts(queue).await?;
            let messages = counts.ready + counts.delayed;
            ensure!(!if_unused || counts.consumers == 0, PreconditionFailed, "{queue} in use");
            ensure!(!if_empty || messages == 0, PreconditionFailed, "{queue} not empty");
            Ok(messages)
        };
        let messages = check().await?;
        if queue.exclusive {
            return self.declarations.remove(vec![queue.id]).await.map(|()| messages);
        }

        let unshared = Box::pin(handover::before_deletion(
            self.cluster.node(),
            &self.cluster.protocol().queues,
            self.cluster.own_access(),
            queue.native.as_str(),
        ))
        .await;
        unshared.map_err(|error| fault!(PreconditionFailed, "{}", error.message))?;

        if if_empty {
            // A publish is either confirmed before the mark, and counted now, or not confirmed.
            self.log.write(vec![Kind::Closing.on(queue.id)]).await?;
            if let Err(fault) = check().await {
                return self.declarations.remove(vec![Kind::Closing.mark_of(queue.id)]).await.and(Err(fault));
            }
        }
        self.log.write(vec![Kind::Deleting.on(queue.id)]).await?;
        self.await_deletion(queue).await.map(|_| messages)
    }

    /// Ends a stored queue, unless a consumer or a use comes first. Leaves one with dead letters to the sweep.
    pub(in crate::hub) async fn delete_if(
        &self,
        queue: &Declared,
        reason: Removal,
        is_unused: &(dyn Fn(&Topology) -> bool + Sync),
    ) -> Result<()> {
        // A delay queue is meant to outlive its messages, even if the cluster has stored them late.
        let is_outlived =
            |ttl_ms: &i64| reason == Removal::AmqpQueueExpired && Some(*ttl_ms) <= queue.options().expires_ms;
        let grace_ms = queue.options().ttl_ms.filter(is_outlived).unwrap_or(0);

        let may_end = |topology: &Topology| !queue.has_ended() && is_unused(topology);
        let has_ended = self.log.write_if(&may_end, Decoded::Deleting { grace_ms }.on(queue.id)).await?;
        self.cluster.count_removed(reason, has_ended.into());
        if has_ended && !self.storage.forwards_letters(queue) { self.finish_deletion(queue).await } else { Ok(()) }
    }

    /// Ends a queue that another protocol has deleted. If that has left its dead letters, they are still forwarded.
    pub(in crate::hub) async fn end_stale(&self, queue: &Declared) -> Result<()> {
        if self.storage.letters_of(queue).is_some() {
            self.log.write(vec![Kind::Deleting.on(queue.id)]).await
        } else {
            self.declarations.remove(vec![queue.id]).await
        }
    }

    /// Waits until a queue that has ended is deleted. Returns `false` if its letters take longer than a client waits.
    pub(super) async fn await_deletion(&self, queue: &Declared) -> Result<bool> {
        if !self.storage.forwards_letters(queue) {
            return self.finish_deletion(queue).await.map(|()| true);
        }
        // Only the sweep drains a queue. The calls name it, so those of a second task could reach its successor.
        loop {
            let ended_at = self.log.topology().mark(queue.id, Kind::Deleting).map(|mark| mark.read_at);
            match ended_at {
                None => return self.log.catch_up().await.map(|()| true),
                Some(at) if at.elapsed() >= CLIENT_WAIT => return Ok(false),
                Some(at) => back_off(at).await,
            }
        }
    }

    /// Deletes the topic of an ended queue whose letters all wait in their own topic, for an exchange that does not
    /// exist. Returns whether only that topic is left, which a successor can take over.
    pub(super) async fn vacate(&self, queue: &Declared) -> Result<bool> {
        let exchange = queue.own_options.next_exchange.clone().filter(|name| !name.is_empty());
        let Some(name) = exchange.filter(|_| queue.options().keeps_letters) else { return Ok(false) };
        let exchange = Entry { virtual_host: queue.virtual_host.clone(), name, ..Kind::Exchange.entry() };
        let Some(mark) = self.log.topology().mark(queue.id, Kind::Deleting).cloned() else { return Ok(false) };
        if self.declarations.find_exchange(&exchange).await?.is_some() || !self.backlog.has_letters(queue).await? {
            return Ok(false);
        }

        let Some(native) = self.storage.native_of(queue) else { return Ok(!self.cluster.has_topic(&queue.native)) };
        let is_shared = self.cluster.metadata().queues().any(|other| {
            other.number != native.number
                && (other.topic_id == native.topic_id || other.dead_letter_topic == Some(native.topic_id))
        });
        if is_shared
            || !self.storage.is_self_contained(&native)
            || self.backlog.owes_letters(queue, &native, &mark).await?
        {
            return Ok(false);
        }

        let left = self.native.describe(&native).await?.partitions.iter().map(unsettled).sum();
        if self.native.delete_topics(vec![native.topic_id]).await? {
            self.cluster.count_removed(Removal::AmqpQueueDeleted, left);
        }
        Ok(true)
    }

    /// Checks whether the dead-letter topic of a new queue was created for its predecessor.
    pub(crate) fn inherits_letters(&self, wanted: &Entry) -> bool {
        self.log.holder(Kind::Queue, wanted.native().as_str()).is_some_and(|holder| {
            holder.has_ended() && holder.is_named_like(wanted) && self.storage.letters_of(&holder).is_some()
        })
    }

    /// Deletes a queue that has ended, however long its letters take.
    pub(in crate::hub) async fn finish_deletion(&self, queue: &Declared) -> Result<()> {
        let Some(mark) = self.log.topology().mark(queue.id, Kind::Deleting).cloned() else { return Ok(()) };
        if self.storage.forwards_letters(queue) {
            // Exchanges with `auto-delete` do not wait for the letters.
            let bindings = self.log.topology().of(queue.id, Kind::Binding).map(|binding| binding.id).collect();
            self.declarations.remove(bindings).await?;
            tokio::select! {
                drained = self.backlog.drain(queue, &mark) => drained?,
                // A successor has taken the letters over.
                () = self.await_removal(&mark) => return Ok(()),
            }
        }
        self.delete_drained(queue).await
    }

    async fn await_removal(&self, mark: &Declared) {
        while self.log.topology().get(mark.id).is_some() {
            back_off(mark.read_at).await;
        }
    }

    async fn delete_drained(&self, queue: &Declared) -> Result<()> {
        let mut left = 0;
        // A queue without a leader can be deleted too.
        if let Some(native) = self.storage.native_of(queue)
            && let Ok(Ok(described)) = timeout(CALL_TIMEOUT, self.native.describe(&native)).await
        {
            left = described.partitions.iter().map(unsettled).sum();
        }
        if self.storage.delete_storage(queue).await? {
            self.cluster.count_removed(Removal::AmqpQueueDeleted, left);
        }

        // The mark now names metadata without the queue, so no broker adopts the queue from older metadata.
        self.log.write(vec![Kind::Deleting.on(queue.id)]).await?;
        self.declarations.remove(vec![queue.id]).await
    }
}
