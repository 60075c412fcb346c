//! A group on a full disk: reads continue, and writes resume once there is space.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tidelog_log::LogConfig;
use tidelog_log::environment::Shortage;
use tidelog_log::environment::simulated::{FaultTarget, SimulatedEnvironment};
use tidelog_proto::ids::Offset;

use crate::host::{Host, HostConfig};
use crate::partition::group::Group;
use crate::partition::group_tests::{BROKER, append, batch, clean_up, open, values};
use crate::replicated_log::{Pending, ProduceError, ReplicatedLog};

/// A generous timeout for operations that are expected to complete.
const PATIENCE: Duration = Duration::from_secs(20);

/// A simulated machine that runs on its own thread.
pub(crate) struct RunningMachine {
    pub(crate) machine: SimulatedEnvironment,
    is_over: Arc<AtomicBool>,
    /// Whether its disk is stalled.
    pub(crate) is_stalled: Arc<AtomicBool>,
    driver: Option<JoinHandle<()>>,
}

impl RunningMachine {
    pub(crate) fn new(machine: SimulatedEnvironment) -> Self {
        let (is_over, is_stalled) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        let (driven, until, unless) = (machine.clone(), Arc::clone(&is_over), Arc::clone(&is_stalled));
        let driver = thread::spawn(move || {
            while !until.load(Ordering::Relaxed) {
                if !unless.load(Ordering::Relaxed) {
                    driven.run_until_idle();
                }
                thread::park_timeout(Duration::from_micros(100));
            }
        });
        Self { machine, is_over, is_stalled, driver: Some(driver) }
    }

    fn fill(&self) {
        self.machine.set_capacity_bytes(0);
    }

    fn make_space(&self) {
        self.machine.set_capacity_bytes(1 << 40);
    }
}

impl Drop for RunningMachine {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        let ended = self.driver.take().map(JoinHandle::join);
        assert!(thread::panicking() || ended.is_none_or(|ended| ended.is_ok()), "the simulated machine panicked");
    }
}

fn value(number: usize) -> String {
    format!("{number:0>400}")
}

/// Opens a group on a simulated machine.
pub(crate) async fn start(machine: SimulatedEnvironment) -> (RunningMachine, Host, Group) {
    let machine = RunningMachine::new(machine);
    let host = Host::open(Arc::new(machine.machine.clone()), Path::new("/data"), BROKER, HostConfig::default());
    let host = host.expect("it opens");
    let group = open(&host, 0).await;
    (machine, host, group)
}

/// Appends numbered batches without waiting for them, until one is rejected.
async fn append_until_refused(group: &Group, first: usize) -> (Vec<Pending>, ProduceError) {
    let mut pending = Vec::new();
    loop {
        match group.append(batch(&[&value(first + pending.len())], None)).await {
            Ok(one) => pending.push(one),
            Err(error) => return (pending, error),
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn full_disk_delays_appends_in_order_while_reads_continue() {
    let (machine, host, group) = start(SimulatedEnvironment::new(1)).await;
    assert_eq!(append(&group, batch(&[&value(0)], None)).await.map(|at| at.base_offset), Ok(Offset::new(0)));
    let mut stored = 1;
    // Run two rounds, to check that the group recovers from a full disk more than once.
    for _ in 0..2 {
        machine.fill();
        let filled = tokio::time::timeout(PATIENCE, append_until_refused(&group, stored)).await;
        let (mut pending, error) = filled.expect("the disk gets full");
        assert_eq!(error, ProduceError::DiskFull);
        assert!(group.leadership().borrow().is_serving, "it still leads");
        assert_eq!(group.delete_records(Offset::new(1)).await, Err(ProduceError::DiskFull));
        // The first batches may have fitted on the disk, but the last accepted batch must still be waiting for space.
        let last = pending.last_mut().expect("some were taken");
        assert!(tokio::time::timeout(Duration::from_millis(1_500), last).await.is_err());
        let readable: Vec<String> = (0..values(&group).len()).map(value).collect();
        assert_eq!(values(&group), readable);
        assert!(readable.len() >= stored);

        machine.make_space();
        for (number, one) in pending.into_iter().enumerate() {
            let appended = tokio::time::timeout(PATIENCE, one).await.expect("there is space");
            assert_eq!(appended.map(|at| at.base_offset.get()), Ok((stored + number) as u64));
        }
        stored = values(&group).len();
    }
    assert!(append(&group, batch(&[&value(stored)], None)).await.is_ok());
    let all: Vec<String> = (0..=stored).map(value).collect();
    assert_eq!(values(&group), all);

    // The records also survive a power failure.
    drop((group, host));
    let (_machine, _host, group) = start(machine.machine.crash(2)).await;
    assert_eq!(values(&group), all);
}

/// Regression test: a roll without a free descriptor stopped the group until the broker was restarted.
#[tokio::test]
async fn lack_of_descriptors_delays_appends_until_it_has_passed() {
    let (machine, _host, group) = start(SimulatedEnvironment::new(6)).await;
    machine.machine.fail(FaultTarget::Open, 0..u64::MAX);
    let refused = tokio::time::timeout(PATIENCE, append_until_refused(&group, 0)).await;
    let (pending, error) = refused.expect("a roll fails");
    assert_eq!(error, ProduceError::Shortage(Shortage::Descriptors));

    machine.machine.clear_faults();
    let accepted = pending.len();
    for (number, one) in (0..).zip(pending) {
        let appended = tokio::time::timeout(PATIENCE, one).await.expect("the group resumes");
        assert_eq!(appended.map(|at| at.base_offset.get()), Ok(number));
    }
    assert_eq!(values(&group), (0..accepted).map(value).collect::<Vec<_>>());
}

#[tokio::test]
async fn group_on_a_full_disk_can_be_closed() {
    let (machine, host, group) = start(SimulatedEnvironment::new(3)).await;
    machine.fill();
    let (pending, _) = append_until_refused(&group, 0).await;
    // Ignore the result: the snapshot may fail for lack of space, which only makes the next start replay more entries.
    let _ = tokio::time::timeout(PATIENCE, group.close()).await.expect("it ends");
    drop(group);
    let mut acked = 0;
    for one in pending {
        let outcome = tokio::time::timeout(PATIENCE, one).await.expect("all are answered");
        acked += usize::from(outcome.is_ok());
    }
    machine.make_space();
    let group = open(&host, 0).await;
    let found = values(&group);
    assert!(found.len() >= acked, "{acked} were acknowledged, {} are there", found.len());
    assert_eq!(found, (0..found.len()).map(value).collect::<Vec<_>>());
}

#[tokio::test]
async fn deletion_of_records_resumes_once_the_disk_has_space() {
    let (machine, host, group) = start(SimulatedEnvironment::new(4)).await;
    for number in 0..10 {
        append(&group, batch(&[&value(number)], None)).await.expect("there is space");
    }
    // This append starts a new segment. That segment still has room for a small entry once the disk is full.
    append(&group, batch(&["small"], None)).await.expect("there is space");
    machine.fill();
    let deleted = tokio::time::timeout(PATIENCE, group.delete_records(Offset::new(5))).await.expect("it is answered");
    assert_eq!(deleted, Err(ProduceError::DiskFull));
    assert_eq!(append(&group, batch(&["refused"], None)).await, Err(ProduceError::DiskFull));
    assert!(group.leadership().borrow().is_serving, "it still leads");
    assert_eq!(values(&group).len(), 11, "reads continue");
    // On a full disk, clean-up must return without waiting for space, and must not stop the group.
    clean_up(&group, &LogConfig { retention_bytes: Some(1), ..LogConfig::default() }).await;

    machine.make_space();
    let moved = async {
        while group.reader().log_start_offset() < Offset::new(5) {
            tokio::task::yield_now().await;
        }
        while append(&group, batch(&["late"], None)).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, moved).await.expect("there is space");
    group.close().await.expect("it closes");
    drop(group);
    let group = open(&host, 0).await;
    assert!(group.reader().log_start_offset() >= Offset::new(5));
    assert_eq!(values(&group).last().map(String::as_str), Some("late"));
}

#[tokio::test]
async fn group_with_a_paused_deletion_of_records_can_be_closed() {
    let (machine, _host, group) = start(SimulatedEnvironment::new(5)).await;
    append(&group, batch(&["a"], None)).await.expect("there is space");
    machine.fill();
    assert_eq!(group.delete_records(Offset::new(1)).await, Err(ProduceError::DiskFull));
    let _ = tokio::time::timeout(PATIENCE, group.close()).await.expect("it ends");
}
