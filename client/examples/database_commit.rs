//! Announces an order in a topic exactly if a database has committed it, whichever process crashes. Needs `sqlite3`.
//!
//! ```text
//! database_commit orders shop.db place 1 [HOST:PORT]    stores order 1
//! database_commit orders shop.db crash 2 [HOST:PORT]    ends before the database commits order 2
//! database_commit orders shop.db check 2 [HOST:PORT]    checks the next 2 orders, and announces the stored ones
//! ```
//!
//! The shop submits a delayed task before it commits, so every order is checked. A check cannot tell a crashed shop
//! from a slow one. So both insert a verdict with the same primary key, and the database lets only one of them win.

#![forbid(unsafe_code)]

use std::error::Error;
use std::process::Command;
use std::time::Duration;

use tidelog_client::{Client, NewTopic, Queue, Record};

/// How long the shop has for its commit. A later commit fails, if the check has come first.
const CHECK_AFTER: Duration = Duration::from_secs(1);

const USAGE: &str = "usage: database_commit TOPIC DATABASE place|crash|check NUMBER [HOST:PORT]";

const TABLES: &str = "CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, item TEXT);
                      CREATE TABLE IF NOT EXISTS verdicts (id INTEGER PRIMARY KEY, verdict TEXT, task TEXT);";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [topic, database, action, number, address @ ..] = &arguments[..] else { return Err(USAGE.into()) };
    let client = Client::connect(address.first().map_or("127.0.0.1:7420", String::as_str)).await?;
    let checks = format!("{topic}-checks");
    for name in [topic, &checks] {
        client.admin().create_topic_if_missing(NewTopic::new(name)).await?;
    }
    let queue = client.queue(&checks).topic(&checks).open().await?;
    sql(database, TABLES)?;
    match action.as_str() {
        "place" | "crash" => place(&queue, database, number.parse()?, action == "crash").await,
        "check" => check(&client, &queue, database, topic, number.parse()?).await,
        _ => Err(USAGE.into()),
    }
}

/// Stores an order. Nothing follows the commit, so a crash after it loses no announcement.
async fn place(queue: &Queue, database: &str, order: u32, crashes: bool) -> Result<(), Box<dyn Error>> {
    let task = queue.submit(Record::task(order.to_string()).deliver_in(CHECK_AFTER)).await?;
    // The verdict names the task, so that an order that is placed twice is announced once.
    let task = task.id();
    let commit = if crashes { "" } else { "COMMIT;" };
    let statements = format!(
        "BEGIN IMMEDIATE;
         INSERT INTO orders VALUES ({order}, 'lamp');
         INSERT INTO verdicts VALUES ({order}, 'stored', '{task}');
         {commit}"
    );
    sql(database, &statements)?;
    println!("order {order}: {}", if crashes { "ended before the commit" } else { "stored" });
    Ok(())
}

/// Checks orders. A verdict never changes, so a check may be repeated after a crash.
async fn check(client: &Client, queue: &Queue, database: &str, topic: &str, count: u32) -> Result<(), Box<dyn Error>> {
    let mut producer = client.producer().transactional(format!("{topic}-checker")).build().await?;
    let mut consumer = queue.consumer().build();
    for _ in 0..count {
        let job = consumer.next().await.ok_or("the consumer has ended")??;
        let order: u32 = job.record().json()?;
        let task = format!("{}/{}/{}", queue.name(), job.record().partition, job.record().offset);
        let statements = format!(
            "INSERT INTO verdicts VALUES ({order}, 'abandoned', '{task}') ON CONFLICT DO NOTHING;
             SELECT verdict FROM verdicts WHERE id = {order} AND task = '{task}';"
        );
        let is_stored = sql(database, &statements)? == "stored";

        // The announcement and the accept take effect together, so the order is announced once.
        let transaction = producer.begin().await?;
        transaction.accept(job).await?;
        if is_stored {
            transaction.send(Record::to(topic).value(format!("order {order}"))).await?;
        }
        transaction.commit().await?;
        println!("order {order}: {}", if is_stored { "announced" } else { "skipped" });
    }
    consumer.close().await;
    Ok(())
}

/// Runs statements on a connection of their own, and returns their output. An open transaction is rolled back.
fn sql(database: &str, statements: &str) -> Result<String, Box<dyn Error>> {
    let output = Command::new("sqlite3").args(["-bail", "-cmd", ".timeout 10000", database, statements]).output();
    let output = output.map_err(|error| format!("cannot run sqlite3: {error}"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().into());
    }
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
