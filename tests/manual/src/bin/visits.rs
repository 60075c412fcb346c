//! The program of `docs/develop/rust/own-offsets.md`.

#![forbid(unsafe_code)]

use std::sync::Arc;

use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use tidelog_client::{AssignedPartition, Client, ConsumedRecord, Offset, Position};
use tokio::signal::unix::{SignalKind, signal};

/// The results: the number of visits of each page.
const COUNTS: TableDefinition<'_, &str, u64> = TableDefinition::new("counts");

/// The offset of the next record to count, for each topic and partition.
const OFFSETS: TableDefinition<'_, (&str, u32), u64> = TableDefinition::new("offsets");

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let mut terminate = signal(SignalKind::terminate())?;
    let database = Arc::new(open_database()?);
    let bootstrap = std::env::var("TIDELOG_BOOTSTRAP").unwrap_or_else(|_| "127.0.0.1:7420".to_owned());
    let client = Client::connect(bootstrap).await?;

    let offsets = Arc::clone(&database);
    let mut consumer = client
        .consumer()
        .group("counter")
        .subscribe(["visits"])
        // After a crash, a member with the same id gets its partitions back without waiting for the session timeout.
        .instance_id("counter-1")
        // The consumer awaits this before it returns the first record of each assigned partition.
        .start_with(move |assigned: AssignedPartition| {
            let offsets = Arc::clone(&offsets);
            async move { stored_position(&offsets, &assigned).map(Some) }
        })
        .build()
        .await?;

    loop {
        let next = tokio::select! {
            biased;
            _ = terminate.recv() => break,
            next = consumer.next() => next,
        };
        let Some(record) = next.transpose()? else { break };
        count(&database, &record)?;
    }
    consumer.close().await?;
    Ok(())
}

fn open_database() -> anyhow::Result<Database> {
    let database = Database::create("visits.redb")?;
    let transaction = database.begin_write()?;
    transaction.open_table(OFFSETS)?; // creates the table, so that it can be read
    transaction.commit()?;
    Ok(database)
}

/// Returns where the database needs a partition to continue.
fn stored_position(database: &Database, assigned: &AssignedPartition) -> anyhow::Result<Position> {
    let offsets = database.begin_read()?.open_table(OFFSETS)?;
    let stored = offsets.get((assigned.topic.as_str(), assigned.partition.get()))?;
    Ok(stored.map_or(Position::Start, |next| Position::Offset(Offset::new(next.value()))))
}

/// Counts a visit and stores the next offset in one transaction, so a crash keeps both changes or neither.
fn count(database: &Database, record: &ConsumedRecord) -> anyhow::Result<()> {
    let page = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
    let partition = (record.topic.as_str(), record.partition.get());

    let transaction = database.begin_write()?;
    let visits = {
        let mut offsets = transaction.open_table(OFFSETS)?;
        let next = offsets.get(partition)?.map_or(0, |next| next.value());
        if record.offset.get() < next {
            return Ok(()); // in a shared database, the partition's previous member may have counted the record
        }
        offsets.insert(partition, record.offset.get() + 1)?;

        let mut counts = transaction.open_table(COUNTS)?;
        let visits = counts.get(&*page)?.map_or(0, |visits| visits.value()) + 1;
        counts.insert(&*page, visits)?;
        visits
    };
    transaction.commit()?;
    println!("{page}: {visits}");
    Ok(())
}
