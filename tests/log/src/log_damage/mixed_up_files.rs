//! Files that are missing, outdated, or from another log.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_log::environment::simulated::SimulatedEnvironment;
use tidelog_log::{Damage, Fault, Log, LogIdentity, OpenError};
use tidelog_proto::ids::PartitionId;

use super::sample::{Sample, close, config, create_log, path_of};
use super::verdict::{Place, Verdict, judge, judge_exact};
use crate::log_fixture::entry_maker::resealed;
use crate::log_fixture::tracked_log::Step;
use crate::log_fixture::{DIR, IDENTITY, ORIGIN};

/// Opens a log that has to be refused as damaged.
fn refused(sample: &Sample, machine: &SimulatedEnvironment) -> Damage {
    match crate::log_fixture::open(machine, &sample.model.config, ORIGIN) {
        Err(OpenError::Damaged(damage)) => *damage,
        other => panic!("not refused as damaged: {other:?}"),
    }
}

/// Deletes each index file, or replaces it with an empty file or with an index of another kind, segment or partition.
#[test]
fn a_missing_or_foreign_index_is_rebuilt() {
    let sample = Sample::closed();
    for segment in sample.segments() {
        for (ending, other_ending) in [("index", "timeindex"), ("timeindex", "index")] {
            let path = path_of(segment, ending);
            let others = sample.segments().into_iter().filter(|other| *other != segment);
            let mut contents: Vec<Vec<u8>> =
                others.map(|other| sample.file(&path_of(other, ending)).bytes.clone()).collect();
            contents.push(sample.file(&path_of(segment, other_ending)).bytes.clone());
            contents.push(Vec::new());
            contents.push(foreign(&sample, &path));
            contents.iter().for_each(|content| sample.check_repaired(&sample.with(&path, content)));
            sample.check_repaired(&sample.without([&path]));
        }
    }
}

#[test]
fn all_indexes_may_be_missing_at_once() {
    let sample = Sample::closed();
    let indexes = |segment| ["index", "timeindex"].map(|ending| path_of(segment, ending));
    let indexes: Vec<PathBuf> = sample.segments().into_iter().flat_map(indexes).collect();
    sample.check_repaired(&sample.without(&indexes));
}

/// The outdated index is valid by itself, but does not match the current segment.
#[test]
fn an_index_that_is_older_than_the_last_appends_is_rebuilt() {
    let mut tracked = create_log(5, config(100_000));
    tracked.take_all(&[Step::Append(9), Step::Reopen]).expect("the machine has no faults");
    let earlier = Sample::of(&tracked);
    tracked.take(Step::Append(9)).expect("the machine has no faults");
    close(&mut tracked);
    let sample = Sample::of(&tracked);
    for endings in [&["index"][..], &["timeindex"], &["index", "timeindex"]] {
        let machine = sample.machine.duplicate();
        for ending in endings {
            let path = path_of(ORIGIN, ending);
            machine.set_contents(&path, &earlier.file(&path).bytes);
        }
        sample.check_repaired(&machine);
    }
}

#[test]
fn a_missing_segment_is_named() {
    let sample = Sample::closed();
    let segments = sample.segments();
    for (number, segment) in segments.iter().enumerate() {
        let damage = refused(&sample, &sample.without([&path_of(*segment, "log")]));
        let (path, position_bytes) = match number {
            // A missing first segment is reported at the start of the next segment. Any other missing segment is
            // reported at the end of the previous one.
            0 => (path_of(segments[1], "log"), 0),
            _ => {
                let before = path_of(segments[number - 1], "log");
                let len_bytes = sample.file(&before).bytes.len() as u64;
                (before, len_bytes)
            }
        };
        assert_eq!((&damage.path, damage.position_bytes), (&path, position_bytes), "{damage}");
        let is_told = match damage.fault {
            Fault::MissingBefore { .. } => number < segments.len() - 1,
            Fault::EndsEarly { .. } => number == segments.len() - 1,
            _ => false,
        };
        assert!(is_told, "{damage}");
    }
}

#[test]
fn a_log_without_segments_is_not_recreated() {
    let sample = Sample::closed();
    let logs: Vec<PathBuf> = sample.segments().into_iter().map(|segment| path_of(segment, "log")).collect();
    let damage = refused(&sample, &sample.without(&logs));
    assert_eq!(damage.path, Path::new(DIR));
    assert!(matches!(damage.fault, Fault::EndsEarly { .. }), "{damage}");
}

#[test]
fn a_log_without_its_checkpoint_is_refused() {
    let sample = Sample::closed();
    let checkpoint = Path::new(DIR).join("checkpoint");
    let verdict = judge(&sample.without([&checkpoint]), &sample.model, &[Place::whole(&checkpoint)]);
    assert!(matches!(verdict, Verdict::Refused), "{verdict:?}");
}

/// If the checkpoint is replaced by an older one, opening the log finds the later entries by scanning the segments.
#[test]
fn an_older_checkpoint_loses_nothing() {
    let mut tracked = create_log(6, config(1_000));
    let mut checkpoints = Vec::new();
    for step in
        [Step::Append(4), Step::Sync, Step::Checkpoint, Step::Append(6), Step::Reopen, Step::Append(3), Step::Sync]
    {
        tracked.take(step).expect("the machine has no faults");
        checkpoints.extend(tracked.machine.read_contents(&Path::new(DIR).join("checkpoint")));
    }
    close(&mut tracked);
    let sample = Sample::of(&tracked);
    for checkpoint in checkpoints {
        judge_exact(&sample.with(&Path::new(DIR).join("checkpoint"), &checkpoint), &sample.model);
    }
}

/// Replaces each segment file with one from another partition, and with one from another position in the same log.
#[test]
fn a_foreign_segment_is_refused() {
    let sample = Sample::closed();
    let segments = sample.segments();
    for segment in &segments {
        let path = path_of(*segment, "log");
        let others = segments.iter().filter(|other| *other != segment).map(|other| path_of(*other, "log"));
        let mut contents: Vec<Vec<u8>> = others.map(|other| sample.file(&other).bytes.clone()).collect();
        contents.push(foreign(&sample, &path));
        for content in contents {
            let verdict = judge(&sample.with(&path, &content), &sample.model, &[Place::whole(&path)]);
            let is_missed = matches!(verdict, Verdict::Opened { refusals: 0, .. });
            assert!(!is_missed, "nothing reports the missing {}", path.display());
        }
    }
}

/// Writes the sample's entries to the log of another partition, and returns that log's file at `path`. The file is
/// valid, but belongs to the wrong partition.
fn foreign(sample: &Sample, path: &Path) -> Vec<u8> {
    let identity = LogIdentity { partition: PartitionId::new(IDENTITY.partition.get() + 1), ..IDENTITY };
    let frames: Vec<_> = sample.model.entries.iter().map(|entry| &entry.frame).collect();
    let resealed = frames.into_iter().map(|frame| resealed(frame, identity.seed(), frame.stamp(), frame.base_offset()));
    let machine = SimulatedEnvironment::new(1);
    let environment = Arc::new(machine.clone());
    let mut log = Log::open(environment, Path::new(DIR), identity, sample.model.config.clone()).expect("a new log");
    log.writer.append(&resealed.collect::<Vec<_>>()).expect("the entries are consecutive");
    log.writer.close().expect("the machine has no faults");
    machine.read_contents(path).expect("the same entries make the same files")
}
