//! Resting queues that the source no longer lists. They may be deleted or lost there, or hidden from its user.

use std::collections::BTreeMap;

use tidelog_proto::group::GroupId;
use tidelog_raft::metadata::{MirrorChange, MirrorPhase, Queue};

use super::Offer;
use super::error::SurveyError;
use super::queues::Followed;
use crate::divergence;
use crate::run::{Run, TopicCopy};
use crate::source::Source;
use crate::source::error::SourceError;

/// Removes the queues that the source has deleted, and reports the hidden and the lost ones. A queue that was deleted
/// with its topic stays with the copy of that topic, but without its schedules. Returns the changed queues.
pub(super) async fn review(
    run: &Run,
    source: &mut Source,
    offer: &Offer,
    followed: &Followed<'_>,
    problems: &mut Vec<String>,
) -> Result<Vec<GroupId>, SurveyError> {
    let state = run.changes.state();
    let copies = run.topics_in(&state, MirrorPhase::Copying);
    let copies: BTreeMap<_, _> = copies.into_iter().map(|copy| (copy.topic.id, copy)).collect();
    let listed: BTreeMap<_, _> = offer.queues.iter().map(|it| (it.name.as_str(), it.topic.as_str())).collect();
    let address = offer.layout.brokers.values().next().ok_or(SurveyError::NoBroker)?;

    let mut changes = Vec::new();
    let mut missing = Vec::new();
    for queue in state.mirrors().resting_queues() {
        let Some(&copy) = copies.get(&queue.topic_id) else { continue };
        let name = &queue.name;
        let topic = copy.topic.name.as_str();
        let is_followed = followed.contains_key(topic);
        let forget = (name, MirrorChange::ForgetQueue { name: name.clone() });
        match listed.get(name.as_str()) {
            // The source still has the queue.
            Some(listed) if *listed == topic => {}
            // Its topic is no longer followed. The queue stays with the copy, and loses its schedules once the topic is
            // known to be deleted.
            None if !is_followed && queue.schedules.is_empty() => {}
            _ if !is_followed && !is_deleted(source, copy).await? => {}
            None if !is_followed => {
                let queue = Queue { schedules: BTreeMap::new(), ..Queue::clone(queue) };
                changes.push((name, MirrorChange::CopyQueue { queue }));
            }
            // The name belongs to a new queue on another topic, or the mirror no longer selects it.
            _ if !is_followed || !run.selection.has_queue(name.as_str()) => changes.push(forget),
            None if !source.shows_group(address, name.as_str()).await? => {
                problems.push(format!("queue {name} is no longer copied: the source's user may not describe it"));
            }
            _ => missing.push((&**copy.topic, forget)),
        }
    }

    // A source that has lost records may have lost the queue with them, instead of deleting it.
    let topics: Vec<_> = missing.iter().map(|(topic, _)| *topic).collect();
    let possibly_diverged = divergence::possibly_diverged_topics(run, source, &offer.layout, &topics).await;
    for (topic, (name, forget)) in missing {
        if possibly_diverged.contains(&topic.id) {
            problems.push(format!("queue {name} stays: the source lacks it, but may also lack copied records"));
        } else {
            changes.push((name, forget));
        }
    }

    let mut changed = Vec::new();
    for (name, change) in changes {
        tracing::info!(mirror = %run.changes.name, queue = %name, "the source no longer has a resting queue");
        run.changes.propose(change).await?;
        changed.push(name.clone());
    }
    Ok(changed)
}

/// Checks whether the source has deleted a topic. It asks by name, because a listing also lacks the topics that the
/// user may not describe.
pub(super) async fn is_deleted(
    source: &mut Source,
    TopicCopy { topic, mirrored }: TopicCopy<'_>,
) -> Result<bool, SourceError> {
    let layout = source.layout(Some(std::slice::from_ref(&topic.name))).await?;
    Ok(layout.check_topic(&topic.name, mirrored.source_id).is_err_and(|error| error.is_topic_gone()))
}
