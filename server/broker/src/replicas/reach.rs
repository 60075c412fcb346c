//! Notices when this broker cannot reach the leaders to which it relays, so that its clients can move to another one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_log::LogIdentity;
use tidelog_proto::ids::BrokerId;
use tokio::sync::watch;
use tokio::time::sleep;

use super::Node;

const INTERVAL: Duration = Duration::from_secs(1);

/// A broker is lost once it was down at this many checks in a row. A failover has ended by then.
const CHECKS: u32 = 5;

/// The brokers that this one has lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnreachableBrokers {
    lost: Vec<BrokerId>,
    /// Whether the remaining voters of the metadata are no majority.
    pub is_cut_off: bool,
}

impl Node {
    /// Returns what this broker reaches, and its changes.
    pub fn reach(&self) -> &watch::Sender<UnreachableBrokers> {
        &self.reach
    }

    /// Checks whether lost brokers keep this one from writing to a partition, so that another one may do better. An
    /// idle leader that is cut off does not notice its successor, so it must reach a majority of the voters.
    pub fn is_out_of_reach(&self, partition: LogIdentity) -> bool {
        let UnreachableBrokers { lost, is_cut_off } = self.reach().borrow().clone();
        if lost.is_empty() {
            return false;
        }
        let brokers = brokers_of(self, partition);
        let is_missing = |broker| lost.contains(&broker) && !self.is_up(broker);
        // No broker does better for a single replica that is down, and it may just be restarting.
        if !brokers.iter().copied().any(is_missing) || brokers.len() == 1 && !is_cut_off {
            return false;
        }
        match self.leadership(partition).and_then(|it| it.leader) {
            Some(leader) if leader == self.config.node_id => !self.keeps_majority(partition, is_missing),
            Some(leader) => lost.contains(&leader),
            None => true,
        }
    }

    /// Checks whether a partition on this broker has a majority of its voters without the missing brokers. Replicas
    /// that are still being built do not count.
    pub fn keeps_majority(&self, partition: LogIdentity, is_missing: impl Fn(BrokerId) -> bool) -> bool {
        let Some(open) = self.partitions().get(&partition).cloned() else { return false };
        let voters = open.group.voters();
        2 * voters.iter().filter(|voter| is_missing(voter.broker())).count() < voters.len()
    }
}

/// Keeps [`Node::reach`] up to date, and passes each change of `is_cut_off` to `report`. Never returns.
pub async fn run(node: Arc<Node>, report: Box<dyn Fn(bool) + Send>) {
    let mut checks_down = BTreeMap::<BrokerId, u32>::new();
    loop {
        sleep(INTERVAL).await;
        let state = node.metadata.state().borrow().clone();
        let down = state.brokers().map(|(id, _)| id).filter(|id| node.peers().is_down(*id));
        checks_down = down.map(|id| (id, checks_down.get(&id).map_or(1, |count| count.saturating_add(1)))).collect();
        let lost: Vec<_> = checks_down.iter().filter(|(_, count)| **count >= CHECKS).map(|(id, _)| *id).collect();
        let voters = node.metadata.voters();
        let is_cut_off = !lost.is_empty() && 2 * lost.iter().filter(|id| voters.contains(id)).count() >= voters.len();
        let reach = UnreachableBrokers { lost, is_cut_off };
        if *node.reach().borrow() != reach && node.reach().send_replace(reach).is_cut_off != is_cut_off {
            if is_cut_off {
                tracing::warn!("broker not ready: no majority of the cluster reachable");
            } else {
                tracing::info!("broker ready again: majority of the cluster reachable");
            }
            report(is_cut_off);
        }
    }
}

/// Lists the brokers that have a replica of a partition.
pub(crate) fn brokers_of(node: &Node, identity: LogIdentity) -> Vec<BrokerId> {
    let topic = node.metadata.state().borrow().topic(identity.topic_id).cloned();
    let partition = topic.as_ref().and_then(|topic| topic.partitions.get(identity.partition.get() as usize));
    partition.iter().flat_map(|it| it.replicas.iter().map(|replica| replica.broker())).collect()
}
