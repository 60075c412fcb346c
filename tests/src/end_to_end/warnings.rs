//! The client logs a warning whenever it gives up work.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_client::{Client, NewTopic, Offset, Position, Record};
use tokio::runtime::Builder;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::dispatcher::DefaultGuard;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Level};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use super::queues::steps::{self, accept, submit, until};
use crate::running::{PATIENCE, Running, next, send};

/// The warnings of the clients on one thread.
#[derive(Clone, Default)]
pub(super) struct Warnings(Arc<Mutex<Vec<u8>>>);

impl Warnings {
    /// Collects the warnings of this thread, until the result is dropped.
    pub(super) fn collect(&self) -> (DefaultGuard, Dispatch) {
        self.collect_from(Level::WARN)
    }

    /// Like [`Warnings::collect`], for the events of `level` and above.
    fn collect_from(&self, level: Level) -> (DefaultGuard, Dispatch) {
        // While `tracing` knows only one subscriber, a thread without it can disable an event for all threads.
        let second = Dispatch::new(NoSubscriber::default());
        let warnings = self.clone();
        let lines = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(move || warnings.clone());
        let of_client = Targets::new().with_target("tidelog_client", level);
        (tracing_subscriber::registry().with(lines).with(of_client).set_default(), second)
    }

    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(&self.0.lock()).into_owned()
    }

    pub(super) async fn wait_for(&self, text: &str) {
        until(&format!("the client warns: {text}"), async || self.text().contains(text)).await;
    }
}

impl io::Write for Warnings {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Regression: `main` returned without `close`, and nothing reported the lost records.
#[tokio::test]
async fn a_producer_that_ends_with_its_runtime_counts_its_unsent_records() {
    let (running, _client) = Running::with_topic("t", 1).await;
    let address = running.broker.address().to_string();
    let main = move || {
        let warnings = Warnings::default();
        let _collecting = warnings.collect();
        Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let producer = Client::connect(address).await.unwrap().producer().build().await.unwrap();
            producer.send(Record::to("t")).await.unwrap().await.unwrap();
            for _ in 0..7 {
                drop(producer.send(Record::to("t")).await.unwrap());
            }
        });
        warnings.text()
    };
    let warnings = spawn_blocking(main).await.unwrap();
    assert!(warnings.contains("producer stopped with unacknowledged records") && warnings.contains("=7"), "{warnings}");
}

#[tokio::test]
async fn a_producer_warns_of_failed_records_whose_deliveries_were_dropped() {
    let warnings = Warnings::default();
    let _collecting = warnings.collect();
    let (_running, client) = Running::with_topic("t", 1).await;
    client.admin().create_topic(NewTopic::new("keyed").config("cleanup_policy", "compact")).await.unwrap();
    let producer = client.producer().build().await.unwrap();
    producer.send(Record::to("keyed")).await.unwrap().await.unwrap_err();
    assert_eq!(warnings.text(), "", "the application has received this error");
    drop(producer.send(Record::to("keyed")).await.unwrap());
    warnings.wait_for("records failed after their deliveries were dropped").await;
}

/// Regression: the record waited for the whole delivery timeout, without a warning.
#[tokio::test]
async fn a_producer_warns_during_an_outage_and_gives_up_when_another_cluster_answers() {
    let warnings = Warnings::default();
    let _collecting = warnings.collect();
    let (running, client) = Running::with_topic("t", 1).await;
    let address = running.broker.address().to_string();
    let producer = client.producer().delivery_timeout(PATIENCE * 10).build().await.unwrap();
    producer.send(Record::to("t")).await.unwrap().await.unwrap();
    running.stop().await;
    let delivery = producer.send(Record::to("t")).await.unwrap();
    warnings.wait_for("cannot write, retrying").await;

    let _other_cluster = Running::start(&[("listen", &address)]).await;
    let error = timeout(PATIENCE, delivery).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("belongs to cluster"), "{error}");
}

/// Regression: an outage never ended, so brief ones that followed each other were logged as one of 10 s.
#[tokio::test]
async fn the_outage_of_a_queue_member_ends_when_its_leader_answers() {
    let events = Warnings::default();
    let _collecting = events.collect_from(Level::INFO);
    let (running, _client, queue) = steps::start(&[]).await;
    let mut consumer = queue.consumer().build();
    submit(&queue, Record::task("before")).await;
    accept(&mut consumer, 1).await;

    let _running = running.restart_after(events.wait_for("cannot read, retrying")).await;
    submit(&queue, Record::task("after")).await;
    assert_eq!(accept(&mut consumer, 1).await, ["after"]);
    events.wait_for("reading resumed").await;
}

/// Regression: the state stayed `Reading`, and nothing was logged.
#[tokio::test]
async fn a_stopped_partition_shows_in_the_state_and_in_the_log() {
    let warnings = Warnings::default();
    let _collecting = warnings.collect();
    let (_running, client) = Running::with_topic("t", 1).await;
    send(&client, [Record::to("t")]).await;
    let mut member = client.consumer().group("g").subscribe(["t"]).start(Position::Start).build().await.unwrap();
    next(&mut member).await;
    member.seek("t", 0, Position::Offset(Offset::new(500))).unwrap();
    timeout(PATIENCE, member.next()).await.unwrap().unwrap().unwrap_err();
    assert_eq!(member.state().to_string(), "not reading t/0 after an error");
    warnings.wait_for("offset 500 is out of range").await;

    member.seek("t", 0, Position::Start).unwrap();
    next(&mut member).await;
    assert_eq!(member.state().to_string(), "reading");
}

#[tokio::test]
async fn a_consumer_warns_if_it_creates_its_topic() {
    let warnings = Warnings::default();
    let _collecting = warnings.collect();
    let running = Running::start(&[("auto_create_topics", "true")]).await;
    running.client().await.consumer().assign([("ordres", 0, Position::Start)]).build().await.unwrap();
    running.client().await.consumer().assign([("ordres", 0, Position::Start)]).build().await.unwrap();
    assert_eq!(warnings.text().matches("assigned topic did not exist").count(), 1);
}

#[tokio::test]
async fn a_member_warns_of_a_record_that_its_application_does_not_finish() {
    let warnings = Warnings::default();
    let _collecting = warnings.collect();
    let (running, client) = Running::with_topic("t", 1).await;
    send(&client, [Record::to("t")]).await;
    let client = Client::builder(running.broker.address().to_string()).stall_timeout(std::time::Duration::from_secs(2));
    let member = client.connect().await.unwrap().consumer().group("g").subscribe(["t"]).start(Position::Start);
    let mut member = member.build().await.unwrap();
    next(&mut member).await;
    warnings.wait_for("the application has not finished a record").await;
}
