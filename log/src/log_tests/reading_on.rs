//! Tests that resuming a read from a [`ReadPlace`] returns the same batches as looking up the offset.

use super::*;
use crate::{LogReader, ReadPlace};

/// Reads everything, at most `max_bytes` at a time, with and without a [`ReadPlace`].
fn read_both_ways(reader: &LogReader, max_bytes: u64) -> Vec<Offset> {
    let mut place = ReadPlace::at(reader.log_start_offset());
    let mut found = Vec::new();
    while place.offset() < reader.log_end_offset() {
        let searched = reader.read(place.offset(), Offset::MAX, max_bytes).unwrap();
        assert_eq!(reader.read_on(&mut place, Offset::MAX, max_bytes).unwrap(), searched);
        assert_eq!(place.offset(), searched.next_offset);
        found.extend(searched.batches.iter().map(|batch| batch.header().base_offset()));
    }
    found
}

fn offsets(range: std::ops::Range<u64>) -> Vec<Offset> {
    range.map(Offset::new).collect()
}

#[test]
fn sequential_read_returns_every_batch_of_every_segment() {
    let machine = SimulatedEnvironment::new(1);
    let mut log = open(&machine);
    append_records(&mut log, 50);
    assert!(log.reader.segments().len() > 5);
    for max_bytes in [1, 300, u64::MAX] {
        assert_eq!(read_both_ways(&log.reader, max_bytes), offsets(0..50));
    }
}

/// A read's limit may fall inside a batch. Resuming from the saved position must then return the same batches as a
/// fresh lookup of the offset.
#[test]
fn place_within_a_batch_is_looked_up() {
    let machine = SimulatedEnvironment::new(1);
    let mut log = open_large(&machine);
    let frame = entry(&log, 0, BatchBuilder::new(Compression::None), &[NewRecord::default(); 10]);
    log.writer.append(&[frame]).unwrap();
    append_records(&mut log, 1);
    let mut place = ReadPlace::at(Offset::new(3));
    let read = log.reader.read_on(&mut place, Offset::new(5), u64::MAX).unwrap();
    assert_eq!((read.batches.len(), place.offset()), (1, read.next_offset));
    let next = log.reader.read(place.offset(), Offset::MAX, u64::MAX).unwrap();
    assert_eq!(log.reader.read_on(&mut place, Offset::MAX, u64::MAX).unwrap(), next);
}

#[test]
fn place_is_looked_up_again_after_a_truncation() {
    let machine = SimulatedEnvironment::new(1);
    let mut log = open_large(&machine);
    append_records(&mut log, 10);
    let mut place = ReadPlace::at(Offset::new(0));
    log.reader.read_on(&mut place, Offset::new(8), u64::MAX).unwrap();
    assert!(log.reader.has_in_memory(&place, 1));
    log.writer.truncate_suffix(RaftIndex::new(4)).unwrap();
    // Append a no-op. It is shorter than an entry with a record, so it shifts the positions of later frames.
    let (stamp, end) = (record(&log, 0).stamp(), log.writer.end_offset());
    log.writer.append(&[Frame::internal(IDENTITY.seed(), FrameType::NoOp, stamp, end, b"").unwrap()]).unwrap();
    append_records(&mut log, 10);
    assert!(!log.reader.has_in_memory(&place, 1), "its position is unknown");
    let found = log.reader.read_on(&mut place, Offset::MAX, 1).unwrap();
    assert_eq!(found, log.reader.read(Offset::new(8), Offset::MAX, 1).unwrap());
}

/// A read that continues in another file may have to wait for the disk.
#[test]
fn has_in_memory_is_false_if_the_read_continues_in_another_segment() {
    let machine = SimulatedEnvironment::new(1);
    let mut log = open_large(&machine);
    append_records(&mut log, 10);
    sample_log::commit(&mut log).unwrap();
    let mut place = ReadPlace::at(Offset::new(0));
    assert!(!log.reader.has_in_memory(&place, 1), "its position is unknown");
    log.reader.read_on(&mut place, Offset::MAX, 1).unwrap();
    assert!(log.reader.has_in_memory(&place, u64::MAX), "the log ends with its last segment");
    log.writer.roll().unwrap();
    append_records(&mut log, 1);
    log.reader.read_on(&mut place, Offset::MAX, 1).unwrap();
    assert!(log.reader.has_in_memory(&place, 1) && !log.reader.has_in_memory(&place, u64::MAX));
}
