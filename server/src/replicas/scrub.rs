//! Verifies sealed segments in the background, at a limited rate, to find disk corruption before a reader does. The
//! scrubber reports damage to the affected replica, which repairs it.

use std::sync::Arc;
use std::time::Duration;

use tidelog_log::{ScrubStep, Scrubber};
use tidelog_raft::ReplicatedLog as _;
use tokio::time::{Instant, sleep, sleep_until};

use super::Node;

/// How many bytes the scrubber verifies before it pauses to stay within its rate limit.
const STEP_BYTES: u64 = 1024 * 1024;

/// The first scrub starts within this time after the broker starts. With a longer delay, a broker that restarts often
/// would never scrub.
const FIRST_AFTER: Duration = Duration::from_secs(60);

/// Verifies all segments periodically.
pub(crate) async fn run(node: Arc<Node>) {
    let interval = node.config.scrub_interval;
    sleep(interval.min(FIRST_AFTER)).await;
    loop {
        let started_at = Instant::now();
        let open: Vec<_> = node.partitions().values().map(|partition| partition.group.reader().clone()).collect();
        for reader in open {
            scrub(reader.scrubber(), node.config.scrub_rate_bytes).await;
        }
        sleep_until(started_at + interval).await;
    }
}

/// Verifies the sealed segments of one log.
async fn scrub(mut scrubber: Scrubber, rate_bytes: u64) {
    loop {
        let read = tidelog_raft::blocking(move || {
            let step = scrubber.step(STEP_BYTES);
            (step, scrubber)
        });
        let Ok((step, returned)) = read.await else { return };
        scrubber = returned;
        let bytes = match step {
            // Damage needs no handling here: the scrubber has already reported it to the replica.
            Ok(ScrubStep::Read { bytes } | ScrubStep::Damaged { bytes, .. }) => bytes,
            Ok(ScrubStep::Finished(_)) => return,
            Err(error) => {
                tracing::error!(%error, "failed to read segment");
                STEP_BYTES
            }
        };
        #[expect(clippy::cast_precision_loss, reason = "a time to wait needs no more than 53 bits")]
        let taken = Duration::from_secs_f64(bytes as f64 / rate_bytes.max(1) as f64);
        sleep(taken).await;
    }
}
