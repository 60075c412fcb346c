//! A service registry with heartbeats and expiry, on a table: `service_registry services [HOST:PORT]`.
//!
//! An instance writes its address at intervals, and a tombstone when it stops. Readers ignore expired entries, so the
//! clocks of all machines must differ by much less than the lease.

#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use tidelog_client::{Client, NewTopic, Producer, Record, Table};
use tokio::time::interval;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Short, so that the example ends soon. A real registry would use 10 s, and a lease of 30 s.
const HEARTBEAT: Duration = Duration::from_millis(200);
const LEASE: Duration = Duration::from_secs(1);

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().ok_or("usage: service_registry TOPIC [HOST:PORT]")?;
    let client = Client::connect(arguments.next().unwrap_or_else(|| "127.0.0.1:7420".to_owned())).await?;
    client.admin().create_topic_if_missing(NewTopic::new(&topic).config("cleanup_policy", "compact")).await?;
    let producer = client.producer().build().await?;
    let registry = client.table(&topic).await?;

    let entry = |name: &str| Record::to(&topic).key(format!("billing/{name}"));
    let start = |name| tokio::spawn(announce(producer.clone(), entry(name), format!("{name}.example:80")));
    let [_running, stopping, crashing] = ["a", "b", "c"].map(start);
    println!("started: {}", wait_for(&registry, 3).await?);

    stopping.abort();
    producer.send(entry("b")).await?.await?;
    registry.sync().await?;
    println!("b has stopped: {}", wait_for(&registry, 2).await?);

    crashing.abort();
    println!("c has expired: {}", wait_for(&registry, 1).await?);

    // Any process may delete expired entries. If an instance is alive after all, its next heartbeat restores its entry.
    for (key, value) in registry.prefix("")? {
        match live_address(&value) {
            Ok(Some(_)) => {}
            Ok(None) => {
                producer.send(Record::to(&topic).key(key)).await?.await?;
            }
            Err(error) => eprintln!("entry {} is ignored: {error}", key.escape_ascii()),
        }
    }
    Ok(())
}

/// Renews the entry of an instance until the task is aborted.
async fn announce(producer: Producer, entry: Record, address: String) -> Result<()> {
    let mut heartbeats = interval(HEARTBEAT);
    loop {
        heartbeats.tick().await;
        if let Err(error) = producer.send(entry.clone().json(&(&address, SystemTime::now() + LEASE))?).await?.await {
            eprintln!("a heartbeat has failed: {error}");
        }
    }
}

/// Returns the address in an entry, unless it has expired.
fn live_address(value: &[u8]) -> Result<Option<String>> {
    let (address, expires): (String, SystemTime) = serde_json::from_slice(value)?;
    Ok((expires > SystemTime::now()).then_some(address))
}

/// Waits until the service has `count` instances, and returns their addresses.
async fn wait_for(registry: &Table, count: usize) -> Result<String> {
    let mut changes = registry.changes();
    loop {
        match registry.prefix("billing/") {
            Ok(entries) => {
                let addresses: Vec<_> = entries.iter().filter_map(|(_, value)| live_address(value).ok()?).collect();
                if addresses.len() == count {
                    return Ok(addresses.join(", "));
                }
            }
            Err(error) if error.is_retriable() => eprintln!("{error}"),
            Err(error) => return Err(error.into()),
        }
        // An expiry is not a change of the table. The next read covers missed changes, and reports other errors.
        drop(tokio::time::timeout(HEARTBEAT, changes.next()).await);
    }
}
