//! Queues with retention, compaction and restarts.

use tidelog_client::{Client, NewTopic, Offset, Position, Queue, Record, RecordAction, RecordState};

use super::steps::{HOUR, accept, letters, next, open, state, submit, until};
use crate::running::{self, PATIENCE, Running, send};

/// Starts a broker that runs retention and compaction often. Creates two topics with the same configs: `orders` has a
/// queue, and `witness` has none, so it shows when the cleanup has run.
async fn start(key: &str, value: &str) -> (Running, Client, Queue) {
    let running = Running::start(&[("cleanup_interval_ms", "100")]).await;
    let client = running.client().await;
    for name in ["orders", "witness"] {
        let topic = NewTopic::new(name).config("segment_bytes", "1024").config("min_cleanable_dirty_ratio", "0");
        client.admin().create_topic(topic.config(key, value)).await.expect("valid configs");
    }
    let queue = open(&client, "emails", &[]).await;
    (running, client, queue)
}

/// Fills some segments of `orders` and `witness`, and waits until retention or compaction has removed records from
/// `witness`. `key` is the config that was passed to [`start`].
async fn fill_and_clean_up(client: &Client, key: &str) {
    for topic in ["orders", "witness"] {
        send(client, (0..6).map(|_| Record::to(topic).key("filler").value(vec![b'x'; 600]))).await;
    }
    until("the cleanup has run", async || {
        send(client, [Record::to("witness").key("filler").value("x")]).await;
        if key == "retention_ms" {
            // Retention could overtake a consumer.
            return log_start(client, "witness").await > Offset::ZERO;
        }
        let consumer = client.consumer().assign([("witness", 0, Position::Start)]).build().await;
        running::next(&mut consumer.expect("valid settings")).await.offset > Offset::ZERO
    })
    .await;
}

async fn log_start(client: &Client, topic: &str) -> Offset {
    client.admin().offset_range(topic, 0).await.expect("the leader responds").log_start_offset
}

#[tokio::test]
async fn retention_holds_unprocessed_records_and_later_dead_letters_them() {
    let (_running, client, queue) = start("retention_ms", "500").await;
    let mut consumer = queue.consumer().prefetch(1).build();
    submit(&queue, Record::task("failing")).await;
    next(&mut consumer).await.retry_after(HOUR, "busy").await.unwrap();
    fill_and_clean_up(&client, "retention_ms").await;
    assert_eq!(accept(&mut consumer, 6).await, vec!["x".repeat(600); 6]);
    assert_eq!(log_start(&client, "orders").await, Offset::ZERO);

    open(&client, "emails", &[("retention_hold_ms", "1s")]).await;
    let letter = letters(&queue, 1).await.remove(0);
    assert_eq!((&*letter.cause, letter.record.value, letter.incomplete), ("retention", Some("failing".into()), None));
    until("retention proceeds", async || log_start(&client, "orders").await > Offset::ZERO).await;
}

#[tokio::test]
async fn results_failures_delays_and_locks_survive_compaction_and_a_restart() {
    survive_a_restart("cleanup_policy", "compact").await;
}

#[tokio::test]
async fn results_failures_delays_and_locks_survive_retention_and_a_restart() {
    survive_a_restart("retention_ms", "500").await;
}

async fn survive_a_restart(key: &str, value: &str) {
    let (running, client, _) = start(key, value).await;
    let queue = open(&client, "emails", &[("backoff_ms", "0"), ("filter", "key != \"filler\"")]).await;
    let mut consumer = queue.consumer().build();
    let done = submit(&queue, Record::task("a").key("done").message_id("once")).await;
    next(&mut consumer).await.accept_with("result").await.expect("the broker confirms");
    let delayed = submit(&queue, Record::task("delayed").key("delayed").deliver_in(HOUR)).await;
    submit(&queue, Record::task("b").key("failing")).await;
    for reason in ["first", "second \"quoted\""] {
        next(&mut consumer).await.retry(reason).await.expect("the broker confirms");
    }
    let held = next(&mut consumer).await;
    fill_and_clean_up(&client, key).await;

    let _running = running.restart().await;
    assert_eq!(done.result(PATIENCE).await, Ok(Some("result".into())));
    assert_eq!(state(&delayed).await, RecordState::Delayed);
    held.reject("third").await.expect("the broker confirms");
    let letter = letters(&queue, 1).await.remove(0);
    let history: Vec<(&str, &str)> = letter.history.iter().map(|it| (&*it.cause, &*it.reason)).collect();
    assert_eq!(history, [("retry", "first"), ("retry", "second \"quoted\""), ("rejected", "third")]);
    assert!(letter.attempts == 3 && letter.history.iter().all(|it| it.time_ms > 0 && !it.member.is_empty()));
    let duplicate = queue.request(Record::task("a").key("again").message_id("once"), PATIENCE).await;
    assert_eq!(duplicate, Ok("result".into()));
    queue.change_records(0, &[delayed.id().offset], RecordAction::Reset).await.expect("the broker confirms");
    assert_eq!(accept(&mut consumer, 1).await, ["delayed"]);
}
