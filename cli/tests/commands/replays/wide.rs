//! Replays of topics with many partitions.

use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use rustix::process::Signal;
use tidelog_testkit::{poll, within};

use crate::broker::Broker;
use crate::dev_cluster::DevCluster;
use crate::shell::Shell;

/// Fills the topic `t`. Record N has the timestamp N, and is in partition N modulo `partitions`, so a merge must take
/// turns among all partitions. Returns what a replay with `-f '%T\n'` writes.
fn fill(shell: &Shell, partitions: usize, records_each: usize, value_bytes: usize) -> String {
    let value = "x".repeat(value_bytes);
    let mut input = String::new();
    // Partition by partition, so that the batches are full.
    for partition in 0..partitions {
        for round in 0..records_each {
            writeln!(input, "{partition} {} {value}", round * partitions + partition).unwrap();
        }
    }
    let run = shell.run_with_input("produce t -f '%p %T %v' --batch-bytes 64KiB", input);
    assert_eq!(run.code, 0, "{run:?}");
    (0..partitions * records_each).map(|number| format!("{number}\n")).collect()
}

/// Regression: the replay opened a stream for each partition, and waited forever for the 129th of a connection.
#[test]
fn a_broker_that_leads_more_than_128_partitions_is_replayed() {
    let broker = Broker::start();
    broker.done("topic create t -p 140");
    // Each partition is larger than the buffer that it had then, so that its stream stayed open.
    let expected = fill(&broker, 140, 45, 10_000);
    let path = broker.path("out");
    let mut replay = broker.spawn(&format!("replay t -f '%T\\n' --into file:{path}"));
    assert!(poll("the replay ends", || replay.0.try_wait().unwrap()).success(), "{}", replay.errors());
    assert!(fs::read_to_string(&path).unwrap() == expected);
}

#[test]
fn a_replay_reads_fewer_partitions_at_a_time_if_the_broker_limits_them() {
    let broker = Broker::with("fetch_partitions_max=2");
    broker.done("topic create t -p 9");
    let expected = fill(&broker, 9, 20, 10);
    assert_eq!(broker.done("replay t -f '%T\\n'"), expected);
}

/// Kills a leader during a replay into a file, then kills the replay, and resumes it. Returns its peak memory in KiB.
fn replay_across_faults(partitions: usize, records_each: usize, value_bytes: usize, patience: Duration) -> u64 {
    let cluster = DevCluster::up(3);
    let created = cluster.run(&format!("topic create t -p {partitions} -r 3"));
    assert_eq!(created.code, 0, "{created:?}");
    cluster.done(&format!("cluster health --exit-when-healthy --timeout {}", patience.as_secs()));
    let expected = fill(&cluster, partitions, records_each, value_bytes);
    let path = cluster.home.path().join("out");
    let line = format!("replay t -f '%T\\n' --into file:{}", path.display());
    let written = || fs::metadata(&path).map_or(0, |file| file.len());
    let noted = || fs::read(path.with_extension("replay")).ok();

    // The rate keeps the replay from ending before the faults.
    let first = cluster.spawn(&format!("{line} --rate {}records", partitions * records_each / 60));
    within(patience, || (written() > 0).then_some(())).expect("the replay writes records");
    let leader = cluster.json("topic describe t", "partition")[0]["leader"].clone();
    cluster.done(&format!("dev kill {leader}"));
    let before = (written(), noted());
    within(patience, || (written() > before.0 && noted() != before.1).then_some(())).expect("the replay goes on");
    let mut peak_kib = peak_kib(first.0.id());
    first.signal(Signal::KILL);
    drop(first);
    assert!(written() < expected.len() as u64);

    // The second run reads all that is left, and loses a leader again.
    let has_leaders = || cluster.run("consume t -o end:end").code == 0;
    within(patience, || has_leaders().then_some(())).expect("all partitions have a leader");
    cluster.done(&format!("dev restart {leader}"));
    cluster.done(&format!("cluster health --exit-when-healthy --timeout {}", patience.as_secs()));
    let resumed_from = written();
    let mut second = cluster.spawn(&format!("{line} --rate {}records", partitions * records_each / 3));
    within(patience, || (written() > resumed_from).then_some(())).expect("the replay resumes");
    cluster.done(&format!("dev kill {}", leader.as_u64().unwrap() % 3 + 1));
    let status = within(patience, || {
        peak_kib = peak_kib.max(self::peak_kib(second.0.id()));
        second.0.try_wait().unwrap()
    });
    assert!(status.expect("the replay ends").success(), "{}", second.errors());
    assert!(fs::read_to_string(&path).unwrap() == expected);
    peak_kib
}

/// Returns the peak resident memory of a process; 0 if it has ended, or the system has no `/proc`.
fn peak_kib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.map_or(0, |line| line.trim_end_matches("kB").trim().parse().unwrap())
}

#[test]
fn a_merged_replay_is_exact_across_killed_leaders_and_a_resume() {
    // The topic is larger than the replay's buffer, so that the replay still reads when a leader is killed.
    replay_across_faults(12, 750, 10_000, Duration::from_secs(120));
}

#[test]
#[ignore = "takes long; `just long` runs it"]
fn a_merged_replay_of_4096_partitions_is_exact_and_small_across_killed_leaders_and_a_resume() {
    let peak_kib = replay_across_faults(4096, 20, 4000, Duration::from_secs(900));
    eprintln!("peak memory of the replay: {} MiB", peak_kib / 1024);
    assert!(peak_kib <= 256 * 1024);
}
