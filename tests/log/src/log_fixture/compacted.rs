//! Checks what a compaction removed, and copies the remaining records to the model.

use std::collections::BTreeMap;

use tidelog_log::{LogReader, ReadError};
use tidelog_proto::batch::{Record, RecordBatch};
use tidelog_proto::ids::Offset;

use super::model::{LogModel, records_of};

/// Checks the records that remain below the Raft start index after a compaction, and copies them to the model.
///
/// # Panics
/// If a removed record is neither superseded nor an expired tombstone, or anything else has changed.
pub(crate) fn adopt(reader: &LogReader, model: &mut LogModel, now_ms: i64) -> Result<(), ReadError> {
    let mut left: BTreeMap<Offset, RecordBatch> = BTreeMap::new();
    let end = model.offset_at(model.raft_start);
    let mut from = model.log_start_offset;
    while from < end {
        let read = reader.read(from, end, u64::MAX)?;
        assert!(read.next_offset > from, "the read at {from} makes no progress");
        left.extend(read.batches.into_iter().map(|batch| (batch.header().base_offset(), batch)));
        from = read.next_offset;
    }
    let last_offsets = last_offset_of_each_key(model, end);
    let below = model.number_of(model.raft_start);
    let log_start_offset = model.log_start_offset;
    let delete_retention_ms = model.config.delete_retention_ms;
    for entry in &mut model.entries[..below] {
        let Some(before) = entry.batch.take() else { continue };
        let is_deleted = before.header().next_offset() <= log_start_offset;
        let after = left.remove(&before.header().base_offset());
        if is_deleted {
            assert_eq!(after, None, "a read returned a batch before the log start");
            entry.records.clear();
            continue;
        }
        let kept = after.as_ref().map_or_default(records_of);
        let is_fixed = before.header().is_control();
        assert!(!is_fixed || after.as_ref() == Some(&before), "compaction changed a batch that it has to keep");
        check_header(&before, after.as_ref());
        let may_expire = now_ms.abs_diff(entry.appended_at_ms) >= delete_retention_ms;
        check_removed(&entry.records, &kept, &last_offsets, may_expire);
        entry.records = kept;
        entry.batch = after;
    }
    assert!(left.is_empty(), "batches that were never written: {left:?}");
    Ok(())
}

/// Returns the offset of the last record of each key, which supersedes earlier records. Skips control batches.
fn last_offset_of_each_key(model: &LogModel, below: Offset) -> BTreeMap<Vec<u8>, Offset> {
    let mut last = BTreeMap::new();
    for entry in &model.entries {
        if entry.batch.as_ref().is_none_or(|batch| batch.header().is_control()) {
            continue;
        }
        for record in entry.records.iter().filter(|record| record.offset < below) {
            if let Some(key) = &record.key {
                last.insert(key.to_vec(), record.offset);
            }
        }
    }
    last
}

/// Checks that a batch keeps its offsets, its producer and its timestamps.
fn check_header(before: &RecordBatch, after: Option<&RecordBatch>) {
    let Some(after) = after else { return };
    let (before, after) = (before.header(), after.header());
    assert_eq!(after.next_offset(), before.next_offset());
    assert_eq!(after.producer(), before.producer());
    assert_eq!(after.leader_epoch(), before.leader_epoch());
    assert_eq!((after.base_timestamp(), after.max_timestamp()), (before.base_timestamp(), before.max_timestamp()));
}

fn check_removed(before: &[Record], kept: &[Record], last_offsets: &BTreeMap<Vec<u8>, Offset>, may_expire: bool) {
    assert!(kept.iter().all(|record| before.contains(record)), "compaction changed a record: {kept:?} of {before:?}");
    for removed in before.iter().filter(|record| !kept.contains(record)) {
        let key =
            removed.key.as_ref().unwrap_or_else(|| panic!("compaction removed a record without a key: {removed:?}"));
        let last = last_offsets.get(&key[..]).copied();
        let is_superseded = last.is_some_and(|last| last > removed.offset);
        let is_expired = may_expire && removed.value.is_none();
        assert!(is_superseded || is_expired, "compaction removed the last record of a key: {removed:?}");
    }
}
