//! Implements the cluster-wide calls of the `Broker` service: `Metadata` and `InitProducerId`.

use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::COORDINATOR_TOPIC;
use tidelog_proto::ids::TopicName;
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::metadata::MetadataState;

use crate::access::Access;
use crate::access::permission::DescribeTopic;
use crate::cluster::{change, create_topics, describe};
use crate::consumer_groups::coordinator_topic;
use crate::replicas::Node;
use crate::reply_error::{self, CallError};

/// Maximum number of topics that one call may name.
const TOPICS_MAX: usize = 10_000;

/// Returns an ID for a new producer.
pub async fn init_producer_id(node: &Node) -> v1::InitProducerIdResponse {
    node.joined().await;
    let result = match node.producer_ids.next(node.config.node_id, &node.metadata).await {
        Ok(id) => v1::init_producer_id_response::Result::Producer(v1::ProducerIdentity {
            producer_id: id.get(),
            producer_epoch: 0,
        }),
        Err(error) => v1::init_producer_id_response::Result::Error(Box::new(change::propose_error(&error))),
    };
    v1::InitProducerIdResponse { result: Some(result) }
}

/// Describes the cluster and its topics, as far as the caller may see them. May create topics.
pub async fn metadata(
    node: &Node,
    access: &Access,
    request: v1::MetadataRequest,
) -> Result<v1::MetadataResponse, CallError> {
    // A client connects by a request without topics. A blocked broker answers it, so that an operator can end the wait.
    if let Err(refusal) = node.joined_or_blocked().await
        && (request.all_topics || !request.topics.is_empty())
    {
        return Err(refusal.into());
    }
    access.authenticated()?;
    let count = request.topics.len();
    reply_error::check_limit("topics_max", TOPICS_MAX, count, || format!("request names {count} topics"))?;
    if request.all_topics && count > 0 {
        let field = Some("topics".to_owned());
        return Err(reply_error::invalid_request("topics must be empty with all_topics", field));
    }
    let selectors = request.topics.iter().enumerate().map(|(place, topic)| {
        let selector = TopicSelector::from_field(Some(topic));
        selector.map_err(|error| error.into_error(&format!("topics[{place}]")))
    });
    let selectors: Vec<Result<TopicSelector, v1::Error>> = selectors.collect();
    if request.allow_auto_topic_creation && node.config.auto_create_topics {
        create_missing(node, access, &selectors).await;
    }
    create_coordinator(node, &selectors).await;
    let state = node.metadata.state().borrow().clone();
    describe::check_partitions(
        &state,
        access,
        selectors.iter().filter_map(|selector| selector.as_ref().ok().cloned()),
    )?;
    let topics = if request.all_topics {
        state
            .topics()
            .filter(|topic| access.sees_topic(topic.name.as_str()))
            .map(|topic| describe::topic_metadata(node, topic))
            .collect()
    } else {
        selectors.into_iter().map(|selector| topic_or_error(node, access, &state, selector)).collect()
    };
    Ok(v1::MetadataResponse {
        cluster_id: describe::cluster_id(&state),
        brokers: describe::reachable_brokers(&state, access),
        controller_id: describe::controller(node),
        metadata_version: state.metadata_version().get(),
        topics,
    })
}

fn topic_or_error(
    node: &Node,
    access: &Access,
    state: &MetadataState,
    selector: Result<TopicSelector, v1::Error>,
) -> v1::TopicMetadata {
    let (name, id) = match &selector {
        Ok(TopicSelector::Name(name)) => (name.as_str().to_owned(), bytes::Bytes::new()),
        Ok(TopicSelector::Id(id)) => (String::new(), describe::id_bytes(*id)),
        Err(_) => Default::default(),
    };
    match selector.and_then(|selector| describe::topic::<DescribeTopic>(state, access, &selector)) {
        Ok((topic, _)) => describe::topic_metadata(node, topic),
        Err(error) => v1::TopicMetadata { name, topic_id: id, error: Some(error), ..Default::default() },
    }
}

/// Creates `__coordinator` if the request names it and it is missing. Only clients that use consumer groups ask for
/// this topic, so it is created on first use.
async fn create_coordinator(node: &Node, selectors: &[Result<TopicSelector, v1::Error>]) {
    let is_it =
        |selector: &&TopicSelector| matches!(selector, TopicSelector::Name(name) if name.as_str() == COORDINATOR_TOPIC);
    let Some(selector) = selectors.iter().filter_map(|selector| selector.as_ref().ok()).find(is_it) else { return };
    if node.metadata.state().borrow().select(selector).is_none() {
        if let Err(error) = coordinator_topic::create(node).await
            && error.known_code() != Some(ErrorCode::TopicAlreadyExists)
        {
            tracing::warn!(error = %error.message, "failed to create the coordinator topic");
        }
        node.wait_until_led(std::slice::from_ref(selector)).await;
    }
}

/// Creates the requested topics that do not exist. If a topic cannot be created, the client sees it as unknown.
async fn create_missing(node: &Node, access: &Access, selectors: &[Result<TopicSelector, v1::Error>]) {
    let is_missing = |name: &&TopicName| node.metadata.state().borrow().topic_by_name(name).is_none();
    let names: Vec<TopicName> = selectors
        .iter()
        .filter_map(|selector| match selector {
            // Skip `__coordinator`, which `create_coordinator` creates.
            Ok(TopicSelector::Name(name)) => Some(name).filter(|name| name.as_str() != COORDINATOR_TOPIC),
            _ => None,
        })
        .filter(is_missing)
        .filter(|name| access.may(Operation::Create, Resource::Topic(name.as_str())))
        .cloned()
        .collect();
    for name in &names {
        let topic = v1::NewTopic { name: name.as_str().to_owned(), ..Default::default() };
        if let Err(error) = create_topics::create(node, access, &topic, &[], false).await
            && error.known_code() != Some(ErrorCode::TopicAlreadyExists)
        {
            tracing::warn!(topic = %name, error = %error.message, "failed to create topic automatically");
        }
    }
    // Wait for the leaders of all requested topics, because a concurrent request may have just created some of them.
    let meant: Vec<TopicSelector> = selectors.iter().filter_map(|selector| selector.as_ref().ok().cloned()).collect();
    node.wait_until_led(&meant).await;
}
