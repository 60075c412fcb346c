//! Both versions of transactions, and committed reads.

use std::time::{Duration, Instant};

use bytes::Buf as _;
use tempfile::TempDir;
use tidelog_kafka::codec::*;
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, ProducerStamp, RecordBatch};
use tidelog_proto::ids::{ProducerEpoch, ProducerId, Sequence};
use tidelog_server::Broker;
use tokio::io::AsyncWriteExt as _;

use super::client::{Client, PATIENCE, batch, create, encoded, errors, fetch, framed, produce, start};
use super::configs::alter;
use super::group_heartbeats::delete_topic;
use super::groups::{commit, find, join};
use super::sequences;
use crate::brokers::start_cluster;

const NONE: [i16; 0] = [];

/// The producer id and epoch of the transactional id `x`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Producer(pub(super) i64, pub(super) i16);

/// Builds a request that names a producer.
macro_rules! of {
    ($producer:expr, $api:ident { $($fields:tt)* }) => {
        $api::Request { transactional_id: "x".to_owned(), producer_id: $producer.0, producer_epoch: $producer.1, $($fields)* }
    };
}

pub(super) fn init(transaction_timeout_ms: i32) -> init_producer_id::Request {
    init_producer_id::Request { transactional_id: Some("x".to_owned()), transaction_timeout_ms, ..Default::default() }
}

pub(super) fn producers() -> describe_producers::Request {
    let topic = describe_producers::TopicRequest { name: "t".to_owned(), partition_indexes: vec![0, 0] };
    describe_producers::Request { topics: vec![topic] }
}

impl Producer {
    pub(super) fn add(self, partitions: &[i32]) -> add_partitions_to_txn::Request {
        let topic =
            add_partitions_to_txn::AddPartitionsToTxnTopic { name: "t".to_owned(), partitions: partitions.into() };
        of!(self, add_partitions_to_txn { topics: vec![topic] })
    }

    pub(super) fn add_offsets(self) -> add_offsets_to_txn::Request {
        of!(self, add_offsets_to_txn { group_id: "g".to_owned() })
    }

    pub(super) fn offset(self, committed_offset: i64) -> txn_offset_commit::Request {
        let partitions =
            vec![txn_offset_commit::TxnOffsetCommitRequestPartition { committed_offset, ..Default::default() }];
        let topics = vec![txn_offset_commit::TxnOffsetCommitRequestTopic { name: "t".to_owned(), partitions }];
        of!(self, txn_offset_commit { group_id: "g".to_owned(), topics, ..Default::default() })
    }

    pub(super) fn end(self, committed: bool) -> end_txn::Request {
        of!(self, end_txn { committed })
    }

    fn send(self, sequence: u32) -> produce::Request {
        let (id, epoch) = (ProducerId::new(self.0.cast_unsigned()), ProducerEpoch::new(self.1.cast_unsigned()));
        let stamp = ProducerStamp { id, epoch, base_sequence: Some(Sequence::new(sequence)) };
        let mut builder = BatchBuilder::new(Compression::None).producer(stamp).transactional();
        builder.push(&NewRecord { key: Some(b"k"), value: Some(b""), ..NewRecord::default() }).unwrap();
        let transactional_id = Some("x".to_owned());
        produce::Request { transactional_id, ..produce("t", 0, builder.finish().unwrap().into_bytes()) }
    }

    /// Ends a transaction of version 2, and returns the next identity.
    async fn next(self, client: &mut Client, committed: bool) -> Self {
        let ended = client.call(self.end(committed)).await;
        assert_eq!(ended.error_code, 0);
        Self(ended.producer_id, ended.producer_epoch)
    }
}

async fn started(timeout_ms: i32) -> (Broker, TempDir, Client, Producer) {
    let (broker, dir) = start(&[("cleanup_interval_ms", "100")]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 1)).await;
    find(&mut client).await;
    let first = client.call(init(timeout_ms)).await;
    assert_eq!((first.error_code, first.producer_epoch), (0, 0));
    (broker, dir, client, Producer(first.producer_id, 0))
}

/// Reads as a committed consumer does. Returns the offsets of the records, and the final position.
async fn read(client: &mut Client, max_bytes: i32) -> (Vec<u64>, i64) {
    let (mut offsets, mut position) = (Vec::new(), 0);
    loop {
        let request = fetch::Request { isolation_level: 1, max_bytes, ..fetch("t", 0, position) };
        let mut found = client.call(request).await.responses.remove(0).partitions.remove(0);
        let mut bytes = found.records.0.remove(0);
        if bytes.is_empty() {
            assert_eq!(found.last_stable_offset, position);
            return (offsets, position);
        }
        while !bytes.is_empty() {
            let batch = RecordBatch::parse(bytes.split_to(12 + (&bytes[8..]).get_u32() as usize)).unwrap();
            let offset = batch.header().base_offset().get();
            offsets.extend((!batch.header().is_control()).then_some(offset));
            assert!(!batch.header().is_control() || batch.header().max_timestamp() > 0);
            position = offset.cast_signed() + 1;
        }
    }
}

async fn committed(client: &mut Client, require_stable: bool) -> (i16, i64) {
    let topics = Some(vec![offset_fetch::OffsetFetchRequestTopic { name: "t".to_owned(), partition_indexes: vec![0] }]);
    let request = offset_fetch::Request { group_id: "g".to_owned(), topics, require_stable, ..Default::default() };
    let found = client.call_in(7, request).await.topics.remove(0).partitions.remove(0);
    (found.error_code, found.committed_offset)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_committed_read_passes_aborted_records_and_skips_no_other_at_any_limit() {
    let (broker, _dir, mut client, mut producer) = started(60_000).await;
    for commits in [false, true, false] {
        for request in [producer.send(0), produce("t", 0, batch("plain", 1)), producer.send(1)] {
            assert_eq!(errors(&client.call(request).await), NONE);
        }
        producer = producer.next(&mut client, commits).await;
    }
    client.call(producer.send(0)).await;
    for max_bytes in [1, 100, 150, 300, 1 << 20] {
        assert_eq!(read(&mut client, max_bytes).await, (vec![1, 3, 4, 5, 7], 9), "{max_bytes}");
    }
    for (isolation_level, end) in [(0, 10), (1, 9)] {
        let partitions = vec![list_offsets::ListOffsetsPartition { timestamp: -1, ..Default::default() }];
        let topics = vec![list_offsets::ListOffsetsTopic { name: "t".to_owned(), partitions }];
        let listed = client.call(list_offsets::Request { topics, isolation_level, ..Default::default() }).await;
        assert_eq!(listed.topics[0].partitions[0].offset, end);
    }
    broker.stop().await.unwrap();
}

/// Streams never finished restoring a changelog whose last records were aborted and then removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_reaches_the_end_after_compaction_has_removed_the_last_records() {
    let (broker, _dir, mut client, mut producer) = started(60_000).await;
    for commits in [true, false] {
        assert_eq!(errors(&client.call(producer.send(0)).await), NONE);
        producer = producer.next(&mut client, commits).await;
    }
    let mut last = async || client.call(fetch("t", 0, 1)).await.responses.remove(0).partitions.remove(0).records.0;
    let (aborted, started_at) = (last().await, Instant::now());
    let configs = [("cleanup.policy", Some("compact")), ("max.compaction.lag.ms", Some("1"))];
    Client::of(&broker).await.call(alter("t", &configs)).await;
    while last().await == aborted {
        assert!(started_at.elapsed() < Duration::from_secs(60), "the aborted record is still stored");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for max_bytes in [1, 1000] {
        assert_eq!(read(&mut client, max_bytes).await, (vec![0], 2));
    }
    broker.stop().await.unwrap();
}

/// KAFKA-17754.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_end_leaves_the_next_transaction_open() {
    let (broker, _dir, mut abandoned, producer) = started(60_000).await;
    assert_eq!(errors(&abandoned.call_in(11, producer.send(0)).await), [48], "version 1 must add the partition");
    assert_eq!(errors(&abandoned.call(producer.add(&[0, 1])).await), [55, 3]);
    abandoned.call(producer.add(&[0])).await;
    abandoned.call_in(11, producer.send(0)).await;
    let mut client = Client::of(&broker).await;
    assert_eq!(client.call_in(4, producer.end(true)).await.error_code, 0);
    client.call(producer.add(&[0])).await;
    client.call_in(11, producer.send(1)).await;
    abandoned.0.write_all(&framed(&encoded(4, &producer.end(true)))).await.unwrap();
    abandoned.0.shutdown().await.unwrap();
    assert_eq!(abandoned.frame().await, None);
    assert_eq!(client.call_in(4, producer.end(false)).await.error_code, 0);
    assert_eq!(read(&mut client, 1000).await, (vec![0], 2));

    // In version 2, the epoch names the transaction. Flink repeats such a commit in version 1.
    client.call(producer.send(2)).await;
    let next = producer.next(&mut client, true).await;
    client.call(next.send(0)).await;
    assert_eq!(producer.next(&mut client, true).await, next);
    assert_eq!(client.call_in(4, producer.end(true)).await.error_code, 0);
    assert_eq!(client.call(producer.end(false)).await.error_code, 48);
    assert_eq!(read(&mut client, 1000).await, (vec![0, 2], 3));
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_producer_gets_the_error_of_its_version_and_no_offset() {
    let (broker, _dir, mut client, former) = started(60_000).await;
    client.call(former.send(0)).await;
    assert_eq!(client.call(init(60_000)).await.producer_epoch, 1);
    let refused = client.call(former.send(1)).await.responses.remove(0).partition_responses.remove(0);
    assert_eq!((refused.error_code, refused.base_offset), (47, -1));
    for (version, code) in [(1, 47), (3, 90)] {
        assert_eq!(errors(&client.call_in(version, former.add(&[0])).await), [code]);
        assert_eq!(errors(&client.call_in(version, former.end(true)).await), [code]);
    }
    assert_eq!(errors(&client.call(former.offset(1)).await), [47]);
    let resume = |producer_epoch| init_producer_id::Request { producer_id: former.0, producer_epoch, ..init(1000) };
    for (request, code) in [(resume(0), 90), (resume(-1), 42), (init(-1), 50), (init(i32::MAX), 50), (resume(1), 0)] {
        assert_eq!(client.call(request).await.error_code, code);
    }
    let unknown = end_txn::Request { transactional_id: "unknown".to_owned(), ..former.end(true) };
    assert_eq!(client.call(unknown).await.error_code, 49);
    assert_eq!(read(&mut client, 1000).await, (Vec::new(), 1));
    broker.stop().await.unwrap();
}

/// The commit passed as a repetition of the previous one, which has the same epoch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_of_version_1_that_is_fenced_between_transactions_cannot_commit() {
    let (broker, _dir, mut client, producer) = started(60_000).await;
    client.call(producer.add(&[0])).await;
    assert_eq!(client.call_in(4, producer.end(true)).await.error_code, 0);
    client.call(init(60_000)).await;
    assert_eq!(client.call_in(4, producer.end(true)).await.error_code, 90);
    broker.stop().await.unwrap();
}

/// kafkajs keeps a connection to each broker, and never repeats `EndTxn`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_coordinator_takes_the_end_from_an_old_connection_that_stays_open() {
    let mut cluster = start_cluster(3).await;
    let (mut clients, deadline) = (Vec::new(), Instant::now() + PATIENCE);
    for id in 1..=3 {
        let broker = cluster.broker(id).unwrap();
        // Each connection sends a request at once. The broker closes silent ones after the handshake timeout.
        let mut live = Client::of(broker).await;
        find(&mut live).await;
        let mut abandoned = Client::of(broker).await;
        find(&mut abandoned).await;
        clients.push((id, live, abandoned));
    }
    let producer = loop {
        let first = clients[0].1.call(init(600_000)).await;
        let producer = Producer(first.producer_id, first.producer_epoch);
        if clients[0].1.call(producer.add_offsets()).await.error_code == 0 {
            break producer;
        }
        clients.rotate_left(1);
        assert!(Instant::now() < deadline, "no broker coordinates the id");
    };
    cluster.kill(clients.remove(0).0).unwrap();
    let describe = describe_transactions::Request { transactional_ids: vec!["x".to_owned()] };
    while errors(&clients[0].1.call(describe.clone()).await) != NONE {
        clients.rotate_left(1);
        assert!(Instant::now() < deadline, "no broker takes over");
    }
    let (_, mut live, mut abandoned) = clients.remove(0);
    abandoned.0.write_all(&framed(&encoded(4, &producer.end(false)))).await.unwrap();
    abandoned.0.shutdown().await.unwrap();
    assert_eq!(abandoned.frame().await, None);
    assert_eq!(live.call_in(4, producer.end(true)).await.error_code, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_end_has_no_effect_even_as_the_first_request_of_its_connection() {
    let (broker, _dir, _, producer) = started(60_000).await;
    let (mut delayed, mut live) = (Client::of(&broker).await, Client::of(&broker).await);
    assert_eq!(errors(&live.call(producer.add(&[0])).await), NONE);
    delayed.0.write_all(&framed(&encoded(4, &producer.end(false)))).await.unwrap();
    delayed.0.shutdown().await.unwrap();
    assert_eq!(delayed.frame().await, None);
    assert_eq!(live.call_in(4, producer.end(true)).await.error_code, 0);
    broker.stop().await.unwrap();
}

/// KIP-588.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timeout_wakes_readers_and_fences_only_version_1() {
    let (broker, _dir, mut client, producer) = started(1500).await;
    assert_eq!(errors(&client.call(producer.send(0)).await), NONE);
    let waiting = fetch::Request { isolation_level: 1, min_bytes: 1, max_wait_ms: 600_000, ..fetch("t", 0, 0) };
    assert_eq!(client.call(waiting).await.responses[0].partitions[0].last_stable_offset, 1);
    assert_eq!(errors(&client.call(producer.add(&[0])).await), [90]);
    assert_eq!(client.call_in(4, producer.end(true)).await.error_code, 90);
    assert_eq!(client.call(producer.end(true)).await.error_code, 120);
    assert_eq!(producer.next(&mut client, false).await, Producer(producer.0, 1));
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_are_unstable_until_their_transaction_ends() {
    let (broker, _dir, mut client, producer) = started(60_000).await;
    assert_eq!(errors(&client.call_in(4, producer.offset(5)).await), [48]);
    client.call(producer.add_offsets()).await;
    assert_eq!(errors(&client.call_in(4, producer.offset(5)).await), NONE);
    assert_eq!([committed(&mut client, true).await, committed(&mut client, false).await], [(88, -1), (0, -1)]);
    client.call_in(4, producer.end(true)).await;
    assert_eq!(errors(&client.call(producer.offset(6)).await), NONE);
    let producer = producer.next(&mut client, false).await;
    assert_eq!(committed(&mut client, true).await, (0, 5));

    let member_id = client.call(join("")).await.member_id;
    client.call(join(&member_id)).await;
    let by = |member_id: &str, generation_id| txn_offset_commit::Request {
        member_id: member_id.to_owned(),
        generation_id,
        ..producer.offset(7)
    };
    // The member of generation 1 has no assignment yet.
    for (request, code) in
        [(by("gone", 1), 25), (by(&member_id, 0), 22), (by(&member_id, 1), 22), (producer.offset(-1), 28)]
    {
        assert_eq!(errors(&client.call(request).await), [code]);
    }
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_transaction_is_listed_and_described() {
    let (broker, _dir, mut client, producer) = started(60_000).await;
    client.call(producer.send(0)).await;
    client.call(producer.send(1)).await;
    let request = describe_transactions::Request { transactional_ids: vec!["x".to_owned(), "y".to_owned()] };
    let found = client.call(request).await.transaction_states;
    assert_eq!((&*found[0].transaction_state, &*found[0].topics[0].topic, found[1].error_code), ("Ongoing", "t", 105));
    for (state, duration_filter, expected) in
        [("Ongoing", -1, (1, 0)), ("Ongoing", 600_000, (0, 0)), ("Empty", -1, (0, 0)), ("Odd", -1, (0, 1))]
    {
        let (state_filters, producer_id_filters) = (vec![state.to_owned()], vec![producer.0]);
        let listed =
            client.call(list_transactions::Request { state_filters, producer_id_filters, duration_filter }).await;
        assert_eq!((listed.transaction_states.len(), listed.unknown_state_filters.len()), expected, "{state}");
    }
    let found = client.call(producers()).await.topics.remove(0).partitions.remove(0).active_producers.remove(0);
    assert_eq!((found.producer_id, found.last_sequence, found.current_txn_start_offset), (producer.0, 1, 0));
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_live_connection_of_a_pool_ends_a_transaction() {
    let (broker, _dir, mut older, producer) = started(60_000).await;
    assert_eq!(errors(&Client::of(&broker).await.call(producer.add(&[0])).await), NONE);
    assert_eq!(older.call_in(4, producer.end(true)).await.error_code, 0);
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_does_not_undo_a_later_commit_of_offsets() {
    let (broker, _dir, mut client, producer) = started(60_000).await;
    assert_eq!(errors(&client.call(producer.offset(2)).await), NONE);
    assert_eq!(errors(&client.call(commit("", -1, "")).await), NONE);
    producer.next(&mut client, true).await;
    assert_eq!(committed(&mut client, true).await, (0, 5));
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lookup_by_time_passes_an_open_transaction() {
    let (broker, _dir, mut client, producer) = started(600_000).await;
    client.call(producer.send(0)).await;
    for timestamp in 1..8 {
        client.call(produce("t", 0, batch("plain", timestamp))).await;
    }
    let partitions = vec![list_offsets::ListOffsetsPartition { timestamp: 6, ..Default::default() }];
    let topics = vec![list_offsets::ListOffsetsTopic { name: "t".to_owned(), partitions }];
    let listed = client.call(list_offsets::Request { topics, isolation_level: 1, ..Default::default() }).await;
    assert_eq!(listed.topics[0].partitions[0].offset, 6);
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plain_batch_escapes_neither_a_transaction_nor_its_fence() {
    let (broker, _dir, mut client, producer) = started(60_000).await;
    client.call(producer.send(0)).await;
    assert_eq!(sequences::send(&mut client, producer.0.cast_unsigned(), 1).await, Err(48));
    client.call(init(60_000)).await;
    assert_eq!(sequences::send(&mut client, producer.0.cast_unsigned(), 1).await, Err(47));
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_of_version_1_goes_on_in_a_topic_that_was_created_again() {
    let (broker, _dir, mut client, producer) = started(60_000).await;
    client.call(producer.add(&[0])).await;
    client.call_in(11, producer.send(0)).await;
    client.call_in(5, delete_topic()).await;
    client.call(create("t", 1)).await;
    assert_eq!(errors(&client.call_in(11, producer.send(1)).await), NONE);
    assert_eq!(client.call_in(4, producer.end(true)).await.error_code, 0);
    assert_eq!(read(&mut client, 1000).await, (vec![0], 1));
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_id_is_refused_and_a_missing_topic_gets_its_own_error() {
    let (broker, _dir, mut client, producer) = started(60_000).await;
    let empty = init_producer_id::Request { transactional_id: Some(String::new()), ..init(1000) };
    assert_eq!(client.call(empty).await.error_code, 42);
    let mut request = producer.offset(1);
    request.topics.push(request.topics[0].clone());
    request.topics[1].name = "missing".to_owned();
    let topics = client.call(request).await.topics;
    assert_eq!([errors(&topics[0]), errors(&topics[1])], [vec![], vec![3]]);
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_timeouts_of_transactions_and_groups_have_the_names_of_kafka() {
    let (broker, _dir) = start(&[("node_id", "1")]).await;
    let mut client = Client::of(&broker).await;
    for (resource_type, key, value) in
        [(4, "transaction.max.timeout.ms", "3600000"), (32, "consumer.session.timeout.ms", "45000")]
    {
        let configuration_keys = Some(vec![key.to_owned()]);
        let resource = describe_configs::DescribeConfigsResource {
            resource_type,
            resource_name: "1".to_owned(),
            configuration_keys,
        };
        let found = client.call(describe_configs::Request { resources: vec![resource], ..Default::default() }).await;
        assert_eq!(found.results[0].configs[0].value.as_deref(), Some(value));
    }
    broker.stop().await.unwrap();
}
