//! `Admin.RemoveBroker`.

use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::MetadataCommand;

use super::departure;
use crate::access::permission::AlterCluster;
use crate::access::permit::Permit;
use crate::admin::replicas::assign::{assign_all, down_brokers};
use crate::replicas::Node;
use crate::reply_error::CallError;

/// Moves the broker's replicas to other brokers, or removes the broker if it has no replicas.
pub async fn remove_broker(
    node: &Node,
    permit: &Permit<AlterCluster>,
    request: v1::RemoveBrokerRequest,
) -> Result<v1::RemoveBrokerResponse, CallError> {
    let broker_id = BrokerId::new(request.broker_id);
    let state = node.metadata.state().borrow().clone();
    let partitions = state.replicas_on(broker_id).count();
    let partitions_left = u32::try_from(partitions).unwrap_or(u32::MAX);
    let response = |error| Ok(v1::RemoveBrokerResponse { partitions_left, removed: false, error });
    if partitions > 0 {
        if let Err(error) = departure::kept_configs(node, &state, broker_id) {
            return response(Some(error));
        }
        let down = down_brokers(node, &state);
        return match state.vacate_avoiding(broker_id, &down) {
            Ok(moves) => response(assign_all(node, permit, moves).await.err().map(|(_, error)| error)),
            Err(_) if state.vacate(broker_id).is_ok() => {
                let down: Vec<_> = down.iter().filter(|down| **down != broker_id).map(BrokerId::to_string).collect();
                let message = format!("only brokers that are down could take some replicas: {}", down.join(", "));
                response(Some(v1::Error::new(ErrorCode::InvalidReplicaAssignment, message)))
            }
            Err(error) => response(Some((&error).into())),
        };
    }
    match departure::propose(node, permit, broker_id, &MetadataCommand::RemoveBroker { broker_id }).await {
        Ok(()) if broker_id == node.config.node_id => {
            // The request asks this broker to remove itself. It could not report completion, because a removed broker
            // may never learn that it has left the metadata group.
            let message = "a broker cannot confirm its own removal; send the request to another broker";
            response(Some(v1::Error::new(ErrorCode::NotController, message)))
        }
        // Report `removed` only once the broker is no longer a voter of the metadata group. Until then, it must keep
        // running.
        Ok(()) => {
            tracing::info!(broker = %broker_id, "broker removed from the cluster");
            let removed = !node.metadata.voters().contains(&broker_id);
            Ok(v1::RemoveBrokerResponse { partitions_left: 0, removed, error: None })
        }
        Err(error) => response(Some(error)),
    }
}
