//! Shows in the store that a cluster still runs, so that neither a restore nor a copy takes its objects over.

use std::fmt;
use std::time::Duration;

use siphasher::sip::SipHasher13;
use tidelog_proto::api::v1;
use tidelog_raft::metadata::ClusterId;
use tokio::time::{sleep, timeout};

use super::error::refused;
use super::lease::{self, LeaseHolder};
use super::source::own_id;
use crate::cold::ColdError;
use crate::replicas::Node;

/// The longest pause between two heartbeats.
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// A watch lasts two pauses and this many seconds, which cover an election.
const MARGIN_SECONDS: u64 = 2;

const WATCH_SECONDS_MAX: u64 = 2 * INTERVAL_MAX.as_secs() + MARGIN_SECONDS;

/// A heartbeat's number has this many random bits, and above them as many of a hash of the writer's address. Those of
/// release 0.4.0 are wholly random.
const RANDOM_BITS: u32 = 24;

/// A broker watches this many times as long if the heartbeat comes from another address. A restarted original is silent
/// during its own watch, which must end before that of a copy.
const WATCHES_OF_ANOTHER_ADDRESS: u64 = 3;

/// The wait for a change of the heartbeat. It does not compare the clocks of the two clusters.
#[derive(Clone, Copy)]
pub(super) struct Watch {
    /// The number of the first heartbeat that was read.
    pub(super) number: u64,
    pub(super) seconds_left: u64,
}

/// Writes heartbeats and renews the lease while any topic may have objects. That is the job of the metadata's leader, but every broker does
/// it while another one lacks the store.
pub(super) async fn run(node: &Node, holder: &LeaseHolder) {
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
        if let Err(error) = write(node, holder, (2 * interval).as_secs() + MARGIN_SECONDS).await {
            tracing::debug!(error = error.message, "failed to write a heartbeat, will retry");
        }
        sleep(interval).await;
    }
}

async fn write(node: &Node, holder: &LeaseHolder, seconds_left: u64) -> Result<(), v1::Error> {
    let bucket = &node.plane.cold.bucket;
    bucket.check().await?;
    lease::checked_listing(node, holder).await?;
    let random = node.host.environment().random_u64() % (1 << RANDOM_BITS);
    let watch = Watch { number: (address_hash(node) << RANDOM_BITS) + random, seconds_left };
    bucket.put(&key(own_id(node)?), watch.to_string().into()).await?;
    Ok(lease::renew(node, holder).await?)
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

/// Watches the heartbeat of this cluster until it is renewed, or has expired.
pub(super) async fn is_renewed(node: &Node) -> Result<bool, ColdError> {
    let cluster_id = node.host.me().identity.cluster_id;
    let Some(first) = read(node, cluster_id).await? else { return Ok(false) };
    let writer = first.number >> RANDOM_BITS;
    let is_of_another = writer < (1 << RANDOM_BITS) && writer != address_hash(node);
    let watches = if is_of_another { WATCHES_OF_ANOTHER_ADDRESS } else { 1 };
    for _ in 0..watches * first.seconds_left {
        sleep(Duration::from_secs(1)).await;
        if read(node, cluster_id).await?.is_some_and(|now| now.number != first.number) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn address_hash(node: &Node) -> u64 {
    SipHasher13::new().hash(node.address.to_string().as_bytes()) % (1 << RANDOM_BITS)
}

async fn read(node: &Node, cluster_id: ClusterId) -> Result<Option<Watch>, ColdError> {
    let text = match node.plane.cold.bucket.get(&key(cluster_id), 0..64).await {
        Err(ColdError::Missing { .. }) => return Ok(None),
        text => text?,
    };
    // A writer that runs replaces a damaged heartbeat.
    let damaged = Watch { number: 0, seconds_left: WATCH_SECONDS_MAX };
    Ok(Some(Watch::parse(&String::from_utf8_lossy(&text)).unwrap_or(damaged)))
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
