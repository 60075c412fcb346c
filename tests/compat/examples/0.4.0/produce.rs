//! Sends the lines of the standard input as records: `produce orders [HOST:PORT] < lines.txt`.

#![forbid(unsafe_code)]

use std::error::Error;
use std::io::{self, BufRead};

use tidelog_client::{Client, Compression, Record};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().ok_or("usage: produce TOPIC [HOST:PORT] < lines")?;
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:7420".to_owned());
    let client = Client::connect(&address).await?;
    let producer = client.producer().compression(Compression::Lz4).build().await?;

    let mut last = None;
    for line in io::stdin().lock().lines() {
        // Waits for room in the buffer, not for the acknowledgement.
        last = Some(producer.send(Record::to(&topic).value(line?)).await?);
    }
    producer.flush().await?;
    if let Some(delivery) = last {
        let stored = delivery.await?;
        // The offset is unknown if an earlier try was stored and its acknowledgement was lost.
        let offset = stored.offset.map_or("unknown".to_owned(), |offset| offset.to_string());
        println!("the last line is in partition {} at offset {offset}", stored.partition);
    }
    producer.close().await?;
    Ok(())
}
