//! Tests of indexes that become damaged after they were checked, and of indexes that cannot be written.

use std::sync::Arc;

use tidelog_proto::batch::DecodeLimits;

use super::*;
use crate::index::sparse::{OffsetEntry, TimeEntry};
use crate::segment::SegmentIndexes;

const RECORDS: u64 = 500;

/// Returns a log with one sealed segment. Its records are one millisecond apart and committed, and its indexes are
/// loaded.
fn sealed(machine: &SimulatedEnvironment) -> Log {
    let mut log = open_large(machine);
    append_records(&mut log, RECORDS);
    log.writer.roll().unwrap();
    log.reader.advance_committed(log.writer.end_index()).unwrap();
    assert_eq!((offset_read(&log, 7).unwrap(), offset_at(&log, 7).unwrap()), (7, 7));
    log
}

fn offset_read(log: &Log, from: u64) -> Result<u64, ReadError> {
    let read = log.reader.read(Offset::new(from), Offset::MAX, 1)?;
    Ok(read.batches.first().map_or(u64::MAX, |batch| batch.header().base_offset().get()))
}

fn offset_at(log: &Log, timestamp: u64) -> Result<u64, ReadError> {
    let timestamp = i64::try_from(timestamp).unwrap();
    let found = log.reader.offset_for_timestamp(timestamp, Offset::MAX, DecodeLimits::DEFAULT)?;
    Ok(found.map_or(u64::MAX, |found| found.offset.get()))
}

/// Flips the bits of some index entries one by one. Every read must still return the right record, and the index must
/// be rebuilt when a read detects the damage.
fn flip_bits(ending: &str, find: fn(&Log, u64) -> Result<u64, ReadError>) {
    let machine = SimulatedEnvironment::new(1);
    let log = sealed(&machine);
    let path = log.reader.segments()[0].name.path(Path::new(DIR), ending);
    let mut rebuilt = 0;
    for position in (128..1200).step_by(3) {
        for bit in 0..8 {
            machine.flip_bit(&path, position, bit);
            for from in (0..RECORDS).step_by(17) {
                assert_eq!(find(&log, from).unwrap(), from, "byte {position} bit {bit}");
            }
            if machine.read_contents(&path).is_some_and(|bytes| is_sound(&bytes)) {
                rebuilt += 1;
            } else {
                machine.flip_bit(&path, position, bit);
            }
        }
    }
    assert!(rebuilt > 50, "only {rebuilt} rebuilt indexes");
}

fn is_sound(index: &[u8]) -> bool {
    let crc = u32::from_le_bytes(index[120..124].try_into().unwrap());
    crc == crc32fast::hash(&index[128..])
}

/// Regression test: a damaged index entry made reads skip records without an error.
#[test]
fn flipped_bit_of_a_loaded_offset_index_never_changes_a_result() {
    flip_bits("index", offset_read);
}

#[test]
fn flipped_bit_of_a_loaded_time_index_never_changes_a_result() {
    flip_bits("timeindex", offset_at);
}

/// Regression test: a segment was unreadable if its rebuilt index could not be written to the full disk.
#[test]
fn index_is_rebuilt_in_memory_on_a_full_disk() {
    let machine = SimulatedEnvironment::new(2);
    let log = sealed(&machine);
    let name = log.reader.segments()[0].name;
    log.writer.close().unwrap();
    machine.flip_bit(&name.path(Path::new(DIR), "timeindex"), 200, 1);
    let log = open_large(&machine);
    let used = (1 << 40) - machine.free_bytes(Path::new(DIR)).unwrap();
    machine.set_capacity_bytes(used / 2);
    assert_eq!((offset_read(&log, 300).unwrap(), offset_at(&log, 300).unwrap()), (300, 300));
}

/// Regression test: sealing computed the index checksum from the already damaged file, so the index passed every later
/// check.
#[test]
fn index_damaged_before_it_is_sealed_is_rebuilt() {
    for (ending, find) in [("index", offset_read as fn(&Log, u64) -> _), ("timeindex", offset_at)] {
        let machine = SimulatedEnvironment::new(3);
        let mut log = open_large(&machine);
        append_records(&mut log, 600);
        let path = Path::new(DIR).join(format!("00000000000000000000-0.{ending}"));
        machine.flip_bit(&path, 128 + 16 * 100 + 8, 1);
        assert_eq!(find(&log, 205).unwrap(), 205, "the search starts at the start of the segment");
        log.writer.roll().unwrap();
        for from in 0..600 {
            assert_eq!(find(&log, from).unwrap(), from);
        }
        assert!(is_sound(&machine.read_contents(&path).unwrap()));
    }
}

/// Regression test: with a damaged index, a follower could not truncate entries that its leader did not have. Also, a
/// damaged checksum from an index entry ended up in the segment's summary.
#[test]
fn truncation_works_with_a_damaged_index() {
    for position in (128..128 + 16 * 240).step_by(5) {
        let machine = SimulatedEnvironment::new(4);
        let mut log = open_large(&machine);
        append(&mut log, 0..600);
        machine.flip_bit(Path::new("/log/00000000000000000000-0.index"), position, 1);
        log.writer.truncate_suffix(RaftIndex::new(203)).unwrap();
        append(&mut log, 203..210);
        log.writer.roll().unwrap();
        assert_eq!(entries(&log), (0..210).collect::<Vec<_>>());
        let summary = log.reader.segments()[0].summary.unwrap();
        let contents = machine.read_contents(Path::new(FIRST_SEGMENT)).unwrap();
        assert_eq!(summary.log_crc, crc32fast::hash(&contents), "byte {position}");
    }
}

/// Regression test: after recovery, the whole index stayed in memory for as long as the segment was active.
#[test]
fn recovery_writes_the_whole_index_to_disk() {
    let machine = SimulatedEnvironment::new(5);
    let mut log = open_large(&machine);
    append(&mut log, 0..15_000);
    log.writer.sync().unwrap();
    let log = open_large(&machine.crash(1));
    let indexes = log.writer.segments[0].indexes().unwrap();
    assert_eq!((indexes.offsets.pending_bytes(), indexes.times.pending_bytes()), (0, 0));
}

/// Regression test: an index that pointed past the end of its segment was trusted after a clean shutdown, and the next
/// append panicked. Found by fuzzing.
#[test]
fn sealed_index_that_points_past_its_segment_is_rebuilt() {
    let machine = SimulatedEnvironment::new(6);
    let mut log = open_large(&machine);
    append(&mut log, 0..100);
    let (context, name) = (Arc::clone(&log.writer.context), log.reader.segments()[0].name);
    log.writer.close().unwrap();
    let summary = context.sealed_summary(name).unwrap().unwrap();
    let forged = SegmentIndexes::create(&context, name).unwrap();
    let nowhere = OffsetEntry { relative_offset: 0, relative_index: 99, position_bytes: 1 << 30 };
    forged.push((nowhere, TimeEntry { max_timestamp: 0, relative_offset: 0 })).unwrap();
    forged.close(IDENTITY, name, summary).unwrap();
    let mut log = open_large(&machine);
    assert!(!log.report.clean);
    append(&mut log, 100..110);
    assert_eq!(entries(&log), (0..110).collect::<Vec<_>>());
}
