//! Submits tasks to a worker pool, and prints their results: `worker_pool squares [HOST:PORT]`.

#![forbid(unsafe_code)]

use std::error::Error;
use std::time::Duration;

use tidelog_client::{Client, Failure, JobContext, NewTopic, Record};

const TIMEOUT: Duration = Duration::from_secs(30);

async fn square(job: JobContext) -> Result<String, Failure> {
    let number: u32 = job.json()?;
    Ok(u64::from(number).pow(2).to_string())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().ok_or("usage: worker_pool NEW_TOPIC [HOST:PORT]")?;
    let client = Client::connect(arguments.next().unwrap_or_else(|| "127.0.0.1:7420".to_owned())).await?;
    client.admin().create_topic(NewTopic::new(&topic).partitions(3)).await?;
    let queue = client.queue(&topic).topic(&topic).open().await?;

    // In production, the pool would run in separate processes and stop on a signal.
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let pool = tokio::spawn(queue.worker().concurrency(4).rate(200.0).run_until(async { drop(stopped.await) }, square));

    let mut tasks = Vec::new();
    for input in ["2", "3", "seven"] {
        tasks.push(queue.submit(Record::task(input)).await?);
    }
    for task in tasks {
        match task.result(TIMEOUT).await {
            Ok(result) => println!("task {}: {}", task.id(), String::from_utf8_lossy(&result.unwrap_or_default())),
            Err(error) => println!("{error}"),
        }
    }
    let reply = queue.request(Record::task("12"), TIMEOUT).await?;
    println!("12 squared is {}", String::from_utf8_lossy(&reply));

    drop(stop);
    Ok(pool.await??)
}
