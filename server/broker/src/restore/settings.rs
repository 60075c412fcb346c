//! Restores the configs of a cluster, and its users, roles, rules, tokens and quotas. What this cluster has, stays.

use std::collections::BTreeSet;

use bytes::Bytes;
use tidelog_proto::api::v1;
use tidelog_proto::security::{AccessMode, Effect, Operation, Resource};
use tidelog_raft::metadata::{ConfigChange, MetadataCommand, QUEUES_FROZEN, TopicConfigKey};

use super::error::refused;
use super::report::{CLUSTER_CONFIGS, LOGINS};
use super::source::{Source, current, own_id};
use crate::access::Access;
use crate::access::permission::{AlterClusterConfigs, AlterSecurity};
use crate::cluster::change;
use crate::replicas::Node;

/// Sets the configs that this cluster does not set.
pub(super) async fn restore_configs(
    node: &Node,
    access: &Access,
    source: &Source,
    validate_only: bool,
    response: &mut v1::RestoreFromTierResponse,
) -> Result<(), v1::Error> {
    let state = current(node);
    let own = state.cluster_configs().as_changes();
    let key = |change: &ConfigChange| change.key.trim_start_matches("minimum.").to_owned();
    // New defaults could delete the records of topics that have nothing to do with the restore.
    let restored: BTreeSet<_> =
        source.state.topics().filter_map(|topic| source.restored(&state, topic.id)).map(|topic| topic.id).collect();
    let has_other_topics = state.topics().any(|topic| !topic.internal && !restored.contains(&topic.id));
    let mut changes = Vec::new();
    let mut all_saved = source.state.cluster_configs().as_changes();
    // Each loss needs its own consent.
    all_saved.retain(|saved| saved.key != TopicConfigKey::TierSkipDamagedCopy.as_str());
    all_saved.retain(|saved| saved.key != QUEUES_FROZEN);
    for saved in all_saved {
        if own.contains(&saved) {
            response.config_count += 1;
        } else if has_other_topics || own.iter().any(|change| key(change) == key(&saved)) {
            let config = format!("{}={}", key(&saved), saved.value.as_deref().unwrap_or_default());
            CLUSTER_CONFIGS.add(
                response,
                [format!(
                    "this cluster keeps a config, as it has its own value or topics; to restore that too, run: tidelog \
                 cluster config set {config}"
                )],
            );
        } else {
            response.config_count += 1;
            changes.push(saved);
        }
    }
    if changes.is_empty() {
        return Ok(());
    }
    let permit = access.permit::<AlterClusterConfigs>(())?;
    change::apply(node, &permit, &MetadataCommand::AlterClusterConfigs { changes }, validate_only).await
}

/// Adds the missing users, once. It takes one call, because the caller may need a login once there is an admin.
pub(super) async fn restore_access(
    node: &Node,
    access: &Access,
    source: &Source,
    validate_only: bool,
    response: &mut v1::RestoreFromTierResponse,
) -> Result<(), v1::Error> {
    let permit = access.permit::<AlterSecurity>(())?;
    let saved = source.state.security();
    let bucket = &node.plane.cold.bucket;
    let mark_folder = format!("{}/restored/{}", own_id(node)?, source.cluster_id);
    // After a complete restore, a missing user, token or rule was revoked, and must not return.
    let is_complete = !bucket.list(&mark_folder).await?.objects.is_empty();
    let missing = if is_complete { Vec::new() } else { saved.parts() };
    let commands: Vec<_> = missing.into_iter().map(|part| MetadataCommand::RestoreAccess { part }).collect();
    let mut after = current(node);
    for command in &commands {
        command.encode().map_err(refused)?;
        let applied = after.apply(after.metadata_version().next(), command);
        applied.map_err(|error| refused(format!("the saved users and roles conflict with this cluster's: {error}")))?;
    }
    let merged = after.security();
    if access.identity().effect(merged, Operation::Alter, Resource::Security) == Some(Effect::Deny) {
        return Err(refused("the saved rules would deny you to alter security; restore the topics one by one"));
    }
    for (name, user) in &saved.users {
        let is_as_saved = merged.users.get(name).is_some_and(|known| {
            known.verifiers == user.verifiers && known.roles == user.roles && known.rules == user.rules
        });
        if is_as_saved {
            response.user_count += 1;
        } else if merged.users.contains_key(name) {
            LOGINS.add(response, [format!("user {name} exists in this cluster, and keeps its password and rules")]);
        } else {
            LOGINS.add(response, [format!("user {name} is left out, as the users were restored before")]);
        }
    }
    if saved.mode == AccessMode::Login && merged.mode != AccessMode::Login {
        let warning = "the saved cluster required logins, but this one serves every client; log in as an admin, and \
                       run: tidelog cluster require-login";
        LOGINS.add(response, [warning.to_owned()]);
    }
    if !validate_only {
        for command in &commands {
            change::propose(node, &permit, command).await?;
        }
        if !bucket.is_read_only() {
            bucket.put(&format!("{mark_folder}/access"), Bytes::from(source.cluster_id.to_string())).await?;
        }
    }
    Ok(())
}
