//! The gRPC service `tidelog.v1.Admin`. Each call is delegated to the module that implements it.

use std::sync::Arc;

use tidelog_broker::access::Access;
use tidelog_broker::admin::{self, brokers, replicas, topics};
use tidelog_broker::cluster::create_topics;
use tidelog_broker::limits::MESSAGE_BYTES_MAX;
use tidelog_broker::replicas::Node;
use tidelog_broker::reply_error::CallError;
use tidelog_broker::restore::{self, RestoreService};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::admin_server::{Admin, AdminServer};
use tonic::{Request, Response, Status};

use crate::access_layer::access_of;
use crate::leader_hints::readdressed;
use crate::status::respond;

/// Implements `tidelog.v1.Admin`.
#[derive(Clone, Debug)]
pub struct AdminService {
    node: Arc<Node>,
    restores: Arc<RestoreService>,
}

impl AdminService {
    /// Creates the service whose restores share their state with the broker's own tasks.
    pub(crate) const fn new(node: Arc<Node>, restores: Arc<RestoreService>) -> Self {
        Self { node, restores }
    }

    /// Wraps the service in a gRPC server that limits the size of messages.
    #[must_use]
    pub fn into_server(self) -> AdminServer<Self> {
        AdminServer::new(self).max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX)
    }
}

/// Implements the calls from a table of their names, their messages and the functions that serve them.
/// `with` names a further field that a function gets.
macro_rules! admin_calls {
    ($($call:ident($request:ident) -> $response:ident $(, with $field:ident)? = $serve:ident($handler:path);)*) => {
        impl Admin for AdminService {
            $(async fn $call(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                let access = access_of(&self.node.plane.gate, &request);
                let handler = async |node: &Node, authorization: &_, request| {
                    $handler(node, $(&self.$field,)? authorization, request).await
                };
                respond(admin::$serve(&self.node, &access, request.into_inner(), handler).await)
            })*
        }
    };
}

admin_calls! {
    create_topics(CreateTopicsRequest) -> CreateTopicsResponse = serve(create_topics::create_topics);
    list_topics(ListTopicsRequest) -> ListTopicsResponse = serve(topics::describe::list_topics);
    describe_topics(DescribeTopicsRequest) -> DescribeTopicsResponse = serve(topics::describe::describe_topics);
    delete_topics(DeleteTopicsRequest) -> DeleteTopicsResponse = serve(topics::delete::delete_topics);
    alter_topic_configs(AlterTopicConfigsRequest) -> AlterTopicConfigsResponse =
        serve(topics::alter_configs::alter_topic_configs);
    create_partitions(CreatePartitionsRequest) -> CreatePartitionsResponse =
        serve(topics::create_partitions::create_partitions);
    delete_records(DeleteRecordsRequest) -> DeleteRecordsResponse = serve(delete_records);
    describe_configs(DescribeConfigsRequest) -> DescribeConfigsResponse =
        serve(topics::describe_configs::describe_configs);
    describe_cluster_configs(DescribeClusterConfigsRequest) -> DescribeClusterConfigsResponse =
        serve_while_blocked(brokers::cluster_configs::describe);
    alter_cluster_configs(AlterClusterConfigsRequest) -> AlterClusterConfigsResponse =
        serve(brokers::cluster_configs::alter);
    describe_cluster(DescribeClusterRequest) -> DescribeClusterResponse =
        serve_while_blocked(brokers::describe::describe_cluster);
    describe_broker(DescribeBrokerRequest) -> DescribeBrokerResponse =
        serve_while_blocked(brokers::describe::describe_broker);
    transfer_leadership(TransferLeadershipRequest) -> TransferLeadershipResponse = serve(transfer_leadership);
    assign_replicas(AssignReplicasRequest) -> AssignReplicasResponse = serve(replicas::assign::assign_replicas);
    set_replication_factor(SetReplicationFactorRequest) -> SetReplicationFactorResponse =
        serve(replicas::replication_factor::set);
    replace_broker(ReplaceBrokerRequest) -> ReplaceBrokerResponse = serve_while_blocked(brokers::replace::replace_broker);
    remove_broker(RemoveBrokerRequest) -> RemoveBrokerResponse = serve(brokers::remove::remove_broker);
    spread_replicas(SpreadReplicasRequest) -> SpreadReplicasResponse = serve(replicas::assign::spread_replicas);
    // Served before the broker has joined its cluster, because joining may be impossible until the partition is
    // recovered.
    recover_partition(RecoverPartitionRequest) -> RecoverPartitionResponse =
        serve_while_joining(replicas::recover_partition::recover_partition);
    list_tier(ListTierRequest) -> ListTierResponse, with restores = serve(restore::list::list);
    restore_from_tier(RestoreFromTierRequest) -> RestoreFromTierResponse, with restores = serve(restore::steps::restore);
    claim_tier(ClaimTierRequest) -> ClaimTierResponse, with restores = serve(restore::claim::claim);
    verify_tier(VerifyTierRequest) -> VerifyTierResponse = serve(restore::verify::verify);
    upgrade_cluster(UpgradeClusterRequest) -> UpgradeClusterResponse =
        serve(brokers::upgrade_cluster::upgrade_cluster);
    // Served before the broker has joined its cluster, because an isolated broker must be able to restore its links.
    set_link_cuts(SetLinkCutsRequest) -> SetLinkCutsResponse = serve_while_joining(brokers::set_link_cuts::set_link_cuts);
}

async fn delete_records(
    node: &Node,
    access: &Access,
    request: v1::DeleteRecordsRequest,
) -> Result<v1::DeleteRecordsResponse, CallError> {
    Ok(readdressed(access, topics::delete_records::delete_records(node, access, request).await?))
}

async fn transfer_leadership(
    node: &Node,
    access: &Access,
    request: v1::TransferLeadershipRequest,
) -> Result<v1::TransferLeadershipResponse, CallError> {
    let permit = access.permit(())?;
    Ok(readdressed(access, replicas::transfer_leadership::transfer_leadership(node, &permit, request).await?))
}
