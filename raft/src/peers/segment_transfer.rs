//! Copies segments between brokers, for replicas that are damaged or lack compacted entries.

use std::ops::Range;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use tidelog_log::{LogIdentity, LogPart, LogSource, ReadError, RepairError, SegmentName};
use tidelog_proto::api::peer;
use tidelog_proto::frame::{Frame, FrameSeed};
use tidelog_proto::ids::{BrokerId, RaftIndex};
use tonic::Status;

use super::{PEER_MESSAGE_BYTES_MAX, Peers, wire};
use crate::consensus::replica_log::ReplicaLog;
use crate::consensus::storage_requests::ask_writer;
use crate::consensus::term_starts::TermStarts;
use crate::consensus::type_config::{LogId, Vote};
use crate::snapshot::format::DataContent;
use crate::state_machine::RaftHandle;

/// Segments are transferred in parts of about this many bytes.
const PART_BYTES: u64 = 1024 * 1024;

impl Peers {
    /// Requests a range of entries from another broker's replica of a group.
    pub(crate) async fn read_log(
        &self,
        from: BrokerId,
        group: LogIdentity,
        wanted: Range<RaftIndex>,
    ) -> Result<BoxStream<'static, Result<LogPart, Status>>, Status> {
        let request = peer::ReadLogRequest {
            introduction: Some(self.introduction(from)),
            topic_id: Bytes::copy_from_slice(group.topic_id.as_bytes()),
            partition: group.partition.get(),
            from_index: wanted.start.get(),
            to_index: wanted.end.get(),
        };
        let mut client = self.client(from).await?.max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
        let parts = client.read_log(request).await?.into_inner();
        Ok(parts.map(move |part| read_part(part?, group.seed())).boxed())
    }

    /// Copies the leader's compacted segments. Call it before installing the snapshot, which has no records. The local
    /// log then continues after the copied segments, with the first entry that the snapshot does not cover.
    pub(super) async fn take_over(
        &self,
        log: &ReplicaLog,
        leader: BrokerId,
        applied: LogId,
        state: &DataContent,
    ) -> Result<(), SegmentRepairError> {
        if log.stalls.is_stalled() {
            log.give_up_for(state.log_start_offset);
            return Err(SegmentRepairError::NoSpace);
        }
        if self.lacks_space() {
            log.follow_start(state.log_start_offset).await;
        }
        if log.has(applied).await {
            return Ok(());
        }
        let behind = RaftIndex::new(applied.index() + 1);
        let log_start_offset = state.log_start_offset;
        let begun = ask_writer(&log.handle, move |writer| writer.begin_import(log_start_offset)).await;
        let mut beginning = begun.map_err(|_| SegmentRepairError::Closed)??;
        let parts = self.read_log(leader, log.identity, RaftIndex::ZERO..behind).await;
        let mut parts = parts.map_err(|_| SegmentRepairError::Unavailable)?;
        while let Some(part) = parts.next().await {
            let part = part.map_err(|_| SegmentRepairError::Unavailable)?;
            if !self.take_space(part.frames.iter().map(|frame| frame.body().len() as u64).sum()) {
                return Err(SegmentRepairError::NoSpace);
            }
            beginning = blocking(move || beginning.add(&part).map(|()| beginning)).await??;
        }
        let start = SegmentName { base_offset: state.high_watermark, base_index: behind };
        log.hold_beginning(Some(blocking(move || beginning.finish(start)).await??));
        self.metrics().logs_replaced.inc_by((log.reader.log_end_offset() > log.reader.log_start_offset()).into());
        Ok(())
    }

    /// Streams the entries that another broker has requested, no faster than the throttle allows.
    pub(super) fn log_parts(
        &self,
        request: &peer::ReadLogRequest,
    ) -> Result<BoxStream<'static, Result<peer::LogPart, Status>>, Status> {
        let group = wire::group(&request.topic_id, request.partition);
        let log = group.and_then(|group| self.groups().log(group));
        let log = log.ok_or_else(|| Status::not_found("this broker has no replica of the partition"))?;
        let source = log.reader.source(RaftIndex::new(request.from_index)..RaftIndex::new(request.to_index));
        let peers = self.clone();
        let log = std::sync::Arc::downgrade(&log);
        let parts = stream::unfold(Some(source), move |source| {
            let peers = peers.clone();
            let log = log.clone();
            async move {
                peers.pace().ready().await;
                if let Some(log) = log.upgrade() {
                    *log.copied_at.lock() = Some(tokio::time::Instant::now());
                }
                match next_part(source?).await {
                    Ok((part, source)) => {
                        let part = part?;
                        peers.pace().note(part.frames.iter().map(|frame| frame.body().len()).sum());
                        Some((Ok(message(&part)), Some(source)))
                    }
                    Err(status) => Some((Err(status), None)),
                }
            }
        });
        Ok(parts.boxed())
    }
}

/// Makes Raft truncate the entries that the leader has never had. That saves their records, which the snapshot would
/// discard with the rest of the log.
pub(super) async fn truncate_diverged(
    raft: &RaftHandle,
    log: &ReplicaLog,
    vote: Vote,
    applied: LogId,
    terms: &TermStarts,
) {
    let mut diverged = None;
    let mut unknown = log.reader.committed_end().get()..log.reader.end_index().get().min(applied.index() + 1);
    // Logs that share an entry share all earlier ones, so a binary search finds the first difference.
    while !unknown.is_empty() {
        let middle = unknown.start.midpoint(unknown.end);
        match terms.entry_at(middle) {
            Some(entry) if !log.has(entry).await => {
                diverged = Some(entry);
                unknown.end = middle;
            }
            _ => unknown.start = middle + 1,
        }
    }
    if diverged.is_some() {
        let probe = AppendEntriesRequest { vote, prev_log_id: diverged, entries: Vec::new(), leader_commit: None };
        // If the group has stopped or has a later leader, it rejects the snapshot too.
        drop(raft.append_entries(probe).await);
    }
}

/// Commits the entries of a snapshot in a log that has them, so that Raft applies them and ignores the snapshot.
///
/// Such a log stays as it is. It may have records that the leader has deleted, and aborted batches whose ranges the
/// leader has dropped. Refusing the snapshot would not help, because the leader sends nothing else until it is taken.
pub(super) async fn prefer_own_entries(
    raft: &RaftHandle,
    log: &ReplicaLog,
    vote: Vote,
    applied: LogId,
    state: &DataContent,
) {
    let removed_to = state.log_start_offset.max(state.ledger.aborted.compacted_to());
    if removed_to > log.reader.log_start_offset() && log.has(applied).await {
        let prev_log_id = Some(applied);
        let leader_commit = Some(applied);
        // If the group has stopped or has a later leader, it rejects the snapshot too.
        drop(raft.append_entries(AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit }).await);
    }
}

async fn next_part(mut source: LogSource) -> Result<(Option<LogPart>, LogSource), Status> {
    let read = crate::blocking(move || {
        let part = source.next_part(PART_BYTES);
        part.map(|part| (part, source))
    });
    let read = read.await.map_err(|_| Status::unavailable("the broker is shutting down"))?;
    read.map_err(|error| match error {
        ReadError::Damaged(_) => Status::data_loss(error.to_string()),
        _ => Status::unavailable(error.to_string()),
    })
}

fn message(part: &LogPart) -> peer::LogPart {
    peer::LogPart {
        frames: part.frames.iter().map(wire::frame).collect(),
        compacted: part.is_compacted,
        tombstones_since_ms: part.tombstones_since_ms,
        ends_segment: part.ends_segment,
    }
}

fn read_part(part: peer::LogPart, seed: FrameSeed) -> Result<LogPart, Status> {
    let frames = part.frames.into_iter().map(|frame| Frame::from_parts(seed, &frame.header, frame.body));
    let frames = frames.collect::<Result<Vec<_>, _>>();
    Ok(LogPart {
        frames: frames.map_err(|error| Status::data_loss(error.to_string()))?,
        is_compacted: part.compacted,
        tombstones_since_ms: part.tombstones_since_ms,
        ends_segment: part.ends_segment,
    })
}

/// Runs work that may block on the disk.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, SegmentRepairError> {
    crate::blocking(work).await.map_err(|_| SegmentRepairError::Closed)
}

/// Error from repairing a segment.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SegmentRepairError {
    /// The replica was closed.
    #[error("the replica was closed")]
    Closed,
    /// No reachable replica has all the missing entries.
    #[error("no reachable replica has the missing entries")]
    Unavailable,
    /// The entries are damaged on every replica.
    #[error("no replica has an intact copy")]
    NoCopy,
    /// The disk has no space for the entries.
    #[error("the disk is full")]
    NoSpace,
    /// The local log rejected the repair.
    #[error("{0}")]
    Repair(#[from] RepairError),
}
