//! The steps that the tests of queues share.

use std::time::Duration;

use tidelog_client::{
    Client, DeadLetter, Job, Queue, QueueConsumer, QueuePartition, Record, RecordSelection, RecordState, Task,
};
use tokio::time::{sleep, timeout};

use crate::running::{PATIENCE, Running};

pub(crate) const HOUR: Duration = Duration::from_secs(3600);

/// Starts a broker with the queue `emails` on the topic `orders`, which has one partition.
pub(crate) async fn start(configs: &[(&str, &str)]) -> (Running, Client, Queue) {
    let (running, client) = Running::with_topic("orders", 1).await;
    let queue = open(&client, "emails", configs).await;
    (running, client, queue)
}

/// Creates or changes a queue on the topic `orders`.
pub(crate) async fn open(client: &Client, name: &str, configs: &[(&str, &str)]) -> Queue {
    let queue = configs.iter().fold(client.queue(name), |queue, (key, value)| queue.config(*key, *value));
    queue.topic("orders").open().await.expect("valid configs")
}

pub(crate) async fn submit(queue: &Queue, record: Record) -> Task {
    queue.submit(record).await.expect("the record is stored")
}

pub(crate) async fn next(consumer: &mut QueueConsumer) -> Job {
    timeout(PATIENCE, consumer.next()).await.expect("a record arrives").expect("open").expect("the queue delivers")
}

/// Accepts the next records, and returns their values.
pub(crate) async fn accept(consumer: &mut QueueConsumer, count: usize) -> Vec<String> {
    let mut values = Vec::new();
    for _ in 0..count {
        let job = next(consumer).await;
        values.push(String::from_utf8_lossy(job.value()).into_owned());
        job.accept().await.expect("the lock is valid");
    }
    values
}

/// Polls a condition until it holds.
pub(crate) async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let polled = async {
        while !holds().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, polled).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

pub(crate) async fn state(task: &Task) -> RecordState {
    task.status().await.expect("the task exists").status.state
}

pub(crate) async fn reaches(task: &Task, wanted: RecordState) {
    until(&format!("{} is {wanted}", task.id()), async || state(task).await == wanted).await;
}

/// Sums one of the queue's counters, selected by `count`, over all partitions.
pub(crate) async fn total(queue: &Queue, count: fn(&QueuePartition) -> u64) -> u64 {
    queue.describe().await.expect("the leaders respond").partitions.iter().map(count).sum()
}

/// Waits until the queue has exactly this many dead letters, and returns them.
pub(crate) async fn letters(queue: &Queue, count: usize) -> Vec<DeadLetter> {
    let (dead, mut letters) = (queue.dead_letters().await.expect("the queue keeps dead letters"), Vec::new());
    until(&format!("there are {count} dead letters"), async || {
        letters = dead.list(RecordSelection::default(), usize::MAX).await.expect("the leader responds");
        letters.len() == count
    })
    .await;
    letters
}

pub(crate) async fn produce(client: &Client, topic: &str, values: impl Iterator<Item = u32>) {
    let producer = client.producer().build().await.expect("valid settings");
    let mut deliveries = Vec::new();
    for value in values {
        let record = Record::to(topic).key(format!("k{value}")).value(value.to_string()).header("n", "1");
        deliveries.push(producer.send(record).await.expect("the buffer has room"));
    }
    for delivery in deliveries {
        delivery.await.expect("the record is stored");
    }
    producer.close().await.expect("the producer closes");
}

pub(crate) fn number(value: Option<&[u8]>) -> u32 {
    std::str::from_utf8(value.expect("a value")).expect("text").parse().expect("a number")
}
