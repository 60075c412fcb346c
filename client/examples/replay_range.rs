//! Prints the records of the last hour in the order of time, then exits: `replay_range orders [HOST:PORT]`.

#![forbid(unsafe_code)]

use std::error::Error;
use std::time::{Duration, SystemTime};

use tidelog_client::Client;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().ok_or("usage: replay_range TOPIC [HOST:PORT]")?;
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:7420".to_owned());
    let client = Client::connect(&address).await?;

    let to = SystemTime::now();
    let from = to - Duration::from_secs(3600);
    let mut replay = client.replay(topic).from(from).to(to).merge_by_time().build().await?;
    while let Some(record) = replay.next().await.transpose()? {
        let bytes = record.value.map_or(0, |value| value.len());
        println!("{} {}/{} {bytes} bytes", record.timestamp_ms, record.partition, record.offset);
    }
    println!("{} records", replay.progress().records);
    Ok(())
}
