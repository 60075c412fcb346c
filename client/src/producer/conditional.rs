//! Conditional append: stores records only if their partition ends at an expected offset.

use std::sync::atomic::Ordering;

use tidelog_proto::api::v1::admin_client;
use tidelog_proto::api::{Acks, v1};
use tidelog_proto::batch::{BatchBuilder, NewRecord};
use tidelog_proto::error_code::ExtendedErrorCode;
use tidelog_proto::ids::{Offset, PartitionId};
use tokio::sync::SemaphorePermit;

use super::delivery::BatchDeliveries;
use crate::cluster::Target;
use crate::metadata::Topic;
use crate::record::wall_clock_ms;
use crate::{CallError, Delivery, ProduceError, Producer, RecordRef, SendError};

/// The first cluster version in which all brokers check the expected offset. Earlier brokers ignore it.
const CLUSTER_VERSION_MIN: u32 = 3;

/// A conditional append has failed. Nothing is stored, unless a [`ProduceError`] says so.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AppendError {
    /// The partition does not end at the expected offset.
    #[error("the partition ends at offset {end}, not at {expected}; read the new records, then decide again")]
    #[non_exhaustive]
    Mismatch {
        /// The expected offset.
        expected: Offset,
        /// The offset that the next record would have got.
        end: Offset,
    },
    /// The brokers would ignore the condition.
    #[error(
        "conditional appends need cluster version {CLUSTER_VERSION_MIN}, the cluster has {version}; upgrade all \
         brokers, then run: tidelog cluster upgrade"
    )]
    #[non_exhaustive]
    ClusterVersion {
        /// The version of the cluster.
        version: u32,
    },
    /// The producer has `Acks::None`, so it would not learn the result.
    #[error("a conditional append needs an acknowledgement; build the producer without Acks::None")]
    Unacknowledged,
    /// The cluster version cannot be looked up.
    #[error("{0}")]
    Call(CallError),
    /// The records were not accepted.
    #[error("{0}")]
    Send(#[from] SendError),
    /// The batch has failed, or its outcome is unknown.
    #[error("{0}")]
    Produce(ProduceError),
}

impl AppendError {
    /// Checks whether the same append may succeed later.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Mismatch { .. } | Self::ClusterVersion { .. } | Self::Unacknowledged => false,
            Self::Call(error) => error.is_retriable(),
            Self::Send(error) => error.is_retriable(),
            Self::Produce(error) => error.is_retriable(),
        }
    }
}

impl Producer {
    /// Appends records to a partition if the first one gets the offset `expected`: all of them, or none. Waits for the
    /// acknowledgement, and returns the offset after the last record.
    ///
    /// The records form one batch of at most `batch_bytes_max`. The partitions that they name are ignored. Of several
    /// writers that expect the same offset, one succeeds. A failure leaves the producer usable.
    ///
    /// Not cancel safe: if this future is dropped, the records may still be appended.
    ///
    /// # Errors
    /// [`AppendError::Mismatch`] if the partition ends at another offset. Also if there are no records, or the cluster
    /// version is below 3.
    pub async fn append_at(
        &self,
        topic: &str,
        partition: u32,
        expected: Offset,
        records: &[RecordRef<'_>],
    ) -> Result<Offset, AppendError> {
        if self.acks == Acks::None {
            return Err(AppendError::Unacknowledged);
        }
        if !self.shared.checks_offsets.load(Ordering::Relaxed) {
            let described =
                self.cluster.call(Target::Any, admin_client::DESCRIBE_CLUSTER, v1::DescribeClusterRequest {});
            let version = described.await.map_err(AppendError::Call)?.cluster_version;
            if version < CLUSTER_VERSION_MIN {
                return Err(AppendError::ClusterVersion { version });
            }
            self.shared.checks_offsets.store(true, Ordering::Relaxed);
        }

        let (topic, room) = self.reserve(topic, records.iter().map(RecordRef::buffered_bytes).sum()).await?;
        match self.take_conditional(&topic, PartitionId::new(partition), expected, records, room)?.await {
            Ok(_) => Ok(Offset::new(expected.get().saturating_add(records.len() as u64))),
            Err(error) => Err(self.mismatch(&error, expected).unwrap_or(AppendError::Produce(error))),
        }
    }

    /// Queues the records as one batch. Returns the delivery of the first record.
    fn take_conditional(
        &self,
        topic: &Topic,
        partition: PartitionId,
        expected: Offset,
        records: &[RecordRef<'_>],
        room: SemaphorePermit<'_>,
    ) -> Result<Delivery, SendError> {
        let name = &topic.name;
        let partition_count = topic.partition_count();
        let bytes = room.num_permits();
        if partition.get() >= partition_count {
            return Err(SendError::Partition { topic: name.clone(), partition, partition_count });
        }

        let settings = self.shared.state.lock().accumulator.settings;
        let now_ms = wall_clock_ms();
        let mut builder = BatchBuilder::new(settings.compression).batch_bytes_max(settings.batch_bytes_max);
        for RecordRef { key, value, headers, timestamp_ms, .. } in records.iter().copied() {
            let record = NewRecord { timestamp: timestamp_ms.unwrap_or(now_ms), key, value, headers };
            builder.push(&record).map_err(|_| SendError::RecordTooLarge {
                topic: name.clone(),
                limit: "batch_bytes_max",
                bytes: bytes as u64,
                bytes_max: settings.batch_bytes_max.into(),
            })?;
        }

        let mut deliveries = BatchDeliveries::default();
        let mut state = self.shared.state.lock();
        if state.is_closed {
            return Err(SendError::Closed);
        }
        let delivery = deliveries.join(name, partition, now_ms);
        let slot = state.accumulator.slot(name, partition);
        state.accumulator.append_conditional(slot, (builder, bytes), expected, deliveries, self.shared.now());
        drop(state);

        room.forget();
        self.shared.wake.notify_one();
        Ok(delivery)
    }

    /// Returns the mismatch that `error` reports, if it is certain that no earlier try has stored the batch.
    fn mismatch(&self, error: &ProduceError, expected: Offset) -> Option<AppendError> {
        let ProduceError::Refused { error, may_be_stored, .. } = error else { return None };
        let is_mismatch = error.extended_code() == Some(ExtendedErrorCode::OffsetMismatch);
        let end = error.offset_range().filter(|_| is_mismatch)?.high_watermark;
        // An idempotent producer can also be certain after an unanswered try. Had that try been stored, the leader
        // would have recognised the duplicate. And if it is only delayed, the log has already passed its offset.
        (!may_be_stored || self.is_idempotent && end > expected).then_some(AppendError::Mismatch { expected, end })
    }
}
