//! The program of `docs/develop/rust/produce.md`.

#![forbid(unsafe_code)]

use serde::Serialize;
use tidelog_client::{Client, Compression, NewTopic, Offset, Record};

#[derive(Serialize)]
struct Payment {
    cents: u32,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let bootstrap = std::env::var("TIDELOG_BOOTSTRAP").unwrap_or_else(|_| "127.0.0.1:7420".to_owned());
    let client = Client::connect(bootstrap).await?;
    client.admin().create_topic_if_missing(NewTopic::new("payments").partitions(3)).await?;

    // One producer serves all topics and tasks. Its clones share one buffer.
    let producer = client.producer().compression(Compression::Lz4).build().await?;

    // One record: `send` waits for room in the buffer, and the delivery waits for the acknowledgement.
    let record = Record::to("payments").key("ana").header("currency", "EUR").json(&Payment { cents: 250 })?;
    let delivery = producer.send(record).await?;
    match delivery.await {
        Ok(stored) => {
            println!("stored in partition {} at offset {:?}", stored.partition, stored.offset.map(Offset::get));
        }
        Err(error) if error.may_be_stored() => anyhow::bail!("the payment may or may not be stored: {error}"),
        Err(error) => anyhow::bail!("the payment is not stored: {error}"),
    }

    // Many records: drop the deliveries, so that the records travel in batches.
    for cents in 1..=10_000 {
        let record = Record::to("payments").key(format!("customer-{}", cents % 100)).json(&Payment { cents })?;
        drop(producer.send(record).await?);
    }
    // Waits for all records, and fails if one has failed whose delivery was dropped.
    producer.flush().await?;
    println!("stored 10000 more");

    producer.close().await?;
    Ok(())
}
