//! `InitProducerId`, `AddPartitionsToTxn`, `AddOffsetsToTxn`, `TxnOffsetCommit` and `EndTxn`.
//!
//! In version 2 of Kafka's transactions (KIP-890), the epoch names a transaction, and its first write adds a partition.
//! In version 1, the producer adds partitions itself, and keeps its epoch. The version of each request decides.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_broker::access::permission::{ReadGroup, WriteTopic};
use tidelog_broker::consumer_groups::classic::Refusal;
use tidelog_broker::consumer_groups::offsets::group_id;
use tidelog_broker::metadata_calls;
use tidelog_broker::participation::{Joining, Transaction, writable_id};
use tidelog_broker::transactions::{coordinator, stage_offsets};
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::ids::{ProducerEpoch, ProducerId};
use tidelog_raft::coordinator::{CommittedOffset, StagedBy};
use tidelog_raft::transactions::{Outcome, ProducerIdAndEpoch, TransactionError};
use tokio::time::sleep;

use super::call::{Call, signed};
use super::codec::{add_offsets_to_txn, add_partitions_to_txn, end_txn, init_producer_id, txn_offset_commit};
use super::failure::{Failure, OPERATION_NOT_ATTEMPTED, PRODUCER_FENCED, code};
use super::{groups, offsets};

/// The first version of `EndTxn` and `TxnOffsetCommit` that belongs to version 2 of transactions.
const SECOND_FROM: i16 = 5;

/// How long after an abandoned request the end of its connection may arrive: one retransmission.
const CLOSE_FOLLOWS_WITHIN: Duration = Duration::from_millis(300);

pub(crate) async fn init_producer_id(call: &Call, request: init_producer_id::Request) -> init_producer_id::Response {
    match init(call, request).await {
        Ok((producer_id, producer_epoch)) => {
            init_producer_id::Response { producer_id, producer_epoch, ..Default::default() }
        }
        Err(failure) => {
            let error_code = sent(&failure, call.version >= 4);
            init_producer_id::Response { error_code, producer_epoch: -1, ..Default::default() }
        }
    }
}

async fn init(call: &Call, request: init_producer_id::Request) -> Result<(i64, i16), Failure> {
    let Some(id) = request.transactional_id else {
        return match metadata_calls::init_producer_id(&call.node).await.result {
            Some(v1::init_producer_id_response::Result::Producer(producer)) => Ok((signed(producer.producer_id), 0)),
            // All clients retry this error.
            _ => Err(Failure::new(ErrorCode::CoordinatorLoadInProgress, "")),
        };
    };
    let (id, resume) = (writable_id(&id, &call.access)?, identity(request.producer_id, request.producer_epoch));
    if resume.is_none() && (request.producer_id, request.producer_epoch) != (-1, -1) {
        return Err(Failure::new(ErrorCode::InvalidRequest, ""));
    }
    let timeout_ms = u32::try_from(request.transaction_timeout_ms).unwrap_or(0);
    let producer = coordinator(&call.node, &id).await?.init(&call.node, &id, timeout_ms, 0, resume).await?;
    Ok((signed(producer.id.get()), signed(producer.epoch.get())))
}

pub(crate) async fn add_partitions(
    call: &Call,
    request: add_partitions_to_txn::Request,
) -> add_partitions_to_txn::Response {
    let transaction = authorized(call, &request.transactional_id, request.producer_id, request.producer_epoch);
    let mut found = Vec::new();
    for topic in &request.topics {
        let find =
            |number| transaction.clone().and_then(|_| offsets::partition::<WriteTopic>(call, &topic.name, number));
        found.extend(topic.partitions.iter().map(|number| find(*number).map_err(|failure| failure.code)));
    }
    let mut participants = BTreeSet::new();
    participants.extend(found.iter().flatten());
    let error_code = match transaction {
        Ok(transaction) if !found.is_empty() && found.iter().all(Result::is_ok) => {
            sent(&Failure::of(add(call, transaction, participants).await), call.version >= 2)
        }
        _ => OPERATION_NOT_ATTEMPTED,
    };
    let mut codes = found.into_iter().map(|found| found.err().unwrap_or(error_code));
    let topics = request.topics.into_iter().map(|topic| {
        let results = topic.partitions.into_iter().zip(codes.by_ref()).map(|(partition_index, error_code)| {
            add_partitions_to_txn::AddPartitionsToTxnPartitionResult { partition_index, error_code }
        });
        add_partitions_to_txn::AddPartitionsToTxnTopicResult {
            name: topic.name,
            results_by_partition: results.collect(),
        }
    });
    add_partitions_to_txn::Response { results_by_topic: topics.collect(), throttle_time_ms: 0 }
}

pub(crate) async fn add_offsets(call: &Call, request: add_offsets_to_txn::Request) -> add_offsets_to_txn::Response {
    let added = async {
        let transaction = authorized(call, &request.transactional_id, request.producer_id, request.producer_epoch)?;
        let permit = call.access.permit::<ReadGroup>(group_id(&request.group_id)?)?;
        let participant = call.node.coordinator_log(permit.target()).ok_or(Refusal::NotCoordinator)?;
        add(call, transaction, BTreeSet::from([participant])).await
    };
    add_offsets_to_txn::Response { error_code: sent(&Failure::of(added.await), call.version >= 2), throttle_time_ms: 0 }
}

async fn add(call: &Call, transaction: Transaction, participants: BTreeSet<LogIdentity>) -> Result<(), Failure> {
    match coordinator(&call.node, &transaction.id).await?.add(&call.node, &transaction, participants).await {
        Ok(number) => {
            call.added.note(transaction.id, number);
            Ok(())
        }
        // In version 1, a producer cannot learn the epoch that follows a timeout.
        Err(error)
            if error.extended_code() == Some(ExtendedErrorCode::TransactionAbortable) && error.limit.is_none() =>
        {
            Err(TransactionError::Fenced.to_error().into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Stages the valid offsets, all of them or none. As in Kafka, an invalid one gets its own error.
pub(crate) async fn commit_offsets(call: &Call, request: txn_offset_commit::Request) -> txn_offset_commit::Response {
    let mut valid = BTreeMap::new();
    let mut topics = Vec::new();
    for topic in &request.topics {
        let partitions = topic.partitions.iter().map(|asked| {
            let offset = (asked.committed_offset, asked.committed_leader_epoch, asked.committed_metadata.clone());
            let checked =
                offsets::checked(call, (&topic.name, asked.partition_index), offset).and_then(|(partition, offset)| {
                    Ok(valid.insert(partition, offset.ok_or_else(|| Failure::new(ErrorCode::InvalidRequest, ""))?))
                });
            let error_code = Failure::of(checked).code;
            txn_offset_commit::TxnOffsetCommitResponsePartition { partition_index: asked.partition_index, error_code }
        });
        topics.push(txn_offset_commit::TxnOffsetCommitResponseTopic {
            partitions: partitions.collect(),
            name: topic.name.clone(),
        });
    }
    if let Err(failure) = stage(call, &request, valid).await {
        for answer in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            answer.error_code = failure.code;
        }
    }
    txn_offset_commit::Response { topics, throttle_time_ms: 0 }
}

async fn stage(
    call: &Call,
    request: &txn_offset_commit::Request,
    offsets: BTreeMap<LogIdentity, CommittedOffset>,
) -> Result<(), Failure> {
    let transaction = authorized(call, &request.transactional_id, request.producer_id, request.producer_epoch)?;
    let (groups, group_id) = groups::coordinator::<ReadGroup>(call, &request.group_id).await?;
    call.node.check_usable(&groups, &group_id)?;
    if offsets.is_empty() && !request.topics.is_empty() {
        return Ok(());
    }
    let claim = groups::claim(&request.member_id, request.group_instance_id.as_deref(), request.generation_id);
    // As in Kafka: before version 3, a producer could not name its consumer.
    let is_unnamed = claim.generation < 0 && request.member_id.is_empty();
    let by = if is_unnamed { StagedBy::Unchecked } else { groups.author(&group_id, &claim)?.by };
    let staged = groups.without_deleted(&group_id, &by, offsets);
    let joining = if call.version >= SECOND_FROM { Joining::Add } else { Joining::Verify };
    Ok(stage_offsets(&call.node, &groups, &group_id, &transaction, joining, by, staged).await?)
}

pub(crate) async fn end(call: &Call, request: end_txn::Request) -> end_txn::Response {
    match decide(call, &request).await {
        Ok(next) => end_txn::Response {
            producer_id: signed(next.id.get()),
            producer_epoch: signed(next.epoch.get()),
            ..Default::default()
        },
        Err(failure) => end_txn::Response { error_code: sent(&failure, call.version >= 2), ..Default::default() },
    }
}

/// Returns the identity for the next transaction.
async fn decide(call: &Call, request: &end_txn::Request) -> Result<ProducerIdAndEpoch, Failure> {
    let transaction = authorized(call, &request.transactional_id, request.producer_id, request.producer_epoch)?;
    let (id, coordinator) = (&transaction.id, coordinator(&call.node, &transaction.id).await?);
    let mut number = None;
    if call.version < SECOND_FROM {
        let stored = coordinator.stored(id).filter(|stored| stored.producer == transaction.producer);
        if let Some((stored, seen)) = stored.as_ref().zip(coordinator.seen(id))
            && !call.added.may_end(id, stored.number, seen.since)
        {
            // The request is delayed, or the client has a pool of connections, or the coordinator has changed. If the
            // client has given it up, the end of the connection follows, and cancels this call.
            sleep(CLOSE_FOLLOWS_WITHIN).await;
        }
        number = Some(stored.map_or_default(|stored| stored.number));
    }
    Ok(coordinator.end(&call.node, &transaction, Outcome::of(request.committed), number).await?)
}

/// Returns the transaction that a request names, if the caller may write with its id.
fn authorized(call: &Call, id: &str, producer_id: i64, epoch: i16) -> Result<Transaction, Failure> {
    let id = writable_id(id, &call.access)?;
    Ok(Transaction {
        id,
        producer: identity(producer_id, epoch).ok_or_else(|| TransactionError::UnknownId.to_error())?,
    })
}

fn identity(id: i64, epoch: i16) -> Option<ProducerIdAndEpoch> {
    Some(ProducerIdAndEpoch {
        id: ProducerId::new(id.try_into().ok()?),
        epoch: ProducerEpoch::new(epoch.try_into().ok()?),
    })
}

/// Returns the code of a failure. Old versions of an API do not know PRODUCER_FENCED.
fn sent(failure: &Failure, knows_fenced: bool) -> i16 {
    if failure.code == PRODUCER_FENCED && !knows_fenced { code(ErrorCode::InvalidProducerEpoch) } else { failure.code }
}
