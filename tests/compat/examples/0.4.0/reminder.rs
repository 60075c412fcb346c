//! Schedules two reminders, cancels one, and receives the other when it is due: `reminder carts [HOST:PORT]`.

#![forbid(unsafe_code)]

use std::error::Error;
use std::time::{Duration, Instant};

use tidelog_client::{Client, NewTopic, Record};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().ok_or("usage: reminder NEW_TOPIC [HOST:PORT]")?;
    let client = Client::connect(arguments.next().unwrap_or_else(|| "127.0.0.1:7420".to_owned())).await?;
    client.admin().create_topic(NewTopic::new(&topic).partitions(1)).await?;
    let queue = client.queue(&topic).topic(&topic).config("on_expiry", "drop").open().await?;

    // The brokers store the schedule, so it survives restarts. A reminder that is a day late is dropped.
    let reminder =
        |name: &'static str, delay| Record::task(name).deliver_in(delay).expires_in(Duration::from_hours(24));
    let started = Instant::now();
    queue.submit(reminder("Ada", Duration::from_secs(1))).await?;
    let id = queue.submit(reminder("Grace", Duration::from_hours(1))).await?.id().to_string();

    // Grace completes her order. Any process that has the ID can cancel the reminder.
    let task = queue.task(&id.parse()?)?;
    task.cancel().await?;
    println!("reminder {id} is {}", task.status().await?.status.state);

    let mut consumer = queue.consumer().build();
    let job = consumer.next().await.ok_or("the consumer has ended")??;
    println!("reminded {} after {:.1?}", String::from_utf8_lossy(job.value()), started.elapsed());
    job.accept().await?;
    consumer.close().await;
    Ok(())
}
