//! Allocation of producer IDs.

use tidelog_proto::ids::{BrokerId, ProducerId};

use super::{Applied, MetadataError, MetadataLimit, MetadataOutcome, MetadataState};
use crate::metadata::ProducerIdBlock;

/// The exclusive upper bound of producer IDs. A record batch cannot store an ID above `i64::MAX`.
pub(crate) const PRODUCER_IDS_END: u64 = i64::MAX.unsigned_abs() + 1;

impl MetadataState {
    pub(super) fn allocate_producer_ids(&mut self, broker_id: BrokerId, count: u32) -> Applied {
        if self.broker(broker_id).is_none() {
            return Err(MetadataError::UnknownBroker { broker_id });
        }
        if count == 0 {
            return Err(MetadataError::NoProducerIds);
        }
        MetadataLimit::ProducerIdsPerBlock.check(count as usize)?;
        let first = self.next_producer_id;
        let end = first.get().checked_add(u64::from(count)).filter(|end| *end <= PRODUCER_IDS_END);
        self.next_producer_id = ProducerId::new(end.ok_or(MetadataError::ProducerIdsUsedUp)?);
        Ok(MetadataOutcome::ProducerIdsAllocated(ProducerIdBlock { first, count }))
    }
}
