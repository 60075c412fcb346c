//! The topic and the native queue behind a stored queue.

pub(super) mod backlog;
pub(crate) mod statistics;

use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::access::Access;
use tidelog_broker::access::permission::SeekGroup;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::cluster::change::propose_error;
use tidelog_broker::cluster::create_topics::create_topics;
use tidelog_broker::queues::calls::definition::{delete_queue, put_queue};
use tidelog_broker::queues::holds;
use tidelog_client::{ErrorCode, QueueListing};
use tidelog_link::{MemberPermits, Needs, OwnRequest, ProxyMember};
use tidelog_proto::api::TopicSelector;
use tidelog_proto::api::grpc::Method;
use tidelog_proto::api::v1::{self, RecordState, queues_client};
use tidelog_proto::ids::{TopicId, TopicName};
use tidelog_raft::metadata::{MetadataCommand, ORDINARY_BATCH_BYTES_MAX, Queue, TOPIC_BATCH_BYTES_MAX, TopicSettings};
use tokio::time::timeout;

use super::queues::Phase;
use super::{Hub, MEMBER_PREFIX};
use crate::errors::{PATIENCE, Retries, unavailable};
use crate::topology::entry::{Declared, Kind};
use crate::topology::names;
use crate::wire::fault::{Code, Result, ensure, fault};

/// After this time, a call is repeated, perhaps at a new leader.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Acknowledged messages stay for a day, up to `amqp_history_bytes`, so that they can be replayed.
const TOPIC_CONFIGS: [(&str, &str); 6] = [
    ("cleanup_policy", "delete"),
    ("flush_mode", "commit"),
    ("headers_max", "4096"),
    ("queue_hold_max_ms", "315360000000"),
    ("retention_ms", "86400000"),
    ("segment_bytes", "67108864"),
];

/// As in RabbitMQ, a message stays until a consumer settles it, and returns at once when it is requeued. The
/// queue has room for the largest prefetch.
pub(super) const QUEUE_CONFIGS: [(&str, &str); 4] =
    [("attempts_max", "none"), ("backoff_ms", "0"), ("lock_max_ms", "604800000"), ("unsettled_max", "100000")];

/// Keeps unsettled messages of a queue's own topic, whatever its retention.
pub(super) const HOLD: [(&str, &str); 2] = [("on_disk_low", "hold"), ("retention_hold_ms", "315360000000")];

/// The messages and consumers of a queue.
pub(super) struct Counts {
    pub(super) ready: u64,
    /// The bytes of their bodies, if the queue is stored and limits them.
    pub(super) ready_bytes: u64,
    pub(super) delayed: u64,
    pub(super) consumers: u64,
}

impl Hub {
    pub(crate) fn native_queue(&self, native: &TopicName) -> Option<Arc<Queue>> {
        self.metadata().queue(&names::group(native)).cloned()
    }

    pub(crate) fn has_topic(&self, name: &TopicName) -> bool {
        self.metadata().topic_by_name(name).is_some()
    }

    pub(crate) fn settings(&self, topic: &TopicName) -> Option<TopicSettings> {
        Some(self.node().defaults().settings(&self.metadata().topic_by_name(topic)?.configs))
    }

    /// Returns the topic that a queue has, or would have.
    pub(crate) fn topic_of(&self, native: TopicName) -> TopicName {
        let state = self.metadata.borrow();
        let topic = state.queue(&names::group(&native)).and_then(|queue| state.topic(queue.topic_id));
        topic.map_or(native, |topic| topic.name.clone())
    }

    pub(super) fn allows_hold(&self, topic: &TopicName) -> bool {
        self.settings(topic).and_then(|it| it.queue_hold_max_ms).map(Duration::from_millis) == Some(holds::LONGEST)
    }

    /// Joins a native queue, whose topic the client knows.
    pub(crate) fn join(
        &self,
        permits: &MemberPermits,
        queue: &TopicName,
        topic: &TopicName,
        purpose: &str,
        priority: i32,
    ) -> Result<ProxyMember> {
        let (name, topic) = (queue.to_string(), topic.to_string());
        let listing = QueueListing { name, topic, dead_letter_topic: None, configs: Default::default() };
        let client_id = format!("{MEMBER_PREFIX}{}", purpose.replace(char::is_control, " "));
        self.client.join(permits, listing, client_id, priority).map_err(unavailable)
    }

    /// Returns the numbers of ready messages and of consumers.
    pub(crate) async fn counts(&self, queue: &Declared) -> Result<(u64, u64)> {
        self.all_counts(queue).await.map(|counts| (counts.ready, counts.consumers))
    }

    /// Returns the same for a native queue that no virtual host has.
    pub(crate) async fn native_counts(&self, native: &Queue) -> Result<(u64, u64)> {
        let described = self.describe(native).await?;
        Ok((described.partitions.iter().map(ready).sum(), described.members.len() as u64))
    }

    pub(super) async fn all_counts(&self, queue: &Declared) -> Result<Counts> {
        if let Some(exclusive) = self.exclusive(queue.id) {
            let delayed = exclusive.delayed();
            let (ready, consumers) = exclusive.counts();
            return Ok(Counts { ready, ready_bytes: 0, delayed, consumers });
        }
        let native = self.ready(queue)?;
        let described = self.describe_measured(&native).await?;
        Ok(self.counts_of(queue, &native, &described))
    }

    fn counts_of(&self, queue: &Declared, native: &Queue, described: &v1::DescribeQueueResponse) -> Counts {
        let length_max = length_max(queue, native);
        let messages = described.partitions.iter().map(|partition| kept(partition).min(length_max)).sum();
        let ready_bytes = described.partitions.iter().filter_map(|it| it.length).map(|length| length.bytes).sum();
        let native = described.members.iter().filter(|member| !member.client_id.starts_with(MEMBER_PREFIX));
        let consumers = (native.count() + self.topology.read().of(queue.id, Kind::Consumer).count()) as u64;
        Counts {
            ready: messages,
            ready_bytes,
            delayed: described.partitions.iter().map(|it| it.delayed).sum(),
            consumers,
        }
    }

    /// Discards the ready messages, and returns their number.
    pub(crate) async fn purge(&self, permit: &Permit<SeekGroup>, queue: &Declared) -> Result<u64> {
        let Some(storage) = queue.storage.get() else { return Ok(self.exclusive(queue.id).map_or(0, |it| it.purge())) };
        let native = self.ready(queue)?;
        let (described, mut purged) = (self.describe(&native).await?, 0);
        for partition in described.partitions.into_iter().filter(|it| ready(it) > 0) {
            let (mut next, mut retries) = (Some(partition.first_unsettled_offset), Retries::new());
            // A seek takes one step. But it also discards records that are not ready, and repeats those that a member
            // has settled meanwhile.
            if described.members.is_empty() && partition.acquired + partition.dead + partition.delayed == 0 {
                // Records behind an open transaction count as ready, and stay.
                let count =
                    ready(&partition).min(partition.end_offset.saturating_sub(partition.first_unsettled_offset));
                let count = count.min(length_max(queue, &native));
                let (queue, offset, partition) = (queue.native.to_string(), partition.end_offset, partition.partition);
                let request = v1::SeekQueueRequest { queue, partition, offset };
                let sought = self.call(permit, storage.topic_id, partition, queues_client::SEEK_QUEUE, request).await;
                if sought.is_ok() {
                    (next, purged) = (None, purged + count);
                }
            }
            while let Some(from) = next {
                match self.purge_page(permit, queue.native.to_string(), storage.topic_id, &partition, from).await {
                    Ok((count, rest)) => (next, purged, retries) = (rest, purged + count, Retries::new()),
                    Err(fault) => retries.after(fault).await?,
                }
            }
        }
        Ok(purged)
    }

    /// Creates the topics and the native queue, or applies the arguments to an existing one. Returns its number, and
    /// the IDs of its own topics.
    pub(super) async fn create_storage(&self, access: &Access, queue: &Declared) -> Result<(u32, Vec<u8>)> {
        let (existing, letters) = (self.native_queue(&queue.native), names::dead_letters(&queue.native));
        let lacks_letters = existing.as_ref().is_none_or(|it| it.dead_letter_topic.is_none());
        let wants_letters = queue.own_options.next_exchange.is_some() && lacks_letters;
        let in_host = &access.in_virtual_host(&queue.virtual_host);
        if queue.creates_topic {
            self.create_topics(in_host, &[&queue.native, &letters][..1 + usize::from(wants_letters)]).await?;
        }
        let own = self.new_topics(queue);
        let access = if own.len() > usize::from(queue.own_options.next_exchange.is_some()) { in_host } else { access };
        let mut configs = Vec::new();
        if existing.is_none() {
            configs =
                changes(&[&QUEUE_CONFIGS[..], if self.allows_hold(&queue.native) { &HOLD } else { &[] }].concat());
        }
        for (key, value) in queue.own_options.configs() {
            configs.retain(|change| change.key != key);
            configs.extend(changes(&[(key, &value)]));
        }
        let mut requests = vec![v1::PutQueueRequest {
            name: queue.native.to_string(),
            topic: existing.is_none().then(|| (&TopicSelector::Name(queue.native.clone())).into()),
            start: (!own.is_empty()).then_some(v1::QueueStart::Earliest.into()),
            dead_letter_topic: (!wants_letters).then(String::new),
            attach_dead_letter_topic: wants_letters,
            // Some letters need the rights of the owner, which must be the user that names the exchange.
            owner: queue.own_options.next_exchange.as_ref().and(access.identity().user()).map(ToString::to_string),
            configs,
            ..Default::default()
        }];
        if queue.own_options.next_exchange.is_some() && self.allows_hold(&letters) && (wants_letters || own.len() == 2)
        {
            requests.push(v1::PutQueueRequest {
                name: letters.to_string(),
                configs: changes(&HOLD),
                ..Default::default()
            });
        }
        // The queue of the dead letters belongs to the first, and needs no rule of its own.
        for (request, access) in requests.into_iter().zip([access, &self.own_access]) {
            put_queue(self.node(), access, request).await?;
        }
        let native = self.native_queue(&queue.native).ok_or_else(|| fault!(NotFound, "no {queue}"))?;
        Ok((native.number.get(), own.into_iter().flat_map(TopicId::get).collect()))
    }

    /// Returns the topics that a declaration has created so far. Another client may have taken a name first, which the
    /// configs show.
    pub(super) fn new_topics(&self, queue: &Declared) -> Vec<TopicId> {
        let letters = queue.own_options.next_exchange.as_ref().map(|_| names::dead_letters(&queue.native));
        let own = |name: &TopicName| {
            (queue.creates_topic && self.allows_hold(name)).then_some(self.metadata().topic_by_name(name)?.id)
        };
        [&queue.native].into_iter().chain(&letters).map_while(own).collect()
    }

    pub(super) fn own_topics(&self, queue: &Declared) -> Vec<TopicId> {
        self.topology.read().own_topics(queue)
    }

    /// Returns the native queue that holds the letters for a queue's dead-letter exchange.
    pub(super) fn letters_of(&self, queue: &Declared) -> Option<Arc<Queue>> {
        self.topology.read().has_letter_topic(queue).then_some(())?;
        let letters = self.native_queue(&names::dead_letters(&queue.native))?;
        let is_own = match self.native_of(queue) {
            Some(native) => native.dead_letter_topic == Some(letters.topic_id),
            None => self.native_queue(&queue.native).is_none() && self.own_topics(queue).contains(&letters.topic_id),
        };
        is_own.then_some(letters)
    }

    /// Deletes the native queue, and those of its own topics that no other queue reads. Returns whether it was this call
    /// that deleted the queue.
    pub(super) async fn delete_storage(&self, queue: &Declared) -> Result<bool> {
        self.catch_up().await?;
        let mut topics = self.own_topics(queue);
        let letters = names::dead_letters(&queue.native);
        for other in self.metadata().queues() {
            if ![queue.native.as_str(), letters.as_str()].contains(&other.name.as_str()) {
                topics.retain(|id| *id != other.topic_id && Some(*id) != other.dead_letter_topic);
            }
        }
        // A topic takes its queues with it, and unlike them it is named by an ID that no successor has.
        let mut has_deleted = self.delete_topics(topics).await?;

        let retries = Retries::new();
        while self.native_of(queue).is_some() {
            if let Err(error) =
                timeout(PATIENCE, delete_queue(self.node(), &self.own_access, queue.native.as_str())).await?
            {
                retries.after(unavailable(error.message)).await?;
            } else {
                has_deleted = true;
            }
        }
        Ok(has_deleted)
    }

    /// Returns whether it was this call that deleted one of the topics.
    pub(super) async fn delete_topics(&self, topics: Vec<TopicId>) -> Result<bool> {
        let mut has_deleted = false;
        let retries = Retries::new();
        for topic_id in topics {
            while self.metadata().topic(topic_id).is_some() {
                let command = MetadataCommand::DeleteTopic { topic_id };
                if let Err(error) = timeout(PATIENCE, self.node().metadata.propose(&command)).await? {
                    retries.after(unavailable(propose_error(&error).message)).await?;
                } else {
                    has_deleted = true;
                }
            }
        }
        Ok(has_deleted)
    }

    /// Calls the leader of a partition once.
    pub(super) async fn ask<Q: OwnRequest, R>(
        &self,
        topic_id: TopicId,
        partition: u32,
        method: Method<Q, R>,
        request: Q,
    ) -> Result<R> {
        let leader = self.leader(topic_id, partition)?;
        Ok(timeout(CALL_TIMEOUT, self.client.ask(leader, method, request)).await??)
    }

    /// Like [`Hub::ask`], to list or discard records.
    pub(super) async fn call<Q: Needs<SeekGroup>, R>(
        &self,
        permit: &Permit<SeekGroup>,
        topic_id: TopicId,
        partition: u32,
        method: Method<Q, R>,
        request: Q,
    ) -> Result<R> {
        let leader = self.leader(topic_id, partition)?;
        Ok(timeout(CALL_TIMEOUT, self.client.call(permit, leader, method, request)).await??)
    }

    pub(super) async fn create_topics(&self, access: &Access, names: &[&TopicName]) -> Result<()> {
        let history_bytes = self.node().config.amqp_history_bytes.to_string();
        let is_upgraded = self.node().plane.has_fourth_version();
        let batch_bytes = if is_upgraded { TOPIC_BATCH_BYTES_MAX } else { ORDINARY_BATCH_BYTES_MAX };
        let new = |name: &&TopicName| v1::NewTopic {
            name: name.to_string(),
            partition_count: Some(1),
            replication_factor: None,
            creation_id: None,
            configs: new_configs(
                &[
                    &TOPIC_CONFIGS[..],
                    &[("retention_bytes", &history_bytes), ("batch_bytes_max", &batch_bytes.to_string())],
                ]
                .concat(),
            ),
        };
        let request = v1::CreateTopicsRequest {
            topics: names.iter().filter(|name| !self.has_topic(name)).map(new).collect(),
            validate_only: false,
        };
        for it in create_topics(self.node(), access, request).await.map_err(unavailable)?.results {
            if let Some(v1::create_topics_result::Result::Error(error)) = it.result
                && error.known_code() != Some(ErrorCode::TopicAlreadyExists)
            {
                return Err((*error).into());
            }
        }
        ensure!(names.iter().all(|name| self.has_topic(name)), Unavailable, "the metadata of this broker lags behind");
        Ok(())
    }

    fn ready(&self, queue: &Declared) -> Result<Arc<Queue>> {
        if let Phase::Ready(native) = self.phase(queue) { Ok(native) } else { Err(fault!(NotFound, "no {queue}")) }
    }

    /// Checks that a native queue is neither deleted nor replaced.
    pub(super) fn check_exists(&self, native: &Queue) -> Result<()> {
        let name = &native.name;
        ensure!(
            self.metadata().queue(name).is_some_and(|it| it.number == native.number),
            NotFound,
            "no queue '{name}'"
        );
        Ok(())
    }

    /// Describes all partitions.
    pub(super) async fn describe(&self, native: &Queue) -> Result<v1::DescribeQueueResponse> {
        let (mut all, retries) = (v1::DescribeQueueResponse::default(), Retries::new());
        loop {
            let name = &native.name;
            self.check_exists(native)?;
            let count = self.metadata().topic(native.topic_id).map_or(0, |topic| topic.partition_count());
            let next = u32::try_from(all.partitions.len()).unwrap_or(u32::MAX);
            if next >= count {
                return Ok(all);
            }
            let request = v1::DescribeQueueRequest { name: name.to_string() };
            let fault = match self.ask(native.topic_id, next, queues_client::DESCRIBE_QUEUE, request).await {
                Ok(answer) => match answer.partitions.into_iter().find(|it| it.partition == next) {
                    Some(partition) => {
                        all.partitions.push(partition);
                        all.members = answer.members;
                        continue;
                    }
                    None => fault!(Unavailable, "queue '{name}' has no leader"),
                },
                // The leader may not know a new queue yet.
                Err(fault) if fault.code == Code::NotFound => fault!(Unavailable, "queue '{name}' has no leader"),
                Err(fault) => fault,
            };
            retries.after(fault).await?;
        }
    }

    /// Discards ready records from an offset on. Returns their number, and where to continue.
    async fn purge_page(
        &self,
        permit: &Permit<SeekGroup>,
        queue: String,
        topic: TopicId,
        of: &v1::QueuePartition,
        from: u64,
    ) -> Result<(u64, Option<u64>)> {
        let partition = of.partition;
        let request = v1::ListRecordsRequest {
            queue: queue.clone(),
            partition,
            from_offset: from,
            to_offset: Some(of.end_offset),
            states: [RecordState::Available, RecordState::Backoff, RecordState::Blocked].map(i32::from).into(),
            records_max: 1000,
            ..Default::default()
        };
        let page = self.call(permit, topic, partition, queues_client::LIST_RECORDS, request).await?;
        let offsets = page.records.iter().filter_map(|it| Some(it.record.as_ref()?.offset)).collect();
        let action = v1::RecordAction::Settle.into();
        let request = v1::ChangeRecordsRequest { queue, partition, offsets, action, follow_duplicates: false };
        self.call(permit, topic, partition, queues_client::CHANGE_RECORDS, request)
            .await
            .map(|it| (it.changed.len() as u64, page.next_offset))
    }
}

/// Returns the most that a partition counts as ready. The leader drops the excess a moment after it is stored.
pub(super) fn length_max(queue: &Declared, native: &Queue) -> u64 {
    let config = native.configs.iter().find(|(key, _)| *key == "length_max" && queue.options().length_max.is_some());
    config.and_then(|(_, value)| value.parse().ok()).unwrap_or(u64::MAX)
}

/// Counts the ready messages, without those that a limit of bytes has begun to drop.
pub(super) fn kept(partition: &v1::QueuePartition) -> u64 {
    let uncounted = |length: v1::QueueLength| partition.end_offset.saturating_sub(length.end_offset);
    partition.length.map_or(u64::MAX, |length| length.records + uncounted(length)).min(ready(partition))
}

pub(super) const fn unsettled(partition: &v1::QueuePartition) -> u64 {
    ready(partition) + partition.delayed + partition.acquired
}

pub(super) const fn ready(partition: &v1::QueuePartition) -> u64 {
    partition.undelivered + partition.available + partition.backoff + partition.blocked
}

pub(super) fn new_configs(configs: &[(&str, &str)]) -> Vec<v1::NewConfig> {
    configs.iter().map(|&(key, value)| v1::NewConfig { key: key.into(), value: value.into() }).collect()
}

pub(super) fn changes(configs: &[(&str, &str)]) -> Vec<v1::ConfigChange> {
    configs.iter().map(|&(key, value)| v1::ConfigChange { key: key.into(), value: Some(value.into()) }).collect()
}
