//! Several threads write a backlog of appends.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::{Arc, mpsc};
use std::time::Duration;

use super::test_logs::{Record, SEGMENT_BYTES, all_ok, config, frame, identity, open, start, synced, values};
use crate::environment::simulated::{FaultTarget, SimulatedEnvironment};
use crate::environment::{Environment, RealEnvironment};
use crate::storage::{Append, Durability, LogHandle, Request, Storage, StorageConfig};
use crate::{Log, LogConfig};

/// With this configuration, two logs with appends are a backlog.
fn eager() -> StorageConfig {
    StorageConfig { round_bytes_max: 1 << 20, ..config() }
}

#[test]
fn only_a_backlog_on_several_processors_is_written_at_once() {
    for (processors, config, logs_at_once) in [(4, eager(), 6), (1, eager(), 1), (4, config(), 1)] {
        let machine = SimulatedEnvironment::new(1);
        machine.set_processors(processors);
        let (_storage, logs) = start(&machine, &config, 6, SEGMENT_BYTES);
        let outcomes: Vec<_> = logs.iter().map(|(handle, _)| synced(handle, 0..1)).collect();
        let written = || logs.iter().filter(|(_, reader)| reader.end_index().get() == 1).count();
        while written() == 0 {
            assert!(machine.run_one());
        }
        assert_eq!(written(), logs_at_once);
        assert!(outcomes.iter().all(|outcome| outcome.try_take().is_none()), "nothing is synced yet");
        machine.run_until_idle();
        all_ok(outcomes);
        let next = Arc::new(machine.crash(1));
        (0..6).for_each(|partition| assert_eq!(values(&open(next.clone(), partition, SEGMENT_BYTES).reader).1, [0]));
    }
}

#[test]
fn failed_write_in_a_backlog_fails_only_its_log() {
    let machine = SimulatedEnvironment::new(1);
    machine.set_processors(4);
    let (_storage, logs) = start(&machine, &eager(), 3, SEGMENT_BYTES);
    machine.fail(FaultTarget::Write, 1..2);
    let outcomes: Vec<_> = logs.iter().map(|(handle, _)| synced(handle, 0..1)).collect();
    machine.run_until_idle();
    let succeeded: Vec<_> = outcomes.iter().map(|outcome| outcome.try_take().unwrap().is_ok()).collect();
    assert_eq!(succeeded, [true, false, true]);
}

#[test]
fn real_threads_write_two_logs_at_the_same_time_and_keep_their_order() {
    const ENTRIES: u64 = 200;
    let dir = tempfile::tempdir().unwrap();
    let environment = Arc::new(RealEnvironment::new());
    let storage = Storage::start(environment.clone(), dir.path(), eager()).unwrap();
    let logs = [0, 1, 2].map(identity).map(|identity| {
        let log = Log::open(environment.clone(), &identity.dir(dir.path()), identity, LogConfig::default()).unwrap();
        (storage.add(log.writer).unwrap(), log.reader, Record::default())
    });
    // The first append of a log goes to the housekeeper, which is not what this test is about.
    for (handle, _, _) in &logs {
        synced(handle, 0..1).wait().unwrap().unwrap();
    }
    let append = |handle: &LogHandle, written: Box<dyn FnOnce() + Send>, completion| {
        let frames = vec![frame(handle.identity(), 1, 1, 0)];
        let append = Append { frames, durability: Durability::Synced, written: Some(written), completion };
        handle.submit(Request::Append(append)).unwrap();
    };
    // The third log holds the writing thread until the others have their appends.
    let (hold, held) = mpsc::sync_channel(1);
    let (release, released) = mpsc::sync_channel(1);
    let block = move || {
        hold.send(()).unwrap();
        released.recv().unwrap();
    };
    append(&logs[2].0, Box::new(block), Box::new(drop));
    held.recv().unwrap();

    // The write of the first log does not return before that of the second.
    let (second, second_written) = mpsc::sync_channel(1);
    let (overlap, overlapped) = mpsc::sync_channel(1);
    let patience = Duration::from_secs(if environment.processors() > 1 { 60 } else { 0 });
    let after_writes: [Box<dyn FnOnce() + Send>; 2] = [
        Box::new(move || overlap.send(second_written.recv_timeout(patience).is_ok()).unwrap()),
        Box::new(move || _ = second.send(())),
    ];
    for ((handle, _, completions), written) in logs.iter().zip(after_writes) {
        append(handle, written, Box::new(completions.note(1)));
    }
    release.send(()).unwrap();
    assert_eq!(overlapped.recv().unwrap(), environment.processors() > 1);
    for index in 2..ENTRIES {
        for (handle, _, completions) in &logs[..2] {
            let frames = vec![frame(handle.identity(), index, index, 5000)];
            handle.append(frames, Durability::Synced, completions.note(index)).unwrap();
        }
    }
    storage.shutdown().unwrap();
    for (_, reader, completions) in &logs[..2] {
        assert_eq!(completions.take(), Vec::from_iter((1..ENTRIES).map(|index| (index, true))));
        assert_eq!(values(reader).1, Vec::from_iter(0..ENTRIES));
    }
}
