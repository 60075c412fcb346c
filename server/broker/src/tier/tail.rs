//! Keeps the *tail* short: the part of a tiered partition that is on the brokers' disks.
//!
//! This module seals segments for their upload, and deletes uploaded ones when a disk is low on space. It makes no
//! request to the store, so it also works while the store hangs. While the disks have room, the leader's rounds delete
//! the segments instead, after checking their objects.

use std::sync::Arc;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use tidelog_log::LogConfig;
use tidelog_log::retention::new_start;
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_raft::tier::TierEntry;
use tidelog_raft::{CleanUpError, Group, ProduceError, ReplicatedLog as _};
use tokio::time::timeout;

use super::grace;
use super::leader::COMMIT_TIMEOUT;
use super::monitor::{replicas, tick};
use crate::cold::ColdError;
use crate::replicas::feature::Feature;
use crate::replicas::open_partition::OpenPartition;
use crate::replicas::{Node, disks};

/// How many partitions are visited at the same time, so that one without a quorum does not delay the others.
const VISITS_MAX: usize = 16;

/// On a low disk, an active segment of this size is sealed early.
const EARLY_SEAL_BYTES: u64 = 1024 * 1024;

/// Holds records against compaction until they are uploaded, so that the copy in the store need not be replaced.
#[derive(Debug)]
pub(crate) struct UploadHolds;

impl Feature for UploadHolds {
    fn uncompacted_from(&self, node: &Node, group: &Group) -> Option<Offset> {
        let is_tiered = node.metadata.state().borrow().topic(group.identity().topic_id)?.configs.is_tiered();
        (is_tiered && can_wait_for_upload(node, group)).then(|| group.tier_state().covered_end())
    }
}

/// Checks whether a clean-up may wait for uploads: the store works, and the disks have room.
pub(super) fn can_wait_for_upload(node: &Node, group: &Group) -> bool {
    node.plane.cold.faults.store.lock().is_none() && !disks::is_low_for_any(node, group.identity())
}

pub(super) async fn run(node: &Node) {
    loop {
        tick(node).await;
        stream::iter(replicas(node)).for_each_concurrent(VISITS_MAX, |open| visit(node, open)).boxed().await;
    }
}

async fn visit(node: &Node, open: Arc<OpenPartition>) {
    let group = &open.group;
    group.expect_objects();
    let steps = async {
        if group.log_start_offset() < open.hosted.local_start_offset() {
            group.release_uploaded().await?;
        }
        shorten(node, &open).await.map_err(CleanUpError::Retention)
    };
    // Other alerts report a replica without a quorum or a working disk.
    if let Ok(Err(error)) = timeout(COMMIT_TIMEOUT, steps).await {
        tracing::debug!(partition = %group.identity(), %error, "failed to shorten the tail, will retry");
    }
}

/// Returns the offset to which the local start is due to rise, if that is above the present one.
pub(super) fn due_local_start(node: &Node, open: &OpenPartition) -> Option<Offset> {
    let settings = open.hosted.settings();
    if !settings.offloads() {
        return None;
    }

    let group = &open.group;
    let now_ms = node.plane.now_ms();
    let segments = group.reader().segments_at(now_ms);
    let retention_bytes = if disks::is_low_for_any(node, group.identity()) {
        Some(0)
    } else if disks::is_filling_for_any(node, group.identity()) {
        // Each round halves the tail, so that it stops shrinking once the disk has room.
        let half_bytes = segments.iter().map(|segment| segment.log_bytes).sum::<u64>() / 2;
        Some(half_bytes.min(settings.local_retention_bytes.unwrap_or(u64::MAX)))
    } else {
        settings.local_retention_bytes
    };

    let tail = LogConfig { retention_bytes, retention_ms: settings.local_retention_ms, ..LogConfig::default() };
    // Records leave the brokers only once a manifest names them, so that a recovery finds them.
    let published_end = *open.published_end.lock();
    let offset = new_start(&segments, &tail, now_ms, published_end)?.log_start_offset;
    (group.tier_state().allowed_local_start(offset) > open.hosted.local_start_offset()).then_some(offset)
}

/// Raises the local start and seals the active segment as they are due, if this replica leads.
async fn shorten(node: &Node, open: &OpenPartition) -> Result<(), ProduceError> {
    let group = &open.group;
    let leadership = *group.leadership().borrow();
    let settings = open.hosted.settings();
    if !leadership.is_serving || !settings.is_tiered {
        return Ok(());
    }

    let state = group.tier_state();
    let now_ms = node.plane.now_ms();
    let lacks_room = settings.offloads() && disks::is_low_for_any(node, group.identity());
    // If the store has lost its objects, the tail has the last copy of some.
    let may_be_lost =
        matches!(*node.plane.cold.faults.store.lock(), Some(ColdError::NoId | ColdError::OtherStore { .. }));
    if lacks_room
        && !may_be_lost
        && let Some(offset) = due_local_start(node, open)
    {
        group.change_tier(&TierEntry::LocalStart { offset }, leadership.epoch).await?;
    }

    let published_end = *open.published_end.lock();
    let has_store = node.plane.cold.faults.store.lock().is_none();
    if settings.offloads()
        && has_store
        && let Some(offset) = end_of_replaceable_damage(group, published_end)
    {
        group.change_tier(&TierEntry::LocalStart { offset }, leadership.epoch).await?;
    }

    let active = group.reader().active_segment(now_ms);
    let age_max_ms = grace::seal_after_ms(node, group, &settings).unwrap_or(u64::MAX).min(settings.segment_ms);
    let is_old = active.first_append_time_ms.is_none_or(|ms| ms.saturating_add_unsigned(age_max_ms) <= now_ms);
    let is_next = active.base_offset <= state.covered_end() && state.log_start < active.end_offset;
    if is_old && active.base_offset < active.end_offset || lacks_room && is_next && active.log_bytes > EARLY_SEAL_BYTES
    {
        group.seal_segment().await?;
    }
    Ok(())
}

/// Returns the end of the first segment that no replica can repair, if it was uploaded before the damage.
fn end_of_replaceable_damage(group: &Group, published_end: RaftIndex) -> Option<Offset> {
    let damaged = group.damaged_records().into_iter().find(|it| it.is_final)?.offsets;
    let mut sealed = group.reader().segments().into_iter().filter_map(|segment| segment.summary);
    let segment = sealed.find(|it| it.end_offset >= damaged.end)?;
    let local_start = group.reader().log_start_offset();
    // If the store lacks records too, their segment and its alert stay as long as the tail does.
    let has_loss = group.tier_state().rows.iter().any(|row| row.span.bytes == 0 && row.span.end.offset > local_start);
    (segment.end_index <= published_end && !has_loss).then_some(segment.end_offset)
}
