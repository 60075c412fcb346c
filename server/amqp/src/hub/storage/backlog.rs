//! Waits for the dead letters of queues, before their storage or their route is removed.
//!
//! A message moves only one way: it waits in its queue, is dead there, waits in the queue of the letters, and is
//! forwarded. Looking at these stages in their order therefore misses none.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tidelog_broker::removal::Removal;
use tidelog_proto::api::v1::{self, RecordState, queues_client};
use tidelog_proto::queue::EXPIRES_AT;
use tidelog_raft::metadata::Queue;
use tokio::time::{Instant, sleep, timeout};

use crate::errors::{PATIENCE, Retries};
use crate::hub::Hub;
use crate::hub::length::is_measured;
use crate::hub::storage::{kept, length_max, ready};
use crate::message::record::header;
use crate::topology::entry::{Declared, Kind};
use crate::wire::fault::{Code, Result, ensure, fault};

const WAITING: [RecordState; 4] =
    [RecordState::Available, RecordState::Delayed, RecordState::Blocked, RecordState::Backoff];

/// The largest page of `ListRecords`.
const PAGE_RECORDS: u32 = 1000;

type Selection<'a> = &'a (dyn Fn(&v1::Record) -> bool + Sync);

impl Hub {
    /// Waits until a queue has forwarded all messages that were dead or expired at its `mark`.
    pub(in crate::hub) async fn drain(&self, queue: &Declared, mark: &Declared) -> Result<()> {
        let retries = Retries::new();
        loop {
            let drained = async {
                self.catch_up().await?;
                // Storage that this broker does not know yet would count as deleted.
                let number = self.topology.read().mark(queue.id, Kind::Created).map(|mark| mark.queue_number);
                let is_known = number <= Some(self.metadata().last_queue().get());
                ensure!(is_known, Unavailable, "the metadata of this broker lags behind");
                self.await_expiry(queue, mark.time_ms + mark.grace_ms).await?;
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
        if self.missing_bindings(&exchange.virtual_host).is_some() {
            return Ok(());
        }
        let queues: Vec<Arc<Declared>> = {
            let topology = self.topology.read();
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

    /// Checks whether a queue has a message that is not due yet.
    pub(in crate::hub) async fn has_delayed(&self, native: &Queue) -> Result<bool> {
        for partition in self.describe(native).await?.partitions {
            if partition.delayed > 0
                || partition.unread > 0
                    && self.has_record(native, &partition, &[RecordState::Delayed], &|_| true).await?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Checks whether letters wait in the dead-letter topic of a queue.
    pub(in crate::hub) async fn has_letters(&self, queue: &Declared) -> Result<bool> {
        let Some(letters) = self.letters_of(queue) else { return Ok(false) };
        Ok(self.describe(&letters).await?.partitions.iter().any(|it| it.first_unsettled_offset < it.end_offset))
    }

    /// Checks whether messages that were dead or expired at the `mark` of a queue are not in its dead-letter topic yet.
    pub(in crate::hub) async fn owes_letters(&self, queue: &Declared, native: &Queue, mark: &Declared) -> Result<bool> {
        let is_due = |record: &v1::Record| expires_ms(record).is_some_and(|at| at <= mark.time_ms + mark.grace_ms);
        for partition in self.confirmed_partitions(native).await? {
            if overflows(queue, native, &partition) || self.has_record(native, &partition, &WAITING, &is_due).await? {
                return Ok(true);
            }
        }
        Ok(self.confirmed_partitions(native).await?.iter().any(|partition| partition.dead > 0))
    }

    pub(in crate::hub) async fn await_routing(&self, queue: &Declared) -> Result<()> {
        let routed = async {
            if let Some(in_memory) = self.exclusive(queue.id) {
                let began = Instant::now();
                let letters = in_memory.letters().dead;
                while in_memory.letters().forwarded < letters {
                    pause(began).await;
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
        let Some(native) = self.native_of(queue) else { return Ok(()) };
        let is_due = |record: &v1::Record| expires_ms(record).is_some_and(|at| at <= end_ms);
        for partition in self.confirmed_partitions(&native).await? {
            self.await_counts(&native, &partition, &|now| !overflows(queue, &native, now)).await?;
            let began = Instant::now();
            let mut first_unsettled = None;
            loop {
                let now = v1::QueuePartition {
                    end_offset: partition.end_offset,
                    ..self.partition(&native, &partition).await?
                };
                if !self.has_record(&native, &now, &WAITING, &is_due).await? {
                    break;
                }
                // A message expires only at the head of its queue, so the others must give way if the head stays.
                if first_unsettled.replace(now.first_unsettled_offset) == Some(now.first_unsettled_offset)
                    && now.dead == 0
                {
                    self.discard(&native, &now, &|record| !is_due(record)).await?;
                }
                pause(began).await;
            }
        }
        Ok(())
    }

    /// Waits until the messages that are dead now are forwarded.
    async fn await_letters(&self, queue: &Declared) -> Result<()> {
        if let Some(native) = self.native_of(queue) {
            for partition in self.confirmed_partitions(&native).await?.iter().filter(|it| it.dead > 0) {
                let total = partition.dead_letters + partition.dead;
                self.await_counts(&native, partition, &|now| now.dead == 0 || now.dead_letters >= total).await?;
            }
        }
        let Some(letters) = self.letters_of(queue) else { return Ok(()) };
        for partition in self.confirmed_partitions(&letters).await? {
            self.await_counts(&letters, &partition, &|now| now.first_unsettled_offset >= partition.end_offset).await?;
        }
        Ok(())
    }

    async fn await_counts(
        &self,
        native: &Queue,
        partition: &v1::QueuePartition,
        is_reached: &(dyn Fn(&v1::QueuePartition) -> bool + Sync),
    ) -> Result<()> {
        let began = Instant::now();
        let mut is_done = is_reached(partition);
        while !is_done {
            pause(began).await;
            is_done = is_reached(&self.partition(native, partition).await?);
        }
        Ok(())
    }

    /// Describes a partition again.
    async fn partition(&self, native: &Queue, earlier: &v1::QueuePartition) -> Result<v1::QueuePartition> {
        let found = self.describe(native).await?.partitions.into_iter().find(|it| it.partition == earlier.partition);
        found.ok_or_else(|| fault!(NotFound, "no queue '{}'", native.name))
    }

    /// Describes all partitions, with all that was committed before the call. A replaced leader would describe them too,
    /// but a listing needs a majority.
    async fn confirmed_partitions(&self, native: &Queue) -> Result<Vec<v1::QueuePartition>> {
        for partition in 0..self.metadata().topic(native.topic_id).map_or(0, |topic| topic.partition_count()) {
            self.page(native, &v1::QueuePartition { partition, ..Default::default() }, &[RecordState::Acquired], 0)
                .await?;
        }
        Ok(self.describe(native).await?.partitions)
    }

    async fn has_record(
        &self,
        native: &Queue,
        partition: &v1::QueuePartition,
        states: &[RecordState],
        is_wanted: Selection<'_>,
    ) -> Result<bool> {
        let mut next = Some(partition.first_unsettled_offset);
        while let Some(from) = next {
            let page = self.page(native, partition, states, from).await?;
            if page.records.iter().filter_map(|it| it.record.as_ref()).any(is_wanted) {
                return Ok(true);
            }
            next = page.next_offset;
        }
        Ok(false)
    }

    /// Discards waiting messages of a queue that has ended.
    async fn discard(&self, native: &Queue, partition: &v1::QueuePartition, is_wanted: Selection<'_>) -> Result<()> {
        let mut next = Some(partition.first_unsettled_offset);
        while let Some(from) = next {
            let page = self.page(native, partition, &WAITING, from).await?;
            let records = page.records.iter().filter_map(|it| it.record.as_ref());
            let request = v1::ChangeRecordsRequest {
                queue: native.name.to_string(),
                partition: partition.partition,
                offsets: records.filter(|record| is_wanted(record)).map(|record| record.offset).collect(),
                action: v1::RecordAction::Settle.into(),
                follow_duplicates: false,
            };
            if !request.offsets.is_empty() {
                self.check_exists(native)?;
                let permit = self.own_access.permit(native.name.clone())?;
                let answer = self
                    .call(&permit, native.topic_id, partition.partition, queues_client::CHANGE_RECORDS, request)
                    .await?;
                self.count(Removal::AmqpQueueDeleted, answer.changed.len() as u64);
            }
            next = page.next_offset;
        }
        Ok(())
    }

    async fn page(
        &self,
        native: &Queue,
        partition: &v1::QueuePartition,
        states: &[RecordState],
        from_offset: u64,
    ) -> Result<v1::ListRecordsResponse> {
        let request = v1::ListRecordsRequest {
            queue: native.name.to_string(),
            partition: partition.partition,
            from_offset,
            to_offset: Some(partition.end_offset),
            states: states.iter().copied().map(i32::from).collect(),
            records_max: PAGE_RECORDS,
            ..Default::default()
        };
        let permit = self.own_access.permit(native.name.clone())?;
        self.call(&permit, native.topic_id, partition.partition, queues_client::LIST_RECORDS, request).await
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

fn expires_ms(record: &v1::Record) -> Option<i64> {
    str::from_utf8(header(record, EXPIRES_AT)?).ok()?.parse().ok()
}

/// Waits between two looks, the longer the more time has passed.
pub(in crate::hub) async fn pause(began: Instant) {
    sleep((began.elapsed() / 4).clamp(Duration::from_millis(5), Duration::from_secs(2))).await;
}
