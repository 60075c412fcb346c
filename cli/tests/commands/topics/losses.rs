//! Commands that lose data show first what they would lose.

use std::io::Write as _;
use std::process::Stdio;

use tidelog_testkit::{Process, poll};

use crate::broker::Broker;
use crate::topics::config;

fn losses(broker: &Broker, command: &str) -> Vec<String> {
    let losses = broker.json(&format!("{command} --dry-run"), "loss");
    losses.iter().map(|loss| loss["message"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_dry_run_counts_the_losses_and_changes_nothing() {
    let broker = Broker::start();
    broker.done("topic create t -p 2");
    broker.done("queue create q --topic t");
    broker.done("queue schedule create q leap '0 0 29 2 *' -v x");
    broker.produce("t -p 0", "a\nb\nc\nd\ne\n");
    // The command warns, because partition 1 is empty.
    assert_eq!(broker.run("group seek g --topics t --to 2").code, 0);
    let all = "topic t loses 5 records";
    let unread = "group g loses 3 unread records of topic t";
    let queue = "queue q loses its configs, and a backlog of 5 records";
    let schedule = "queue q loses its schedule leap (0 0 29 2 *)";
    poll("the queue has read the records", || broker.done("queue status q/0/4").find("available"));
    let cases: [(&str, &[&str]); _] = [
        ("topic delete t", &[all, unread, queue, schedule]),
        (
            "topic delete-records t/0 --before 3",
            &[
                "topic t loses 3 records",
                "group g loses 1 unread record of topic t",
                "queue q loses up to 3 records of its backlog",
            ],
        ),
        ("topic delete-records t/1 --before end", &[]),
        ("topic alter t -c retention.ms=0", &["topic t loses 5 records to retention_ms", unread]),
        ("topic alter t -c retention_ms=1d -c retention_bytes=", &[]),
        (
            "topic alter t -c cleanup_policy=compact",
            &["topic t loses all records but the last of each key to compaction"],
        ),
        ("queue delete q", &[queue, schedule]),
        ("queue alter q --length-max 1", &["queue q may lose up to 5 records of its backlog to length_max"]),
        ("queue alter q --attempts 9 --ttl none", &[]),
        ("queue schedule delete q leap", &[schedule]),
        ("queue cancel q/0/1", &["queue q loses task q/0/1, which is available"]),
        (
            "group delete g",
            &[
                "group g loses its offset 2 in t/0, with 3 records to read",
                "group g loses its offset 0 in t/1, with 0 records to read",
            ],
        ),
    ];
    // The second pass would differ if the first had changed anything.
    for (command, expected) in cases.iter().chain(&cases) {
        assert_eq!(losses(&broker, command), *expected, "{command}");
    }
    assert_eq!(config(&broker, "t", "retention_ms"), "604800000");
    broker.refuses("topic alter t -c retention_ms=long --dry-run", "long");
    broker.refuses("topic delete-records t/0 --before 6 --dry-run", "beyond the log end");
    broker.refuses("topic delete missing --dry-run", "there is no topic missing");
}

#[test]
fn a_dry_run_leaves_a_transaction_open() {
    let broker = Broker::start();
    broker.done("topic create t");
    let mut open = Process::spawn(
        broker.command("produce t --atomic --transactional-id p").stdin(Stdio::piped()).stdout(Stdio::null()),
    );
    writeln!(open.0.stdin.as_mut().unwrap(), "held").unwrap();
    let loss = poll("the record is stored", || {
        broker
            .run("transaction abort p --dry-run")
            .stdout
            .split_once(" loses its uncommitted records ")
            .map(|(_, rest)| rest.to_owned())
    });
    assert_eq!(loss, "from offset 0 on in t/0\nnothing was changed: this was a dry run\n");
    drop(open.0.stdin.take());
    assert_eq!(open.wait(), 0);
    assert_eq!(losses(&broker, "transaction delete p").len(), 1);
    broker.done("transaction delete p");
}
