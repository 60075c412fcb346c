//! Shows in the store that a cluster still runs, so that no restore takes its objects over.

use std::fmt;
use std::time::Duration;

use tidelog_proto::api::v1;
use tidelog_raft::metadata::ClusterId;
use tokio::time::{sleep, timeout};

use super::error::refused;
use super::source::own_id;

use crate::cold::ColdError;
use crate::replicas::Node;

/// The longest pause between two heartbeats.
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// A watch lasts two pauses and this many seconds, which cover an election.
const MARGIN_SECONDS: u64 = 2;

const WATCH_SECONDS_MAX: u64 = 2 * INTERVAL_MAX.as_secs() + MARGIN_SECONDS;

/// The upper half of the number of a fork's heartbeats names that fork, because it shares their key with its original.
const TAG_SHIFT: u32 = 32;

/// The wait for a change of the heartbeat. It does not compare the clocks of the two clusters.
#[derive(Clone, Copy)]
pub(super) struct Watch {
    /// The random number of the first heartbeat that was read.
    pub(super) number: u64,
    pub(super) seconds_left: u64,
}

/// Writes heartbeats while any topic may have objects. That is the job of the metadata's leader, but every broker does
/// it while another one lacks the store.
pub(super) async fn run(node: &Node) {
    let interval = node.config.tier_save_interval.min(INTERVAL_MAX);
    let mut metadata = node.metadata.state();
    let mut leadership = node.metadata.leadership();
    loop {
        // The waits cannot fail, because the node holds the senders.
        drop(metadata.wait_for(|state| state.tier().store_id.is_some()).await);
        while !node.peers().is_any_store_down() {
            if timeout(interval, leadership.wait_for(|leadership| leadership.is_serving)).await.is_ok() {
                break;
            }
        }
        // The alert about the store reports the cause.
        if let Err(error) = write(node, (2 * interval).as_secs() + MARGIN_SECONDS).await {
            tracing::debug!(error = error.message, "failed to write a heartbeat, will retry");
        }
        sleep(interval).await;
    }
}

async fn write(node: &Node, seconds_left: u64) -> Result<(), v1::Error> {
    let bucket = &node.plane.cold.bucket;
    bucket.check().await?;
    let random = node.host.environment().random_u64();
    let watch =
        Watch { number: fork_tag(node).map_or(random, |tag| tag << TAG_SHIFT | random >> TAG_SHIFT), seconds_left };
    Ok(bucket.put(&key(own_id(node)?), watch.to_string().into()).await?)
}

/// Watches the heartbeat of a cluster for a second. Returns `None` once it has expired, and fails if it is renewed.
pub(super) async fn watch(
    node: &Node,
    cluster_id: ClusterId,
    begun: Option<Watch>,
) -> Result<Option<Watch>, v1::Error> {
    let Some(read) = read(node, cluster_id).await? else { return Ok(None) };
    let watch = begun.unwrap_or(read);
    if read.number != watch.number {
        return Err(refused(format!(
            "cluster {cluster_id} is still running, and needs its objects; stop it for good, or restore without --own"
        )));
    }
    if watch.seconds_left == 0 {
        return Ok(None);
    }
    sleep(Duration::from_secs(1)).await;
    Ok(Some(Watch { seconds_left: watch.seconds_left - 1, ..watch }))
}

/// Waits until the heartbeat has expired, or a broker of this fork has written it. Fails if the original renews it.
pub(super) async fn await_end_of_original(node: &Node) -> Result<(), v1::Error> {
    let cluster_id = own_id(node)?;
    let Some(first) = read(node, cluster_id).await? else { return Ok(()) };
    for _ in 0..=first.seconds_left {
        let Some(now) = read(node, cluster_id).await? else { return Ok(()) };
        if Some(now.number >> TAG_SHIFT) == fork_tag(node) {
            return Ok(());
        }
        if now.number != first.number {
            return Err(refused(
                "this cluster is a fork with --own, but its original is still running and needs the objects; the fork \
                 uploads nothing until that cluster is stopped for good",
            ));
        }
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

async fn read(node: &Node, cluster_id: ClusterId) -> Result<Option<Watch>, v1::Error> {
    let text = match node.plane.cold.bucket.get(&key(cluster_id), 0..64).await {
        Err(ColdError::Missing { .. }) => return Ok(None),
        text => text?,
    };
    // A writer that runs replaces a damaged heartbeat.
    let damaged = Watch { number: 0, seconds_left: WATCH_SECONDS_MAX };
    Ok(Some(Watch::parse(&String::from_utf8_lossy(&text)).unwrap_or(damaged)))
}

fn fork_tag(node: &Node) -> Option<u64> {
    node.host.me().identity.fork.id().map(|id| id >> TAG_SHIFT)
}

impl Watch {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (number, seconds) = text.split_once('-')?;
        Some(Self { number: number.parse().ok()?, seconds_left: WATCH_SECONDS_MAX.min(seconds.parse().ok()?) })
    }
}

impl fmt::Display for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.number, self.seconds_left)
    }
}

fn key(cluster_id: ClusterId) -> String {
    format!("{cluster_id}/heartbeat")
}
