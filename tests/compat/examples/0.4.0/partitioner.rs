//! Sends large records to the last partition, and partitions the rest by key: `partitioner orders [HOST:PORT]`.

#![forbid(unsafe_code)]

use std::error::Error;

use tidelog_client::partitioner::{KeyHash, PartitionRequest, Partitioner};
use tidelog_client::{Client, PartitionId, Partitioning, Record};

/// Records of at least this size count as large.
const LARGE_BYTES: usize = 100_000;

#[derive(Debug, Default)]
struct LargeApart {
    others: KeyHash,
}

impl Partitioner for LargeApart {
    fn partition(&mut self, request: &PartitionRequest<'_>) -> PartitionId {
        if request.record_bytes >= LARGE_BYTES {
            return PartitionId::new(request.partition_count - 1);
        }
        self.others.partition(request)
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().ok_or("usage: partitioner TOPIC [HOST:PORT]")?;
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:7420".to_owned());
    let client = Client::connect(&address).await?;
    let own = Partitioning::Own(Box::new(LargeApart::default()));
    let producer = client.producer().partitioning(own).build().await?;

    let small = producer.send(Record::to(&topic).key("k").value("small")).await?;
    let large = producer.send(Record::to(&topic).key("k").value(vec![b'x'; LARGE_BYTES])).await?;
    println!("small: partition {}, large: partition {}", small.await?.partition, large.await?.partition);
    producer.close().await?;
    Ok(())
}
