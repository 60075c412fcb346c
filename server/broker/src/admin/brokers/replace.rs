//! `Admin.ReplaceBroker`.

use tidelog_proto::api::v1;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::MetadataCommand;

use super::departure;
use crate::access::permission::AlterCluster;
use crate::access::permit::Permit;
use crate::replicas::Node;
use crate::reply_error::CallError;

pub async fn replace_broker(
    node: &Node,
    permit: &Permit<AlterCluster>,
    request: v1::ReplaceBrokerRequest,
) -> Result<v1::ReplaceBrokerResponse, CallError> {
    let broker_id = BrokerId::new(request.broker_id);
    let command = MetadataCommand::ReplaceBroker { broker_id };
    Ok(v1::ReplaceBrokerResponse { error: departure::propose(node, permit, broker_id, &command).await.err() })
}
