//! Where readers start and end, and what they report while they get no records.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use futures_util::StreamExt as _;
use tidelog_client::{Client, Consumer, ConsumerState, Offset, Position, Record, RecordRef, TopicName};
use tokio::time::{interval, timeout};

use crate::running::{PATIENCE, Running, create, next, send};

async fn reaches(consumer: &Consumer, is_expected: impl Fn(&ConsumerState) -> bool) {
    let mut polls = interval(Duration::from_millis(10));
    let reached = async {
        while !is_expected(&consumer.state()) {
            polls.tick().await;
        }
    };
    timeout(PATIENCE, reached).await.unwrap_or_else(|_| panic!("the consumer is {}", consumer.state()));
}

/// Regression: the end was resolved in the background, so the first record after `build` was skipped.
#[tokio::test]
async fn a_start_at_the_end_is_fixed_by_build() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let producer = client.producer().build().await.unwrap();
    producer.send(Record::to("t")).await.unwrap().await.unwrap();
    let assigned = client.consumer().assign([("t", 0, Position::End)]);
    let named = client.consumer().group("named").subscribe(["t"]);
    let matched = client.consumer().group("matched").subscribe_pattern("[st]");
    for builder in [assigned, named, matched] {
        let mut consumer = builder.build().await.unwrap();
        assert_ne!(consumer.position("t", 0), Ok(None));
        let stored = producer.send(Record::to("t")).await.unwrap().await.unwrap();
        assert_eq!(Some(next(&mut consumer).await.offset), stored.offset);
    }
    let mut early = client.consumer().group("early").subscribe(["later"]).build().await.unwrap();
    create(&client, "later", 1).await;
    send(&client, [Record::to("later")]).await;
    let first = next(&mut early).await;
    early.seek_to_record(&first).unwrap();
    assert_eq!(next(&mut early).await.offset, Offset::ZERO);
}

#[tokio::test]
async fn a_start_at_the_end_survives_the_deletion_of_that_offset() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let mut consumer = client.consumer().assign([("t", 0, Position::End)]).build().await.unwrap();
    consumer.pause("t", 0).unwrap();
    send(&client, [Record::to("t"), Record::to("t")]).await;
    client.admin().delete_records("t", 0, Offset::new(1)).await.unwrap();
    consumer.resume("t", 0).unwrap();
    assert_eq!(next(&mut consumer).await.offset, Offset::new(1));
}

/// Regression: the position stayed before aborted records, where no conditional append can succeed.
#[tokio::test]
async fn a_finished_read_and_a_table_are_at_the_end_behind_aborted_records() {
    let (_running, client) = Running::with_topic("t", 1).await;
    send(&client, [Record::to("t"), Record::to("t")]).await;
    let mut transactional = client.producer().transactional("p").build().await.unwrap();
    let transaction = transactional.begin().await.unwrap();
    transaction.send_with_delivery(Record::to("t")).await.unwrap().await.unwrap();
    transaction.abort().await.unwrap();
    let table = client.table("t").await.unwrap();
    table.sync().await.unwrap();
    let end = table.position(0).unwrap();
    for filter in ["timestamp", "key"] {
        let mut replay = client.consumer().replay("t", Position::Start).filter(filter).build().await.unwrap();
        while replay.next().await.transpose().unwrap().is_some() {}
        assert_eq!(replay.position("t", 0), Ok(Some(end)));
        assert_eq!(replay.state(), ConsumerState::Ended);
    }
    let producer = client.producer().build().await.unwrap();
    assert_eq!(producer.append_at("t", 0, end, &[RecordRef::new().key("a")]).await, Ok(Offset::new(4)));
}

#[tokio::test]
async fn a_deleted_topic_fails_a_bounded_read_and_shows_in_the_state_of_others() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let mut bounded = client.consumer().assign_until("t", 0, Position::Start, Offset::new(9)).build().await.unwrap();
    let tail = client.consumer().assign([("t", 0, Position::Start)]).build().await.unwrap();
    let mut member = client.consumer().group("g").subscribe(["t"]).build().await.unwrap();
    reaches(&member, |state| *state == ConsumerState::Reading).await;
    client.admin().delete_topic("t").await.unwrap();
    let error = timeout(PATIENCE, bounded.next()).await.unwrap().unwrap().unwrap_err();
    assert!(error.to_string().contains("the topic was deleted"), "{error}");
    assert!(bounded.next().await.is_none());
    for consumer in [&tail, &member] {
        reaches(consumer, |state| state.to_string() == "waiting for topic t").await;
    }
    create(&client, "t", 1).await;
    send(&client, [Record::to("t")]).await;
    assert_eq!(next(&mut member).await.offset, Offset::ZERO);
    assert_ne!(member.state().to_string(), "waiting for topic t");
}

#[tokio::test]
async fn added_partitions_are_followed_or_reported() {
    let (running, client) = Running::with_topic("t", 1).await;
    send(&client, [Record::to("t").value("old")]).await;
    let fixed = client.consumer().assign_topic("t", Position::End).build().await.unwrap();
    let following = client.consumer().assign([("t", 0, Position::End)]).follow("t", Position::Start);
    let mut following = following.build().await.unwrap();
    client.admin().create_partitions("t", 2).await.unwrap();
    send(&running.client().await, [Record::to("t").partition(1).value("new")]).await;
    assert_eq!(next(&mut following).await.value.unwrap(), "new");
    reaches(&fixed, |state| *state == ConsumerState::PartitionsAdded(vec![TopicName::new("t").unwrap()])).await;
}

#[tokio::test]
async fn an_outage_shows_in_the_state_and_does_not_fail_build() {
    let (running, _client) = Running::with_topic("t", 2).await;
    // The paused clock below does not reach another thread.
    let client = Client::builder(running.broker.address().to_string()).session_thread(false).connect().await.unwrap();
    let tail = client.consumer().assign_topic("t", Position::End).build().await.unwrap();
    reaches(&tail, |state| *state == ConsumerState::Reading).await;
    running.stop().await;
    reaches(&tail, |state| state.to_string() == "waiting for the leader of t/0 and 1 more").await;
    client.consumer().assign([("t", 0, Position::End)]).build().await.unwrap();
    let member = client.consumer().group("g").subscribe(["t"]).build().await.unwrap();
    tokio::time::pause();
    reaches(&member, |state| *state == ConsumerState::CoordinatorUnavailable).await;
}

#[tokio::test]
async fn a_queue_is_read_as_a_stream() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let mut consumer = client.queue("q").topic("t").open().await.unwrap().consumer().build();
    send(&client, [Record::to("t").value("1"), Record::to("t").value("2")]).await;
    let numbers = consumer.stream().take(2).then(async |job| {
        let job = job.unwrap();
        let number: u8 = job.record().json().unwrap();
        job.accept().await.unwrap();
        number
    });
    assert_eq!(timeout(PATIENCE, numbers.collect::<Vec<_>>()).await.unwrap(), [1, 2]);
    consumer.close_checked().await.unwrap();
}
