//! Counts page views for each page and minute, into a compacted topic: `time_windows views [HOST:PORT]`.
//!
//! A record of a later minute closes the window of its partition. The group commits the first offset of the open
//! window, so a restarted counter rebuilds that window, and writes the same counts under the same keys.

#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use tidelog_client::{AutoCommit, Client, NewTopic, Offset, OffsetCommit, Position, Record};

/// The pages, each with the second at which it was viewed.
const VIEWS: [(&str, i64); 8] =
    [("home", 5), ("cart", 20), ("home", 50), ("home", 61), ("home", 70), ("cart", 59), ("home", 99), ("cart", 125)];

/// The open window of a partition.
#[derive(Default)]
struct Window {
    minute: i64,
    counts: BTreeMap<String, u64>,
    last_offset: Option<Offset>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let views = arguments.next().ok_or("usage: time_windows NEW_TOPIC [HOST:PORT]")?;
    let client = Client::connect(arguments.next().unwrap_or_else(|| "127.0.0.1:7420".to_owned())).await?;
    let counts = format!("{views}-counts");
    client.admin().create_topic(NewTopic::new(&views).partitions(1).config("retention_ms", "none")).await?;
    client.admin().create_topic(NewTopic::new(&counts).config("cleanup_policy", "compact")).await?;
    let producer = client.producer().build().await?;
    for (page, second) in VIEWS {
        drop(producer.send(Record::to(&views).key(page).timestamp(second * 1000)).await?);
    }
    producer.close().await?;

    // The first counter stops in the middle of a window.
    for last in [4, 7] {
        count(&client, &views, &counts, Offset::new(last)).await?;
    }
    for (key, count) in client.table(&counts).await?.prefix("")? {
        println!("{}: {}", str::from_utf8(&key)?, str::from_utf8(&count)?);
    }
    Ok(())
}

/// Counts up to the offset `last`, inclusive. A real counter would not stop.
async fn count(client: &Client, views: &str, counts: &str, last: Offset) -> Result<(), Box<dyn Error>> {
    let member = client.consumer().group(counts).subscribe([views]).start(Position::Start);
    let mut consumer = member.auto_commit(AutoCommit::Off, Duration::from_secs(5)).build().await?;
    let producer = client.producer().build().await?;
    let mut windows = BTreeMap::<u32, Window>::new();
    while let Some(record) = consumer.next().await.transpose()? {
        let partition = record.partition.get();
        let offset = record.offset;
        let minute = record.timestamp_ms / 60_000;
        let window = windows.entry(partition).or_default();
        // After a rebalance, the partition resumes at the start of a window. This test needs offsets without gaps: with
        // transactions or compaction in the input, follow `Consumer::rebalances` instead.
        if window.last_offset.replace(offset).map(Offset::next) != Some(offset) {
            window.minute = minute;
            window.counts = BTreeMap::new();
        }
        if minute > window.minute {
            for (page, count) in std::mem::take(&mut window.counts) {
                let result = Record::to(counts).key(format!("{page}/minute-{}", window.minute)).json(&count)?;
                drop(producer.send(result).await?);
            }
            producer.flush().await?;
            let commit = OffsetCommit { topic: views.to_owned(), partition, offset, metadata: String::new() };
            consumer.commit_offsets(vec![commit]).await?;
            window.minute = minute;
        }
        let page = String::from_utf8(record.key.unwrap_or_default().into())?;
        if minute == window.minute {
            *window.counts.entry(page).or_default() += 1;
        } else {
            println!("too late: {page} in minute {minute}");
        }
        if offset == last {
            break;
        }
    }
    Ok(consumer.close().await?)
}
