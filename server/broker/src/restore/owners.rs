//! Notes in the folder of a lost cluster which other cluster has taken its topics over.
//!
//! An owner deletes the objects and manifests that it no longer needs, so the lost cluster is incomplete from then on.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidelog_proto::api::v1;
use tidelog_proto::ids::TopicId;
use tidelog_raft::metadata::{ClusterId, Home};

use super::LeaseHolder;
use super::error::refused;
use super::lease;
use super::source::{Source, SourceTopic, own_id, parse_cluster_id};
use crate::cold::ColdError;
use crate::replicas::Node;

/// Returns the topics of a cluster that were taken over, each with its owner. Another owner goes before this cluster.
pub(super) async fn list(node: &Node, cluster_id: ClusterId) -> Result<BTreeMap<TopicId, ClusterId>, v1::Error> {
    let this_cluster = own_id(node)?;
    let listing = node.plane.cold.bucket.list(&folder(cluster_id)).await?;
    let owners = listing.objects.iter().filter_map(|object| parse(&object.name));
    let (mut all, others): (BTreeMap<_, _>, BTreeMap<_, _>) = owners.partition(|(_, owner)| *owner == this_cluster);
    all.extend(others);
    Ok(all)
}

/// Refuses a topic that another cluster has taken over.
pub(super) fn check(node: &Node, source: &Source, topic: &SourceTopic) -> Result<(), v1::Error> {
    check_among(node, &source.owners, topic)
}

fn check_among(node: &Node, owners: &BTreeMap<TopicId, ClusterId>, topic: &SourceTopic) -> Result<(), v1::Error> {
    let this_cluster = own_id(node)?;
    let Some(owner) = owners.get(&topic.home.topic_id).filter(|owner| **owner != this_cluster) else {
        return Ok(());
    };
    Err(refused(format!(
        "cluster {owner} has taken topic {} over, so this copy may lack records; restore with \
         --from {owner}, or accept that loss by moving the folder {} out of the store",
        topic.name,
        folder(topic.home.cluster_id)
    )))
}

/// Checks that this cluster has its lease, and that a topic still owns its objects. A cluster that was taken for lost can come back.
///
/// `homes` are all folders of the topic, because it gets a new ID each time that it is restored after a deletion.
pub(crate) async fn check_own(node: &Node, holder: &LeaseHolder, homes: &[Home]) -> Result<(), ColdError> {
    let cluster_id = node.host.me().identity.cluster_id;
    let folder = folder(cluster_id);
    let listing = lease::checked_listing(node, holder).await?;
    let mut owners = listing.objects.iter().filter_map(|object| parse(&object.name));
    owners
        .find(|&(topic_id, _)| homes.contains(&Home { cluster_id, topic_id }))
        .map_or(Ok(()), |(_, owner)| Err(ColdError::TakenOver { owner, folder }))
}

/// Notes that this cluster takes a topic over. This must precede the change of the metadata.
///
/// Another cluster may be doing the same. The first look leaves its mark the only one, and the second catches a tie.
///
/// All `homes` of the topic in that cluster get a mark, because a snapshot of its brokers may know only an earlier one.
pub(super) async fn add(node: &Node, topic: &SourceTopic, homes: &[Home]) -> Result<(), v1::Error> {
    check_among(node, &list(node, topic.home.cluster_id).await?, topic)?;
    for home in homes.iter().filter(|home| home.cluster_id == topic.home.cluster_id) {
        let key = format!("{}/{}.{}", folder(home.cluster_id), home.topic_id, own_id(node)?);
        node.plane.cold.bucket.put(&key, Bytes::from(topic.name.to_string())).await?;
    }
    check_among(node, &list(node, topic.home.cluster_id).await?, topic)
}

pub(super) fn folder(cluster_id: ClusterId) -> String {
    format!("{cluster_id}/owners")
}

fn parse(name: &str) -> Option<(TopicId, ClusterId)> {
    let (topic_id, owner) = name.split_once('.')?;
    Some((topic_id.parse().ok()?, parse_cluster_id(owner).ok()?))
}
