//! `produce --atomic`, `tidelog transaction`, and the commands that must not return aborted records.

use std::io::Write as _;
use std::process::Stdio;

use rustix::process::Signal;
use tidelog_testkit::{Process, poll};

use crate::broker::Broker;
use crate::dev_cluster::DevCluster;
use crate::http::{get, text};
use crate::queues::workers::with_signals;
use crate::shell::Shell;

/// Starts a transaction with the id `import`, and waits until `t/0` has its record. The input stays open.
pub(crate) fn open(shell: &Shell, value: &str) -> Process {
    let plain = shell.command("produce t -p 0 --atomic --transactional-id import --transaction-timeout 1h");
    let mut command = with_signals(&plain, "--default-signal=HUP");
    let mut producer = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()));
    writeln!(producer.0.stdin.as_mut().unwrap(), "{value}").unwrap();
    let is_stored = || shell.done("consume t -o :end --read-uncommitted").contains(value);
    poll("the record is stored", || is_stored().then_some(()));
    producer
}

/// Runs a command that must say that it stops at an open transaction, and returns its output.
#[track_caller]
fn held_back(shell: &Shell, line: &str) -> String {
    let run = shell.run(line);
    assert!(run.code == 0 && run.stderr.contains("where a transaction is open"), "{run:?}");
    run.stdout
}

#[track_caller]
fn stores_nothing(mut producer: Process, cause: &str) {
    drop(producer.0.stdin.take());
    let (errors, code) = (producer.errors(), producer.wait());
    assert!(code == 1 && errors.contains(cause) && errors.contains("no record was stored"), "{code}: {errors}");
}

#[test]
fn an_atomic_input_is_stored_whole_or_not_at_all() {
    let broker = Broker::start();
    broker.done("topic create t -p 3");
    let lines: String = (0..5000).map(|number| format!("{} {number}\n", number % 3)).collect();
    for bad in ["x not a partition", "7 no such partition"] {
        let run = broker.run_with_input("produce t --atomic -f '%p %v'", format!("{lines}{bad}\n{lines}"));
        run.is_refused("no record was stored");
    }
    let interrupted = open(&broker, "interrupted");
    interrupted.signal(Signal::INT);
    stores_nothing(interrupted, "interrupted");
    let hung_up = open(&broker, "hung up");
    hung_up.signal(Signal::HUP);
    stores_nothing(hung_up, "the terminal was closed");
    broker.refuses("produce t --atomic --transaction-timeout 2h -v x", "transaction_timeout_max_ms");

    let fenced = open(&broker, "fenced");
    assert!(broker.produce("t --atomic --transactional-id import -f '%p %v'", lines).starts_with("5000 records"));
    stores_nothing(fenced, "fenced");
    assert!(broker.produce("t --atomic", "").starts_with("0 records"));
    assert_eq!(broker.done("consume t -o :end").lines().count(), 5000);
    assert_eq!(broker.json("transaction list", "transaction").len(), 1, "random ids are deleted");

    let outlived = open(&broker, "outlived");
    broker.done("topic delete t");
    broker.done("topic create t");
    stores_nothing(outlived, "deleted and created again");
}

#[test]
fn an_operator_finds_and_aborts_the_transaction_that_holds_back_a_topic() {
    let broker = Broker::start();
    broker.done("topic create t");
    assert!(broker.json("transaction list", "transaction").is_empty());
    let producer = open(&broker, "undecided");
    broker.done("produce t -v behind");
    assert_eq!(broker.json("topic describe t", "last_stable_offset")[0]["transactional_id"], "import");
    assert!(broker.done("transaction list --topic t").contains("t/0@0"));
    assert_eq!(held_back(&broker, "consume t -o 0:2"), "");
    broker.done("queue create q --topic t");
    assert!(broker.done("queue describe q").contains("waits at offset 0, where a transaction is open"));
    assert_eq!(broker.json("queue purge q --dry-run", "partition")[0]["offset"], 2);
    for (path, expected) in [("/transactions", "t/0@0"), ("/topics/t", "Last stable offset")] {
        assert!(get(&broker.http_address, path, "localhost").1.contains(expected), "{path}");
    }
    let producer_id = &broker.json("transaction describe import", "transaction")[0]["producer_id"];
    let end = format!("transaction end --partition t/0 --producer {producer_id} --commit");
    broker.refuses(&end, "tidelog transaction abort");
    broker.refuses("transaction delete import", "tidelog transaction abort");

    assert_eq!(broker.done("transaction abort import"), "the transaction of import is aborted\n");
    assert_eq!(broker.done("transaction abort import"), "import has no open transaction\n");
    assert_eq!(broker.done("consume t -o :end"), "behind\n");
    stores_nothing(producer, "aborted by an operator");
    let metrics = get(&broker.http_address, "/metrics", "localhost").1;
    assert!(metrics.contains("tidelog_transactions_aborted_total{cause=\"operator\"} 1"), "{metrics}");
    broker.refuses(&end, "no open transaction");
    broker.done("transaction delete import");
    for verb in ["describe", "abort", "delete"] {
        broker.refuses(&format!("transaction {verb} import"), "no transactional id is named import");
    }
}

#[test]
fn positions_and_lag_pass_an_open_transaction_and_an_alert_names_it() {
    let broker = Broker::with("alert_after_ms=1000 alert_group_lag_seconds=1");
    broker.done("topic create t");
    let _first = open(&broker, "undecided");
    broker.produce("t", "one\ntwo\n");
    for (to, offset, lag) in [("1", 1, 2), ("@2200-01-01T00:00:00Z", 3, 0)] {
        broker.done(&format!("group seek g --topics t --to {to}"));
        let found = &broker.json("group describe g", "partition")[0];
        assert_eq!([&found["offset"], &found["lag"]], [offset, lag], "{to}");
    }
    poll("the alert fires", || broker.run("alert list").stdout.contains("transaction-blocking").then_some(()));
    let _second = open(&broker, "aborted");
    broker.done("transaction abort import");
    assert_eq!(broker.done("consume t -o -2:end"), "one\ntwo\n");
}

#[test]
fn no_command_or_page_returns_open_or_aborted_records() {
    let broker = Broker::start();
    broker.done("topic create t");
    broker.done("queue create q --topic t");
    // Each producer aborts the transaction of the killed one before it.
    for value in ["one", "two"] {
        drop(open(&broker, &format!("ghost-{value}")));
        broker.done(&format!("produce t --atomic --transactional-id import -v {value}"));
    }
    assert_eq!(broker.done("consume t -g g -o start -n 1"), "one\n");
    assert_eq!(broker.done("queue consume q -n 1 --exec cat"), "one");
    drop(open(&broker, "ghost-last"));
    let _open = open(&broker, "ghost-open");
    broker.done("produce t -v ghost-behind");

    let (backup, file) = (broker.path("backup"), broker.path("replayed"));
    held_back(&broker, &format!("backup t {backup}"));
    broker.done("topic create copy");
    held_back(&broker, "replay t --from start --to end --into topic:copy");
    held_back(&broker, &format!("replay t --from start --to end --into file:{file}"));
    assert_eq!(std::fs::read_to_string(file).unwrap(), "one\ntwo\n");
    assert_eq!(held_back(&broker, "consume t -o :end"), "one\ntwo\n");
    assert_eq!(held_back(&broker, "consume t --last 9"), "one\ntwo\n");
    assert_eq!(broker.done("consume copy -o :end --read-uncommitted"), "one\ntwo\n");
    for path in ["/topics/t", "/topics/t?from=start", "/topics/t?filter=o"] {
        let page = get(&broker.http_address, path, "localhost").1;
        assert!(page.contains("<code>two</code>") && !page.contains("ghost"), "{path}: {}", text(&page));
    }
    assert!(!held_back(&broker, "queue records q").contains("ghost"));

    let other = Broker::start();
    other.done(&format!("restore t {backup} --groups --queues"));
    assert_eq!(other.done("consume t -o :end --read-uncommitted"), "one\ntwo\n");
    assert_eq!(other.done("consume t -g g -n 1"), "two\n");
    assert_eq!(other.done("queue consume q -n 1 --exec cat"), "two");
}

/// The coordinator is recovered from a replica that was offline when the transaction began.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn an_operator_finds_and_ends_a_transaction_that_its_coordinator_has_lost() {
    let cluster = DevCluster::up_with(5, "alert_after_ms=1000");
    let succeeds = |line: &str| poll(line, || (cluster.run(line).code == 0).then_some(()));
    for line in
        ["topic create t -p 1 -r 1", "cluster reassign t/0 1", "produce t --atomic --transactional-id import -v before"]
    {
        succeeds(line);
    }
    (0..8).for_each(|number| succeeds(&format!("cluster reassign __coordinator/{number} 3,4,5")));
    cluster.wait_until_healthy();
    succeeds("dev kill 3");
    drop(open(&cluster, "orphan"));
    for line in ["dev kill 4", "dev kill 5", "dev restart 3", "cluster recover --all --accept-loss"] {
        succeeds(line);
    }

    poll("the alert fires", || cluster.run("alert list").stdout.contains("transaction-stuck").then_some(()));
    let bundle = cluster.home.path().join("bundle.tar.gz");
    cluster.run(&format!("cluster bundle --to {}", bundle.display()));
    assert!(crate::bundles::unpack(&bundle)["metrics-1.txt"].contains("tidelog_transactions_orphaned 1\n"));
    let listed = cluster.run("transaction list").stdout;
    let remedy = listed.lines().find_map(|line| line.strip_prefix("  tidelog ")).unwrap_or_else(|| panic!("{listed}"));
    assert_eq!(held_back(&cluster, "consume t -o :end"), "before\n");
    assert!(cluster.done("transaction describe import").contains("has an orphan"));
    cluster.refuses("transaction abort import", "has lost");
    cluster.done(&remedy.replace("--abort", "--commit"));
    assert_eq!(cluster.done("consume t -o :end"), "before\norphan\n");
}
