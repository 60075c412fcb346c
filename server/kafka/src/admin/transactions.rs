//! `DescribeTransactions`, `ListTransactions` and `DescribeProducers`.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_broker::access::permission::ReadTopic;
use tidelog_broker::fetch::locate;
use tidelog_broker::transactions::calls;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;

use crate::call::{Call, partition_id, selector, signed};
use crate::codec::{describe_producers, describe_transactions, list_transactions};
use crate::failure::Failure;

/// Kafka's names of the states. No transaction is ever in the last two.
const STATES: [(v1::TransactionState, &str); 8] = [
    (v1::TransactionState::Empty, "Empty"),
    (v1::TransactionState::Open, "Ongoing"),
    (v1::TransactionState::Committing, "PrepareCommit"),
    (v1::TransactionState::Aborting, "PrepareAbort"),
    (v1::TransactionState::Committed, "CompleteCommit"),
    (v1::TransactionState::Aborted, "CompleteAbort"),
    (v1::TransactionState::Unspecified, "Dead"),
    (v1::TransactionState::Unspecified, "PrepareEpochFence"),
];

/// Each id is answered once, so that a small request cannot cause a huge response.
pub(super) async fn describe(call: &Call, request: describe_transactions::Request) -> describe_transactions::Response {
    let mut response = describe_transactions::Response::default();
    for transactional_id in BTreeSet::from_iter(request.transactional_ids) {
        response.transaction_states.extend(described(call, Some(transactional_id.clone())).await.unwrap_or_else(
            |Failure { code: error_code, .. }| {
                vec![describe_transactions::TransactionState { error_code, transactional_id, ..Default::default() }]
            },
        ));
    }
    response
}

pub(super) async fn list(call: &Call, request: list_transactions::Request) -> list_transactions::Response {
    let all = match described(call, None).await {
        Ok(all) => all,
        Err(failure) => return list_transactions::Response { error_code: failure.code, ..Default::default() },
    };
    let (states, producers) =
        (BTreeSet::from_iter(request.state_filters), BTreeSet::from_iter(request.producer_id_filters));
    let long_open = 0..call.node.clock().now_ms().saturating_sub(request.duration_filter);
    let selected = all.into_iter().filter(|it| {
        (states.is_empty() || states.contains(&it.transaction_state))
            && (producers.is_empty() || producers.contains(&it.producer_id))
            && (request.duration_filter < 0 || long_open.contains(&it.transaction_start_time_ms))
    });
    let listed = selected.map(|it| list_transactions::TransactionState {
        transactional_id: it.transactional_id,
        producer_id: it.producer_id,
        transaction_state: it.transaction_state,
    });
    let unknown = states.iter().filter(|state| STATES.iter().all(|(_, name)| name != state));
    list_transactions::Response {
        transaction_states: listed.collect(),
        unknown_state_filters: unknown.cloned().collect(),
        ..Default::default()
    }
}

/// Describes one id, or all that this broker coordinates.
async fn described(
    call: &Call,
    transactional_id: Option<String>,
) -> Result<Vec<describe_transactions::TransactionState>, Failure> {
    let request = v1::ListTransactionsRequest { transactional_id };
    let found = calls::list_transactions(&call.node, call.access.clone(), request).await?;
    let converted = found.transactions.into_iter().map(|it| {
        let state = STATES.iter().find(|(state, _)| *state == it.state()).map_or("", |(_, name)| name);
        let producer = it.transaction.unwrap_or_default();
        let topics = it.partitions.into_iter().map(|v1::TransactionPartitions { topic, partitions }| {
            describe_transactions::TopicData { topic, partitions: partitions.into_iter().map(signed).collect() }
        });
        describe_transactions::TransactionState {
            error_code: 0,
            transactional_id: producer.transactional_id,
            transaction_state: state.to_owned(),
            transaction_timeout_ms: signed(it.timeout_ms),
            transaction_start_time_ms: it.began_ms.unwrap_or(-1),
            producer_id: signed(producer.producer_id),
            producer_epoch: signed(producer.producer_epoch),
            topics: topics.collect(),
        }
    });
    Ok(converted.collect())
}

/// Each partition is answered once.
pub(super) async fn describe_producers(
    call: &Call,
    request: describe_producers::Request,
) -> describe_producers::Response {
    let mut asked: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    request.topics.into_iter().for_each(|topic| asked.entry(topic.name).or_default().extend(topic.partition_indexes));
    let topics = asked.into_iter().map(|(name, numbers)| {
        let partitions = numbers.into_iter().map(|partition_index| {
            let (active_producers, Failure { code: error_code, message: error_message }) =
                match producers(call, &name, partition_index) {
                    Ok(producers) => (producers, Failure::default()),
                    Err(failure) => (Vec::new(), failure),
                };
            describe_producers::PartitionResponse { partition_index, error_code, error_message, active_producers }
        });
        describe_producers::TopicResponse { partitions: partitions.collect(), name }
    });
    describe_producers::Response { topics: topics.collect(), throttle_time_ms: 0 }
}

/// Lists the producers that this broker's replica knows. As in Kafka, a follower answers too.
fn producers(call: &Call, topic: &str, number: i32) -> Result<Vec<describe_producers::ProducerState>, Failure> {
    let (hosted, _) =
        locate::find::<ReadTopic>(&call.node.plane, &call.access, &selector(topic)?, partition_id(number))?;
    let replica = call.node.partitions().get(&hosted.log().identity()).cloned();
    let replica = replica.ok_or_else(|| Failure::new(ErrorCode::NotLeader, "the replica is closed"))?;
    let described = replica.group.producers().into_iter().map(|(id, producer)| {
        let last = producer.batches.back().map(|batch| batch.base_sequence.advanced_by(batch.offset_count - 1));
        let first_offset = replica.group.look_at_ledger(|ledger| ledger.open(id)?.first_offset);
        describe_producers::ProducerState {
            producer_id: signed(id.get()),
            producer_epoch: producer.epoch.get().into(),
            last_sequence: last.map_or(-1, |sequence| signed(sequence.get())),
            last_timestamp: producer.last_append_time_ms,
            coordinator_epoch: -1,
            current_txn_start_offset: first_offset.map_or(-1, |offset| signed(offset.get())),
        }
    });
    Ok(described.collect())
}
