//! Decides when a promotion may begin, and reports when it is complete.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_broker::access::Access;
use tidelog_broker::access::permission::AlterCluster;
use tidelog_broker::replicas::Node;
use tidelog_proto::api::v1::{self, MirrorState};
use tidelog_proto::security::{Name, Operation, Resource};
use tidelog_raft::metadata::{MetadataState, Mirror, MirrorChange, MirrorError, MirrorPhase};

use super::{apply, existing, invalid};
use crate::progress::AllProgress;
use crate::run::{TopicCopy, topics_of};
use crate::{differences, status};

/// How long each partition must have been idle at the source, unless the request sets a time.
const QUIET_MS: u64 = 10_000;
/// How long a standby may need to replace the stopped copy of an AMQP queue that was declared again.
const RECOVERY_MS: u64 = 15_000;
/// The most reasons to wait that a response lists.
const REASONS_MAX: usize = 20;
const ENDING: &str = "the brokers are ending the copy";

/// Begins a promotion if nothing stands against it, and reports what it waits for. The client repeats the call until
/// `waiting_for` is empty.
pub(super) async fn promote_mirror(
    node: &Node,
    progress: &AllProgress,
    access: &Access,
    request: v1::PromoteMirrorRequest,
) -> Result<v1::PromoteMirrorResponse, v1::Error> {
    // Only the call that changes something takes the permit, and so enters the audit log.
    if !access.may(Operation::Alter, Resource::Cluster) {
        drop(access.permit::<AlterCluster>(())?);
    }

    let (name, found) = existing(node, &request.name).await?;
    let state = node.metadata.state().borrow().clone();
    let mirror = state.mirrors().get(&name).cloned().unwrap_or(found);
    if mirror.standby_id().is_some() && !request.topics.is_empty() {
        return Err(invalid(MirrorError::PartOfStandby(name)));
    }

    let chosen = choose(&state, &name, &request.topics)?;
    let is_whole = request.topics.is_empty();
    let copying = chosen.values().filter(|copy| copy.mirrored.phase == MirrorPhase::Copying);
    let copying: BTreeSet<_> = copying.map(|copy| copy.topic.name.as_str()).collect();
    let has_begun = copying.is_empty() && (mirror.is_promoted || !is_whole);

    let mut report = status::gather(node, &progress.of(&name), &name, !has_begun && !request.force).await;
    report.partitions.retain(|partition| is_whole || chosen.contains_key(partition.topic.as_str()));
    differences::retain_topics(&mut report.differences, |topic| copying.contains(topic));
    let mut differences = if has_begun { Vec::new() } else { report.differences.clone() };
    differences::retain_visible(&mut differences, access);

    if !has_begun {
        let mut waiting_for = if request.force { Vec::new() } else { obstacles(&mirror, &report, &copying, &request)? };
        if !waiting_for.is_empty() {
            waiting_for.truncate(REASONS_MAX);
            return Ok(v1::PromoteMirrorResponse { waiting_for, differences, ..Default::default() });
        }
        let topic_ids = chosen.values().filter(|_| !is_whole).map(|copy| copy.topic.id).collect();
        let promoter = access.identity().user().filter(|_| mirror.standby_id().is_some()).cloned();
        apply(node, &access.permit(())?, &name, MirrorChange::BeginPromotion { topic_ids, promoter }).await?;
    }

    let open = report.partitions.iter().filter(|partition| partition.state() != MirrorState::Promoted);
    let mut waiting_for: Vec<_> = open.map(unfinished).collect::<BTreeSet<_>>().into_iter().collect();
    // Clients may ask any broker for the new queues, so all must know them.
    let is_known_here =
        mirror.standby_id().is_none() && chosen.values().all(|copy| copy.mirrored.phase == MirrorPhase::Promoted);
    if waiting_for.is_empty()
        && (!has_begun || !is_known_here || report.metadata_version < state.metadata_version().get())
    {
        waiting_for.push(ENDING.to_owned());
    }
    if !waiting_for.is_empty() {
        waiting_for.extend(report.problems.into_iter().filter(|_| has_begun));
        waiting_for.truncate(REASONS_MAX);
        report.partitions.clear();
    }

    report.partitions.retain(|partition| access.sees_topic(&partition.topic));
    Ok(v1::PromoteMirrorResponse {
        waiting_for,
        has_begun: true,
        partitions: report.partitions,
        differences,
        omissions: mirror.omissions,
        has_bindings: mirror.has_bindings,
    })
}

/// Says why a partition is not promoted yet.
fn unfinished(partition: &v1::MirroredPartition) -> String {
    match partition.end_offset {
        None => format!("{}/{} has no leader here", partition.topic, partition.partition),
        Some(_) => ENDING.to_owned(),
    }
}

/// Returns the `named` topics and the dead-letter topics of their queues, or all topics if none is named.
fn choose<'a>(
    state: &'a MetadataState,
    name: &'a Name,
    named: &[String],
) -> Result<BTreeMap<&'a str, TopicCopy<'a>>, v1::Error> {
    let mut all: BTreeMap<_, _> = topics_of(state, name).map(|copy| (copy.topic.name.as_str(), copy)).collect();
    let mut ids = BTreeSet::new();
    for topic in named {
        ids.insert(
            all.get(topic.as_str()).ok_or_else(|| invalid(format!("mirror {name} has no topic {topic}")))?.topic.id,
        );
    }

    let queues = state.mirrors().resting_queues().chain(state.queues()).filter(|queue| ids.contains(&queue.topic_id));
    let dead_letters: BTreeSet<_> = queues.filter_map(|queue| queue.dead_letter_topic).collect();
    all.retain(|_, copy| named.is_empty() || ids.contains(&copy.topic.id) || dead_letters.contains(&copy.topic.id));
    check_dead_letters(state, &all)?;
    Ok(all)
}

/// Refuses to end the copy of a dead-letter topic before that of a queue which writes to it. The queue's position would
/// pass jobs whose dead letters are no longer copied.
fn check_dead_letters(state: &MetadataState, chosen: &BTreeMap<&str, TopicCopy<'_>>) -> Result<(), v1::Error> {
    let is_copying = |id| state.mirrors().topic(id).is_some_and(|it| it.phase == MirrorPhase::Copying);
    for queue in state.mirrors().resting_queues().filter(|queue| is_copying(queue.topic_id)) {
        let dead_letters = queue.dead_letter_topic.filter(|id| is_copying(*id)).and_then(|id| state.topic(id));
        if let Some((topic, dead_letters)) = state.topic(queue.topic_id).zip(dead_letters)
            && chosen.contains_key(dead_letters.name.as_str())
            && !chosen.contains_key(topic.name.as_str())
        {
            return Err(invalid(format!(
                "topic {} takes the dead letters of queue {}; promote topic {} with it",
                dead_letters.name, queue.name, topic.name
            )));
        }
    }
    Ok(())
}

/// Lists the reasons why a promotion now could lose or repeat records. Fails if waiting cannot remove one of them.
fn obstacles(
    mirror: &Mirror,
    report: &v1::DescribeMirrorResponse,
    topics: &BTreeSet<&str>,
    request: &v1::PromoteMirrorRequest,
) -> Result<Vec<String>, v1::Error> {
    if mirror.is_paused {
        return Err(invalid(format!("mirror {} is paused; resume it, or promote it with --force", request.name)));
    }

    let quiet_min_ms = request.quiet_ms.unwrap_or(QUIET_MS);
    // Groups and queues count only if they were read after the caller has asked, and after the last record was copied.
    let mut fresh_ms = request.waited_ms;
    let mut obstacles = Vec::new();
    let mut is_settling = false;
    let may_recover = mirror.standby_id().is_some() && request.waited_ms < RECOVERY_MS;
    for it in report
        .partitions
        .iter()
        .filter(|it| !matches!(it.state(), MirrorState::Promoting | MirrorState::Promoted | MirrorState::Orphaned))
    {
        let partition = format!("{}/{}", it.topic, it.partition);
        fresh_ms = fresh_ms.min(it.quiet_ms);
        match &it.problem {
            Some(problem) if it.state() == MirrorState::Stopped && !may_recover => {
                return Err(invalid(format!("{partition}: {problem}")));
            }
            Some(problem) => obstacles.push(format!("{partition}: {problem}")),
            None if it.end_offset.is_none() => obstacles.push(unfinished(it)),
            None if it.has_open_transaction => {
                obstacles.push(format!("{partition} has an open transaction at the source"));
            }
            None if it.end_offset != it.source_end_offset => {
                obstacles.push(format!("{partition} is not copied to its end"));
            }
            None if it.quiet_ms < quiet_min_ms => {
                obstacles
                    .push(format!("{partition} has not been idle at the source for {} s", quiet_min_ms.div_ceil(1000)));
            }
            None => is_settling |= it.state() != MirrorState::CaughtUp || it.behind_ms >= Some(request.waited_ms),
        }
    }

    for group in report.groups.iter().filter(|group| group.has_members_at_source) {
        if group.topics.iter().any(|topic| topics.contains(topic.as_str())) {
            obstacles.push(format!("group {} has members at the source", group.name));
        }
    }

    let is_old = |age_ms: Option<u64>| age_ms.is_none_or(|age_ms| age_ms >= fresh_ms);
    if is_settling
        || is_old(report.topics_age_ms)
        || (is_old(report.groups_age_ms) && !mirror.definition.groups.is_empty())
    {
        obstacles.extend(report.problems.iter().cloned());
        if obstacles.is_empty() {
            obstacles.push("the brokers are reading the source's last state".to_owned());
        }
    }

    let losses = report.differences.iter().filter(|it| it.is_loss && request.stops_at_losses).map(|it| &it.kind);
    let unaccepted: BTreeSet<_> = losses.filter(|kind| !request.accepted_losses.contains(kind)).collect();
    obstacles.extend(unaccepted.into_iter().map(|kind| format!("a loss of the kind {kind} is not accepted")));
    Ok(obstacles)
}
