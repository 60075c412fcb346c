//! Compares a part of a partition with its source, on the partition's leader.

use std::time::Duration;

use tidelog_broker::access::Access;
use tidelog_broker::access::permission::{AlterCluster, DescribeTopic};
use tidelog_broker::mirrors::Target;
use tidelog_broker::replicas::Node;
use tidelog_log::LogIdentity;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::batch::{DecodeLimits, RecordBatch};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{Offset, PartitionId, TopicName};
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::metadata::MirrorPhase;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::{existing, invalid};
use crate::batches::{Committed, Uncopyable};
use crate::compare::{self, CompareError};
use crate::run::{TopicCopy, topics_of};
use crate::source::Source;
use crate::source::error::{SourceError, check, is_authorization_failure};
use crate::source::records::{Bound, PARTITION_BYTES};
use crate::status;

/// A call begins no further fetch after this time.
const PAGE_TIME: Duration = Duration::from_secs(2);

/// Why a page of records cannot be compared. A difference between the two sides is a result, not an error.
#[derive(Debug, thiserror::Error)]
enum VerifyError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Uncopyable(#[from] Uncopyable),
    #[error(transparent)]
    Compare(#[from] CompareError),
    #[error("the source returns nothing at offset {0}")]
    NoProgress(Offset),
}

impl VerifyError {
    /// Checks whether the client should ask for the same page again. Otherwise an operator must remove the cause.
    const fn is_retriable(&self) -> bool {
        match self {
            Self::Source(error) => match error {
                SourceError::Unreachable { .. } => true,
                SourceError::Refused { code, .. } => !is_authorization_failure(*code),
                SourceError::NoDirectory(_)
                | SourceError::Name(_)
                | SourceError::File { .. }
                | SourceError::Login { .. }
                | SourceError::Malformed { .. }
                | SourceError::TooOld(_)
                | SourceError::OtherCluster { .. }
                | SourceError::OtherTopic => false,
            },
            Self::Uncopyable(_) => false,
            Self::Compare(_) | Self::NoProgress(_) => true,
        }
    }
}

pub(super) async fn verify_mirror(
    node: &Node,
    access: &Access,
    request: v1::VerifyMirrorRequest,
) -> Result<v1::VerifyMirrorResponse, v1::Error> {
    // The call changes nothing, so only its refusal enters the audit log.
    if !access.may(Operation::Alter, Resource::Cluster) {
        drop(access.permit::<AlterCluster>(())?);
    }
    let topic = TopicName::new(request.topic.as_str()).map_err(invalid)?;
    let _permit = access.topic::<DescribeTopic>(&TopicSelector::Name(topic.clone()), None)?;

    let (name, mirror) = existing(node, &request.name).await?;
    let state = node.metadata.state().borrow().clone();
    let partition = PartitionId::new(request.partition);
    let copy = topics_of(&state, &name).find(|it| it.topic.name == topic && it.topic.partition(partition).is_some());
    let copy = copy.ok_or_else(|| invalid(format!("mirror {name} has no partition {topic}/{partition}")))?;
    let log = LogIdentity { topic_id: copy.topic.id, partition };

    if let Some(target) = Target::find(node, log) {
        let source = Source::new(node, &mirror.definition.source, Some(&mirror.definition.source_cluster));
        let page = page(node, source, copy, &target, &request).await;
        return page.map_err(|error| {
            let message = format!("{topic}/{partition}: {error}");
            if error.is_retriable() { retriable(message) } else { invalid(message) }
        });
    }

    // Forward the call to the partition's leader. `only_local` keeps it from being forwarded twice.
    let leader = node.leadership(log).and_then(|leadership| leadership.leader).filter(|_| !request.only_local);
    let leader = leader.ok_or_else(|| retriable(format!("{topic}/{partition} has no leader here")))?;
    let request = v1::VerifyMirrorRequest { only_local: true, ..request };
    match async { status::client(node, leader).await?.verify_mirror(request).await }.await {
        Ok(answer) => Ok(answer.into_inner()),
        Err(status) if status.code() == Code::InvalidArgument => Err(invalid(status.message())),
        Err(status) => Err(retriable(status.message().to_owned())),
    }
}

/// Compares records up to the first difference, or until `PAGE_TIME` has passed.
async fn page(
    node: &Node,
    mut source: Source,
    copy: TopicCopy<'_>,
    target: &Target,
    request: &v1::VerifyMirrorRequest,
) -> Result<v1::VerifyMirrorResponse, VerifyError> {
    let TopicCopy { topic, mirrored } = copy;
    let mut page = v1::VerifyMirrorResponse::default();
    let mut offsets = target.offsets();
    if mirrored.phase == MirrorPhase::Promoted {
        // Partitions that were added since have nothing of the source.
        let Some(end) = mirrored.ends.get(request.partition as usize) else { return Ok(page) };
        offsets.end = offsets.end.min(*end);
    }

    let layout = source.layout(Some(std::slice::from_ref(&topic.name))).await?;
    if let Some(error) = layout.check_topic(&topic.name, mirrored.source_id).err().filter(SourceError::is_topic_gone) {
        return Ok(v1::VerifyMirrorResponse { difference: Some(error.to_string()), ..page });
    }
    let source_partition = layout.partition(&topic.name, PartitionId::new(request.partition))?;
    let end = offsets.end.min(Offset::new(request.to_offset));
    let source_end = source.bound(&source_partition, Bound::End).await?;
    let mut position =
        source.bound(&source_partition, Bound::Start).await?.max(offsets.start).max(Offset::new(request.from_offset));

    let began = Instant::now();
    while position < end && page.difference.is_none() {
        if position >= source_end {
            page.difference = Some(format!("the source ends at offset {source_end}, before the copy"));
            break;
        }
        if began.elapsed() > PAGE_TIME {
            page.next_offset = Some(position.get());
            break;
        }

        let mut fetched =
            source.fetch(&source_partition.address, &[(&source_partition, position)], PARTITION_BYTES, 2000).await?;
        sleep(fetched.throttle.min(PAGE_TIME)).await;
        let Some(answer) = fetched.partitions.pop().flatten() else { continue };
        check("read", answer.error_code)?;
        let theirs = Committed::read(&answer, position)?;

        let batches = theirs.batches.clone();
        let limits = target.settings().produce_limits(0).decode;
        page.difference = node.plane.blocking.run(move || first_undecodable(&batches, limits)).await.flatten();
        if page.difference.is_some() {
            break;
        }

        let compared = compare::with_copy(node, target, theirs, position..end, copy.is_compacted()).await?;
        if compared.next_offset == position {
            return Err(VerifyError::NoProgress(position));
        }
        page.equal += compared.equal;
        page.compacted += compared.compacted;
        page.difference = compared.difference.map(|(offset, what)| format!("{what} at offset {offset}"));
        position = compared.next_offset;
    }

    let is_last_page = page.next_offset.is_none();
    if let Some(copied) = mirrored.ends.get(request.partition as usize).filter(|end| is_last_page && **end < source_end)
    {
        let left =
            || format!("the source has records from offset {copied} to before {source_end}, which the copy lacks");
        page.difference.get_or_insert_with(left);
    }
    Ok(page)
}

/// Finds a batch that exceeds the topic's limits for decoding, so that only Kafka's clients can read it. The copier
/// does not notice such a batch, because it never decompresses one.
fn first_undecodable(batches: &[RecordBatch], limits: DecodeLimits) -> Option<String> {
    batches.iter().find_map(|batch| {
        let error = batch.records(limits).map_or_else(Some, |records| records.views().find_map(Result::err))?;
        Some(format!(
            "queues, compaction and commands cannot read the batch at offset {}: {error}",
            batch.header().base_offset()
        ))
    })
}

/// Returns an error that the client retries.
fn retriable(message: String) -> v1::Error {
    v1::Error::new(ErrorCode::LeaderNotAvailable, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verification_is_retried_after_a_change_of_leader_but_not_without_a_permission() {
        const NOT_LEADER: i16 = 6;
        const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
        let refused = |code| VerifyError::Source(SourceError::Refused { action: "read", code });

        assert!(refused(NOT_LEADER).is_retriable());
        assert!(!refused(TOPIC_AUTHORIZATION_FAILED).is_retriable());
        assert!(!VerifyError::Source(SourceError::OtherTopic).is_retriable());
    }
}
