//! The scrubber finds all damage in sealed, committed segments, and concurrent changes do not disturb it.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::{Path, PathBuf};

use tidelog_proto::frame::{Frame, FrameStamp};
use tidelog_proto::ids::RaftIndex;

use crate::environment::simulated::{FaultTarget, Rng, SimulatedEnvironment};
use crate::sample_log::{self, FIRST_SEGMENT, IDENTITY, append, change, commit, compact, compacting, scrub};
use crate::{Damage, Fault, Log, ScrubStep, Scrubbed};

fn open(machine: &SimulatedEnvironment) -> Log {
    sample_log::open(machine, compacting()).unwrap()
}

/// Returns a log with some sealed and committed segments. The log is reopened, so only their summaries are loaded.
fn sealed() -> (SimulatedEnvironment, Log) {
    let machine = SimulatedEnvironment::new(1);
    let mut log = open(&machine);
    append(&mut log, 40);
    log.writer.close().unwrap();
    let mut log = open(&machine);
    commit(&mut log).unwrap();
    (machine, log)
}

#[test]
fn pass_reads_every_sealed_segment_in_steps_of_the_requested_size() {
    let (_machine, log) = sealed();
    let segments = log.reader.segments();
    let sealed = &segments[..segments.len() - 1];
    let bytes = sealed.iter().map(|segment| segment.log_bytes - 64).sum();
    let mut scrubber = log.reader.scrubber();
    for max_bytes in [1, 300, u64::MAX] {
        let (scrubbed, damages) = scrub(&mut scrubber, max_bytes);
        assert_eq!(damages, []);
        assert_eq!(scrubbed, Scrubbed { segments: sealed.len() as u64, bytes, damaged: 0 });
    }
    let mut steps = 0;
    while let ScrubStep::Read { bytes } = scrubber.step(300).unwrap() {
        assert!(bytes <= 300, "{bytes}");
        steps += 1;
    }
    assert!(steps > sealed.len(), "{steps}");
}

#[test]
fn every_flipped_bit_is_found_at_its_frame() {
    let (machine, log) = sealed();
    let path = PathBuf::from(FIRST_SEGMENT);
    let frame_bytes = (log.reader.segments()[0].log_bytes - 64) / (log.reader.segments()[1].name.base_index.get());
    let len = log.reader.segments()[0].log_bytes;
    for bit in 0..len * 8 {
        machine.flip_bit(&path, bit / 8, u8::try_from(bit % 8).unwrap());
        let log = open(&machine.duplicate());
        log.reader.advance_committed(log.reader.end_index()).unwrap();
        let (scrubbed, damages) = scrub(&mut log.reader.scrubber(), u64::MAX);
        assert_eq!((scrubbed.damaged, damages.len()), (1, 1), "bit {bit}");
        let place = (bit / 8).checked_sub(64).map_or(0, |at| 64 + at / frame_bytes * frame_bytes);
        assert_eq!((&damages[0].path, damages[0].position_bytes), (&path, place), "bit {bit}");
        machine.flip_bit(&path, bit / 8, u8::try_from(bit % 8).unwrap());
    }
}

#[test]
fn intact_frames_that_differ_from_the_sealed_ones_are_found_by_the_segment_checksum() {
    let (machine, log) = sealed();
    // Overwrite the segment with the same entries but a different append time. Each frame is then valid, and only the
    // checksum over the whole segment shows the change.
    let entries = log.reader.read_entries(RaftIndex::ZERO, log.reader.segments()[1].name.base_index, u64::MAX).unwrap();
    drop(log);
    change(&machine, Path::new(FIRST_SEGMENT), |contents| {
        contents.truncate(64);
        for frame in entries {
            let stamp = FrameStamp { append_time_ms: 1, ..frame.stamp() };
            Frame::data(IDENTITY.seed(), stamp, frame.batch().unwrap()).encode_into(contents);
        }
    });
    let mut log = open(&machine);
    commit(&mut log).unwrap();
    let (_, damages) = scrub(&mut log.reader.scrubber(), 500);
    let is_expected = matches!(&damages[..], [Damage { position_bytes: 0, fault: Fault::SealedChecksum { .. }, .. }]);
    assert!(is_expected, "{damages:?}");
}

#[test]
fn bad_sector_is_reported_with_its_position_and_the_next_segment_follows() {
    let (machine, log) = sealed();
    let sealed = log.reader.segments().len() as u64 - 1;
    let mut scrubber = log.reader.scrubber();
    machine.fail(FaultTarget::Read, 1..2);
    assert!(matches!(scrubber.step(u64::MAX), Ok(ScrubStep::Read { .. })), "the first segment is read at once");
    let error = scrubber.step(u64::MAX).unwrap_err();
    let second = log.reader.segments()[1].name;
    assert_eq!((error.position_bytes, error.index, error.offset), (0, second.base_index, second.base_offset));
    let (scrubbed, damages) = scrub(&mut scrubber, u64::MAX);
    assert_eq!((scrubbed.segments, damages.len()), (sealed - 1, 0));
}

#[test]
fn truncated_segment_is_reported_at_its_end() {
    let (machine, log) = sealed();
    let segment = log.reader.segments()[1];
    let path = PathBuf::from(format!("/log/{}.log", segment.name));
    let contents = machine.read_contents(&path).unwrap();
    for zeros in [0, contents.len() - 64] {
        machine.set_contents(&path, &[&contents[..64], &vec![0; zeros]].concat());
        let (_, damages) = scrub(&mut log.reader.scrubber(), 500);
        let [Damage { path: found, position_bytes: 64, fault: Fault::EndsEarly { .. }, .. }] = &damages[..] else {
            panic!("{damages:?}");
        };
        assert_eq!(*found, path);
    }
}

#[test]
fn nothing_above_the_committed_end_is_read() {
    let machine = SimulatedEnvironment::new(1);
    let mut log = open(&machine);
    append(&mut log, 40);
    let mut scrubber = log.reader.scrubber();
    assert_eq!(scrub(&mut scrubber, u64::MAX).0, Scrubbed::default());
    log.reader.advance_committed(log.reader.segments()[2].name.base_index).unwrap();
    assert_eq!(scrub(&mut scrubber, u64::MAX).0.segments, 2);
}

#[test]
fn appends_truncation_retention_and_compaction_continue_during_a_pass() {
    for seed in 0..60 {
        let machine = SimulatedEnvironment::new(seed);
        let mut rng = Rng::new(seed);
        let mut log = open(&machine);
        let mut scrubber = log.reader.scrubber();
        let mut passes = 0;
        for _ in 0..300 {
            match rng.below(8) {
                0 => append(&mut log, 5),
                1 => commit(&mut log).unwrap(),
                2 => {
                    let committed = log.reader.committed_end();
                    let uncommitted = log.reader.end_index().distance_from(committed).unwrap();
                    log.writer.truncate_suffix(committed + rng.below(uncommitted + 1)).unwrap();
                }
                3 if rng.percent(20) => {
                    let segments = log.reader.segments();
                    let start = segments[rng.index(segments.len().min(3))].name;
                    if start.base_index <= log.reader.committed_end() {
                        log.writer.advance_start(start.base_offset, start.base_index).unwrap();
                    }
                }
                4 if rng.percent(20) => compact(&mut log, &machine).map(drop).unwrap(),
                _ => match scrubber.step(rng.below(900)).unwrap() {
                    ScrubStep::Damaged { damage, .. } => panic!("seed {seed}: {damage}"),
                    ScrubStep::Read { .. } => {}
                    ScrubStep::Finished(_) => passes += 1,
                },
            }
        }
        assert!(passes > 2, "seed {seed}: {passes} passes");
    }
}
