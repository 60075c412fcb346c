//! A constant load of numbered records.
//!
//! One producer sends the records and retries without limit, so record N of a partition must be stored at offset N. A
//! consumer must read every number once and in order.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tidelog_client::{Client, Consumer, NewTopic, Partitioning, Position, Producer, Record};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::until;

/// The topic to which the numbered records are sent.
pub const LOAD_TOPIC: &str = "load";

/// The maximum number of records in flight per partition. It exceeds what the producer sends during any fault.
const IN_FLIGHT_MAX: usize = 100_000;

/// The producer's delivery timeout. It is longer than any fault, so no send fails.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(600);

/// The numbers of acknowledged and of read records, by partition.
#[derive(Debug, Default)]
struct Observed {
    acks: Vec<u64>,
    reads: Vec<u64>,
}

/// A running producer and consumer.
#[derive(Debug)]
pub struct Load {
    observed: Arc<Mutex<Observed>>,
    is_over: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

fn lock(observed: &Mutex<Observed>) -> MutexGuard<'_, Observed> {
    observed.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Load {
    /// Creates the topic. Then keeps sending one record to each partition, waiting for `pause` in between.
    ///
    /// # Panics
    /// Panics if the topic exists, or the cluster does not respond.
    pub async fn start(client: &Client, partitions: u32, pause: Duration) -> Self {
        client.admin().create_topic(NewTopic::new(LOAD_TOPIC).partitions(partitions)).await.expect("a new topic");
        let producer = client.producer().partitioning(Partitioning::Manual).delivery_timeout(DELIVERY_TIMEOUT);
        let producer = Arc::new(producer.build().await.expect("valid settings"));
        let start = (0..partitions).map(|partition| (LOAD_TOPIC, partition, Position::Start));
        let consumer = client.consumer().assign(start).build().await.expect("partitions that exist");
        let none = || vec![0; partitions as usize];
        let observed = Arc::new(Mutex::new(Observed { acks: none(), reads: none() }));
        let mut load = Self { observed, is_over: Arc::default(), tasks: JoinSet::new() };
        for partition in 0..partitions {
            let (observed, is_over) = (Arc::clone(&load.observed), Arc::clone(&load.is_over));
            load.tasks.spawn(send(Arc::clone(&producer), partition, pause, observed, is_over));
        }
        load.tasks.spawn(read(consumer, Arc::clone(&load.observed)));
        load
    }

    /// Panics if the producer or the consumer has found an error.
    fn check(&mut self) {
        while let Some(ended) = self.tasks.try_join_next() {
            ended.expect("every record is stored and read once and in order");
        }
    }

    /// Waits until every partition has acknowledged and delivered new records, so that any outage is over before the
    /// next fault.
    ///
    /// # Panics
    /// Panics if a partition makes no progress, or a record is lost, repeated or out of order.
    pub async fn progress(&mut self, after: &str) {
        let counts = |load: &Self| -> Vec<u64> {
            let observed = lock(&load.observed);
            observed.acks.iter().chain(&observed.reads).copied().collect()
        };
        let before = counts(self);
        until(&format!("every partition makes progress after {after}"), async || {
            self.check();
            counts(self).iter().zip(&before).all(|(now, before)| now > before).then_some(())
        })
        .await;
    }

    /// Stops the producer, waits until the consumer has read all records, and returns their number.
    ///
    /// # Panics
    /// Panics if a record is lost, repeated or out of order.
    pub async fn finish(mut self) -> u64 {
        self.is_over.store(true, Ordering::Relaxed);
        until("the consumer has read all records", async || {
            self.check();
            let (acked, read) = {
                let observed = lock(&self.observed);
                (observed.acks.iter().sum::<u64>(), observed.reads.iter().sum::<u64>())
            };
            // If the consumer's task is the only one left, all records have been sent.
            let is_sent = self.tasks.len() == 1;
            assert!(!is_sent || read <= acked, "{read} records were read, {acked} were acknowledged");
            (is_sent && read == acked).then_some(acked)
        })
        .await
    }
}

async fn send(
    producer: Arc<Producer>,
    partition: u32,
    pause: Duration,
    observed: Arc<Mutex<Observed>>,
    is_over: Arc<AtomicBool>,
) {
    let sent = stream::unfold(0_u64, move |number| {
        let (producer, is_over) = (Arc::clone(&producer), Arc::clone(&is_over));
        async move {
            sleep(pause).await;
            if is_over.load(Ordering::Relaxed) {
                return None;
            }
            let record = Record::to(LOAD_TOPIC).partition(partition).value(number.to_string());
            let delivery = producer.send(record).await.expect("the buffer has room");
            let acked = async move { delivery.await.expect("the producer retries") };
            Some((acked, number + 1))
        }
    });
    let mut acked = pin!(sent.buffered(IN_FLIGHT_MAX).enumerate());
    while let Some((number, stored)) = acked.next().await {
        // A broker that detects a duplicate may no longer know the offset of the first copy.
        if let Some(offset) = stored.offset {
            assert_eq!(offset.get(), number as u64, "record {number} of partition {partition}");
        }
        lock(&observed).acks[partition as usize] += 1;
    }
}

async fn read(mut consumer: Consumer, observed: Arc<Mutex<Observed>>) {
    while let Some(record) = consumer.next().await {
        let record = record.expect("stored records are readable");
        let partition = record.partition.get();
        let mut observed = lock(&observed);
        let count = &mut observed.reads[partition as usize];
        let value = record.value.as_deref().map(String::from_utf8_lossy);
        let expected = *count;
        assert_eq!(
            (record.offset.get(), value),
            (expected, Some(expected.to_string().into())),
            "partition {partition}"
        );
        *count += 1;
    }
}
