//! The maximum length of a queue.

use std::time::Duration;

use tidelog_client::Record;

use super::steps::{accept, letters, produce, start, submit, total, until};

#[tokio::test]
async fn the_oldest_records_of_a_long_queue_become_dead_letters() {
    let (_running, client, queue) = start(&[("length_max", "3")]).await;
    produce(&client, "orders", 0..8).await;
    assert!(letters(&queue, 5).await.iter().all(|letter| letter.cause == "overflow"));
    assert_eq!(accept(&mut queue.consumer().build(), 3).await, ["5", "6", "7"]);
}

#[tokio::test]
async fn a_full_queue_refuses_records_until_a_member_takes_one() {
    let (_running, client, queue) = start(&[("length_max", "2"), ("on_overflow", "refuse")]).await;
    produce(&client, "orders", 0..2).await;
    until("the queue is full", async || total(&queue, |it| it.is_full.into()).await == 1).await;
    let producer = client.producer().delivery_timeout(Duration::from_secs(1)).build().await.unwrap();
    let refused = producer.send(Record::to("orders").value("refused")).await.unwrap().await.unwrap_err();
    assert!(refused.to_string().contains("queue emails has reached its length_max"), "{refused}");

    let mut consumer = queue.consumer().build();
    let (_, values) = tokio::join!(submit(&queue, Record::task("waited")), accept(&mut consumer, 3));
    assert_eq!(values, ["0", "1", "waited"]);
}
