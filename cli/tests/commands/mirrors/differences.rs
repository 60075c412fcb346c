//! What `verify` and `promote` say will differ after the switch.

use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};
use tidelog_testkit::poll;

use super::{await_end, two_clusters};
use crate::shell::{Run, Shell};

/// Returns the kind, the group and the topics of each difference that a command has printed.
fn reported(run: &Run) -> Vec<Value> {
    run.objects_of("change_at_switch").iter().map(|it| json!([it["kind"], it["group"], it["topics"]])).collect()
}

#[track_caller]
fn await_report(target: &Shell, expected: &[Value]) -> Run {
    let verify = || Some(target.run("mirror verify a --output json")).filter(|run| reported(run) == expected);
    poll("the differences are reported", verify)
}

/// Regression: an application of Kafka Streams was promoted without its state, and no command said so.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_promotion_stops_at_a_loss_until_its_kind_is_accepted() {
    let (_sources, source, target) = two_clusters();
    for topic in ["app-counts-changelog", "rates", "unused"] {
        source.done(&format!("topic create {topic} -p 1"));
    }
    source.done("produce rates -v 1");
    source.done("consume t --group app -o start -n 1");
    source.done("consume rates --group app -o start -n 1");
    target.done("mirror create a --topics t|unused");
    let expected = [json!(["group-state", "app", ["t"]]), json!(["group-topics", "app", ["t"]])];
    assert_eq!(await_report(&target, &expected).code, 1);
    assert!(target.done("mirror verify a --accept group-state").contains("without the state in app-counts-changelog"));

    let refused = target.run("mirror promote a --idle 0 --output json");
    assert!(refused.code == 1 && refused.stderr.contains("--accept group-state"), "{refused:?}");
    assert_eq!(reported(&refused), expected);
    target.refuses("produce t -v early", "read-only");
    assert_eq!(reported(&target.run("mirror promote a unused --idle 0 --output json")), [Value::Null; 0]);
    target.done("produce unused -v promoted");

    let accepted = target.run("mirror promote a --idle 0 --accept group-state --output json");
    assert_eq!((accepted.code, reported(&accepted)), (0, expected.into()));
}

/// Regression: after one test read on the standby, the group repeated all later records without a word.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_group_that_commits_on_both_sides_is_reported_until_it_is_deleted_here() {
    let (_sources, source, target) = two_clusters();
    source.done("consume t --group billing -o start -n 1");
    target.done("mirror create a");
    await_end(&target, "t", 3);
    // An offset that is copied before its records is lowered at first.
    poll("the offset is copied", || target.json("mirror describe a", "group").pop().filter(|it| it["exact"] == 1));
    assert_eq!(target.done("consume t --group billing -n 1"), "1\n");
    source.done("consume t --group billing -n 2");
    assert_eq!(await_report(&target, &[json!(["group-on-both-sides", "billing", ["t"]])]).code, 0);

    poll("the group is deleted", || (target.run("group delete billing").code == 0).then_some(()));
    await_report(&target, &[]);
    super::promote(&target, "--idle 0");
    target.done("produce t -v next");
    assert_eq!(target.done("consume t --group billing -n 1"), "next\n");
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_forced_promotion_prints_the_last_report_and_stops_at_nothing() {
    let (_sources, source, target) = two_clusters();
    source.done("topic create app-counts-changelog -p 1");
    source.done("consume t --group app -o start -n 1");
    target.done("mirror create a --exclude app-.*");
    let expected = [json!(["group-state", "app", ["t"]])];
    await_report(&target, &expected);
    drop(source);
    let forced = target.run("mirror promote a --force --output json");
    assert_eq!((forced.code, reported(&forced)), (0, expected.into()));
}

/// Regression: a standby that had restarted during the outage of its source promoted without a word.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn the_last_report_outlasts_a_restart() {
    let (sources, source, target) = two_clusters();
    source.done("topic create app-counts-changelog -p 1");
    source.done("consume t --group app -o start -n 1");
    target.done("mirror create a --exclude app-.*");
    let expected = [json!(["group-state", "app", ["t"]])];
    await_report(&target, &expected);
    let data_dir = target.data_dir().display().to_string();
    let search = || Command::new("grep").args(["-rqs", "group-state", &data_dir]).status().unwrap().success();
    poll("the report is stored", || search().then_some(()));
    drop(source);

    let (_, dir) = target.end(Signal::TERM);
    let target = sources.start_in("b", dir);
    await_report(&target, &expected);
    let forced = target.run("mirror promote a --force --output json");
    assert_eq!((forced.code, reported(&forced)), (0, expected.into()));
}
