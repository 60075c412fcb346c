//! The gRPC service `tidelog.v1.Admin`. Each call is delegated to the module that implements it.

pub(crate) mod brokers;
pub(crate) mod change;
mod checks;
pub(crate) mod describe;
pub(crate) mod metadata_calls;
pub(crate) mod producer_ids;
pub(crate) mod replicas;
pub(crate) mod topics;

use std::fmt::{self, Write as _};
use std::sync::Arc;

use tidelog_proto::api::v1;
use tidelog_proto::api::v1::admin_server::{Admin, AdminServer};
use tonic::{Request, Response, Status};

use crate::replicas::Node;
use crate::transport::listener::Caller;
use crate::transport::request_limits::sizes::MESSAGE_BYTES_MAX;

/// Approximate maximum length of a logged request, in bytes.
const NOTED_BYTES: usize = 1000;

/// A buffer that keeps only the beginning of a request's text: writes fail once it holds about `NOTED_BYTES`.
struct Beginning(String);

impl fmt::Write for Beginning {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.extend(text.chars().take(NOTED_BYTES));
        if self.0.len() < NOTED_BYTES { Ok(()) } else { Err(fmt::Error) }
    }
}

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

    /// Waits until the node has joined its cluster, then returns it.
    async fn joined(&self) -> &Node {
        self.node.joined().await;
        &self.node
    }

    /// Returns the node without waiting until it has joined its cluster.
    async fn joining(&self) -> &Node {
        &self.node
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
/// The second is `noted` if the request is logged, or `read` if it is not.
macro_rules! admin_calls {
    ($($call:ident($request:ident) -> $response:ident = $node:ident, $take:ident, $serve:path;)*) => {
        #[tonic::async_trait]
        impl Admin for AdminService {
            $(async fn $call(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                $serve(self.$node().await, $take(request)).await.map(Response::new)
            })*
        }
    };
}

admin_calls! {
    create_topics(CreateTopicsRequest) -> CreateTopicsResponse = joined, noted, topics::create::create_topics;
    list_topics(ListTopicsRequest) -> ListTopicsResponse = joined, read, topics::describe::list_topics;
    describe_topics(DescribeTopicsRequest) -> DescribeTopicsResponse = joined, read, topics::describe::describe_topics;
    delete_topics(DeleteTopicsRequest) -> DeleteTopicsResponse = joined, noted, topics::delete::delete_topics;
    alter_topic_configs(AlterTopicConfigsRequest) -> AlterTopicConfigsResponse =
        joined, noted, topics::alter_configs::alter_topic_configs;
    create_partitions(CreatePartitionsRequest) -> CreatePartitionsResponse =
        joined, noted, topics::create_partitions::create_partitions;
    delete_records(DeleteRecordsRequest) -> DeleteRecordsResponse =
        joined, noted, topics::delete_records::delete_records;
    describe_configs(DescribeConfigsRequest) -> DescribeConfigsResponse =
        joined, read, topics::describe_configs::describe_configs;
    describe_cluster(DescribeClusterRequest) -> DescribeClusterResponse =
        joined, read, brokers::describe::describe_cluster;
    describe_broker(DescribeBrokerRequest) -> DescribeBrokerResponse =
        joined, read, brokers::describe::describe_broker;
    transfer_leadership(TransferLeadershipRequest) -> TransferLeadershipResponse =
        joined, noted, replicas::transfer_leadership::transfer_leadership;
    assign_replicas(AssignReplicasRequest) -> AssignReplicasResponse = joined, noted, replicas::assign::assign_replicas;
    replace_broker(ReplaceBrokerRequest) -> ReplaceBrokerResponse = joined, noted, brokers::replace::replace_broker;
    remove_broker(RemoveBrokerRequest) -> RemoveBrokerResponse = joined, read, brokers::remove::remove_broker;
    spread_replicas(SpreadReplicasRequest) -> SpreadReplicasResponse = joined, noted, replicas::assign::spread_replicas;
    // Served before the broker has joined its cluster, because joining may be impossible until the partition is
    // recovered.
    recover_partition(RecoverPartitionRequest) -> RecoverPartitionResponse =
        joining, noted, replicas::recover_partition::recover_partition;
    upgrade_cluster(UpgradeClusterRequest) -> UpgradeClusterResponse =
        joined, noted, brokers::upgrade_cluster::upgrade_cluster;
    // Served before the broker has joined its cluster, because an isolated broker must be able to restore its links.
    set_link_cuts(SetLinkCutsRequest) -> SetLinkCutsResponse = joining, noted, brokers::set_link_cuts::set_link_cuts;
}

/// Returns a request without logging it.
fn read<T>(request: Request<T>) -> T {
    request.into_inner()
}

/// Logs an administrator's request for a change, and returns the request.
pub(crate) fn noted<T: fmt::Debug>(request: Request<T>) -> T {
    let caller = request.extensions().get::<Caller>().map(|caller| caller.address.to_string());
    let request = request.into_inner();
    let mut text = Beginning(String::new());
    // The write fails at the length limit, which truncates the text as intended.
    let _ = write!(text, "{request:?}");
    tracing::info!(caller = caller.unwrap_or_default(), "admin request: {}", text.0);
    request
}
