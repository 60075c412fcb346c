//! `Admin.CreateTopics`.
//!
//! The response waits up to 10 s until the new partitions have leaders, so that clients without retries can produce at
//! once.

use std::fmt::Display;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{TopicId, TopicName};
use tidelog_proto::text::Counted;
use tidelog_raft::metadata::{
    Assignment, BrokerLoad, CreateTopic, MetadataCommand, MetadataLimit, TopicConfigKey, TopicConfigs,
    canonical_config, place,
};
use tokio::time::timeout;

use crate::access::permit::Permit;
use crate::access::{Access, permission};
use crate::cluster::checks::{check_count, check_distinct};
use crate::cluster::{change, describe};
use crate::replicas::Node;
use crate::reply_error::CallError;

/// How long a broker waits to learn of a topic that, according to the metadata leader, exists.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Creates the requested topics. A failure for one topic does not affect the others.
pub async fn create_topics(
    node: &Node,
    access: &Access,
    request: v1::CreateTopicsRequest,
) -> Result<v1::CreateTopicsResponse, CallError> {
    create_assigned_topics(node, access, request, &[]).await
}

/// Creates the requested topics. `assigned` has the brokers of each topic's partitions; where it has none, this broker
/// chooses them.
pub async fn create_assigned_topics(
    node: &Node,
    access: &Access,
    request: v1::CreateTopicsRequest,
    assigned: &[Vec<Assignment>],
) -> Result<v1::CreateTopicsResponse, CallError> {
    check_count("topics", request.topics.len())?;
    check_distinct("topics", request.topics.iter().map(|topic| Some(&topic.name)))?;
    let mut results = Vec::with_capacity(request.topics.len());
    for (number, topic) in request.topics.iter().enumerate() {
        let assigned = assigned.get(number).map_or(&[][..], Vec::as_slice);
        let result = match create(node, access, topic, assigned, request.validate_only).await {
            Ok(created) => v1::create_topics_result::Result::Created(created),
            Err(error) => v1::create_topics_result::Result::Error(Box::new(error)),
        };
        results.push(v1::CreateTopicsResult { result: Some(result) });
    }
    if !request.validate_only {
        // Wait for leaders, because the client's next request most likely uses the topics. Also wait for topics that
        // already existed, as this call may be a retry after a lost response.
        let names = request.topics.iter().filter_map(|topic| TopicName::new(&topic.name).ok());
        node.wait_until_led(&names.map(TopicSelector::Name).collect::<Vec<_>>()).await;
    }
    Ok(v1::CreateTopicsResponse { results })
}

/// Creates an internal topic of one partition, unless it exists. It gets three replicas once there are three brokers.
pub fn create_internal<'a>(
    node: &'a Node,
    name: TopicName,
    configs: &[(impl Display, impl Display)],
) -> BoxFuture<'a, Result<(), v1::Error>> {
    const REPLICAS: u32 = 3;
    let configs: Vec<_> =
        configs.iter().map(|(key, value)| v1::NewConfig { key: key.to_string(), value: value.to_string() }).collect();
    Box::pin(async move {
        let brokers = u32::try_from(node.metadata.state().borrow().brokers().len()).unwrap_or(u32::MAX);
        let plan = TopicPlan {
            permit: &Access::own(&node.plane.gate).topic(&TopicSelector::Name(name), None)?,
            internal: true,
            partition_count: 1,
            replication_factor: REPLICAS.min(brokers),
            replicas_wanted: (brokers < REPLICAS).then_some(REPLICAS),
            configs: &configs,
            assigned: &[],
            validate_only: false,
        };
        match create_planned(node, plan).await {
            Err(error) if error.known_code() != Some(ErrorCode::TopicAlreadyExists) => Err(error),
            _ => Ok(()),
        }
    })
}

/// Creates a topic, or only validates the request.
pub(crate) async fn create(
    node: &Node,
    access: &Access,
    topic: &v1::NewTopic,
    assigned: &[Assignment],
    validate_only: bool,
) -> Result<v1::CreatedTopic, v1::Error> {
    let name =
        TopicName::new(&topic.name).map_err(|error| v1::Error::new(ErrorCode::InvalidTopic, error.to_string()))?;
    let permit = access.topic(&TopicSelector::Name(name), None)?;
    let defaults = &node.config;
    let broker_count = u32::try_from(node.metadata.state().borrow().brokers().len()).unwrap_or(u32::MAX);
    // The cluster may still be forming. If it has fewer brokers than the default replication factor, the topic starts
    // with fewer replicas and gets the rest as brokers join.
    let is_early = topic.replication_factor.is_none() && defaults.default_replication_factor > broker_count;
    let plan = TopicPlan {
        permit: &permit,
        internal: false,
        partition_count: topic.partition_count.unwrap_or(defaults.num_partitions),
        replication_factor: topic
            .replication_factor
            .unwrap_or_else(|| defaults.default_replication_factor.min(broker_count)),
        replicas_wanted: is_early.then_some(defaults.default_replication_factor),
        assigned,
        configs: &topic.configs,
        validate_only,
    };
    let topic_id = new_topic_id(node, topic.creation_id);
    match create_with_id(node, plan, topic_id).await {
        Err(error) if topic.creation_id.is_some() && error.known_code() == Some(ErrorCode::TopicAlreadyExists) => {
            created_by_earlier_try(node, &permit.target().name, topic_id).await?.ok_or(error)
        }
        created => created,
    }
}

/// Describes the existing topic `name`, if its id stems from the same creation id as `tried`.
async fn created_by_earlier_try(
    node: &Node,
    name: &TopicName,
    tried: TopicId,
) -> Result<Option<v1::CreatedTopic>, v1::Error> {
    let mut state = node.metadata.state();
    drop(timeout(CATCH_UP_TIMEOUT, state.wait_for(|state| state.topic_by_name(name).is_some())).await);
    let state = state.borrow();
    let topic = state.topic_by_name(name).ok_or_else(|| {
        v1::Error::new(ErrorCode::RequestTimedOut, format!("this broker has not received topic {name} yet"))
    })?;
    Ok((topic.id.get()[..8] == tried.get()[..8]).then(|| v1::CreatedTopic {
        topic_id: describe::id_bytes(topic.id),
        partition_count: topic.partition_count(),
        replication_factor: topic.replicas_each(),
        replicas_wanted: topic.replicas_wanted,
    }))
}

/// A topic to create, with all defaults applied.
pub struct TopicPlan<'a> {
    /// Names the topic.
    pub permit: &'a Permit<permission::CreateTopic>,
    pub internal: bool,
    pub partition_count: u32,
    pub replication_factor: u32,
    /// Replicas per partition once enough brokers have joined; `None`: the same as `replication_factor`.
    pub replicas_wanted: Option<u32>,
    /// The brokers of each partition; empty: this broker chooses them.
    pub assigned: &'a [Assignment],
    pub configs: &'a [v1::NewConfig],
    pub validate_only: bool,
}

/// Chooses brokers for the partitions, and creates the topic.
pub async fn create_planned(node: &Node, plan: TopicPlan<'_>) -> Result<v1::CreatedTopic, v1::Error> {
    create_with_id(node, plan, new_topic_id(node, None)).await
}

async fn create_with_id(node: &Node, plan: TopicPlan<'_>, topic_id: TopicId) -> Result<v1::CreatedTopic, v1::Error> {
    let TopicPlan {
        permit,
        internal,
        partition_count,
        replication_factor,
        replicas_wanted,
        configs,
        validate_only,
        ..
    } = plan;
    let state = node.metadata.state().borrow().clone();
    if partition_count == 0 {
        return Err(v1::Error::new(ErrorCode::InvalidPartitions, "a topic needs at least 1 partition, not 0"));
    }
    // Check the limit first, so that a huge partition count cannot cause a huge allocation.
    let count = usize::try_from(partition_count).unwrap_or(usize::MAX);
    MetadataLimit::PartitionsPerTopic.check(count).map_err(|passed| v1::Error::from(&passed))?;
    let assignments = assignments(node, state.broker_loads(), plan.assigned, partition_count, replication_factor)?;
    let configs = configs.iter().map(|config| canonical_config(config.key.clone(), Some(config.value.clone())));
    let mut configs: Vec<_> = configs.collect();
    let tiered = TopicConfigKey::Tiered.to_string();
    if !internal && node.defaults().topic.is_tiered() && configs.iter().all(|config| config.key != tiered) {
        configs.push(canonical_config(tiered, Some("true".to_owned())));
    }
    node.defaults().pin_policy(&TopicConfigs::default(), &mut configs);
    let command =
        CreateTopic { topic_id, name: permit.target().name.clone(), internal, assignments, configs, replicas_wanted };
    change::apply(node, permit, &MetadataCommand::CreateTopic(command), validate_only).await?;
    let topic_id = if validate_only { bytes::Bytes::new() } else { describe::id_bytes(topic_id) };
    Ok(v1::CreatedTopic { topic_id, partition_count, replication_factor, replicas_wanted })
}

/// Returns the brokers of `count` new partitions: those that the client has assigned, or else chosen by `loads`.
/// Brokers that are down are chosen only if the others are too few.
pub fn assignments(
    node: &Node,
    mut loads: Vec<BrokerLoad>,
    assigned: &[Assignment],
    count: u32,
    replication_factor: u32,
) -> Result<Vec<Assignment>, v1::Error> {
    if assigned.is_empty() {
        let mut spare = loads.len().saturating_sub(replication_factor as usize);
        loads.retain(|load| {
            let is_left_out = spare > 0 && node.peers().is_down(load.broker_id);
            spare -= usize::from(is_left_out);
            !is_left_out
        });
        return place(&loads, count, replication_factor).map_err(|error| v1::Error::from(&error));
    }
    let message = || {
        let each = Counted(replication_factor.into(), "broker", "brokers");
        format!("the request must assign {each} to each new partition ({count}), in order and without gaps")
    };
    let is_complete = u32::try_from(assigned.len()) == Ok(count)
        && assigned.iter().all(|partition| u32::try_from(partition.brokers.len()) == Ok(replication_factor));
    is_complete.then(|| assigned.to_vec()).ok_or_else(|| v1::Error::new(ErrorCode::InvalidReplicaAssignment, message()))
}

/// Generates a random UUID, version 4. Its first half is the creation id, by which any broker recognizes a retry. The
/// broker chooses the second half, so that a client cannot reuse the id of a deleted topic.
pub(crate) fn new_topic_id(node: &Node, creation_id: Option<u64>) -> TopicId {
    let environment = node.host.environment();
    let first_half = creation_id.unwrap_or_else(|| environment.random_u64());
    let number = u128::from(first_half) << 64 | u128::from(environment.random_u64());
    let mut bytes = number.to_be_bytes();
    bytes[6] = 0x40 | bytes[6] & 0x0f;
    bytes[8] = 0x80 | bytes[8] & 0x3f;
    TopicId::new(bytes)
}
