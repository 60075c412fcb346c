//! Sends keyed records through the client crate, as `KeyedTopic.java` does through Kafka's client.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Buf as _;
use tidelog_benches::spread::percentiles;
use tidelog_benches::{Outcome, broker_process, interrupt};
use tidelog_client::{Consumer, Position, Producer, Record};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::load::{Load, RECORDS_MAX, REPLICAS, VALUE_BYTES};
use crate::replicated::figures::Pass;
use crate::replicated::own_client::{OwnClient, TOPIC};

/// How long the consumer may be behind when the producer has finished.
const PATIENCE: Duration = Duration::from_secs(300);

/// A topic with a default producer, and a consumer of all partitions.
pub(super) struct KeyedTopic {
    producer: Producer,
    consumer: Consumer,
    own: OwnClient,
}

impl KeyedTopic {
    /// Creates the topic, and waits until a record has arrived from each partition.
    pub(super) fn open(bootstrap: &str, partitions: u32) -> Outcome<Self> {
        let own = OwnClient::connect(&broker_process::program()?, bootstrap.to_owned(), partitions)?;
        own.create_topic(REPLICAS, "commit")?;
        let connect = async {
            let producer = own.client.producer().build().await?;
            let mut consumer = own.client.consumer().assign_topic(TOPIC, Position::Start).build().await?;
            for partition in 0..partitions {
                drop(producer.send(Record::to(TOPIC).partition(partition).value(vec![0; VALUE_BYTES])).await?);
            }
            for _ in 0..partitions {
                consumer.next().await.ok_or("the consumer has ended")??;
            }
            Outcome::Ok((producer, consumer))
        };
        let (producer, consumer) = own.runtime.block_on(async { timeout(PATIENCE, connect).await })??;
        Ok(Self { producer, consumer, own })
    }

    /// Sends the load, and waits until the consumer has received all of it.
    pub(super) fn run(&mut self, load: Load) -> Outcome<Pass> {
        let start = Instant::now();
        let producer = self.producer.clone();
        let mut sender =
            self.own.runtime.spawn_blocking(move || Handle::current().block_on(send(&producer, load, start)));
        let mut latency_nanos = Vec::new();
        let mut last_arrival = Duration::ZERO;
        let receive = async {
            let mut sent = None;
            while sent.is_none_or(|sent| latency_nanos.len() < sent) {
                tokio::select! {
                    count = &mut sender, if sent.is_none() => sent = Some(count??),
                    record = self.consumer.next() => {
                        let mut value = record.ok_or("the consumer has ended")??.value.unwrap_or_default();
                        last_arrival = start.elapsed();
                        latency_nanos.push(u64::try_from(last_arrival.as_nanos())? - value.try_get_u64()?);
                    }
                }
            }
            Outcome::Ok(())
        };
        let limit = Duration::from_secs(load.seconds.into()) + PATIENCE;
        self.own.runtime.block_on(async { timeout(limit, receive).await }).map_err(|_| "records are missing")??;
        let records = latency_nanos.len() as f64;
        Ok(Pass {
            records,
            records_per_second: records / last_arrival.as_secs_f64(),
            latency_ms: percentiles(latency_nanos, [500, 990]).map(|nanos| nanos as f64 / 1e6),
        })
    }

    /// Closes producer and consumer, and deletes the topic.
    pub(super) fn close(self) -> Outcome<()> {
        self.own.runtime.block_on(self.producer.close())?;
        self.own.runtime.block_on(self.consumer.close())?;
        self.own.delete_topic()
    }
}

/// Sends records with new keys, and returns their number once all are acknowledged. A value begins with the nanoseconds
/// after `start` at which it was due.
///
/// Needs a thread of its own, which it parks: a Tokio timer would round each wait up to whole milliseconds.
async fn send(producer: &Producer, load: Load, start: Instant) -> Outcome<usize> {
    let duration = Duration::from_secs(load.seconds.into());
    let mut deliveries = Vec::new();
    for number in 0..RECORDS_MAX {
        interrupt::check()?;
        let now = start.elapsed();
        let due = load.rate.records_per_second().map_or(now, |rate| Duration::from_secs(number.into()) / rate);
        if due.max(now) >= duration {
            break;
        }
        while let Some(left) = due.checked_sub(start.elapsed()) {
            thread::park_timeout(left);
        }
        let mut value = vec![0; VALUE_BYTES];
        value[..8].copy_from_slice(&u64::try_from(due.as_nanos())?.to_be_bytes());
        deliveries.push(producer.send(Record::to(TOPIC).key(format!("key-{number}")).value(value)).await?);
    }
    let sent = deliveries.len();
    for delivery in deliveries {
        delivery.await?;
    }
    Ok(sent)
}
