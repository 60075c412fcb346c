//! Replicas that fail to open, and that no other replica can replace.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tidelog_log::{Log, LogConfig, LogIdentity};
use tidelog_raft::{GroupKind, HostError, ReplicaId, blocking};

use super::{Node, seed};

#[derive(Debug, Default)]
pub(super) struct Unopened {
    /// Why each such replica has last failed.
    causes: Mutex<BTreeMap<LogIdentity, String>>,
    /// The replicas whose last attempt has found damage.
    damaged: Mutex<BTreeMap<LogIdentity, ReplicaId>>,
    /// The damaged replicas whose loss an operator has accepted.
    accepted: Mutex<BTreeMap<LogIdentity, ReplicaId>>,
}

/// Notes whether an attempt to open a replica has found damage.
pub(super) fn note_attempt(node: &Node, identity: LogIdentity, replica: ReplicaId, is_damaged: bool) {
    let unopened = &node.unopened;
    let mut damaged = unopened.damaged.lock();
    if is_damaged {
        damaged.insert(identity, replica);
    } else {
        damaged.remove(&identity);
    }
}

/// Returns the replica of a partition, if it stays closed because of damage.
pub(crate) fn damaged(node: &Node, identity: LogIdentity) -> Option<ReplicaId> {
    let replica = node.unopened.damaged.lock().get(&identity).copied();
    replica.filter(|_| node.offline.lock().contains(&identity))
}

/// Lets the replica that continues `damaged` after a forced recovery give up what is not intact.
pub(crate) fn accept_loss(node: &Node, identity: LogIdentity, damaged: ReplicaId) {
    node.unopened.accepted.lock().insert(identity, damaged);
}

/// Undoes [`accept_loss`], after the recovery has failed.
pub(crate) fn withdraw(node: &Node, identity: LogIdentity) {
    node.unopened.accepted.lock().remove(&identity);
}

/// Salvages the files of `founder`, if it continues a damaged replica whose loss was accepted. Only the reconciling
/// task calls this, so nothing else has the files open.
pub(super) async fn salvage_if_accepted(node: &Node, identity: LogIdentity, founder: ReplicaId, kind: GroupKind) {
    let is_continued = |_: &LogIdentity, damaged: &mut ReplicaId| *damaged != founder;
    if node.unopened.accepted.lock().extract_if(identity..=identity, is_continued).count() == 0 {
        return;
    }
    let salvage = async { node.host.salvage(identity, Some(kind), seed::stored_objects(node, identity).await?).await };
    match salvage.await {
        Ok(()) => tracing::warn!(partition = %identity, "damaged replica continues with its intact records"),
        Err(error) => tracing::error!(partition = %identity, %error, "failed to recover damaged replica"),
    }
}

/// Lets the next attempt open a damaged log, if the damage is in its last segment. Otherwise notes the cause.
pub(super) async fn seal(node: &Node, identity: LogIdentity, config: LogConfig, error: &HostError) {
    if matches!(error, HostError::Log { .. }) {
        let journal = node.host.append_journal().clone();
        let Ok(sealed) = blocking(move || Log::seal_damaged(&journal, identity, config)).await else { return };
        match sealed {
            Ok(()) => {
                tracing::warn!(partition = %identity, %error, "damaged segment sealed, as no other replica exists");
                return;
            }
            Err(failure) if failure.is_damage() => {}
            Err(failure) => return note(node, identity, format!("its damaged segment is not sealed yet: {failure}")),
        }
    }
    note(node, identity, format!("{error}; it has no other replica: {}", remedy(node, identity)));
}

/// Notes the cause of a damaged replica that has others, while none of them leads.
pub(super) fn note_if_leaderless(node: &Node, identity: LogIdentity, error: &HostError) {
    if node.peers().leader(identity).is_some() {
        node.unopened.causes.lock().remove(&identity);
    } else {
        let advice = "it is rebuilt once another replica leads; if none can";
        note(node, identity, format!("{error}; {advice}, {}", remedy(node, identity)));
    }
}

fn remedy(node: &Node, identity: LogIdentity) -> String {
    let topic = node.metadata.state().borrow().topic(identity.topic_id).map(|topic| topic.name.to_string());
    let topic = topic.unwrap_or_default();
    format!("see what is intact with tidelog cluster recover {topic}/{} --dry-run", identity.partition)
}

pub(super) fn note(node: &Node, identity: LogIdentity, cause: String) {
    node.unopened.causes.lock().insert(identity, cause);
}

/// Returns the causes of the replicas that are still closed.
pub(super) fn causes(node: &Node) -> BTreeMap<LogIdentity, String> {
    let unopened = &node.unopened;
    let mut causes = unopened.causes.lock();
    causes.retain(|identity, _| node.offline.lock().contains(identity));
    causes.clone()
}
