//! Reads the new records of one partition: `consume orders [PARTITION [HOST:PORT]]`.

#![forbid(unsafe_code)]

use std::error::Error;

use tidelog_client::{Client, OutOfRange, Position};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().ok_or("usage: consume TOPIC [PARTITION [HOST:PORT]]")?;
    let partition = arguments.next().map_or(Ok(0), |number| number.parse())?;
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:7420".to_owned());

    let client = Client::connect(&address).await?;
    let mut consumer = client
        .consumer()
        .assign([(topic, partition, Position::End)])
        .out_of_range(OutOfRange::Earliest)
        .build()
        .await?;
    while let Some(record) = consumer.next().await.transpose()? {
        let value = record.value.as_deref().map(String::from_utf8_lossy);
        println!("{} {}", record.offset, value.unwrap_or_default());
    }
    consumer.close().await?;
    Ok(())
}
