//! Makes partitions join the transactions in which a member accepts their records. That takes two commits, so it
//! happens before the settlements reach the queue's task.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::ids::{PartitionId, TopicId};

use crate::access::Access;
use crate::data_plane::DataPlane;
use crate::participation::{self, Joining, Transaction};
use crate::queues::task::{REASON_BYTES_MAX, not_leader};

/// How many joins one member runs at the same time.
const JOINS_MAX: usize = 64;

/// Joins transactions for one member.
pub(super) struct Joiner {
    pub(super) plane: Arc<DataPlane>,
    pub(super) access: Access,
    pub(super) topic_id: TopicId,
}

impl Joiner {
    /// Authorizes and opens the transactions of all accepts. Returns the errors by the index of their item.
    pub(super) async fn join_all(&self, items: &[v1::Settlement]) -> BTreeMap<usize, v1::Error> {
        let mut places = BTreeMap::<_, Vec<usize>>::new();
        for (place, item) in items.iter().enumerate() {
            // The queue's task rejects a transaction with any other outcome.
            if let Some(v1::TransactionRef { transactional_id, producer_id, producer_epoch }) = &item.transaction
                && item.outcome == Some(v1::settlement::Outcome::Accept(v1::Accept { result: None }))
            {
                places
                    .entry((item.partition, *producer_id, *producer_epoch, transactional_id))
                    .or_default()
                    .push(place);
            }
        }
        let (groups, mut errors) = (places.into_values().collect::<Vec<_>>(), BTreeMap::new());
        for groups in groups.chunks(JOINS_MAX) {
            let joined = join_all(groups.iter().map(|places| self.join(&items[places[0]]))).await;
            for (places, mut error) in groups.iter().zip(joined).filter_map(|(places, it)| Some((places, it.err()?))) {
                // Each refused record gets a copy, for which little memory is reserved.
                error.message.truncate(error.message.floor_char_boundary(REASON_BYTES_MAX));
                errors.extend(places.iter().map(|place| (*place, error.clone())));
            }
        }
        errors
    }

    async fn join(&self, item: &v1::Settlement) -> Result<(), v1::Error> {
        let transaction = Transaction::authorized(item.transaction.as_ref(), &self.access)?;
        let (topic, partition) = (TopicSelector::Id(self.topic_id), PartitionId::new(item.partition));
        let hosted = self.plane.table.load().partition(&topic, partition).ok().cloned();
        let hosted = hosted.filter(|hosted| hosted.log().leadership().borrow().is_serving).ok_or_else(not_leader)?;
        participation::join(&self.plane, &hosted, &transaction, Joining::Add).await
    }
}
