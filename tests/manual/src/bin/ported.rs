//! The program of `docs/develop/rust/from-rdkafka.md`.

#![forbid(unsafe_code)]

use std::time::Duration;

use tidelog_client::partitioner::{PartitionRequest, Partitioner, Sticky};
use tidelog_client::{AutoCommit, Client, NewTopic, OutOfRange, PartitionId, Partitioning, Position, Record};

/// Chooses the same partition for a key as librdkafka's default partitioner.
#[derive(Debug, Default)]
struct Crc32 {
    without_key: Sticky,
}

impl Partitioner for Crc32 {
    fn partition(&mut self, request: &PartitionRequest<'_>) -> PartitionId {
        match request.key {
            Some(key) if !key.is_empty() => PartitionId::new(crc32fast::hash(key) % request.partition_count),
            _ => self.without_key.partition(request),
        }
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let bootstrap = std::env::var("TIDELOG_BOOTSTRAP").unwrap_or_else(|_| "127.0.0.1:7420".to_owned());
    let client = Client::connect(bootstrap).await?; // bootstrap.servers
    client.admin().create_topic_if_missing(NewTopic::new("readings").partitions(3)).await?;

    let producer = client
        .producer()
        .partitioning(Partitioning::Own(Box::new(Crc32::default()))) // partitioner=consistent_random
        .delivery_timeout(Duration::from_secs(300)) // message.timeout.ms=300000
        .build()
        .await?;
    let delivery = producer.send(Record::to("readings").key("boiler").value("71")).await?; // send_result
    println!("stored in partition {}", delivery.await?.partition);
    producer.close().await?; // flush

    let mut consumer = client
        .consumer()
        .group("dashboard") // group.id
        .subscribe(["readings"])
        .start(Position::Start) // auto.offset.reset=earliest, for a new group
        .out_of_range(OutOfRange::Earliest) // auto.offset.reset=earliest, for deleted records
        .auto_commit(AutoCommit::Marked, Duration::from_secs(5)) // enable.auto.offset.store=false
        .build()
        .await?;
    if let Some(record) = consumer.next().await.transpose()? {
        let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
        println!("read {value} at offset {}", record.offset);
        consumer.mark_processed(&record); // store_offset_from_message
    }
    consumer.close().await?;
    Ok(())
}
