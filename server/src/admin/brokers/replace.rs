//! `Admin.ReplaceBroker`.

use tidelog_proto::api::v1;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::MetadataCommand;
use tonic::Status;

use crate::access::permission::AlterCluster;
use crate::access::permit::Permit;
use crate::admin::change;
use crate::replicas::Node;

pub(crate) async fn replace_broker(
    node: &Node,
    permit: &Permit<AlterCluster>,
    request: v1::ReplaceBrokerRequest,
) -> Result<v1::ReplaceBrokerResponse, Status> {
    let command = MetadataCommand::ReplaceBroker { broker_id: BrokerId::new(request.broker_id) };
    Ok(v1::ReplaceBrokerResponse { error: change::propose(node, permit, &command).await.err() })
}
