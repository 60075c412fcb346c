//! Deposes a leader that is no longer a member. A leader never starts its own removal, but it may complete one that its
//! predecessor has started.

use std::sync::atomic::Ordering;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use crate::peers::Open;

/// Lets the members elect another leader once the removal of this one is committed. `changed` notifies the failure
/// detector. Returns when the group stops.
pub(crate) async fn step_down_when_removed(open: &Open, mut roles: watch::Receiver<()>, changed: impl Fn() + Send) {
    loop {
        let server = open.raft.server_metrics().borrow_watched().clone();
        let members = &server.membership_config;
        let is_removed = members.get_node(&server.id).is_none() && *members == server.committed_membership_config;
        if is_removed && server.state.is_leader() {
            // The vote still names this replica, so the broker's heartbeats would go on claiming the leadership.
            open.given_up.store(server.vote.leader_id.term, Ordering::Relaxed);
            changed();
            // An error only means that the group has stopped.
            drop(open.raft.trigger().refresh_server_state(Some(server.vote), *members.log_id()).await);
        }
        if roles.changed().await.is_err() {
            return;
        }
    }
}
