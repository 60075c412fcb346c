//! Imports the delivery state of queues.
//!
//! A queue is created where its source had read to, and then gets the unsettled jobs before that. No step moves it
//! forward. So a deposed leader that is still importing can make jobs repeat, but cannot make the queue skip one.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use tidelog_broker::access::Access;
use tidelog_broker::access::permission::SeekGroup;
use tidelog_link::{Needs, OwnClient};
use tidelog_log::LogIdentity;
use tidelog_proto::api::grpc::Method;
use tidelog_proto::api::v1::{self, queues_client};
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, TopicId};
use tidelog_proto::queue::RECORDS_PER_CALL_MAX;
use tidelog_raft::metadata::{MetadataState, Queue};
use tokio::time::{Instant, sleep, timeout};

use super::error::{ImportError, PromotionError};
use super::{AT_ONCE, RETRY};
use crate::delivery::{Delivery, Resumption};
use crate::image::{CALL_TIMEOUT, Part, Parts};
use crate::run::{Run, TopicCopy};

/// How long a call is repeated. A queue that has had no room for the state for this long will not get any.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

/// The import into one partition of a queue.
struct PartitionImport<'a> {
    run: &'a Run,
    client: &'a OwnClient,
    queue: &'a GroupId,
    log: LogIdentity,
    /// The first unsettled offset.
    start: Offset,
    /// Where the queue was created.
    created_at: Offset,
    resumption: Resumption,
}

/// Returns the offsets at which the resting queues of a topic continue to read, for those with a state to import.
pub(super) fn positions(
    state: &MetadataState,
    parts: &Parts,
    topic_id: TopicId,
    ends: &[Offset],
) -> BTreeMap<GroupId, Vec<Offset>> {
    let mut positions = BTreeMap::new();
    for queue in state.mirrors().resting_queues().filter(|queue| queue.topic_id == topic_id) {
        let delivery = delivery(parts, queue);
        if !delivery.partitions.is_empty() {
            let partitions = queue.starts.iter().zip(ends).enumerate();
            let offsets =
                partitions.map(|(number, (start, end))| delivery.resumption(number, *start, *end).read_offset);
            positions.insert(queue.name.clone(), offsets.collect());
        }
    }
    positions
}

/// Imports the state of all queues of `copies`. Returns the omissions.
pub(super) async fn import(
    run: &Run,
    state: &MetadataState,
    copies: &[TopicCopy<'_>],
    parts: &Parts,
) -> Result<Vec<String>, PromotionError> {
    let client = &OwnClient::new(&run.protocol, CALL_TIMEOUT)?;
    let copies: BTreeMap<_, _> = copies.iter().map(|copy| (copy.topic.id, copy)).collect();
    let mut omissions = Vec::new();
    for resting in state.mirrors().resting_queues() {
        let Some((copy, created)) = copies.get(&resting.topic_id).zip(state.queue(&resting.name)) else { continue };
        let delivery = delivery(parts, resting);
        let mut imports = Vec::new();
        for (number, ((log, _), end)) in copy.topic.partitions().zip(&copy.mirrored.ends).enumerate() {
            let start = resting.start(log.partition).min(*end);
            let resumption = delivery.resumption(number, start, *end);
            let created_at = created.start(log.partition);
            imports
                .push(PartitionImport { run, client, queue: &resting.name, log, start, created_at, resumption }.run());
        }

        let omitted: Vec<_> = stream::iter(imports).buffered(AT_ONCE).try_collect().boxed().await?;
        omissions.extend(omitted.into_iter().flatten());
    }
    Ok(omissions)
}

/// Returns the stored state of a queue, or an empty one. With that, the queue starts at its first unsettled offsets,
/// and skips nothing.
fn delivery(parts: &Parts, queue: &Queue) -> Delivery {
    let stored = parts.get(Part::Queue(queue.topic_id, &queue.name));
    stored.and_then(|bytes| Delivery::decode(bytes).ok()).unwrap_or_default()
}

impl PartitionImport<'_> {
    /// Imports the state. If the leader refuses it for good, moves the queue back to its first unsettled offset, so
    /// that no job is skipped, and returns that as an omission.
    async fn run(self) -> Result<Option<String>, PromotionError> {
        let Self { queue, start, .. } = self;
        let partition = self.log.partition;
        let failed = |error| PromotionError::Queue { queue: queue.clone(), partition, error };

        match self.import().await {
            Ok(()) => Ok(None),
            Err(error) if error.is_final() => {
                self.seek(start).await.map_err(failed)?;
                Ok(Some(format!(
                    "queue {queue} in partition {partition} repeats the settled jobs from offset {start} on: {error}"
                )))
            }
            Err(error) => Err(failed(error)),
        }
    }

    async fn import(&self) -> Result<(), ImportError> {
        // A late write may have changed the image since the queue was created.
        if self.resumption.read_offset < self.created_at {
            self.seek(self.resumption.read_offset).await?;
        }
        for records in self.resumption.records.chunks(RECORDS_PER_CALL_MAX) {
            let partition = self.log.partition.get();
            let request =
                v1::ImportQueueRequest { queue: self.queue.to_string(), partition, records: records.to_vec() };
            self.call(|| queues_client::IMPORT_QUEUE, request).await?;
        }
        Ok(())
    }

    async fn seek(&self, offset: Offset) -> Result<(), ImportError> {
        let partition = self.log.partition.get();
        let request = v1::SeekQueueRequest { queue: self.queue.to_string(), partition, offset: offset.get() };
        self.call(|| queues_client::SEEK_QUEUE, request).await
    }

    /// Calls the leader. Repeats the call after any failure, because the leader may not know the new queue yet.
    async fn call<Q: Needs<SeekGroup> + Clone, R>(
        &self,
        method: impl Fn() -> Method<Q, R>,
        request: Q,
    ) -> Result<(), ImportError> {
        let node = self.run.node();
        let permit = Access::own(&node.plane.gate).permit(self.queue.clone());
        let permit = permit.map_err(|denied| ImportError::NoPermit(Box::new(denied.into())))?;

        let began = Instant::now();
        loop {
            let failure = match node.leadership(self.log).and_then(|leadership| leadership.leader) {
                None => ImportError::NoLeader,
                Some(leader) => {
                    match timeout(RETRY_TIMEOUT, self.client.call(&permit, leader, method(), request.clone())).await {
                        Ok(Ok(_)) => return Ok(()),
                        Ok(Err(error)) => error.into(),
                        Err(_) => ImportError::NoAnswer,
                    }
                }
            };
            if began.elapsed() >= RETRY_TIMEOUT {
                return Err(failure);
            }
            sleep(RETRY).await;
        }
    }
}
