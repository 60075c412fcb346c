//! Repairs damaged segments with entries from other replicas, while the log stays in use.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use openraft::async_runtime::WatchReceiver;
use tidelog_log::storage::LogHandle;
use tidelog_log::{LogReader, ReadError, Repair, RepairError};
use tidelog_proto::ids::{BrokerId, Offset, RaftIndex};
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::consensus::repair_state::Health;
use crate::consensus::replica_log::ReplicaLog;
use crate::consensus::storage_requests::ask_writer;
use crate::peers::Peers;
use crate::peers::segment_transfer::{SegmentRepairError, blocking};
use crate::replicated_log::DamagedRecords;
use crate::tasks::{TaskKind, spawn};

/// The initial and the maximum back-off between repair attempts.
const RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));

/// How many back-offs pass between attempts while no replica has an intact copy. Each attempt rewrites a segment.
const ROUNDS_WITHOUT_COPY: u32 = 30;

/// A repair reads the local log in parts of about this many bytes.
const PART_BYTES: u64 = 1024 * 1024;

/// Starts to watch a log for damage. Repairs begin only once the group is open.
pub(crate) fn watch_over(log: &Arc<ReplicaLog>, peers: &Peers) {
    log.repair.set(Health::Opening);
    let watched = Arc::downgrade(log);
    let peers = peers.clone();
    let runtime = Handle::current();
    log.reader.on_damage(move |damage| {
        let Some(log) = watched.upgrade().filter(|_| !damage.fault.is_of_later_release()) else { return };
        if log.repair.note_damage(damage.offset, damage.index) {
            peers.metrics().damaged_segments.inc();
            tracing::error!(partition = %log.identity, %damage, "segment damaged, repairing from other replicas");
            let _runtime = runtime.enter();
            spawn(TaskKind::Detached, "repair", repair_with_retries(log, peers.clone(), damage.index));
        }
    });
}

/// Allows repairs, once the group runs. Reads the damage that its start has met again, which begins one.
pub(crate) async fn enable(log: &ReplicaLog) {
    let places = log.repair.places();
    log.repair.set(Health::Healthy);
    for (_, index) in places {
        let reader = log.reader.clone();
        drop(blocking(move || reader.read_entries(index, index.next(), 1)).await);
    }
}

async fn repair_with_retries(log: Arc<ReplicaLog>, peers: Peers, damaged: RaftIndex) {
    let partition = log.identity;
    let mut delay = RETRY.0;
    let health = loop {
        match try_repair(&log, &peers, damaged).await {
            Ok(Some(from)) => {
                tracing::info!(%partition, broker = %from, "damaged segment repaired");
                break Health::Healthy;
            }
            Ok(None) | Err(SegmentRepairError::Closed | SegmentRepairError::Repair(RepairError::Gone)) => {
                break Health::Healthy;
            }
            Err(SegmentRepairError::Repair(error)) if !error.retriable() => {
                tracing::error!(%partition, %error, "damaged segment cannot be repaired");
                note_unrepaired(&log, Vec::new()).await;
                break Health::Lost;
            }
            Err(error @ SegmentRepairError::NoCopy) => {
                tracing::error!(%partition, %error, "damaged segment cannot be repaired");
                let log_start_offset = log.reader.log_start_offset();
                for _ in 0..ROUNDS_WITHOUT_COPY {
                    if log.stalls.is_closing() || log.reader.log_start_offset() > log_start_offset {
                        break;
                    }
                    note_unrepaired(&log, places_without_copy(&log, &peers).await).await;
                    sleep(delay).await;
                }
            }
            Err(error) => {
                tracing::warn!(%partition, %error, "segment repair failed, retrying");
                note_unrepaired(&log, Vec::new()).await;
            }
        }
        sleep(delay).await;
        delay = (delay * 2).min(RETRY.1);
    };
    log.repair.set(health);
    log.note_activity();
}

/// Returns the first offsets of the places that are damaged on every replica. A repair stops at the first of them, so
/// it says nothing about the others.
async fn places_without_copy(log: &ReplicaLog, peers: &Peers) -> Vec<Offset> {
    let Some(others) = other_brokers(log, peers) else { return Vec::new() };
    let mut places = log.repair.places();
    for (other, _) in others.into_iter().filter(|(_, is_voter)| *is_voter) {
        for (offset, index) in std::mem::take(&mut places) {
            let failure = match peers.read_log(other, log.identity, index..index.next()).await {
                Ok(mut parts) => parts.next().await.and_then(Result::err),
                Err(status) => Some(status),
            };
            if failure.is_some_and(|status| status.code() == tonic::Code::DataLoss) {
                places.push((offset, index));
            }
        }
    }
    places.into_iter().map(|(offset, _)| offset).collect()
}

/// Returns the brokers of the other replicas, and whether each votes; `None` if the group is closed.
///
/// A learner may have an intact copy. But nothing waits for one that lacks it, because it gets its entries from here.
fn other_brokers(log: &ReplicaLog, peers: &Peers) -> Option<Vec<(BrokerId, bool)>> {
    let metrics = peers.groups().raft(log.identity)?.server_metrics();
    let metrics = metrics.borrow_watched();
    let voters: Vec<_> = metrics.membership_config.voter_ids().collect();
    let members = metrics.membership_config.nodes().map(|(id, ())| (id.broker(), voters.contains(id)));
    Some(members.filter(|(broker, _)| *broker != peers.me().identity.broker_id).collect())
}

/// Publishes the extent of each damaged place, for readers and alerts.
async fn note_unrepaired(log: &Arc<ReplicaLog>, without_copy: Vec<Offset>) {
    let log = Arc::clone(log);
    let measure = move || {
        for (start, _) in log.repair.places().into_iter().filter(|(start, _)| *start >= log.reader.log_start_offset()) {
            let is_final = without_copy.contains(&start);
            log.repair.note_unrepaired(DamagedRecords { offsets: start..end_of_damage(&log.reader, start), is_final });
        }
        log.note_activity();
    };
    // This fails only at shutdown.
    drop(blocking(measure).await);
}

/// Returns the first offset from which a read no longer meets the damage at `start`.
fn end_of_damage(reader: &LogReader, start: Offset) -> Offset {
    let log_end_offset = reader.log_end_offset();
    if reader.read(start, log_end_offset, 1).is_ok() {
        return start;
    }
    let mut unreadable = start.get();
    let mut readable = log_end_offset.get();
    while unreadable + 1 < readable {
        let middle = unreadable.midpoint(readable);
        match reader.read(Offset::new(middle), log_end_offset, 1) {
            Err(ReadError::Damaged(damage)) if damage.offset <= start => unreadable = middle,
            _ => readable = middle,
        }
    }
    Offset::new(readable)
}

/// Makes one attempt to repair the damaged segment. Returns the broker that supplied the last missing entries.
async fn try_repair(
    log: &ReplicaLog,
    peers: &Peers,
    damaged: RaftIndex,
) -> Result<Option<BrokerId>, SegmentRepairError> {
    let others = other_brokers(log, peers).ok_or(SegmentRepairError::Closed)?;
    let mut repair = match begin(&log.handle, damaged).await {
        Err(SegmentRepairError::Repair(RepairError::Compacted)) if others.iter().all(|(_, is_voter)| !is_voter) => {
            return Err(SegmentRepairError::NoCopy);
        }
        begun => begun?,
    };
    let mut may_have_copy = false;
    let mut is_compacted_elsewhere = false;
    loop {
        let before = repair.missing().start;
        for (other, is_voter) in &others {
            let outcome;
            (repair, outcome) = copy_entries(log, peers, *other, repair).await?;
            match outcome {
                Ok(()) => may_have_copy |= is_voter,
                Err(NotProvided::Damaged) => {}
                Err(NotProvided::Compacted) => is_compacted_elsewhere |= is_voter,
                Err(NotProvided::Call(status)) => {
                    may_have_copy |= is_voter;
                    let reason = status.message();
                    tracing::debug!(partition = %log.identity, broker = %other, reason, "entries unavailable on peer");
                }
                Err(NotProvided::Skipped(reason)) => {
                    may_have_copy |= is_voter;
                    tracing::debug!(partition = %log.identity, broker = %other, %reason, "entries unavailable on peer");
                }
            }
            if repair.missing().is_empty() {
                install(log, repair).await?;
                return Ok(Some(*other));
            }
        }
        // No other replica could supply the next missing entries, but they may be intact in the local segment.
        repair = copy_local_entries(log, repair).await?;
        if repair.missing().is_empty() {
            install(log, repair).await?;
            return Ok(Some(peers.me().identity.broker_id));
        }
        if repair.missing().start == before {
            break;
        }
    }
    if is_compacted_elsewhere {
        return Err(RepairError::Compacted.into());
    }
    Err(if may_have_copy { SegmentRepairError::Unavailable } else { SegmentRepairError::NoCopy })
}

async fn install(log: &ReplicaLog, repair: Repair) -> Result<(), SegmentRepairError> {
    let repaired = blocking(move || repair.finish()).await??;
    let installed = ask_writer(&log.handle, move |writer| writer.install_repair(&repaired)).await;
    Ok(installed.map_err(|_| SegmentRepairError::Closed)?.map_err(RepairError::from)?)
}

/// Why a broker did not provide all missing entries.
enum NotProvided {
    /// The broker has compacted its copy of the segment, so the original entries no longer exist there.
    Compacted,
    /// The broker's copy is damaged too.
    Damaged,
    /// The broker is unreachable, or lacks the entries.
    Call(tonic::Status),
    /// The broker skipped the next missing entries, because its copy of them is damaged too.
    Skipped(RepairError),
}

/// Copies missing entries from the intact part of the damaged local segment.
async fn copy_local_entries(log: &ReplicaLog, mut repair: Repair) -> Result<Repair, SegmentRepairError> {
    let mut source = log.reader.source(repair.missing());
    blocking(move || {
        while let Ok(Some(part)) = source.next_part(PART_BYTES) {
            part.frames.iter().try_for_each(|frame| repair.add(frame))?;
        }
        Ok(repair)
    })
    .await?
}

async fn begin(handle: &LogHandle, damaged: RaftIndex) -> Result<Repair, SegmentRepairError> {
    let begun = ask_writer(handle, move |writer| writer.begin_repair(damaged)).await;
    Ok(begun.map_err(|_| SegmentRepairError::Closed)??)
}

/// Copies missing entries from a broker.
async fn copy_entries(
    log: &ReplicaLog,
    peers: &Peers,
    from: BrokerId,
    mut repair: Repair,
) -> Result<(Repair, Result<(), NotProvided>), SegmentRepairError> {
    let failed = |status: tonic::Status| match status.code() {
        tonic::Code::DataLoss => Err(NotProvided::Damaged),
        _ => Err(NotProvided::Call(status)),
    };
    let mut parts = match peers.read_log(from, log.identity, repair.missing()).await {
        Ok(parts) => parts,
        Err(status) => return Ok((repair, failed(status))),
    };
    while let Some(part) = parts.next().await {
        let part = match part {
            Ok(part) => part,
            Err(status) => return Ok((repair, failed(status))),
        };
        if part.is_compacted {
            return Ok((repair, Err(NotProvided::Compacted)));
        }
        let added;
        (repair, added) = blocking(move || {
            let added = part.frames.iter().try_for_each(|frame| repair.add(frame));
            (repair, added)
        })
        .await?;
        match added {
            Ok(()) => {}
            Err(error @ RepairError::OtherEntry { .. }) => return Ok((repair, Err(NotProvided::Skipped(error)))),
            Err(error) => return Err(error.into()),
        }
    }
    Ok((repair, Ok(())))
}
