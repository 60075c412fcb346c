//! Passes the groups that need attention to the task that handles them.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tidelog_log::LogIdentity;
use tokio::sync::Notify;

/// A set of groups that wait for one task.
#[derive(Debug, Default)]
pub(crate) struct GroupQueue {
    groups: Mutex<BTreeSet<LogIdentity>>,
    added: Notify,
}

impl GroupQueue {
    pub(crate) fn add(&self, group: LogIdentity) {
        self.groups.lock().insert(group);
        self.added.notify_one();
    }

    /// Removes and returns all groups.
    pub(crate) fn take(&self) -> BTreeSet<LogIdentity> {
        std::mem::take(&mut *self.groups.lock())
    }

    /// Waits until there is a group.
    pub(crate) async fn filled(&self) {
        while self.groups.lock().is_empty() {
            self.added.notified().await;
        }
    }

    /// Waits until there is a group, then removes and returns all.
    pub(crate) async fn take_some(&self) -> BTreeSet<LogIdentity> {
        self.filled().await;
        self.take()
    }
}
