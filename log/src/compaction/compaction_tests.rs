//! Tests the guarantees of compaction, injecting a crash at every step.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tidelog_proto::batch::{BatchBuilder, Compression, DecodeLimits, NewRecord, ProducerStamp};
use tidelog_proto::frame::{Frame, FrameType};
use tidelog_proto::ids::{Offset, ProducerEpoch, ProducerId, RaftIndex, Sequence};

use crate::environment::Environment;
use crate::environment::simulated::{CrashPoint, Rng, SimulatedEnvironment};
use crate::sample_log::{self, IDENTITY, commit, compacting, crashes_during, entry, stamp};
use crate::{CompactionPlan, CompactionStats, Fault, Log, LogConfig, OpenError};

const DAY_MS: i64 = 24 * 60 * 60 * 1000;

/// Key and value of a record.
type Pair<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

type Records = BTreeMap<u64, (Option<Vec<u8>>, Option<Vec<u8>>)>;

fn open(machine: &SimulatedEnvironment, compaction_buffer_bytes: usize) -> Log {
    sample_log::open(machine, LogConfig { compaction_buffer_bytes, ..compacting() }).unwrap()
}

fn append(log: &mut Log, now_ms: i64, compression: Compression, records: &[Pair<'_>]) {
    let records = records.iter().map(|&(key, value)| NewRecord { timestamp: now_ms, key, value, headers: &[] });
    let frame = entry(log, now_ms, BatchBuilder::new(compression), &records.collect::<Vec<_>>());
    log.writer.append(&[frame]).unwrap();
}

fn append_no_op(log: &mut Log, now_ms: i64) {
    let offset = log.writer.end_offset();
    let frame = Frame::internal(IDENTITY.seed(), FrameType::NoOp, stamp(log, now_ms), offset, &[]).unwrap();
    log.writer.append(&[frame]).unwrap();
}

/// Appends random records to the log and to the model.
fn append_random(log: &mut Log, machine: &SimulatedEnvironment, rng: &mut Rng, model: &mut Records) {
    let codecs = [Compression::None, Compression::Gzip, Compression::Lz4];
    let base_offset = log.writer.end_offset().get();
    let mut records = Vec::new();
    for offset in base_offset..=base_offset + rng.below(4) {
        let key = (!rng.percent(5)).then(|| vec![b'k', u8::try_from(rng.below(20)).unwrap()]);
        let value = (!rng.percent(20)).then(|| vec![b'v'; rng.index(40)]);
        model.insert(offset, (key.clone(), value.clone()));
        records.push((key, value));
    }
    let borrowed: Vec<_> = records.iter().map(|(key, value)| (key.as_deref(), value.as_deref())).collect();
    append(log, machine.now_ms(), codecs[rng.index(3)], &borrowed);
    if rng.percent(20) {
        append_no_op(log, machine.now_ms());
    }
}

fn read_all(log: &Log) -> Records {
    let mut records = Records::new();
    let mut next = log.reader.log_start_offset();
    while next < log.reader.log_end_offset() {
        let read = log.reader.read(next, log.reader.log_end_offset(), 700).unwrap();
        assert!(read.next_offset > next, "stuck at {next}");
        for batch in read.batches {
            for record in batch.records(DecodeLimits::default()).unwrap() {
                let record = record.unwrap();
                let pair = (record.key.map(|key| key.to_vec()), record.value.map(|value| value.to_vec()));
                assert!(records.insert(record.offset.get(), pair).is_none(), "{} twice", record.offset);
            }
        }
        next = read.next_offset;
    }
    records
}

fn compact(log: &mut Log, machine: &SimulatedEnvironment) -> Option<CompactionStats> {
    sample_log::compact(log, machine).unwrap()
}

/// Checks a log against everything that was appended. The log must hold every record without a key and, except for
/// tombstones, the last record of every key. It may hold only records that were appended.
fn check(found: &Records, model: &Records) {
    let mut last = BTreeMap::new();
    for (offset, (key, value)) in model {
        match key {
            Some(key) => drop(last.insert(key.clone(), (*offset, value.is_none()))),
            None => assert!(found.contains_key(offset), "record {offset} has no key but is gone"),
        }
    }
    for (offset, record) in found {
        assert_eq!(model.get(offset), Some(record), "record {offset}");
    }
    for (key, (offset, is_tombstone)) in last {
        assert!(is_tombstone || found.contains_key(&offset), "the last record {offset} of {key:?} is gone");
    }
}

#[test]
fn compaction_keeps_the_last_record_of_every_key_and_the_log_end() {
    for seed in 0..150 {
        let machine = SimulatedEnvironment::new(seed);
        let mut rng = Rng::new(seed);
        let buffer_bytes = if rng.percent(50) { 1024 } else { 64 * 1024 };
        let mut log = open(&machine, buffer_bytes);
        let mut model = Records::new();
        for _ in 0..6 {
            for _ in 0..20 {
                append_random(&mut log, &machine, &mut rng, &mut model);
            }
            let ends = (log.writer.end_offset(), log.writer.end_index());
            let held = log.reader.read(Offset::new(0), Offset::MAX, 10_000).unwrap();
            while compact(&mut log, &machine).is_some() {}
            assert_eq!((log.writer.end_offset(), log.writer.end_index()), ends);
            drop(held);
            check(&read_all(&log), &model);
            machine.advance(Duration::from_millis(rng.below(40) * 3_600_000));
            if rng.percent(30) {
                log.writer.close().unwrap();
                log = open(&machine, buffer_bytes);
            }
        }
        let found = read_all(&log);
        assert!(found.len() < model.len() / 2, "seed {seed}: {} of {} records are left", found.len(), model.len());
        let log = open(&machine.crash(seed), buffer_bytes);
        check(&read_all(&log), &model);
    }
}

#[test]
fn crash_at_any_step_of_a_round_keeps_every_last_record() {
    let life = |machine: &SimulatedEnvironment, model: &mut Records| {
        let mut rng = Rng::new(7);
        let mut log = open(machine, 64 * 1024);
        for _ in 0..40 {
            append_random(&mut log, machine, &mut rng, model);
        }
        log.writer.sync().unwrap();
        log
    };
    let machine = SimulatedEnvironment::new(1);
    let mut log = life(&machine, &mut Records::new());
    let crashes = crashes_during(&machine, || compact(&mut log, &machine).unwrap());
    assert!(crashes.len() > 120, "{} crashes", crashes.len());

    for (number, point) in crashes {
        let machine = SimulatedEnvironment::new(1);
        let mut model = Records::new();
        let mut log = life(&machine, &mut model);
        machine.crash_at(number, point);
        let outcome = sample_log::compact(&mut log, &machine);
        assert!(outcome.is_err() || machine.is_down(), "operation {number} {point:?} did not crash");
        drop(log);
        for seed in 0..3 {
            let machine = machine.crash(seed);
            let mut log = open(&machine, 64 * 1024);
            check(&read_all(&log), &model);
            while compact(&mut log, &machine).is_some() {}
            check(&read_all(&log), &model);
        }
    }
}

#[test]
fn tombstone_expires_delete_retention_ms_after_its_first_compaction() {
    let machine = SimulatedEnvironment::new(2);
    let mut log = open(&machine, 64 * 1024);
    append(&mut log, machine.now_ms(), Compression::None, &[(Some(b"key"), Some(b"value"))]);
    append(&mut log, machine.now_ms(), Compression::None, &[(Some(b"key"), None)]);
    log.writer.roll().unwrap();
    machine.advance(Duration::from_millis(10 * DAY_MS.unsigned_abs()));
    let stats = compact(&mut log, &machine).unwrap();
    assert_eq!((stats.superseded_records, stats.expired_tombstones), (1, 0), "however old it is");
    assert_eq!(read_all(&log).len(), 1);

    let mut rounds_until_gone = 0;
    while read_all(&log).contains_key(&1) {
        machine.advance(Duration::from_millis(DAY_MS.unsigned_abs() / 4));
        append(&mut log, machine.now_ms(), Compression::None, &[(Some(b"other"), Some(b"value"))]);
        log.writer.roll().unwrap();
        compact(&mut log, &machine).unwrap();
        rounds_until_gone += 1;
    }
    assert_eq!(rounds_until_gone, 4, "one day in steps of a quarter");
}

#[test]
fn compaction_merges_small_segments() {
    let machine = SimulatedEnvironment::new(3);
    let mut log = open(&machine, 64 * 1024);
    for _ in 0..30 {
        append(&mut log, machine.now_ms(), Compression::None, &[(Some(b"key"), Some(b"value"))]);
        log.writer.roll().unwrap();
    }
    compact(&mut log, &machine).unwrap();
    assert_eq!(log.reader.segments().len(), 31, "none is merged before its tombstones can expire");
    machine.advance(Duration::from_millis(2 * DAY_MS.unsigned_abs()));
    append(&mut log, machine.now_ms(), Compression::None, &[(Some(b"key"), Some(b"value"))]);
    log.writer.roll().unwrap();
    compact(&mut log, &machine).unwrap();
    assert!(log.reader.segments().len() <= 4, "{} segments", log.reader.segments().len());
    assert_eq!(read_all(&log).len(), 1);
    assert_eq!(log.reader.log_end_offset(), Offset::new(31));
}

#[test]
fn batches_stay_readable_after_their_segment_was_replaced() {
    let machine = SimulatedEnvironment::new(4);
    let mut log = open(&machine, 64 * 1024);
    for _ in 0..20 {
        append(&mut log, machine.now_ms(), Compression::None, &[(Some(b"key"), Some(b"value"))]);
    }
    log.writer.roll().unwrap();
    log.reader.advance_committed(RaftIndex::new(20)).unwrap();
    let held = log.reader.read(Offset::new(0), Offset::MAX, u64::MAX).unwrap();
    assert_eq!(held.batches.len(), 20);
    compact(&mut log, &machine).unwrap();
    assert_eq!(read_all(&log).len(), 1);
    for batch in held.batches {
        assert_eq!(batch.verify_crc(), Ok(()));
    }
}

fn planned(log: &mut Log, machine: &SimulatedEnvironment) -> Option<CompactionPlan> {
    log.writer.plan_compaction(machine.now_ms(), DecodeLimits::DEFAULT)
}

/// Commits everything and advances the Raft start index to the end.
fn commit_and_advance(log: &mut Log) -> RaftIndex {
    commit(log).unwrap();
    log.writer.advance_start(Offset::new(0), log.writer.end_index()).unwrap();
    log.writer.end_index()
}

/// Appends one record in its own segment.
fn append_alone(log: &mut Log, machine: &SimulatedEnvironment, key: &[u8], value: Option<&[u8]>) {
    append(log, machine.now_ms(), Compression::None, &[(Some(key), value)]);
    log.writer.roll().unwrap();
}

fn let_a_day_pass(machine: &SimulatedEnvironment) {
    machine.advance(Duration::from_millis(DAY_MS.unsigned_abs() + 1));
}

/// Regression test: retention prevented a rewritten segment from being installed, so an old value stayed in the log.
/// Compaction still removed the value's tombstone, and the deleted value reappeared.
#[test]
fn retention_during_a_round_never_restores_a_deleted_value() {
    let machine = SimulatedEnvironment::new(1);
    let mut log = open(&machine, 64 * 1024);
    append_alone(&mut log, &machine, b"other", Some(b"value"));
    append_alone(&mut log, &machine, b"key", Some(b"deleted later"));
    compact(&mut log, &machine);
    let_a_day_pass(&machine);
    append_alone(&mut log, &machine, b"key", None);
    let end = commit_and_advance(&mut log);
    let compaction = planned(&mut log, &machine).unwrap().run().unwrap();
    log.writer.advance_start(Offset::new(1), end).unwrap();
    assert_eq!(log.writer.install_compaction(compaction).unwrap(), CompactionStats::default());
    for _ in 0..3 {
        let_a_day_pass(&machine);
        append_alone(&mut log, &machine, b"third", Some(b"value"));
        compact(&mut log, &machine);
        assert!(!read_all(&log).contains_key(&1), "the value was deleted: {:?}", read_all(&log));
    }
    assert!(!read_all(&log).contains_key(&2), "the tombstone has expired");
}

#[test]
fn aborted_records_are_removed_and_supersede_nothing_and_open_ones_wait() {
    let machine = SimulatedEnvironment::new(2);
    let mut log = open(&machine, 64 * 1024);
    // Offsets 0 and 1 are committed, 2 is aborted, and 3 is open.
    for id in 0..4 {
        let producer = ProducerStamp {
            id: ProducerId::new(id),
            epoch: ProducerEpoch::new(0),
            base_sequence: Some(Sequence::new(0)),
        };
        let builder = BatchBuilder::new(Compression::None).transactional().producer(producer);
        let record = NewRecord { key: Some(b"key"), value: Some(b"value"), ..NewRecord::default() };
        let frame = entry(&log, machine.now_ms(), builder, &[record]);
        log.writer.append(&[frame]).unwrap();
        log.writer.roll().unwrap();
    }
    commit_and_advance(&mut log);
    let plan = log.writer.plan_compaction_below(Offset::new(3), machine.now_ms(), DecodeLimits::DEFAULT).unwrap();
    let compaction = plan.without(|header| header.base_offset() == Offset::new(2)).run().unwrap();
    log.writer.install_compaction(compaction).unwrap();
    assert_eq!(read_all(&log).into_keys().collect::<Vec<_>>(), [1, 3]);
}

/// Regression test: a second, concurrent round overwrote the files of the first, and the log could not be reopened.
#[test]
fn only_one_round_runs_at_a_time() {
    let machine = SimulatedEnvironment::new(3);
    let mut log = open(&machine, 64 * 1024);
    append_alone(&mut log, &machine, b"key", Some(b"value"));
    append_alone(&mut log, &machine, b"key", Some(b"value"));
    commit_and_advance(&mut log);
    let first = planned(&mut log, &machine).unwrap();
    assert!(planned(&mut log, &machine).is_none(), "a compaction is already planned");
    let first = first.run().unwrap();
    assert!(planned(&mut log, &machine).is_none(), "a compaction is not installed yet");
    drop(first);
    let first = planned(&mut log, &machine).expect("the previous compaction was dropped").run().unwrap();
    log.writer.install_compaction(first).unwrap();
    append_alone(&mut log, &machine, b"key", Some(b"value"));
    assert!(compact(&mut log, &machine).is_some());
    assert_eq!(read_all(&log).len(), 1);
}

/// Cuts the power right after the manifest of a compaction became durable. Returns the rebooted machine and the
/// contents of its segment files.
fn swapping() -> (SimulatedEnvironment, Vec<(PathBuf, Vec<u8>)>) {
    for operations in 0.. {
        let machine = SimulatedEnvironment::new(1);
        let mut log = open(&machine, 64 * 1024);
        for _ in 0..40 {
            append(&mut log, machine.now_ms(), Compression::None, &[(Some(b"key"), Some(b"value"))]);
        }
        commit_and_advance(&mut log);
        let compaction = planned(&mut log, &machine).unwrap().run().unwrap();
        machine.crash_at(machine.operations() + operations, CrashPoint::After);
        log.writer.install_compaction(compaction).unwrap_err();
        drop(log);
        let machine = machine.crash(1);
        if machine.read_contents(Path::new("/log/compaction")).is_some() {
            let is_segment = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "log");
            let segments = machine.files().into_iter().filter(is_segment);
            let segments = segments.map(|path| (path.clone(), machine.read_contents(&path).unwrap())).collect();
            return (machine, segments);
        }
    }
    unreachable!("every installation writes a manifest");
}

fn try_open(machine: &SimulatedEnvironment) -> Result<Log, OpenError> {
    sample_log::open(machine, LogConfig::default())
}

/// Regression test, found by fuzzing: recovery installed the compacted segment, and only then rejected the log for its
/// missing checkpoint.
#[test]
fn interrupted_installation_is_not_finished_without_a_checkpoint() {
    let (machine, segments) = swapping();
    machine.remove_file(Path::new("/log/checkpoint")).unwrap();
    assert!(matches!(try_open(&machine), Err(OpenError::CheckpointMissing { .. })));
    for (path, contents) in segments {
        assert_eq!(machine.read_contents(&path), Some(contents), "{}", path.display());
    }
}

/// Regression test, found by fuzzing: the wrong length was reported as a retriable I/O error instead of damage.
#[test]
fn compacted_segment_with_a_wrong_length_is_damage_and_is_not_installed() {
    let (machine, segments) = swapping();
    let waiting = machine.files().into_iter().find(|path| path.extension().is_some_and(|ending| ending == "compacted"));
    let waiting = waiting.unwrap();
    let mut contents = machine.read_contents(&waiting).unwrap();
    contents.pop();
    machine.set_contents(&waiting, &contents);
    let Err(OpenError::Damaged(damage)) = try_open(&machine) else { panic!("not rejected as damaged") };
    let found = contents.len() as u64;
    assert_eq!((damage.path, damage.position_bytes), (waiting, found));
    assert_eq!(damage.fault, Fault::Length { expected: found + 1, found });
    for (path, contents) in segments {
        assert_eq!(machine.read_contents(&path), Some(contents), "{}", path.display());
    }
}
