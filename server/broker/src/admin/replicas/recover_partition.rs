//! `Admin.RecoverPartition`.

use std::fmt::Display;
use std::ops::Range;

use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::PartitionId;
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::metadata::{MetadataCommand, MetadataState};

use crate::access::Access;
use crate::access::permission::{AlterCluster, DeleteTopic};
use crate::access::permit::Permit;
use crate::cluster::change;
use crate::cluster::checks::find_topic;
use crate::replicas::{Node, reach, seed, unopened};
use crate::reply_error::CallError;

pub async fn recover_partition(
    node: &Node,
    access: &Access,
    request: v1::RecoverPartitionRequest,
) -> Result<v1::RecoverPartitionResponse, CallError> {
    let failed = |error| v1::RecoverPartitionResponse { error: Some(error), ..Default::default() };
    Ok(recover(node, access, &access.permit(())?, &request).await.unwrap_or_else(failed))
}

async fn recover(
    node: &Node,
    access: &Access,
    permit: &Permit<AlterCluster>,
    request: &v1::RecoverPartitionRequest,
) -> Result<v1::RecoverPartitionResponse, v1::Error> {
    // A recovery may lose records, so it needs the permission to delete them.
    let topic_id = find_topic::<DeleteTopic>(node, access, request.topic.as_ref(), "")?.0.id;
    let partition = PartitionId::new(request.partition);
    let identity = LogIdentity { topic_id, partition };
    let open = node.partitions().get(&identity).cloned();
    let damaged = unopened::damaged(node, identity).filter(|_| open.is_none());
    let mut response = match (open, damaged) {
        (Some(open), _) => v1::RecoverPartitionResponse {
            log_end_offset: open.group.reader().log_end_offset().get(),
            last_epoch: open.group.last_epoch().get(),
            ..Default::default()
        },
        (None, Some(_)) => survey(node, identity).await?,
        (None, None) => {
            let message = format!("broker {} has no open replica of partition {partition}", node.config.node_id);
            return Err(v1::Error::new(ErrorCode::UnknownTopicOrPartition, message));
        }
    };
    if request.accept_loss {
        check_leaderless(node, identity)?;
        // The caller moves groups back to this end.
        if let Some(uploaded) = seed::uploaded_end(node, identity).await {
            response.log_end_offset = response.log_end_offset.max(uploaded.get());
        }
        if let Some(damaged) = damaged {
            unopened::accept_loss(node, identity, damaged);
        }
        let command = MetadataCommand::RecoverPartition { topic_id, partition, broker_id: node.config.node_id };
        change::propose(node, permit, &command).await.inspect_err(|_| unopened::withdraw(node, identity))?;
        tracing::warn!(
            %partition, topic = %topic_id, log_end_offset = response.log_end_offset,
            "partition recovered from this broker's replica, accepting data loss"
        );
    }
    Ok(response)
}

/// Fails if the partition works. The caller may have judged it by another cluster, such as a copy of this one.
fn check_leaderless(node: &Node, identity: LogIdentity) -> Result<(), v1::Error> {
    let Some(leader) = node.leadership(identity).and_then(|it| it.leader) else { return Ok(()) };
    let brokers = reach::brokers_of(node, identity);
    let has_majority = 2 * brokers.iter().filter(|broker| node.is_up(**broker)).count() > brokers.len();
    let open = node.partitions().get(&identity).cloned();
    let is_working = open.is_some_and(|open| !open.group.has_stopped());
    let is_moving =
        |state: &MetadataState| Some(state.topic(identity.topic_id)?.partition(identity.partition)?.is_moving);
    if is_working && has_majority && node.is_up(leader) && is_moving(&node.metadata.state().borrow()) == Some(false) {
        let message =
            format!("partition {} has a majority and the leader {leader}, so it needs no recovery", identity.partition);
        return Err(v1::Error::new(ErrorCode::InvalidRequest, message));
    }
    Ok(())
}

/// Describes what is intact in a replica that stays closed because of damage.
async fn survey(node: &Node, identity: LogIdentity) -> Result<v1::RecoverPartitionResponse, v1::Error> {
    let broker = node.config.node_id;
    let unusable = |cause: &dyn Display| {
        let message =
            format!("the replica of partition {} on broker {broker} is unusable: {cause}", identity.partition);
        v1::Error::new(ErrorCode::UnknownTopicOrPartition, message)
    };
    let objects = seed::stored_objects(node, identity).await.map_err(|error| unusable(&error))?;
    let survey = node.host.survey(identity, objects).await.map_err(|error| unusable(&error))?;
    let Range { start, end } = survey.offsets();
    let losses = [
        survey.loses_start().then(|| format!("the records before offset {start}")),
        survey.may_lose_end().then(|| format!("any records from offset {end} on")),
        survey.loses_state().then(|| "what queues and groups have finished, so they repeat records".to_owned()),
    ];
    let losses: Vec<String> = losses.into_iter().flatten().collect();
    Ok(v1::RecoverPartitionResponse {
        log_end_offset: end.get(),
        last_epoch: u32::try_from(survey.last_entry().0.get()).unwrap_or(u32::MAX),
        loss: if losses.is_empty() { "no record".to_owned() } else { losses.join(", and ") },
        log_start_offset: start.get(),
        error: None,
    })
}
