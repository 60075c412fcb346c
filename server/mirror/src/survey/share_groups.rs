//! Copies the share groups of Kafka, as a resting queue for each of their topics. A group takes these over after the
//! promotion.

use std::collections::BTreeMap;

use tidelog_broker::mirrors::{SourceOwner, SourceQueue};
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, PartitionId, TopicName};
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_raft::metadata::{ConfigChange, Topic, canonical_queue_config};

use super::error::ShareGroupError;
use super::queues::{Followed, followed, running};
use crate::differences::{Difference, Differences};
use crate::run::Run;
use crate::source::Source;
use crate::source::configs::GROUP;
use crate::source::error::SourceError;
use crate::source::groups::{SourceGroup, Starts};
use crate::source::layout::Layout;
use crate::source::records::Bound;

/// The configs of a share group that a queue has too, each with the queue's key.
const LIMITS: [(&str, &str); 3] = [
    ("share.delivery.count.limit", "attempts_max"),
    ("share.partition.max.record.locks", "unsettled_max"),
    ("share.record.lock.duration.ms", "lock_ms"),
];

/// The effective configs of a group at the source.
type GroupConfigs = BTreeMap<String, String>;

/// One round over the share groups.
pub(super) struct ShareGroups<'a> {
    pub(super) run: &'a Run,
    pub(super) source: &'a mut Source,
    pub(super) layout: &'a Layout,
    pub(super) differences: Differences,
}

impl ShareGroups<'_> {
    pub(super) async fn copy(mut self, problems: &mut Vec<String>) -> Result<Differences, SourceError> {
        let run = self.run;
        let state = run.changes.state();
        let followed = followed(run, &state, self.layout);
        let mut busy = Vec::new();
        for address in self.layout.brokers.values() {
            let mut groups = self.source.groups(address).await?;
            groups.retain(|group| group.is_share_group && run.selection.has_group(&group.name));
            for group in groups {
                match self.copy_group(&group, &followed).await {
                    Ok(topics) => {
                        busy.extend((group.has_members && !topics.is_empty()).then(|| running(&group.name, topics)));
                    }
                    Err(reason) => problems.push(format!("share group {} is not copied: {reason}", group.name)),
                }
            }
        }
        *run.progress.busy_queues.lock() = busy;
        Ok(self.differences)
    }

    /// Stores a resting queue for each mirrored topic that the group reads, and returns those topics.
    async fn copy_group(
        &mut self,
        group: &SourceGroup,
        followed: &Followed<'_>,
    ) -> Result<Vec<String>, ShareGroupError> {
        let mut by_topic = self.source.unsettled(group).await?;
        by_topic.retain(|topic, _| followed.contains_key(topic.as_str()));
        if by_topic.is_empty() {
            return Ok(Vec::new());
        }

        let configs = self.source.configs_of(&group.address, GROUP, &group.name).await?;
        if configs.is_none() {
            let message = "its configs cannot be read, so it gets default limits, and starts at the first record of \
                           each partition in which it has settled none";
            let remedy = "allow the source's user to describe the configs of the group";
            self.differences
                .add(Difference::change("share-group", message, remedy).of_group(&group.name), by_topic.keys());
        }
        let configs = configs.unwrap_or_default();

        let id = GroupId::new(group.name.as_str())?;
        for (topic, known) in &by_topic {
            let topic = followed[topic.as_str()];
            let name = self.run.changes.state().share_queue_name(&id, topic).ok_or(ShareGroupError::NamesTaken)?;
            let mut queue = SourceQueue {
                starts: self.starts(&name, topic, known, &configs).await?,
                name,
                topic: topic.name.clone(),
                dead_letter_topic: None,
                configs: self.queue_configs(&id, &configs),
                schedules: Vec::new(),
                has_members: group.has_members,
                owner: SourceOwner::Unknown,
                delivery: None,
            };
            queue.dead_letter_topic = self.dead_letter_topic(&id, &queue, &configs).await;
            self.run.changes.put_queue(&queue).await?;
        }
        Ok(by_topic.into_keys().collect())
    }

    /// Returns the start of each partition. Where Kafka knows none, the group would begin as its configs say.
    async fn starts(
        &mut self,
        queue: &GroupId,
        topic: &Topic,
        known: &Starts,
        configs: &GroupConfigs,
    ) -> Result<Vec<Offset>, SourceError> {
        let partitions = || (0..topic.partition_count()).map(PartitionId::new);
        let skips_history = configs.get("share.auto.offset.reset").is_some_and(|reset| reset == "latest");
        if !skips_history || partitions().all(|partition| known.contains_key(&partition)) {
            return Ok(partitions().map(|partition| known.get(&partition).copied().unwrap_or(Offset::ZERO)).collect());
        }

        let ends = self.source.bounds(&self.layout.partitions(&topic.name)?, Bound::End).await?;
        let state = self.run.changes.state();
        let earlier = state.mirrors().resting_queue(queue).map_or(&[][..], |resting| &resting.starts);
        let start = |(partition, end): (PartitionId, Offset)| {
            // The group may be working on records that have come since the mirror first looked.
            let first_end = earlier.get(partition.get() as usize).map_or(end, |earlier| end.min(*earlier));
            known.get(&partition).copied().unwrap_or(first_end)
        };
        Ok(partitions().zip(ends).map(start).collect())
    }

    /// Returns the configs of the group's queue. They turn off backoffs and holds, which Kafka's share groups do not
    /// have.
    fn queue_configs(&self, group: &GroupId, of_group: &GroupConfigs) -> Vec<ConfigChange> {
        let lock_ms = self.run.node().config.kafka_share_lock.as_millis().to_string();
        let mut configs = BTreeMap::from([
            ("backoff_ms", "0"),
            ("retention_hold_ms", "0"),
            ("reconnect_timeout_ms", "0"),
            ("lock_ms", &lock_ms),
            ("share_group", group.as_str()),
        ]);
        configs.extend(LIMITS.iter().filter_map(|(name, key)| Some((*key, of_group.get(*name)?.as_str()))));
        configs.into_iter().map(|(key, value)| canonical_queue_config(key, Some(value.to_owned()))).collect()
    }

    /// Creates the queue's dead-letter topic if the mirror's owner may, and returns its name. Reports a difference if
    /// the group has such a topic at the source.
    async fn dead_letter_topic(
        &mut self,
        group: &GroupId,
        queue: &SourceQueue,
        configs: &GroupConfigs,
    ) -> Option<TopicName> {
        let created = async {
            let name = TopicName::new(format!("{}{DLQ_SUFFIX}", queue.name))?;
            self.run.changes.create_dead_letters(queue, &name).await?;
            Ok(name)
        };
        let created: Result<TopicName, ShareGroupError> = created.await;

        let Some(former) = configs.get("errors.deadletterqueue.topic.name").filter(|name| !name.is_empty()) else {
            return created.ok();
        };
        let difference = match &created {
            Ok(name) => Difference::change(
                "share-group",
                format!("its dead letters will go to topic {name} instead of {former}"),
                format!("read them with: tidelog queue dlq {}", queue.name),
            ),
            Err(reason) => Difference::loss(
                "dead-letters",
                format!("it will drop its dead letters, because it gets no topic for them: {reason}"),
                format!("let the mirror's owner create and write topic {}{DLQ_SUFFIX}", queue.name),
            ),
        };
        self.differences.add(difference.of_group(group), [&queue.topic]);
        created.ok()
    }
}
