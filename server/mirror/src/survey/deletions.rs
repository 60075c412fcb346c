//! Follows the deletion of AMQP queues on a standby. Applications delete them and declare them again, so a copy that stayed
//! would block the name.
//!
//! A copy goes only if the standby has read the queue's removal in `__amqp`. That the source lacks a queue proves nothing,
//! because it may run on an old copy of its disks. And the copy stays until all queues have the messages that the source
//! had after that removal, because the queue may have forwarded its own to them.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_proto::ids::TopicId;
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::metadata::{MirrorChange, MirrorPhase};

use super::held::Held;
use super::unlisted::is_deleted;
use crate::run::Run;
use crate::source::Source;
use crate::source::layout::Layout;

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
    pub(super) async fn mark(&mut self, run: &Run) -> Result<bool, String> {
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
        held: &Held,
        problems: &mut Vec<String>,
    ) -> Result<(), String> {
        let state = run.changes.state();
        self.waiting.retain(|topic_id, _| state.topic(*topic_id).is_some());
        for copy in run.topics_in(&state, MirrorPhase::Copying) {
            if !copy.mirrored.is_removed || copy.follows(layout) {
                continue;
            }
            let name = &copy.topic.name;
            let round = *self.waiting.entry(copy.topic.id).or_insert(held.round());
            if held.has_reached_all(round) && is_deleted(source, copy).await? {
                run.changes.authorize(Operation::Delete, Resource::Topic(name.as_str()))?;
                run.changes.propose(MirrorChange::DropTopic { topic_id: copy.topic.id }).await?;
                tracing::info!(mirror = %run.changes.name, topic = %name, "topic of an AMQP queue deleted");
            }
            // This keeps a planned promotion waiting for the next round.
            if layout.topic_id(name).is_ok() {
                problems.push(format!("topic {name} is not copied yet: its queue was deleted and declared again"));
            }
        }
        Ok(())
    }
}
