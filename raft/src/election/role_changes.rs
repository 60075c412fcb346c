//! Reports the changes of a replica's role, vote, leader and members.
//!
//! openraft publishes them together with the time of the last contact with the leader, which each entry changes. A small
//! task filters those out, so that entries wake no other task.

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use crate::state_machine::RaftHandle;
use crate::tasks::{Supervisor, TaskKind, spawn};

/// Returns a channel that is marked as changed after each such change, and closes when the group stops.
pub(crate) fn role_changes(raft: &RaftHandle, supervisor: &Supervisor) -> watch::Receiver<()> {
    let (sender, changes) = watch::channel(());
    let mut server = raft.server_metrics();
    let mut known = server.borrow_and_update().clone();
    spawn(TaskKind::Owned(supervisor), "role changes", async move {
        while server.changed().await.is_ok() {
            let now = server.borrow_and_update();
            let has_new_contact = known.last_leader_contact != now.last_leader_contact;
            known.last_leader_contact = now.last_leader_contact;
            if !has_new_contact || *now != known {
                known = now.clone();
                drop(now);
                sender.send_replace(());
            }
        }
    });
    changes
}
