//! The programs in `client/examples`.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use tidelog_testkit::{Process, not_run, poll};

use crate::broker::Broker;
use crate::shell::Run;

/// Returns a command that runs an example program, or `None` if the example is not built. Cargo builds the examples
/// when it tests the whole workspace, but not when it runs a single test binary.
fn example(name: &str, arguments: &[&str]) -> Option<Command> {
    let program = Path::new(env!("CARGO_BIN_EXE_tidelog")).with_file_name("examples").join(name);
    // Check that the binary accepts an address. A stale build would ignore it and connect to a broker outside this
    // test.
    let usage = Command::new(&program).output().map(|output| String::from_utf8_lossy(&output.stderr).into_owned());
    if !usage.is_ok_and(|usage| usage.contains("[HOST:PORT]")) {
        not_run(&format!("{} is not built, or outdated", program.display()));
        return None;
    }
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped());
    Some(command)
}

#[test]
fn every_example_of_the_client_runs() {
    let broker = Broker::start();
    let address = broker.address.as_str();
    for (name, input, expected) in [
        ("admin", "", "orders/2: leader broker 1"),
        ("produce", "one\ntwo\n", "the last line is in partition"),
        ("partitioner", "", "large: partition 2"),
        ("replay_range", "", "4 records\n"),
    ] {
        let Some(mut command) = example(name, &["orders", address]) else { return };
        let mut process = command.spawn().unwrap();
        process.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = process.wait_with_output().unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success() && stdout.contains(expected), "{name}: {stdout}");
    }

    // These two run until they are killed, and print each record as it arrives.
    for (name, arguments) in [("consume", ["orders", "0", address]), ("group", ["orders", "readers", address])] {
        let Some(mut command) = example(name, &arguments) else { return };
        let mut process = Process::spawn(&mut command);
        let mut lines = process.lines();
        // The thread hands `lines` back so that the pipe stays open while the example continues to write to it.
        let reading = std::thread::spawn(move || (lines.find(|line| line.contains("later")), lines));
        poll("the example prints a record", || {
            broker.done("produce orders -p 0 --value later");
            reading.is_finished().then_some(())
        });
        assert!(reading.join().unwrap().0.is_some(), "{name}");
    }
}

#[test]
fn every_example_of_queues_and_tables_runs_to_its_end() {
    let broker = Broker::start();
    let examples: [(&str, &[&str]); 6] = [
        ("order_pipeline", &["order 2: paid at attempt 2", "dead letter: no lamp in stock", "notified 3 customers"]),
        ("notifications", &["email: new login, invoice, newsletter", "sms: new login, parcel", "other: reminder"]),
        ("worker_pool", &[": 9\n", "is dead", "12 squared is 144"]),
        ("reminder", &["is cancelled", "reminded Ada"]),
        ("service_registry", &["b has stopped: a.example:80, c.example:80\nc has expired: a.example:80\n"]),
        ("time_windows", &["too late: cart in minute 0\ncart/minute-0: 1\nhome/minute-0: 2\nhome/minute-1: 3\n"]),
    ];
    for (name, expected) in examples {
        let Some(mut command) = example(name, &[name, &broker.address]) else { return };
        let output = command.output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && expected.iter().all(|text| stdout.contains(text)), "{name}: {output:?}");
    }
}

#[test]
fn the_example_of_a_transfer_changes_both_balances_or_neither() {
    let broker = Broker::start();
    for (amount, expected) in [
        ("30", r#"committed: {"ada": 70, "bob": 130}"#),
        ("80", "aborted: ada lacks 10"),
        ("70", r#"committed: {"ada": 0, "bob": 200}"#),
    ] {
        let Some(mut command) = example("transfer", &["bank", "ada", "bob", amount, &broker.address]) else { return };
        let run = Run::of(&mut command);
        assert_eq!(run.stdout.trim(), expected, "{}", run.stderr);
    }
}

#[test]
fn the_example_of_a_pipeline_copies_each_record_once_although_it_is_killed() {
    let broker = Broker::start();
    let Some(mut command) = example("exactly_once", &["words", "loud", "copier-0", &broker.address]) else { return };
    broker.done("topic create words");
    broker.done("topic create loud");
    let words: String = (0..600).map(|number| format!("word {number}\n")).collect();
    broker.produce("words --batch-bytes 256", &words);
    for _ in 0..4 {
        let mut copier = Process::spawn(&mut command);
        // The next transaction has begun by the time that a commit is printed and read.
        assert!(copier.lines().next().is_some());
        copier.0.kill().unwrap();
    }
    let _copier = Process::spawn(command.stdout(Stdio::null()));
    let copied =
        poll("all is copied", || Some(broker.run("consume loud -o :end").stdout).filter(|it| it.contains("599")));
    assert_eq!(copied, words.to_uppercase());
}

#[test]
fn the_example_with_a_database_announces_exactly_the_committed_orders() {
    if Command::new("sqlite3").arg("-version").output().is_err() {
        return not_run("the example database_commit needs sqlite3");
    }
    let broker = Broker::start();
    let database = broker.path("shop.db");
    for (action, number, expected) in [
        ("place", "1", "order 1: stored"),
        ("crash", "2", "order 2: ended before the commit"),
        ("crash", "3", "order 3: ended before the commit"),
        ("place", "3", "order 3: stored"),
        ("check", "4", "order 1: announced\norder 2: skipped\norder 3: skipped\norder 3: announced"),
        // A commit that comes after the check must fail.
        ("place", "2", "UNIQUE constraint failed: verdicts.id"),
    ] {
        let arguments = ["orders", &database, action, number, &broker.address];
        let Some(mut command) = example("database_commit", &arguments) else { return };
        let Run { stdout, stderr, .. } = Run::of(&mut command);
        assert!(stdout.contains(expected) || stderr.contains(expected), "{action} {number}: {stdout}{stderr}");
    }
    let stored = Run::of(Command::new("sqlite3").args([&database, "SELECT 'order ' || id FROM orders"])).stdout;
    assert_eq!([stored, broker.done("consume orders -o :end")], ["order 1\norder 3\n"; 2]);
}
