//! Deletes the objects of deleted topics, after `tier_keep_deleted_ms`. It deletes only folders that the metadata
//! lists.

use std::time::Duration;

use tidelog_proto::ids::TopicId;
use tidelog_raft::metadata::{Home, MetadataCommand, MetadataState, Remains};
use tokio::time::sleep;

use super::monitor::{RETRY, tick};
use crate::cold::{Bucket, ColdError};
use crate::replicas::Node;
use crate::restore::LeaseHolder;
use crate::restore::owners;

pub(super) async fn run(node: &Node, lease: &LeaseHolder) {
    loop {
        tick(node).await;
        let is_controller = node.metadata.leadership().borrow().is_serving;
        let fault = if is_controller { advance_all(node, lease).await.err() } else { None };
        node.plane.cold.faults.purge.lock().clone_from(&fault);
        if fault.is_some() {
            sleep(RETRY).await;
        }
    }
}

/// Takes each deleted topic one step further, if that is due.
async fn advance_all(node: &Node, lease: &LeaseHolder) -> Result<(), ColdError> {
    let metadata = node.metadata.state().borrow().clone();
    let mut outcome = Ok(());
    for (topic_id, topic) in metadata.tier().topics() {
        let Some(remains) = &topic.remains else { continue };
        let mut homes = topic.owned.clone();
        homes.push(Home { cluster_id: node.host.me().identity.cluster_id, topic_id });
        match next_step(node, lease, &metadata, topic_id, remains, &homes).await {
            Ok(Some(command)) => _ = node.propose_or_log(&command).await,
            Ok(None) => {}
            Err(error) => outcome = Err(error),
        }
        if outcome.is_err() && node.plane.cold.faults.store.lock().is_some() {
            break;
        }
    }
    outcome
}

/// Returns the command that advances the purge of a topic, if one is due. A purge is first planned for a time, then
/// begun, and finished once the objects are deleted.
async fn next_step(
    node: &Node,
    lease: &LeaseHolder,
    metadata: &MetadataState,
    topic_id: TopicId,
    remains: &Remains,
    homes: &[Home],
) -> Result<Option<MetadataCommand>, ColdError> {
    let bucket = &node.plane.cold.bucket;
    if remains.is_purging {
        bucket.check().await?;
        owners::check_own(node, lease, homes).await?;
        delete_folders(bucket, homes.iter().map(Home::to_string).collect()).await?;
        return Ok(Some(MetadataCommand::FinishPurge { topic_id }));
    }

    let Some(now) = node.clock().running() else { return Ok(None) };
    if remains.purge_at_ms.is_some_and(|at_ms| at_ms > now.now_ms()) {
        return Ok(None);
    }
    let deleted = metadata.deleted_topics().find(|(id, _)| *id == topic_id);
    let may_upload = deleted.is_some_and(|(_, topic)| topic.pending.iter().any(|broker| node.is_up(*broker)));
    let defaults = node.defaults();
    let is_read_by_copy = metadata.tier().borrowers(homes).next().is_some();
    if may_upload || is_read_by_copy || !defaults.is_confirmed || !defaults.follows(metadata) {
        return Ok(None);
    }

    // A topic that has uploaded nothing is purged at once, so that short-lived topics do not pile up in the metadata.
    bucket.check().await?;
    let mut kept_ms = 0;
    for home in homes {
        if !bucket.list(&home.to_string()).await?.folders.is_empty() {
            kept_ms = defaults.settings(&remains.configs).tier_keep_deleted_ms;
        }
    }

    let Some(at_ms) = remains.purge_at_ms else {
        let at_ms = Some(now.now_ms().saturating_add_unsigned(kept_ms));
        return Ok(Some(MetadataCommand::PlanPurge { topic_id, at_ms }));
    };
    // Lost time does not count, so the purge may come later than planned.
    let is_due = at_ms.saturating_sub_unsigned(kept_ms) <= now.before(Duration::from_millis(kept_ms));
    Ok(is_due.then_some(MetadataCommand::PlanPurge { topic_id, at_ms: None }))
}

/// Deletes folders with all their content. It takes the last subfolder first, so that a partition loses its manifests
/// before the objects that they name.
async fn delete_folders(bucket: &Bucket, mut folders: Vec<String>) -> Result<(), ColdError> {
    while let Some(folder) = folders.pop() {
        let listing = bucket.list(&folder).await?;
        bucket.delete_all(listing.objects.iter().map(|object| format!("{folder}/{}", object.name)).collect()).await?;
        folders.extend(listing.folders.iter().map(|name| format!("{folder}/{name}")));
    }
    Ok(())
}
