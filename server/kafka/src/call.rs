//! The context of a request, and conversions that many handlers need.

use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

use tidelog_broker::access::Access;
use tidelog_broker::replicas::Node;
use tidelog_broker::reply_error::CallError;
use tidelog_proto::api::{IsolationLevel, TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{BrokerId, PartitionId, TopicName};

use super::Shared;
use super::added::AddedTransactions;
use super::failure::Failure;

/// A request that is being served.
pub struct Call {
    pub node: Arc<Node>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) added: Arc<AddedTransactions>,
    pub access: Access,
    pub version: i16,
    pub client_id: String,
    pub address: IpAddr,
}

impl Call {
    /// Waits until the broker has joined its cluster. Returns the caller's access, which audits `request`.
    pub async fn access_for(&self, request: &(impl Debug + Sync)) -> Access {
        self.node.joined().await;
        self.access.clone().about(request)
    }
}

/// Cuts a name that is too long for a topic, so that it stays invalid. A request can name it for thousands of
/// partitions, and each may get a copy.
pub fn shortened(name: &str) -> &str {
    &name[..name.ceil_char_boundary(250)]
}

pub fn topic_ref(name: &str) -> v1::TopicRef {
    v1::TopicRef { by: Some(v1::topic_ref::By::Name(shortened(name).to_owned())) }
}

pub fn selector(name: &str) -> Result<TopicSelector, Failure> {
    let invalid = |error| Failure::new(ErrorCode::InvalidTopic, format!("{error}"));
    TopicName::new(shortened(name)).map(TopicSelector::Name).map_err(invalid)
}

/// Converts a partition number. A negative one becomes one that no topic has.
pub fn partition_id(number: i32) -> PartitionId {
    PartitionId::new(u32::try_from(number).unwrap_or(i32::MAX.unsigned_abs()))
}

pub(crate) const fn isolation(level: i8) -> IsolationLevel {
    if level == 0 { IsolationLevel::ReadUncommitted } else { IsolationLevel::ReadCommitted }
}

/// Converts a broker ID. A negative one becomes one that no broker has.
pub fn broker_id(number: i32) -> BrokerId {
    BrokerId::new(u32::try_from(number).unwrap_or(u32::MAX))
}

/// Converts an offset, ID or count to Kafka's signed type. Valid ones fit.
pub fn signed<T: From<i8>>(number: impl TryInto<T>) -> T {
    number.try_into().unwrap_or_else(|_| T::from(-1))
}

/// Returns one result for each of `count` items. If the whole call has failed, each item gets that error.
pub fn each<T>(count: usize, results: Result<Vec<T>, CallError>) -> Vec<Result<T, Failure>> {
    match results.map_err(Failure::from) {
        Ok(results) => results.into_iter().map(Ok).collect(),
        Err(failure) => (0..count).map(|_| Err(failure.clone())).collect(),
    }
}
