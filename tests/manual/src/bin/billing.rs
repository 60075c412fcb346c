//! The program of `docs/start/first-rust-service.md`.

#![forbid(unsafe_code)]

use serde::{Deserialize, Serialize};
use tidelog_client::{Client, ConsumedRecord, NewTopic, Position, Producer, Record};
use tokio::signal::unix::{SignalKind, signal};

#[derive(Deserialize)]
struct Basket {
    customer: String,
    prices: Vec<u32>,
}

#[derive(Serialize)]
struct Invoice {
    customer: String,
    total: u64,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // Prints the client's warnings, for example when it cannot reach a broker.
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let mut terminate = signal(SignalKind::terminate())?;
    let shutdown = async {
        terminate.recv().await;
    };

    // One address is enough: the client discovers the other brokers.
    let bootstrap = std::env::var("TIDELOG_BOOTSTRAP").unwrap_or_else(|_| "127.0.0.1:7420".to_owned());
    let client = Client::connect(bootstrap).await?;
    for topic in ["baskets", "invoices"] {
        client.admin().create_topic_if_missing(NewTopic::new(topic).partitions(3)).await?;
    }
    let producer = client.producer().build().await?;
    println!("billing has started");

    // The group `billing` remembers which baskets are done. On its first run, it starts at the oldest one.
    let member = client.consumer().group("billing").subscribe(["baskets"]).start(Position::Start);
    member.worker().concurrency(8).run_until(shutdown, |record| bill(producer.clone(), record)).await?;

    producer.close().await?;
    println!("billing has stopped");
    Ok(())
}

/// Writes the invoice for one basket. `Ok` lets the group commit the record, and an error stops the service.
async fn bill(producer: Producer, record: ConsumedRecord) -> anyhow::Result<()> {
    let basket: Basket = match record.json() {
        Ok(basket) => basket,
        Err(error) => {
            // A retry cannot repair the record, so the service skips it.
            println!("skipped {}/{} at offset {}: {error}", record.topic, record.partition, record.offset);
            return Ok(());
        }
    };
    let total = basket.prices.into_iter().map(u64::from).sum();
    let invoice = Invoice { customer: basket.customer, total };

    let delivery = producer.send(Record::to("invoices").key_from(&invoice.customer).json(&invoice)?).await?;
    delivery.await?; // a majority of the replicas has synced the invoice
    println!("billed {}: {}", invoice.customer, invoice.total);
    Ok(())
}
