//! Plans a failback: a former source deletes its topics, and copies them from the cluster that has taken over.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_broker::access::Access;
use tidelog_broker::access::permission::AlterCluster;
use tidelog_broker::cluster::describe;
use tidelog_broker::mirrors::{self, Changes};
use tidelog_broker::replicas::Node;
use tidelog_proto::api::v1;
use tidelog_proto::ids::Offset;
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::metadata::{MetadataCommand, MetadataState, MirrorChange, MirrorError, Topic};

use super::define::{check_everywhere, draft, read_offer};
use super::{invalid, mirror_name};
use crate::differences::{Difference, Differences};
use crate::source::native::Kind;
use crate::survey::TopicError;

/// The kind of the difference that reports records which only this cluster has.
const LOST_RECORDS: &str = "records";

/// Why a topic cannot be deleted here and copied from the source.
#[derive(Debug, thiserror::Error)]
enum ReplaceError {
    #[error(transparent)]
    Uncopyable(#[from] TopicError),
    #[error(transparent)]
    Mirrored(#[from] MirrorError),
    #[error("you may not {0} it")]
    Unauthorized(Operation),
    #[error("not all its partitions have a leader")]
    NoLeader,
}

pub(super) async fn plan_replacement(
    node: &Arc<Node>,
    access: &Access,
    request: v1::PlanReplacementRequest,
) -> Result<v1::PlanReplacementResponse, v1::Error> {
    // The call changes nothing, so only its refusal enters the audit log.
    if !access.may(Operation::Alter, Resource::Cluster) {
        drop(access.permit::<AlterCluster>(())?);
    }

    let name = mirror_name(&request.name)?;
    let mut state = node.metadata.state().borrow().clone();
    // After an earlier switch, the mirror of that time still has the name. The caller deletes it.
    if let Some(earlier) = state.mirrors().get(&name).filter(|mirror| mirror.is_promoted) {
        let change = MirrorChange::DeleteMirror { source_cluster: earlier.definition.source_cluster.clone() };
        let command = MetadataCommand::ChangeMirror { name: name.clone(), change };
        state.apply(state.metadata_version().next(), &command).map_err(|error| v1::Error::from(&error))?;
    }

    let mut changes = draft(node, access, &state, name, request.settings.unwrap_or_default(), true)?;
    changes.definition.source_cluster = check_everywhere(node, &changes.definition.source).await?;
    plan(&changes, &state, access).await
}

/// Lists the topics that must be deleted here, and the records that would be lost with them.
async fn plan(
    changes: &Changes,
    state: &MetadataState,
    access: &Access,
) -> Result<v1::PlanReplacementResponse, v1::Error> {
    let (offer, _, kind) = read_offer(changes, state).await?;
    let copies =
        if let Kind::Tidelog(native) = &kind { native.mirrored_topics().await.map_err(invalid)? } else { Vec::new() };
    let own_id = describe::cluster_id(state);
    let from_here = copies.iter().filter(|copy| copy.is_promoted && copy.origins.last() == Some(&own_id));
    let from_here: BTreeMap<_, _> = from_here.map(|copy| (copy.name.as_str(), copy)).collect();

    let mut topics = Vec::new();
    let mut differences = Differences::default();
    for name in &offer.new_topics {
        let refused = |reason: ReplaceError| invalid(format!("topic {name} cannot be replaced: {reason}"));
        offer.check_no_loop(state, name).map_err(|error| refused(error.into()))?;
        let Some(topic) = state.topic_by_name(name) else { continue };
        state.check_not_mirrored(topic.id).map_err(|error| refused(error.into()))?;
        // Check every permission now, so that the caller does not delete a topic and then fail to copy it again.
        let needs = [Operation::Delete, Operation::Create, Operation::Write];
        if let Some(lacking) = needs.into_iter().find(|it| !access.may(*it, Resource::Topic(name.as_str()))) {
            return Err(refused(ReplaceError::Unauthorized(lacking)));
        }
        let copy = from_here.get(name.as_str()).filter(|copy| copy.source_topic_id == topic.id.as_bytes()[..]);
        if let Some(loss) = loss(&changes.node, topic, copy.copied()).await.map_err(refused)? {
            differences.add(loss, [name]);
        }
        topics.push(name.to_string());
    }
    Ok(v1::PlanReplacementResponse { topics, differences: differences.into_report() })
}

/// Reports the records of a topic that the source lacks. `copy` is the source's promoted mirror of that topic.
async fn loss(
    node: &Node,
    topic: &Topic,
    copy: Option<&v1::MirroredTopic>,
) -> Result<Option<Difference>, ReplaceError> {
    let ends = mirrors::ends(node, topic.partitions().map(|(log, _)| log)).await;
    if ends.len() < topic.partitions.len() {
        return Err(ReplaceError::NoLeader);
    }

    let remedy = format!("to keep them, first run: tidelog backup {} DIRECTORY", topic.name);
    let Some(copy) = copy else {
        let message = "the source has no promoted mirror of this topic, so it may lack any of the records here";
        let has_records = ends.values().any(|end| *end > Offset::ZERO);
        return Ok(
            has_records.then(|| Difference::loss(LOST_RECORDS, message, "to keep them, first run: tidelog backup"))
        );
    };

    let mut count = 0;
    let mut first = None;
    for (log, end) in ends {
        let copied = copy.promoted_ends.get(log.partition.get() as usize).copied().unwrap_or(0);
        if end.get() > copied {
            count += end.get() - copied;
            first.get_or_insert(format!("in partition {} from offset {copied} on", log.partition));
        }
    }
    let message = first.map(|first| format!("the source lacks up to {count} of the records here, such as {first}"));
    Ok(message.map(|message| Difference::loss(LOST_RECORDS, message, remedy)))
}
