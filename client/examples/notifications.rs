//! An event bus with wildcards, which delivers urgent notifications first: `notifications alerts [HOST:PORT]`.
//!
//! The bus is one topic, and the name of an event is its key. Each handler has a queue with bindings, in which `*`
//! matches one word and `#` any number of words. `tidelog queue describe` shows the statistics of a handler.

#![forbid(unsafe_code)]

use std::error::Error;
use std::process::ExitCode;

use tidelog_client::{Client, NewTopic, Record};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().ok_or("usage: notifications NEW_TOPIC [HOST:PORT]")?;
    let client = Client::connect(arguments.next().unwrap_or_else(|| "127.0.0.1:7420".to_owned())).await?;
    client.admin().create_topic(NewTopic::new(&topic).partitions(1)).await?;
    let queue = |name: &str| client.queue(format!("{topic}-{name}")).topic(&topic).config("priority", "true");
    let email = queue("email").binding("email.#").open().await?;
    let sms = queue("sms").binding("sms.#").binding("*.security").open().await?;
    let other = queue("other").unroutable().open().await?;

    let producer = client.producer().build().await?;
    for (kind, priority, text) in [
        ("email.news.weekly", 0, "newsletter"),
        ("email.billing", 5, "invoice"),
        ("sms.delivery", 3, "parcel"),
        ("email.security", 9, "new login"),
        ("fax.billing", 0, "reminder"),
    ] {
        producer.send(Record::to(&topic).key(kind).priority(priority).value(text)).await?.await?;
    }
    producer.close().await?;

    for (queue, count) in [(email, 3), (sms, 2), (other, 1)] {
        // Prefetch only one record, because an urgent record cannot overtake records that are already prefetched.
        let mut consumer = queue.consumer().prefetch(1).build();
        let mut sent = Vec::new();
        while sent.len() < count {
            let job = consumer.next().await.ok_or("the consumer has ended")??;
            sent.push(String::from_utf8_lossy(job.value()).into_owned());
            job.accept().await?;
        }
        consumer.close().await;
        println!("{}: {}", queue.name(), sent.join(", "));
    }
    Ok(())
}
