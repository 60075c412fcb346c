//! `Admin.ListTier`.

use futures_util::FutureExt as _;
use prost::Message as _;
use tidelog_proto::api::v1;
use tidelog_proto::ids::TopicId;
use tokio::time::Instant;

use super::RestoreService;
use super::error::{cursor_text, invalid_cursor};
use super::source::{self, Source};
use super::{STEP_BYTES, STEP_TIME, manifests};
use crate::access::Access;
use crate::access::permission::DescribeCluster;
use crate::cold::restorable::Depth;
use crate::replicas::Node;
use crate::reply_error::CallError;

/// Lists a page of the clusters in the store, or of the topics of one.
pub async fn list(
    node: &Node,
    service: &RestoreService,
    access: &Access,
    request: v1::ListTierRequest,
) -> Result<v1::ListTierResponse, CallError> {
    access.permit::<DescribeCluster>(())?;
    let listed = if request.cluster_id.is_empty() {
        clusters(node, &request).boxed().await
    } else {
        topics(node, service, access, &request).boxed().await
    };
    Ok(listed.unwrap_or_else(|error| v1::ListTierResponse { error: Some(error), ..Default::default() }))
}

async fn clusters(node: &Node, request: &v1::ListTierRequest) -> Result<v1::ListTierResponse, v1::Error> {
    source::check_store(node).await?;
    let own_id = source::own_id(node)?;
    let mut ids = source::clusters(node).await?;
    if source::current(node).tier().store_id.is_some() {
        ids.insert(own_id);
    }
    if !request.cursor.is_empty() {
        ids = ids.split_off(&source::parse_cluster_id(cursor_text(&request.cursor)?)?);
    }
    let mut response = v1::ListTierResponse::default();
    let began = Instant::now();
    for id in ids {
        if began.elapsed() >= STEP_TIME {
            response.cursor = id.to_string().into();
            break;
        }
        let mut cluster = v1::SavedCluster { cluster_id: id.to_string(), is_own: id == own_id, ..Default::default() };
        match Source::download(node, id).await {
            Ok(source) => {
                for topic in source.topics().into_values().filter(|topic| !topic.is_deleted) {
                    cluster.topic_count += 1;
                    cluster.tiered_topic_count += u32::from(topic.is_tiered);
                }
                cluster.copy_of = source.borrowed_from().iter().map(ToString::to_string).collect();
                cluster.taken_over_by = source.taken_over_by().iter().map(ToString::to_string).collect();
                cluster.saved_ms = source.saved_ms;
                cluster.fault = source.fault;
            }
            Err(error) if error.retriable => return Err(error),
            Err(error) => cluster.fault = Some(error.message),
        }
        response.clusters.push(cluster);
    }
    Ok(response)
}

async fn topics(
    node: &Node,
    service: &RestoreService,
    access: &Access,
    request: &v1::ListTierRequest,
) -> Result<v1::ListTierResponse, v1::Error> {
    source::check_store(node).await?;
    let cluster_id = source::parse_cluster_id(&request.cluster_id)?;
    let mut topics = Source::open(node, &service.sources, cluster_id, !request.cursor.is_empty()).await?.topics();
    if !request.cursor.is_empty() {
        topics = topics.split_off(&cursor_text(&request.cursor)?.parse::<TopicId>().map_err(|_| invalid_cursor())?);
    }
    topics.retain(|_, topic| access.sees_topic(topic.name.as_str()));
    let mut response = v1::ListTierResponse::default();
    let began = Instant::now();
    let mut bytes = 0;
    for (topic_id, topic) in topics {
        if began.elapsed() >= STEP_TIME || bytes >= STEP_BYTES {
            response.cursor = topic_id.to_string().into();
            break;
        }
        let mut described = match manifests::survey(&node.plane.cold.bucket, &topic, Depth::Manifests, None).await {
            Ok(survey) => survey.topic,
            Err(error) if error.is_damage() => {
                v1::SavedTopic { fault: Some(error.to_string()), ..manifests::describe(&topic) }
            }
            Err(error) => return Err(error.into()),
        };
        described.restorable_until_ms = topic.grace.filter(|_| !topic.is_deleted).map(|grace| {
            grace.shortened_ms.saturating_add_unsigned(node.defaults().settings(&topic.configs).tier_keep_deleted_ms)
        });
        bytes += described.encoded_len();
        response.topics.push(described);
    }
    Ok(response)
}
