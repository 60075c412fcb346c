//! `Admin.AlterTopicConfigs`.

use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::ids::TopicId;
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::metadata::{
    MetadataCommand, ORDINARY_BATCH_BYTES_MAX, RESTORING, TOPIC_BATCH_BYTES_MAX, TopicConfigKey, TopicConfigs,
    canonical_config,
};

use crate::access::Access;
use crate::access::permission::AlterTopicConfigs;
use crate::cluster::change;
use crate::cluster::checks::{check_count, check_distinct, find_topic, invalid, known_id};
use crate::replicas::Node;
use crate::reply_error::CallError;

/// Changes the configs of each topic independently. A topic with any invalid change is left unchanged.
pub async fn alter_topic_configs(
    node: &Node,
    access: &Access,
    request: v1::AlterTopicConfigsRequest,
) -> Result<v1::AlterTopicConfigsResponse, CallError> {
    check_count("topics", request.topics.len())?;
    let state = node.metadata.state().borrow().clone();
    check_distinct("topics", request.topics.iter().map(|topic| known_id(&state, access, topic.topic.as_ref())))?;
    let mut results = Vec::with_capacity(request.topics.len());
    for (place, topic) in request.topics.into_iter().enumerate() {
        let error = alter(node, access, place, topic, request.validate_only).await.err();
        results.push(v1::AlterTopicConfigsResult { error });
    }
    if !request.validate_only {
        node.wait_until_reconciled().await;
    }
    Ok(v1::AlterTopicConfigsResponse { results })
}

async fn alter(
    node: &Node,
    access: &Access,
    place: usize,
    topic: v1::TopicConfigChanges,
    validate_only: bool,
) -> Result<(), v1::Error> {
    let path = format!("topics[{place}]");
    if topic.changes.is_empty() {
        return Err(invalid(format!("{path}.changes"), "no changes are given"));
    }
    let (found, permit) = find_topic::<AlterTopicConfigs>(node, access, topic.topic.as_ref(), &path)?;
    let mut changes: Vec<_> =
        topic.changes.into_iter().map(|change| canonical_config(change.key, change.value)).collect();
    if found.configs.is_restore_ended_by_part(&changes) {
        let message = format!(
            "topic {} is being restored, and needs its temporary configs; change them afterwards, or, if the restore \
             was killed, delete the topic and restore it again; to keep it as it is, set or reset all of {}",
            found.name,
            RESTORING.map(|(key, _)| key).join(", ")
        );
        return Err(invalid(format!("{path}.changes"), message));
    }
    node.defaults().pin_policy(&found.configs, &mut changes);
    let compacts = |configs: &TopicConfigs| node.defaults().settings(configs).cleanup_policy.compacts();
    if !compacts(&found.configs) && found.configs.altered(&changes).is_ok_and(|configs| compacts(&configs)) {
        let state = node.metadata.state().borrow().clone();
        if state.queues().any(|queue| queue.topic_id == found.id && queue.configs.hold_on_low_disk()) {
            let message = "compaction would delete unsettled records of a queue with on_disk_low=hold, as AMQP sets it";
            return Err(invalid(format!("{path}.changes"), message));
        }
    }
    let is_large = |configs: &TopicConfigs| batch_limit(node, configs) > ORDINARY_BATCH_BYTES_MAX;
    if !validate_only && !is_large(&found.configs) && found.configs.altered(&changes).is_ok_and(|it| is_large(&it)) {
        // These go first, so that no dead letter loses its content.
        enlarge_dead_letter_topics(node, access, found.id).await.inspect_err(|error| permit.conclude(Some(error)))?;
    }
    change::apply(node, &permit, &MetadataCommand::AlterTopicConfigs { topic_id: found.id, changes }, validate_only)
        .await
}

/// Raises `batch_bytes_max` of the topics that the queues of `source` have created for their dead letters. Skips those
/// that the caller may not alter.
async fn enlarge_dead_letter_topics(node: &Node, access: &Access, source: TopicId) -> Result<(), v1::Error> {
    let state = node.metadata.state().borrow().clone();
    let queues: Vec<_> = state.queues().filter(|queue| queue.topic_id == source).collect();
    for queue in queues {
        let Some(letters) = queue.dead_letter_topic.and_then(|id| state.topic(id)) else { continue };
        if letters.name.as_str() == format!("{}{DLQ_SUFFIX}", queue.name)
            && batch_limit(node, &letters.configs) == ORDINARY_BATCH_BYTES_MAX
            && access.may(Operation::AlterConfigs, Resource::Topic(letters.name.as_str()))
        {
            let permit = access.topic::<AlterTopicConfigs>(&TopicSelector::Name(letters.name.clone()), None)?;
            let key = TopicConfigKey::BatchBytesMax.to_string();
            let changes = vec![canonical_config(key, Some(TOPIC_BATCH_BYTES_MAX.to_string()))];
            let command = MetadataCommand::AlterTopicConfigs { topic_id: letters.id, changes };
            change::apply(node, &permit, &command, false).await?;
        }
    }
    Ok(())
}

fn batch_limit(node: &Node, configs: &TopicConfigs) -> u64 {
    node.defaults().settings(configs).batch_bytes_max.into()
}
