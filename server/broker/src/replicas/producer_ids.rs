//! Producer IDs, allocated from the metadata group in blocks.

use std::collections::VecDeque;
use std::ops::Range;

use parking_lot::Mutex;
use tidelog_proto::ids::{BrokerId, ProducerId};
use tidelog_raft::metadata::{MetadataCommand, MetadataOutcome};
use tidelog_raft::{MetadataGroup, ProduceError, ProposeError};

/// The number of producer IDs that a broker allocates at once. A restart discards the unused IDs.
const BLOCK: u32 = 1000;

/// The producer IDs that this broker may assign.
#[derive(Debug, Default)]
pub struct ProducerIds {
    /// The unused IDs, as non-empty ranges in the order in which they were allocated.
    blocks: Mutex<VecDeque<Range<u64>>>,
}

impl ProducerIds {
    /// Returns an ID that no other producer has, and practically none in another cluster.
    ///
    /// # Errors
    /// All allocated IDs are used, and the metadata group cannot allocate more.
    pub async fn next(&self, broker_id: BrokerId, metadata: &MetadataGroup) -> Result<ProducerId, ProposeError> {
        loop {
            let floor = metadata.state().borrow().tier().producer_floor;
            if let Some(id) = self.take(floor) {
                return Ok(ProducerId::new(id.get().saturating_add(metadata.identity().producer_id_base())));
            }
            let allocate = MetadataCommand::AllocateProducerIds { broker_id, count: BLOCK };
            let MetadataOutcome::ProducerIdsAllocated(block) = metadata.propose(&allocate).await? else {
                return Err(ProposeError::Group(ProduceError::Stopped));
            };
            let first = block.first.get();
            self.blocks.lock().push_back(first..first.saturating_add(block.count.into()));
        }
    }

    /// Takes an ID from `floor` on. Lower ones may belong to producers of a cluster that was restored into this one.
    fn take(&self, floor: u64) -> Option<ProducerId> {
        let mut blocks = self.blocks.lock();
        blocks.retain(|block| block.start >= floor);
        let block = blocks.front_mut()?;
        let id = block.next();
        if block.is_empty() {
            blocks.pop_front();
        }
        id.map(ProducerId::new)
    }
}
