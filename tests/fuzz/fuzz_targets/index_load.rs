//! Damages a log's files other than its segments: the indexes, the checkpoint, and the compaction manifest.
//!
//! The segments are intact, so a damaged index must not change any read. A damaged checkpoint or manifest is refused,
//! and no segment is modified. If forged bytes have valid checksums, opening may use them, but has to terminate and
//! return whole batches or a typed error.

#![no_main]
#![forbid(unsafe_code)]

use std::path::Path;

use libfuzzer_sys::fuzz_target;
use tidelog_fuzz::afterlife::go_on;
use tidelog_fuzz::checksums::{
    INDEX_HEADER_BYTES, is_sealed_index, is_sealed_index_header, is_sealed_small_file, seal_index, seal_small_file,
};
use tidelog_fuzz::edits::{EDITS_MAX, edit};
use tidelog_fuzz::input::Input;
use tidelog_fuzz::readback::Trust;
use tidelog_fuzz::sample_logs::{DIR, SampleLog, pick};
use tidelog_log::OpenError;
use tidelog_log::environment::Environment;
use tidelog_log::environment::simulated::SimulatedEnvironment;

fuzz_target!(|bytes: &[u8]| {
    let mut input = Input::new(bytes);
    let sample = pick(input.byte());
    let machine = sample.machine();
    for _ in 0..=input.byte() % 3 {
        damage(sample, &machine, &mut input);
    }
    let state = state_of(sample, &machine);
    match sample.open(&machine) {
        Ok(log) => {
            assert_ne!(state, State::Refused, "a damaged checkpoint or manifest was accepted");
            let trust = if state == State::Forged { Trust::Forged } else { Trust::Exact };
            go_on(sample, &machine, log, sample.content.clone(), trust, &mut input);
        }
        Err(error) => {
            assert_ne!(state, State::Sound, "{error}");
            if state == State::Refused {
                assert!(matches!(error, OpenError::SmallFile(_) | OpenError::CheckpointMissing { .. }), "{error}");
                let changed = sample.changed_segments(&machine);
                assert!(changed.is_empty(), "a refusal changed {changed:?}");
            }
        }
    }
});

/// The state of the indexes, the checkpoint and the compaction manifest after the damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    /// All files that the log needs are intact.
    Sound,
    /// The checkpoint or the manifest is damaged.
    Refused,
    /// A file was changed but has valid checksums, so the log cannot detect the change.
    Forged,
}

/// Damages an index, the checkpoint or the compaction manifest. May also create a manifest where there was none.
fn damage(sample: &SampleLog, machine: &SimulatedEnvironment, input: &mut Input<'_>) {
    let none = (Path::new(DIR).join("compaction"), Vec::new());
    let (path, original) = sample.others.get(input.below(sample.others.len() + 1)).unwrap_or(&none);
    let how = input.byte();
    if how == 0 {
        // Ignore errors: the file may not exist.
        let _ = machine.remove_file(path);
        return;
    }
    let donors: Vec<&[u8]> = sample.others.iter().map(|(_, image)| image.as_slice()).collect();
    let mut image = if how.is_multiple_of(2) { Vec::new() } else { original.clone() };
    for _ in 0..=usize::from(how / 2) % EDITS_MAX {
        edit(input, &mut image, &donors);
    }
    if how >= 128 && is_index(path) {
        seal_index(&mut image);
    } else if how >= 128 {
        seal_small_file(&mut image);
    }
    machine.set_contents(path, &image);
}

fn state_of(sample: &SampleLog, machine: &SimulatedEnvironment) -> State {
    let manifest = Path::new(DIR).join("compaction");
    let manifest_state = match machine.read_contents(&manifest) {
        Some(image) if sample.others.iter().all(|(path, _)| *path != manifest) => small_file_state(&image),
        _ => State::Sound,
    };
    let states = sample.others.iter().map(|(path, original)| match machine.read_contents(path) {
        Some(image) if image == *original => State::Sound,
        Some(image) if is_index(path) => index_state(&image, original),
        Some(image) => small_file_state(&image),
        None if is_index(path) => State::Sound,
        // If the manifest is deleted, the log does not know that it has to swap in the compacted segment. The log then
        // keeps records that the test expects to be gone.
        None if *path == manifest => State::Forged,
        None => State::Refused,
    });
    states.max().unwrap_or(State::Sound).max(manifest_state)
}

fn small_file_state(image: &[u8]) -> State {
    if is_sealed_small_file(image) { State::Forged } else { State::Refused }
}

/// Returns `Forged` if the log may use this index: its checksums are valid, and it names the right segment.
fn index_state(image: &[u8], original: &[u8]) -> State {
    // `name` extracts the header fields that tie an index to its segment: magic, version, log identity and segment. The
    // index of the active segment has no header yet, so there is nothing to compare.
    let name = |image: &[u8]| Some([image.get(..10)?, image.get(12..48)?].concat());
    let may_fit = name(image) == name(original) || original.len() < INDEX_HEADER_BYTES || !is_sealed_index(original);
    // The log trusts the segment summary in a valid index header, even if the index entries are invalid. So a valid
    // header that differs from the original counts as forged.
    let is_other_header = image.get(..INDEX_HEADER_BYTES) != original.get(..INDEX_HEADER_BYTES);
    let is_believed = is_sealed_index(image) || is_other_header && is_sealed_index_header(image);
    if is_believed && may_fit { State::Forged } else { State::Sound }
}

fn is_index(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending.to_string_lossy().ends_with("index"))
}
