//! A source that is wrong, gone or no longer the same. The mirror names the cause, and keeps its copy.

use std::process::Command;

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tidelog_testkit::{free_addresses, poll};

use super::{await_end, await_problem, described, promote, two_clusters};
use crate::http::get;
use crate::topics::config;

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_mirror_that_cannot_work_is_refused_with_its_cause() {
    let (sources, source, target) = two_clusters();
    let [nowhere] = free_addresses();
    for (text, cause) in [
        (format!("bootstrap = {nowhere:?}"), "is unreachable"),
        (format!("bootstrap = {:?}", target.address), "would form a loop"),
        ("# Kafka\nbootstrap.servers=127.0.0.1:1".to_owned(), "line 2 is not TOML"),
        ("botstrap = 'x'".to_owned(), "unknown key \"botstrap\""),
        ("user = 'u'\npassword = 12345".to_owned(), "password must be a text"),
    ] {
        sources.write("bad", &text);
        target.refuses("mirror create bad", cause);
    }
    target.refuses("mirror create missing", "missing.toml");
    target.refuses("mirror create a --source ../a", "no name of a source");
    target.refuses("mirror create a --topics '*'", "no regular expression");
    target.refuses("mirror create a -r 2", "topic t cannot be copied");
    target.done("topic create t");
    target.refuses("mirror create a", "exists here");
    assert!(target.json("mirror list", "mirror").is_empty());

    target.done("topic delete t");
    sources.write("a", &format!("\u{feff}\r\nbootstrap = [{nowhere:?}, {:?}]\r\n", source.address));
    target.done("mirror create a");
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn records_that_were_deleted_before_their_copy_are_passed_only_on_request() {
    let (sources, source, target) = two_clusters();
    target.done("mirror create a --own-retention");
    await_end(&target, "t", 3);
    let (_, dir) = target.end(Signal::KILL);
    source.produce("t", "3\n4\n5\n");
    source.done("topic delete-records t/0 --before 5");
    let target = sources.start_in("b", dir);
    await_problem(&target, "deleted records from offset 3 on");
    poll("the cluster is not healthy", || target.run("cluster health").stdout.contains("mirror a: t/0").then_some(()));
    target.refuses("mirror promote a", "--accept-loss");
    assert_eq!(target.run("mirror verify a").code, 1);
    assert!(target.run("mirror resume a").stderr.contains("still stopped"));

    target.done("mirror resume a --accept-loss");
    await_end(&target, "t", 6);
    assert_eq!(target.done("consume t -o :end"), "0\n1\n2\n5\n");
    assert!(get(&target.http_address, "/metrics", "localhost").1.contains("reason=\"not-mirrored\"} 2"));
}

/// Regression: ordinary retention at the source stopped the first copy of a large topic.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_first_copy_passes_what_the_source_deletes_meanwhile() {
    let (sources, source, target) = two_clusters();
    // At this rate, the copy cannot reach the last record.
    source.produce("t -z none --batch-bytes 128", format!("{}\n", "x".repeat(900_000)).repeat(20));
    target.done("mirror create a --rate 1000");
    poll("the topic is created", || described(&target, "partition").pop());
    let (_, dir) = target.end(Signal::KILL);
    source.done("produce t -v last");
    source.done("topic delete-records t/0 --before 23");
    let target = sources.start_in("b", dir);
    await_end(&target, "t", 24);
    assert!(get(&target.http_address, "/metrics", "localhost").1.contains("reason=\"not-mirrored\"}"));
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_source_that_returns_is_followed_unless_it_has_diverged_or_is_another() {
    let (sources, source, target) = two_clusters();
    target.done("mirror create a");
    let (_, dir) = source.end(Signal::TERM);
    await_problem(&target, "is unreachable");
    let old = TempDir::new().unwrap();
    assert!(Command::new("cp").arg("-a").arg(dir.path().join("data")).arg(old.path()).status().unwrap().success());
    let source = sources.start_in("a", dir);
    source.done("produce t -v lost");
    await_end(&target, "t", 4);

    drop(source);
    let source = sources.start_in("a", old);
    source.done("produce t -v other");
    source.done("produce t -v more");
    await_problem(&target, "has diverged");
    assert!(target.run("mirror verify a").stdout.contains("t/0: the records differ at offset 3"));
    assert_eq!(target.done("consume t -o :end"), "0\n1\n2\nlost\n");

    source.done("topic delete t");
    source.done("topic create t -p 1");
    source.done("produce t -v again");
    target.run("mirror resume a");
    await_problem(&target, "deleted and created again");
    target.done("topic delete t");
    await_end(&target, "t", 1);

    drop(source);
    let _other = sources.start("a");
    await_problem(&target, "its cluster ID is");
    assert_eq!(target.done("consume t -o :end"), "again\n");
}

/// Regression test: a running Streams application stopped the mirror, and any deleted topic blocked its promotion.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn neither_a_purged_repartition_topic_nor_a_deleted_topic_needs_an_operator() {
    let (sources, source, target) = two_clusters();
    source.done("topic create app-repartition -p 1 -c retention_ms=none");
    target.done("mirror create a");
    await_end(&target, "t", 3);
    let (_, dir) = target.end(Signal::KILL);
    source.produce("app-repartition", "processed\nopen\n");
    source.done("topic delete-records app-repartition/0 --before 1");
    source.done("topic delete t");
    let target = sources.start_in("b", dir);
    super::promote(&target, "--idle 0");
    assert_eq!(target.done("consume app-repartition -o :end"), "open\n");
    assert_eq!(target.done("consume t -o :end"), "0\n1\n2\n");
}

/// Regression test: the mirror stayed paused, so it never looked at the source again.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_forced_promotion_of_a_paused_mirror_names_what_it_has_left_behind() {
    let (_sources, source, target) = two_clusters();
    target.done("mirror create a");
    await_end(&target, "t", 3);
    target.done("mirror pause a");
    source.done("topic add-partitions t 2");
    source.done("produce t -p 1 -v late");
    source.done("produce t -p 0 -v late");
    let forced = target.run("mirror promote a --force --timeout 60");
    assert!(forced.code == 0 && forced.stderr.contains("the copy was paused, and was last level"), "{forced:?}");
    target.refuses("mirror resume a", "is promoted");
    assert!(target.run("mirror verify a").stdout.contains("from offset 3 to before 4, which the copy lacks"));
    await_problem(&target, "t/1 from offset 0");
}

/// Regression test: until the mirror had stopped, groups and queues followed the source past copied records.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn groups_and_queues_do_not_follow_a_source_that_is_shorter_than_the_copy() {
    let (sources, source, target) = two_clusters();
    source.done("queue create q --topic t");
    source.done("group seek g --topics t --to 3");
    let (_, dir) = source.end(Signal::TERM);
    let old = TempDir::new().unwrap();
    assert!(Command::new("cp").arg("-a").arg(dir.path().join("data")).arg(old.path()).status().unwrap().success());
    let source = sources.start_in("a", dir);
    source.produce("t", "3\n4\n");
    target.done("mirror create a");
    await_end(&target, "t", 5);
    await_problem(&target, "1 exact");
    await_problem(&target, "RESTING QUEUE");

    drop(source);
    let source = sources.start_in("a", old);
    source.done("produce t -v other");
    source.done("group seek g --topics t --to 4");
    source.done("queue consume q -n 1");
    let causes = ["offsets are not copied: the source may lack copied records", "has diverged"];
    poll("the mirror doubts", || causes.into_iter().find(|it| target.done("mirror describe a").contains(it)));
    promote(&target, "--force");
    assert_eq!(target.done("consume t -g g --exit-at-end"), "3\n4\n");
    assert_eq!(target.done("queue consume q -n 1"), "3\n");
}

/// Regression test: the group followed a source that had grown again, and the queue that it had lost was removed.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_source_that_has_diverged_during_a_pause_moves_no_group_and_removes_no_queue() {
    let (sources, source, target) = two_clusters();
    source.done("queue create q --topic t");
    source.done("group seek g --topics t --to 3");
    let (_, dir) = source.end(Signal::TERM);
    let old = TempDir::new().unwrap();
    assert!(Command::new("cp").arg("-a").arg(dir.path().join("data")).arg(old.path()).status().unwrap().success());
    let source = sources.start_in("a", dir);
    source.done("queue create lost --topic t --dead-letter-topic none");
    source.produce("t", "3\n4\n");
    target.done("mirror create a");
    await_end(&target, "t", 5);
    for copied in ["1 exact", "\nq ", "\nlost "] {
        await_problem(&target, copied);
    }
    let is_at_start = |it: &Value| it["queue"] == "q.dlq" || it["start_offsets"][0] == 3;
    poll("the queues have their positions", || described(&target, "queue").iter().all(is_at_start).then_some(()));
    target.done("mirror pause a");

    drop(source);
    let source = sources.start_in("a", old);
    source.produce("t", "other\nother\n");
    source.done("group seek g --topics t --to 5");
    source.done("queue consume q -n 2");
    source.done("topic alter t -c retention_ms=90000000");
    target.run("mirror resume a");
    await_problem(&target, "has diverged");
    // A topic that appears only now shows that the first rounds have ended.
    source.done("topic create late -p 1");
    await_end(&target, "late", 0);
    let promoted = target.run("mirror promote a --force");
    assert!(promoted.code == 0 && promoted.stderr.contains("t/0: the source has diverged"), "{promoted:?}");
    assert_ne!(config(&target, "t", "retention_ms"), "90000000");
    assert_eq!(target.done("consume t -g g --exit-at-end"), "3\n4\n");
    for queue in ["q", "lost"] {
        assert_eq!(target.done(&format!("queue consume {queue} -n 2")), "3\n4\n");
    }
}

/// Regression test: the promotion showed a lag of 0, and no sign of the missing queue.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_forced_promotion_names_the_queues_that_lack_something() {
    let (_sources, source, target) = two_clusters();
    source.done("queue create taken --topic t --dead-letter-topic none");
    source.done("queue create q --topic t");
    target.done("topic create own -p 1");
    target.done("queue create taken --topic own --dead-letter-topic none");
    target.done("mirror create a");
    await_problem(&target, "queue taken is not copied");
    await_problem(&target, "\nq ");
    drop(source);
    await_problem(&target, "is unreachable");
    assert_eq!(target.run("topic delete q.dlq --yes").code, 0);
    let run = target.run("mirror promote a --force");
    for problem in ["queue taken is not copied", "queue q has lost its dead-letter topic"] {
        assert!(run.code == 0 && run.stderr.contains(problem), "{run:?}");
    }
}
