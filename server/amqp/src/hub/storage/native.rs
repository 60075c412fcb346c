//! The calls to native queues and their topics. They know nothing of the topology.

use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::access::Access;
use tidelog_broker::access::permission::SeekGroup;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::cluster::change::propose_error;
use tidelog_broker::cluster::create_topics::create_topics;
use tidelog_broker::queues::calls::definition::put_queue;
use tidelog_broker::removal::Removal;
use tidelog_client::ErrorCode;
use tidelog_proto::api::v1::{self, RecordState, queues_client};
use tidelog_proto::ids::{TopicId, TopicName};
use tidelog_raft::metadata::{MetadataCommand, Queue, TOPIC_BATCH_BYTES_MAX};
use tokio::time::{Instant, sleep, timeout};

use crate::errors::{PATIENCE, Retries, unavailable};
use crate::hub::cluster::{Cluster, back_off};
use crate::wire::fault::{Code, Result, ensure, fault};

/// How long a count waits for the leader to read the sizes of stored messages.
const MEASURING_MAX: Duration = Duration::from_secs(5);

/// Acknowledged messages stay for a day, up to `amqp_history_bytes`, so that they can be replayed.
const TOPIC_CONFIGS: [(&str, &str); 6] = [
    ("cleanup_policy", "delete"),
    ("flush_mode", "commit"),
    ("headers_max", "4096"),
    ("queue_hold_max_ms", "315360000000"),
    ("retention_ms", "86400000"),
    ("segment_bytes", "67108864"),
];

pub(super) const WAITING: [RecordState; 4] =
    [RecordState::Available, RecordState::Delayed, RecordState::Blocked, RecordState::Backoff];

/// The largest page of `ListRecords`.
const PAGE_RECORDS: u32 = 1000;

/// Creates, describes, lists and deletes, and retries while a partition has no leader.
pub(crate) struct NativeQueues {
    cluster: Arc<Cluster>,
}

type Selection<'a> = &'a (dyn Fn(&v1::Record) -> bool + Sync);

impl NativeQueues {
    pub(in crate::hub) fn new(cluster: &Arc<Cluster>) -> Self {
        Self { cluster: Arc::clone(cluster) }
    }

    pub(in crate::hub) async fn create_topics(&self, access: &Access, names: &[&TopicName]) -> Result<()> {
        let history_bytes = self.cluster.node().config.amqp_history_bytes.to_string();
        let new = |name: &&TopicName| v1::NewTopic {
            name: name.to_string(),
            partition_count: Some(1),
            replication_factor: None,
            creation_id: None,
            configs: new_configs(
                &[
                    &TOPIC_CONFIGS[..],
                    &[("retention_bytes", &history_bytes), ("batch_bytes_max", &TOPIC_BATCH_BYTES_MAX.to_string())],
                ]
                .concat(),
            ),
        };
        let request = v1::CreateTopicsRequest {
            topics: names.iter().filter(|name| !self.cluster.has_topic(name)).map(new).collect(),
            validate_only: false,
        };
        for it in create_topics(self.cluster.node(), access, request).await.map_err(unavailable)?.results {
            if let Some(v1::create_topics_result::Result::Error(error)) = it.result
                && error.known_code() != Some(ErrorCode::TopicAlreadyExists)
            {
                return Err((*error).into());
            }
        }
        ensure!(
            names.iter().all(|name| self.cluster.has_topic(name)),
            Unavailable,
            "the metadata of this broker lags behind"
        );
        Ok(())
    }

    /// Returns whether it was this call that deleted one of the topics.
    pub(in crate::hub) async fn delete_topics(&self, topics: Vec<TopicId>) -> Result<bool> {
        let mut has_deleted = false;
        let retries = Retries::new();
        for topic_id in topics {
            while self.cluster.metadata().topic(topic_id).is_some() {
                let command = MetadataCommand::DeleteTopic { topic_id };
                if let Err(error) = timeout(PATIENCE, self.cluster.node().metadata.propose(&command)).await? {
                    retries.after(unavailable(propose_error(&error).message)).await?;
                } else {
                    has_deleted = true;
                }
            }
        }
        Ok(has_deleted)
    }

    pub(in crate::hub) async fn alter(&self, native: &Queue, request: v1::PutQueueRequest) -> Result<()> {
        let request = v1::PutQueueRequest { name: native.name.to_string(), ..request };
        let retries = Retries::new();
        loop {
            self.check_exists(native)?;
            match timeout(
                PATIENCE,
                Box::pin(put_queue(self.cluster.node(), self.cluster.own_access(), request.clone())),
            )
            .await?
            {
                Ok(_) => return Ok(()),
                Err(error) => retries.after(error.into()).await?,
            }
        }
    }

    /// Checks that a native queue is neither deleted nor replaced.
    fn check_exists(&self, native: &Queue) -> Result<()> {
        let name = &native.name;
        ensure!(
            self.cluster.metadata().queue(name).is_some_and(|it| it.number == native.number),
            NotFound,
            "no queue '{name}'"
        );
        Ok(())
    }

    /// Describes all partitions.
    pub(in crate::hub) async fn describe(&self, native: &Queue) -> Result<v1::DescribeQueueResponse> {
        let mut all = v1::DescribeQueueResponse::default();
        let retries = Retries::new();
        loop {
            let name = &native.name;
            self.check_exists(native)?;
            let count = self.cluster.metadata().topic(native.topic_id).map_or(0, |topic| topic.partition_count());
            let next = u32::try_from(all.partitions.len()).unwrap_or(u32::MAX);
            if next >= count {
                return Ok(all);
            }
            let request = v1::DescribeQueueRequest { name: name.to_string() };
            let fault = match self.cluster.ask(native.topic_id, next, queues_client::DESCRIBE_QUEUE, request).await {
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

    /// Describes a queue. If it limits its bytes, first lets it read the sizes of the messages that are stored now.
    pub(super) async fn describe_measured(&self, native: &Queue) -> Result<v1::DescribeQueueResponse> {
        let began = Instant::now();
        let mut described = self.describe(native).await?;
        let ends: Vec<u64> = described.partitions.iter().map(|partition| partition.end_offset).collect();
        while began.elapsed() < MEASURING_MAX
            && !described.partitions.iter().zip(&ends).all(|(partition, end)| is_measured(partition, *end))
        {
            sleep(began.elapsed() / 4).await;
            described = self.describe(native).await?;
        }
        Ok(described)
    }

    /// Returns the same for a native queue that no virtual host has.
    pub(crate) async fn native_counts(&self, native: &Queue) -> Result<(u64, u64)> {
        let described = self.describe(native).await?;
        Ok((described.partitions.iter().map(ready).sum(), described.members.len() as u64))
    }

    /// Describes all partitions, with all that was committed before the call. A replaced leader would describe them too,
    /// but a listing needs a majority.
    pub(super) async fn confirmed_partitions(&self, native: &Queue) -> Result<Vec<v1::QueuePartition>> {
        for partition in 0..self.cluster.metadata().topic(native.topic_id).map_or(0, |topic| topic.partition_count()) {
            self.page(native, &v1::QueuePartition { partition, ..Default::default() }, &[RecordState::Acquired], 0)
                .await?;
        }
        Ok(self.describe(native).await?.partitions)
    }

    /// Describes a partition again.
    pub(super) async fn partition(&self, native: &Queue, earlier: &v1::QueuePartition) -> Result<v1::QueuePartition> {
        let found = self.describe(native).await?.partitions.into_iter().find(|it| it.partition == earlier.partition);
        found.ok_or_else(|| fault!(NotFound, "no queue '{}'", native.name))
    }

    pub(super) async fn await_counts(
        &self,
        native: &Queue,
        partition: &v1::QueuePartition,
        is_reached: &(dyn Fn(&v1::QueuePartition) -> bool + Sync),
    ) -> Result<()> {
        let began = Instant::now();
        let mut is_done = is_reached(partition);
        while !is_done {
            back_off(began).await;
            is_done = is_reached(&self.partition(native, partition).await?);
        }
        Ok(())
    }

    /// Checks whether a queue has a message that is not due yet.
    pub(in crate::hub) async fn has_delayed(&self, native: &Queue) -> Result<bool> {
        for partition in self.describe(native).await?.partitions {
            if partition.delayed > 0
                || partition.unread > 0
                    && self.has_record(native, &partition, &[RecordState::Delayed], &|_| true).await?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) async fn has_record(
        &self,
        native: &Queue,
        partition: &v1::QueuePartition,
        states: &[RecordState],
        is_wanted: Selection<'_>,
    ) -> Result<bool> {
        let mut next = Some(partition.first_unsettled_offset);
        while let Some(from) = next {
            let page = self.page(native, partition, states, from).await?;
            if page.records.iter().filter_map(|it| it.record.as_ref()).any(is_wanted) {
                return Ok(true);
            }
            next = page.next_offset;
        }
        Ok(false)
    }

    /// Discards waiting messages of a queue that has ended.
    pub(super) async fn discard(
        &self,
        native: &Queue,
        partition: &v1::QueuePartition,
        is_wanted: Selection<'_>,
    ) -> Result<()> {
        let mut next = Some(partition.first_unsettled_offset);
        while let Some(from) = next {
            let page = self.page(native, partition, &WAITING, from).await?;
            let records = page.records.iter().filter_map(|it| it.record.as_ref());
            let request = v1::ChangeRecordsRequest {
                queue: native.name.to_string(),
                partition: partition.partition,
                offsets: records.filter(|record| is_wanted(record)).map(|record| record.offset).collect(),
                action: v1::RecordAction::Settle.into(),
                follow_duplicates: false,
            };
            if !request.offsets.is_empty() {
                self.check_exists(native)?;
                let permit = self.cluster.own_access().permit(native.name.clone())?;
                let answer = self
                    .cluster
                    .call(&permit, native.topic_id, partition.partition, queues_client::CHANGE_RECORDS, request)
                    .await?;
                self.cluster.count_removed(Removal::AmqpQueueDeleted, answer.changed.len() as u64);
            }
            next = page.next_offset;
        }
        Ok(())
    }

    /// Discards ready records from an offset on. Returns their number, and where to continue.
    pub(super) async fn purge_page(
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
        let page = self.cluster.call(permit, topic, partition, queues_client::LIST_RECORDS, request).await?;
        let offsets = page.records.iter().filter_map(|it| Some(it.record.as_ref()?.offset)).collect();
        let action = v1::RecordAction::Settle.into();
        let request = v1::ChangeRecordsRequest { queue, partition, offsets, action, follow_duplicates: false };
        self.cluster
            .call(permit, topic, partition, queues_client::CHANGE_RECORDS, request)
            .await
            .map(|it| (it.changed.len() as u64, page.next_offset))
    }

    async fn page(
        &self,
        native: &Queue,
        partition: &v1::QueuePartition,
        states: &[RecordState],
        from_offset: u64,
    ) -> Result<v1::ListRecordsResponse> {
        let request = v1::ListRecordsRequest {
            queue: native.name.to_string(),
            partition: partition.partition,
            from_offset,
            to_offset: Some(partition.end_offset),
            states: states.iter().copied().map(i32::from).collect(),
            records_max: PAGE_RECORDS,
            ..Default::default()
        };
        let permit = self.cluster.own_access().permit(native.name.clone())?;
        self.cluster.call(&permit, native.topic_id, partition.partition, queues_client::LIST_RECORDS, request).await
    }
}

/// Checks whether the leader knows all sizes below `end` that it needs.
pub(super) fn is_measured(partition: &v1::QueuePartition, end: u64) -> bool {
    partition.length.is_none_or(|length| length.end_offset >= end)
}

/// Counts the ready messages, without those that a limit of bytes has begun to drop.
pub(super) fn kept(partition: &v1::QueuePartition) -> u64 {
    let uncounted = |length: v1::QueueLength| partition.end_offset.saturating_sub(length.end_offset);
    partition.length.map_or(u64::MAX, |length| length.records + uncounted(length)).min(ready(partition))
}

pub(in crate::hub) const fn unsettled(partition: &v1::QueuePartition) -> u64 {
    ready(partition) + partition.delayed + partition.acquired
}

pub(super) const fn ready(partition: &v1::QueuePartition) -> u64 {
    partition.undelivered + partition.available + partition.backoff + partition.blocked
}

fn new_configs(configs: &[(&str, &str)]) -> Vec<v1::NewConfig> {
    configs.iter().map(|&(key, value)| v1::NewConfig { key: key.into(), value: value.into() }).collect()
}

pub(in crate::hub) fn changes(configs: &[(&str, &str)]) -> Vec<v1::ConfigChange> {
    configs.iter().map(|&(key, value)| v1::ConfigChange { key: key.into(), value: Some(value.into()) }).collect()
}
