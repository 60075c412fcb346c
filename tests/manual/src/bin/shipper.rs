//! The second program of `docs/develop/rust/consume.md`.

#![forbid(unsafe_code)]

use std::time::Duration;

use tidelog_client::{Client, ConsumedRecord, Position};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let mut terminate = signal(SignalKind::terminate())?;
    let shutdown = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    };
    let bootstrap = std::env::var("TIDELOG_BOOTSTRAP").unwrap_or_else(|_| "127.0.0.1:7420".to_owned());
    let client = Client::connect(bootstrap).await?;

    let member = client.consumer().group("shipper").subscribe(["parcels"]).start(Position::Start);
    // After `shutdown`, the worker waits for the running handlers, commits, and leaves the group.
    member.worker().concurrency(8).run_until(shutdown, ship).await?;
    println!("stopped");
    Ok(())
}

async fn ship(parcel: ConsumedRecord) -> anyhow::Result<()> {
    let customer = String::from_utf8_lossy(parcel.key.as_deref().unwrap_or_default());
    let item = String::from_utf8_lossy(parcel.value.as_deref().unwrap_or_default());
    let call_carrier = tokio::time::sleep(Duration::from_millis(200)); // stands for a call to another service
    tokio::time::timeout(Duration::from_secs(30), call_carrier).await?;
    println!("{customer} gets {item}");
    Ok(())
}
