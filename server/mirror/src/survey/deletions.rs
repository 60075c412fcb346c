//! Follows the deletion of AMQP queues on a standby. Applications delete them and declare them again, so a copy that
//! stayed would block the name.
//!
//! A copy goes only if the standby has read the queue's removal in `__amqp`. That the source lacks a queue proves
//! nothing, because it may run on an old copy of its disks. And the copy stays until all queues have the messages that
//! the source had after that removal, because the queue may have forwarded its own to them.
//!
//! A removal covers only the messages that the source still had. So a copy that has diverged from it stays for an
//! operator.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_broker::mirrors::ChangeError;
use tidelog_proto::ids::{Offset, PartitionId, TopicId};
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::metadata::{MirrorChange, MirrorPhase, Stop, StopCause};

use super::error::SurveyError;
use super::held::HeldStates;
use super::unlisted::is_deleted;
use crate::progress::MAY_HAVE_DIVERGED;
use crate::run::{Run, TopicCopy};
use crate::source::Source;
use crate::source::layout::Layout;
use crate::status;

/// The last words of the problem of a queue whose copy the standby is about to replace. Alerts ignore that problem.
pub(crate) const DECLARED_AGAIN: &str = "its queue was deleted and declared again";

#[derive(Default)]
pub(super) struct Deletions {
    /// The source's IDs of the topics whose removal is read, but not yet stored.
    removed: BTreeSet<TopicId>,
    /// For each copy that waits for its deletion, the round whose ends it waits for.
    waiting: BTreeMap<TopicId, u64>,
}

impl Deletions {
    pub(super) fn note_removed(&mut self, source_ids: BTreeSet<TopicId>) {
        self.removed.extend(source_ids);
    }

    /// Stores the removals, so that they outlast this leader. Returns whether any copy waits for its deletion.
    pub(super) async fn mark(&mut self, run: &Run) -> Result<bool, ChangeError> {
        let state = run.changes.state();
        let mut is_any = false;
        for copy in run.topics_in(&state, MirrorPhase::Copying) {
            let is_new = self.removed.contains(&copy.mirrored.source_id) && !copy.mirrored.is_removed;
            if is_new {
                run.changes.propose(MirrorChange::MarkRemoved { topic_id: copy.topic.id }).await?;
            }
            is_any |= is_new || copy.mirrored.is_removed;
        }
        self.removed.clear();
        Ok(is_any)
    }

    /// Deletes the marked copies that nothing depends on any longer.
    pub(super) async fn follow(
        &mut self,
        run: &Run,
        source: &mut Source,
        layout: &Layout,
        held: &HeldStates,
        problems: &mut Vec<String>,
    ) -> Result<(), SurveyError> {
        let state = run.changes.state();
        self.waiting.retain(|topic_id, _| state.topic(*topic_id).is_some());
        let mut removed = run.topics_in(&state, MirrorPhase::Copying);
        removed.retain(|copy| copy.mirrored.is_removed && !has_diverged(copy) && !copy.follows(layout));
        let blocks_name = |copy: &TopicCopy<'_>| layout.topic_id(&copy.topic.name).is_ok();
        let is_any_blocked = removed.iter().any(blocks_name);

        for copy in removed {
            let name = &copy.topic.name;
            if blocks_name(&copy) {
                // This keeps a planned promotion waiting for the next round.
                problems.push(format!("topic {name} is not copied yet: {DECLARED_AGAIN}"));
            } else if is_any_blocked {
                // The queue that is not copied yet may have got the messages of this one.
                self.waiting.remove(&copy.topic.id);
                continue;
            }
            let round = *self.waiting.entry(copy.topic.id).or_insert(held.round());
            if held.has_reached_all(round)
                && is_deleted(source, copy).await?
                && !stop_if_possibly_diverged(run, copy).await?
            {
                run.changes.authorize(Operation::Delete, Resource::Topic(name.as_str()))?;
                run.changes.propose(MirrorChange::DropTopic { topic_id: copy.topic.id }).await?;
                tracing::info!(mirror = %run.changes.name, topic = %name, "topic of an AMQP queue deleted");
            }
        }
        Ok(())
    }
}

fn has_diverged(copy: &TopicCopy<'_>) -> bool {
    copy.mirrored.stops.values().any(|stop| stop.cause == StopCause::Diverged)
}

/// Stops a copy that was longer than the source's topic. That topic is deleted now, so no later fetch can show that the
/// source had all records. Returns whether the copy is stopped, and so must stay.
async fn stop_if_possibly_diverged(run: &Run, copy: TopicCopy<'_>) -> Result<bool, ChangeError> {
    let reports = status::gather(run.node(), &run.progress, &run.changes.name, false).await.partitions;
    let mut of_topic = reports.iter().filter(|report| report.topic == copy.topic.name.as_str());
    // A stop that a leader has stored since the round began has no such problem, but counts too.
    let state = run.changes.state();
    if run.topics_in(&state, MirrorPhase::Copying).iter().any(|it| it.topic.id == copy.topic.id && has_diverged(it)) {
        return Ok(true);
    }
    let Some(diverged) =
        of_topic.find(|it| it.problem.as_ref().is_some_and(|text| text.starts_with(MAY_HAVE_DIVERGED)))
    else {
        return Ok(false);
    };

    let offset = Offset::new(diverged.end_offset.unwrap_or(0).saturating_sub(1));
    let stop = Some(Stop { cause: StopCause::Diverged, offset, is_accepted: false });
    let partition = PartitionId::new(diverged.partition);
    run.changes.propose(MirrorChange::SetStop { topic_id: copy.topic.id, partition, stop }).await?;
    Ok(true)
}
