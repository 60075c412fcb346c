//! Verifies sealed segments in the background, at a limited rate, to find disk corruption before a reader does. The
//! scrubber reports damage to the affected replica, which repairs it.

use std::sync::Arc;
use std::time::Duration;

use tidelog_log::environment::Shortage;
use tidelog_log::small_file::{self, SmallFileKind};
use tidelog_log::{LogIdentity, ScrubStep, Scrubber};
use tidelog_proto::ids::{PartitionId, RaftIndex, TopicId};
use tidelog_raft::{ReplicatedLog as _, blocking};
use tokio::time::{Instant, sleep, sleep_until};

use super::Node;

/// The file in the data directory that holds the [`Position`] of an unfinished pass. It is empty between passes.
const POSITION_FILE: &str = "scrub";

/// How often a pass saves its position. A pass that takes less time writes nothing.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// How many bytes the scrubber verifies before it pauses to stay within its rate limit.
const STEP_BYTES: u64 = 1024 * 1024;

/// The first scrub starts within this time after the broker starts. With a longer delay, a broker that restarts often
/// would never scrub.
const FIRST_AFTER: Duration = Duration::from_secs(60);

/// The log that a pass has reached, and the [`Scrubber::position`] in it. Logs are visited in the order of their
/// identities. Stored as `topic_id [16] | partition u32 | index u64`, little-endian.
type Position = (LogIdentity, RaftIndex);

/// Verifies all segments periodically. The first pass resumes where the previous process stopped.
pub(crate) async fn run(node: Arc<Node>) {
    let interval = node.config.scrub_interval;
    sleep(interval.min(FIRST_AFTER)).await;
    let mut pass = Pass { node: &node, saved: load(&node).await, saved_at: Instant::now() };
    loop {
        let started_at = Instant::now();
        pass.run().await;
        sleep_until(started_at + interval).await;
    }
}

struct Pass<'a> {
    node: &'a Node,
    /// What [`POSITION_FILE`] should hold.
    saved: Option<Position>,
    saved_at: Instant,
}

impl Pass<'_> {
    async fn run(&mut self) {
        let resumed = self.saved;
        self.saved_at = Instant::now();
        let logs: Vec<LogIdentity> = self.node.partitions().keys().copied().collect();
        for identity in logs {
            let open = self.node.partitions().get(&identity).map(|open| open.group.reader().clone());
            if let Some((reader, start)) = open.zip(start_of(identity, resumed)) {
                self.scrub(identity, reader.scrubber_from(start)).await;
            }
        }
        if self.saved.is_some() {
            self.save(None).await;
        }
    }

    /// Verifies the sealed segments of one log.
    async fn scrub(&mut self, identity: LogIdentity, mut scrubber: Scrubber) {
        loop {
            let Ok((step, returned)) = blocking(move || (scrubber.step(STEP_BYTES), scrubber)).await else { return };
            scrubber = returned;
            let bytes = match step {
                // Damage needs no handling here: the scrubber has already reported it to the replica.
                Ok(ScrubStep::Read { bytes } | ScrubStep::Damaged { bytes, .. }) => bytes,
                Ok(ScrubStep::Finished(_)) => return,
                Err(error) if Shortage::of(&error.error).is_some() => self.node.config.scrub_rate_bytes,
                Err(error) => {
                    tracing::error!(%error, "failed to read segment");
                    STEP_BYTES
                }
            };
            if self.saved_at.elapsed() >= SAVE_INTERVAL {
                self.save(Some((identity, scrubber.position()))).await;
            }
            #[expect(clippy::cast_precision_loss, reason = "a time to wait needs no more than 53 bits")]
            let taken = Duration::from_secs_f64(bytes as f64 / self.node.config.scrub_rate_bytes.max(1) as f64);
            sleep(taken).await;
        }
    }

    async fn save(&mut self, position: Option<Position>) {
        (self.saved, self.saved_at) = (position, Instant::now());
        let (environment, path) = (Arc::clone(self.node.host.environment()), self.node.host.path().join(POSITION_FILE));
        let payload = position.map_or_default(encode);
        let write = move || small_file::write(environment.as_ref(), &path, SmallFileKind::ScrubPosition, &payload);
        if let Ok(Err(error)) = blocking(write).await {
            tracing::warn!(%error, "failed to save the position of the scrubber");
        }
    }
}

/// Reads the position of an unfinished pass. An unreadable file only makes the pass start over.
async fn load(node: &Node) -> Option<Position> {
    let (environment, path) = (Arc::clone(node.host.environment()), node.host.path().join(POSITION_FILE));
    decode(
        &blocking(move || small_file::read(environment.as_ref(), &path, SmallFileKind::ScrubPosition))
            .await
            .ok()?
            .ok()??,
    )
}

/// Returns where a pass starts in a log; `None` if it has finished that log before it was resumed.
fn start_of(identity: LogIdentity, resumed: Option<Position>) -> Option<RaftIndex> {
    match resumed {
        Some((reached, index)) if identity <= reached => (identity == reached).then_some(index),
        _ => Some(RaftIndex::ZERO),
    }
}

fn encode((identity, index): Position) -> Vec<u8> {
    [&identity.topic_id.get()[..], &identity.partition.get().to_le_bytes(), &index.get().to_le_bytes()].concat()
}

fn decode(payload: &[u8]) -> Option<Position> {
    let (topic_id, rest) = payload.split_first_chunk()?;
    let (partition, index) = rest.split_first_chunk()?;
    let (topic_id, partition) = (TopicId::new(*topic_id), PartitionId::new(u32::from_le_bytes(*partition)));
    Some((LogIdentity { topic_id, partition }, RaftIndex::new(u64::from_le_bytes(index.try_into().ok()?))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resumed_pass_skips_what_was_verified_before_the_restart() {
        let log = |partition| LogIdentity { topic_id: TopicId::new([3; 16]), partition: PartitionId::new(partition) };
        let resumed = decode(&encode((log(1), RaftIndex::new(70))));
        let starts = |resumed| [0, 1, 2].map(|partition| start_of(log(partition), resumed).map(RaftIndex::get));
        assert_eq!(starts(resumed), [None, Some(70), Some(0)]);
        assert_eq!(starts(decode(&[])), [Some(0); 3]);
    }
}
