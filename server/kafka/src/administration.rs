//! The calls of administrators, which the broker's process implements.

use futures_util::future::BoxFuture;
use tidelog_broker::access::permission::AlterSecurity;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::access::{Access, ClusterSecret};
use tidelog_broker::replicas::Node;
use tidelog_broker::reply_error::CallError;
use tidelog_proto::api::v1;
use tidelog_raft::metadata::Assignment;
use tidelog_raft::metadata::security::SecurityCommand;

type Answer<'a, T> = BoxFuture<'a, Result<T, CallError>>;

type Handler<Q, T> = for<'a> fn(&'a Node, Access, Q) -> Answer<'a, T>;

/// A request with the brokers of each topic's new partitions, where the client has chosen them.
type Assigned<Q> = (Q, Vec<Vec<Assignment>>);

/// The handlers to which Kafka's requests are translated.
#[derive(Debug)]
pub struct Administration {
    pub create_topics: Handler<Assigned<v1::CreateTopicsRequest>, v1::CreateTopicsResponse>,
    pub create_partitions: Handler<Assigned<v1::CreatePartitionsRequest>, v1::CreatePartitionsResponse>,
    pub delete_topics: Handler<v1::DeleteTopicsRequest, v1::DeleteTopicsResponse>,
    pub delete_records: Handler<v1::DeleteRecordsRequest, v1::DeleteRecordsResponse>,
    pub describe_configs: Handler<v1::DescribeConfigsRequest, v1::DescribeConfigsResponse>,
    pub alter_topic_configs: Handler<v1::AlterTopicConfigsRequest, v1::AlterTopicConfigsResponse>,
    pub assign_replicas: Handler<v1::AssignReplicasRequest, v1::AssignReplicasResponse>,
    pub describe_broker: Handler<v1::DescribeBrokerRequest, v1::DescribeBrokerResponse>,
    pub change_security:
        for<'a> fn(&'a Node, &'a Permit<AlterSecurity>, SecurityCommand) -> Answer<'a, v1::SecurityChanged>,
    /// Returns the cluster secret. A lone broker creates it if it is missing.
    pub cluster_secret: fn(&Node) -> Answer<'_, ClusterSecret>,
}
