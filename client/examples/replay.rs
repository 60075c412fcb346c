//! Replays a topic in the order of time, and continues where its last run stopped: `replay orders 3 [HOST:PORT]`.

#![forbid(unsafe_code)]

use std::error::Error;
use std::{fs, io};

use tidelog_client::{Client, ReplayCursor};

const CURSOR_FILE: &str = "cursor.json";
const USAGE: &str = "usage: replay TOPIC RECORDS [HOST:PORT]";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().ok_or(USAGE)?;
    let records_max: u64 = arguments.next().ok_or(USAGE)?.parse()?;
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:7420".to_owned());
    let client = Client::connect(&address).await?;

    let mut replay =
        client.replay(topic).merge_by_time().records_per_second(100.0).resume(load_cursor()?).build().await?;
    while replay.progress().records < records_max {
        let Some(record) = replay.next().await.transpose()? else { break };
        let value = record.value.unwrap_or_default();
        println!("partition {}, offset {}: {}", record.partition, record.offset, String::from_utf8_lossy(&value));
    }

    // The records are processed, so the next run may start after them.
    store_cursor(replay.cursor())?;
    println!("{:.0} % done", replay.progress().fraction() * 100.0);
    Ok(())
}

fn load_cursor() -> Result<Option<ReplayCursor>, Box<dyn Error>> {
    match fs::read_to_string(CURSOR_FILE) {
        Ok(text) => Ok(Some(text.parse()?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Replaces the file in one step, so that a killed process does not leave half a cursor.
fn store_cursor(cursor: &ReplayCursor) -> io::Result<()> {
    let next = format!("{CURSOR_FILE}.next");
    fs::write(&next, cursor.to_string())?;
    fs::rename(next, CURSOR_FILE)
}
