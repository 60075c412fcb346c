//! `Admin.ClaimTier`.

use tidelog_proto::api::v1;

use super::error::refused;
use super::source::{self, Source};
use super::{RestoreService, lease, owners, steps};
use crate::access::Access;
use crate::access::permission::{AlterCluster, DescribeCluster};
use crate::cold::ColdError;
use crate::replicas::Node;
use crate::reply_error::CallError;

const TOPICS_MAX: usize = 1000;

/// Takes the lease, unless this cluster has it.
pub async fn claim(
    node: &Node,
    service: &RestoreService,
    access: &Access,
    request: v1::ClaimTierRequest,
) -> Result<v1::ClaimTierResponse, CallError> {
    if request.validate_only {
        access.permit::<DescribeCluster>(())?;
    } else {
        access.permit::<AlterCluster>(())?;
    }
    source::check_store(node).await?;
    let state = source::current(node);
    node.plane.cold.bucket.check_not_read_only().map_err(refused)?;
    let own_id = source::own_id(node)?;
    if let Some(owner) = owners::list(node, own_id).await?.into_values().next() {
        return Err(refused(ColdError::TakenOver { owner, folder: owners::folder(own_id) }).into());
    }
    if lease::is_held(node).await.map_err(v1::Error::from)? {
        return Ok(v1::ClaimTierResponse { was_held: true, unknown_topics: Vec::new() });
    }

    let saved = match Source::download(node, own_id).await {
        Err(error) if error.retriable => return Err(error.into()),
        saved => saved.ok(),
    };
    let topics = saved.iter().flat_map(Source::topics).map(|(_, topic)| topic);
    let unknown = topics.filter(|it| {
        let topic_id = it.home.topic_id;
        !it.is_deleted && (state.topic(topic_id).is_none() || it.is_tiered && state.tier().topic(topic_id).is_none())
    });
    let names = unknown.map(|topic| topic.name.to_string()).filter(|name| access.sees_topic(name));
    let unknown_topics = names.take(TOPICS_MAX).collect();
    if !request.validate_only {
        if node.plane.cold.bucket.is_undecided() {
            let message = "this broker is still checking that no other cluster with its ID runs; try again in a minute";
            return Err(refused(message).into());
        }
        lease::claim(node).await.map_err(v1::Error::from)?;
        tracing::warn!("lease on the object store claimed");
        // Until then, a restore would get the state that the claim has given up.
        if let Some(failure) = steps::save_everywhere(node, service).await {
            return Err(refused(format!("the lease is claimed, but {failure}")).into());
        }
    }
    Ok(v1::ClaimTierResponse { was_held: false, unknown_topics })
}
