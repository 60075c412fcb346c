//! Appends records that the broker writes itself: dead letters, and the audit log.
//!
//! These go to another leader as batches, whose sequences make a retry safe. A client's plain records have no sequences,
//! and `produce::plain_records` forwards them as they are, so that only the leader encodes and stamps them.

use std::fmt;

use futures_util::TryStreamExt as _;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::batch::RecordBatch;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{PartitionId, TopicId};
use tidelog_raft::{Leadership, ProduceError, SequenceError};

use crate::partitions::table::Placement;
use crate::produce::admission::{self, Encoder, Refusal};
use crate::replicas::Node;

/// Writes batches to a partition, whose leader may be this broker or another. Increments `stored` for each stored
/// batch, and stops at the first failure.
pub async fn write(
    node: &Node,
    topic_id: TopicId,
    partition: PartitionId,
    batches: Vec<RecordBatch>,
    stored: &mut u64,
) -> Result<(), v1::Error> {
    let topology = node.plane.table.snapshot();
    let selector = TopicSelector::Id(topic_id);
    let hosted = match topology.topic(&selector).and_then(|topic| topic.placement(partition)).map_err(unavailable)? {
        Placement::Here(hosted) => hosted,
        Placement::Elsewhere(leadership) => {
            return send(node, *leadership, &selector, partition, batches, stored).await;
        }
    };
    let leadership = *hosted.log().leadership().borrow();
    if !leadership.is_serving {
        return send(node, leadership, &selector, partition, batches, stored).await;
    }
    let mut appends = Vec::new();
    for batch in batches {
        let append = admission::append(&node.plane, hosted, batch, None, Encoder::Own, None).await;
        let has_failed = append.as_ref().is_err_and(|refusal| !is_stored(refusal));
        appends.push(append);
        if has_failed {
            break;
        }
    }
    for append in appends {
        match async { append?.await.map_err(Refusal::Log) }.await {
            Err(refusal) if !is_stored(&refusal) => return Err(refusal.to_error(&node.plane, hosted, None)),
            _ => *stored += 1,
        }
    }
    Ok(())
}

/// Checks whether the partition knows that an earlier attempt has appended the batch.
const fn is_stored(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Log(ProduceError::Sequence(SequenceError::Old { .. })))
}

/// Sends batches to the leader of their partition, as a producer does.
async fn send(
    node: &Node,
    leadership: Leadership,
    topic: &TopicSelector,
    partition: PartitionId,
    batches: Vec<RecordBatch>,
    stored: &mut u64,
) -> Result<(), v1::Error> {
    let leader = leadership.leader.ok_or_else(|| unavailable("the partition has no leader"))?;
    let others = node.plane.other_brokers().map_err(unavailable)?;
    let end = *stored + batches.len() as u64;
    let batches = batches.into_iter().zip(*stored..).map(|(batch, correlation_id)| v1::ProduceBatch {
        correlation_id,
        topic: Some(topic.into()),
        partition: partition.get(),
        record_batch: batch.into_bytes(),
        traceparent: None,
        ..Default::default()
    });
    let request = v1::ProduceRequest { acks: v1::Acks::All.into(), timeout_ms: None, batches: batches.collect() };
    let mut responses = others.produce(node.peers(), leader, request).await.map_err(unavailable)?;
    let unanswered = || unavailable("the leader did not answer");
    while *stored < end {
        for ack in responses.try_next().await.map_err(unavailable)?.ok_or_else(unanswered)?.acks {
            match ack.result.filter(|_| ack.correlation_id == *stored).ok_or_else(unanswered)? {
                v1::produce_ack::Result::Error(error) if error.known_code() != Some(ErrorCode::DuplicateSequence) => {
                    return Err(*error);
                }
                _ => *stored += 1,
            }
        }
    }
    Ok(())
}

pub(crate) fn unavailable(error: impl fmt::Display) -> v1::Error {
    v1::Error::new(ErrorCode::LeaderNotAvailable, error.to_string())
}
