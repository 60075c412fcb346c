//! The programs in `client/examples`.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use tidelog_testkit::{Process, not_run, poll};

use crate::broker::Broker;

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
fn every_example_of_queues_runs_to_its_end() {
    let broker = Broker::start();
    let examples: [(&str, &[&str]); 4] = [
        ("order_pipeline", &["order 2: paid at attempt 2", "dead letter: no lamp in stock", "notified 3 customers"]),
        ("notifications", &["email: new login, invoice, newsletter", "sms: new login, parcel", "other: reminder"]),
        ("worker_pool", &[": 9\n", "is dead", "12 squared is 144"]),
        ("reminder", &["is cancelled", "reminded Ada"]),
    ];
    for (name, expected) in examples {
        let Some(mut command) = example(name, &[name, &broker.address]) else { return };
        let output = command.output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && expected.iter().all(|text| stdout.contains(text)), "{name}: {output:?}");
    }
}
