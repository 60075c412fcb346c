//! Creates, changes, pauses and deletes mirrors.

use std::sync::Arc;

use futures_util::future::try_join_all;
use tidelog_broker::access::Access;
use tidelog_broker::access::permission::{AlterCluster, AlterSecurity};
use tidelog_broker::amqp_topology::AmqpTopology;
use tidelog_broker::cluster::describe;
use tidelog_broker::mirrors::{ChangeError, Changes};
use tidelog_broker::queues::owner;
use tidelog_broker::replicas::Node;
use tidelog_proto::api::v1;
use tidelog_proto::ids::TopicName;
use tidelog_proto::security::Name;
use tidelog_proto::security::crypto::random;
use tidelog_raft::metadata::{MetadataCommand, MetadataState, MirrorChange, MirrorDefinition, canonical_config};

use super::{apply, existing, invalid, mirror_name};
use crate::differences::Differences;
use crate::run::topics_of;
use crate::selection::Selection;
use crate::source::Source;
use crate::source::error::SourceError;
use crate::source::native::{Kind, Native};
use crate::status;
use crate::survey::{Offer, TopicError};

/// At a lower rate, one batch would take hours.
const RATE_BYTES_MIN: u64 = 1000;

pub(super) async fn put_mirror(
    node: &Arc<Node>,
    access: &Access,
    request: v1::PutMirrorRequest,
) -> Result<v1::PutMirrorResponse, v1::Error> {
    let permit = access.permit::<AlterCluster>(())?;
    let name = mirror_name(&request.name)?;
    let is_new = request.is_new;
    if !is_new {
        existing(node, &request.name).await?;
    }

    let settings = request.settings.unwrap_or_default();
    // The other settings can be changed while the source is down.
    let needs_source =
        is_new || settings.source.is_some() || settings.topics.is_some() || settings.standby == Some(true);
    let state = node.metadata.state().borrow().clone();
    let mut changes = draft(node, access, &state, name.clone(), settings, is_new)?;
    let put = |changes: &Changes| MirrorChange::PutMirror { definition: changes.definition.clone(), is_new };

    let mut topics: Vec<_> = topics_of(&state, &name).map(|copy| copy.topic.name.clone()).collect();
    if needs_source {
        changes.definition.source_cluster = check_everywhere(node, &changes.definition.source).await?;
        topics.extend(check_topics(&changes, put(&changes)).await?);
    }

    apply(node, &permit, &name, put(&changes)).await?;
    topics.sort();
    let topics = topics.iter().map(TopicName::to_string).filter(|topic| access.sees_topic(topic)).collect();
    Ok(v1::PutMirrorResponse { topics })
}

/// Returns the mirror that the settings lead to, after all checks that need no source.
pub(super) fn draft(
    node: &Arc<Node>,
    access: &Access,
    state: &MetadataState,
    name: Name,
    settings: v1::MirrorSettings,
    is_new: bool,
) -> Result<Changes, v1::Error> {
    let known = state.mirrors().get(&name).map_or_default(|mirror| mirror.definition.clone());
    let new_standby_id = || known.standby_id.unwrap_or_else(|| u64::from_be_bytes(random()));
    let standby_id = settings.standby.map_or(known.standby_id.filter(|_| !is_new), |is_on| is_on.then(new_standby_id));

    let before = if is_new {
        MirrorDefinition {
            source: name.to_string(),
            source_cluster: known.source_cluster,
            topics: ".*".into(),
            groups: ".*".into(),
            ..Default::default()
        }
    } else {
        known
    };

    // Only a change of the rate keeps the owner. Every other setting decides what the mirror does with the owner's
    // permissions, so the caller must become the owner.
    let rate_only = v1::MirrorSettings { rate_bytes: settings.rate_bytes, ..Default::default() };
    let keeps_owner = !is_new && settings.rate_bytes.is_some() && settings == rate_only;
    let owner = if keeps_owner { before.owner.clone() } else { owner::of_caller(state, access) };
    // A promotion imports the source's users, so the choice of a standby's source needs the right to change logins.
    if !keeps_owner && standby_id.or(before.standby_id).is_some() {
        drop(access.permit::<AlterSecurity>(())?);
    }

    let definition = MirrorDefinition { owner, standby_id, ..altered(before, settings)? };
    Selection::of(&definition).map_err(invalid)?;
    let change = MirrorChange::PutMirror { definition: definition.clone(), is_new };
    state.validate(&MetadataCommand::ChangeMirror { name: name.clone(), change }).map_err(|it| v1::Error::from(&it))?;

    let changes = Changes { node: Arc::clone(node), name, definition };
    if !keeps_owner {
        let refusal =
            |reason| format!("the caller would become the mirror's owner, and it would be suspended: {reason}");
        changes.authorize_present_work().map_err(|reason| invalid(refusal(reason)))?;
    }
    Ok(changes)
}

/// Returns `before` with the settings that the request names.
fn altered(before: MirrorDefinition, settings: v1::MirrorSettings) -> Result<MirrorDefinition, v1::Error> {
    let configs: Vec<_> = settings.configs.into_iter().map(|it| canonical_config(it.key, Some(it.value))).collect();
    let rate_bytes = settings.rate_bytes.or(before.rate_bytes).filter(|rate| *rate > 0);
    if rate_bytes.is_some_and(|rate| rate < RATE_BYTES_MIN) {
        return Err(invalid(format!("the rate must be at least {RATE_BYTES_MIN} bytes a second, or 0 for no limit")));
    }
    Ok(MirrorDefinition {
        source: settings.source.unwrap_or(before.source),
        topics: settings.topics.unwrap_or(before.topics),
        excluded_topics: settings.excluded_topics.unwrap_or(before.excluded_topics),
        groups: settings.groups.unwrap_or(before.groups),
        replication_factor: settings.replication_factor.or(before.replication_factor),
        configs: before.configs.altered(&configs).map_err(|error| v1::Error::from(&error))?,
        has_own_retention: settings.own_retention.unwrap_or(before.has_own_retention),
        rate_bytes,
        ..before
    })
}

/// Checks that all running brokers reach the same other cluster by a source's name, and returns its ID.
pub(super) async fn check_everywhere(node: &Node, source: &str) -> Result<String, v1::Error> {
    let state = node.metadata.state().borrow().clone();
    let me = node.config.node_id;
    let cluster_id = cluster_id(node, source).await.map_err(|reason| invalid(format!("broker {me}: {reason}")))?;
    if cluster_id == describe::cluster_id(&state) {
        return Err(invalid(format!("source {source} is this cluster, so the mirror would form a loop")));
    }

    let expected = &cluster_id;
    let check = |broker| async move {
        let request = v1::CheckMirrorSourceRequest { source: source.to_owned() };
        match async { status::client(node, broker).await?.check_mirror_source(request).await }.await {
            Ok(answer) if answer.get_ref().cluster_id == *expected => Ok(()),
            Ok(_) => {
                Err(invalid(format!("source {source} is another cluster for broker {broker} than for broker {me}")))
            }
            Err(status) => Err(invalid(format!("broker {broker}: {}", status.message()))),
        }
    };
    try_join_all(status::other_brokers(node, &state).into_iter().map(check)).await?;
    Ok(cluster_id)
}

/// Returns the topics that the mirror would create, after checking their names. It also tries to create one of them in
/// a copy of the metadata, so that a missing permission or an invalid config fails the call instead of the mirror.
async fn check_topics(changes: &Changes, put: MirrorChange) -> Result<Vec<TopicName>, v1::Error> {
    let name = &changes.name;
    let command = |change| MetadataCommand::ChangeMirror { name: name.clone(), change };
    let mut state = changes.state();
    for change in [put, MirrorChange::PauseMirror { is_paused: false, accepts_loss: false }] {
        state.apply(state.metadata_version().next(), &command(change)).map_err(invalid)?;
    }
    if state.mirrors().get(name).is_some_and(|mirror| mirror.is_promoted) {
        return Err(invalid(format!("mirror {name} is promoted, and adds no topics; create a new mirror")));
    }

    let (offer, mut source, _) = read_offer(changes, &state).await?;
    let refused: Vec<_> =
        offer.new_topics.iter().filter_map(|it| Some((it, offer.check_new(&state, it).err()?))).collect();
    if let Some(((topic, reason), others)) = refused.split_first() {
        let others: Vec<_> = others.iter().take(20).map(|(topic, _)| topic.as_str()).collect();
        let also = if others.is_empty() { String::new() } else { format!(" (also refused: {})", others.join(", ")) };
        return Err(invalid(format!("topic {topic} cannot be copied: {reason}{also}")));
    }

    if let Some(topic) = offer.new_topics.iter().find(|topic| offer.layout.partitions(topic).is_ok()) {
        let tried = async {
            let mut configs = source.configs(std::slice::from_ref(topic), &mut Differences::default()).await?;
            let configs = configs.remove(topic.as_str());
            let creation = changes.new_topic(offer.topic(&mut source, &state, topic, configs).await?)?;
            state.validate(&command(creation)).map_err(ChangeError::Rejected)?;
            Ok(())
        };
        tried.await.map_err(|reason: TopicError| invalid(format!("topic {topic} cannot be copied: {reason}")))?;
    }
    Ok(offer.new_topics)
}

/// Reads the topics and queues that a mirror selects. Also returns the client of the source, and the source's kind.
pub(super) async fn read_offer(changes: &Changes, state: &MetadataState) -> Result<(Offer, Source, Kind), v1::Error> {
    let Changes { node, name, definition } = changes;
    let mut source = Source::new(node, &definition.source, Some(&definition.source_cluster));
    let mut kind = Kind::Unknown;
    let selection = Selection::of(definition).map_err(invalid)?;
    let offer = Offer::read(&mut source, &mut kind, &selection, state, name).await.map_err(invalid)?;
    if definition.standby_id.is_some() && !matches!(kind, Kind::Tidelog(_)) {
        let is_tidelog = matches!(kind, Kind::Unknown) && Native::connect(&mut source).await.is_ok();
        if !is_tidelog {
            return Err(invalid("--standby needs Tidelog as its source; a mirror of Kafka works without it"));
        }
    }
    Ok((offer, source, kind))
}

async fn cluster_id(node: &Node, source: &str) -> Result<String, SourceError> {
    Ok(Source::new(node, source, None).layout(Some(&[])).await?.cluster_id)
}

pub(super) async fn check_mirror_source(
    node: &Node,
    access: &Access,
    request: v1::CheckMirrorSourceRequest,
) -> Result<v1::CheckMirrorSourceResponse, v1::Error> {
    let _permit = access.permit::<AlterCluster>(())?;
    Ok(v1::CheckMirrorSourceResponse { cluster_id: cluster_id(node, &request.source).await.map_err(invalid)? })
}

pub(super) async fn pause_mirror(
    node: &Node,
    access: &Access,
    request: v1::PauseMirrorRequest,
) -> Result<v1::PauseMirrorResponse, v1::Error> {
    let permit = access.permit(())?;
    let (name, mirror) = existing(node, &request.name).await?;
    if mirror.is_promoted && !request.is_paused {
        return Err(invalid(format!("mirror {name} is promoted, and copies nothing any more; create a new mirror")));
    }
    let change = MirrorChange::PauseMirror { is_paused: request.is_paused, accepts_loss: request.accept_loss };
    apply(node, &permit, &name, change).await.map(|()| v1::PauseMirrorResponse {})
}

pub(super) async fn delete_mirror(
    node: &Node,
    topology: &dyn AmqpTopology,
    access: &Access,
    request: v1::DeleteMirrorRequest,
) -> Result<v1::DeleteMirrorResponse, v1::Error> {
    let permit = access.permit(())?;
    let (name, mirror) = existing(node, &request.name).await?;
    topology.check_mirror_deletion(node, &name).await.map_err(invalid)?;
    let change = MirrorChange::DeleteMirror { source_cluster: mirror.definition.source_cluster };
    apply(node, &permit, &name, change).await.map(|()| v1::DeleteMirrorResponse {})
}
