//! `Admin.CreatePartitions`.

use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::PartitionId;
use tidelog_proto::text::Counted;
use tidelog_raft::metadata::{Assignment, MetadataCommand, MetadataLimit};

use crate::access::Access;
use crate::access::permission::AlterTopic;
use crate::cluster::change;
use crate::cluster::checks::{check_count, check_distinct, find_topic, known_id};
use crate::cluster::create_topics::assignments;
use crate::replicas::Node;
use crate::reply_error::CallError;

/// Adds partitions to the requested topics. A failure for one topic does not affect the others.
pub async fn create_partitions(
    node: &Node,
    access: &Access,
    request: v1::CreatePartitionsRequest,
) -> Result<v1::CreatePartitionsResponse, CallError> {
    create_assigned_partitions(node, access, request, &[]).await
}

/// Adds partitions to the requested topics. `assigned` has the brokers of each topic's new partitions; where it has
/// none, this broker chooses them.
pub async fn create_assigned_partitions(
    node: &Node,
    access: &Access,
    request: v1::CreatePartitionsRequest,
    assigned: &[Vec<Assignment>],
) -> Result<v1::CreatePartitionsResponse, CallError> {
    check_count("topics", request.topics.len())?;
    let state = node.metadata.state().borrow().clone();
    check_distinct("topics", request.topics.iter().map(|topic| known_id(&state, access, topic.topic.as_ref())))?;
    let mut results = Vec::with_capacity(request.topics.len());
    for (place, topic) in request.topics.iter().enumerate() {
        let assigned = assigned.get(place).map_or(&[][..], Vec::as_slice);
        let error = create(node, access, place, topic, assigned, request.validate_only).await.err();
        results.push(v1::CreatePartitionsResult { error });
    }
    if !request.validate_only {
        let topics = request.topics.iter().filter_map(|topic| TopicSelector::from_field(topic.topic.as_ref()).ok());
        node.wait_until_led(&topics.collect::<Vec<_>>()).await;
    }
    Ok(v1::CreatePartitionsResponse { results })
}

async fn create(
    node: &Node,
    access: &Access,
    number: usize,
    request: &v1::TopicPartitionCount,
    assigned: &[Assignment],
    validate_only: bool,
) -> Result<(), v1::Error> {
    let (topic, permit) = find_topic::<AlterTopic>(node, access, request.topic.as_ref(), &format!("topics[{number}]"))?;
    let (has, wanted) = (topic.partition_count(), request.partition_count);
    let Some(more) = wanted.checked_sub(has).filter(|more| *more > 0) else {
        let partitions = Counted(has.into(), "partition", "partitions");
        let message = format!("topic {} has {partitions}; the new number must be larger, not {wanted}", topic.name);
        return Err(v1::Error::new(ErrorCode::InvalidPartitions, message));
    };
    let count = usize::try_from(wanted).unwrap_or(usize::MAX);
    MetadataLimit::PartitionsPerTopic.check(count).map_err(|passed| v1::Error::from(&passed))?;
    let loads = node.metadata.state().borrow().broker_loads_of([&topic]);
    let assignments = assignments(node, loads, assigned, more, topic.replicas_each())?;
    let command =
        MetadataCommand::CreatePartitions { topic_id: topic.id, first_partition: PartitionId::new(has), assignments };
    change::apply(node, &permit, &command, validate_only).await
}
