//! The faults of tiered storage, as alerts, gauges and descriptions.

use std::sync::Arc;
use std::time::Duration;

use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::tier::TierState;
use tidelog_raft::transactions::Ledger;
use tokio::time::{Instant, sleep};

use crate::cold::ColdError;
use crate::finding::{AlertRule, Finding};
use crate::replicas::Node;
use crate::replicas::findings::summary;
use crate::replicas::open_partition::OpenPartition;

/// The longest pause between two checks of the tiered partitions.
const TICK: Duration = Duration::from_secs(1);

/// The pause before failed work is repeated.
pub(super) const RETRY: Duration = Duration::from_secs(3);

/// Waits until the next check is due. In a cluster without objects it never is, so tiering costs nothing there.
pub(super) async fn tick(node: &Node) {
    // The wait cannot fail, because the node holds the sender.
    drop(node.metadata.state().wait_for(|metadata| metadata.tier().store_id.is_some()).await);
    sleep(TICK.min(node.config.cleanup_interval)).await;
}

/// Returns this broker's open replicas that may have objects.
pub(super) fn replicas(node: &Node) -> Vec<Arc<OpenPartition>> {
    let metadata = node.metadata.state().borrow().clone();
    let topics = metadata.tier().topics().filter_map(|(topic_id, _)| metadata.topic(topic_id));
    let open = node.partitions();
    topics.flat_map(|topic| topic.partitions()).filter_map(|(identity, _)| open.get(&identity).cloned()).collect()
}

/// Updates the gauges, and notices when a damaged object is back.
pub(super) async fn run(node: &Node) {
    let gauges = async {
        loop {
            tick(node).await;
            update_gauges(node);
        }
    };
    let rechecks = async {
        loop {
            tick(node).await;
            for open in replicas(node) {
                open.hosted.recheck_damage().await;
            }
            sleep(RETRY).await;
        }
    };
    tokio::join!(gauges, rechecks);
}

fn update_gauges(node: &Node) {
    let mut stored_bytes = 0;
    let mut waiting_bytes = 0;
    for open in replicas(node).iter().filter(|open| open.group.leadership().borrow().is_serving) {
        stored_bytes += open.group.tier_state().stored_bytes();
        waiting_bytes += waiting(open);
    }
    let metrics = &node.plane.metrics;
    metrics.tier_stored_bytes.set(stored_bytes.cast_signed());
    metrics.tier_waiting_bytes.set(waiting_bytes.cast_signed());
    metrics.tier_cache_bytes.set(node.plane.cold.trim_cache().cast_signed());
}

/// Returns the size of the segments that are still to be uploaded; 0 if they have no record.
fn waiting(open: &OpenPartition) -> u64 {
    let has_records = open.group.tier_state().covered_end() < *open.group.high_watermark().borrow();
    if has_records && open.hosted.settings().is_tiered { open.group.whole_log().waiting_bytes() } else { 0 }
}

/// Describes a replica of a topic that may have objects.
pub(crate) fn describe(node: &Node, open: &OpenPartition) -> Option<v1::TierDescription> {
    node.metadata.state().borrow().tier().topic(open.group.identity().topic_id)?;
    let state = open.group.tier_state();
    Some(v1::TierDescription {
        local_start_offset: open.hosted.local_start_offset().get(),
        uploaded_end_offset: state.covered_end().get(),
        stored_bytes: state.stored_bytes(),
        waiting_bytes: waiting(open),
        fault: upload_fault(node, open),
    })
}

/// Returns at most one finding for each rule. `name` names a partition as `TOPIC/PARTITION`.
pub fn findings(node: &Node, name: &dyn Fn(LogIdentity) -> String) -> Vec<Finding> {
    let read = node.outage_history.failing_read(Instant::now()).filter(|error| !error.is_damage());
    let store = store_fault(node).or_else(|| read.map(|error| format!("a queue cannot read its backlog: {error}")));
    let purge =
        node.plane.cold.faults.purge.lock().as_ref().map(|error| format!("objects of deleted topics stay: {error}"));

    let mut stalled = Vec::new();
    let mut damaged = Vec::new();
    let mut large = Vec::new();
    for open in replicas(node) {
        let identity = open.group.identity();
        stalled.extend(upload_fault(node, &open).map(|fault| format!("{}: {fault}", name(identity))));
        damaged.extend(open.hosted.damage().map(|(offsets, error)| {
            if matches!(error, ColdError::Lost { .. }) {
                return format!("{}: {error} with tidelog group seek or queue seek", name(identity));
            }
            format!(
                "{}: {error}; put a copy of the object back, move the readers to offset {end}, or give up all records \
                 before it with tidelog topic delete-records",
                name(identity),
                end = offsets.end
            )
        }));
        if open.group.leadership().borrow().is_serving {
            damaged.extend(open.missing_objects.lock().as_ref().map(|fault| format!("{}: {fault}", name(identity))));
        }
        let percent = 100 * open.group.tier_state().rows.len() / TierState::ROWS_MAX;
        if percent >= 50 && open.group.leadership().borrow().is_serving {
            let remedy = "uploads stop at the limit; lower its retention, or raise segment_bytes and segment_ms";
            large.push(format!("{} has {percent} % of the objects that it can list: {remedy}", name(identity)));
        }
    }

    let findings = [
        summary(
            AlertRule::TierStore,
            store.or(purge).or_else(|| node.plane.cold.faults.save.lock().clone()).into_iter().collect(),
        ),
        summary(AlertRule::TierUpload, stalled),
        summary(AlertRule::TierDamaged, damaged),
        summary(AlertRule::TierLimit, large),
    ];
    findings.into_iter().flatten().collect()
}

/// Says why the store is unusable. If its ID is missing, the text includes the ID, because no command shows it.
fn store_fault(node: &Node) -> Option<String> {
    let error = node.plane.cold.faults.store.lock().clone()?;
    let store_id = node.metadata.state().borrow().tier().store_id;
    Some(match store_id.filter(|_| error == ColdError::NoId) {
        Some(id) => format!("{error}; if that object was deleted, write {id} to it, and run tidelog tier verify"),
        None => error.to_string(),
    })
}

/// Says why a led partition is stalled, and for how long its oldest sealed segment has waited.
fn upload_fault(node: &Node, open: &OpenPartition) -> Option<String> {
    if !open.group.leadership().borrow().is_serving {
        return None;
    }

    let failure = node.plane.cold.faults.rounds.lock().get(&open.group.identity()).cloned();
    let covered_end = open.group.tier_state().covered_end();
    let mut sealed = open.group.reader().segments().into_iter().filter_map(|segment| segment.summary);
    let oldest = sealed.find(|it| it.end_offset > covered_end).filter(|_| open.hosted.settings().is_tiered);
    let Some(oldest) = oldest else { return failure };

    let waited_ms = node.plane.now_ms().saturating_sub(oldest.last_append_time_ms).max(0).unsigned_abs();
    let unstable = open.group.look_at_ledger(Ledger::first_unstable_offset);
    let is_late = Duration::from_millis(waited_ms) >= node.config.alert_after;
    let blocking = unstable.filter(|offset| is_late && *offset < oldest.end_offset);
    let blocking =
        blocking.map(|offset| format!("a transaction is open since offset {offset}; see tidelog transaction list"));
    Some(format!("records have waited {} s for their upload: {}", waited_ms / 1000, failure.or(blocking)?))
}
