//! `Admin.DeleteTopics`.

use tidelog_proto::api::v1;
use tidelog_raft::metadata::MetadataCommand;

use crate::access::Access;
use crate::access::permission::DeleteTopic;
use crate::cluster::change;
use crate::cluster::checks::{check_count, find_topic};
use crate::replicas::Node;
use crate::reply_error::CallError;

/// Deletes the requested topics. A failure for one topic does not affect the others.
pub async fn delete_topics(
    node: &Node,
    access: &Access,
    request: v1::DeleteTopicsRequest,
) -> Result<v1::DeleteTopicsResponse, CallError> {
    check_count("topics", request.topics.len())?;
    let mut results = Vec::with_capacity(request.topics.len());
    for (place, topic) in request.topics.iter().enumerate() {
        let error = delete(node, access, place, topic).await.err();
        results.push(v1::DeleteTopicsResult { error });
    }
    Ok(v1::DeleteTopicsResponse { results })
}

async fn delete(node: &Node, access: &Access, place: usize, topic: &v1::TopicRef) -> Result<(), v1::Error> {
    let (topic, permit) = find_topic::<DeleteTopic>(node, access, Some(topic), &format!("topics[{place}]"))?;
    change::propose(node, &permit, &MetadataCommand::DeleteTopic { topic_id: topic.id }).await
}
