//! Lists and verifies what the object store of tiered storage has.

mod claim;
pub(crate) mod restore;

use std::ops::Range;

use tidelog_proto::api::v1::{self, admin_client};
use tidelog_proto::api::{self, FieldError};
use tidelog_proto::ids::{Offset, PartitionId, TopicId};

use super::{Admin, AdminError, Refusal, Subject, done, topic_name};
use crate::cluster::Target;

/// A cluster in the object store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SavedCluster {
    /// The cluster ID.
    pub cluster_id: String,
    /// Whether it is the cluster of this client.
    pub is_own: bool,
    /// When its metadata were last saved, in milliseconds since 1970; `None` if none can be read.
    pub saved_ms: Option<i64>,
    /// The number of its topics, without internal and deleted ones.
    pub topic_count: u32,
    /// How many of these are or were tiered.
    pub tiered_topic_count: u32,
    /// Why its newest metadata cannot be read.
    pub fault: Option<String>,
    /// The IDs of the clusters whose objects it reads after a restore without `own`, as a drill does.
    pub copy_of: Vec<String>,
    /// The IDs of the clusters that have taken its topics over.
    pub taken_over_by: Vec<String>,
}

/// What the object store has of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SavedTopic {
    /// The name.
    pub name: String,
    /// The ID in the cluster that has saved it.
    pub topic_id: TopicId,
    /// The number of partitions.
    pub partition_count: u32,
    /// Whether it is or was tiered. Otherwise the store has none of its records.
    pub is_tiered: bool,
    /// Whether it is deleted.
    pub is_deleted: bool,
    /// When the objects of a deleted topic are due for deletion.
    pub purge_at_ms: Option<i64>,
    /// Present if the retention of an existing topic of this cluster was shortened: until when the records that it has
    /// removed can be restored, under another name.
    pub restorable_until_ms: Option<i64>,
    /// The partitions of a tiered topic, in order.
    pub partitions: Vec<SavedPartition>,
    /// Why its partitions cannot be listed.
    pub fault: Option<String>,
}

/// What the object store has of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SavedPartition {
    /// The partition.
    pub partition: PartitionId,
    /// The offsets of the records.
    pub offsets: Range<Offset>,
    /// The end of the partition when it last wrote to the store. It may have grown since.
    pub high_watermark: Offset,
    /// The size of the objects.
    pub bytes: u64,
    /// When the last entry of the objects was appended; `None` without objects.
    pub last_append_ms: Option<i64>,
}

/// The result of reading objects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierVerification {
    /// The number of intact objects.
    pub object_count: u64,
    /// Their size.
    pub bytes: u64,
    /// The other objects.
    pub faults: Vec<TierFault>,
}

/// An object that is missing or damaged.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierFault {
    /// What is wrong, with the key of the object.
    pub message: String,
    /// The offsets in the object, if it is one with records.
    pub offsets: Option<Range<Offset>>,
}

impl Admin {
    /// Lists the clusters in the object store, ordered by ID.
    ///
    /// # Errors
    /// If the broker has no store or cannot reach it, or no broker answers.
    pub async fn list_saved_clusters(&self) -> Result<Vec<SavedCluster>, AdminError> {
        self.list_tier("", |page| Ok(page.clusters.into_iter().map(saved_cluster).collect())).await
    }

    /// Lists the topics of a cluster in the object store, ordered by name. They include deleted ones.
    ///
    /// # Errors
    /// If the store does not have the cluster or cannot be reached, or no broker answers.
    pub async fn list_saved_topics(&self, cluster_id: &str) -> Result<Vec<SavedTopic>, AdminError> {
        let mut topics: Vec<SavedTopic> =
            self.list_tier(cluster_id, |page| page.topics.into_iter().map(saved_topic).collect()).await?;
        topics.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(topics)
    }

    async fn list_tier<T: Send>(
        &self,
        cluster_id: &str,
        items_of: fn(v1::ListTierResponse) -> Result<Vec<T>, FieldError>,
    ) -> Result<Vec<T>, AdminError> {
        let read = |mut page: v1::ListTierResponse| -> Result<_, Refusal> {
            done(page.error.take())?;
            Ok((page.cursor.clone(), items_of(page)?))
        };
        let mut request = v1::ListTierRequest { cluster_id: cluster_id.to_owned(), ..Default::default() };
        let mut all = Vec::new();
        loop {
            let (cursor, items) =
                self.about(Subject::Cluster, Target::Any, admin_client::LIST_TIER, request.clone(), read).await?;
            all.extend(items);
            if cursor.is_empty() {
                return Ok(all);
            }
            request.cursor = cursor;
        }
    }

    /// Verifies the metadata, the offsets and the AMQP topology that this cluster has saved in the object store.
    ///
    /// # Errors
    /// If no topic is tiered, the store cannot be reached, or no broker answers.
    pub async fn verify_saved_state(&self) -> Result<TierVerification, AdminError> {
        self.verify_tier(Subject::Cluster, Target::Any, v1::VerifyTierRequest::default(), |_| ()).await
    }

    /// Makes the leader of a partition read all its objects. Calls `progress` with the bytes of each step.
    ///
    /// # Errors
    /// If the topic is not tiered, the store cannot be reached, or the leader does not answer.
    pub async fn verify_objects(
        &self,
        topic: &str,
        partition: u32,
        progress: impl FnMut(u64),
    ) -> Result<TierVerification, AdminError> {
        let name = topic_name(topic)?;
        let request = v1::VerifyTierRequest { topic: topic.to_owned(), partition, ..Default::default() };
        let partition = PartitionId::new(partition);
        let subject = Subject::Partition(name.clone(), partition);
        // Only the leader knows whether a manifest must exist. But a damaged object can keep a partition without one.
        drop(self.cluster.metadata.refresh(vec![name.clone()]).await);
        let has_leader = self.cluster.metadata.current().route(&name, partition).is_some();
        let target = if has_leader { Target::Leader(&name, partition) } else { Target::Any };
        self.verify_tier(subject, target, request, progress).await
    }

    async fn verify_tier(
        &self,
        subject: Subject,
        target: Target<'_>,
        mut request: v1::VerifyTierRequest,
        mut progress: impl FnMut(u64),
    ) -> Result<TierVerification, AdminError> {
        let read = |mut page: v1::VerifyTierResponse| done(page.error.take()).map(|()| page);
        let mut total = TierVerification::default();
        loop {
            let page = self.about(subject.clone(), target, admin_client::VERIFY_TIER, request.clone(), read).await?;
            progress(page.bytes);
            total.object_count += page.object_count;
            total.bytes += page.bytes;
            for fault in page.faults {
                let bounds = fault.start_offset.zip(fault.end_offset);
                let offsets = bounds.map(|(start, end)| Offset::new(start)..Offset::new(end));
                total.faults.push(TierFault { message: fault.message, offsets });
            }
            if page.cursor.is_empty() {
                return Ok(total);
            }
            request.cursor = page.cursor;
        }
    }
}

fn saved_cluster(cluster: v1::SavedCluster) -> SavedCluster {
    let v1::SavedCluster {
        cluster_id,
        is_own,
        saved_ms,
        topic_count,
        tiered_topic_count,
        fault,
        copy_of,
        taken_over_by,
    } = cluster;
    SavedCluster { cluster_id, is_own, saved_ms, topic_count, tiered_topic_count, fault, copy_of, taken_over_by }
}

fn saved_topic(topic: v1::SavedTopic) -> Result<SavedTopic, FieldError> {
    let partitions = topic.partitions.into_iter().map(|partition| SavedPartition {
        partition: PartitionId::new(partition.partition),
        offsets: Offset::new(partition.start_offset)..Offset::new(partition.end_offset),
        high_watermark: Offset::new(partition.high_watermark),
        bytes: partition.bytes,
        last_append_ms: partition.last_append_ms,
    });
    Ok(SavedTopic {
        name: topic.name,
        topic_id: api::topic_id("topics.topic_id", &topic.topic_id)?,
        partition_count: topic.partition_count,
        is_tiered: topic.is_tiered,
        is_deleted: topic.is_deleted,
        purge_at_ms: topic.purge_at_ms,
        restorable_until_ms: topic.restorable_until_ms,
        partitions: partitions.collect(),
        fault: topic.fault,
    })
}
