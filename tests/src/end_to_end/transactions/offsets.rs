//! Offsets of consumer groups in transactions.

use std::time::Duration;

use tidelog_client::{AutoCommit, Client, Consumer, Position, Rebalance, Transaction, TransactionalProducer};
use tokio::time::timeout;

use super::steps::{HOUR, begin, committed, member, producer, progress, record, text, until};
use crate::brokers::start_cluster;
use crate::running::{PATIENCE, Running, create, next, send};

/// Starts a broker whose topic `in` has the records `a` and `b` in each partition.
async fn start(partitions: u32) -> (Running, Client, TransactionalProducer) {
    let (running, client) = Running::with_topic("in", partitions).await;
    let producer = prepare(&client, partitions).await;
    (running, client, producer)
}

async fn prepare(client: &Client, partitions: u32) -> TransactionalProducer {
    create(client, "out", partitions).await;
    send(client, (0..partitions).flat_map(|number| ["a", "b"].map(|value| record("in", number, value)))).await;
    producer(client, "p").await
}

/// Begins a transaction with copies of the next records.
async fn copy<'a>(from: &mut Consumer, count: usize, producer: &'a mut TransactionalProducer) -> Transaction<'a> {
    let mut copies = Vec::new();
    for _ in 0..count {
        let read = next(from).await;
        copies.push(record("out", read.partition.get(), &text(read.value.as_deref())));
    }
    begin(producer, copies).await
}

async fn copy_and_commit(from: &mut Consumer, count: usize, producer: &mut TransactionalProducer) {
    let transaction = copy(from, count, producer).await;
    transaction.send_offsets(from).await.unwrap();
    transaction.commit().await.unwrap();
}

/// KAFKA-17582: after an abort, a consumer went on behind the records of the aborted transaction.
#[tokio::test]
async fn offsets_count_at_the_commit_and_a_rewind_repeats_aborted_input() {
    let (_running, client, mut producer) = start(1).await;
    let mut consumer = member(&client, "in").build().await.unwrap();
    for offset in 0..2 {
        let transaction = copy(&mut consumer, 1, &mut producer).await;
        transaction.send_offsets(&consumer).await.unwrap();
        transaction.abort().await.unwrap();
        assert_eq!(progress(&client).await, offset);
        consumer.rewind().await.unwrap();
        copy_and_commit(&mut consumer, 1, &mut producer).await;
    }
    consumer.close().await.unwrap();
    assert_eq!((committed(&client, "out").await.as_str(), progress(&client).await), ("a b", 2));

    let automatic = member(&client, "in").auto_commit(AutoCommit::Taken, HOUR).build().await.unwrap();
    let error = begin(&mut producer, []).await.send_offsets(&automatic).await.unwrap_err();
    assert!(!error.is_retriable() && error.to_string().contains("AutoCommit::Off"), "{error}");
}

#[tokio::test]
async fn a_rebalance_aborts_the_output_of_records_that_another_member_reads_again() {
    let (_running, client, mut first_producer) = start(2).await;
    let mut first = member(&client, "in").build().await.unwrap();
    let transaction = copy(&mut first, 4, &mut first_producer).await;
    let (mut second, mut second_producer) =
        (member(&client, "in").build().await.unwrap(), producer(&client, "q").await);
    // A member releases a partition while it waits for more records.
    tokio::select! {
        record = first.next() => panic!("{record:?}"),
        () = copy_and_commit(&mut second, 2, &mut second_producer) => {}
    }
    assert!(transaction.send_offsets(&first).await.unwrap_err().is_retriable());
    assert!(transaction.commit().await.unwrap_err().is_aborted());

    first.rewind().await.unwrap();
    copy_and_commit(&mut first, 2, &mut first_producer).await;
    assert_eq!((committed(&client, "out").await.as_str(), progress(&client).await), ("a b a b", 4));
}

#[tokio::test]
async fn the_next_owner_of_a_partition_waits_for_the_outcome_of_staged_offsets() {
    let (_running, client, mut producer) = start(1).await;
    let join = async |name: &str| member(&client, "in").instance_id("i").client_id(name).build().await.unwrap();
    let mut owner = join("first").await;
    for (name, commit) in [("second", true), ("third", false)] {
        let transaction = copy(&mut owner, 1, &mut producer).await;
        transaction.send_offsets(&owner).await.unwrap();
        let successor = join(name).await;
        until("the successor has replaced the owner", async || {
            client.admin().describe_group("copiers").await.unwrap().members.iter().any(|it| it.client_id == name)
        })
        .await;
        if commit { transaction.commit().await } else { transaction.abort().await }.unwrap();
        owner = successor;
    }
    copy_and_commit(&mut owner, 1, &mut producer).await;
    assert_eq!(committed(&client, "out").await, "a b");
}

/// A member that had lost its session was assigned the offset before its own open transaction, and copied records twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_rejoins_waits_for_the_outcome_of_its_own_offsets() {
    let mut cluster = start_cluster(1).await;
    let client = Client::connect(cluster.bootstrap()).await.unwrap();
    create(&client, "in", 2).await;
    let mut producer = prepare(&client, 2).await;
    let mut consumer = member(&client, "in").session_timeout(Duration::from_secs(3)).build().await.unwrap();
    let transaction = copy(&mut consumer, 1, &mut producer).await;
    transaction.send_offsets(&consumer).await.unwrap();
    let mut rebalances = consumer.rebalances().await.unwrap();
    let mut rebalance = async || timeout(PATIENCE, rebalances.next()).await.unwrap().unwrap();
    cluster.kill(1).unwrap();
    while !matches!(rebalance().await, Rebalance::Lost(_)) {}
    cluster.restart(1).await.unwrap();
    assert!(matches!(rebalance().await, Rebalance::Assigned { partitions, .. } if partitions.len() == 1));

    transaction.commit().await.unwrap();
    consumer.rewind().await.unwrap();
    copy_and_commit(&mut consumer, 3, &mut producer).await;
    assert_eq!((committed(&client, "out").await.as_str(), progress(&client).await), ("a b a b", 4));
}

/// The transaction after an abort committed offsets past the aborted input.
#[tokio::test]
async fn offsets_never_skip_the_input_of_an_aborted_transaction() {
    let (_running, client, mut producer) = start(1).await;
    let mut consumer = member(&client, "in").build().await.unwrap();
    for ending in ["dropped before its offsets", "aborted", "fenced"] {
        let transaction = copy(&mut consumer, 1, &mut producer).await;
        if ending != "dropped before its offsets" {
            transaction.send_offsets(&consumer).await.unwrap();
        }
        if ending == "aborted" {
            transaction.abort().await.unwrap();
        } else {
            drop(transaction);
        }
        if ending == "fenced" {
            producer = self::producer(&client, "p").await;
        }
        for count in [1, 0] {
            let transaction = copy(&mut consumer, count, &mut producer).await;
            let error = transaction.send_offsets(&consumer).await.expect_err(ending);
            assert!(error.is_aborted() && error.to_string().contains("Consumer::rewind"), "{error}");
        }
        consumer.rewind().await.unwrap();
    }
    copy_and_commit(&mut consumer, 2, &mut producer).await;
    assert_eq!(committed(&client, "out").await, "a b");
}

#[tokio::test]
async fn an_abort_before_the_first_record_guards_its_input_too() {
    let (_running, client, mut producer) = start(1).await;
    let mut consumer = member(&client, "in").build().await.unwrap();
    next(&mut consumer).await;
    producer.begin().await.unwrap().abort().await.unwrap();
    let error = copy(&mut consumer, 1, &mut producer).await.send_offsets(&consumer).await.unwrap_err();
    assert!(error.to_string().contains("Consumer::rewind"), "{error}");
}

#[tokio::test]
async fn a_transaction_that_begins_with_its_offsets_guards_them_when_it_is_dropped() {
    let (_running, client, mut producer) = start(1).await;
    let mut consumer = member(&client, "in").build().await.unwrap();
    for is_cancelled in [false, true] {
        next(&mut consumer).await;

        if is_cancelled {
            drop(producer.begin_with_offsets(&consumer));
        } else {
            drop(producer.begin_with_offsets(&consumer).await.unwrap());
        }
        next(&mut consumer).await;
        let error = producer.begin_with_offsets(&consumer).await.unwrap_err();
        assert!(error.to_string().contains("Consumer::rewind"), "{error}");
        consumer.rewind().await.unwrap();
    }
    copy_and_commit(&mut consumer, 2, &mut producer).await;
    assert_eq!(committed(&client, "out").await, "a b");
}

#[tokio::test]
async fn aborted_input_can_be_repeated_from_memory_or_skipped() {
    let (_running, client, mut producer) = start(1).await;
    send(&client, [record("in", 0, "c")]).await;
    let mut consumer = member(&client, "in").build().await.unwrap();
    copy(&mut consumer, 1, &mut producer).await.send_offsets(&consumer).await.unwrap();
    let repeated = begin(&mut producer, [record("out", 0, "a")]).await;
    repeated.send_offsets(&consumer).await.unwrap();
    repeated.commit().await.unwrap();

    copy(&mut consumer, 1, &mut producer).await.abort().await.unwrap();
    consumer.commit().await.unwrap();
    copy_and_commit(&mut consumer, 1, &mut producer).await;
    assert_eq!(committed(&client, "out").await, "a c");
}

#[tokio::test]
async fn aborted_input_needs_a_seek_in_each_partition_and_an_unused_transaction_has_none() {
    let (_running, client, mut producer) = start(2).await;
    let mut consumer = member(&client, "in").build().await.unwrap();
    copy(&mut consumer, 4, &mut producer).await.abort().await.unwrap();
    consumer.seek("in", 0, Position::Start).unwrap();
    copy(&mut consumer, 2, &mut producer).await.send_offsets(&consumer).await.unwrap_err();
    for partition in 0..2 {
        consumer.seek("in", partition, Position::Start).unwrap();
    }
    next(&mut consumer).await;
    drop(producer.begin().await.unwrap());
    copy_and_commit(&mut consumer, 3, &mut producer).await;
    assert_eq!(progress(&client).await, 4);
}
