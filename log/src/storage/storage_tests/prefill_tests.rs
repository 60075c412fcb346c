//! Small synced appends prefill the blocks that follow them.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use super::test_logs::{SEGMENT_BYTES, config, done, frame, one_log, start, synced, values_after_crash};
use crate::environment::simulated::{FaultTarget, SimulatedEnvironment};
use crate::storage::{Durability, LogHandle, outcome};
use crate::{AppendError, WriteError};

/// Appends entry `index` with `padding` bytes. Returns whether anything else was written to a segment.
fn prefills(machine: &SimulatedEnvironment, log: &LogHandle, index: u64, padding: usize, mode: Durability) -> bool {
    let (completion, appended) = outcome();
    machine.start_trace();
    log.append(vec![frame(log.identity(), index, index, padding)], mode, completion).unwrap();
    done(machine, appended);
    machine.take_trace().iter().filter(|line| line.contains(" write ") && line.contains(".log at ")).count() > 1
}

#[test]
fn few_small_syncs_prefill_and_no_entry_is_lost() {
    let machine = SimulatedEnvironment::new(31);
    let (_storage, log, _) = one_log(&machine, &config());
    let mut count = 0;
    for index in 0..600 {
        machine.advance(Duration::from_millis(50));
        if prefills(&machine, &log, index, 1000, Durability::Synced) {
            count += 1;
            assert_eq!(values_after_crash(&machine.duplicate(), index), (0, (0..=index).collect()));
        }
    }
    // One prefill for each allocation up to 512 KiB, and one for the first half of the next.
    assert_eq!(count, 5);
    assert_eq!(values_after_crash(&machine, 0), (0, (0..600).collect()));
}

#[test]
fn large_and_unsynced_appends_do_not_prefill() {
    for (padding, durability) in [(20_000, Durability::Synced), (1000, Durability::Written)] {
        let machine = SimulatedEnvironment::new(32);
        let (_storage, log, _) = one_log(&machine, &config());
        assert!(!(0..10).any(|index| prefills(&machine, &log, index, padding, durability)), "{durability:?}");
    }
}

#[test]
fn logs_do_not_prefill_at_the_same_time() {
    let machine = SimulatedEnvironment::new(33);
    let (_storage, logs) = start(&machine, &config(), 10, SEGMENT_BYTES);
    for index in 0..10 {
        let prefilled = logs.iter().filter(|(log, _)| prefills(&machine, log, index, 0, Durability::Synced));
        assert_eq!(prefilled.count(), 1);
        machine.advance(Duration::from_secs(1));
    }
}

#[test]
fn failed_prefill_fails_the_append_with_its_error() {
    let machine = SimulatedEnvironment::new(34);
    let (_storage, log, _) = one_log(&machine, &config());
    machine.fail(FaultTarget::Write, 1..2);
    let appended = synced(&log, 0..1);
    machine.run_until_idle();
    assert!(matches!(appended.try_take(), Some(Err(AppendError::Write(WriteError::Io { .. })))));
}
