//! Passes orders through payment, stock and notification: `order_pipeline shop [HOST:PORT]`.
//!
//! The stages are queues on one topic, each with a filter. One payment succeeds at the second attempt. One order is out
//! of stock, becomes a dead letter, and is redriven after restocking.

#![forbid(unsafe_code)]

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Deserialize;
use tidelog_client::{Client, Failure, JobContext, NewTopic, Pace, Queue, Record, RecordSelection};

static HAS_LAMPS: AtomicBool = AtomicBool::new(false);

#[derive(Deserialize)]
struct Order {
    id: u32,
    item: String,
}

async fn pay(job: JobContext, stock: Queue) -> Result<(), Failure> {
    let order: Order = job.json()?;
    if order.id == 2 && job.attempt() == 1 {
        return Err(Failure::retry("the bank is busy").after(Duration::from_millis(100)));
    }
    println!("order {}: paid at attempt {}", order.id, job.attempt());
    stock.submit(event("paid", order.id, job.value())).await?;
    Ok(())
}

async fn reserve(job: JobContext, notification: Queue) -> Result<(), Failure> {
    let order: Order = job.json()?;
    if order.item == "lamp" && !HAS_LAMPS.load(Ordering::SeqCst) {
        return Err(Failure::reject("no lamp in stock"));
    }
    notification.submit(event("reserved", order.id, job.value())).await?;
    Ok(())
}

/// Builds an event with a message ID. If a stage runs twice after a crash, the next stage uses the ID to drop the
/// duplicate.
fn event(state: &'static str, id: u32, order: &[u8]) -> Record {
    Record::task(order.to_vec()).key(id.to_string()).header("state", state).message_id(format!("{state}-{id}"))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().ok_or("usage: order_pipeline NEW_TOPIC [HOST:PORT]")?;
    let client = Client::connect(arguments.next().unwrap_or_else(|| "127.0.0.1:7420".to_owned())).await?;
    client.admin().create_topic(NewTopic::new(&topic).partitions(3)).await?;
    let stage = |name: &str, state: &str| {
        client.queue(format!("{topic}-{name}")).topic(&topic).filter(format!("header.state == {state:?}")).open()
    };
    let payment = stage("payment", "placed").await?;
    let stock = stage("stock", "paid").await?;
    let notification = stage("notification", "reserved").await?;
    for (id, item) in [(1, "book"), (2, "chair"), (3, "lamp")] {
        payment.submit(event("placed", id, format!(r#"{{"id":{id},"item":"{item}"}}"#).as_bytes())).await?;
    }

    let (stop, stopped) = tokio::sync::watch::channel(());
    let shutdown = || async { stopped.clone().changed().await.unwrap_or_default() };
    let paying = payment.worker().concurrency(8).run_until(shutdown(), |job| pay(job, stock.clone()));
    let reserving = stock.worker().concurrency(8).run_until(shutdown(), |job| reserve(job, notification.clone()));
    let operating = async {
        let dead_letters = stock.dead_letters().await?;
        let all = RecordSelection::default;
        let letter = loop {
            match dead_letters.list(all(), 1).await?.pop() {
                Some(letter) => break letter,
                None => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        };
        println!("dead letter: {}", letter.reason);
        HAS_LAMPS.store(true, Ordering::SeqCst);
        dead_letters.redrive(all(), Pace::default()).await
    };
    let notifying = async {
        let mut consumer = notification.consumer().build();
        let batch = consumer.next_batch(3, Duration::from_secs(30)).await?;
        println!("notified {} customers", batch.len());
        batch.accept_nowait();
        consumer.close().await;
        drop(stop);
        Ok(())
    };
    tokio::try_join!(paying, reserving, operating, notifying)?;
    Ok(())
}
