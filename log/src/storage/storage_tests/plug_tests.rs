//! A plug holds small appends back, so that they share a group commit.

use super::test_logs::{SEGMENT_BYTES, all_ok, config, frames, start, synced};
use crate::environment::simulated::SimulatedEnvironment;
use crate::storage::streak::ALONE_AFTER;
use crate::storage::{Append, Durability, LogHandle, Outcome, Plug, Request, outcome};
use crate::{AppendError, Appended};

fn plugged(handle: &LogHandle, index: u64) -> (Option<Plug>, Outcome<Appended, AppendError>) {
    let (completion, outcome) = outcome();
    let frames = frames(handle, index..index + 1);
    let append = Append { frames, durability: Durability::Synced, written: None, completion: Box::new(completion) };
    (handle.submit_plugged(Request::Append(append)).unwrap(), outcome)
}

#[test]
fn one_plug_holds_the_appends_of_all_logs_until_it_is_dropped() {
    let machine = SimulatedEnvironment::new(1);
    let (_storage, logs) = start(&machine, &config(), 3, SEGMENT_BYTES);
    machine.run_until_idle();
    let before = machine.operations();
    let (plugs, outcomes): (Vec<_>, Vec<_>) = logs.iter().map(|(handle, _)| plugged(handle, 0)).unzip();
    assert_eq!(plugs.iter().flatten().count(), 1);
    machine.run_until_idle();
    assert_eq!(machine.operations(), before);
    drop(plugs);
    machine.run_until_idle();
    all_ok(outcomes);
}

#[test]
fn request_without_a_plug_takes_the_plugged_ones_along() {
    let machine = SimulatedEnvironment::new(2);
    let (_storage, logs) = start(&machine, &config(), 2, SEGMENT_BYTES);
    machine.run_until_idle();
    let (_plug, held) = plugged(&logs[0].0, 0);
    let other = synced(&logs[1].0, 0..1);
    machine.run_until_idle();
    all_ok([held, other]);
}

#[test]
fn only_busy_log_is_not_plugged_until_another_appends() {
    let machine = SimulatedEnvironment::new(3);
    let (_storage, logs) = start(&machine, &config(), 2, SEGMENT_BYTES);
    machine.run_until_idle();
    let gets_plug = |log: usize, index| {
        let (plug, outcome) = plugged(&logs[log].0, index);
        let has_plug = plug.is_some();
        drop(plug);
        machine.run_until_idle();
        all_ok([outcome]);
        has_plug
    };
    for index in 0..300 {
        assert_eq!(gets_plug(0, index), index + 1 < u64::from(ALONE_AFTER), "append {index}");
    }
    assert!(gets_plug(1, 0));
    assert!(gets_plug(0, 300));
}
