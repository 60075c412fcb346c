//! `Admin.ReplaceBroker`.

use tidelog_broker::access::permission::AlterCluster;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::replicas::Node;
use tidelog_broker::reply_error::CallError;
use tidelog_proto::api::v1;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::MetadataCommand;

use super::departure;

pub(crate) async fn replace_broker(
    node: &Node,
    permit: &Permit<AlterCluster>,
    request: v1::ReplaceBrokerRequest,
) -> Result<v1::ReplaceBrokerResponse, CallError> {
    let broker_id = BrokerId::new(request.broker_id);
    let command = MetadataCommand::ReplaceBroker { broker_id };
    Ok(v1::ReplaceBrokerResponse { error: departure::propose(node, permit, broker_id, &command).await.err() })
}
