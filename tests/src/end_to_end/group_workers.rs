//! Concurrent processing in a consumer group.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::convert::Infallible;
use std::time::Duration;

use tidelog_client::{
    AutoCommit, Client, ConsumedRecord, ConsumerBuilder, GroupWorker, GroupWorkerError, Position, Record,
};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::queues::steps::{HOUR, until};
use crate::running::{PATIENCE, Running, next, send};

/// A worker whose handlers end when the test says so.
struct Steered {
    started: mpsc::Receiver<Handler>,
    task: JoinHandle<Result<(), GroupWorkerError<&'static str>>>,
}

/// A running handler. It panics if this is dropped.
struct Handler {
    record: ConsumedRecord,
    result: oneshot::Sender<Result<(), &'static str>>,
}

impl Steered {
    fn start(worker: GroupWorker) -> Self {
        let (sender, started) = mpsc::channel(100);
        let task = tokio::spawn(worker.run(move |record| {
            let (result, decided) = oneshot::channel();
            drop(sender.try_send(Handler { record, result }));
            async { decided.await.unwrap() }
        }));
        Self { started, task }
    }

    /// Returns the next handler, which must have this offset.
    async fn next(&mut self, offset: u64) -> Handler {
        let handler = timeout(PATIENCE, self.started.recv()).await.unwrap().unwrap();
        assert_eq!(handler.record.offset.get(), offset);
        handler
    }
}

impl Handler {
    fn succeed(self) {
        self.result.send(Ok(())).unwrap();
    }
}

/// Starts a broker with one record for each of the keys in each partition.
async fn start(partitions: u32, keys: &[&'static str]) -> (Running, Client) {
    let (running, client) = Running::with_topic("t", partitions).await;
    for partition in 0..partitions {
        send(&client, keys.iter().map(|key| Record::to("t").partition(partition).key(*key))).await;
    }
    (running, client)
}

fn member(client: &Client) -> ConsumerBuilder {
    client.consumer().group("g").subscribe(["t"]).start(Position::Start).session_timeout(Duration::from_secs(120))
}

async fn committed(client: &Client) -> u64 {
    client.admin().describe_group("g").await.unwrap().partitions[0].committed.as_ref().unwrap().offset.get()
}

/// `try_for_each_concurrent` on the consumer's stream committed records whose work had failed.
#[tokio::test]
async fn a_worker_keeps_the_order_of_keys_and_commits_only_the_finished_prefix() {
    let (_running, client) = start(1, &["a", "b", "a", "c", "b"]).await;
    let mut worker = Steered::start(member(&client).worker().concurrency(8));
    let first = worker.next(0).await;
    let failing = worker.next(1).await;
    worker.next(3).await.succeed();
    first.succeed();
    worker.next(2).await.succeed();
    failing.result.send(Err("the database is down")).unwrap();
    assert_eq!(worker.task.await.unwrap().unwrap_err().to_string(), "t/0 at offset 1: the database is down");
    assert!(worker.started.recv().await.is_none(), "the failed record blocks its key");
    assert_eq!(committed(&client).await, 1);

    let mut worker = Steered::start(member(&client).worker());
    worker.next(1).await.succeed();
    drop(worker.next(2).await);
    assert!(worker.task.await.unwrap_err().is_panic());
    assert_eq!(committed(&client).await, 2);

    let all_committed = until("all records are committed", async || committed(&client).await == 5);
    member(&client).worker().run_until(all_committed, |_| async { Ok::<_, Infallible>(()) }).await.unwrap();
}

#[tokio::test]
async fn a_handler_that_hangs_does_not_hide_the_error_of_another() {
    let (_running, client) = start(1, &["a", "b", "c"]).await;
    let mut worker = Steered::start(member(&client).rebalance_timeout(Duration::from_secs(2)).worker().concurrency(2));
    worker.next(0).await.succeed();
    let _hanging = worker.next(1).await;
    worker.next(2).await.result.send(Err("down")).unwrap();
    let ended = timeout(PATIENCE, worker.task).await.unwrap().unwrap();
    assert_eq!(ended.unwrap_err().to_string(), "t/0 at offset 2: down");
    assert_eq!(committed(&client).await, 1);
}

#[tokio::test]
async fn a_partition_moves_only_after_its_running_handlers_have_ended() {
    let (_running, client) = start(2, &["a"]).await;
    let mut worker = Steered::start(member(&client).worker().concurrency(2).prefetch(2));
    let handlers = [worker.next(0).await, worker.next(0).await];
    let mut successor = member(&client).build().await.unwrap();
    let mut rebalances = successor.rebalances().await.unwrap();
    until("both are members", async || client.admin().describe_group("g").await.unwrap().members.len() == 2).await;
    handlers.into_iter().for_each(Handler::succeed);
    timeout(PATIENCE, rebalances.next()).await.unwrap();
    send(&client, [0, 1].map(|partition| Record::to("t").partition(partition))).await;
    assert_eq!(next(&mut successor).await.offset.get(), 1);
}

#[tokio::test]
async fn commit_marked_leaves_out_the_unmarked_records() {
    let (_running, client) = start(1, &["a", "b", "c"]).await;
    let mut consumer = member(&client).auto_commit(AutoCommit::Marked, HOUR).build().await.unwrap();
    let records = [next(&mut consumer).await, next(&mut consumer).await, next(&mut consumer).await];
    consumer.mark_processed(&records[0]);
    consumer.commit_marked().await.unwrap();
    assert_eq!(committed(&client).await, 1);
}

/// Sends the records of one partition in few batches.
async fn send_backlog(client: &Client, partition: u32, count: usize, value_bytes: usize) {
    let producer = client.producer().build().await.unwrap();
    let value = vec![b'v'; value_bytes];
    let record = tidelog_client::RecordRef::new().partition(partition).key("device").value(&value);
    producer.send_all("t", &vec![record; count]).await.unwrap().await.unwrap();
}

/// Regression: the first batch used up the prefetch, so one handler ran while seven partitions waited.
#[tokio::test]
async fn a_backlog_with_one_key_in_each_partition_keeps_all_handlers_busy() {
    let (_running, client) = Running::with_topic("t", 4).await;
    for partition in 0..4 {
        send_backlog(&client, partition, 1_000, 1).await;
    }
    let mut worker = Steered::start(member(&client).worker().concurrency(4));
    let mut handlers = Vec::new();
    for _ in 0..4 {
        handlers.push(worker.next(0).await);
    }
}

#[tokio::test]
async fn a_partition_that_fills_the_buffer_does_not_stop_the_others_and_loses_no_record() {
    let (_running, client) = Running::with_topic("t", 2).await;
    send_backlog(&client, 0, 600, 10_000).await;
    let mut worker = Steered::start(member(&client).buffer_bytes(2_000_000).worker().concurrency(2));
    let slow = worker.next(0).await;
    for offset in 0..50 {
        send_backlog(&client, 1, 1, 100_000).await;
        worker.next(offset).await.succeed();
    }
    slow.succeed();
    for offset in 1..600 {
        worker.next(offset).await.succeed();
    }
    until("all records are committed", async || committed(&client).await == 600).await;
}
