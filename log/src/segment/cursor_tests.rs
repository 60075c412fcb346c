//! Tests that reads detect damage that a frame's header checksum does not cover. Each log is shut down cleanly, or
//! recovery would scan it and find the damage first.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use tidelog_proto::batch::{BatchBuilder, Compression, DecodeLimits, NewRecord};
use tidelog_proto::frame::FRAME_HEADER_BYTES;
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_proto::segment_header::SEGMENT_HEADER_BYTES;

use crate::environment::simulated::SimulatedEnvironment;
use crate::sample_log::{FIRST_SEGMENT, change, entry, open};
use crate::{Log, LogConfig, ReadError};

/// Positions of fields in a batch.
const LAST_OFFSET_DELTA_AT: usize = 23;
const RECORD_COUNT_AT: usize = 57;
const MAX_TIMESTAMP_AT: usize = 35;

/// Writes five equally long frames of three records each, and closes the log. Each record's timestamp equals its
/// offset. Then `damage` changes the segment file; its second argument is the length of a frame.
fn damaged(damage: impl Fn(&mut [u8], usize)) -> Log {
    let machine = SimulatedEnvironment::new(1);
    let mut log = open(&machine, LogConfig::default()).unwrap();
    let mut frame_bytes = 0;
    for _ in 0..5 {
        let base = log.writer.end_offset().get().cast_signed();
        let records = [0, 1, 2].map(|delta| NewRecord { timestamp: base + delta, ..NewRecord::default() });
        let frame = entry(&log, 0, BatchBuilder::new(Compression::None), &records);
        frame_bytes = frame.frame_bytes();
        log.writer.append(&[frame]).unwrap();
    }
    log.writer.close().unwrap();
    change(&machine, Path::new(FIRST_SEGMENT), |image| damage(image, frame_bytes));
    let log = open(&machine, LogConfig::default()).unwrap();
    assert!(log.report.clean);
    log
}

fn frame_at(number: usize, frame_bytes: usize) -> std::ops::Range<usize> {
    let start = SEGMENT_HEADER_BYTES + number * frame_bytes;
    start..start + frame_bytes
}

fn body_at(number: usize, frame_bytes: usize) -> usize {
    frame_at(number, frame_bytes).start + FRAME_HEADER_BYTES
}

#[track_caller]
fn assert_damaged_at<T>(outcome: Result<T, ReadError>, index: u64) {
    match outcome {
        Err(ReadError::Damaged(damage)) => assert_eq!(damage.index, RaftIndex::new(index), "{damage}"),
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("damage was skipped"),
    }
}

/// Regression test, found by fuzzing. The disk wrote a frame to the wrong position, overwriting other frames. A read
/// mistook the missing frames for a compaction gap, and returned the misplaced frame.
#[test]
fn misplaced_frame_is_reported_as_damage() {
    for place in [0, 1] {
        let log = damaged(|image, bytes| image.copy_within(frame_at(3, bytes), frame_at(place, bytes).start));
        let index = place as u64;
        assert_damaged_at(log.reader.read_entries(RaftIndex::new(index), RaftIndex::new(5), 1), index);
        assert_damaged_at(log.reader.read(Offset::new(3 * index + 1), Offset::MAX, 1), index);
        if place > 0 {
            assert_eq!(log.reader.read(Offset::new(0), Offset::MAX, 1).unwrap().batches.len(), 1);
        }
    }
}

/// Regression test: a read skipped a batch whose last offset was damaged, and returned the next batch.
#[test]
fn batch_with_a_damaged_last_offset_is_not_skipped() {
    let shortened = |number| {
        damaged(move |image, frame_bytes| {
            let body = body_at(number, frame_bytes);
            image[body + LAST_OFFSET_DELTA_AT + 3] = 0;
            image[body + RECORD_COUNT_AT + 3] = 1;
        })
    };
    assert_damaged_at(shortened(1).reader.read(Offset::new(5), Offset::MAX, 1), 1);
    assert_damaged_at(shortened(4).reader.read(Offset::new(14), Offset::MAX, 1), 4);
}

/// Regression test: a read skipped a batch whose largest timestamp was damaged, and returned the next batch.
#[test]
fn batch_with_a_damaged_largest_timestamp_is_not_skipped() {
    let log = damaged(|image, frame_bytes| image[body_at(1, frame_bytes) + MAX_TIMESTAMP_AT + 7] = 0);
    assert_damaged_at(log.reader.offset_for_timestamp(5, Offset::MAX, DecodeLimits::DEFAULT), 1);
    let found = log.reader.offset_for_timestamp(1, Offset::MAX, DecodeLimits::DEFAULT).unwrap();
    assert_eq!(found.map(|found| found.offset), Some(Offset::new(1)));
}

/// Regression test, found by fuzzing: when a read hit damage, it also dropped the intact batches before the damage.
#[test]
fn batches_before_damage_are_returned() {
    let log = damaged(|image, frame_bytes| image[body_at(3, frame_bytes)] ^= 1);
    let read = log.reader.read(Offset::new(1), Offset::MAX, u64::MAX).unwrap();
    assert_eq!((read.batches.len(), read.next_offset), (3, Offset::new(9)));
    assert_damaged_at(log.reader.read(read.next_offset, Offset::MAX, u64::MAX), 3);
    let entries = log.reader.read_entries(RaftIndex::new(1), RaftIndex::new(5), u64::MAX).unwrap();
    assert_eq!(entries.len(), 2);
    assert_damaged_at(log.reader.read_entries(RaftIndex::new(3), RaftIndex::new(5), u64::MAX), 3);
}
