//! Restores topics and clusters from the object store.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_proto::api::FieldError;
use tidelog_proto::api::v1::{self, admin_client};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{BrokerId, Offset};

use super::{SavedTopic, saved_topic};
use crate::CallError;
use crate::admin::difference::Difference;
use crate::admin::{Admin, AdminError, CheckedOffset, OffsetCommit, Refusal, Subject, done};
use crate::cluster::Target;

/// How often a step follows a broker's hint to another broker.
const REDIRECTS_MAX: usize = 8;

/// The most offsets in one commit. Each can have 4 KiB of metadata.
const OFFSETS_PER_COMMIT: usize = 200;

/// What to restore. The default is all of the only other cluster in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierRestore {
    /// The cluster that has saved the data. With `None`: this one if it has deleted `topic`, or else the only other.
    pub cluster_id: Option<String>,
    /// The name or the ID of the only topic to restore. The topics for its dead letters come with it.
    pub topic: Option<String>,
    /// Another name for `topic`. Its groups and queues are then not restored.
    pub new_name: Option<String>,
    /// Declares that the other cluster is gone, so that this one may delete its objects.
    pub own: bool,
    /// Changes nothing, and only reports what a restore would bring back.
    pub dry_run: bool,
}

/// What a restore has done so far, including what an earlier one had done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreReport {
    /// Whether this is still the search for conflicts, which changes nothing.
    pub is_check: bool,
    /// The cluster that has saved the data.
    pub cluster_id: String,
    /// When it saved its metadata; `None` for this cluster.
    pub saved_ms: Option<i64>,
    /// The number of `topics` at the end.
    pub topic_count: u32,
    /// The topics.
    pub topics: Vec<RestoredTopic>,
    /// The consumer groups, by name.
    pub groups: BTreeMap<String, RestoredGroup>,
    /// The number of cluster configs.
    pub config_count: u32,
    /// The number of users.
    pub user_count: u32,
    /// The number of AMQP's exchanges, queues, bindings, policies and virtual hosts.
    pub amqp_entry_count: u32,
    /// What is not as it was.
    pub warnings: Vec<String>,
    /// The same, each with its kind.
    pub differences: Vec<Difference>,
}

/// A restored topic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoredTopic {
    /// Its name in this cluster.
    pub name: String,
    /// What it was restored from.
    pub saved: SavedTopic,
    /// Whether an earlier request had restored it.
    pub existed: bool,
    /// Whether it reads objects that this cluster never deletes.
    pub is_borrowed: bool,
    /// The former values of the retention configs that the restore has switched off.
    pub former_retention: BTreeMap<String, String>,
    /// Its queues, which are restored paused.
    pub queues: Vec<String>,
    /// The number of schedules of these queues.
    pub schedule_count: u32,
}

/// The saved offsets of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoredGroup {
    /// How many were committed.
    pub offset_count: u64,
    /// How many of these were lowered to the restored end of their partition.
    pub lowered_count: u64,
    /// How many were left out, because the group has an offset for their partition.
    pub kept_count: u64,
}

enum Answer {
    Taken { response: Box<v1::RestoreFromTierResponse>, topics: Vec<RestoredTopic> },
    Elsewhere(BrokerId),
}

impl Admin {
    /// Restores a topic or a cluster from the object store, and calls `progress` after each step. The partitions may
    /// still be starting when it returns.
    ///
    /// It looks for conflicts before it changes anything. It only adds what is missing, so it can be called again.
    ///
    /// # Errors
    /// If a name is taken, a group has members, the store fails or lacks the data, or no broker answers.
    pub async fn restore_from_tier(
        &self,
        restore: &TierRestore,
        mut progress: impl FnMut(&RestoreReport),
    ) -> Result<RestoreReport, AdminError> {
        // An empty name must not stand for the whole cluster. The ID of a topic is a valid name too.
        for name in [&restore.topic, &restore.new_name].into_iter().flatten() {
            crate::admin::topic_name(name)?;
        }
        let mut request = v1::RestoreFromTierRequest {
            cluster_id: restore.cluster_id.clone().unwrap_or_default(),
            topic: restore.topic.clone().unwrap_or_default(),
            new_name: restore.new_name.clone().unwrap_or_default(),
            own: restore.own,
            validate_only: true,
            ..Default::default()
        };
        let checked = self.take_restore_steps(&mut request, &mut progress).await?;
        if restore.dry_run {
            return Ok(checked);
        }
        request.validate_only = false;
        self.take_restore_steps(&mut request, &mut progress).await
    }

    async fn take_restore_steps(
        &self,
        request: &mut v1::RestoreFromTierRequest,
        progress: &mut impl FnMut(&RestoreReport),
    ) -> Result<RestoreReport, AdminError> {
        let mut report = RestoreReport { is_check: request.validate_only, ..RestoreReport::default() };
        loop {
            let (response, topics) = self.take_restore_step(request).await?;
            let mut groups = BTreeMap::<String, Vec<v1::SavedOffset>>::new();
            for offset in response.offsets {
                groups.entry(offset.group_id.clone()).or_default().push(offset);
            }
            for (group_id, offsets) in groups {
                self.restore_offsets(&group_id, offsets, &mut report).await?;
            }
            report.cluster_id.clone_from(&response.cluster_id);
            report.saved_ms = response.saved_ms;
            report.topic_count = response.topic_count;
            report.topics.extend(topics);
            report.config_count += response.config_count;
            report.user_count += response.user_count;
            report.amqp_entry_count += response.amqp_entry_count;
            report.warnings.extend(response.warnings);
            report.differences.extend(Difference::read_all(response.differences));
            progress(&report);
            request.cluster_id = response.cluster_id;
            request.cursor = response.cursor;
            if request.cursor.is_empty() {
                return Ok(report);
            }
        }
    }

    async fn take_restore_step(
        &self,
        request: &v1::RestoreFromTierRequest,
    ) -> Result<(v1::RestoreFromTierResponse, Vec<RestoredTopic>), AdminError> {
        let mut target = Target::Any;
        for _ in 0..REDIRECTS_MAX {
            match self.about(Subject::Cluster, target, admin_client::RESTORE_FROM_TIER, request.clone(), answer).await?
            {
                Answer::Taken { response, topics } => return Ok((*response, topics)),
                Answer::Elsewhere(broker) => target = Target::Broker(broker),
            }
        }
        Err(AdminError::Call(CallError::NoLeader))
    }

    /// Commits the offsets of the partitions for which a group has none.
    async fn restore_offsets(
        &self,
        group_id: &str,
        mut offsets: Vec<v1::SavedOffset>,
        report: &mut RestoreReport,
    ) -> Result<(), AdminError> {
        let group = match self.describe_group(group_id).await {
            Err(AdminError::Refused { error, .. }) if error.code == Some(ErrorCode::GroupIdNotFound) => None,
            described => Some(described?),
        };
        let committed: BTreeSet<_> = (group.iter().flat_map(|group| &group.partitions))
            .filter(|partition| partition.committed.is_some())
            .filter_map(|partition| Some((partition.topic.as_ref()?.to_string(), partition.partition.get())))
            .collect();
        for offset in &mut offsets {
            // Before the restore, the broker has no topic whose end it could compare.
            offset.is_lowered |= report.is_check && report.end_of(offset) < Offset::new(offset.saved_offset);
            if offset.is_lowered {
                report.note_read_up_to(offset);
            }
        }
        let counts = report.groups.entry(group_id.to_owned()).or_default();
        let mut missing = Vec::new();
        for v1::SavedOffset { topic, partition, offset, metadata, is_lowered, .. } in offsets {
            if committed.contains(&(topic.clone(), partition)) {
                counts.kept_count += 1;
                continue;
            }
            counts.offset_count += 1;
            counts.lowered_count += u64::from(is_lowered);
            let commit = OffsetCommit { topic, partition, offset: Offset::new(offset), metadata };
            missing.push(CheckedOffset { commit, deleted: 0 });
        }
        if !missing.is_empty() && group.is_some_and(|group| !group.members.is_empty()) {
            let message = format!("group {group_id} has members, which would not resume at its saved offsets");
            let error = v1::Error::new(ErrorCode::NonEmptyGroup, message).into();
            return Err(AdminError::Refused { subject: Subject::Group(group_id.to_owned()), error });
        }
        if !report.is_check {
            for offsets in missing.chunks(OFFSETS_PER_COMMIT) {
                self.commit_checked_offsets(group_id, offsets).await?;
            }
        }
        Ok(())
    }
}

impl RestoreReport {
    /// Returns where the restored partition of an offset ends.
    fn end_of(&self, offset: &v1::SavedOffset) -> Offset {
        let topic = self.topics.iter().find(|topic| topic.name == offset.topic);
        let partition = topic.and_then(|topic| topic.saved.partitions.get(offset.partition as usize));
        partition.map_or(Offset::ZERO, |partition| partition.offsets.end)
    }

    /// Raises the high watermark of a partition to what a group had read. Manifests follow only the uploads.
    fn note_read_up_to(&mut self, offset: &v1::SavedOffset) {
        let topic = self.topics.iter_mut().find(|topic| topic.name == offset.topic);
        if let Some(partition) = topic.and_then(|topic| topic.saved.partitions.get_mut(offset.partition as usize)) {
            partition.high_watermark = partition.high_watermark.max(Offset::new(offset.saved_offset));
        }
    }
}

fn answer(mut response: v1::RestoreFromTierResponse) -> Result<Answer, Refusal> {
    if let Some(leader) = response.error.as_ref().and_then(|error| error.leader.as_ref()) {
        return Ok(Answer::Elsewhere(BrokerId::new(leader.broker_id)));
    }
    done(response.error.take())?;
    let mut topics = Vec::new();
    for topic in std::mem::take(&mut response.topics) {
        topics.push(RestoredTopic {
            name: topic.name,
            saved: saved_topic(topic.saved.ok_or(FieldError::Missing { field: "topics.saved" })?)?,
            existed: topic.existed,
            is_borrowed: topic.is_borrowed,
            former_retention: topic.former_retention.into_iter().map(|config| (config.key, config.value)).collect(),
            queues: topic.queues,
            schedule_count: topic.schedule_count,
        });
    }
    Ok(Answer::Taken { response: Box::new(response), topics })
}
