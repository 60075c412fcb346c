//! The first program of `docs/develop/rust/consume.md`.

#![forbid(unsafe_code)]

use tidelog_client::{Client, ConsumedRecord, Position};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let mut terminate = signal(SignalKind::terminate())?;
    let bootstrap = std::env::var("TIDELOG_BOOTSTRAP").unwrap_or_else(|_| "127.0.0.1:7420".to_owned());
    let client = Client::connect(bootstrap).await?;

    let member = client.consumer().group("mailer").subscribe(["signups"]).start(Position::Start);
    let mut consumer = member.build().await?;
    loop {
        // The signal interrupts only the wait for a record, never the work on one. Cancelling `next` loses nothing.
        let next = tokio::select! {
            biased;
            _ = terminate.recv() => break,
            next = consumer.next() => next,
        };
        let Some(record) = next.transpose()? else { break };
        if let Err(error) = welcome(&record).await {
            consumer.close_after_failure().await?; // commits the records before this one
            return Err(error);
        }
    }
    consumer.close().await?; // commits all returned records, and hands the partitions to the other members
    println!("stopped");
    Ok(())
}

async fn welcome(signup: &ConsumedRecord) -> anyhow::Result<()> {
    let name = String::from_utf8_lossy(signup.value.as_deref().unwrap_or_default());
    println!("offset {}: welcome, {name}", signup.offset);
    Ok(())
}
