//! Reads a topic as a member of a group, and prints rebalances: `group orders billing [HOST:PORT]`. Start a second
//! instance to see a rebalance.

#![forbid(unsafe_code)]

use std::error::Error;

use tidelog_client::{Client, Position, Rebalance};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let (topic, group) = arguments.next().zip(arguments.next()).ok_or("usage: group TOPIC GROUP [HOST:PORT]")?;
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:7420".to_owned());
    let client = Client::connect(&address).await?;
    let mut consumer = client.consumer().group(group).subscribe([topic]).start(Position::Start).build().await?;
    if let Some(mut rebalances) = consumer.rebalances().await {
        tokio::spawn(async move {
            while let Some(rebalance) = rebalances.next().await {
                match rebalance {
                    Rebalance::Assigned { partitions, .. } => {
                        println!("assigned {} partitions", partitions.len());
                    }
                    // Dropping the revocation releases the partitions to other members.
                    Rebalance::Revoked(revocation) => println!("revoked {} partitions", revocation.partitions().len()),
                    Rebalance::Lost(partitions) => println!("session expired, lost {} partitions", partitions.len()),
                }
            }
        });
    }
    while let Some(record) = consumer.next().await.transpose()? {
        println!("{}/{}: {:?}", record.partition, record.offset, record.value);
    }
    consumer.close().await?;
    Ok(())
}
