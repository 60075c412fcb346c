//! A run in which a second cluster mirrors a topic with its group and its queue, while both clusters suffer faults.
//!
//! After the faults, the copy must catch up by itself. Only then is it promoted, and compared with its source.

use std::fs;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use tidelog_client::{Client, IsolationLevel, OffsetSpec};
use tidelog_proto::ids::Offset;
use tidelog_prove::{Books, Direction, MirroredAccount, persist, until};
use tokio::time::{sleep, timeout};

use crate::cluster::{AnyError, ClusterName, FOUNDERS};
use crate::site::Connected;

/// The name of the mirror and of its topic.
const TOPIC: &str = "mirrored";

/// The name of the source's file.
const SOURCE: &str = "source";

/// How long the copy may take to catch up after the faults. A mirror gives up a silent connection after 10 s.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(45);

/// Creates the target's `mirror_sources_dir`. It is on the real disk, where a mirror reads it, and never changes.
pub(crate) fn create_sources_dir() -> io::Result<TempDir> {
    let dir = tempfile::tempdir()?;
    let bootstrap = ClusterName::MAIN.addresses(FOUNDERS);
    fs::write(dir.path().join(format!("{SOURCE}.toml")), format!("bootstrap = {bootstrap:?}\n"))?;
    Ok(dir)
}

/// Runs the clients of both clusters until the faults are over and the copy is compared with its source.
pub(crate) async fn run(source: Connected, target: Connected) -> Result<(), AnyError> {
    source.wait_for_founders().await;
    target.wait_for_founders().await;
    let books = Books::new(Arc::clone(&source.clients.recorder));
    let direction =
        Direction { name: SOURCE, source: source.clients.client.clone(), target: target.clients.client.clone() };
    let mut mirror = MirroredAccount::open(&direction, &books, TOPIC.to_owned()).await?;

    source.start_faults(TOPIC).await;
    target.start_faults(TOPIC).await;
    source.wait_until_over().await;

    for partition in 0..mirror.account().partitions {
        wait_until_copied(&direction, partition).await?;
    }
    let ends = mirror.promote(false).await?;
    Ok(mirror.close(&ends).await?)
}

/// Waits until the copy reaches the present end of the source, which includes the transactions that are still open.
async fn wait_until_copied(direction: &Direction, partition: u32) -> Result<(), AnyError> {
    let end = persist("the end of the source", || end_offset(&direction.source, partition)).await?;
    let copied = until("the copy has caught up", async || {
        sleep(Duration::from_millis(100)).await;
        end_offset(&direction.target, partition).await.ok().filter(|copied| *copied >= end)
    });
    if timeout(CATCH_UP_TIMEOUT, copied).await.is_ok() {
        return Ok(());
    }
    let mirror = direction.target.admin().describe_mirror(TOPIC).await;
    Err(format!("the copy of partition {partition} has not caught up with offset {end}: {mirror:?}").into())
}

async fn end_offset(client: &Client, partition: u32) -> Result<Offset, AnyError> {
    let latest = OffsetSpec::Latest(IsolationLevel::ReadUncommitted);
    Ok(client.admin().list_offset(TOPIC, partition, latest).await?.offset.ok_or("no end offset")?)
}
