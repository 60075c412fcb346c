//! Delays the end of a hold, so that its queue has time to write the dead letters.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_log::LogIdentity;
use tidelog_raft::RunningTime;

/// How long retention waits for dead letters after the end of a hold, unless its limit is exact. It counts from when
/// the leader notices that end, because records can be long past it after an outage or a change of `retention_ms`.
pub(super) const GRACE: Duration = Duration::from_secs(60 * 60);

/// Since when the queues of each led partition have kept records beyond the end of their holds, in milliseconds since
/// the Unix epoch. It belongs to the partition, so that a reader gains no time by replacing its queue.
#[derive(Debug, Default)]
pub(super) struct Overdue(Mutex<BTreeMap<LogIdentity, i64>>);

impl Overdue {
    /// Notes whether a partition is overdue now. Returns whether it has been for [`GRACE`].
    pub(super) fn note(&self, partition: LogIdentity, is_overdue: bool, now: &RunningTime) -> bool {
        let mut since_ms = self.0.lock();
        if !is_overdue {
            since_ms.remove(&partition);
            return false;
        }
        *since_ms.entry(partition).or_insert(now.now_ms()) <= now.before(GRACE)
    }
}
