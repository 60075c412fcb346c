//! An entry of a group's log. It starts as a proposal, and is encoded as a frame when it is appended.

use std::fmt;

use bytes::Bytes;
use openraft::entry::{RaftEntry, RaftPayload};
use tidelog_log::SEAL_PAYLOAD;
use tidelog_proto::batch::{AssignError, RecordBatch, TimestampType};
use tidelog_proto::frame::{Frame, FrameError, FrameSeed, FrameStamp, FrameType};
use tidelog_proto::ids::{LeaderEpoch, Offset, RaftIndex, RaftTerm};

use crate::clock::ClusterClock;
use crate::consensus::membership::{Membership, MembershipError, decode_membership, encode_membership};
use crate::consensus::type_config::{CommittedLeaderId, LogId};
use crate::producers::Trim;
use crate::producers::fence::{Fence, Ticket};
use crate::replicated_log::batch_observer::BatchObserver;

/// A proposal to a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Proposal {
    /// A producer's validated batch. The leader assigns its offsets when it appends the batch.
    ///
    /// The `Ticket` records when the batch's sequence number was checked. If that check is outdated by the time of the
    /// append, the leader appends an empty entry instead. The `BatchObserver` receives the batch's timings.
    /// With an `Offset`, the entry is also empty unless the batch gets that offset.
    Batch(RecordBatch, Option<Ticket>, Option<BatchObserver>, Option<Offset>),
    /// A batch of a mirror, which keeps its offsets and timestamps. The entry is empty unless it has this term, the log
    /// ends at the batch's base offset, and copies have not been ended.
    Copy(RecordBatch, RaftTerm),
    LogStart(Offset),
    /// An empty entry that seals the active segment, so that retention and compaction can process that segment.
    Seal,
    /// An entry without records that drops the state of idempotent producers.
    Trim(Trim),
    /// A command to the group's state machine.
    Command(Bytes),
    /// A change to the delivery state of a queue, and the term in which the leader decided it. If the term has changed
    /// by the time of the append, an empty entry is appended instead.
    QueueChange(Bytes, RaftTerm),
    /// The begin or the end of a transaction. Valid in any term, because it is checked when it is applied.
    Transaction(Bytes),
    /// A change to the list of objects. Like a queue change, it is valid only in the term that has decided it.
    Tier(Bytes, RaftTerm),
    /// No change. Valid in every kind of group.
    NoOp,
}

/// The content of an entry before it is encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Payload {
    /// The first entry of a new leader.
    Blank,
    /// Content that a client or a broker proposed.
    Proposal(Proposal),
    Membership(Membership),
}

/// An entry of the log. Clones share the bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogEntry {
    leader_id: CommittedLeaderId,
    index: u64,
    body: Body,
    /// Receives the timings of the entry's batch. Set only on the broker that proposed the batch.
    observer: Option<BatchObserver>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Body {
    /// An entry that this replica proposed as leader. It is not encoded yet.
    New(Payload),
    /// An encoded entry, read from the log or received from a leader. A membership entry also keeps its decoded
    /// membership, to avoid decoding it again.
    Framed(Frame, Option<Membership>),
}

/// What an entry needs to know about the end of the log in order to be appended there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AppendContext {
    /// The log end offset before the entry.
    pub(crate) next_offset: Offset,
    /// The append time of the previous entry. The new entry's append time is never earlier.
    pub(crate) last_append_time_ms: i64,
    pub(crate) now_ms: i64,
    /// Every entry below this index is committed, and durable on this disk.
    pub(crate) safe_end: RaftIndex,
}

impl LogEntry {
    /// Creates an entry from its encoded form.
    ///
    /// # Errors
    /// The frame contains a membership that cannot be decoded.
    pub(crate) fn from_frame(frame: Frame) -> Result<Self, MembershipError> {
        let stamp = frame.stamp();
        let membership = match (frame.frame_type(), frame.payload()) {
            (FrameType::Membership, Some(payload)) => Some(decode_membership(&payload)?),
            _ => None,
        };
        let leader_id = CommittedLeaderId::new(stamp.term.get());
        Ok(Self { leader_id, index: stamp.index.get(), body: Body::Framed(frame, membership), observer: None })
    }

    /// Returns the encoded form; `None` before [`LogEntry::encoded`].
    pub(crate) fn frame(&self) -> Option<&Frame> {
        match &self.body {
            Body::New(_) => None,
            Body::Framed(frame, _) => Some(frame),
        }
    }

    /// Returns the time to stamp the entry with.
    pub(crate) fn time_ms(&self, clock: &ClusterClock) -> i64 {
        self.frame().map_or_else(|| clock.now_ms(), |frame| frame.stamp().append_time_ms)
    }

    /// Checks whether the entry makes every replica start a new segment, as a [`Proposal::Seal`] does.
    pub(crate) fn begins_segment(&self) -> bool {
        let is_seal = |frame: &Frame| {
            frame.frame_type() == FrameType::NoOp && frame.payload().is_some_and(|payload| payload == SEAL_PAYLOAD)
        };
        self.frame().is_some_and(is_seal)
    }

    /// Returns the observer of the entry's batch; `None` before [`LogEntry::encoded`].
    pub(crate) fn observer(&self) -> Option<&BatchObserver> {
        self.observer.as_ref()
    }

    /// Replaces a new entry with an empty one if its proposal is stale. A batch is stale if, according to `fence`, its
    /// sequence number check is outdated, or if it expects another offset than `next_offset`. A queue change or a tier
    /// entry is stale if it was decided in another term.
    pub(crate) fn unless_fenced(mut self, fence: &Fence, next_offset: Offset) -> Self {
        let term = RaftTerm::new(*self.leader_id);
        let is_fenced = match &self.body {
            Body::New(Payload::Proposal(Proposal::Batch(_, ticket, _, expected))) => {
                ticket.is_some_and(|ticket| !fence.admits(ticket, term)) || expected.is_some_and(|it| it != next_offset)
            }
            Body::New(Payload::Proposal(Proposal::Copy(batch, decided))) => {
                *decided != term || batch.header().base_offset() != next_offset || !fence.admits_copies()
            }
            Body::New(Payload::Proposal(Proposal::QueueChange(_, decided) | Proposal::Tier(_, decided))) => {
                *decided != term
            }
            _ => false,
        };
        if is_fenced {
            self.body = Body::New(Payload::Blank);
        }
        self
    }

    /// Encodes the entry as the next frame of the log, with checksums seeded by `seed`.
    ///
    /// An entry received from a leader keeps its offsets and its append time. Only its commit lag is recomputed: the
    /// distance back to the last entry that is committed and durable on this replica.
    ///
    /// # Errors
    /// The term is too large for a leader epoch, the offsets overflow, or the payload is too large.
    pub(crate) fn encoded(self, seed: FrameSeed, context: AppendContext) -> Result<Self, EncodeEntryError> {
        let index = RaftIndex::new(self.index);
        let safe_index = context.safe_end.get().checked_sub(1);
        let commit_lag = safe_index
            .and_then(|safe_index| self.index.checked_sub(safe_index))
            .and_then(|lag| u32::try_from(lag.max(1)).ok())
            .unwrap_or(u32::MAX);
        let append_time_ms = context.now_ms.max(context.last_append_time_ms);
        let stamp = FrameStamp { term: RaftTerm::new(*self.leader_id), index, commit_lag, append_time_ms };

        let mut body = self.body;
        let mut observer = self.observer;
        if let Body::New(Payload::Proposal(Proposal::Batch(_, _, proposed, _))) = &mut body {
            observer = proposed.take();
        }
        let (frame, membership) = match body {
            Body::Framed(frame, membership) => (frame.with_commit_lag(seed, commit_lag), membership),
            Body::New(payload) => frame_new(seed, stamp, context, payload)?,
        };
        Ok(Self { leader_id: self.leader_id, index: self.index, body: Body::Framed(frame, membership), observer })
    }
}

/// Records get the append time of their entry as their timestamp while it is at most this far in the future.
const APPEND_TIME_AHEAD_MAX_MS: i64 = 60_000;

fn frame_new(
    seed: FrameSeed,
    stamp: FrameStamp,
    AppendContext { next_offset, now_ms, .. }: AppendContext,
    payload: Payload,
) -> Result<(Frame, Option<Membership>), EncodeEntryError> {
    let internal = |frame_type, bytes: &[u8]| {
        Frame::internal(seed, frame_type, stamp, next_offset, bytes).map_err(EncodeEntryError::Frame)
    };
    let assigned = |batch: RecordBatch| {
        let epoch = u32::try_from(stamp.term.get()).map_err(|_| EncodeEntryError::Term(stamp.term))?;
        batch.assigned(next_offset, LeaderEpoch::new(epoch)).map_err(EncodeEntryError::Batch)
    };
    Ok(match payload {
        Payload::Blank | Payload::Proposal(Proposal::NoOp) => (internal(FrameType::NoOp, &[])?, None),
        Payload::Membership(membership) => {
            (internal(FrameType::Membership, &encode_membership(&membership))?, Some(membership))
        }
        Payload::Proposal(Proposal::Seal) => (internal(FrameType::NoOp, SEAL_PAYLOAD)?, None),
        Payload::Proposal(Proposal::Trim(trim)) => (internal(FrameType::NoOp, &trim.encode())?, None),
        Payload::Proposal(Proposal::Command(bytes)) => (internal(FrameType::CoordinatorCommand, &bytes)?, None),
        Payload::Proposal(Proposal::QueueChange(bytes, _)) => (internal(FrameType::QueueChange, &bytes)?, None),
        Payload::Proposal(Proposal::Transaction(bytes)) => (internal(FrameType::Transaction, &bytes)?, None),
        Payload::Proposal(Proposal::Tier(bytes, _)) => (internal(FrameType::Tier, &bytes)?, None),
        Payload::Proposal(Proposal::LogStart(offset)) => {
            (Frame::log_start(seed, stamp, next_offset, offset).map_err(EncodeEntryError::Frame)?, None)
        }
        Payload::Proposal(Proposal::Copy(batch, _)) => (Frame::data(seed, stamp, assigned(batch)?), None),
        Payload::Proposal(Proposal::Batch(batch, ..)) => {
            let mut batch = assigned(batch)?;
            if batch.header().attributes().timestamp_type() == TimestampType::LogAppendTime {
                // Stamp the records with the entry's append time, which replaces the time set when the batch was
                // validated. Append times never decrease, so after a clock was far ahead they stay in the future. The
                // records then get the present time instead.
                let is_ahead = stamp.append_time_ms.saturating_sub(now_ms) > APPEND_TIME_AHEAD_MAX_MS;
                let timed = batch.with_log_append_time(if is_ahead { now_ms } else { stamp.append_time_ms });
                batch = timed.map_err(|error| EncodeEntryError::Batch(AssignError::Batch(error)))?;
            }
            (Frame::data(seed, stamp, batch), None)
        }
    })
}

impl RaftEntry for LogEntry {
    type CommittedLeaderId = CommittedLeaderId;
    type Payload = Payload;

    fn new(log_id: LogId, payload: Payload) -> Self {
        Self {
            leader_id: *log_id.committed_leader_id(),
            index: log_id.index(),
            body: Body::New(payload),
            observer: None,
        }
    }

    fn log_id_parts(&self) -> (&CommittedLeaderId, u64) {
        (&self.leader_id, self.index)
    }

    fn get_membership(&self) -> Option<Membership> {
        match &self.body {
            Body::New(payload) => payload.get_membership(),
            Body::Framed(_, membership) => membership.clone(),
        }
    }
}

impl RaftPayload for Payload {
    type D = Proposal;
    type Membership = Membership;

    fn blank() -> Self {
        Self::Blank
    }

    fn with_normal(self, data: Proposal) -> Self {
        Self::Proposal(data)
    }

    fn with_membership(self, membership: Membership) -> Self {
        Self::Membership(membership)
    }

    fn get_membership(&self) -> Option<Membership> {
        match self {
            Self::Membership(membership) => Some(membership.clone()),
            Self::Blank | Self::Proposal(_) => None,
        }
    }
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} of term {}: ", self.index, *self.leader_id)?;
        match &self.body {
            Body::New(payload) => payload.fmt(f),
            Body::Framed(frame, _) => write!(f, "{:?}, {} bytes", frame.frame_type(), frame.frame_bytes()),
        }
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blank => f.write_str("blank"),
            Self::Proposal(proposal) => proposal.fmt(f),
            Self::Membership(membership) => membership.fmt(f),
        }
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Batch(batch, ..) | Self::Copy(batch, _) => write!(f, "batch of {} bytes", batch.bytes().len()),
            Self::LogStart(offset) => write!(f, "log start {offset}"),
            Self::Seal => f.write_str("seal"),
            Self::Trim(trim) => write!(f, "trim to {} producers", trim.producers_kept),
            Self::Command(bytes) => write!(f, "command of {} bytes", bytes.len()),
            Self::QueueChange(bytes, _) => write!(f, "queue change of {} bytes", bytes.len()),
            Self::Transaction(bytes) => write!(f, "transaction entry of {} bytes", bytes.len()),
            Self::Tier(bytes, _) => write!(f, "tier entry of {} bytes", bytes.len()),
            Self::NoOp => f.write_str("no-op"),
        }
    }
}

/// The reason why an entry cannot be encoded as the next frame of the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EncodeEntryError {
    /// The term exceeds the range of leader epochs.
    #[error("term {0} exceeds the range of leader epochs")]
    Term(RaftTerm),
    /// The offsets or the leader epoch cannot be assigned to the batch.
    #[error("{0}")]
    Batch(AssignError),
    /// The payload does not fit a frame.
    #[error("{0}")]
    Frame(FrameError),
}
