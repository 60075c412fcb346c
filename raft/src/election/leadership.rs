//! Tracks a replica's view of its group's leader, based on openraft and on the heartbeats of other brokers.

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tidelog_proto::ids::{LeaderEpoch, RaftTerm};
use tidelog_state::ReplicaId;
use tokio::sync::watch;

use crate::peers::Open;
use crate::replicated_log::Leadership;

/// Publishes each leadership change. When the group stops, publishes that there is no leader. Calls `won` when this
/// replica starts to serve as leader, and `changed` after each change of its role, vote or members.
///
/// Two inputs do not come from openraft: the newest term whose first entry is applied, and the
/// [`successor`](Open::successor), a replica whose broker claims to lead in a later term.
pub(crate) async fn follow_leadership(
    open: &Open,
    mut roles: watch::Receiver<()>,
    sender: watch::Sender<Leadership>,
    won: impl Fn(LeaderEpoch) + Send,
    changed: impl Fn() + Send,
) {
    let raft = &open.raft;
    let replica = open.replica;
    let mut begun_term = open.log.begun_term.subscribe();
    let mut successor = open.successor.subscribe();
    let server = raft.server_metrics();
    loop {
        let metrics = server.borrow_watched().clone();
        let leadership = {
            let term = metrics.vote.leader_id.term;
            let begun = begun_term.borrow_and_update().map(RaftTerm::get);
            // Ignore leadership claims of replicas that are not voters. Such claims date from before a forced recovery
            // that removed these replicas from the group.
            let is_member = |id: ReplicaId| metrics.membership_config.voter_ids().any(|voter| voter == id);
            let successor = successor.borrow_and_update().filter(|claim| claim.term.get() > term);
            let successor = successor.filter(|claim| is_member(claim.leader));
            // Ignore a leader that is on this broker but has another replica ID. It was a predecessor of this replica,
            // and no longer exists.
            let is_there = |leader: &ReplicaId| *leader == replica || leader.broker() != replica.broker();
            let term = successor.map_or(term, |claim| claim.term.get());
            Leadership {
                leader: successor
                    .map(|claim| claim.leader)
                    .or(metrics.current_leader)
                    .filter(is_there)
                    .map(ReplicaId::broker),
                epoch: LeaderEpoch::new(u32::try_from(term).unwrap_or(u32::MAX)),
                is_serving: metrics.state == ServerState::Leader
                    && metrics.current_leader == Some(replica)
                    && successor.is_none()
                    && begun == Some(term),
            }
        };
        sender.send_if_modified(|old| {
            let old = std::mem::replace(old, leadership);
            if leadership.is_serving && (!old.is_serving || old.epoch != leadership.epoch) {
                won(leadership.epoch);
            }
            old != leadership
        });
        changed();
        let has_ended = tokio::select! {
            biased;
            changed = roles.changed() => changed.is_err(),
            changed = begun_term.changed() => changed.is_err(),
            changed = successor.changed() => changed.is_err(),
        };
        if has_ended {
            break;
        }
    }
    sender.send_modify(|leadership| *leadership = Leadership { leader: None, is_serving: false, ..*leadership });
}
