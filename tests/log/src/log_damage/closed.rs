//! Damages every file of a cleanly closed log, by flipping each bit and by truncating the file to each length.

use std::path::Path;

use tidelog_log::environment::simulated::SimulatedEnvironment;

use super::sample::{Sample, SampleFile};
use super::verdict::{Place, Verdict, judge, judge_exact};
use crate::log_fixture::seeds::for_each_seed;

/// Lists every byte position in every file of the sample.
fn places(sample: &Sample) -> Vec<(&SampleFile, u64)> {
    let bytes = |file: &SampleFile| 0..file.bytes.len() as u64;
    sample.files.iter().flat_map(|file| bytes(file).map(move |position_bytes| (file, position_bytes))).collect()
}

#[test]
fn every_flipped_bit_of_a_closed_log_is_exact_repaired_or_refused_at_its_place() {
    let sample = Sample::closed();
    let places = places(&sample);
    for_each_seed(places.len() as u64 * 8, None, |bit| {
        let (file, position_bytes) = places[usize::try_from(bit / 8).expect("it numbers a bit")];
        let machine = sample.machine.duplicate();
        machine.flip_bit(&file.path, position_bytes, u8::try_from(bit % 8).expect("below 8"));
        check(&sample, &machine, &file.path, position_bytes);
    });
}

#[test]
fn every_length_of_every_file_of_a_closed_log_is_exact_repaired_or_refused_at_its_place() {
    let sample = Sample::closed();
    let places = places(&sample);
    for_each_seed(places.len() as u64, None, |number| {
        let (file, len) = places[usize::try_from(number).expect("it numbers a length")];
        let machine = sample.with(&file.path, &file.bytes[..usize::try_from(len).expect("a length in memory")]);
        check(&sample, &machine, &file.path, len);
    });
}

#[test]
fn bytes_appended_to_a_file_of_a_closed_log_are_never_read() {
    let sample = Sample::closed();
    for file in &sample.files {
        for added in [&[0][..], &[0; 600], &[0xff; 1], &[0x5a; 5_000], &file.bytes] {
            let machine = sample.with(&file.path, &[&file.bytes[..], added].concat());
            if sample.segment_at(&file.path).is_some() {
                judge_exact(&machine, &sample.model);
            } else {
                check(&sample, &machine, &file.path, 0);
            }
        }
    }
}

/// Checks the effect of damage at one byte of a file.
fn check(sample: &Sample, machine: &SimulatedEnvironment, path: &Path, position_bytes: u64) {
    if let Some(segment) = sample.segment_at(path) {
        judge(machine, &sample.model, &[Place::at(path, sample.place_of(segment, position_bytes))]);
    } else if path.ends_with("checkpoint") {
        let verdict = judge(machine, &sample.model, &[Place::whole(path)]);
        assert!(matches!(verdict, Verdict::Refused), "{verdict:?}");
    } else {
        sample.check_repaired(machine);
    }
}
