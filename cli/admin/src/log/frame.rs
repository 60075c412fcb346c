//! Prints frames.

use std::fmt;
use std::path::Path;

use serde_json::{Value, json};
use tidelog_command::terminal::{Counted, or_dash};
use tidelog_log::inspect::{Finding, Reason};
use tidelog_proto::batch::{BatchError, BatchHeader, TimestampType};
use tidelog_proto::frame::{Frame, FrameType};
use tidelog_proto::ids::{LeaderEpoch, Offset, RaftIndex, Sequence};
use tidelog_proto::text::Timestamp;

/// A frame and its position.
pub(super) struct FrameLine<'a> {
    pub(super) position_bytes: u64,
    pub(super) frame: &'a Frame,
}

impl FrameLine<'_> {
    /// The column headings for a list of frames.
    pub(super) const HEADING: &'static str = "    position    raft index  term  committed                   offsets  \
                                              appended                  type         bytes  content";

    /// Returns the frame as a JSON object, including the header of its batch.
    pub(super) fn object(&self) -> Value {
        let frame = self.frame;
        let stamp = frame.stamp();
        json!({
            "type": "frame",
            "frame_type": type_name(frame.frame_type()),
            "position": self.position_bytes,
            "frame_bytes": frame.frame_bytes(),
            "raft_index": stamp.index.get(),
            "term": stamp.term.get(),
            "committed_index": stamp.committed_index().map(RaftIndex::get),
            "append_time": stamp.append_time_ms,
            "base_offset": frame.base_offset().get(),
            "next_offset": frame.next_offset().get(),
            "batch": frame.batch().map(|batch| batch_object(batch.header())),
            "log_start_offset": frame.view().log_start_offset().map(Offset::get),
            "payload_bytes": frame.payload().map(|payload| payload.len()),
        })
    }

    /// Returns a finding for records that cannot be read.
    pub(super) fn unreadable_records(&self, file: &Path, error: BatchError) -> Finding {
        Finding {
            path: file.to_owned(),
            position_bytes: self.position_bytes,
            index: Some(self.frame.stamp().index),
            offset: Some(self.frame.base_offset()),
            reason: Reason::Records(error),
        }
    }
}

impl fmt::Display for FrameLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let frame = self.frame;
        let stamp = frame.stamp();
        let committed = or_dash(stamp.committed_index());
        let offsets = match frame.batch() {
            Some(batch) => format!("{} to {}", frame.base_offset(), batch.header().last_offset()),
            None => format!("at {}", frame.base_offset()),
        };
        write!(
            f,
            "{:>12}  {:>12}  {:>4}  {committed:>9}  {offsets:>24}  {:<24}  {:<9}  {:>8}  ",
            self.position_bytes,
            stamp.index.get(),
            stamp.term.get(),
            Timestamp(stamp.append_time_ms),
            type_name(frame.frame_type()),
            frame.frame_bytes(),
        )?;
        match (frame.batch(), frame.view().log_start_offset(), frame.payload()) {
            (Some(batch), ..) => write_batch(f, batch.header()),
            (None, Some(offset), _) => write!(f, "log start offset {offset}"),
            (None, None, payload) => write!(f, "{} bytes", payload.map_or(0, |payload| payload.len())),
        }
    }
}

fn type_name(frame_type: FrameType) -> &'static str {
    match frame_type {
        FrameType::Data => "data",
        FrameType::TransactionMarker => "marker",
        FrameType::NoOp => "no-op",
        FrameType::Membership => "members",
        FrameType::LogStart => "log start",
        FrameType::CoordinatorCommand => "command",
        FrameType::QueueChange => "queue change",
        FrameType::Transaction => "transaction",
        FrameType::Tier => "tier",
    }
}

fn write_batch(f: &mut fmt::Formatter<'_>, batch: BatchHeader<'_>) -> fmt::Result {
    let records = Counted(batch.record_count().into(), "record", "records");
    write!(f, "{records}, {}, max timestamp {}", batch.compression(), Timestamp(batch.max_timestamp()))?;
    if batch.attributes().timestamp_type() == TimestampType::LogAppendTime {
        f.write_str(" set at append")?;
    }
    if let Some(epoch) = batch.leader_epoch() {
        write!(f, ", leader epoch {epoch}")?;
    }
    if let Some(producer) = batch.producer() {
        write!(f, ", producer {} epoch {}", producer.id, producer.epoch)?;
        if let Some(sequence) = producer.base_sequence {
            write!(f, " sequence {sequence}")?;
        }
    }
    let flags = [
        (batch.is_transactional(), ", transactional"),
        (batch.is_control(), ", control"),
        (batch.has_delete_horizon(), ", delete horizon"),
    ];
    flags.iter().filter(|(is_set, _)| *is_set).try_for_each(|(_, name)| f.write_str(name))
}

fn batch_object(batch: BatchHeader<'_>) -> Value {
    let producer = batch.producer().map(|producer| {
        json!({
            "id": producer.id.get(),
            "epoch": producer.epoch.get(),
            "base_sequence": producer.base_sequence.map(Sequence::get),
        })
    });
    json!({
        "bytes": batch.total_bytes(),
        "records": batch.record_count(),
        "last_offset": batch.last_offset().get(),
        "compression": batch.compression().name(),
        "base_timestamp": batch.base_timestamp(),
        "max_timestamp": batch.max_timestamp(),
        "is_log_append_time": batch.attributes().timestamp_type() == TimestampType::LogAppendTime,
        "leader_epoch": batch.leader_epoch().map(LeaderEpoch::get),
        "crc": batch.crc(),
        "producer": producer,
        "is_transactional": batch.is_transactional(),
        "is_control": batch.is_control(),
        "has_delete_horizon": batch.has_delete_horizon(),
    })
}
