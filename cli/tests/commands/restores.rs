//! `restore`: offsets of the new topic, and committed offsets of groups.

mod tier;

use std::fs;
use std::io::Write as _;
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::json;
use tidelog_testkit::{Process, poll};

use crate::broker::Broker;
use crate::sample_log::files;

#[test]
fn a_group_resumes_at_the_same_record_of_a_restored_topic() {
    let broker = Broker::start();
    broker.done("topic create t");
    // Produce in small batches, so that the backup can be split into several files.
    let lines: String = (0..200).map(|number| format!("record {number}\n")).collect();
    broker.produce("t --batch-bytes 200", lines);
    broker.done("topic delete-records t/0 --before 60");
    broker.done("group seek g --to 70 --topics t");
    let saved = broker.file("offsets.json", broker.done("group describe g --output json"));

    let path = broker.path("backup");
    broker.done(&format!("backup t {path} --file-size 1KB"));
    let backup = broker.dir.path().join("backup");
    let parts = files(&backup.join("0"), "log");
    let is_named = |part: &std::path::PathBuf| part.file_name().unwrap().len() == 24;
    assert!(!parts.is_empty() && parts.iter().all(is_named), "{parts:?}");
    assert_eq!(parts.len(), fs::read_dir(backup.join("0")).unwrap().count());
    for file in [&backup.join("0.log"), &parts[0]] {
        assert!(fs::metadata(file).unwrap().len() <= 1000, "{}", file.display());
    }

    broker.done("topic delete t");
    let partition = &broker.json(&format!("restore t {path} --groups"), "partition")[0];
    assert_eq!((&partition["records"], &partition["offsets_moved_by"]), (&json!(140), &json!(-60)), "{partition}");
    assert_eq!(broker.done("consume t --group g -n 1"), "record 70\n");
    broker.refuses(&format!("group seek g --from-file {saved}"), "was created again");
}

/// A running member got the whole history again. Then the restore failed, and left the other groups without offsets.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn groups_are_checked_before_the_topic_is_created_and_can_be_restored_later() {
    let broker = Broker::start();
    for (topic, records) in [("t", "a\nb\nc\n"), ("other", "x\ny\nz\n")] {
        broker.done(&format!("topic create {topic}"));
        broker.produce(topic, records);
    }
    broker.done("topic delete-records t/0 --before 1");
    broker.done("group seek billing --to 2 --topics t");
    broker.done("group seek shipping --to 2 --topics t");
    let path = broker.path("backup");
    broker.done(&format!("backup t {path}"));
    broker.done("topic delete t");
    let mut member = broker.spawn("consume other --group billing");
    poll("the member has joined", || broker.run("group describe billing --output json").objects_of("member").pop());
    broker.refuses(&format!("restore t {path} --groups"), "nothing was restored, because group billing has members");
    broker.refuses("topic describe t", "there is no topic t");

    broker.done(&format!("restore t {path}"));
    broker.refuses(&format!("restore other {path} --only-groups shipping"), "other/0 is no complete restore");
    let partly = broker.run(&format!("restore t {path} --only-groups billing,shipping"));
    assert!(partly.code == 1 && partly.stderr.ends_with("--only-groups billing\n"), "{partly:?}");
    member.signal(Signal::INT);
    member.wait();
    broker.done(partly.stderr.rsplit_once("run: tidelog ").unwrap().1);
    for group in ["billing", "shipping"] {
        assert_eq!(broker.done(&format!("consume t --group {group} -n 1")), "c\n");
    }
}

/// The table said 0, although the records behind aborted ones had moved.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_restore_reports_offsets_that_gaps_have_moved() {
    let broker = Broker::start();
    broker.done("topic create t");
    broker.produce("t", "first\n");
    let mut open = Process::spawn(
        broker.command("produce t --atomic --transactional-id p").stdin(Stdio::piped()).stdout(Stdio::null()),
    );
    writeln!(open.0.stdin.as_mut().unwrap(), "aborted").unwrap();
    poll("the record is stored", || broker.run("consume t -o :end --read-uncommitted").stdout.find("aborted"));
    broker.done("transaction abort p");
    broker.produce("t", "last\n");
    poll("the abort has arrived", || broker.run("consume t -o :end").stdout.find("last"));
    let path = broker.path("backup");
    broker.done(&format!("backup t {path}"));
    assert!(broker.done(&format!("restore text {path}")).contains(" 0 to -1\n"));
    assert_eq!(broker.json(&format!("restore json {path}"), "partition")[0]["last_offset_moved_by"], -1);
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn groups_and_queues_may_be_absent_but_not_unsaved() {
    let broker = Broker::start();
    broker.done("topic create t");
    broker.produce("t", "a\n");
    let path = broker.path("backup");
    broker.done(&format!("backup t {path}"));
    let run = broker.run(&format!("restore copy {path} --groups --queues"));
    assert!(
        run.code == 0 && run.stderr.contains("no committed offsets") && run.stderr.contains("no queues"),
        "{run:?}"
    );
    assert_eq!(broker.done("consume copy -o :end"), "a\n");

    let file = format!("{path}/backup.json");
    let mut manifest: serde_json::Value = fs::read_to_string(&file).unwrap().parse().unwrap();
    manifest["omits_groups"] = json!(true);
    manifest["omitted_queues"] = json!(null);
    fs::write(file, manifest.to_string()).unwrap();
    for flag in ["--groups", "--queues"] {
        broker.refuses(&format!("restore other {path} {flag}"), &format!("without {flag}"));
    }
}
