//! One client serves more streams than fit on a connection.
#![allow(clippy::unwrap_used, reason = "tests")]

use futures_util::future::join_all;
use tidelog_client::{Client, Consumer, ConsumerState, Position, Record};

use super::queues::steps::{self, until};
use crate::running::{Running, create, next, send};

/// Builds consumers, and waits until each has an open stream.
async fn followers(client: &Client, count: usize) -> Vec<Consumer> {
    let mut consumers = Vec::new();
    while consumers.len() < count {
        let builds = (consumers.len()..count).take(100).map(|_| client.consumer().follow("t", Position::End).build());
        consumers.extend(join_all(builds).await.into_iter().map(Result::unwrap));
    }
    until("all consumers read", async || consumers.iter().all(|it| it.state() == ConsumerState::Reading)).await;
    consumers
}

/// Regression: the 128th consumer filled the only connection, and all further calls waited without an error.
#[tokio::test(flavor = "multi_thread")]
async fn one_client_serves_more_consumers_than_fit_on_a_connection() {
    serve_consumers_and_a_producer(300).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `just slow` runs it"]
async fn one_client_serves_5000_consumers_and_a_producer() {
    serve_consumers_and_a_producer(5_000).await;
}

async fn serve_consumers_and_a_producer(count: usize) {
    let (_running, client) = Running::with_topic("t", 1).await;
    let mut consumers = followers(&client, count).await;
    send(&client, [Record::to("t").value("to all")]).await;
    for consumer in &mut consumers {
        assert_eq!(next(consumer).await.value.unwrap(), "to all");
    }
}

#[tokio::test]
async fn every_kind_of_stream_follows_a_lower_limit_of_the_broker() {
    for limit in ["1", "4"] {
        let running = Running::start(&[("streams_per_connection_max", limit)]).await;
        let client = running.client().await;
        create(&client, "t", 1).await;
        let mut consumers = followers(&client, 5).await;
        let mut workers = Vec::new();
        for number in 0..5 {
            consumers.push(client.consumer().group(format!("g{number}")).subscribe(["t"]).build().await.unwrap());
            workers.push(client.queue(format!("q{number}")).topic("t").open().await.unwrap().consumer().build());
        }
        send(&client, [Record::to("t").value("v")]).await;
        for consumer in &mut consumers {
            next(consumer).await;
        }
        for worker in &mut workers {
            steps::accept(worker, 1).await;
        }
    }
}

#[tokio::test]
async fn the_error_beyond_the_limit_of_consumers_names_it() {
    let (running, _client) = Running::with_topic("t", 1).await;
    let client = Client::builder(running.broker.address().to_string()).consumers_max(2).connect().await.unwrap();
    let mut consumers = followers(&client, 2).await;
    let error = client.consumer().follow("t", Position::End).build().await.unwrap_err();
    assert!(error.to_string().contains("consumers_max) is 3, allowed are 1 to 2"), "{error}");
    consumers.pop();
    followers(&client, 1).await;
}
