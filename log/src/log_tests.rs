//! The public interface of the log, on the simulated machine.
#![allow(clippy::unwrap_used, reason = "tests")]

mod damaged_indexes;
mod failed_syncs;
mod mapping_tests;
mod old_views;
mod reading_on;
mod shortages;

use std::path::Path;

use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, RecordBatch};
use tidelog_proto::frame::{Frame, FrameStamp, FrameType};
use tidelog_proto::ids::{Offset, RaftIndex, RaftTerm};

use crate::environment::Environment;
use crate::environment::simulated::SimulatedEnvironment;
use crate::sample_log::{self, DIR, FIRST_SEGMENT, IDENTITY, change, entry, scrub, set_later_version};
use crate::{AppendError, Log, LogConfig, OpenError, ReadError, WriteError};

fn open(machine: &SimulatedEnvironment) -> Log {
    try_open(machine, 512).unwrap()
}

/// Opens a log with segments that are large enough for all entries of a test.
fn open_large(machine: &SimulatedEnvironment) -> Log {
    try_open(machine, 1 << 20).unwrap()
}

fn try_open(machine: &SimulatedEnvironment, segment_bytes: u64) -> Result<Log, OpenError> {
    sample_log::open(machine, LogConfig { segment_bytes, index_interval_bytes: 64, ..LogConfig::default() })
}

fn no_op(index: u64) -> Frame {
    let stamp =
        FrameStamp { term: RaftTerm::new(1), index: RaftIndex::new(index), commit_lag: u32::MAX, append_time_ms: 0 };
    Frame::internal(IDENTITY.seed(), FrameType::NoOp, stamp, Offset::new(0), &index.to_le_bytes()).unwrap()
}

/// Returns the next entry of `log`, with one record.
fn record(log: &Log, timestamp: i64) -> Frame {
    let record = NewRecord { timestamp, value: Some(b"value"), ..NewRecord::default() };
    entry(log, 0, BatchBuilder::new(Compression::None), &[record])
}

fn append_records(log: &mut Log, count: u64) {
    for timestamp in 0..count.cast_signed() {
        let frame = record(log, timestamp);
        log.writer.append(&[frame]).unwrap();
    }
}

fn append(log: &mut Log, indexes: std::ops::Range<u64>) {
    let frames: Vec<_> = indexes.map(no_op).collect();
    log.writer.append(&frames).unwrap();
}

fn entries(log: &Log) -> Vec<u64> {
    let end = log.reader.end_index();
    let frames = log.reader.read_entries(log.reader.raft_start(), end, u64::MAX).unwrap();
    frames.iter().map(|frame| u64::from_le_bytes(frame.payload().unwrap()[..].try_into().unwrap())).collect()
}

/// The first entry of a Raft group has no append time, because each replica writes it locally. That entry must not make
/// the segment look old.
#[test]
fn entry_without_a_time_does_not_age_a_segment() {
    let machine = SimulatedEnvironment::new(1);
    let mut log = sample_log::open(&machine, LogConfig { segment_ms: 1000, ..LogConfig::default() }).unwrap();
    let at = |index: u64, append_time_ms: i64| {
        let stamp = FrameStamp { append_time_ms, ..no_op(index).stamp() };
        Frame::internal(IDENTITY.seed(), FrameType::NoOp, stamp, Offset::new(0), b"").unwrap()
    };
    log.writer.append(&[at(0, 0), at(1, 1_000_000)]).unwrap();
    log.writer.append(&[at(2, 1_000_999)]).unwrap();
    assert_eq!(log.reader.segments().len(), 1);
    log.writer.append(&[at(3, 1_001_000)]).unwrap();
    assert_eq!(log.reader.segments().len(), 2);
}

#[test]
fn entries_survive_a_clean_shutdown_and_a_power_loss() {
    let machine = SimulatedEnvironment::new(1);
    let mut log = open(&machine);
    append(&mut log, 0..40);
    assert_eq!(entries(&log), (0..40).collect::<Vec<_>>());
    assert!(log.reader.segments().len() > 3, "it rolled");
    log.writer.close().unwrap();

    let mut log = open(&machine);
    assert!(log.report.clean);
    append(&mut log, 40..45);
    log.writer.sync().unwrap();
    append(&mut log, 45..47);

    let log = open(&machine.crash(9));
    assert!(!log.report.clean);
    let found = entries(&log);
    assert!(found.len() >= 45 && found.len() <= 47, "{found:?}");
    assert_eq!(found, (0..found.len() as u64).collect::<Vec<_>>());
}

#[test]
fn truncated_suffix_never_reappears() {
    for from in 0..30 {
        let machine = SimulatedEnvironment::new(from);
        let mut log = open(&machine);
        append(&mut log, 0..30);
        log.writer.sync().unwrap();
        log.writer.truncate_suffix(RaftIndex::new(from)).unwrap();
        assert_eq!(entries(&log), (0..from).collect::<Vec<_>>());
        let mut log = open(&machine.crash(from));
        assert_eq!(entries(&log), (0..from).collect::<Vec<_>>());
        append(&mut log, from..35);
        assert_eq!(entries(&log), (0..35).collect::<Vec<_>>());
        log.writer.close().unwrap();
    }
}

#[test]
fn committed_entries_cannot_be_truncated() {
    let machine = SimulatedEnvironment::new(3);
    let mut log = open(&machine);
    append(&mut log, 0..30);
    log.reader.advance_committed(RaftIndex::new(20)).unwrap();
    let error = log.writer.truncate_suffix(RaftIndex::new(19)).unwrap_err();
    assert!(matches!(error, WriteError::Committed { .. }), "{error}");
    log.writer.truncate_suffix(RaftIndex::new(20)).unwrap();
    assert_eq!(entries(&log).len(), 20);
}

#[test]
fn segments_before_the_start_are_deleted_and_rejected_by_reads() {
    let machine = SimulatedEnvironment::new(4);
    let mut log = open(&machine);
    append(&mut log, 0..40);
    log.reader.advance_committed(RaftIndex::new(40)).unwrap();
    log.writer.advance_start(Offset::new(0), RaftIndex::new(25)).unwrap();
    assert!(log.reader.segments()[0].name.base_index > RaftIndex::new(0));
    assert!(log.reader.read_entries(RaftIndex::new(24), RaftIndex::new(30), 1).is_err());
    assert_eq!(entries(&log), (25..40).collect::<Vec<_>>());
    drop(log);
    assert_eq!(entries(&open(&machine.crash(1))).first(), Some(&25));
}

/// Regression test: a frame in a newer format lay after the durable end, and was truncated as a torn tail. After a
/// downgrade, this lost entries that the newer release had acknowledged.
#[test]
fn intact_frame_of_a_newer_version_is_rejected_and_a_torn_one_is_truncated() {
    for is_sound in [true, false] {
        let machine = SimulatedEnvironment::new(6);
        let mut log = open(&machine);
        append(&mut log, 0..2);
        let position = usize::try_from(log.reader.segments()[0].log_bytes).unwrap();
        drop(log);
        let mut frame = Vec::new();
        no_op(2).encode_into(&mut frame);
        set_later_version(&mut frame, is_sound);
        change(&machine, Path::new(FIRST_SEGMENT), |bytes| {
            bytes[position..position + frame.len()].copy_from_slice(&frame);
        });
        let opened = try_open(&machine, 512);
        assert_eq!(opened.is_err(), is_sound, "{opened:?}");
        assert!(opened.map_or_else(|error| !error.is_damage(), |_| true), "the replica would be rebuilt");
    }
}

/// After a clean shutdown, opening the log reads no frames. They are read on demand.
#[test]
fn reading_an_intact_frame_of_a_newer_version_is_not_damage() {
    let machine = SimulatedEnvironment::new(6);
    let mut log = open(&machine);
    append(&mut log, 0..5);
    log.writer.close().unwrap();
    change(&machine, Path::new(FIRST_SEGMENT), |bytes| {
        let last = 64 + (bytes.len() - 64) / 5 * 4;
        set_later_version(&mut bytes[last..], true);
    });
    let log = open(&machine);
    assert!(log.report.clean);
    let error = log.reader.read_entries(RaftIndex::new(4), RaftIndex::new(5), u64::MAX).unwrap_err();
    assert!(matches!(&error, ReadError::Damaged(damage) if damage.fault.is_of_later_release()), "{error}");
}

/// Regression test: a batch with a wrong checksum was accepted and acknowledged. Recovery then took it for a torn write
/// and truncated the log there.
#[test]
fn batch_with_a_wrong_checksum_is_rejected() {
    let machine = SimulatedEnvironment::new(7);
    let mut log = open(&machine);
    let sound = record(&log, 0);
    let mut bytes = sound.body().to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    let batch = RecordBatch::parse(bytes.into()).unwrap();
    let error = log.writer.append(&[Frame::data(IDENTITY.seed(), sound.stamp(), batch)]).unwrap_err();
    assert!(matches!(error, AppendError::Frame { frame: 0, .. }), "{error}");
    log.writer.append(&[sound]).unwrap();
}

/// Regression test: recovery truncated the index files before it found the damage and refused to open the log.
#[test]
fn failed_opening_changes_no_file() {
    let machine = SimulatedEnvironment::new(8);
    let mut log = open_large(&machine);
    append(&mut log, 0..100);
    log.writer.close().unwrap();
    change(&machine, Path::new(FIRST_SEGMENT), |bytes| bytes.truncate(bytes.len() - 20));
    let contents = || machine.files().into_iter().map(|path| machine.read_contents(&path)).collect::<Vec<_>>();
    let before = contents();
    assert!(matches!(try_open(&machine, 1 << 20), Err(OpenError::Damaged(_))));
    assert_eq!(contents(), before);
}

/// Regression test: recovery removed the index files of a segment before it found that frames were missing.
#[test]
fn failed_opening_removes_no_file() {
    let machine = SimulatedEnvironment::new(9);
    let mut log = open_large(&machine);
    for indexes in [0..10, 10..20, 20..30] {
        append(&mut log, indexes);
        log.writer.roll().unwrap();
    }
    log.writer.close().unwrap();
    machine.remove_file(Path::new("/log/00000000000000000000-10.log")).unwrap();
    let before = machine.files();
    assert!(matches!(try_open(&machine, 1 << 20), Err(OpenError::Damaged(_))));
    assert_eq!(machine.files(), before);
}

/// Regression test: after the log was opened, the entries below the Raft start index did not count as committed, so the
/// scrubber skipped them.
#[test]
fn segments_below_the_raft_start_are_scrubbed_after_opening() {
    let machine = SimulatedEnvironment::new(10);
    let mut log = open_large(&machine);
    append(&mut log, 0..100);
    log.writer.roll().unwrap();
    log.reader.advance_committed(RaftIndex::new(100)).unwrap();
    // Advance only the Raft start index and leave the log start offset at 0, as in a compacted log.
    let record = record(&log, 0);
    log.writer.append(&[record]).unwrap();
    log.writer.roll().unwrap();
    log.reader.advance_committed(RaftIndex::new(101)).unwrap();
    log.writer.advance_start(Offset::new(0), RaftIndex::new(101)).unwrap();
    log.writer.close().unwrap();
    let (scrubbed, _) = scrub(&mut open_large(&machine).reader.scrubber(), u64::MAX);
    assert!(scrubbed.segments >= 1, "{scrubbed:?}");
}

#[test]
fn entries_rewritten_during_a_sync_are_not_durable() {
    let machine = SimulatedEnvironment::new(1);
    let mut log = open_large(&machine);
    append(&mut log, 0..10);
    let pending = log.writer.begin_sync();
    let outcome = pending.run();
    log.writer.truncate_suffix(RaftIndex::new(5)).unwrap();
    append(&mut log, 5..10);
    log.writer.finish_sync(&pending, outcome).unwrap();
    assert_eq!(log.writer.durable_end(), RaftIndex::ZERO);
}
