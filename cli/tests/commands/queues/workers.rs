//! Workers of `queue consume --exec` that end without a clean shutdown.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tidelog_testkit::{Process, poll};

use crate::broker::Broker;

/// A script that reports if it is not stopped.
const SURVIVOR: &str = "echo started; sleep 20; echo survived";

/// Starts a worker that runs each record as a script. `signals` is an option of `env` that sets how it treats signals.
fn worker(broker: &Broker, signals: &str) -> Process {
    let mut command = with_signals(&broker.command("queue consume emails -j 2 --exec sh"), signals);
    Process::spawn(command.stdout(Stdio::piped()).process_group(0))
}

/// Runs a command through `env`, with an option that sets how it handles signals.
pub(crate) fn with_signals(plain: &Command, signals: &str) -> Command {
    let mut command = Command::new("env");
    command.arg(signals).arg(plain.get_program()).args(plain.get_args()).stderr(Stdio::piped());
    for (name, value) in plain.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command
}

#[test]
fn commands_and_their_children_end_with_a_killed_worker() {
    let broker = Broker::with_queue("", "");
    let mut worker = worker(&broker, "--default-signal=HUP");
    let mut lines = worker.lines();
    // `timeout` moves its command to a process group of its own.
    for script in [format!("trap \"\" TERM; ({SURVIVOR}) & wait"), format!("timeout 60 sh -c \"{SURVIVOR}\"; true")] {
        broker.done(&format!("queue submit emails -v '{script}'"));
        assert_eq!(lines.next().unwrap(), "started");
    }
    kill_process_group(Pid::from_child(&worker.0), Signal::KILL).unwrap();
    assert_eq!(lines.next(), None);
}

#[test]
fn children_in_other_process_groups_end_with_a_cancelled_or_failed_command() {
    let broker = Broker::with_queue("", "--attempts 1");
    let mut worker = worker(&broker, "--default-signal=HUP");
    let mut lines = worker.lines();
    for (rest, state) in [("; true", "cancelled"), ("& exit 75", "dead")] {
        let id = broker.done(&format!("queue submit emails -v 'timeout 60 sh -c \"{SURVIVOR}\" {rest}'"));
        assert_eq!(lines.next().unwrap(), "started");
        if state == "cancelled" {
            broker.done(&format!("queue cancel {id}"));
        }
        poll("the task ends", || (broker.task(&id)["state"] == state).then_some(()));
    }
    worker.signal(Signal::TERM);
    assert_eq!((worker.wait(), lines.next()), (0, None));
}

/// Regression test: without `--exec`, the worker reported success; with it, the worker waited for the broker forever.
#[test]
fn a_worker_that_ends_during_an_outage_fails_with_the_number_of_unconfirmed_outcomes() {
    let broker = Broker::with_queue("", "");
    broker.done("queue create plain --topic orders");
    let go = broker.path("go");
    // The record fills the pipe, so the plain worker cannot accept it before the test reads on.
    broker.done(&format!(
        "queue submit plain --file {}",
        broker.file("value", format!("first\n{}", "x".repeat(500_000)))
    ));
    let script = format!("echo first; until [ -e {go} ]; do sleep 0.02; done");
    let lines = [format!("queue consume emails --exec '{script}'"), "queue consume plain".to_owned()];
    let mut workers = lines.map(|line| broker.spawn(&line));
    let mut outputs = workers.each_mut().map(Process::lines);
    assert!(outputs.iter_mut().all(|lines| lines.next().unwrap() == "first"));
    let (_, _dir) = broker.end(Signal::KILL);
    std::fs::write(go, "").unwrap();
    workers.iter().for_each(|worker| worker.signal(Signal::TERM));
    assert!(outputs[1].next().is_some());
    for worker in &mut workers {
        let (code, errors) = (worker.wait(), worker.errors());
        assert!(code == 1 && errors.contains("the brokers did not confirm 1 outcome;"), "{code}: {errors}");
    }
}

#[test]
fn a_hangup_lets_commands_finish_and_ends_the_worker_unless_it_is_ignored() {
    let broker = Broker::with_queue("", "");
    for (signals, is_ignored) in [("--default-signal=HUP", false), ("--ignore-signal=HUP", true)] {
        let (mut worker, go) = (worker(&broker, signals), is_ignored.to_string());
        let mut lines = worker.lines();
        let script =
            format!("echo started; timeout 60 sh -c \"until [ -e {} ]; do sleep 0.02; done\"", broker.path(&go));
        let id = broker.done(&format!("queue submit emails -v '{script}'"));
        assert_eq!(lines.next().unwrap(), "started");
        worker.signal(Signal::HUP);
        assert_eq!(broker.task(&id)["state"], "acquired");
        broker.file(&go, "");
        if is_ignored {
            broker.done("queue submit emails -v true --wait --timeout 30");
            worker.signal(Signal::TERM);
        }
        assert_eq!(worker.wait(), 0);
        assert_eq!(broker.task(&id)["state"], "done");
    }
}

#[test]
fn a_record_that_crashes_its_worker_takes_no_prefetched_record_with_it() {
    let broker = Broker::with("");
    broker.done("topic create orders -p 3");
    broker.done("queue create emails --topic orders --attempts 2 --backoff 0 -c reconnect_timeout_ms=0");
    broker.produce("orders -p 0", "kill -9 $WORKER\ntrue\n");
    broker.produce("orders -p 1", "true\n");
    broker.produce("orders -p 2", "true\n");
    only_the_first_record_dies(&broker, "--prefetch 4");
}

/// Regression test: each partition had a suspect running at every crash, and all of them were charged.
#[test]
fn a_record_that_crashes_its_worker_takes_no_running_record_of_another_partition_with_it() {
    let broker = Broker::with("");
    broker.done("topic create orders -p 4");
    broker.done("queue create emails --topic orders --attempts 2 --backoff 0 -c reconnect_timeout_ms=0");
    broker.produce("orders -p 0", "sleep 0.2; kill -9 $WORKER\n");
    for partition in 1..4 {
        broker.produce(&format!("orders -p {partition}"), "sleep 1\n");
    }
    only_the_first_record_dies(&broker, "-j 4");
}

/// Restarts a worker until the four records of the queue are settled.
#[track_caller]
fn only_the_first_record_dies(broker: &Broker, flags: &str) {
    let start = || broker.spawn(&format!("queue consume emails {flags} --exec 'WORKER=$PPID sh'"));
    let mut worker = start();
    let counts = poll("all records are settled", || {
        if worker.0.try_wait().unwrap().is_some() {
            worker = start();
        }
        let queue = broker.json("queue list", "queue").remove(0);
        let counts = ["accepted", "dead_letter_count"].map(|field| queue[field].as_u64().unwrap());
        (counts[0] + counts[1] == 4).then_some(counts)
    });
    assert_eq!((counts, &broker.task("emails/0/0")["cause"]), ([3, 1], &"member_lost".into()));
}

#[test]
fn commands_get_headers_and_survive_odd_and_large_records() {
    let broker = Broker::with_queue("", "--backoff 1h");
    // Regression test: the second record stopped every worker, so the third never ran.
    let script = "echo $TIDELOG_KEY $TIDELOG_HEADER_TRACE_ID";
    let lines = format!("0000002d {script}\n00 ./missing\n61 {script}\n");
    broker.produce("orders -f '%k{hex} %v' -H trace-id=http://x", lines);
    let run = broker.run("queue consume emails --exec sh -n 3");
    assert_eq!((run.code, run.stdout.as_str()), (0, "0x0000002d http://x\na http://x\n"), "{run:?}");
    assert_eq!(broker.task("emails/0/1")["attempts"], 1);
    assert_eq!(broker.done("queue consume emails --idle-timeout 10ms"), "");

    // Regression test: a hidden limit of 8 MiB let only 9 of these commands run at once.
    broker.produce("orders", ("x".repeat(1_000_000) + "\n").repeat(11));
    let mut worker = broker.spawn("queue consume emails -j 40 --exec 'echo started; exec sleep 60'");
    assert_eq!(worker.lines().take(11).count(), 11);
    worker.signal(Signal::KILL);
    assert_eq!(worker.errors().matches("fewer than 40 commands may run at once").count(), 1);
}

/// Regression test: `--idle-timeout` took an outage for an empty queue.
#[test]
fn a_worker_that_is_idle_because_of_an_outage_fails() {
    let broker = Broker::with_queue("", "");
    // The record fills the pipe, so the worker cannot become idle before the test reads on.
    broker.done(&format!("queue submit emails --file {}", broker.file("value", "x\n".repeat(250_000))));
    let mut worker = broker.spawn("queue consume emails --idle-timeout 1s");
    let mut lines = worker.lines();
    assert!(lines.next().is_some());
    let (_, _dir) = broker.end(Signal::KILL);
    lines.for_each(drop);
    let (code, errors) = (worker.wait(), worker.errors());
    assert!(code == 1 && errors.contains("not all of its partitions answer"), "{code}: {errors}");
}
