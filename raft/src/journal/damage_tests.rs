//! Damages small journals in every possible place: flips each bit, zeroes each word, and empties each file.
//!
//! Recovery must either reject the journal, or return a state that the journal really had. That state must include
//! every record known to be durable.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::{Path, PathBuf};

use tidelog_log::environment::simulated::SimulatedEnvironment;
use tidelog_proto::ids::RaftIndex;

use super::recovery::FILES;
use super::test_journals::{
    Asked, DIR, SMALL, State, TrackedJournal, group, machine_with_journal, open, purge_mark, vote,
};

/// A closed journal for a test to damage, and the states that recovery may return for it, latest first.
struct Sample {
    name: &'static str,
    machine: SimulatedEnvironment,
    possible: Vec<State>,
}

/// How the process that wrote a sample journal was stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// Clean shutdown.
    ShutDown,
    /// The journal was shut down, reopened, and shut down again without new requests. Its file therefore holds only the
    /// full copy of the state that is written on opening.
    Reopened,
    /// The process was killed after a call of `Journal::tick`.
    Ticked,
    /// The process was killed right after the last group commit.
    Abrupt,
}

fn sample(name: &'static str, rounds: u64, end: End) -> Sample {
    let machine = machine_with_journal(1);
    let mut life = TrackedJournal::unopened(machine.duplicate()).next_life(machine.clone(), SMALL);
    let mut possible = Vec::new();
    for round in 0..rounds {
        possible = vec![life.expected()];
        for number in 0..2 {
            life.ask(Asked::Vote(group(number), vote(round)));
            possible.insert(0, life.expected());
        }
        if round == 0 {
            life.ask(Asked::Purged(group(1), purge_mark(9)));
            possible.insert(0, life.expected());
        }
        life.settle();
    }
    match end {
        End::ShutDown => life.shutdown(),
        End::Reopened => {
            life.shutdown();
            life = life.next_life(machine.clone(), SMALL);
            life.shutdown();
        }
        End::Ticked => {
            life.ask(Asked::Committed(group(1), RaftIndex::new(8)));
            possible.insert(0, life.expected());
            life.tick();
            life.settle();
        }
        End::Abrupt => {}
    }
    // A group commit is marked as durable only by a later write (a group commit, tick or shutdown). Without that mark,
    // damage looks like a torn write, so recovery may return an older state.
    match end {
        End::ShutDown | End::Reopened => possible.truncate(1),
        End::Ticked => possible.truncate(2),
        End::Abrupt => {}
    }
    machine.power_off();
    Sample { name, machine, possible }
}

fn samples() -> Vec<Sample> {
    vec![
        sample("shut down", 2, End::ShutDown),
        sample("shut down after the files took turns", 9, End::ShutDown),
        sample("reopened", 2, End::Reopened),
        sample("ticked", 2, End::Ticked),
        sample("abrupt", 3, End::Abrupt),
        sample("abrupt after the files took turns", 9, End::Abrupt),
    ]
}

impl Sample {
    fn files(&self) -> impl Iterator<Item = (PathBuf, Vec<u8>)> {
        let paths = FILES.map(|name| Path::new(DIR).join(name));
        paths.into_iter().map(|path| (path.clone(), self.machine.read_contents(&path).unwrap()))
    }

    /// Damages a copy of the journal, and returns whether recovery rejects that copy.
    fn is_refused_with(&self, what: &str, damage: impl FnOnce(&SimulatedEnvironment)) -> bool {
        let machine = self.machine.duplicate();
        damage(&machine);
        let opened = open(&machine, SMALL);
        machine.power_off();
        match opened {
            Ok((_, found)) => {
                assert!(self.possible.contains(&found), "{}, {what}: {found:?}", self.name);
                false
            }
            Err(error) => {
                assert!(error.counts_as_wiped(), "{}, {what}: {error}", self.name);
                true
            }
        }
    }
}

#[test]
fn undamaged_journal_recovers_its_last_state() {
    for sample in samples() {
        let (_, found) = open(&sample.machine.duplicate(), SMALL).unwrap();
        assert_eq!(found, sample.possible[0], "{}", sample.name);
    }
}

#[test]
fn flipped_bit_is_rejected_or_changes_nothing_durable() {
    // Every fifth bit still reaches each byte, and each bit of a byte.
    let share = if std::env::var_os("TIDELOG_ALL_SEEDS").is_some() { 1 } else { 5 };
    for sample in samples() {
        let mut refused = 0;
        for (path, content) in sample.files() {
            for position in 0..content.len() as u64 {
                for bit in (0..8).filter(|bit| (8 * position + u64::from(*bit)) % share == 0) {
                    let what = format!("bit {bit} of byte {position} of {}", path.display());
                    let flip = |machine: &SimulatedEnvironment| machine.flip_bit(&path, position, bit);
                    refused += usize::from(sample.is_refused_with(&what, flip));
                }
            }
        }
        assert!(refused as u64 * share > 8 * 64, "{}: only {refused} bits are protected", sample.name);
    }
}

#[test]
fn zeroed_word_is_rejected_or_changes_nothing_durable() {
    for sample in samples() {
        let mut refused = 0;
        for (path, content) in sample.files() {
            for start in (0..content.len()).step_by(8) {
                let mut damaged = content.clone();
                damaged[start..start + 8].fill(0);
                let what = format!("8 bytes at {start} of {} zeroed", path.display());
                let zero = |machine: &SimulatedEnvironment| machine.set_contents(&path, &damaged);
                refused += usize::from(sample.is_refused_with(&what, zero));
            }
        }
        assert!(refused > 8, "{}: only {refused} words are protected", sample.name);
    }
}

#[test]
fn journal_without_its_live_file_counts_as_wiped() {
    let sample = sample("shut down", 9, End::ShutDown);
    let refused: Vec<bool> = FILES
        .iter()
        .map(|name| {
            let path = Path::new(DIR).join(name);
            sample.is_refused_with(name, |machine| machine.set_contents(&path, &[]))
        })
        .collect();
    assert_eq!(refused.iter().filter(|refused| **refused).count(), 1, "one file is live: {refused:?}");
}
