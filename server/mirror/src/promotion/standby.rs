//! Imports the cluster configs, AMQP's topology and the logins of a standby. The logins come last, so that applications
//! get in only when all else is there.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message as _;
use tidelog_broker::amqp_topology::{ContinuedQueue, Import, ImportMode};
use tidelog_broker::mirrors::{ChangeError, Changes};
use tidelog_proto::api::v1;
use tidelog_proto::security::{Effect, Name, Operation, Resource};
use tidelog_raft::metadata::security::{Roles, Security, admin};
use tidelog_raft::metadata::{
    self, ConfigChange, MetadataCommand, MetadataError, MetadataState, MirrorChange, MirrorDefinition, QUEUES_FROZEN,
    StoredError,
};

use super::error::PromotionError;
use crate::differences::some_of;
use crate::image::{Part, Parts};
use crate::run::{Run, TopicCopy, other_topics};

/// The prefixes of the configs that depend on a cluster's own object store, and so are not imported.
const OF_STORE: [&str; 2] = ["local_retention", "tier"];

/// The configs that are set for the source, as the image stores them.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ClusterConfigs {
    #[prost(message, repeated, tag = "1")]
    pub(crate) configs: Vec<v1::NewConfig>,
}

/// Why the configs, the bindings or the logins cannot be imported. No retry would help, so the promotion goes on
/// without them, and reports that.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Omission {
    #[error("they were not copied")]
    NotCopied,
    /// `keys` names the first of the configs that differ.
    #[error("{keys} would also apply to this cluster's own topics")]
    AffectsOwnTopics { keys: String },
    #[error(transparent)]
    Unauthorized(#[from] ChangeError),
    #[error(transparent)]
    Rejected(#[from] MetadataError),
    #[error(transparent)]
    Unencodable(#[from] StoredError),
    /// AMQP refuses the saved topology.
    #[error("{}", .0.message)]
    Refused(Box<v1::Error>),
}

impl ClusterConfigs {
    /// Returns the changes that would give this cluster the source's configs.
    pub(crate) fn differing(&self, state: &MetadataState) -> Vec<ConfigChange> {
        let own = state.cluster_configs().as_changes().into_iter();
        let own: BTreeMap<_, _> = own.map(|it| (it.key.trim_start_matches("minimum.").to_owned(), it.value)).collect();
        let theirs = self.configs.iter().map(|it| metadata::ClusterConfigs::canonical(&it.key, Some(it.value.clone())));
        let mut wanted: BTreeMap<_, _> = own.keys().map(|key| (key.clone(), None)).collect();
        wanted.extend(theirs.map(|it| (it.key, it.value)));
        wanted.remove(QUEUES_FROZEN);
        wanted.retain(|key, value| own.get(key) != Some(value) && !OF_STORE.iter().any(|start| key.starts_with(start)));
        wanted.into_iter().map(|(key, value)| ConfigChange { key, value }).collect()
    }

    /// Returns the changes of [`Self::differing`], or why a standby cannot make them.
    pub(crate) fn changes(&self, mirror: &Changes) -> Result<Vec<ConfigChange>, Omission> {
        let state = mirror.state();
        let changes = self.differing(&state);
        if changes.is_empty() {
            return Ok(changes);
        }

        // A new default could delete the records of topics that have nothing to do with the mirror.
        if other_topics(&state, &mirror.name).next().is_some() {
            let keys = some_of(&changes.iter().map(|change| change.key.as_str()).collect());
            return Err(Omission::AffectsOwnTopics { keys });
        }

        mirror.authorize(Operation::AlterConfigs, Resource::Cluster)?;
        let command = MetadataCommand::AlterClusterConfigs { changes: changes.clone() };
        state.validate(&command)?;
        Ok(changes)
    }
}

/// Returns the users that keep their logins, so that a promotion locks out none of the people who run the standby.
pub(crate) fn kept_users(definition: &MirrorDefinition, promoter: Option<&Name>) -> BTreeSet<Name> {
    let owner = definition.owner.as_ref().map(|owner| &owner.user);
    [&admin()].into_iter().chain(owner).chain(promoter).cloned().collect()
}

/// Imports all parts, and adds those that it cannot import to `omissions`. Returns whether AMQP's topology is imported.
pub(super) async fn import(
    run: &Run,
    id: u64,
    copies: &[TopicCopy<'_>],
    parts: &Parts,
    omissions: &mut Vec<String>,
) -> Result<bool, PromotionError> {
    let configs = parts.get(Part::Configs(id)).and_then(|bytes| ClusterConfigs::decode(bytes).ok());
    match configs.ok_or(Omission::NotCopied).and_then(|configs| configs.changes(&run.changes)) {
        Ok(changes) if changes.is_empty() => {}
        Ok(changes) => run.changes.alter_cluster_configs(changes).await?,
        Err(reason) => omissions.push(format!("the configs of the cluster are not imported: {reason}")),
    }

    // This cluster is still frozen if it was the source of the last switch.
    if run.changes.state().cluster_configs().queues_frozen {
        run.changes.alter_cluster_configs(vec![ConfigChange { key: QUEUES_FROZEN.to_owned(), value: None }]).await?;
    }

    let bindings = match parts.get(Part::Amqp(id)) {
        Some(saved) => import_amqp(run, copies, saved, omissions).await?,
        None => Err(Omission::NotCopied),
    };
    if let Err(reason) = &bindings {
        omissions.push(format!("AMQP's exchanges and bindings are not imported: {reason}"));
    }

    let logins = parts.get(Part::Logins(id)).and_then(Security::decode_logins);
    match logins.ok_or(Omission::NotCopied).and_then(|logins| login_changes(&run.changes, &logins)) {
        Ok(changes) => {
            for change in changes {
                run.changes.propose(change).await?;
            }
        }
        Err(reason) => omissions.push(format!("users, tokens and rules are not imported: {reason}")),
    }
    Ok(bindings.is_ok())
}

/// Imports AMQP's exchanges and bindings. After the outer error, the promotion tries again; after the inner one, it
/// goes on without them.
async fn import_amqp(
    run: &Run,
    copies: &[TopicCopy<'_>],
    saved: Bytes,
    omissions: &mut Vec<String>,
) -> Result<Result<(), Omission>, PromotionError> {
    let state = run.changes.state();
    let ends: BTreeMap<_, _> = copies.iter().map(|copy| (copy.topic.id, &copy.mirrored.ends)).collect();
    let queues = state.queues().filter_map(|queue| {
        let ends = (*ends.get(&queue.topic_id)?).clone();
        Some((queue.name.to_string(), ContinuedQueue { number: queue.number, former_number: None, ends }))
    });
    let topics = copies.iter().map(|copy| (copy.mirrored.source_id, copy.topic.id)).collect();
    let import = Import { saved, mode: ImportMode::Replace, queues: queues.collect(), topics };

    match run.amqp_topology.import(run.node(), import).await {
        Ok(imported) => {
            omissions.extend(imported.lost_queues.first().map(|first| {
                let count = imported.lost_queues.len();
                format!("clients must declare and bind queues again that were not copied ({count}), such as {first}")
            }));
            Ok(Ok(()))
        }
        Err(error) if error.retriable => Err(PromotionError::Bindings(Box::new(error))),
        Err(error) => Ok(Err(Omission::Refused(Box::new(error)))),
    }
}

/// Returns the changes that give this cluster the source's logins, after trying them on a copy of the metadata.
fn login_changes(mirror: &Changes, source: &Security) -> Result<Vec<MirrorChange>, Omission> {
    if source.users.is_empty() {
        return Ok(Vec::new());
    }

    let mut state = mirror.state();
    let promoter = state.mirrors().get(&mirror.name).and_then(|it| it.promoter.as_ref());
    // The permission of the promoting user is enough: the owner may have left, and that user could take the mirror
    // over.
    let decision =
        promoter.and_then(|it| state.security().decide(it, &Roles::Own, Operation::Alter, Resource::Security));
    if decision.is_none_or(|decision| decision.rule.effect != Effect::Allow) {
        mirror.authorize(Operation::Alter, Resource::Security)?;
    }

    let kept = kept_users(&mirror.definition, promoter);
    let own = state.security();
    let withdrawn = own.surplus(source, &kept).parts().into_iter().map(|part| MirrorChange::WithdrawLogins { part });
    let copied = own.lacking(source, &kept).parts().into_iter().map(|part| MirrorChange::CopyLogins { part });
    let changes: Vec<_> = withdrawn.chain(copied).collect();

    for change in &changes {
        let command = MetadataCommand::ChangeMirror { name: mirror.name.clone(), change: change.clone() };
        command.encode()?;
        state.apply(state.metadata_version().next(), &command)?;
    }
    Ok(changes)
}
