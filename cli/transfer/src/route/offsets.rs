//! Checks that the committed offsets of a route's group say what its target has.
//!
//! A route marks each offset with its target. Offsets without a mark are those of an application, of an operator, or of
//! a route of release 0.3.0. The records in the target tell an application from a route.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_client::{
    Client, ConsumeError, ConsumedRecord, Consumer, GroupDescription, IsolationLevel, Offset, OffsetCommit, OutOfRange,
    Position, TimestampType, TopicDescription,
};
use tidelog_command::error::{CommandError, RouteError};
use tidelog_command::terminal::note;
use tidelog_command::topic_configs::settings;
use tidelog_command::views::routes::{RouteMark, UNREAD_GROUP};
use tidelog_records::selector::Selector;
use tokio::time::timeout;

use super::Route;

/// How many offsets before each committed one are searched for a record that passes the filter.
const SAMPLE_OFFSETS: u64 = 100;

/// How long the search for a copy may delay the start of a route.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

/// A route that is about to resume.
pub(super) struct Resumption<'a> {
    pub(super) route: &'a Route,
    pub(super) source: &'a Client,
    pub(super) target_client: &'a Client,
    pub(super) target: &'a TopicDescription,
    pub(super) mark: &'a RouteMark,
    pub(super) selector: &'a Selector,
}

impl Resumption<'_> {
    /// Refuses offsets that belong to another target, to an application, or to a route with schemas that are missing now.
    pub(super) async fn check(&self, group: &GroupDescription) -> Result<(), CommandError> {
        let offsets = offsets_of(group);
        let name = self.route.name.clone();
        let marks: Vec<_> = offsets.iter().filter_map(|offset| RouteMark::parse(&offset.metadata)).collect();
        if self.selector.lacks_schemas() && marks.iter().any(|mark| mark.has_schemas) {
            return Err(RouteError::NoSchemas { name }.into());
        }
        if self.route.adopt_offsets {
            return self.adopt(offsets).await;
        }
        self.check_other_targets(&offsets).await?;
        if marks.is_empty() {
            let was_read = offsets.iter().any(|it| it.metadata != UNREAD_GROUP);
            // The caller has checked that any members are processes of this route.
            if was_read && group.members.is_empty() && self.lacks_copies(&offsets).await? {
                return Err(RouteError::ForeignOffsets { name, topic: self.route.into.clone() }.into());
            }
            if was_read {
                note(format_args!(
                    "the offsets of group {name} name no target; the route assumes that topic {} has the records before them",
                    self.route.into
                ));
            }
        } else if marks.iter().all(|mark| mark.filter != self.mark.filter) {
            note(format_args!(
                "route {name} had another filter; the new one applies only to records that it has not passed"
            ));
        }
        Ok(())
    }

    /// Refuses offsets that are marked with another target.
    async fn check_other_targets(&self, offsets: &[OffsetCommit]) -> Result<(), CommandError> {
        let marked = offsets.iter().filter_map(|offset| Some((offset, RouteMark::parse(&offset.metadata)?)));
        let others: Vec<_> = marked.filter(|(_, mark)| mark.topic_id != self.mark.topic_id).collect();
        let partitions: Vec<_> = others.iter().map(|(offset, _)| (offset.topic.as_str(), offset.partition)).collect();
        let logs = self.source.admin().offset_ranges(&partitions).await;
        for ((offset, mark), log) in others.into_iter().zip(logs) {
            // An offset at the log start skips nothing, whatever it belongs to.
            if offset.offset > log?.log_start_offset {
                let name = self.route.name.clone();
                return Err(RouteError::OtherTarget { name, topic: mark.topic, topic_id: mark.topic_id }.into());
            }
        }
        Ok(())
    }

    /// Marks all offsets as those of this route.
    async fn adopt(&self, mut offsets: Vec<OffsetCommit>) -> Result<(), CommandError> {
        offsets.retain(|it| RouteMark::parse(&it.metadata).is_none_or(|mark| mark.topic_id != self.mark.topic_id));
        if offsets.is_empty() {
            return Ok(());
        }
        let admin = self.source.admin();
        let mut checked = admin.check_offsets(&offsets, &BTreeMap::new()).await?;
        // An offset below the log start stays there, so that the route reports the deleted records.
        for (checked, offset) in checked.iter_mut().zip(offsets) {
            checked.commit = OffsetCommit { metadata: self.mark.to_string(), ..offset };
        }
        Ok(admin.commit_checked_offsets(&self.route.name, &checked).await?)
    }

    /// Checks whether the target certainly lacks a record that the group has passed, and that this route would have copied.
    async fn lacks_copies(&self, offsets: &[OffsetCommit]) -> Result<bool, CommandError> {
        if self.route.skip_existing {
            return Ok(false);
        }
        let topic = self.route.into.as_str();
        let partitions: Vec<_> = self.target.partitions.iter().map(|it| (topic, it.partition.get())).collect();
        let logs = self.target_client.admin().offset_ranges(&partitions).await;
        let logs = logs.into_iter().collect::<Result<Vec<_>, _>>()?;
        if logs.iter().all(|log| log.high_watermark == Offset::ZERO) {
            let search = async { self.next_copied(&mut self.passed(offsets, u64::MAX).await?).await.ok()? };
            return Ok(matches!(timeout(SEARCH_TIMEOUT, search).await, Ok(Some(_))));
        }
        let is_searchable = logs.iter().all(|log| log.log_start_offset == Offset::ZERO)
            && settings(self.target)
                .is_some_and(|it| !it.cleanup_policy.compacts() && it.timestamp_type == TimestampType::CreateTime);
        let search = async { self.has_copy(&self.newest_passed(offsets).await?).await };
        Ok(is_searchable && timeout(SEARCH_TIMEOUT, search).await == Ok(Some(false)))
    }

    /// Reads the `count` offsets before each committed one.
    async fn passed(&self, offsets: &[OffsetCommit], count: u64) -> Option<Consumer> {
        let builder = self.source.consumer().out_of_range(OutOfRange::Earliest);
        let builder =
            self.selector.consumer_filter(None).iter().fold(builder, |builder, it| builder.filter(it.as_str()));
        let builder = offsets.iter().fold(builder, |builder, it| {
            let start = Offset::new(it.offset.get().saturating_sub(count));
            builder.assign_until(&it.topic, it.partition, Position::Offset(start), it.offset)
        });
        builder.build().await.ok()
    }

    /// Returns the next record that this route would certainly have copied, in the form of its copy.
    async fn next_copied(&self, consumer: &mut Consumer) -> Result<Option<ConsumedRecord>, ConsumeError> {
        while let Some(mut record) = consumer.next().await.transpose()? {
            if matches!(self.selector.try_select(&mut record).await, Ok(true)) {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }

    /// Returns the newest matching record shortly before the offsets; `None` if none can be read.
    async fn newest_passed(&self, offsets: &[OffsetCommit]) -> Option<ConsumedRecord> {
        let mut consumer = self.passed(offsets, SAMPLE_OFFSETS).await?;
        let mut newest = None;
        while let Some(record) = self.next_copied(&mut consumer).await.ok()? {
            newest = newest.into_iter().chain([record]).max_by_key(|it| it.timestamp_ms);
        }
        newest
    }

    /// Returns `None` if the target cannot be read. The copy may lie behind the open transaction of a killed process.
    async fn has_copy(&self, original: &ConsumedRecord) -> Option<bool> {
        let builder = self.target_client.consumer().isolation_level(IsolationLevel::ReadUncommitted);
        let mut consumer =
            builder.replay(&self.route.into, Position::Timestamp(original.timestamp_ms)).build().await.ok()?;
        while let Some(it) = consumer.next().await.transpose().ok()? {
            if it.timestamp_ms == original.timestamp_ms && it.key == original.key && it.value == original.value {
                return Some(true);
            }
        }
        Some(false)
    }
}

/// Returns the committed offsets in the topics that exist.
fn offsets_of(group: &GroupDescription) -> Vec<OffsetCommit> {
    let offsets = group.partitions.iter().filter_map(|it| {
        let committed = it.committed.clone()?;
        let topic = it.topic.as_ref()?.to_string();
        Some(OffsetCommit {
            topic,
            partition: it.partition.get(),
            offset: committed.offset,
            metadata: committed.metadata,
        })
    });
    offsets.collect()
}
