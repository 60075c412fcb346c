//! One delivery of a record, shared by the application and the member's task.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use serde::Deserialize;
use tidelog_proto::api::v1;
use tidelog_proto::ids::TopicName;
use tokio::sync::Notify;

use super::outcome::Failure;
use crate::ConsumedRecord;

const STARTED: u8 = 1;
const CANCELLED: u8 = 2;
const REVOKED: u8 = 4;

/// The record of a [`Job`](crate::Job), with details of its delivery such as the attempt number and lock ID. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub struct JobContext(Arc<Delivered>);

/// Why the application should stop processing a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum Interruption {
    /// A client has asked to cancel the task. The lock stays valid: accepting the job still completes the task, and any
    /// other outcome cancels it.
    Cancelled,
    /// The lock is lost, and another member may receive the record.
    Revoked,
}

/// Identifies one delivery of a record. Each redelivery of the record has a new lock ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeliveryId {
    pub(crate) partition: u32,
    pub(crate) offset: u64,
    pub(crate) lock_id: u64,
}

#[derive(Debug)]
struct Delivered {
    record: ConsumedRecord,
    lock_id: u64,
    lock_ms: u32,
    attempt: u32,
    delivery_count: u32,
    is_suspect: bool,
    /// The `STARTED`, `CANCELLED` and `REVOKED` bits, which are never cleared. They share one atomic, so that the
    /// application and the background task agree on whether the job was started before it was interrupted.
    flags: AtomicU8,
    interrupted: Notify,
}

impl JobContext {
    pub(crate) fn new(topic: &Arc<TopicName>, delivered: v1::DeliveredRecord) -> Self {
        let v1::DeliveredRecord { partition, record, lock_id, lock_ms, attempt, delivery_count, is_suspect } =
            delivered;
        let record = ConsumedRecord::plain(topic, partition, record.unwrap_or_default());
        let flags = AtomicU8::new(0);
        let interrupted = Notify::new();
        Self(Arc::new(Delivered { record, lock_id, lock_ms, attempt, delivery_count, is_suspect, flags, interrupted }))
    }

    /// Returns the record.
    #[must_use]
    pub fn record(&self) -> &ConsumedRecord {
        &self.0.record
    }

    /// Returns the value of the record; empty if it is null.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        self.0.record.value.as_deref().unwrap_or_default()
    }

    /// Parses the value as JSON. Outside a handler, call `job.record().json()`, whose error `?` converts like any other.
    ///
    /// # Errors
    /// A [`Failure`] that rejects the record, because another attempt would fail too.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Failure> {
        self.record().json().map_err(Failure::reject)
    }

    /// Decodes the value as a Protobuf message.
    ///
    /// # Errors
    /// See [`JobContext::json`].
    pub fn protobuf<T: prost::Message + Default>(&self) -> Result<T, Failure> {
        self.record().protobuf().map_err(Failure::reject)
    }

    /// Returns the ID of the lock. Lock IDs increase within a partition, even across leader changes, so they can serve
    /// as fencing tokens.
    #[must_use]
    pub fn lock_id(&self) -> u64 {
        self.0.lock_id
    }

    /// Returns how long the lock lasts, counted from the delivery or from the latest renewal.
    #[must_use]
    pub fn lock_duration(&self) -> Duration {
        Duration::from_millis(self.0.lock_ms.into())
    }

    /// Returns the number of this attempt, starting at 1. Only failed attempts increase it.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.0.attempt
    }

    /// Returns the number of this delivery, starting at 1. Unlike the attempt number, it also increases after a
    /// release.
    #[must_use]
    pub fn delivery_count(&self) -> u32 {
        self.0.delivery_count
    }

    /// Returns the reason to stop processing the record, if there is one.
    ///
    /// A lock also counts as lost if the leader has confirmed no renewal for as long as the lock lasts. Without
    /// automatic renewal, a consumer that cannot reach the leader learns of the loss only after it has reconnected.
    #[must_use]
    pub fn interruption(&self) -> Option<Interruption> {
        match self.0.flags.load(Ordering::SeqCst) & !STARTED {
            0 => None,
            CANCELLED => Some(Interruption::Cancelled),
            _ => Some(Interruption::Revoked),
        }
    }

    /// Waits until the task is cancelled or the lock is lost. Cancel-safe.
    pub async fn interrupted(&self) -> Interruption {
        loop {
            let notified = self.0.interrupted.notified();
            match self.interruption() {
                Some(interruption) => return interruption,
                None => notified.await,
            }
        }
    }

    pub(crate) fn id(&self) -> DeliveryId {
        let Delivered { record, lock_id, .. } = &*self.0;
        DeliveryId { partition: record.partition.get(), offset: record.offset.get(), lock_id: *lock_id }
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.interruption() == Some(Interruption::Revoked)
    }

    /// Checks whether the queue suspects the record of crashing its members.
    pub(crate) fn is_suspect(&self) -> bool {
        self.0.is_suspect
    }

    pub(crate) fn is_started(&self) -> bool {
        self.0.flags.load(Ordering::SeqCst) & STARTED != 0
    }

    /// Marks the job as started by the application. Returns `false` if the job was already interrupted.
    pub(crate) fn start(&self) -> bool {
        self.0.flags.fetch_or(STARTED, Ordering::SeqCst) == 0
    }

    /// Interrupts the job. Returns whether the application had already started it.
    pub(crate) fn interrupt(&self, interruption: Interruption) -> bool {
        let flag = if interruption == Interruption::Cancelled { CANCELLED } else { REVOKED };
        let before = self.0.flags.fetch_or(flag, Ordering::SeqCst);
        self.0.interrupted.notify_waiters();
        before & STARTED != 0
    }
}
