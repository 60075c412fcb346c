//! Restores one topic with its queues and schedules.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::ids::{Offset, TopicId, TopicName};
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::metadata::{
    ConfigChange, ConfigValue, CreateTopic, Home, MetadataCommand, MetadataState, Origin, Queue, QueueOwner,
    Renumbering, RestoreTopic, Schedule, ScheduleCursor, TopicConfigKey,
};
use tidelog_raft::queues::QueueNumber;

use super::error::{of_store, refused};
use super::gaps::Restored;
use super::manifests::{self, Destination, Survey};
use super::owners;
use super::report::{self, QUEUE_STATE, RECORDS};
use super::source::{self, Source, SourceTopic, current};
use crate::access::permit::Permit;
use crate::access::{Access, permission};
use crate::cluster::{change, create_topics};
use crate::cold::restorable::Depth;
use crate::replicas::Node;
use crate::replicas::append::unavailable;

/// More producer IDs than a cluster can have assigned since it saved its metadata.
const SKIPPED_PRODUCER_IDS: u64 = 1 << 32;

/// These would delete an old topic as soon as it is restored.
const RETENTION: [TopicConfigKey; 2] = [TopicConfigKey::RetentionMs, TopicConfigKey::RetentionBytes];

/// The restore of a topic.
pub(super) struct TopicRestore<'a> {
    pub(super) node: &'a Node,
    pub(super) request: &'a v1::RestoreFromTierRequest,
    pub(super) source: &'a Source,
    pub(super) topic: &'a SourceTopic,
    /// The name in this cluster.
    pub(super) name: &'a TopicName,
}

impl TopicRestore<'_> {
    pub(super) async fn run(
        &self,
        access: &Access,
        response: &mut v1::RestoreFromTierResponse,
    ) -> Result<v1::RestoredTopic, v1::Error> {
        let former = TopicSelector::Name(self.topic.name.clone());
        access.topic::<permission::ReadTopic>(&former, None)?;
        let takes_objects = self.request.own || self.source.is_own();
        // The owner of the objects can delete them, and the former topic cannot be restored again. Only a refusal asks
        // for the permit, or the audit log would show a deletion.
        if takes_objects
            && self.topic.is_tiered
            && !access.may(Operation::Delete, Resource::Topic(self.topic.name.as_str()))
        {
            access.topic::<permission::DeleteTopic>(&former, None)?;
        }
        let permit = access.topic::<permission::CreateTopic>(&TopicSelector::Name(self.name.clone()), None)?;
        owners::check(self.node, self.source, self.topic)?;
        let existing = current(self.node).topic_by_name(self.name).map(|topic| topic.id);
        let survey = match existing {
            Some(topic_id) => self.complete(&permit, topic_id).await?,
            None => self.create(&permit).await?,
        };
        if !self.request.validate_only {
            self.restore_schedules(&permit).await?;
        }
        self.report(&survey, existing.is_some(), response).await;
        let state = current(self.node);
        let stored = state.topic_by_name(self.name).and_then(|topic| state.tier().topic(topic.id));
        let mut owned = if takes_objects && !self.source.lends(self.topic) { self.homes() } else { Vec::new() };
        owned.extend(stored.iter().flat_map(|stored| &stored.owned));
        let mut former_retention = Vec::new();
        for key in RETENTION {
            let value = self.source.former(self.topic, key);
            // A shortened retention may be the mistake that the restore undoes.
            if self.topic.is_tiered && value != ConfigValue::Unlimited && self.topic.grace.is_none() {
                former_retention.push(v1::NewConfig { key: key.to_string(), value: value.to_string() });
            }
        }
        let (queues, deleted): (Vec<_>, Vec<_>) =
            self.topic.queues.iter().partition(|queue| existing.is_none() || state.queue(&queue.name).is_some());
        for queue in deleted {
            let text = format!("queue {} is left out, as its topic {} was restored before", queue.name, self.name);
            QUEUE_STATE.add_about(response, &[self.name.to_string()], [text]);
        }
        let schedule_count: usize = queues.iter().map(|queue| queue.schedules.len()).sum();
        // The owner of a copy's objects comes later in the same restore.
        let gets_owner = || {
            self.request.own
                && self.request.topic.is_empty()
                && self.source.copies().contains(&self.topic.home.topic_id)
        };
        Ok(v1::RestoredTopic {
            name: self.name.to_string(),
            existed: existing.is_some(),
            is_borrowed: survey.homes.iter().any(|home| !owned.contains(home)) && !gets_owner(),
            saved: Some(survey.topic),
            former_retention,
            queues: queues.iter().map(|queue| queue.name.to_string()).collect(),
            schedule_count: u32::try_from(schedule_count).unwrap_or(u32::MAX),
        })
    }

    /// Reports what the topic and its queues lack.
    async fn report(&self, survey: &Survey, existed: bool, response: &mut v1::RestoreFromTierResponse) {
        let name = self.name;
        let topics = &[name.to_string()];
        if !existed && self.source.owners.contains_key(&self.topic.home.topic_id) {
            let text = format!(
                "topic {name} may lack records, because this cluster has taken it over before, and may have deleted them"
            );
            RECORDS.add_about(response, topics, [text]);
        }
        for queue in self.topic.queues.iter().filter(|_| self.topic.is_tiered) {
            let text = queue.configs.policy().ttl.map(|ttl| {
                let ttl_ms = ttl.as_millis();
                format!(
                    "queue {} is restored without ttl_ms={ttl_ms}; set that again once its backlog is done",
                    queue.name
                )
            });
            QUEUE_STATE.add_about(response, topics, text);
        }
        report::RETENTION.add_about(response, topics, self.shortened_retention(&survey.topic));
        if survey.rebuilt_count > 0 {
            let text = format!(
                "topic {name} is restored from its objects alone in {} of its partitions, because no manifest names the \
                 objects; there, its queues deliver all records again, and deleted records may be back",
                survey.rebuilt_count
            );
            QUEUE_STATE.add_about(response, topics, [text]);
        }
        RECORDS.add_about(response, topics, self.gaps(&survey.topic).await);
    }

    /// Says what becomes of the records that a shortened retention has removed.
    fn shortened_retention(&self, saved: &v1::SavedTopic) -> Option<String> {
        let name = self.name;
        if self.topic.grace.is_some() {
            return Some(format!(
                "topic {name} has retention off, because its retention had been shortened; to set one, run: tidelog \
                 topic alter {name} -c retention_ms=TIME"
            ));
        }
        self.source.state.tier().topic(self.topic.home.topic_id)?.grace()?;
        saved.partitions.iter().any(|partition| partition.start_offset > 0).then(|| {
            format!(
                "topic {name} lacks any records that its shortened retention has removed, and --own deletes their objects; \
                 only the former cluster can restore them"
            )
        })
    }

    async fn survey(&self, destination: Option<&Destination>) -> Result<Survey, v1::Error> {
        let is_compacted =
            self.source.former(self.topic, TopicConfigKey::CleanupPolicy).to_string().contains("compact");
        let bucket = &self.node.plane.cold.bucket;
        manifests::survey(bucket, self.topic, Depth::of(is_compacted), destination).await.map_err(of_store)
    }

    /// Returns warnings about the records that a tiered topic lacks, or may lack.
    async fn gaps(&self, saved: &v1::SavedTopic) -> Vec<String> {
        if !self.topic.is_tiered {
            return Vec::new();
        }
        let bucket = &self.node.plane.cold.bucket;
        // Before the restore, and in a drill that writes nothing, only the former topic has manifests.
        let copy = current(self.node).topic_by_name(self.name).map(|topic| topic.id).filter(|_| !bucket.is_read_only());
        let cluster_id = self.node.host.me().identity.cluster_id;
        let home = copy.map_or(self.topic.home, |topic_id| Home { cluster_id, topic_id });
        let ends: Vec<_> = saved.partitions.iter().map(|partition| Offset::new(partition.end_offset)).collect();
        let restored = Restored { bucket, source: self.topic.home, home, ends: &ends };
        let warnings = restored.warning().await.into_iter().chain(restored.empty_partitions());
        warnings.map(|warning| format!("topic {} {warning}", self.name)).collect()
    }

    /// Accepts a topic that an earlier request has restored, and lets it own its objects if that is wanted now.
    async fn complete(&self, permit: &Permit<permission::CreateTopic>, topic_id: TopicId) -> Result<Survey, v1::Error> {
        let state = current(self.node);
        let origin = source::origin(&state, topic_id);
        // A topic that was deleted and restored by itself still has the objects.
        let stored = state.tier().topic(topic_id);
        let has_objects = stored.is_some_and(|it| it.owned.iter().chain(&it.borrowed).any(|it| *it == self.topic.home));
        if !(has_objects || source::stems_from(&state, topic_id, self.topic.home))
            || origin.is_some() != self.topic.is_tiered
        {
            let remedy = "delete it, or restore the saved topic alone with --as NAME";
            return Err(refused(format!("another topic has the name {}; {remedy}", self.name)));
        }
        let mut survey = self.survey(None).await?;
        let homes = self.claimed_homes()?;
        if !homes.is_empty() {
            if !stored.is_some_and(|it| it.owned.contains(&self.topic.home)) {
                self.check_no_later_uploads(&survey.topic, origin)?;
            }
            self.note_owner().await?;
            let command = MetadataCommand::OwnObjects { topic_id, homes };
            change::apply(self.node, permit, &command, self.request.validate_only).await?;
        }
        if let Some(origin) = origin {
            survey.topic.partitions.truncate(origin.ends.len());
            for (partition, end) in survey.topic.partitions.iter_mut().zip(&origin.ends) {
                partition.end_offset = end.get();
            }
        }
        Ok(survey)
    }

    /// Refuses to take over records that were uploaded after the restore. The topic could not read them, but would
    /// delete them.
    fn check_no_later_uploads(&self, saved: &v1::SavedTopic, origin: Option<&Origin>) -> Result<(), v1::Error> {
        let restored_end = |number: u32| origin.and_then(|it| it.ends.get(number as usize)).map_or(0, |end| end.get());
        let Some(later) = saved.partitions.iter().find(|it| it.end_offset > restored_end(it.partition)) else {
            return Ok(());
        };
        Err(refused(format!(
            "{}/{} was restored up to offset {}, but the former cluster has since uploaded up to {}; delete the topic \
             to restore it with all records, or leave out --own",
            self.name,
            later.partition,
            restored_end(later.partition),
            later.end_offset
        )))
    }

    async fn create(&self, permit: &Permit<permission::CreateTopic>) -> Result<Survey, v1::Error> {
        let bucket = &self.node.plane.cold.bucket;
        self.check_not_owned_here()?;
        self.check_queue_names().await?;
        let home = Home { cluster_id: source::own_id(self.node)?, topic_id: self.new_id().await? };
        let state = current(self.node);
        let mut queues = BTreeMap::new();
        for (count, queue) in (1_u32..).zip(&self.topic.queues) {
            queues.insert(queue.number, QueueNumber::new(state.last_queue().get().saturating_add(count)));
        }
        let destination = Destination { home, queues, metadata_version: state.metadata_version() };
        let draft = self.command(&state, &destination, &manifests::describe(self.topic))?;
        draft.encode().map_err(refused)?;
        state.validate(&draft).map_err(|error| v1::Error::from(&error))?;
        if self.request.validate_only {
            return self.survey(None).await;
        }

        let survey = self.survey((!bucket.is_read_only()).then_some(&destination)).await?;
        let command = self.command(&state, &destination, &survey.topic)?;
        if home.topic_id == self.topic.home.topic_id && !bucket.is_read_only() {
            let key = format!("{}/used", self.mark_folder()?);
            bucket.put(&key, Bytes::from(self.source.cluster_id.to_string())).await?;
        }
        self.note_owner().await?;
        let proposed = change::propose(self.node, permit, &command).await;
        if proposed.is_err() && current(self.node).last_queue() != state.last_queue() {
            // The client repeats the step, which chooses other numbers.
            return Err(unavailable("other queues were created during the restore"));
        }
        proposed.map(|()| survey)
    }

    async fn note_owner(&self) -> Result<(), v1::Error> {
        let takes_over = self.request.own && self.topic.is_tiered && !self.source.is_own();
        if takes_over && !self.request.validate_only {
            owners::add(self.node, self.topic, &self.homes()).await?;
        }
        Ok(())
    }

    /// Refuses objects that another topic of this cluster has taken over. Its retention or its purge would delete them.
    fn check_not_owned_here(&self) -> Result<(), v1::Error> {
        let state = current(self.node);
        let read = self.read_homes();
        let is_restored = |topic_id| self.source.is_own() && topic_id == self.topic.home.topic_id;
        let owner = state.tier().owners(source::own_id(self.node)?, &read).find(|(id, _)| !is_restored(*id));
        let Some((topic_id, stored)) = owner else { return Ok(()) };
        let owner = match (state.topic(topic_id), &stored.remains) {
            (Some(topic), _) => format!("is named {}; read that one", topic.name),
            (None, Some(remains)) if remains.is_purging => "is deleted, and whose purge is deleting them".to_owned(),
            (None, _) => format!("is deleted; restore that one first: tidelog tier restore {topic_id}"),
        };
        Err(refused(format!(
            "the objects of topic {} belong to a topic of this cluster, which {owner}",
            self.topic.name
        )))
    }

    async fn check_queue_names(&self) -> Result<(), v1::Error> {
        for queue in &self.topic.queues {
            let name = &queue.name;
            if current(self.node).queue(name).is_some() || self.node.has_group(name).await? {
                let message = format!("a queue or a group has the name of the saved queue {name}; delete it first");
                return Err(refused(message));
            }
        }
        Ok(())
    }

    /// Keeps the former ID, which dead letters name, unless this cluster may have used it. Then keeps its first half.
    async fn new_id(&self) -> Result<TopicId, v1::Error> {
        let former = self.topic.home.topic_id;
        let state = current(self.node);
        let is_known = state.topic(former).is_some()
            || state.tier().topic(former).is_some()
            || state.deleted_topics().any(|(deleted, _)| deleted == former);
        if !is_known && self.request.new_name.is_empty() {
            let folder = self.mark_folder()?;
            if self.node.plane.cold.bucket.list(&folder).await?.objects.is_empty() {
                return Ok(former);
            }
        }
        let mut bytes = former.get();
        bytes[9..].copy_from_slice(&self.node.host.environment().random_u64().to_be_bytes()[1..]);
        Ok(TopicId::new(bytes))
    }

    /// Returns the folder that remembers a use of the former ID. The metadata forget deleted topics.
    fn mark_folder(&self) -> Result<String, v1::Error> {
        Ok(format!("{}/restored/{}", source::own_id(self.node)?, self.topic.home.topic_id))
    }

    /// Returns the folders whose objects the former topic could delete.
    fn homes(&self) -> Vec<Home> {
        let stored = self.source.state.tier().topic(self.topic.home.topic_id);
        let mut homes = stored.map_or_default(|stored| stored.owned.clone());
        homes.push(self.topic.home);
        homes
    }

    /// Returns the folders whose objects the former topic could read.
    fn read_homes(&self) -> Vec<Home> {
        let stored = self.source.state.tier().topic(self.topic.home.topic_id);
        let mut homes = if self.topic.is_tiered { self.homes() } else { Vec::new() };
        homes.extend(stored.iter().flat_map(|stored| &stored.borrowed));
        homes
    }

    /// Returns the folders of other clusters that the request takes over.
    fn claimed_homes(&self) -> Result<Vec<Home>, v1::Error> {
        let own_id = source::own_id(self.node)?;
        let claims = self.request.own && self.topic.is_tiered && !self.source.lends(self.topic);
        let mut homes = if claims { self.homes() } else { Vec::new() };
        homes.retain(|home| home.cluster_id != own_id);
        Ok(homes)
    }

    fn command(
        &self,
        state: &MetadataState,
        destination: &Destination,
        saved: &v1::SavedTopic,
    ) -> Result<MetadataCommand, v1::Error> {
        let wanted = self.topic.replication_factor;
        let replicas = wanted.min(u32::try_from(state.brokers().len()).unwrap_or(u32::MAX));
        let loads = state.broker_loads();
        let topic = CreateTopic {
            topic_id: destination.home.topic_id,
            name: self.name.clone(),
            internal: false,
            assignments: create_topics::assignments(self.node, loads, &[], saved.partition_count, replicas)?,
            configs: self.configs()?,
            replicas_wanted: (replicas < wanted).then_some(wanted),
        };
        let ends: Vec<_> = saved.partitions.iter().map(|partition| Offset::new(partition.end_offset)).collect();
        let mut pause = vec![ConfigChange { key: "paused".to_owned(), value: Some("true".to_owned()) }];
        if self.topic.is_tiered {
            // A paused queue still expires its records.
            pause.push(ConfigChange { key: "ttl_ms".to_owned(), value: None });
        }
        let mut queues = Vec::new();
        for queue in &self.topic.queues {
            let restored_id = |former| self.source.restored(state, former).map_or(former, |topic| topic.id);
            queues.push(Queue {
                number: destination.queues[&queue.number],
                name: queue.name.clone(),
                topic_id: topic.topic_id,
                starts: queue.starts.iter().zip(&ends).map(|(start, end)| *start.min(end)).collect(),
                dead_letter_topic: queue.dead_letter_topic.map(restored_id),
                configs: queue.configs.altered(&pause).map_err(refused)?,
                owner: self.owner(state, queue.owner.as_ref()),
                schedules: BTreeMap::new(),
            });
        }
        let renumbering = self.node.plane.cold.bucket.is_read_only().then(|| Renumbering {
            former: destination.queues.keys().copied().collect(),
            new: destination.queues.values().copied().collect(),
        });
        let above_source = self.source.state.next_producer_id().get().saturating_add(SKIPPED_PRODUCER_IDS);
        Ok(MetadataCommand::RestoreTopic(RestoreTopic {
            topic,
            origin: self.topic.is_tiered.then_some(Origin { home: self.topic.home, ends, renumbering }),
            owned: self.claimed_homes()?,
            read: self.read_homes(),
            queues,
            producer_floor: if self.source.is_own() { 0 } else { above_source },
        }))
    }

    fn configs(&self) -> Result<Vec<ConfigChange>, v1::Error> {
        let mut configs = self.topic.configs.clone();
        // Each loss needs its own consent.
        configs.set(TopicConfigKey::TierSkipDamagedCopy.as_str(), None).map_err(refused)?;
        if self.topic.is_tiered {
            let mut set = |key: TopicConfigKey, value: ConfigValue| {
                configs.set(key.as_str(), Some(&value.to_string())).map_err(refused)
            };
            for key in RETENTION {
                set(key, ConfigValue::Unlimited)?;
            }
            set(TopicConfigKey::CleanupPolicy, self.source.former(self.topic, TopicConfigKey::CleanupPolicy))?;
            // The topic became tiered after the metadata were saved.
            if self.source.state.tier().topic(self.topic.home.topic_id).is_none() {
                set(TopicConfigKey::Tiered, ConfigValue::Word("true"))?;
            }
        }
        Ok(configs.as_changes())
    }

    /// A user that neither exists nor will be restored counts as deleted, so that no later namesake becomes the owner.
    fn owner(&self, state: &MetadataState, former: Option<&QueueOwner>) -> Option<QueueOwner> {
        let mut owner = former?.clone();
        let is_stored = owner.jwt_subject.is_none() || owner.is_linked;
        let will_exist = self.request.topic.is_empty() || state.security().users.contains_key(&owner.user);
        owner.is_deleted |= is_stored && !will_exist;
        Some(owner)
    }

    async fn restore_schedules(&self, permit: &Permit<permission::CreateTopic>) -> Result<(), v1::Error> {
        let node = self.node;
        let state = current(node);
        let topic_id = state.topic_by_name(self.name).map(|topic| topic.id);
        for former in &self.topic.queues {
            let Some(queue) = state.queue(&former.name).filter(|queue| Some(queue.topic_id) == topic_id) else {
                continue;
            };
            for (name, schedule) in &former.schedules {
                if queue.schedules.contains_key(name) {
                    continue;
                }
                // The restored partition does not know the former producer.
                let producer = node.producer_ids.next(node.config.node_id, &node.metadata).await;
                let producer = producer.map_err(|error| change::propose_error(&error))?;
                let schedule = Schedule {
                    cursor: ScheduleCursor { producer, sequence: 0, ..schedule.cursor },
                    owner: self.owner(&state, schedule.owner.as_ref()),
                    ..Schedule::clone(schedule)
                };
                let command =
                    MetadataCommand::RestoreSchedule { queue: queue.name.clone(), name: name.clone(), schedule };
                change::propose(node, permit, &command).await?;
            }
        }
        Ok(())
    }
}
