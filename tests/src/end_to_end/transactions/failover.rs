//! Transactions on three brokers, while leaders and coordinators change or fail.

use std::time::Duration;

use tidelog_client::{BrokerId, Client, NewTopic, Position, Record, RecordState};
use tidelog_proto::api::v1;
use tidelog_server::TestCluster;

use super::plain::{Plain, batch};
use super::steps::{HOUR, begin, committed, member, producer, progress, record, stable, uncommitted, until};
use crate::brokers::start_cluster;
use crate::end_to_end::queues::steps as queues;
use crate::running::{create, next, send};

async fn start(brokers: u32) -> (TestCluster, Client) {
    let cluster = start_cluster(brokers).await;
    let client = Client::connect(cluster.bootstrap()).await.unwrap();
    create(&client, "t", 1).await;
    (cluster, client)
}

/// Returns the coordinator of the id `p`, and its current transaction.
async fn current(client: &Client) -> (u32, v1::TransactionRef) {
    let it = client.admin().describe_transaction("p").await.unwrap();
    let (producer_id, producer_epoch) = (it.producer_id, it.producer_epoch);
    (it.coordinator.get(), v1::TransactionRef { transactional_id: it.id, producer_id, producer_epoch })
}

async fn transfer(client: &Client, topic: &str, to: u32) {
    let (admin, to) = (client.admin(), BrokerId::new(to));
    until("the leader changes", async || admin.transfer_leadership(topic, 0, Some(to)).await == Ok(to)).await;
}

/// Redpanda: retries were stored twice or at other offsets, and a new leader served before it had applied its log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_knows_the_sequences_and_outcomes_of_transactions() {
    let (cluster, client) = start(3).await;
    let mut producer = producer(&client, "p").await;
    begin(&mut producer, [record("t", 0, "aborted")]).await.abort().await.unwrap();
    let transaction = begin(&mut producer, [record("t", 0, "once")]).await;
    let (_, open) = current(&client).await;
    for leader in [2, 3, 1] {
        transfer(&client, "t", leader).await;
        assert_eq!((stable(&client, "t").await, committed(&client, "t").await.as_str()), (1, ""));
        assert_eq!(Plain::to(cluster.broker(leader).unwrap()).send(batch(&open, 0, "once")).await, Ok(1));
    }
    transaction.commit().await.unwrap();
    assert_eq!([committed(&client, "t").await, uncommitted(&client, "t").await], ["once", "aborted once"]);
}

/// Redpanda: a commit lost records, because the start of the transaction was only in memory. Bufstream: consumers
/// stayed at a stale last stable offset.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_offsets_and_accepts_commit_after_the_loss_of_their_leader_and_coordinator() {
    let (mut cluster, client) = start(3).await;
    create(&client, "orders", 1).await;
    let (queue, mut producer) = (queues::open(&client, "emails", &[]).await, producer(&client, "p").await);
    let (coordinator, _) = current(&client).await;
    tokio::join!(transfer(&client, "t", coordinator), transfer(&client, "orders", coordinator));
    let task = queues::submit(&queue, Record::task("job")).await;
    let (mut worker, mut input) = (queue.consumer().build(), member(&client, "orders").build().await.unwrap());
    let mut waiting = client.consumer().assign_topic("t", Position::Start).build().await.unwrap();

    next(&mut input).await;
    let transaction = begin(&mut producer, [record("t", 0, "result")]).await;
    transaction.send_offsets(&input).await.unwrap();
    transaction.accept(queues::next(&mut worker).await).await.unwrap();
    cluster.kill(coordinator).unwrap();
    transaction.commit().await.unwrap();

    assert_eq!(next(&mut waiting).await.value.unwrap(), "result");
    queues::reaches(&task, RecordState::Done).await;
    until("the offset counts", async || progress(&client).await == 1).await;
}

/// The coordinator can still reach a partition, but no longer commit its decision.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_coordinator_ends_nothing_and_gives_no_final_answer() {
    let (cluster, client) = start(3).await;
    let (admin, mut producer) = (client.admin(), producer(&client, "p").await);
    admin.create_topic(NewTopic::new("single").partitions(3).replication_factor(1)).await.unwrap();
    let transaction = begin(&mut producer, (0..3).map(|partition| record("single", partition, "x"))).await;
    let (isolated, open) = current(&client).await;
    assert_eq!(admin.open_transactions_at(BrokerId::new(isolated)).await.unwrap().len(), 1);
    let others = Client::connect(cluster.broker(isolated % 3 + 1).unwrap().address().to_string()).await.unwrap();

    cluster.cut_off(isolated);
    let replaced = async {
        let has_moved = async || {
            let described = others.admin().describe_transaction("p").await;
            described.is_ok_and(|described| described.coordinator.get() != isolated)
        };
        until("another broker coordinates the id", has_moved).await;
        cluster.heal();
    };
    let plain = Plain::to(cluster.broker(isolated).unwrap());
    let (answer, ()) = tokio::join!(plain.end(&open, true), replaced);
    assert!(answer.as_ref().is_err_and(v1::Error::is_retriable), "{answer:?}");

    transaction.abort().await.unwrap();
    send(&client, (0..3).map(|partition| record("single", partition, "end"))).await;
    until("readers go on", async || committed(&client, "single").await.matches("end").count() == 3).await;
    assert_eq!(committed(&client, "single").await, "end end end");
}

/// Redpanda: a commit that succeeded was reported with an error that looked final.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_without_an_answer_has_an_unknown_outcome_until_it_is_resolved() {
    let (mut cluster, client) = start(1).await;
    // The coordinator must exist before a client without retries calls it.
    drop(producer(&client, "p").await);
    let (impatient, second) = (Client::builder(cluster.bootstrap()).retries_max(0), Duration::from_secs(1));
    let builder = impatient.connect().await.unwrap().producer().delivery_timeout(second);
    let mut producer = builder.transactional("p").timeout(HOUR).build().await.unwrap();
    let transaction = begin(&mut producer, [record("t", 0, "a")]).await;
    // This stands for a try whose answer is lost.
    Plain::to(cluster.broker(1).unwrap()).end(&current(&client).await.1, true).await.unwrap();
    cluster.kill(1).unwrap();
    until("the broker is down", async || tokio::net::TcpStream::connect(cluster.bootstrap()).await.is_err()).await;

    let error = transaction.commit().await.unwrap_err();
    assert!(error.is_outcome_unknown() && !error.is_retriable(), "{error}");
    cluster.restart(1).await.unwrap();
    until("the producer learns of the commit", async || producer.resolve().await == Ok(true)).await;
    assert_eq!(committed(&client, "t").await, "a");
}
