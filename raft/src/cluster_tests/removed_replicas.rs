//! A replica that is removed or dropped stops its work.

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use tokio::time::timeout;

use super::machines::{GROUP, PATIENCE, append_somewhere, three_replicas, until};
use crate::election::leader_lease::Lease;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_replace_a_leader_that_is_removed() {
    let (_machines, brokers, groups) = three_replicas().await;
    append_somewhere(&groups, 0, "before").await;
    let first = brokers[0].host.peers().groups().all().get(&GROUP).cloned().expect("it is open");
    let remove = async || {
        for other in &groups[1..] {
            other.transfer_leadership(Some(brokers[0].id())).await.ok();
        }
        Lease::new(first.raft.clone(), brokers[0].host.peers().clone()).renew().await;
        first.raft.change_membership(ChangeMembers::RemoveVoters([first.replica].into()), false).await.ok();
        first.raft.voter_ids().all(|voter| voter != first.replica)
    };
    until("the leader has removed itself", remove).await;
    until("it has stepped down", async || !first.raft.server_metrics().borrow_watched().state.is_leader()).await;
    append_somewhere(&groups[1..], 1, "after").await;
}

/// A Raft group stops when its last handle is dropped, so detached tasks must not hold one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_replica_stops_its_raft_group() {
    let (_machines, brokers, groups) = three_replicas().await;
    append_somewhere(&groups, 0, "before").await;
    let mut server = brokers[0].host.peers().groups().all()[&GROUP].raft.server_metrics();
    drop(groups);
    timeout(PATIENCE, async { while server.changed().await.is_ok() {} }).await.expect("the group stops");
}
