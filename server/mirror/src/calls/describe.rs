//! Lists and describes mirrors, as far as the caller may see their topics and groups.

use tidelog_broker::access::Access;
use tidelog_broker::access::permission::DescribeCluster;
use tidelog_broker::replicas::Node;
use tidelog_proto::api::v1;
use tidelog_proto::ids::Offset;
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_proto::security::{Name, Operation, Resource};
use tidelog_raft::metadata::{MetadataState, Mirror, MirrorPhase};

use super::existing;
use crate::progress::AllProgress;
use crate::run::topics_of;
use crate::{differences, status};

pub(super) async fn list_mirrors(
    node: &Node,
    access: &Access,
    _: v1::ListMirrorsRequest,
) -> Result<v1::ListMirrorsResponse, v1::Error> {
    access.authenticated()?;
    let state = node.metadata.state().borrow().clone();
    let all = state.mirrors().all().map(|(name, mirror)| listing(&state, access, name, mirror));
    Ok(v1::ListMirrorsResponse { mirrors: all.filter(|it| it.settings.is_some() || !it.topics.is_empty()).collect() })
}

pub(super) async fn describe_mirror(
    node: &Node,
    progress: &AllProgress,
    access: &Access,
    request: v1::DescribeMirrorRequest,
) -> Result<v1::DescribeMirrorResponse, v1::Error> {
    let _permit = access.permit::<DescribeCluster>(())?;
    let (name, mirror) = existing(node, &request.name).await?;

    let refresh = request.refresh && access.may(Operation::Alter, Resource::Cluster);
    let mut report = if request.only_local {
        status::local(node, &progress.of(&name), &name, refresh)
    } else {
        status::gather(node, &progress.of(&name), &name, refresh).await
    };

    report.partitions.retain(|partition| access.sees_topic(&partition.topic));
    report.groups.retain(|group| access.sees_group(&group.name));
    report.groups.iter_mut().for_each(|group| group.topics.retain(|topic| access.sees_topic(topic)));
    differences::retain_visible(&mut report.differences, access);
    if request.only_local {
        return Ok(report);
    }
    let state = node.metadata.state().borrow().clone();
    // A *resting* queue is a copied one: it has its definition and positions, and starts to run at the promotion.
    let queues = state.mirrors().resting_queues().filter(|queue| {
        access.sees_group(queue.name.as_str())
            && state.mirrors().topic(queue.topic_id).is_some_and(|it| it.mirror == name)
    });
    let queues: Vec<_> = queues.collect();

    for queue in queues.iter().filter(|queue| queue.dead_letter_topic.is_some_and(|id| state.topic(id).is_none())) {
        let name = &queue.name;
        let topic = state.topic(queue.topic_id).map_or("", |topic| topic.name.as_str());
        report.problems.push(format!(
            "queue {name} has lost its dead-letter topic; after a promotion, it drops dead letters until you run: \
             tidelog queue create {name} --topic {topic} --dead-letter-topic {name}{DLQ_SUFFIX}"
        ));
    }

    let queues = queues.into_iter().map(|queue| v1::RestingQueue {
        name: queue.name.to_string(),
        topic: state.topic(queue.topic_id).map_or_default(|topic| topic.name.to_string()),
        start_offsets: queue.starts.iter().copied().map(Offset::get).collect(),
        schedules: queue.schedules.keys().cloned().collect(),
    });
    report.queues = queues.collect();
    report.mirror = Some(listing(&state, access, &name, &mirror));
    Ok(report)
}

/// Describes a mirror. Its settings and its owner are shown only to a caller that may describe the cluster.
fn listing(state: &MetadataState, access: &Access, name: &Name, mirror: &Mirror) -> v1::MirrorListing {
    let definition = mirror.definition.clone();
    let sees_all = access.may(Operation::Describe, Resource::Cluster);
    let configs = definition.configs.as_changes().into_iter();
    let settings = v1::MirrorSettings {
        source: Some(definition.source),
        topics: Some(definition.topics),
        excluded_topics: Some(definition.excluded_topics),
        groups: Some(definition.groups),
        replication_factor: definition.replication_factor,
        configs: configs.map(|it| v1::NewConfig { key: it.key, value: it.value.unwrap_or_default() }).collect(),
        own_retention: Some(definition.has_own_retention),
        rate_bytes: definition.rate_bytes,
        standby: Some(definition.standby_id.is_some()),
    };

    let seen = topics_of(state, name).filter(|copy| access.sees_topic(copy.topic.name.as_str()));
    let topics = seen.map(|copy| v1::MirroredTopic {
        name: copy.topic.name.to_string(),
        is_promoted: copy.mirrored.phase == MirrorPhase::Promoted,
        origins: copy.mirrored.origins.clone(),
        source_topic_id: copy.mirrored.source_id.get().to_vec().into(),
        promoted_ends: copy.mirrored.ends.iter().copied().map(Offset::get).collect(),
    });
    let mut topics: Vec<_> = topics.collect();
    topics.sort_by(|one, other| one.name.cmp(&other.name));

    v1::MirrorListing {
        name: name.to_string(),
        settings: sees_all.then_some(settings),
        source_cluster_id: definition.source_cluster,
        owner: definition.owner.filter(|_| sees_all).map(|owner| owner.user.to_string()),
        is_paused: mirror.is_paused,
        is_promoted: mirror.is_promoted,
        topics,
    }
}
