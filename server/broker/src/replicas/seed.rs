//! Starts a partition from its objects, if it is founded again and they have more than its founder.

use std::io;
use std::time::Duration;

use futures_util::future::ready;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidelog_log::{LogConfig, LogIdentity, LogPart};
use tidelog_proto::frame::{Frame, FrameSeed, FrameType};
use tidelog_proto::ids::Offset;

use tidelog_raft::metadata::Home;
use tidelog_raft::tier::{Manifest, Row, TierState};
use tokio::sync::watch;
use tokio::time::timeout;

use super::Node;
use crate::cold::{Bucket, ColdError, restorable};
use crate::removal::Removal;

/// How long the store may take to answer.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Prepares the files of a partition's only initial voter, before its first start. Without the store it must wait, or
/// it could issue the offsets of uploaded records again. It fails once the sender of `wanted` is dropped.
pub(super) async fn seed(
    node: &Node,
    identity: LogIdentity,
    config: LogConfig,
    wanted: &watch::Receiver<()>,
) -> io::Result<()> {
    let bucket = &node.plane.cold.bucket;
    while_wanted(wanted, bucket.check_quickly()).await?;
    let Some(manifest) = while_wanted(wanted, newest_manifest(node, identity)).await? else { return Ok(()) };
    let copied = if manifest.state.is_copy { &manifest.state.rows[..] } else { &[] };
    let copied = while_wanted(wanted, bucket.objects(copied, identity.partition)).await?;
    let parts = stream::iter(copied).then(|row| copied_part(node, identity, row, wanted));
    let parts = parts.try_filter_map(|part| ready(Ok(part)));
    let end_offset = manifest.state.covered_end();
    if node.host.seed_group(identity, config, manifest, parts.boxed()).await? {
        tracing::warn!(partition = %identity, %end_offset, "partition restored from its objects; later records are lost");
    }
    Ok(())
}

/// Only requests are cancelled, so that no write to the disk outlives its seeding.
pub(super) async fn while_wanted<T>(
    wanted: &watch::Receiver<()>,
    request: impl Future<Output = Result<T, ColdError>>,
) -> io::Result<T> {
    let mut wanted = wanted.clone();
    tokio::select! {
        biased;
        _ = wanted.changed() => Err(io::ErrorKind::Interrupted.into()),
        answer = request => answer.map_err(io::Error::other),
    }
}

/// Returns the offset up to which a founder gets records from the store. `None` if that has none, or does not answer.
pub(crate) async fn uploaded_end(node: &Node, identity: LogIdentity) -> Option<Offset> {
    stored_objects(node, identity).await.ok()??.rows.last().map(|row| row.span.end.offset)
}

/// Returns the objects that the newest manifest of a partition names; `None` if it has no manifest.
pub(crate) async fn stored_objects(node: &Node, identity: LogIdentity) -> io::Result<Option<TierState>> {
    let has_objects = node.metadata.state().borrow().tier().topic(identity.topic_id).is_some();
    if !has_objects {
        return Ok(None);
    }
    let newest = timeout(CHECK_TIMEOUT, newest_manifest(node, identity)).await?;
    Ok(newest.map_err(io::Error::other)?.map(|manifest| manifest.state))
}

/// Returns the partition's own manifest. In a drill that writes nothing, it returns that of the former topic.
async fn newest_manifest(node: &Node, identity: LogIdentity) -> Result<Option<Manifest>, ColdError> {
    let bucket = &node.plane.cold.bucket;
    let home = Home { cluster_id: node.host.me().identity.cluster_id, topic_id: identity.topic_id };
    if let Some((_, manifest)) = bucket.newest_manifest(home, identity.partition).await? {
        return Ok(Some(manifest));
    }
    let state = node.metadata.state().borrow().clone();
    let origin = state.tier().topic(identity.topic_id).and_then(|stored| stored.origin.as_ref());
    let Some((origin, topic)) = origin.zip(state.topic(identity.topic_id)) else { return Ok(None) };
    let is_compacted = node.defaults().settings(&topic.configs).cleanup_policy.compacts();
    restorable::uncopied(bucket, origin, identity.partition, is_compacted).await
}

/// Downloads an object of a compacted log. Returns `None` for a damaged one, if it has no records or the topic's
/// config accepts their loss.
async fn copied_part(
    node: &Node,
    identity: LogIdentity,
    row: Row,
    wanted: &watch::Receiver<()>,
) -> io::Result<Option<LogPart>> {
    let download = async { Ok(segment(&node.plane.cold.bucket, identity, row).await) };
    let cause = match while_wanted(wanted, download).await? {
        Err(error) if error.is_damage() => error,
        part => return part.map(Some).map_err(io::Error::other),
    };
    let start = row.span.start.offset;
    let end = row.span.end.offset;
    // An object without offsets has no records, so the partition loses nothing with it.
    if start == end {
        return Ok(None);
    }
    let topic = node.metadata.state().borrow().topic(identity.topic_id).cloned();
    let topic = topic.ok_or(io::ErrorKind::Interrupted)?;
    if node.defaults().settings(&topic.configs).skips_damaged_copy {
        tracing::error!(partition = %identity, %start, %end, %cause, "records skipped by tier_skip_damaged_copy");
        node.plane.metrics.removals().count(Removal::DamagedCopySkipped, 1);
        return Ok(None);
    }
    Err(io::Error::other(format!(
        "{cause}; put a copy back, or, to start without the records from offset {start} to before {end}, run: tidelog \
         topic alter {} -c tier_skip_damaged_copy=true",
        topic.name
    )))
}

/// Downloads the committed batches of an object of a compacted log, as one segment.
async fn segment(bucket: &Bucket, identity: LogIdentity, row: Row) -> Result<LogPart, ColdError> {
    let seed = FrameSeed::new(row.home.topic_id, identity.partition);
    let mut frames = Vec::new();
    for chunk in bucket.footer(&row, identity.partition).await?.chunks {
        let mut rest = bucket.chunk(&row, identity.partition, &chunk).await?;
        for number in 0..chunk.frame_count as usize {
            let frame =
                Frame::decode(seed, &rest).map_err(|_| ColdError::Damaged { key: row.key(identity.partition) })?;
            rest = rest.slice(frame.frame_bytes()..);
            let kept = frame.batch().filter(|_| frame.frame_type() == FrameType::Data && !chunk.is_aborted(number));
            frames.extend(kept.map(|batch| Frame::data(identity.seed(), frame.stamp(), batch)));
        }
    }
    Ok(LogPart { frames, is_compacted: true, tombstones_since_ms: None, ends_segment: true })
}
