//! Tests of appends that need no sync, and of their effect on other requests.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::test_logs::{
    DIR, SEGMENT_BYTES, all_ok, append, config, done, frame, frames, identity, one_log, open, run_until,
    run_until_taken, start, synced, syncs_of, values, values_after_crash,
};
use crate::environment::Environment;
use crate::environment::simulated::{FaultTarget, SimulatedEnvironment};
use crate::storage::group_commit::GroupCommit;
use crate::storage::queues::Queues;
use crate::storage::shared::Shared;
use crate::storage::sync_job::{Lane, SyncJob, SyncRound};
use crate::storage::{Durability, LogHandle, StorageConfig, SubmitError, outcome};

#[test]
fn written_append_becomes_durable_within_the_checkpoint_interval() {
    let machine = SimulatedEnvironment::new(21);
    let config = StorageConfig { checkpoint_interval_ms: 1000, ..config() };
    let (storage, handle, _) = one_log(&machine, &config);
    done(&machine, append(&handle, 0..3, Durability::Written));
    machine.advance(Duration::from_secs(1));
    storage.tick();
    machine.run_until_idle();
    for seed in 0..20 {
        assert_eq!(values_after_crash(&machine, seed), (0, vec![0, 1, 2]));
    }
}

/// Returns a configuration in which a single frame is enough to trigger a write-out.
fn pieces() -> StorageConfig {
    let write_out_bytes = frame(identity(0), 0, 0, 0).frame_bytes() as u64;
    StorageConfig { write_out_bytes, held_back_bytes_max: 8 * write_out_bytes, ..config() }
}

/// Appends without a sync and returns as soon as the frames are written.
fn all_written(machine: &SimulatedEnvironment, handle: &LogHandle, indexes: std::ops::Range<u64>) {
    let written = append(handle, indexes, Durability::Written);
    run_until(machine, || written.try_take().is_some());
}

fn write_outs_of(trace: &[String]) -> usize {
    trace.iter().filter(|line| line.contains(" write out ")).count()
}

#[test]
fn written_appends_are_written_out_in_pieces_without_a_sync() {
    let machine = SimulatedEnvironment::new(22);
    let (_storage, handle, reader) = one_log(&machine, &pieces());
    machine.start_trace();
    done(&machine, append(&handle, 0..40, Durability::Written));
    let trace = machine.take_trace();
    assert_eq!((write_outs_of(&trace), syncs_of(&trace, 0)), (40, 0));
    assert_eq!(values(&reader).1.len(), 40);
}

#[test]
fn synced_append_waits_for_at_most_one_write_out() {
    for seed in 0..50 {
        let machine = SimulatedEnvironment::new(seed);
        let (_storage, logs) = start(&machine, &pieces(), 2, SEGMENT_BYTES);
        all_written(&machine, &logs[0].0, 0..40);
        machine.start_trace();
        let waiting = synced(&logs[1].0, 0..1);
        run_until(&machine, || waiting.try_take().is_some());
        let trace = machine.take_trace();
        assert!(write_outs_of(&trace) <= 2, "seed {seed}: {trace:#?}");
        machine.run_until_idle();
        assert!(write_outs_of(&machine.take_trace()) > 30, "the rest follows");
    }
}

#[test]
fn pieces_are_written_out_under_constant_syncs() {
    let machine = SimulatedEnvironment::new(24);
    machine.create_dir_all(Path::new(DIR)).unwrap();
    let mut writer = open(Arc::new(machine), 0, SEGMENT_BYTES).writer;
    writer.append(&(0..9).map(|index| frame(identity(0), index, index, 0)).collect::<Vec<_>>()).unwrap();
    let commit = GroupCommit::new(config(), u64::MAX, 1);
    let shared = Shared::new(Arc::new(SimulatedEnvironment::new(1)), Queues::new(1, 1), commit);
    let mut state = shared.lock();
    let key = state.queues.add().unwrap();
    // A write-out lets eight syncs go first, or only one if a request is waiting for the write-out.
    for (is_awaited, expected) in [(false, 8), (true, 1), (false, 8), (true, 1)] {
        state.ready.write_out = Some(SyncJob::write_out(key, writer.begin_write_out(1).unwrap(), is_awaited));
        let mut rounds = 0;
        while state.ready.write_out.is_some() {
            state.ready.sync = Some(SyncJob::Round(SyncRound::default()));
            assert!(state.ready.take(Lane::Segments).is_some());
            rounds += u32::from(state.ready.sync.is_none());
        }
        assert_eq!(rounds, expected);
    }
}

#[test]
fn only_a_log_far_ahead_of_the_disk_waits_for_it() {
    for seed in 0..50 {
        let machine = SimulatedEnvironment::new(seed);
        let (_storage, logs) = start(&machine, &pieces(), 2, SEGMENT_BYTES);
        all_written(&machine, &logs[0].0, 0..40);
        machine.start_trace();
        let (ahead, other) =
            (append(&logs[0].0, 40..41, Durability::Written), append(&logs[1].0, 0..1, Durability::Written));
        run_until(&machine, || other.try_take().is_some());
        assert!(ahead.try_take().is_none(), "seed {seed}");
        run_until(&machine, || ahead.try_take().is_some());
        assert!(write_outs_of(&machine.take_trace()) > 30, "seed {seed}");
        machine.run_until_idle();
    }
}

#[test]
fn exclusive_work_waits_until_little_is_left_to_write_out() {
    for seed in 0..20 {
        let machine = SimulatedEnvironment::new(seed);
        let (_storage, logs) = start(&machine, &pieces(), 1, SEGMENT_BYTES);
        all_written(&machine, &logs[0].0, 0..40);
        machine.start_trace();
        let (completion, rolled) = outcome();
        logs[0].0.roll(completion).unwrap();
        run_until(&machine, || rolled.try_take().is_some());
        assert!(write_outs_of(&machine.take_trace()) > 30, "seed {seed}");
    }
}

#[test]
fn synced_append_does_not_wait_for_the_due_checkpoint_of_a_log_far_ahead_of_the_disk() {
    for seed in 0..20 {
        let machine = SimulatedEnvironment::new(seed);
        let config = StorageConfig { checkpoint_interval_ms: 1000, held_back_bytes_max: u64::MAX, ..pieces() };
        let (storage, logs) = start(&machine, &config, 2, SEGMENT_BYTES);
        let interval = || {
            machine.advance(Duration::from_secs(1));
            storage.tick();
        };
        all_written(&machine, &logs[0].0, 0..40);
        machine.start_trace();
        interval();
        let waiting = synced(&logs[1].0, 0..1);
        run_until(&machine, || waiting.try_take().is_some());
        assert_eq!(syncs_of(&machine.take_trace(), 0), 0, "seed {seed}");
        // Background write-outs shrink the log's backlog, so the log is synced after one more checkpoint interval.
        machine.run_until_idle();
        interval();
        machine.run_until_idle();
        assert_eq!(values_after_crash(&machine, seed).1.len(), 40);
    }
}

#[test]
fn logs_that_are_due_together_are_not_all_synced_in_one_round() {
    const LOGS: u32 = 40;
    for seed in 0..5 {
        let machine = SimulatedEnvironment::new(seed);
        // Each log gets 4 entries. With this `write_out_bytes`, one group commit takes 40 such entries: the backlog of
        // ten logs.
        let write_out_bytes = 5 * pieces().write_out_bytes;
        let config = StorageConfig { checkpoint_interval_ms: 1000, write_out_bytes, ..config() };
        let (storage, logs) = start(&machine, &config, LOGS + 1, SEGMENT_BYTES);
        let last = LOGS as usize;
        logs[..last].iter().for_each(|(handle, _)| all_written(&machine, handle, 0..4));
        machine.run_until_idle();
        machine.advance(Duration::from_secs(1));
        storage.tick();
        run_until_taken(&machine, &storage);
        let waiting = synced(&logs[last].0, 0..1);
        run_until(&machine, || waiting.try_take().is_some());
        let trace = machine.take_trace();
        let before = (0..LOGS).filter(|log| syncs_of(&trace, *log) > 0).count();
        assert!(before <= 22, "seed {seed}: {before} logs");
        machine.run_until_idle();
        assert_eq!(values_after_crash(&machine, seed).1.len(), 4, "all of them are eventually synced");
    }
}

#[test]
fn failed_write_out_poisons_its_log() {
    let machine = SimulatedEnvironment::new(23);
    let (_storage, logs) = start(&machine, &pieces(), 2, SEGMENT_BYTES);
    machine.fail(FaultTarget::Sync, 0..1);
    all_ok([append(&logs[0].0, 0..3, Durability::Written)].into_iter().inspect(|_| machine.run_until_idle()));
    let refused = logs[0].0.append(frames(&logs[0].0, 3..4), Durability::Written, |_| {}).unwrap_err();
    assert!(matches!(refused, SubmitError::Poisoned(_)), "{refused}");
    done(&machine, synced(&logs[1].0, 0..1));
}
