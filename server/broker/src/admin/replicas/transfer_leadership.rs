//! `Admin.TransferLeadership`.

use tidelog_log::LogIdentity;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{BrokerId, PartitionId};
use tidelog_raft::{ReplicatedLog as _, TransferError};

use crate::access::Access;
use crate::access::permission::{AlterCluster, DescribeTopic};
use crate::access::permit::Permit;
use crate::cluster::checks::{find_topic, for_placement};
use crate::fetch::locate::find;
use crate::replicas::Node;
use crate::reply_error::{self, CallError};

pub async fn transfer_leadership(
    node: &Node,
    permit: &Permit<AlterCluster>,
    request: v1::TransferLeadershipRequest,
) -> Result<v1::TransferLeadershipResponse, CallError> {
    let result = match transfer(node, &for_placement(node, permit), &request).await {
        Ok(leader) => v1::transfer_leadership_response::Result::LeaderId(leader.get()),
        Err(error) => v1::transfer_leadership_response::Result::Error(error),
    };
    Ok(v1::TransferLeadershipResponse { result: Some(result) })
}

async fn transfer(
    node: &Node,
    access: &Access,
    request: &v1::TransferLeadershipRequest,
) -> Result<BrokerId, Box<v1::Error>> {
    let selector = TopicSelector::from_field(request.topic.as_ref()).map_err(|error| Box::new(error.into_error("")))?;
    let partition = PartitionId::new(request.partition);
    find::<DescribeTopic>(&node.plane, access, &selector, partition)?;
    let topic_id = find_topic::<DescribeTopic>(node, access, request.topic.as_ref(), "")?.0.id;
    let open = node.partitions().get(&LogIdentity { topic_id, partition }).cloned();
    // The replica may have been removed from this broker since the partition was looked up above.
    let gone = || Box::new(v1::Error::new(ErrorCode::NotLeader, "this broker holds no replica of the partition"));
    let group = &open.ok_or_else(gone)?.group;
    let to = request.to_broker_id.map(BrokerId::new);
    let leadership = *group.leadership().borrow();
    if leadership.is_serving && to == leadership.leader {
        return Ok(node.config.node_id);
    }
    group.transfer_leadership(to).await.map_err(|error| {
        let code = match error {
            TransferError::NotLeader => ErrorCode::NotLeader,
            TransferError::NobodyElse => ErrorCode::InvalidReplicaAssignment,
            TransferError::NotTakenOver { .. } => ErrorCode::RequestTimedOut,
        };
        let leader = reply_error::leader_hint(&node.plane.table.load(), *group.leadership().borrow());
        Box::new(v1::Error { leader, ..v1::Error::new(code, error.to_string()) })
    })
}
