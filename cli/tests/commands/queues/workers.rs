//! Workers of `queue consume --exec` that end without a clean shutdown.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::broker::Broker;
use crate::process::{Process, poll};

/// Starts a worker that runs each record as a script. `signals` is an option of `env` that sets how it treats signals.
fn worker(broker: &Broker, signals: &str) -> Process {
    let (plain, mut command) = (broker.command("queue consume emails -j 2 --exec sh"), Command::new("env"));
    command.arg(signals).arg(plain.get_program()).args(plain.get_args());
    for (name, value) in plain.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    Process::spawn(command.stdout(Stdio::piped()).process_group(0))
}

#[test]
fn commands_and_their_children_end_with_a_killed_worker() {
    let broker = Broker::with_queue("", "");
    let mut worker = worker(&broker, "--default-signal=HUP");
    let mut lines = worker.lines();
    for _ in 0..2 {
        broker.done("queue submit emails -v 'trap \"\" TERM; (echo started; sleep 20; echo survived) & wait'");
        assert_eq!(lines.next().unwrap(), "started");
    }
    kill_process_group(Pid::from_child(&worker.0), Signal::KILL).unwrap();
    assert_eq!(lines.next(), None);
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
    let start = || broker.spawn("queue consume emails --prefetch 4 --exec 'WORKER=$PPID sh'");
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
