//! The gRPC service `tidelog.v1.Admin`. Each call is delegated to the module that implements it.

pub(crate) mod brokers;
pub(crate) mod kafka;
pub(crate) mod queues;
pub(crate) mod replicas;
pub(crate) mod topics;

use std::sync::Arc;

use tidelog_broker::access::Access;
use tidelog_broker::access::changes::Outcome;
use tidelog_broker::access::permission::Permission;
use tidelog_broker::access::permit::{Denied, Permit};
use tidelog_broker::cluster::create_topics;
use tidelog_broker::limits::MESSAGE_BYTES_MAX;
use tidelog_broker::replicas::Node;
use tidelog_broker::reply_error::CallError;
use tidelog_grpc::access_layer::access_of;
use tidelog_grpc::status::respond;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::admin_server::{Admin, AdminServer};
use tonic::{Request, Response, Status};

/// Implements `tidelog.v1.Admin`.
#[derive(Clone, Debug)]
pub struct AdminService {
    node: Arc<Node>,
}

impl AdminService {
    /// Creates the service for the broker `node`.
    #[must_use]
    pub fn new(node: Arc<Node>) -> Self {
        Self { node }
    }

    /// Wraps the service in a gRPC server that limits the size of messages.
    #[must_use]
    pub fn into_server(self) -> AdminServer<Self> {
        AdminServer::new(self).max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX)
    }
}

/// Implements the calls from a table. Each row names the call, its request and response types, two options, and the
/// function that serves it.
///
/// The first option is `joined` if the call waits until the node has joined its cluster, or `joining` if it does not.
/// The second is `whole` if the function gets one permit for the whole call, or `each` if it needs one for each item.
macro_rules! admin_calls {
    ($($call:ident($request:ident) -> $response:ident = $node:ident, $authorize:ident, $serve:path;)*) => {
        $(async fn $call(node: &Node, access: Access, request: v1::$request) -> Result<v1::$response, CallError> {
            $node(node).await;
            let response = $serve(node, &$authorize(access.clone().about(&request))?, request).await?;
            access.conclude(Outcome::Answered, format_args!("{response:?}"));
            Ok(response)
        })*

        #[tonic::async_trait]
        impl Admin for AdminService {
            $(async fn $call(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                respond($call(&self.node, access_of(&self.node.plane.gate, &request), request.into_inner()).await)
            })*
        }
    };
}

admin_calls! {
    create_topics(CreateTopicsRequest) -> CreateTopicsResponse = joined, each, create_topics::create_topics;
    list_topics(ListTopicsRequest) -> ListTopicsResponse = joined, each, topics::describe::list_topics;
    describe_topics(DescribeTopicsRequest) -> DescribeTopicsResponse = joined, each, topics::describe::describe_topics;
    delete_topics(DeleteTopicsRequest) -> DeleteTopicsResponse = joined, each, topics::delete::delete_topics;
    alter_topic_configs(AlterTopicConfigsRequest) -> AlterTopicConfigsResponse =
        joined, each, topics::alter_configs::alter_topic_configs;
    create_partitions(CreatePartitionsRequest) -> CreatePartitionsResponse =
        joined, each, topics::create_partitions::create_partitions;
    delete_records(DeleteRecordsRequest) -> DeleteRecordsResponse =
        joined, each, topics::delete_records::delete_records;
    describe_configs(DescribeConfigsRequest) -> DescribeConfigsResponse =
        joined, each, topics::describe_configs::describe_configs;
    describe_cluster_configs(DescribeClusterConfigsRequest) -> DescribeClusterConfigsResponse =
        joined, whole, brokers::cluster_configs::describe;
    alter_cluster_configs(AlterClusterConfigsRequest) -> AlterClusterConfigsResponse =
        joined, whole, brokers::cluster_configs::alter;
    describe_cluster(DescribeClusterRequest) -> DescribeClusterResponse =
        joined, each, brokers::describe::describe_cluster;
    describe_broker(DescribeBrokerRequest) -> DescribeBrokerResponse =
        joined, each, brokers::describe::describe_broker;
    transfer_leadership(TransferLeadershipRequest) -> TransferLeadershipResponse =
        joined, each, replicas::transfer_leadership::serve;
    assign_replicas(AssignReplicasRequest) -> AssignReplicasResponse = joined, whole, replicas::assign::assign_replicas;
    replace_broker(ReplaceBrokerRequest) -> ReplaceBrokerResponse = joined, whole, brokers::replace::replace_broker;
    remove_broker(RemoveBrokerRequest) -> RemoveBrokerResponse = joined, whole, brokers::remove::remove_broker;
    spread_replicas(SpreadReplicasRequest) -> SpreadReplicasResponse = joined, whole, replicas::assign::spread_replicas;
    // Served before the broker has joined its cluster, because joining may be impossible until the partition is
    // recovered.
    recover_partition(RecoverPartitionRequest) -> RecoverPartitionResponse =
        joining, each, replicas::recover_partition::recover_partition;
    upgrade_cluster(UpgradeClusterRequest) -> UpgradeClusterResponse =
        joined, whole, brokers::upgrade_cluster::upgrade_cluster;
    // Served before the broker has joined its cluster, because an isolated broker must be able to restore its links.
    set_link_cuts(SetLinkCutsRequest) -> SetLinkCutsResponse = joining, whole, brokers::set_link_cuts::set_link_cuts;
}

async fn joined(node: &Node) {
    node.joined().await;
}

async fn joining(_: &Node) {}

fn whole<P: Permission<Target = ()>>(access: Access) -> Result<Permit<P>, Denied> {
    access.permit(())
}

fn each(access: Access) -> Result<Access, Denied> {
    access.authenticated().map(|()| access)
}
