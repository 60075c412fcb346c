//! The calls of participants to the coordinator of a transaction, on this broker or another.

use std::collections::BTreeSet;
use std::sync::Weak;

use futures_util::future::BoxFuture;
use tidelog_log::LogIdentity;
use tidelog_proto::api::{self, peer, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::TransactionalId;
use tidelog_proto::ids::{BrokerId, PartitionId};
use tidelog_raft::transactions::{Progress, TransactionError, TransactionNumber};

use super::{coordinator, topic_name};
use crate::consumer_groups::offsets::id_bytes;
use crate::participation::{Joining, Transaction, transactional_id};
use crate::remote::{Coordinators, OtherBrokers};
use crate::replicas::Node;

/// Finds coordinators through a node, which it must not keep from stopping.
#[derive(Debug)]
pub(super) struct OfCluster(pub(super) Weak<Node>);

impl Coordinators for OfCluster {
    fn join<'a>(
        &'a self,
        transaction: &'a Transaction,
        participant: LogIdentity,
        joining: Joining,
    ) -> BoxFuture<'a, Result<TransactionNumber, v1::Error>> {
        Box::pin(async move {
            let node = self.0.upgrade().ok_or_else(|| unavailable("the broker is shutting down"))?;
            let Some((others, to)) = elsewhere(&node, &transaction.id)? else {
                return join_here(&node, transaction, participant, joining).await;
            };
            let v1::TransactionRef { transactional_id, producer_id, producer_epoch } = transaction.to_field();
            let (participant, verify_only) = (Some(participant_field(participant)), joining == Joining::Verify);
            let request = peer::JoinTransactionRequest {
                transactional_id,
                producer_id,
                producer_epoch,
                participant,
                verify_only,
            };
            Ok(TransactionNumber(others.join_transaction(node.peers(), to, request).await?.number))
        })
    }
}

/// Asks the coordinator of an id what has become of a transaction.
pub(super) async fn progress(
    node: &Node,
    id: &TransactionalId,
    number: TransactionNumber,
) -> Result<Progress, v1::Error> {
    let request = peer::CheckTransactionRequest { transactional_id: id.to_string(), number: number.0 };
    let answer = match elsewhere(node, id)? {
        Some((others, to)) => others.check_transaction(node.peers(), to, request).await?,
        None => check_transaction(node, request).await?,
    };
    Ok(match answer {
        peer::CheckTransactionResponse { active: true, .. } => Progress::Active,
        peer::CheckTransactionResponse { finished: true, .. } => Progress::Finished,
        _ => Progress::Unknown,
    })
}

/// Serves the call of a participant on another broker.
pub async fn join_transaction(
    node: &Node,
    request: peer::JoinTransactionRequest,
) -> Result<peer::JoinTransactionResponse, v1::Error> {
    let id = transactional_id(&request.transactional_id)?;
    let transaction = Transaction::of(id, request.producer_id, request.producer_epoch)?;
    let joining = if request.verify_only { Joining::Verify } else { Joining::Add };
    let number = join_here(node, &transaction, participant(&request.participant.unwrap_or_default())?, joining).await?;
    Ok(peer::JoinTransactionResponse { number: number.0 })
}

/// Serves the call of a participant.
pub async fn check_transaction(
    node: &Node,
    request: peer::CheckTransactionRequest,
) -> Result<peer::CheckTransactionResponse, v1::Error> {
    let id = transactional_id(&request.transactional_id)?;
    let coordinator = coordinator(node, &id).await?;
    coordinator.confirm(node).await?;
    let progress = coordinator.stored(&id).map(|stored| stored.progress(TransactionNumber(request.number)));
    Ok(peer::CheckTransactionResponse {
        active: progress == Some(Progress::Active),
        finished: progress == Some(Progress::Finished),
    })
}

async fn join_here(
    node: &Node,
    transaction: &Transaction,
    participant: LogIdentity,
    joining: Joining,
) -> Result<TransactionNumber, v1::Error> {
    let coordinator = coordinator(node, &transaction.id).await?;
    if joining == Joining::Add {
        return coordinator.add(node, transaction, BTreeSet::from([participant])).await;
    }
    coordinator.confirm(node).await?;
    let stored = coordinator.stored(&transaction.id).ok_or_else(|| TransactionError::UnknownId.to_error())?;
    let verified = stored.verify(transaction.producer, participant);
    // A producer of version 1 adds a partition once, by its name, even if the topic is then created again.
    let is_predecessor =
        |added: &LogIdentity| added.partition == participant.partition && topic_name(node, *added).is_none();
    if verified == Err(TransactionError::NotOpen)
        && stored.open().is_some_and(|open| open.participants.iter().any(is_predecessor))
        && coordinator.add(node, transaction, BTreeSet::from([participant])).await? == stored.number
    {
        return Ok(stored.number);
    }
    verified.map_err(TransactionError::to_error)
}

/// Returns the broker that coordinates an id; `None` for this one.
fn elsewhere<'a>(node: &'a Node, id: &TransactionalId) -> Result<Option<(&'a dyn OtherBrokers, BrokerId)>, v1::Error> {
    let leader = node.coordinator_log(&id.as_group()).and_then(|partition| node.leadership(partition)?.leader);
    match leader.ok_or_else(|| unavailable("its partition of __coordinator has no leader"))? {
        leader if leader == node.config.node_id => Ok(None),
        leader => Ok(Some((node.plane.other_brokers().map_err(unavailable)?, leader))),
    }
}

fn unavailable(reason: &str) -> v1::Error {
    v1::Error::new(ErrorCode::CoordinatorNotAvailable, reason)
}

pub(super) fn participant(field: &peer::Participant) -> Result<LogIdentity, v1::Error> {
    let topic_id = api::topic_id("topic_id", &field.topic_id).map_err(|error| error.into_error("participant"))?;
    Ok(LogIdentity { topic_id, partition: PartitionId::new(field.partition) })
}

pub(super) fn participant_field(partition: LogIdentity) -> peer::Participant {
    peer::Participant { topic_id: id_bytes(partition.topic_id), partition: partition.partition.get() }
}
