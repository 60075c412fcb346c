//! Restarts of a [`TestCluster`].

use std::time::Duration;

use futures_util::FutureExt as _;
use tidelog_client::{Client, NewTopic, Position, Record};
use tokio::time::timeout;

use crate::TestCluster;

const PATIENCE: Duration = Duration::from_secs(60);

/// Regression: the first restart waited for a majority, which only the second one could bring.
#[tokio::test]
async fn restarts_end_a_full_outage() {
    let mut cluster = TestCluster::start(3).await.unwrap();
    let client = Client::connect(cluster.bootstrap()).await.unwrap();
    client.admin().create_topic(NewTopic::new("orders").partitions(1)).await.unwrap();
    let producer = client.producer().build().await.unwrap();
    producer.send(Record::to("orders").value("tea")).await.unwrap().await.unwrap();
    (1..=3).for_each(|id| cluster.kill(id).unwrap());

    timeout(PATIENCE, cluster.restart(3)).await.expect("the restart needs no majority").unwrap();
    assert!(cluster.broker(3).is_none());
    cluster.restart(2).await.unwrap();

    assert!(cluster.broker(2).is_some() && cluster.broker(3).is_some());
    let mut consumer = client.consumer().follow("orders", Position::Start).build().await.unwrap();
    let record = timeout(PATIENCE, consumer.next()).await.unwrap().unwrap().unwrap();
    assert_eq!(record.value.unwrap(), "tea");
    drop((consumer, producer, client));
    cluster.stop().await.unwrap();
}

/// Regression: a test's timeout dropped the runtime of the starting broker, which panicked.
#[tokio::test]
async fn a_restart_can_be_cancelled_and_repeated() {
    let mut cluster = TestCluster::start(1).await.unwrap();

    cluster.restart(1).now_or_never();
    cluster.restart(1).await.unwrap();

    assert!(cluster.broker(1).is_some());
    cluster.stop().await.unwrap();
}
