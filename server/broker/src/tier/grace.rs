//! Keeps the objects of a topic for `tier_keep_deleted_ms` after its retention was shortened, which may be a mistake.
//!
//! 1. The controller notes the retention of each topic. If it finds a lower limit, it begins a grace period.
//! 2. Retention waits for that note. Within the period, it also waits for uploads, so that the store has no gap.
//! 3. Leaders delete no object within the period, and save the manifest that they had at its beginning.
//!
//! A restore starts from those manifests, and its topic reads the objects where they are. The original partition does
//! not delete them until that topic is deleted.

use std::future::ready;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidelog_log::LogConfig;
use tidelog_proto::ids::{Offset, TopicId};
use tidelog_raft::metadata::{Grace, MetadataCommand, MetadataState, Retention, TopicSettings};
use tidelog_raft::{Group, Hold, ReplicatedLog as _, RunningTime};

use super::monitor::tick;
use super::tail::can_wait_for_upload;
use crate::replicas::Node;
use crate::replicas::feature::Feature;

/// The least age at which a segment is sealed. Otherwise a retention of a few milliseconds would create an object for
/// each record.
const SEAL_AFTER_MS_MIN: u64 = 5000;

/// Holds records against a shortened retention until they can be restored.
#[derive(Debug)]
pub(crate) struct GraceHolds;

impl Feature for GraceHolds {
    fn hold<'a>(
        &'a self,
        node: &'a Node,
        group: &'a Group,
        _: &'a LogConfig,
        _: Option<&'a RunningTime>,
    ) -> Option<BoxFuture<'a, Hold>> {
        let offset = held_from(node, group)?;
        Some(ready(Hold { offset: Some(offset), index: None }).boxed())
    }
}

/// Returns the first offset that retention must keep: all records until the controller has noted a shorter retention,
/// and within a grace period those that no manifest names yet.
fn held_from(node: &Node, group: &Group) -> Option<Offset> {
    let noted = noted(&node.metadata.state().borrow(), group.identity().topic_id)?;
    let open = node.partitions().get(&group.identity()).cloned()?;
    let settings = open.hosted.settings();
    if settings.tier_keep_deleted_ms == 0 || settings.cleanup_policy.compacts() || node.plane.cold.bucket.is_read_only()
    {
        return None;
    }
    if noted.is_shortened_by(&settings) {
        return Some(group.log_start_offset());
    }
    if noted.grace.is_none() || !settings.is_tiered || !can_wait_for_upload(node, group) {
        return None;
    }

    let published_end = *open.published_end.lock();
    let state = group.tier_state();
    let published = state.rows.iter().rfind(|row| row.span.end.index <= published_end);
    Some(published.map_or(state.log_start, |row| row.span.end.offset))
}

/// Returns the age at which an active segment must be sealed, because retention waits for its upload.
pub(super) fn seal_after_ms(node: &Node, group: &Group, settings: &TopicSettings) -> Option<u64> {
    node.metadata.state().borrow().tier().topic(group.identity().topic_id)?.grace()?;
    Some(settings.retention_ms?.max(SEAL_AFTER_MS_MIN))
}

/// Returns the retention that the controller has last noted for a topic. A restored topic has objects before its first
/// note, so it counts as having had no limits.
fn noted(metadata: &MetadataState, topic_id: TopicId) -> Option<Retention> {
    let stored = metadata.tier().topic(topic_id)?;
    let is_restored = stored.origin.is_some();
    stored.retention.or(is_restored.then_some(Retention { ms: None, bytes: None, grace: None }))
}

/// Notes retentions, and begins and ends grace periods, while this broker is the controller.
pub(super) async fn run(node: &Node) {
    loop {
        tick(node).await;
        if node.metadata.leadership().borrow().is_serving {
            note_all(node).await;
        }
    }
}

async fn note_all(node: &Node) {
    let metadata = node.metadata.state().borrow().clone();
    let defaults = node.defaults();
    let Some(now) = node.clock().running() else { return };
    if !defaults.is_confirmed || !defaults.follows(&metadata) {
        return;
    }

    for (topic_id, stored) in metadata.tier().topics() {
        let Some(topic) = metadata.topic(topic_id) else { continue };
        let settings = defaults.settings(&topic.configs);
        // The copy of a compacted log is replaced as a whole, so no chain of objects leads from an earlier manifest.
        if settings.cleanup_policy.compacts() {
            continue;
        }
        let expired_ms = now.before(Duration::from_millis(settings.tier_keep_deleted_ms));
        let from = stored.retention;
        let to = next_note(noted(&metadata, topic_id), &settings, now.now_ms(), expired_ms);
        if from != Some(to) && !node.propose_or_log(&MetadataCommand::NoteRetention { topic_id, from, to }).await {
            return;
        }
    }
}

/// Returns the note that follows `noted`. A grace period ends if its last shortening was at or before `expired_ms`.
fn next_note(noted: Option<Retention>, settings: &TopicSettings, now_ms: i64, expired_ms: i64) -> Retention {
    let mut grace = noted.and_then(|noted| noted.grace);
    if noted.is_some_and(|noted| noted.is_shortened_by(settings)) {
        let began_ms = grace.map_or(now_ms, |grace| grace.began_ms);
        grace = Some(Grace { began_ms, shortened_ms: now_ms });
    }
    grace.take_if(|grace| grace.shortened_ms <= expired_ms || settings.tier_keep_deleted_ms == 0);
    Retention { ms: settings.retention_ms, bytes: settings.retention_bytes, grace }
}

#[cfg(test)]
mod tests {
    use tidelog_raft::metadata::TopicConfigs;

    use super::*;

    fn settings(retention_ms: Option<u64>, retention_bytes: Option<u64>) -> TopicSettings {
        TopicSettings { retention_ms, retention_bytes, ..TopicConfigs::default().settings(&TopicConfigs::default()) }
    }

    #[test]
    fn only_a_lower_limit_begins_a_grace_period() {
        let noted = next_note(None, &settings(Some(500), None), 10, 0);
        assert_eq!(noted.grace, None);
        assert_eq!(next_note(Some(noted), &settings(Some(501), None), 20, 0).grace, None);
        for lower in [settings(Some(499), None), settings(None, Some(1 << 40))] {
            assert_eq!(next_note(Some(noted), &lower, 20, 0).grace, Some(Grace { began_ms: 20, shortened_ms: 20 }));
        }
    }

    #[test]
    fn a_grace_period_outlasts_a_correction_and_counts_from_the_last_shortening() {
        let noted = Retention { ms: Some(1), bytes: None, grace: Some(Grace { began_ms: 20, shortened_ms: 20 }) };
        let corrected = next_note(Some(noted), &settings(None, None), 30, 0);
        assert_eq!(corrected.grace, noted.grace);

        let again = next_note(Some(corrected), &settings(Some(9), None), 40, 0);
        assert_eq!(again.grace, Some(Grace { began_ms: 20, shortened_ms: 40 }));
        assert_eq!(next_note(Some(again), &settings(Some(9), None), 139, 39), again);
        assert_eq!(next_note(Some(again), &settings(Some(9), None), 140, 40).grace, None);
    }
}
