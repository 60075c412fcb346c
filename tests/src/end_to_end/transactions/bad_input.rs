//! Requests that are stale, late or too large get a typed error, and no reader waits for them.

use std::time::Duration;

use tidelog_client::{Acks, Client, TransactionError};
use tidelog_proto::api::v1;
use tidelog_proto::ids::BrokerId;

use super::plain::{Plain, batch, code};
use super::steps::{HOUR, begin, committed, record, stable, uncommitted, until};
use crate::running::{Running, send};

fn name(error: &TransactionError) -> &'static str {
    error.broker_error().and_then(tidelog_client::BrokerError::code_name).unwrap_or_else(|| panic!("{error}"))
}

#[tokio::test]
async fn stale_epochs_unknown_ids_and_malformed_batches_store_nothing() {
    let (running, client) = Running::with_topic("t", 1).await;
    let plain = Plain::to(&running.broker);
    let (stale, current) = (plain.init("p", 1).await, plain.init("p", 2).await);
    assert_eq!(code(plain.end(&current, true).await), "INVALID_TXN_STATE", "the transaction is empty");
    assert_eq!(code(plain.send(batch(&current, 1, "gap")).await), "OUT_OF_ORDER_SEQUENCE");
    plain.send(batch(&current, 0, "good")).await.unwrap();

    plain.init("other", 1).await;
    let named = |id: &str| v1::TransactionRef { transactional_id: id.to_owned(), ..current.clone() };
    for (wrong, expected) in [
        (stale, ["INVALID_PRODUCER_EPOCH", "PRODUCER_FENCED"]),
        (named("other"), ["INVALID_PRODUCER_EPOCH", "PRODUCER_FENCED"]),
        (named("unknown"), ["INVALID_PRODUCER_ID_MAPPING"; 2]),
        (named(""), ["INVALID_REQUEST"; 2]),
    ] {
        let codes = [code(plain.send(batch(&wrong, 1, "x")).await), code(plain.end(&wrong, false).await)];
        assert_eq!(codes, expected, "{wrong:?}");
    }
    let second = || batch(&current, 1, "x");
    assert_eq!(code(plain.send(v1::ProduceBatch { transactional_id: None, ..second() }).await), "INVALID_TXN_STATE");
    assert_eq!(code(plain.send(v1::ProduceBatch { expected_offset: Some(1), ..second() }).await), "INVALID_REQUEST");
    plain.end(&current, true).await.unwrap();
    assert_eq!(code(plain.send(second()).await), "INVALID_TXN_STATE", "the transaction has ended");
    assert_eq!([committed(&client, "t").await, uncommitted(&client, "t").await], ["good"; 2]);

    for timeout in [Duration::ZERO, 2 * HOUR] {
        let error = client.producer().transactional("p").timeout(timeout).build().await.unwrap_err();
        assert_eq!(name(&error), "INVALID_TRANSACTION_TIMEOUT");
    }
    let unsafe_acks = client.producer().acks(Acks::Leader).transactional("p").build().await;
    assert_eq!(unsafe_acks.unwrap_err(), TransactionError::NotIdempotent);
}

/// KIP-588: Kafka reports a timeout as fencing, which stops the application.
#[tokio::test]
async fn the_timeout_aborts_for_a_silent_producer_without_fencing_it() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let mut producer = client.producer().transactional("p").timeout(Duration::from_secs(1)).build().await.unwrap();
    let transaction = begin(&mut producer, [record("t", 0, "late")]).await;
    send(&client, [record("t", 0, "behind")]).await;
    until("readers go on", async || stable(&client, "t").await == 2).await;

    let error = transaction.commit().await.unwrap_err();
    assert!(error.is_aborted() && error.is_retriable() && error.to_string().contains("its timeout"), "{error}");
    assert_eq!(name(&error), "TRANSACTION_ABORTABLE");
    begin(&mut producer, [record("t", 0, "next")]).await.commit().await.unwrap();
    assert_eq!(committed(&client, "t").await, "behind next");
}

/// The broker needs up to three file descriptors for each partition, so `ulimit -n` must be about 20,000.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes long; `just long` runs it"]
async fn a_transaction_with_five_thousand_partitions_is_aborted() {
    let running = Running::start(&[("request_timeout_ms", "600000")]).await;
    let client = Client::builder(running.broker.address().to_string()).request_timeout(HOUR).connect().await.unwrap();
    let topics = ["a", "b", "c", "d", "e"];
    for topic in topics {
        let topic = tidelog_client::NewTopic::new(topic).partitions(1000).config("segment_bytes", "4096");
        client.admin().create_topic(topic).await.unwrap();
    }
    let mut producer = client.producer().delivery_timeout(HOUR).transactional("p").timeout(HOUR).build().await.unwrap();
    let transaction = begin(&mut producer, []).await;
    for (topic, partition) in topics.into_iter().flat_map(|topic| (0..1000).map(move |number| (topic, number))) {
        drop(transaction.send(record(topic, partition, "x")).await);
    }
    let error = transaction.commit().await.unwrap_err();
    assert!(error.is_aborted() && !error.is_retriable() && error.to_string().contains("of 4096"), "{error}");
    begin(&mut producer, [record("a", 0, "next")]).await.commit().await.unwrap();
    assert_eq!(client.admin().open_transactions_at(BrokerId::new(1)).await, Ok(Vec::new()));
    assert_eq!(committed(&client, "a").await, "next");
}
