//! `Admin.RecoverPartition`.

use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::PartitionId;
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::metadata::MetadataCommand;

use crate::access::Access;
use crate::access::permission::{AlterCluster, DeleteTopic};
use crate::access::permit::Permit;
use crate::cluster::change;
use crate::cluster::checks::find_topic;
use crate::replicas::{Node, seed};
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
    let open = node.partitions().get(&LogIdentity { topic_id, partition }).cloned();
    let open = open.ok_or_else(|| {
        let message = format!("broker {} has no open replica of partition {partition}", node.config.node_id);
        v1::Error::new(ErrorCode::UnknownTopicOrPartition, message)
    })?;
    let mut log_end_offset = open.group.reader().log_end_offset().get();
    if request.accept_loss {
        // The caller moves groups back to this end.
        if let Some(uploaded) = seed::uploaded_end(node, LogIdentity { topic_id, partition }).await {
            log_end_offset = log_end_offset.max(uploaded.get());
        }
        let command = MetadataCommand::RecoverPartition { topic_id, partition, broker_id: node.config.node_id };
        change::propose(node, permit, &command).await?;
        tracing::warn!(%partition, topic = %topic_id, log_end_offset, "partition recovered from this broker's \
                                                                       replica, accepting data loss");
    }
    Ok(v1::RecoverPartitionResponse { log_end_offset, error: None, last_epoch: open.group.last_epoch().get() })
}
