//! Delivers the outcome of a transaction to its participants, and applies it there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tidelog_log::LogIdentity;
use tidelog_proto::api::{peer, v1};
use tidelog_proto::group::TransactionalId;
use tidelog_proto::ids::{BrokerId, ProducerId};
use tidelog_raft::coordinator::{CoordinatorCommand, GroupChange};
use tidelog_raft::transactions::{
    ActiveTransaction, End, Outcome, TransactionCommand, TransactionNumber, TransactionStep,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::participants::{participant, participant_field};
use super::{TransactionService, Transactions};
use crate::participation::transactional_id;
use crate::queues;
use crate::replicas::Node;

/// The first and the longest delay before an outcome is sent again.
const RETRY: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// How often a delivery that waits for a leader checks whether another one has taken over.
const LEADER_CHECK: Duration = Duration::from_millis(200);

/// How long a delivery waits for a leader that stays.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// The delivery of one outcome. The decision is committed, so a deposed coordinator sends nothing that its successor
/// would not send.
pub(super) struct Delivery {
    pub(super) coordinator: Arc<Transactions>,
    pub(super) id: TransactionalId,
    pub(super) end: End,
    pub(super) active: ActiveTransaction,
    /// Dropped when all participants have applied the outcome, or when this broker no longer coordinates the id.
    pub(super) applied: watch::Sender<()>,
}

impl Delivery {
    pub(super) async fn run(self, node: &Node, service: &TransactionService) {
        let is_applied = self.send_to_all(node, service).await;
        let Self { coordinator, id, end: End { number, .. }, applied, .. } = self;
        if is_applied {
            // The step is queued before the producer gets its answer, so the next transaction need not wait for it. If
            // it fails, the delivery is repeated.
            let finished = coordinator.change(node, &id, TransactionStep::Finish { number });
            drop(join(finished, async { drop(applied) }).await);
        }
        coordinator.delivering.lock().remove(&(id, number));
    }

    /// Returns `false` if this broker stops coordinating the id before all participants have answered.
    async fn send_to_all(&self, node: &Node, service: &TransactionService) -> bool {
        let (mut remaining, mut delay) = (Vec::from_iter(self.active.participants.iter().copied()), RETRY.0);
        let leadership = self.coordinator.replicated.leadership();
        while leadership.has_changed().is_ok() && leadership.borrow().is_serving {
            let metadata = node.metadata.state().borrow().clone();
            if metadata.metadata_version() >= self.active.metadata_version {
                remaining.retain(|partition| metadata.topic(partition.topic_id).is_some());
            }
            let mut by_leader: BTreeMap<Option<BrokerId>, Vec<LogIdentity>> = BTreeMap::new();
            remaining
                .drain(..)
                .for_each(|partition| by_leader.entry(leader(node, partition)).or_default().push(partition));
            let sent = by_leader.iter().map(|(leader, partitions)| self.send(node, service, *leader, partitions));
            for (partitions, applied) in by_leader.values().zip(join_all(sent).await) {
                let missing = partitions.iter().enumerate().filter(|(place, _)| applied.get(*place) != Some(&true));
                remaining.extend(missing.map(|(_, partition)| *partition));
            }
            if remaining.is_empty() {
                return true;
            }
            sleep(delay).await;
            delay = RETRY.1.min(2 * delay);
        }
        false
    }

    /// Returns for each partition whether it has applied the outcome. The list is empty if `to` has not answered.
    async fn send(
        &self,
        node: &Node,
        service: &TransactionService,
        to: Option<BrokerId>,
        partitions: &[LogIdentity],
    ) -> Vec<bool> {
        let Some(to) = to else { return Vec::new() };
        let answered = async {
            if to == node.config.node_id {
                return Some(apply_to_all(node, service, &self.id, self.end, partitions).await);
            }
            let request = peer::ApplyOutcomeRequest {
                transactional_id: self.id.to_string(),
                producer_id: self.end.producer_id.get(),
                number: self.end.number.0,
                commit: self.end.outcome == Outcome::Commit,
                participants: partitions.iter().copied().map(participant_field).collect(),
            };
            Some(node.plane.other_brokers().ok()?.apply_outcome(node.peers(), to, request).await.ok()?.applied)
        };
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let abandoned = async {
            while Instant::now() < deadline {
                sleep(LEADER_CHECK).await;
                if partitions.iter().any(|partition| leader(node, *partition) != Some(to)) {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            applied = answered => applied.unwrap_or_default(),
            () = abandoned => Vec::new(),
        }
    }
}

fn leader(node: &Node, partition: LogIdentity) -> Option<BrokerId> {
    node.leadership(partition)?.leader
}

/// Serves the call of a coordinator on another broker.
pub async fn apply_outcome(
    node: &Node,
    service: &TransactionService,
    request: peer::ApplyOutcomeRequest,
) -> Result<peer::ApplyOutcomeResponse, v1::Error> {
    let id = transactional_id(&request.transactional_id)?;
    let partitions: Vec<_> = request.participants.iter().map(participant).collect::<Result<_, _>>()?;
    let (producer_id, number) = (ProducerId::new(request.producer_id), TransactionNumber(request.number));
    let end = End { producer_id, number, outcome: Outcome::of(request.commit) };
    Ok(peer::ApplyOutcomeResponse { applied: apply_to_all(node, service, &id, end, &partitions).await })
}

async fn apply_to_all(
    node: &Node,
    service: &TransactionService,
    id: &TransactionalId,
    end: End,
    partitions: &[LogIdentity],
) -> Vec<bool> {
    join_all(partitions.iter().map(|partition| apply(node, service, id, end, *partition))).await
}

/// Ends a transaction in a partition that this broker leads, and then in its queues. Returns whether that is committed.
pub(super) async fn apply(
    node: &Node,
    service: &TransactionService,
    id: &TransactionalId,
    end: End,
    partition: LogIdentity,
) -> bool {
    let Some(open) = node.partitions().get(&partition).cloned() else { return false };
    let has_ended = open.group.look_at_ledger(|ledger| {
        ledger.has_ended(end.producer_id, end.number)
            && ledger.open(end.producer_id).is_none_or(|it| it.number != end.number)
    });
    if let Some(coordinator) = open.group.coordinator() {
        let command = TransactionCommand {
            time_ms: node.clock().now_ms(),
            spare_producer_id: None,
            step: TransactionStep::Apply(end),
        };
        let command = CoordinatorCommand { group_id: id.as_group(), change: GroupChange::Transaction(command) };
        return has_ended || coordinator.change(&command).await.is_ok();
    }
    (has_ended || open.group.end_transaction(end).await.is_ok())
        && queues::end_transaction(node, &service.queues, partition, end.producer_id).await
}
