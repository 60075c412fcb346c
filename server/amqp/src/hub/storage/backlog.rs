//! Waits for the dead letters of queues, before their storage or their route is removed.
//!
//! A message moves only one way: it waits in its queue, is dead there, waits in the queue of the letters, and is
//! forwarded. Looking at these stages in their order therefore misses none.

use std::sync::Arc;

use futures_util::future::try_join_all;
use tidelog_proto::api::v1;
use tidelog_proto::queue::EXPIRES_AT;
use tidelog_raft::metadata::Queue;
use tokio::time::{Instant, timeout};

use super::native::{NativeQueues, WAITING, is_measured, kept, ready};
use super::{QueueStorage, length_max};
use crate::errors::{PATIENCE, Retries};
use crate::hub::cluster::{Cluster, back_off};
use crate::hub::live::LiveEntries;
use crate::hub::log::TopologyLog;
use crate::hub::mirrored::UnboundQueues;
use crate::message::record::header;
use crate::topology::decoded::Decoded;
use crate::topology::entry::{Declared, Kind};
use crate::wire::fault::{Code, Result, ensure, fault};

/// Follows the messages of a queue until they are forwarded. The forwarder, on any broker, moves them.
pub(crate) struct Backlog {
    cluster: Arc<Cluster>,
    live: Arc<LiveEntries>,
    log: Arc<TopologyLog>,
    native: Arc<NativeQueues>,
    storage: Arc<QueueStorage>,
    unbound: Arc<UnboundQueues>,
}

impl Backlog {
    pub(in crate::hub) fn new(
        cluster: &Arc<Cluster>,
        live: &Arc<LiveEntries>,
        log: &Arc<TopologyLog>,
        native: &Arc<NativeQueues>,
        storage: &Arc<QueueStorage>,
        unbound: &Arc<UnboundQueues>,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            live: Arc::clone(live),
            log: Arc::clone(log),
            native: Arc::clone(native),
            storage: Arc::clone(storage),
            unbound: Arc::clone(unbound),
        }
    }

    /// Waits until a queue has forwarded all messages that were dead or expired at its `mark`.
    pub(in crate::hub) async fn drain(&self, queue: &Declared, mark: &Declared) -> Result<()> {
        let retries = Retries::new();
        loop {
            let drained = async {
                self.log.catch_up().await?;
                // Storage that this broker does not know yet would count as deleted.
                let number = self.log.topology().queue_number(queue.id);
                let is_known = number <= Some(self.cluster.metadata().last_queue().get());
                ensure!(is_known, Unavailable, "the metadata of this broker lags behind");
                self.await_expiry(queue, grace_end_ms(mark)).await?;
                self.await_letters(queue).await
            };
            match drained.await {
                // An operator has deleted a part of the storage. What is left of it decides.
                Err(fault) if fault.code == Code::NotFound => {
                    retries.after(Code::Unavailable.because(&fault.text)).await?;
                }
                Err(fault) => retries.after(fault).await?,
                Ok(()) => return Ok(()),
            }
        }
    }

    /// Waits until the present dead letters that may pass an exchange are routed.
    pub(crate) async fn await_letters_through(&self, exchange: &Declared) -> Result<()> {
        // Letters without a route then wait for one.
        if self.unbound.missing_bindings(&exchange.virtual_host).is_some() {
            return Ok(());
        }
        let queues: Vec<Arc<Declared>> = {
            let topology = self.log.topology();
            let exchanges = topology.leading_to(exchange.id);
            let may_pass =
                |queue: &Declared| topology.next_exchange(queue).is_some_and(|it| exchanges.contains(&it.id));
            // Letters that wait for a route cannot be lost.
            topology
                .all(Kind::Queue)
                .filter(|queue| may_pass(queue) && !queue.options().keeps_letters)
                .cloned()
                .collect()
        };
        let waits: Vec<_> = queues.iter().map(|queue| self.await_routing(queue)).collect();
        try_join_all(waits).await.map(drop)
    }

    /// Checks whether letters wait in the dead-letter topic of a queue.
    pub(in crate::hub) async fn has_letters(&self, queue: &Declared) -> Result<bool> {
        let Some(letters) = self.storage.letters_of(queue) else { return Ok(false) };
        Ok(self.native.describe(&letters).await?.partitions.iter().any(|it| it.first_unsettled_offset < it.end_offset))
    }

    /// Checks whether messages that were dead or expired at the `mark` of a queue are not in its dead-letter topic yet.
    pub(in crate::hub) async fn owes_letters(&self, queue: &Declared, native: &Queue, mark: &Declared) -> Result<bool> {
        let is_due = |record: &v1::Record| expires_ms(record).is_some_and(|at| at <= grace_end_ms(mark));
        for partition in self.native.confirmed_partitions(native).await? {
            if overflows(queue, native, &partition)
                || self.native.has_record(native, &partition, &WAITING, &is_due).await?
            {
                return Ok(true);
            }
        }
        Ok(self.native.confirmed_partitions(native).await?.iter().any(|partition| partition.dead > 0))
    }

    pub(in crate::hub) async fn await_routing(&self, queue: &Declared) -> Result<()> {
        let routed = async {
            if let Some(in_memory) = self.live.exclusive(queue.id) {
                let began = Instant::now();
                let letters = in_memory.letters().dead;
                while in_memory.letters().forwarded < letters {
                    back_off(began).await;
                }
                return Ok(());
            }
            let retries = Retries::new();
            loop {
                match self.await_letters(queue).await {
                    Err(fault) if fault.code != Code::NotFound => retries.after(fault).await?,
                    _ => return Ok(()),
                }
            }
        };
        let refusal = |_| fault!(PreconditionFailed, "dead letters of {queue} still need this route; try again later");
        timeout(PATIENCE, routed).await.map_err(refusal)?
    }

    /// Waits until the messages that exceed the length, or expire by `end_ms`, are dead.
    async fn await_expiry(&self, queue: &Declared, end_ms: i64) -> Result<()> {
        let Some(native) = self.storage.native_of(queue) else { return Ok(()) };
        let is_due = |record: &v1::Record| expires_ms(record).is_some_and(|at| at <= end_ms);
        for partition in self.native.confirmed_partitions(&native).await? {
            self.native.await_counts(&native, &partition, &|now| !overflows(queue, &native, now)).await?;
            let began = Instant::now();
            let mut first_unsettled = None;
            loop {
                let now = v1::QueuePartition {
                    end_offset: partition.end_offset,
                    ..self.native.partition(&native, &partition).await?
                };
                if !self.native.has_record(&native, &now, &WAITING, &is_due).await? {
                    break;
                }
                // A message expires only at the head of its queue, so the others must give way if the head stays.
                if first_unsettled.replace(now.first_unsettled_offset) == Some(now.first_unsettled_offset)
                    && now.dead == 0
                {
                    self.native.discard(&native, &now, &|record| !is_due(record)).await?;
                }
                back_off(began).await;
            }
        }
        Ok(())
    }

    /// Waits until the messages that are dead now are forwarded.
    async fn await_letters(&self, queue: &Declared) -> Result<()> {
        if let Some(native) = self.storage.native_of(queue) {
            for partition in self.native.confirmed_partitions(&native).await?.iter().filter(|it| it.dead > 0) {
                let total = partition.dead_letters + partition.dead;
                self.native.await_counts(&native, partition, &|now| now.dead == 0 || now.dead_letters >= total).await?;
            }
        }
        let Some(letters) = self.storage.letters_of(queue) else { return Ok(()) };
        for partition in self.native.confirmed_partitions(&letters).await? {
            self.native
                .await_counts(&letters, &partition, &|now| now.first_unsettled_offset >= partition.end_offset)
                .await?;
        }
        Ok(())
    }
}

/// Checks whether a partition may still have to drop messages for a limit of its length.
fn overflows(queue: &Declared, native: &Queue, partition: &v1::QueuePartition) -> bool {
    let drops_bytes = |length: v1::QueueLength| {
        let policy = native.configs.policy();
        let is_pending = !is_measured(partition, partition.end_offset)
            || partition.unread == 0 && kept(partition) < ready(partition);
        policy.drops_overflow && (is_pending || policy.length_bytes_max.is_some_and(|max| length.bytes > max))
    };
    ready(partition) > length_max(queue, native) || partition.length.is_some_and(drops_bytes)
}

/// Returns the time up to which the messages of an ended queue still expire into dead letters.
fn grace_end_ms(mark: &Declared) -> i64 {
    let Decoded::Deleting { grace_ms } = Decoded::of(mark) else { return mark.time_ms };
    mark.time_ms + grace_ms
}

fn expires_ms(record: &v1::Record) -> Option<i64> {
    str::from_utf8(header(record, EXPIRES_AT)?).ok()?.parse().ok()
}
