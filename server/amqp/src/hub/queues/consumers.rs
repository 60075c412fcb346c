//! Lists the consumers of stored queues in `__amqp`, so that all brokers agree on the exclusive and the active one.

use std::sync::Arc;

use tidelog_broker::removal::Removal;

use super::endings::QueueDeleter;
use crate::hub::declarations::Declarations;
use crate::hub::live::{Lease, LiveEntries, Signal};
use crate::hub::log::TopologyLog;
use crate::hub::storage::{Phase, QueueStorage};
use crate::topology::entry::{Declared, Entry, Id, Kind};
use crate::wire::fault::{Result, ensure, fault};

/// Adds and removes the entries of consumers, and carries out `auto-delete` for queues.
pub(crate) struct Consumers {
    live: Arc<LiveEntries>,
    log: Arc<TopologyLog>,
    declarations: Arc<Declarations>,
    storage: Arc<QueueStorage>,
    deleter: Arc<QueueDeleter>,
}

impl Consumers {
    pub(in crate::hub) fn new(
        live: &Arc<LiveEntries>,
        log: &Arc<TopologyLog>,
        declarations: &Arc<Declarations>,
        storage: &Arc<QueueStorage>,
        deleter: &Arc<QueueDeleter>,
    ) -> Self {
        Self {
            live: Arc::clone(live),
            log: Arc::clone(log),
            declarations: Arc::clone(declarations),
            storage: Arc::clone(storage),
            deleter: Arc::clone(deleter),
        }
    }

    /// Registers a consumer of a stored queue. Of two that exclude each other, the first in the log stays.
    pub(crate) async fn attach(&self, queue: &Declared, entry: Entry, signal: &Arc<Signal>) -> Result<Lease> {
        let lease = self.live.lease(signal);
        let is_exclusive = entry.exclusive;
        let is_excluded = || {
            let topology = self.log.topology();
            let mut earlier = topology.of(queue.id, Kind::Consumer).take_while(|other| other.id != lease.id);
            earlier.any(|other| is_exclusive || other.exclusive)
        };
        if !is_excluded() {
            self.declarations
                .add(lease.id, Entry { target: queue.id, ..entry }, self.declarations.first_use(queue))
                .await?;
            ensure!(matches!(self.storage.phase(queue), Phase::Ready(_)), NotFound, "no {queue}");
            if !is_excluded() {
                return Ok(lease);
            }
        }
        self.declarations.remove(vec![lease.id]).await?;
        Err(fault!(AccessRefused, "{queue} in exclusive use"))
    }

    /// Removes consumers, and the `auto-delete` queues that lose their last one.
    pub(crate) async fn detach(&self, consumers: Vec<Id>) -> Result<()> {
        let mut changes = Vec::new();
        let mut queues = Vec::new();
        for id in consumers {
            let topology = self.log.topology();
            let Some(queue) = topology.get(id).and_then(|it| topology.get(it.target)) else { continue };
            changes.extend(queue.options().expires_ms.map(|_| Kind::Used.on(queue.id)));
            changes.push((id, None));
            queues.push(Arc::clone(queue));
        }
        self.log.write(changes).await?;
        for queue in queues {
            self.deleter
                .delete_if(&queue, Removal::AmqpQueueAbandoned, &|topology| topology.is_abandoned(queue.id))
                .await?;
        }
        Ok(())
    }
}
