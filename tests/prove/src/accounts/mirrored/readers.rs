//! The group and the queue of a mirrored topic, which move to the copy, and a consumer that follows the copy.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidelog_client::{ConsumedRecord, Position};
use tokio::time::{Instant, sleep};

use super::side::{PARTITIONS, Side};
use crate::accounts::audit::id_of;
use crate::accounts::{REJECT_INTERVAL, RETRY_AFTER, persist};

/// How long the readers of a copy may take for its records, once all faults have healed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// A job that is put off for this time stays unsettled until the final audit wakes it in the copy.
const SNOOZE_TIME: Duration = Duration::from_secs(3_600);

/// What the final audit waits for. The verdict does not use it.
#[derive(Debug, Default)]
pub(super) struct Readers {
    consumed: Mutex<BTreeSet<u64>>,
    accepted: Mutex<BTreeSet<u64>>,
}

/// Where the readers of the source begin to leave records to those of the copy, so that a skip is noticed. In the other
/// partition, they can get ahead of the copy.
#[derive(Clone, Copy)]
pub(super) struct Backlog {
    partition: u32,
    first_offset: u64,
}

impl Backlog {
    pub(super) fn random() -> Self {
        Self { partition: fastrand::u32(..PARTITIONS), first_offset: fastrand::u64(4..24) }
    }

    fn has(self, record: &ConsumedRecord) -> bool {
        record.partition.get() == self.partition && record.offset.get() >= self.first_offset
    }
}

impl Readers {
    /// Runs a member of the group, which stops at the backlog.
    pub(super) async fn consume(self: Arc<Self>, side: Side, start: Position, backlog: Option<Backlog>) {
        loop {
            let member = side.client.consumer().group(side.group()).subscribe([side.topic.clone()]).start(start);
            if let Ok(mut consumer) = member.build().await {
                while let Some(Ok(record)) = consumer.next().await {
                    let id = id_of(&record);
                    side.note("consume", id);
                    lock(&self.consumed).insert(id);
                    if backlog.is_some_and(|backlog| backlog.has(&record)) {
                        // A revoked partition is paused at its next record.
                        consumer.pause(&side.topic, record.partition.get()).ok();
                    }
                }
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Runs a member of the queue, which settles only half of the backlog. It does not create the queue.
    pub(super) async fn work(self: Arc<Self>, side: Side, backlog: Option<Backlog>) {
        loop {
            if let Ok(queue) = side.client.queue(&side.topic).open().await {
                let mut consumer = queue.consumer().prefetch(64).build();
                while let Some(Ok(job)) = consumer.next().await {
                    let id = id_of(job.record());
                    if id.is_multiple_of(2) && backlog.is_some_and(|backlog| backlog.has(job.record())) {
                        tokio::spawn(job.snooze(SNOOZE_TIME));
                    } else if id.is_multiple_of(REJECT_INTERVAL) {
                        side.books.reject(id);
                        tokio::spawn(job.reject("on purpose"));
                    } else {
                        side.books.accept(id);
                        lock(&self.accepted).insert(id);
                        job.accept_nowait();
                    }
                }
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Waits until the group and the queue have processed these records, and returns the dead letters of the copy. The
    /// checker reports what remains at the timeout.
    pub(super) async fn wait_until_processed(&self, copy: &Side, ids: &BTreeSet<u64>) -> Result<BTreeSet<u64>, String> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            let dead = persist(&format!("the dead letters of {}", copy.account), || copy.dead_letters()).await?;
            let is_done = ids.is_subset(&lock(&self.consumed)) && (ids - &dead).is_subset(&lock(&self.accepted));
            if is_done || Instant::now() > deadline {
                return Ok(dead);
            }
            sleep(RETRY_AFTER).await;
        }
    }
}

/// Records what is readable in the copy. Not even a forced promotion may remove that.
pub(super) async fn follow(copy: Side) {
    loop {
        if let Ok(mut consumer) = copy.client.consumer().assign_topic(&copy.topic, Position::Start).build().await {
            while let Some(Ok(record)) = consumer.next().await {
                copy.note("see_in_copy", id_of(&record));
            }
        }
        sleep(RETRY_AFTER).await;
    }
}

fn lock(ids: &Mutex<BTreeSet<u64>>) -> MutexGuard<'_, BTreeSet<u64>> {
    ids.lock().unwrap_or_else(PoisonError::into_inner)
}
