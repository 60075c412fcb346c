//! Reads the existing records of a topic batch by batch, then exits: `replay_range orders [HOST:PORT]`.

#![forbid(unsafe_code)]

use std::error::Error;

use futures_util::StreamExt;
use tidelog_client::{Client, Position};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().ok_or("usage: replay_range TOPIC [HOST:PORT]")?;
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:7420".to_owned());
    let client = Client::connect(&address).await?;

    let mut batches = client.consumer().replay(topic, Position::Start).build().await?.into_batches();
    let mut count = 0;
    while let Some(batch) = batches.next().await.transpose()? {
        for record in batch.records()? {
            let record = record?;
            count += 1;
            println!("{}/{} {} bytes", record.partition, record.offset, record.value.map_or(0, |value| value.len()));
        }
    }
    println!("{count} records");
    batches.into_records().close().await?;
    Ok(())
}
