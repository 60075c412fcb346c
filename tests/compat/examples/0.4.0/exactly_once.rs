//! Copies a topic in upper case, each record exactly once: `exactly_once words loud copier-0 [HOST:PORT]`. Kill it at
//! any time and start it again, or start more instances with other names.

#![forbid(unsafe_code)]

use std::error::Error;
use std::time::Duration;

use tidelog_client::{AutoCommit, Client, Consumer, Position, Record, TransactionError, TransactionalProducer};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [from, to, name, address @ ..] = &arguments[..] else {
        return Err("usage: exactly_once FROM_TOPIC TO_TOPIC INSTANCE_NAME [HOST:PORT]".into());
    };
    let client = Client::connect(address.first().map_or("127.0.0.1:7420", String::as_str)).await?;

    // A restarted instance has the same name. So it aborts its open transaction and resumes its partitions at once.
    let mut producer = client.producer().transactional(name).build().await?;
    let member = client.consumer().group(format!("{from}-to-{to}")).instance_id(name).subscribe([from]);
    let mut input = member.start(Position::Start).auto_commit(AutoCommit::Off, Duration::from_secs(5)).build().await?;

    while let Some(batch) = input.next_batch().await.transpose()? {
        let mut output = Vec::new();
        for record in batch.records()? {
            output.push(Record::to(to).value(record?.value.unwrap_or_default().to_ascii_uppercase()));
        }
        match write(&mut producer, output, &input).await {
            Ok(()) => println!("copied partition {} up to offset {}", batch.partition(), batch.next_offset()),
            // For example, a partition has moved to another instance. Nothing has taken effect, so read it again.
            Err(error) if error.is_retriable() => input.rewind().await?,
            // Ending is always safe: the next start resumes at the offsets of the last commit.
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Stores the output together with the offsets of its input.
async fn write(
    producer: &mut TransactionalProducer,
    output: Vec<Record>,
    input: &Consumer,
) -> Result<(), TransactionError> {
    let transaction = producer.begin().await?;
    for record in output {
        transaction.send(record).await?;
    }
    transaction.send_offsets(input).await?;
    transaction.commit().await
}
