//! Runs Tidelog as applications use it: a release build of the broker in its own process, and the client crate in this
//! process.
//!
//! Producers and consumers have their default settings unless a table row names others.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::process;
use std::time::{Duration, Instant};

use tidelog_benches::Outcome;
use tidelog_benches::broker_process;
use tidelog_benches::process_usage::ProcessUsage;
use tidelog_benches::raw::wait_for_space;
use tidelog_client::{
    Client, ConsumerBuilder, Delivery, IsolationLevel, NewTopic, Offset, OffsetSpec, Position, Producer,
    ProducerBuilder, Record,
};
use tidelog_testkit::{BrokerProcess, PATIENCE};
use tokio::runtime::Runtime;

/// The broker and its client.
#[derive(Debug)]
pub(crate) struct Tidelog {
    pub(crate) runtime: Runtime,
    pub(crate) client: Client,
    pub(crate) broker: BrokerProcess,
    data_dir: PathBuf,
    topics: Cell<u32>,
}

/// The cost of producing records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Produced {
    /// Time from the first record to the last acknowledgement.
    pub(crate) time: Duration,
    /// CPU seconds used by the broker (index 0) and by this program (index 1), which mostly runs the client crate.
    pub(crate) cpu: [f64; 2],
}

/// The result of reading a topic.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Consumed {
    pub(crate) records: u64,
    /// Bytes of record values that were read. When whole batches are read, this is 0 and `batch_bytes` is set instead.
    pub(crate) value_bytes: u64,
    pub(crate) batch_bytes: u64,
    pub(crate) batches: u64,
    /// Time from building the consumer to the last record.
    pub(crate) time: Duration,
    /// CPU seconds used by the broker (index 0) and by this program (index 1), which mostly runs the client crate.
    pub(crate) cpu: [f64; 2],
}

/// What a consumer reads.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reading {
    /// Single decoded records.
    Records,
    /// Encoded batches.
    Batches,
}

impl Tidelog {
    /// Starts a broker in a folder below `dir`, and connects to it.
    pub(crate) fn start(dir: &Path) -> Outcome<Self> {
        Self::start_with(dir.join("broker"), &[], async |address| Ok(Client::connect(address).await?))
    }

    /// Starts a broker with these configs, and calls `connect` with its address.
    pub(crate) fn start_with(
        data_dir: PathBuf,
        configs: &[(&str, &str)],
        connect: impl AsyncFnOnce(&str) -> Outcome<Client>,
    ) -> Outcome<Self> {
        let broker = broker_process::start(&data_dir, configs)?;
        // Use Tokio's multi-threaded runtime, as a typical application does.
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        let client = runtime.block_on(connect(&broker.address))?;
        Ok(Self { runtime, client, broker, data_dir, topics: Cell::new(0) })
    }

    /// Closes the client and stops the broker.
    pub(crate) fn stop(self) -> Outcome<()> {
        let Self { runtime, client, broker, .. } = self;
        drop(client);
        // Dropping the runtime closes the client's connections. Otherwise the broker would wait for them during its
        // shutdown.
        drop(runtime);
        broker.process.stop(PATIENCE)?;
        Ok(())
    }

    /// Returns the address of the broker.
    pub(crate) fn address(&self) -> &str {
        &self.broker.address
    }

    /// Returns the data directory of the broker.
    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Creates a topic with a unique name and these configs.
    pub(crate) fn create_topic(&self, partitions: u32, configs: &[(&str, &str)]) -> Outcome<String> {
        let number = self.topics.get() + 1;
        self.topics.set(number);
        let name = format!("topic-{number}");
        let topic = NewTopic::new(&name).partitions(partitions);
        let topic = configs.iter().fold(topic, |topic, (key, value)| topic.config(*key, *value));
        self.runtime.block_on(self.client.admin().create_topic(topic))?;
        Ok(name)
    }

    /// Deletes a topic, and waits until its disk space is free.
    pub(crate) fn delete_topic(&self, topic: &str) -> Outcome<()> {
        self.runtime.block_on(self.client.admin().delete_topic(topic))?;
        Ok(wait_for_space(&self.data_dir)?)
    }

    /// Creates a producer and sends one record, so that it is connected and has a producer id.
    pub(crate) fn warm_producer(
        &self,
        topic: &str,
        configure: impl FnOnce(ProducerBuilder) -> ProducerBuilder,
    ) -> Outcome<Producer> {
        self.runtime.block_on(async {
            let producer = configure(self.client.producer()).build().await?;
            producer.send(Record::to(topic)).await?.await?;
            Ok(producer)
        })
    }

    /// Sends all records, and waits for all acknowledgements.
    pub(crate) fn produce(&self, producer: Producer, records: Vec<Record>) -> Outcome<Produced> {
        let before = self.cpu_since([0.0; 2])?;
        let sending = async { tokio::spawn(send_all(producer, records)).await? };
        let (time, deliveries, producer) = self.runtime.block_on(sending)?;
        let cpu = self.cpu_since(before)?;
        self.runtime.block_on(async {
            for delivery in deliveries {
                delivery.await?;
            }
            producer.close().await?;
            Outcome::Ok(())
        })?;
        Ok(Produced { time, cpu })
    }

    /// Reads a topic up to its current end.
    pub(crate) fn consume(&self, topic: &str, partitions: u32, reading: Reading) -> Outcome<Consumed> {
        let ends = self.runtime.block_on(ends(&self.client, topic, partitions))?;
        let mut consumer = self.client.consumer();
        for (partition, end) in (0..).zip(ends) {
            consumer = consumer.assign_until(topic, partition, Position::Start, end);
        }
        let before = self.cpu_since([0.0; 2])?;
        let mut consumed = self.runtime.block_on(async {
            match reading {
                Reading::Records => tokio::spawn(read_records(consumer)).await?,
                Reading::Batches => tokio::spawn(read_batches(consumer)).await?,
            }
        })?;
        consumed.cpu = self.cpu_since(before)?;
        Ok(consumed)
    }

    fn cpu_since(&self, before: [f64; 2]) -> Outcome<[f64; 2]> {
        let client = ProcessUsage::of(process::id())?.cpu_seconds;
        Ok([ProcessUsage::of(self.broker.process.0.id())?.cpu_seconds - before[0], client - before[1]])
    }
}

impl Consumed {
    /// Adds the result of another consumer that ran after this one.
    pub(crate) fn add(&mut self, other: Self) {
        self.records += other.records;
        self.value_bytes += other.value_bytes;
        self.batch_bytes += other.batch_bytes;
        self.batches += other.batches;
        self.time += other.time;
        self.cpu = [self.cpu[0] + other.cpu[0], self.cpu[1] + other.cpu[1]];
    }
}

/// Returns the log end offset of each partition.
pub(crate) async fn ends(client: &Client, topic: &str, partitions: u32) -> Outcome<Vec<Offset>> {
    let latest = OffsetSpec::Latest(IsolationLevel::ReadUncommitted);
    let queries = (0..partitions).map(|partition| (topic, partition, latest));
    let found = client.admin().list_offsets(queries).await;
    found.into_iter().map(|listed| Ok(listed?.offset.unwrap_or(Offset::ZERO))).collect()
}

async fn send_all(producer: Producer, records: Vec<Record>) -> Outcome<(Duration, Vec<Delivery>, Producer)> {
    let mut deliveries = Vec::with_capacity(records.len());
    let start = Instant::now();
    for record in records {
        deliveries.push(producer.send(record).await?);
    }
    producer.flush().await?;
    Ok((start.elapsed(), deliveries, producer))
}

async fn read_records(consumer: ConsumerBuilder) -> Outcome<Consumed> {
    let start = Instant::now();
    let mut consumer = consumer.build().await?;
    let mut consumed = Consumed::default();
    while let Some(record) = consumer.next().await.transpose()? {
        consumed.records += 1;
        consumed.value_bytes += record.value.map_or(0, |value| value.len() as u64);
    }
    consumed.time = start.elapsed();
    consumer.close().await?;
    Ok(consumed)
}

async fn read_batches(consumer: ConsumerBuilder) -> Outcome<Consumed> {
    let start = Instant::now();
    let mut consumer = consumer.build().await?;
    let mut consumed = Consumed::default();
    while let Some(batch) = consumer.next_batch().await.transpose()? {
        consumed.batches += 1;
        consumed.records += u64::from(batch.stored().header().record_count());
        consumed.batch_bytes += batch.stored().bytes().len() as u64;
    }
    consumed.time = start.elapsed();
    consumer.close().await?;
    Ok(consumed)
}
