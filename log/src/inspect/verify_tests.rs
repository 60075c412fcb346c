//! Tests that a verification reports all damage at the right position, and reports none in an intact log.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use proptest::prelude::*;
use tidelog_proto::ids::RaftIndex;

use super::test_logs::{Listener, Sample, dir, open, verify_on};
use super::{Dump, Finding, IndexFault, Reason, SegmentItem, Severity, dump, segment_file_bytes, verify};
use crate::environment::simulated::{FaultTarget, SimulatedEnvironment};
use crate::environment::{Environment, OpenMode};
use crate::sample_log::{IDENTITY, change, crashes_during, set_later_version};
use crate::{Fault, OpenError};

fn damages(findings: &[Finding]) -> Vec<&Finding> {
    findings.iter().filter(|finding| finding.reason.severity() == Severity::Damage).collect()
}

#[track_caller]
fn assert_sound(machine: &SimulatedEnvironment) {
    let (_, findings) = verify_on(machine);
    assert!(damages(&findings).is_empty(), "{findings:#?}");
}

/// Verifies the log, asserts that exactly one finding is damage, and returns that finding.
#[track_caller]
fn only_damage(machine: &SimulatedEnvironment) -> Finding {
    let (_, mut findings) = verify_on(machine);
    findings.retain(|finding| finding.reason.severity() == Severity::Damage);
    assert_eq!(findings.len(), 1, "{findings:#?}");
    findings.remove(0)
}

/// Lists the files of a log with this extension, sorted.
fn files(machine: &SimulatedEnvironment, ending: &str) -> Vec<PathBuf> {
    let is_ours = |path: &PathBuf| path.starts_with(dir()) && path.to_str().unwrap().ends_with(ending);
    machine.files().into_iter().filter(is_ours).collect()
}

/// Lists the positions of the frames in an intact segment.
fn frame_starts(machine: &SimulatedEnvironment, path: &Path) -> Vec<u64> {
    let environment: Arc<dyn Environment> = Arc::new(machine.clone());
    let Dump::Segment(segment) = dump(&environment, path).unwrap() else { panic!("not a segment") };
    let position = |item| match item {
        Ok(SegmentItem::Frame { position_bytes, .. }) => position_bytes,
        item => panic!("{item:?}"),
    };
    segment.map(position).collect()
}

/// Sorted as text, the segment `0-10` came before `0-2`, and an intact log counted as damaged.
#[test]
fn segments_at_one_offset_are_ordered_by_their_raft_index() {
    let mut sample = Sample::new(1);
    for _ in 0..12 {
        sample.append_no_op();
        sample.log.writer.roll().unwrap();
    }
    sample.log.writer.close().unwrap();
    let (verified, findings) = verify_on(&sample.machine);
    assert!(findings.is_empty(), "{findings:#?}");
    assert_eq!(verified.segments, 13);
}

#[test]
fn intact_logs_have_no_findings_and_correct_totals() {
    let machine = Sample::closed();
    let (verified, findings) = verify_on(&machine);
    assert!(findings.is_empty(), "{findings:#?}");
    let log = open(&machine).unwrap();
    assert_eq!(verified.identity, IDENTITY);
    assert_eq!(verified.segments, 3);
    assert_eq!((verified.end_offset, verified.end_index), (log.reader.log_end_offset(), log.reader.end_index()));
    assert_eq!((verified.frames, verified.batches), (verified.end_index.get(), verified.end_index.get()));
    assert_eq!(verified.records, verified.end_offset.get());

    let (verified, findings) = verify_on(&machine);
    assert!(findings.is_empty(), "it is open now: {findings:#?}");
    assert_eq!(verified.segments, 3);

    assert_sound(&Sample::unclosed());
    assert_sound(&Sample::new(1).machine);
}

#[test]
fn log_in_use_with_preallocated_space_is_intact() {
    let mut sample = Sample::new(3);
    for _ in 0..20 {
        sample.append_batches(1);
        assert_sound(&sample.machine);
    }
    sample.compact().unwrap();
    assert_sound(&sample.machine);
    sample.append_marker();
    assert_sound(&sample.machine);
}

#[test]
fn reported_bytes_add_up_to_the_segment_files() {
    let machine = Sample::closed();
    let environment: Arc<dyn Environment> = Arc::new(machine.clone());
    let mut listener = Listener::default();
    verify(&environment, &dir(), &mut listener).unwrap();
    assert_eq!(listener.bytes, segment_file_bytes(&environment, &dir()).unwrap());
    assert!(listener.offsets.is_sorted());
}

#[test]
fn every_flipped_bit_of_a_closed_log_is_found_at_its_position() {
    let machine = Sample::closed();
    for ending in ["log", "index", "timeindex", "checkpoint"] {
        for path in files(&machine, ending) {
            let starts = match ending {
                "log" => frame_starts(&machine, &path),
                "checkpoint" => vec![],
                _ => (0..10).map(|number| 128 + 16 * number).collect(),
            };
            let len = machine.read_contents(&path).unwrap().len() as u64;
            for bit in 0..len * 8 {
                machine.flip_bit(&path, bit / 8, u8::try_from(bit % 8).unwrap());
                let (_, findings) = verify_on(&machine);
                let damages = damages(&findings);
                let place = starts.iter().rev().find(|start| **start <= bit / 8).copied().unwrap_or(0);
                assert_eq!(damages.len(), 1, "bit {bit} of {}: {findings:#?}", path.display());
                let found = (damages[0].path.clone(), damages[0].position_bytes);
                assert_eq!(found, (path.clone(), place), "bit {bit}: {}", damages[0]);
                machine.flip_bit(&path, bit / 8, u8::try_from(bit % 8).unwrap());
            }
        }
    }
}

#[test]
fn every_truncated_file_of_a_closed_log_is_found() {
    let machine = Sample::closed();
    for ending in ["log", "index", "timeindex", "checkpoint"] {
        for path in files(&machine, ending) {
            let contents = machine.read_contents(&path).unwrap();
            for len in 0..contents.len() {
                machine.set_contents(&path, &contents[..len]);
                let (_, findings) = verify_on(&machine);
                let found = &findings[0];
                assert_eq!((findings.len(), &found.path), (1, &path), "{len} bytes: {findings:#?}");
                let never_sealed = len == 0 && ending.ends_with("index");
                let severity = if never_sealed { Severity::Note } else { Severity::Damage };
                assert_eq!(found.reason.severity(), severity, "{len} bytes: {found}");
            }
            machine.set_contents(&path, &contents);
        }
    }
}

/// Opens the log. On success, returns the position and fault of its torn tail, if any. On failure, returns the position
/// of the damage, or `None` if a metadata file is at fault.
fn open_verdict(machine: &SimulatedEnvironment) -> Result<Option<(u64, Fault)>, Option<u64>> {
    match open(&machine.duplicate()) {
        Ok(log) => Ok(log.report.torn_tail.map(|damage| (damage.position_bytes, damage.fault))),
        Err(OpenError::Damaged(damage)) => Err(Some(damage.position_bytes)),
        Err(OpenError::SmallFile(_) | OpenError::CheckpointMissing { .. }) => Err(None),
        Err(error) => panic!("{error}"),
    }
}

/// Verifies the log, and returns the result in the form of `open_verdict`, so that the two can be compared.
fn verify_verdict(machine: &SimulatedEnvironment) -> Result<Option<(u64, Fault)>, Option<u64>> {
    let (_, findings) = verify_on(machine);
    let mut torn = None;
    for finding in findings {
        match finding.reason {
            Reason::Segment(_) => return Err(Some(finding.position_bytes)),
            Reason::SmallFile(_) | Reason::CheckpointMissing => return Err(None),
            Reason::TornTail(fault) => torn = Some((finding.position_bytes, fault)),
            reason => assert_eq!(reason.severity(), Severity::Note, "{reason}"),
        }
    }
    Ok(torn)
}

#[test]
fn verification_and_recovery_agree_on_torn_tails_and_damage() {
    let machine = Sample::unclosed();
    let path = &files(&machine, "log")[0];
    let contents = machine.read_contents(path).unwrap();
    let used = contents.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 20;
    let (mut torn, mut damaged) = (0, 0);
    let mut compare = |what: &dyn std::fmt::Debug| {
        let verdict = verify_verdict(&machine);
        assert_eq!(verdict, open_verdict(&machine), "{what:?}");
        torn += u32::from(matches!(verdict, Ok(Some(_))));
        damaged += u32::from(verdict.is_err());
    };
    for bit in 0..used * 8 {
        machine.flip_bit(path, bit / 8, u8::try_from(bit % 8).unwrap());
        compare(&bit);
        machine.flip_bit(path, bit / 8, u8::try_from(bit % 8).unwrap());
    }
    for len in 0..used {
        machine.set_contents(path, &contents[..usize::try_from(len).unwrap()]);
        compare(&len);
        change(&machine, path, |cut| cut.resize(contents.len(), 0));
        compare(&("zeroed", len));
    }
    assert!(torn > 500 && damaged > 500, "{torn} torn, {damaged} damaged");
}

#[test]
fn frame_of_a_newer_release_is_not_a_torn_tail() {
    for is_sound in [true, false] {
        let mut sample = Sample::new(7);
        sample.append_no_op();
        sample.append_no_op();
        let path = &files(&sample.machine, "log")[0];
        change(&sample.machine, path, |contents| set_later_version(&mut contents[112..160], is_sound));
        let verdict = verify_verdict(&sample.machine);
        assert_eq!(verdict, open_verdict(&sample.machine));
        assert_eq!(verdict.is_err(), is_sound);
    }
}

#[test]
fn missing_segment_is_reported_where_it_is_expected() {
    let machine = Sample::closed();
    let logs = files(&machine, "log");
    for (number, path) in logs.iter().enumerate() {
        let machine = machine.duplicate();
        machine.remove_file(path).unwrap();
        let damages = verify_on(&machine).1.into_iter().filter(|finding| finding.reason.concerns_records());
        let damages: Vec<_> = damages.collect();
        let expected = match number {
            0 => (logs[1].clone(), 0),
            _ => (logs[number - 1].clone(), machine.read_contents(&logs[number - 1]).unwrap().len() as u64),
        };
        assert!(damages.iter().any(|damage| (damage.path.clone(), damage.position_bytes) == expected), "{damages:#?}");
        assert!(open(&machine).is_err());
    }
}

#[test]
fn foreign_segment_is_detected_by_its_header() {
    let machine = Sample::closed();
    let logs = files(&machine, "log");
    let other = machine.read_contents(&logs[1]).unwrap();
    machine.set_contents(&logs[0], &other);
    let damage = only_damage(&machine);
    assert!(matches!(damage.reason, Reason::Segment(Fault::ForeignSegment)), "{damage}");
    assert_eq!((damage.path, damage.position_bytes), (logs[0].clone(), 0));
}

#[test]
fn missing_index_is_a_note() {
    let machine = Sample::closed();
    let path = &files(&machine, ".index")[0];
    machine.remove_file(path).unwrap();
    let (verified, findings) = verify_on(&machine);
    assert_eq!((verified.damages, verified.notes), (0, 1), "{findings:#?}");
    assert!(matches!(findings[0].reason, Reason::Index(IndexFault::Missing)));
}

#[test]
fn missing_and_foreign_checkpoints_and_unknown_files_are_found() {
    let machine = Sample::closed();
    machine.set_contents(&dir().join("notes.txt"), b"hello");
    machine.set_contents(&dir().join("checkpoint.tmp"), b"half");
    let (verified, findings) = verify_on(&machine);
    assert_eq!((verified.damages, verified.notes), (0, 2), "{findings:#?}");

    let checkpoint = dir().join("checkpoint");
    let other_dir = crate::LogIdentity { partition: tidelog_proto::ids::PartitionId::new(3), ..IDENTITY };
    let other = crate::inspect::Checkpoint::new(
        other_dir,
        crate::SegmentName { base_offset: tidelog_proto::ids::Offset::ZERO, base_index: RaftIndex::ZERO },
    );
    other.write(&machine, &dir(), None).unwrap();
    assert!(matches!(only_damage(&machine).reason, Reason::ForeignCheckpoint { .. }));
    machine.remove_file(&checkpoint).unwrap();
    assert!(matches!(only_damage(&machine).reason, Reason::CheckpointMissing));
}

#[test]
fn verification_continues_after_damage() {
    let machine = Sample::closed();
    let path = &files(&machine, "log")[0];
    let starts = frame_starts(&machine, path);
    let (sound, _) = verify_on(&machine);
    // Corrupt the header of frame 1 and the body of frame 3.
    machine.flip_bit(path, starts[1] + 9, 3);
    machine.flip_bit(path, starts[3] + 70, 3);
    let (verified, findings) = verify_on(&machine);
    let places: Vec<_> = damages(&findings).iter().map(|damage| (damage.position_bytes, damage.index)).collect();
    assert_eq!(places, [(starts[1], Some(RaftIndex::new(1))), (starts[3], Some(RaftIndex::new(3)))]);
    assert_eq!(verified.frames, sound.frames - 2);
    assert_eq!(verified.end_index, sound.end_index);
}

#[test]
fn verification_writes_nothing() {
    for machine in [Sample::closed(), Sample::unclosed()] {
        let before = machine.operations();
        verify_on(&machine);
        assert_eq!(machine.operations(), before);
    }
}

#[test]
fn bad_sector_is_reported_and_the_rest_is_checked() {
    let sound = Sample::closed();
    let (expected, _) = verify_on(&sound);
    // Skip the first two reads, which both read the checkpoint, and fail each later read in turn.
    for read in 2.. {
        let machine = sound.duplicate();
        machine.fail(FaultTarget::Read, read..read + 1);
        let (verified, findings) = verify_on(&machine);
        if findings.is_empty() {
            assert_eq!(read, 2 + 3 * 3, "three segments with two indexes each");
            break;
        }
        assert_eq!(findings.len(), 1, "read {read}: {findings:#?}");
        let reason = &findings[0].reason;
        let is_unreadable = matches!(reason, Reason::Unreadable(_) | Reason::Index(IndexFault::Unreadable(_)));
        assert!(is_unreadable, "read {read}: {reason}");
        assert!(verified.end_offset >= expected.end_offset || reason.concerns_records(), "read {read}");
    }
}

/// Makes every kind of change to the log, and stops when the machine fails.
fn work(sample: &mut Sample) -> Option<()> {
    for _ in 0..8 {
        sample.append_batch().ok()?;
    }
    sample.log.writer.sync().ok()?;
    sample.log.writer.write_checkpoint().ok()?;
    for _ in 0..6 {
        sample.append_batch().ok()?;
    }
    sample.truncate(9).ok()?;
    for _ in 0..12 {
        sample.append_batch().ok()?;
    }
    sample.drop_first_segment().ok()?;
    sample.compact().ok()?;
    sample.append_batch().ok()
}

#[test]
fn crashes_leave_no_damage() {
    let mut whole = Sample::new(5);
    let machine = whole.machine.clone();
    let crashes = crashes_during(&machine, || work(&mut whole).unwrap());
    assert!(crashes.len() > 180, "{} crashes", crashes.len());
    for (operation, point) in crashes {
        let mut sample = Sample::new(5);
        sample.machine.crash_at(operation, point);
        work(&mut sample);
        for seed in 0..4 {
            let machine = sample.machine.crash(seed);
            let (_, findings) = verify_on(&machine);
            let damages = damages(&findings);
            assert!(damages.is_empty(), "operation {operation} {point:?} seed {seed}: {findings:#?}");
            open(&machine).unwrap();
            assert_sound(&machine);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn inspection_never_panics_on_arbitrary_file_contents(
        edits in prop::collection::vec(
            (any::<prop::sample::Index>(), any::<prop::sample::Index>(), prop::collection::vec(any::<u8>(), 0..200)),
            1..6,
        ),
        is_closed: bool,
    ) {
        let machine = if is_closed { Sample::closed() } else { Sample::unclosed() };
        let paths = files(&machine, "");
        for (file, at, bytes) in &edits {
            change(&machine, &paths[file.index(paths.len())], |contents| {
                let at = at.index(contents.len() + 1);
                let end = contents.len().min(at + bytes.len());
                contents.splice(at..end, bytes.iter().copied());
            });
        }
        verify_on(&machine);
        let environment: Arc<dyn Environment> = Arc::new(machine.clone());
        for path in &paths {
            match dump(&environment, path) {
                Ok(Dump::Segment(segment)) => drop(segment.count()),
                Ok(Dump::Index(index)) => drop(index.count()),
                Ok(Dump::Checkpoint(_)) | Err(_) => {}
            }
        }
        prop_assert!(environment.open_file(&paths[0], OpenMode::Read).is_ok());
    }
}
