//! Readers that continue to use an old view after the writer has changed the segments.

use std::sync::Arc;

use super::*;
use crate::SegmentName;
use crate::view::LogView;
use crate::view::lookup::cursor_at_index;

const SEGMENT_10: SegmentName = SegmentName { base_offset: Offset::new(0), base_index: RaftIndex::new(10) };

/// Returns a freshly reopened log of 22 entries, in three segments that start at entries 0, 10 and 20.
fn three_segments(machine: &SimulatedEnvironment) -> Log {
    let mut log = open_large(machine);
    for indexes in [0..10, 10..20] {
        append(&mut log, indexes);
        log.writer.roll().unwrap();
    }
    append(&mut log, 20..22);
    log.writer.close().unwrap();
    open_large(machine)
}

/// Regression test: after a segment was truncated and recreated, a reader rebuilt its index and thereby replaced the
/// writer's files.
#[test]
fn readers_do_not_rebuild_the_index_of_a_truncated_segment() {
    let machine = SimulatedEnvironment::new(1);
    let mut log = three_segments(&machine);
    let old = log.writer.shared.view.load();
    log.writer.truncate_suffix(RaftIndex::new(5)).unwrap();
    append(&mut log, 5..10);
    log.writer.roll().unwrap();
    append(&mut log, 10..15);
    log.writer.sync().unwrap();
    assert!(old.segments[1].indexes().is_err(), "it was truncated");
    append(&mut log, 15..20);
    log.writer.roll().unwrap();
    let summary = log.writer.context.sealed_summary(SEGMENT_10).unwrap().expect("it was sealed");
    let contents = machine.read_contents(&SEGMENT_10.path(Path::new(DIR), "log")).unwrap();
    assert_eq!(summary.log_crc, crc32fast::hash(&contents));
}

/// Regression test: a reader recreated the index files of a segment that had been deleted.
#[test]
fn readers_do_not_rebuild_the_index_of_a_deleted_segment() {
    let machine = SimulatedEnvironment::new(2);
    let mut log = three_segments(&machine);
    log.reader.advance_committed(RaftIndex::new(22)).unwrap();
    let old = log.writer.shared.view.load();
    log.writer.advance_start(Offset::new(0), RaftIndex::new(10)).unwrap();
    let files = machine.files();
    assert!(old.segments[0].indexes().is_err(), "it was deleted");
    assert_eq!(machine.files(), files);
}

/// Seals a log's first segment with 1000 entries, then truncates it to 10. Returns the log and a reader's view from
/// before the truncation.
fn truncated(machine: &SimulatedEnvironment) -> (Log, Arc<LogView>) {
    let mut log = open_large(machine);
    append(&mut log, 0..1000);
    log.writer.roll().unwrap();
    append(&mut log, 1000..1002);
    log.reader.read_entries(RaftIndex::new(7), RaftIndex::new(8), 1).unwrap();
    let old = log.writer.shared.view.load();
    log.writer.truncate_suffix(RaftIndex::new(10)).unwrap();
    (log, old)
}

/// Regression test: the index file was truncated while a reader had it mapped, which raises SIGBUS on a real machine.
#[test]
fn readers_keep_the_index_of_a_truncated_sealed_segment() {
    let machine = SimulatedEnvironment::new(3);
    let (log, old) = truncated(&machine);
    let committed = log.reader.shared.committed();
    log.writer.close().unwrap();
    // Truncated entries read as zeros.
    assert!(cursor_at_index(&old, committed, 0, RaftIndex::new(700)).is_err());
    let old_indexes = old.segments[0].indexes().unwrap();
    let last = old_indexes.offsets.last().unwrap().expect("it had entries");
    assert!(last.relative_index > 990, "{last:?}");
}

/// Regression test: a reader found zeros in place of truncated entries and marked the old index as suspect. A second
/// reader then rebuilt that index, overwriting the writer's files.
#[test]
fn readers_do_not_rebuild_the_index_of_a_truncated_sealed_segment() {
    let machine = SimulatedEnvironment::new(5);
    let (mut log, old) = truncated(&machine);
    append(&mut log, 10..1000);
    old.segments[0].invalidate_indexes();
    let _ = old.segments[0].indexes();
    append(&mut log, 1000..1010);
    log.writer.roll().unwrap();
    let name = log.reader.segments()[0].name;
    let summary = log.writer.context.sealed_summary(name).unwrap().expect("it was sealed");
    assert_eq!(summary.end_index, RaftIndex::new(1010), "the sealed index is the writer's");
}

/// Regression test: a read used index entries written after the truncation. They pointed past the end of the reader's
/// view, so the read returned nothing.
#[test]
fn read_is_restarted_after_a_concurrent_truncation() {
    let machine = SimulatedEnvironment::new(4);
    let mut log = open_large(&machine);
    append(&mut log, 0..100);
    let Log { writer, reader, .. } = log;
    let (writer, is_first) = (std::cell::RefCell::new(writer), std::cell::Cell::new(true));
    let found = reader.with_view(|view, committed| {
        if is_first.take() {
            let mut writer = writer.borrow_mut();
            writer.truncate_suffix(RaftIndex::new(10)).unwrap();
            let frames: Vec<_> = (10..100).map(|index| long_no_op(index, 4000)).collect();
            writer.append(&frames).unwrap();
        }
        let mut cursor = cursor_at_index(view, committed, 0, RaftIndex::new(50))?.unwrap();
        Ok(cursor.peek()?.map(|meta| meta.stamp.index))
    });
    assert_eq!(found.unwrap(), Some(RaftIndex::new(50)));
}

fn long_no_op(index: u64, len: usize) -> Frame {
    let stamp =
        FrameStamp { term: RaftTerm::new(2), index: RaftIndex::new(index), commit_lag: u32::MAX, append_time_ms: 0 };
    Frame::internal(IDENTITY.seed(), FrameType::NoOp, stamp, Offset::new(0), &vec![1; len]).unwrap()
}
