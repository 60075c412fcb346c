//! The status of the replicas on this broker, for health, metrics and alerts. Only replicas that are in use or in
//! trouble are examined, so an idle replica costs next to nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidelog_log::LogIdentity;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::{DamagedRecords, GroupHealth, ReplicatedLog as _};
use tokio::time::Instant;

use super::Node;
use super::open_partition::OpenPartition;

/// How long a replica counts as active after its last activity: appends are reported once a second. A replica that
/// lags or waits for its disk stays active.
const ACTIVE_FOR: Duration = Duration::from_millis(2100);

/// How often all replicas are examined. This finds the changes that no replica reports, such as a repaired segment.
const REFRESH_ALL: Duration = Duration::from_secs(120);

/// The status of a replica.
#[derive(Debug)]
pub struct Status {
    pub health: GroupHealth,
    pub is_serving: bool,
    /// By how many entries the replica of each other broker trails. Empty unless this replica leads.
    pub(crate) entries_behind: Vec<(BrokerId, u64)>,
    pub log_bytes: u64,
    pub(super) damaged: Vec<DamagedRecords>,
    pub(crate) producer_count: usize,
}

impl Status {
    fn of(open: &OpenPartition) -> Self {
        let behind = open.group.entries_behind().into_iter();
        let is_serving = open.group.leadership().borrow().is_serving;
        Self {
            health: open.group.health(),
            is_serving,
            entries_behind: behind.map(|(replica, entries)| (replica.broker(), entries)).collect(),
            log_bytes: open.log_bytes(),
            damaged: open.group.damaged_records(),
            producer_count: open.group.producer_count(),
        }
    }
}

/// The last known status of each open replica.
#[derive(Debug, Default)]
pub(crate) struct Statuses(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    statuses: BTreeMap<LogIdentity, Status>,
    /// The replicas whose status may change, with the time of their last activity.
    active: BTreeMap<LogIdentity, Instant>,
    /// When all replicas were last examined, and which brokers were reachable then.
    refreshed: Option<(Instant, Vec<(BrokerId, bool)>)>,
}

impl Statuses {
    /// Records that a replica was opened, closed or cleaned up.
    pub(super) fn note(&self, partition: LogIdentity) {
        self.0.lock().active.insert(partition, Instant::now());
    }
}

fn known(node: &Node) -> MutexGuard<'_, Known> {
    let (mut known, now) = (node.statuses.0.lock(), Instant::now());
    known.active.extend(node.peers().take_active().into_iter().map(|partition| (partition, now)));
    known
}

/// Returns the replicas that wait for their disk, or are damaged. Must be called every second.
pub(super) fn waiting(node: &Node) -> Vec<Arc<OpenPartition>> {
    let (mut known, open, now) = (known(node), node.partitions(), Instant::now());
    let recent = known.active.iter_mut().filter(|(_, since)| now - **since < ACTIVE_FOR);
    let waiting = recent.filter_map(|(partition, since)| {
        let open = open.get(partition).filter(|open| is_waiting(open))?;
        *since = now;
        Some(Arc::clone(open))
    });
    waiting.collect()
}

fn is_waiting(open: &OpenPartition) -> bool {
    open.group.stalled_for().is_some() || open.group.is_lost()
}

/// Calls `look` with the current status of all open replicas.
pub fn look<T>(node: &Node, look: impl FnOnce(&BTreeMap<LogIdentity, Status>) -> T) -> T {
    let (mut known, now, reachable) = (known(node), Instant::now(), node.peers().reachable());
    let Known { statuses, active, refreshed } = &mut *known;
    if refreshed.as_ref().is_none_or(|(at, then)| now - *at >= REFRESH_ALL || *then != reachable) {
        *refreshed = Some((now, reachable));
        let long_ago = now.checked_sub(ACTIVE_FOR).unwrap_or(now);
        for partition in node.partitions().keys() {
            active.entry(*partition).or_insert_with(|| long_ago);
        }
    }
    active.retain(|partition, since| {
        let Some(open) = node.partitions().get(partition).cloned() else {
            statuses.remove(partition);
            return false;
        };
        let status = Status::of(&open);
        let is_busy = status.entries_behind.iter().any(|(_, entries)| *entries > 0);
        let is_settled = !status.health.is_troubled() && !is_busy && status.damaged.is_empty();
        statuses.insert(*partition, status);
        if is_waiting(&open) {
            *since = now;
        }
        now - *since < ACTIVE_FOR || !is_settled
    });
    look(statuses)
}

/// Counts the replicas that are examined.
pub fn active_count(node: &Node) -> usize {
    known(node).active.len()
}
