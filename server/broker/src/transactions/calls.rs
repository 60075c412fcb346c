//! The calls of transactional producers, and of their operators.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_log::LogIdentity;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::group::{MemberId, TransactionalId};
use tidelog_proto::ids::{Offset, PartitionId, ProducerId, RaftIndex};
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::coordinator::{Committer, GroupEpoch, StagedBy};
use tidelog_raft::transactions::{
    End, EndCause, Outcome, ProducerIdAndEpoch, Progress, TransactionStep, TransactionalProducer,
};

use super::TransactionService;
use super::{Transactions, coordinator, led, monitor, outcome, participants, stage_offsets, topic_name};
use crate::access::Access;
use crate::access::permission::{AlterCluster, DescribeTopic, DescribeTransaction, EndTransaction, ReadGroup};
use crate::consumer_groups::offsets::{committed, group_id, refused_name};
use crate::fetch::locate::{find, in_time, latest};
use crate::participation::{Joining, Transaction, transactional_id, writable_id};
use crate::replicas::Node;
use crate::replicas::open_partition::OpenPartition;
use crate::reply_error::{CallError, invalid_request, refused_field};

/// The timeout of transactions if the producer names none, unless the broker's limit is lower.
const TIMEOUT_MS: u128 = 60_000;

/// The number of open transactions in one response.
const OPEN_MAX: usize = 10_000;

pub async fn init_transactions(
    node: &Node,
    access: Access,
    request: v1::InitTransactionsRequest,
) -> Result<v1::InitTransactionsResponse, CallError> {
    let id = writable_id(&request.transactional_id, &access)?;
    let default_ms = u32::try_from(TIMEOUT_MS.min(node.config.transaction_timeout_max.as_millis())).unwrap_or(u32::MAX);
    let timeout_ms = request.timeout_ms.unwrap_or(default_ms);
    let producer = coordinator(node, &id).await?.init(node, &id, timeout_ms, request.nonce, None).await?;
    Ok(v1::InitTransactionsResponse { transaction: Some(Transaction { id, producer }.to_field()) })
}

pub async fn send_offsets(
    node: &Node,
    access: Access,
    request: v1::SendOffsetsRequest,
) -> Result<v1::SendOffsetsResponse, CallError> {
    node.joined().await;
    let transaction = Transaction::authorized(request.transaction.as_ref(), &access)?;
    let permit = access.permit::<ReadGroup>(group_id(&request.group_id)?)?;
    let groups = node.groups_of(&permit)?;
    node.check_usable(&groups, permit.target())?;
    let metadata = node.metadata.state().borrow().clone();
    let offsets = committed(&request.offsets, &metadata, &access, node.clock().now_ms())?;
    if offsets.is_empty() {
        return Err(invalid_request("the request has no offsets", Some("offsets".to_owned())));
    }
    let by = match request.member_id.as_deref().map(MemberId::new).transpose() {
        Ok(Some(member_id)) => {
            StagedBy::Member(Committer { member_id, epoch: GroupEpoch::new(RaftIndex::new(request.epoch)) })
        }
        Ok(None) => StagedBy::Outsider,
        Err(error) => return Err(refused_name(ErrorCode::InvalidRequest, "member_id", error).into()),
    };
    stage_offsets(node, &groups, permit.target(), &transaction, Joining::Add, by, offsets).await?;
    Ok(v1::SendOffsetsResponse {})
}

pub async fn end_transaction(
    node: &Node,
    access: Access,
    request: v1::EndTransactionRequest,
) -> Result<v1::EndTransactionResponse, CallError> {
    let transaction = Transaction::authorized(request.transaction.as_ref(), &access)?;
    let coordinator = coordinator(node, &transaction.id).await?;
    let producer = coordinator.end(node, &transaction, Outcome::of(request.commit), None).await?;
    Ok(v1::EndTransactionResponse { next: Some(Transaction { producer, ..transaction }.to_field()) })
}

pub async fn list_transactions(
    node: &Node,
    access: Access,
    request: v1::ListTransactionsRequest,
) -> Result<v1::ListTransactionsResponse, CallError> {
    if let Some(id) = request.transactional_id {
        let id = access.transaction::<DescribeTransaction>(transactional_id(&id)?)?;
        let (_, stored) = existing(node, &id).await?;
        let mut by_topic: BTreeMap<String, Vec<u32>> = BTreeMap::new();
        for partition in stored.active.iter().flat_map(|active| &active.participants) {
            if let Some(topic) = topic_name(node, *partition).filter(|topic| access.sees_topic(topic)) {
                by_topic.entry(topic).or_default().push(partition.partition.get());
            }
        }
        let partitions =
            by_topic.into_iter().map(|(topic, partitions)| v1::TransactionPartitions { topic, partitions });
        let described = v1::TransactionDescription { partitions: partitions.collect(), ..describe(node, &id, &stored) };
        return Ok(v1::ListTransactionsResponse { transactions: vec![described] });
    }
    node.joined().await;
    access.authenticated()?;
    let (mut all, mut active) = (Vec::new(), 0);
    for coordinator in led(node) {
        if coordinator.confirm(node).await.is_ok() {
            active += 1;
            coordinator
                .replicated
                .look(|state| all.extend(state.transactions().all().map(|(id, it)| (id.clone(), Arc::clone(it)))));
        }
    }
    if !node.knows_all_coordinators(active) {
        let message = "a coordinator has no leader now, so its transactional ids would be missing from the list";
        return Err(v1::Error::new(ErrorCode::CoordinatorLoadInProgress, message).into());
    }
    all.retain(|(id, _)| access.sees_transaction(id));
    all.sort_by(|one, other| one.0.cmp(&other.0));
    Ok(v1::ListTransactionsResponse {
        transactions: all.iter().map(|(id, stored)| describe(node, id, stored)).collect(),
    })
}

pub async fn abort_transaction(
    node: &Node,
    access: Access,
    request: v1::AbortTransactionRequest,
) -> Result<v1::AbortTransactionResponse, CallError> {
    let id = access.about(&request).transaction::<EndTransaction>(transactional_id(&request.transactional_id)?)?;
    let (coordinator, stored) = existing(node, &id).await?;
    let abort = TransactionStep::Abort { number: stored.number, cause: EndCause::Operator };
    match coordinator.decide(node, &id, abort).await {
        Err(error) if error.known_code() != Some(ErrorCode::InvalidTxnState) => Err(error.into()),
        decided => Ok(v1::AbortTransactionResponse { aborted: decided.is_ok() }),
    }
}

pub async fn delete_transactional_id(
    node: &Node,
    access: Access,
    request: v1::DeleteTransactionalIdRequest,
) -> Result<v1::DeleteTransactionalIdResponse, CallError> {
    let id = access.about(&request).transaction::<EndTransaction>(transactional_id(&request.transactional_id)?)?;
    let (coordinator, _) = existing(node, &id).await?;
    coordinator.change(node, &id, TransactionStep::Remove { idle_since_ms: None }).await?;
    Ok(v1::DeleteTransactionalIdResponse {})
}

pub async fn list_open_transactions(
    node: &Node,
    service: &TransactionService,
    access: Access,
    request: v1::ListOpenTransactionsRequest,
) -> Result<v1::ListOpenTransactionsResponse, CallError> {
    node.joined().await;
    access.authenticated()?;
    let partitions = match &request.topic {
        Some(topic) => vec![led_partition(node, &access, Some(topic), request.partition).await?],
        None => node.partitions().values().filter(|it| it.group.leadership().borrow().is_serving).cloned().collect(),
    };
    let mut all = Vec::new();
    for partition in partitions {
        let identity = partition.group.identity();
        partition
            .group
            .look_at_ledger(|ledger| all.extend(ledger.all_open().map(|(id, open)| (identity, *id, open.clone()))));
    }
    all.sort_by_key(|(.., open)| open.began_ms);
    let listed = all.into_iter().filter_map(|(partition, producer_id, open)| {
        let topic = topic_name(node, partition).filter(|topic| access.sees_topic(topic))?;
        let producer = ProducerIdAndEpoch { id: producer_id, epoch: open.epoch };
        let is_named = access.sees_transaction(&open.transactional_id);
        let mut transaction = Transaction { id: open.transactional_id, producer }.to_field();
        if !is_named {
            transaction.transactional_id.clear();
        }
        Some(v1::OpenTransaction {
            topic,
            partition: partition.partition.get(),
            transaction: Some(transaction),
            first_offset: open.first_offset.map(Offset::get),
            began_ms: open.began_ms,
            orphaned: monitor::is_orphan(service, (partition, producer_id, open.number)),
        })
    });
    Ok(v1::ListOpenTransactionsResponse { transactions: listed.take(OPEN_MAX).collect() })
}

pub async fn end_orphaned_transaction(
    node: &Node,
    service: &TransactionService,
    access: Access,
    request: v1::EndOrphanedTransactionRequest,
) -> Result<v1::EndOrphanedTransactionResponse, CallError> {
    node.joined().await;
    let access = access.about(&request);
    access.permit::<AlterCluster>(())?;
    let partition = led_partition(node, &access, request.topic.as_ref(), request.partition).await?;
    let producer_id = ProducerId::new(request.producer_id);
    let Some(open) = partition.group.look_at_ledger(|ledger| ledger.open(producer_id).cloned()) else {
        let message = format!("producer {producer_id} has no open transaction in the partition");
        return Err(v1::Error::new(ErrorCode::ResourceNotFound, message).into());
    };
    let (id, number) = (&open.transactional_id, open.number);
    if participants::progress(node, id, number).await? != Progress::Unknown {
        let message =
            format!("the coordinator of {id} knows the transaction; to abort it, use: tidelog transaction abort");
        return Err(v1::Error::new(ErrorCode::InvalidTxnState, message).into());
    }
    let end = End { producer_id, number, outcome: Outcome::of(request.commit) };
    if !outcome::apply(node, service, id, end, partition.group.identity()).await {
        let message = "the partition has lost its leader; whether the transaction has ended is unknown";
        return Err(v1::Error::new(ErrorCode::RequestTimedOut, message).into());
    }
    Ok(v1::EndOrphanedTransactionResponse {})
}

/// Returns the coordinator and the current state of an id.
async fn existing(
    node: &Node,
    id: &TransactionalId,
) -> Result<(Arc<Transactions>, Arc<TransactionalProducer>), v1::Error> {
    let coordinator = coordinator(node, id).await?;
    coordinator.confirm(node).await?;
    let missing = || {
        v1::Error::extended(ExtendedErrorCode::TransactionalIdNotFound, format!("no transactional id is named {id}"))
    };
    let stored = coordinator.stored(id).ok_or_else(missing)?;
    Ok((coordinator, stored))
}

/// Returns a partition after a quorum has confirmed that this broker leads it.
async fn led_partition(
    node: &Node,
    access: &Access,
    topic: Option<&v1::TopicRef>,
    partition: u32,
) -> Result<Arc<OpenPartition>, CallError> {
    let topic = TopicSelector::from_field(topic).map_err(|error| refused_field(error, ""))?;
    let found = find::<DescribeTopic>(&node.plane, access, &topic, PartitionId::new(partition));
    let (hosted, _) = found.map_err(CallError::Refused)?;
    in_time(&node.plane, latest(&node.plane, &hosted)).await.map_err(CallError::Refused)?;
    let identity: LogIdentity = hosted.log().identity();
    let closed = || v1::Error::new(ErrorCode::LeaderNotAvailable, "the replica is closed");
    Ok(node.partitions().get(&identity).cloned().ok_or_else(closed)?)
}

fn describe(node: &Node, id: &TransactionalId, stored: &TransactionalProducer) -> v1::TransactionDescription {
    let ended = stored.last.filter(|_| stored.open().is_none());
    let state = match (stored.active.as_ref().map(|active| active.outcome), ended.map(|last| last.outcome)) {
        (Some(None), _) => v1::TransactionState::Open,
        (Some(Some(Outcome::Commit)), _) => v1::TransactionState::Committing,
        (Some(Some(Outcome::Abort)), _) => v1::TransactionState::Aborting,
        (None, Some(Outcome::Commit)) => v1::TransactionState::Committed,
        (None, Some(Outcome::Abort)) => v1::TransactionState::Aborted,
        (None, None) => v1::TransactionState::Empty,
    };
    let is_aborted = matches!(state, v1::TransactionState::Aborting | v1::TransactionState::Aborted);
    let partition_count = stored.active.as_ref().map_or(0, |active| active.participants.len());
    v1::TransactionDescription {
        transaction: Some(Transaction { id: id.clone(), producer: stored.producer }.to_field()),
        coordinator_id: node.config.node_id.get(),
        state: state.into(),
        timeout_ms: stored.timeout_ms,
        began_ms: stored.active.as_ref().map(|active| active.began_ms),
        updated_ms: stored.updated_ms,
        partitions: Vec::new(),
        partition_count: u32::try_from(partition_count).unwrap_or(u32::MAX),
        abort_reason: ended.filter(|_| is_aborted).map_or_default(|last| last.cause.as_str().to_owned()),
    }
}
