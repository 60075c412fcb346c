//! Queues on three brokers: prefetch, leadership transfers and failures.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tidelog_client::{BrokerId, Client, Record};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::consume_request::Step;
use tidelog_proto::api::v1::queues_client::QueuesClient;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::steps::{accept, next, number, open, produce, submit, total, until};
use crate::brokers::start_cluster;
use crate::running::{PATIENCE, create};

async fn transfer(client: &Client, partition: u32, to: u32) {
    let (admin, to) = (client.admin(), BrokerId::new(to));
    until("the leader changes", async || admin.transfer_leadership("orders", partition, Some(to)).await == Ok(to))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_prefetch_is_exact_wherever_the_records_are() {
    let cluster = start_cluster(3).await;
    let client = Client::connect(cluster.bootstrap()).await.unwrap();
    create(&client, "orders", 3).await;
    for partition in 0..3 {
        transfer(&client, partition, partition + 1).await;
    }
    let queue = open(&client, "emails", &[]).await;
    for (prefetch, partitions) in [(1, 3), (2, 3), (7, 3), (7, 1)] {
        let mut consumer = queue.consumer().prefetch(prefetch).build();
        for number in 0..12 {
            submit(&queue, Record::task("a").partition(number % partitions)).await;
        }
        let batch = consumer.next_batch(prefetch, PATIENCE).await.unwrap();
        assert_eq!((batch.len(), total(&queue, |it| it.acquired).await), (prefetch, prefetch as u64));
        batch.accept().await.unwrap();
        accept(&mut consumer, 12 - prefetch).await;
        consumer.close().await;
    }
    cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_planned_transfer_repeats_no_record_and_an_isolated_leader_revokes_no_lock() {
    let cluster = start_cluster(3).await;
    let client = Client::connect(cluster.bootstrap()).await.unwrap();
    create(&client, "orders", 1).await;
    let queue = open(&client, "emails", &[]).await;
    let task = submit(&queue, Record::task("slow")).await;
    let result = tokio::spawn(async move { task.result(PATIENCE).await });
    produce(&client, "orders", 0..1500).await;
    let mut consumer = queue.consumer().prefetch(20).build();
    let slow = next(&mut consumer).await;
    let (mut seen, mut settlements) = (BTreeSet::new(), Vec::new());
    for leader in [2, 3, 1] {
        let work = async {
            for _ in 0..500 {
                let job = next(&mut consumer).await;
                assert!(seen.insert(number(Some(job.value()))) && job.attempt() == 1, "{job:?}");
                settlements.push(tokio::spawn(job.accept()));
                // Slow the worker down, so that deliveries and accepts are still in flight during the leadership
                // transfer.
                if seen.len() % 5 == 0 {
                    sleep(Duration::from_millis(1)).await;
                }
            }
        };
        tokio::join!(work, transfer(&client, 0, leader));
    }
    for settlement in settlements {
        assert_eq!(settlement.await.unwrap(), Ok(()));
    }
    assert_eq!((slow.interruption(), total(&queue, |it| it.accepted).await), (None, 1500));

    cluster.cut_off(1);
    assert_eq!(timeout(PATIENCE, slow.accept_with("done")).await, Ok(Ok(())));
    cluster.heal();
    assert_eq!(result.await.unwrap(), Ok(Some("done".into())));
    consumer.close().await;
    cluster.stop().await.unwrap();
}

/// Workers accept records from three partitions while each of the three brokers is killed once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepted_records_stay_accepted_when_leaders_fail() {
    let mut cluster = start_cluster(3).await;
    let client = Client::connect(cluster.bootstrap()).await.expect("the cluster responds");
    create(&client, "orders", 3).await;
    let queue = client.queue("emails").topic("orders").open().await.expect("the queue is created");
    let total = 160;
    let producing = tokio::spawn({
        let client = client.clone();
        async move {
            for first in (0..total).step_by(20) {
                produce(&client, "orders", first..first + 20).await;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    });
    let (mut accepted, mut deliveries) = (BTreeSet::new(), 0);
    let mut consumer = queue.consumer().prefetch(20).build();
    let mut kills = vec![1, 2, 3];
    while accepted.len() < total as usize {
        if accepted.len() > 40 * (4 - kills.len())
            && let Some(id) = kills.pop()
        {
            cluster.kill(id).expect("the broker runs");
            cluster.restart(id).await.expect("the broker restarts");
        }
        let next = timeout(PATIENCE, consumer.next()).await;
        let job = next.unwrap_or_else(|_| panic!("{} of {total} records after {PATIENCE:?}", accepted.len()));
        let job = job.expect("open").expect("the queue delivers");
        let value = number(job.record().value.as_deref());
        deliveries += 1;
        assert!(!accepted.contains(&value), "{value} was accepted and is delivered again");
        if job.accept().await.is_ok() {
            accepted.insert(value);
        }
    }
    producing.await.expect("all records are stored");
    consumer.close().await;
    assert!(deliveries < total + 60, "{deliveries} deliveries of {total} records");
    cluster.stop().await.expect("a clean shutdown");
}

/// Regression test: an isolated leader rebuilt its dispatcher after each failed commit, and delivered the same record
/// again and again until the cut ended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_leader_stops_delivering() {
    let cluster = start_cluster(3).await;
    let client = Client::connect(cluster.bootstrap()).await.unwrap();
    create(&client, "orders", 1).await;
    let queue = open(&client, "emails", &[]).await;
    transfer(&client, 0, 1).await;
    submit(&queue, Record::task("once")).await;
    until("the record is ready", async || total(&queue, |it| it.undelivered - it.unread).await == 1).await;
    let isolated = format!("http://{}", cluster.broker(1).unwrap().address());
    cluster.cut_off(1);
    // Once the others have a new leader, the lease of the old one soon expires.
    let others = Client::connect(cluster.broker(2).unwrap().address().to_string()).await.unwrap();
    until("another broker leads", async || {
        let leader = others.admin().describe_topic("orders").await.ok().and_then(|topic| topic.partitions[0].leader);
        leader.is_some_and(|leader| leader.get() != 1)
    })
    .await;

    let open = v1::ConsumeOpen { queue: "emails".to_owned(), member_id: "raw".to_owned(), ..Default::default() };
    let steps = [Step::Open(open), Step::CreditRecords(100)].map(|step| v1::ConsumeRequest { step: Some(step) });
    let mut member = QueuesClient::new(Channel::from_shared(isolated).unwrap().connect_lazy());
    let responses = member.consume(stream::iter(steps).chain(stream::pending())).await.unwrap().into_inner();
    let responses = responses.take_until(sleep(Duration::from_secs(6)));
    let deliveries = responses.fold(0, async |count, response| count + response.unwrap().records.len()).await;
    assert!(deliveries <= 1, "{deliveries} deliveries");
    cluster.heal();
    accept(&mut queue.consumer().build(), 1).await;
    cluster.stop().await.unwrap();
}
