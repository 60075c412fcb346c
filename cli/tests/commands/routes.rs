//! `tidelog route`. `tests/interop/route_kills.py` kills routes and brokers under load.

mod targets;

use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use tidelog_testkit::{Process, pass, poll};

use crate::broker::Broker;

fn with_topics(topics: &[&str]) -> Broker {
    let broker = Broker::start();
    for topic in topics {
        broker.done(&format!("topic create {topic}"));
    }
    broker
}

/// Returns text that gzip shrinks by a quarter, and LZ4 not at all.
pub(crate) fn random_text(bytes: usize) -> String {
    (0..bytes).map(|_| fastrand::alphanumeric()).collect()
}

/// Waits until the topic `out` has the value `last`, and returns all its values.
fn routed_up_to(broker: &Broker, last: &str) -> String {
    poll("the record is routed", || Some(broker.run("consume out -o :end").stdout).filter(|it| it.contains(last)))
}

#[test]
fn a_route_copies_matching_records_once_and_commits_past_the_others() {
    let broker = with_topics(&["in.a -p 2", "other", "out -p 3"]);
    let route = "route r --from-pattern 'in\\..*' --filter 'value.n > 1' --into out";
    broker.produce("in.a -p 1", "{\"n\":1}\n{\"n\":2}\n");
    broker.produce("other", "{\"n\":9}\n");
    let mut running = broker.spawn(route);
    routed_up_to(&broker, "2");
    broker.done("topic create in.b -p 2");
    broker.produce("in.b -p 1", "{\"n\":3}\n");
    routed_up_to(&broker, "3");
    running.signal(Signal::INT);
    assert_eq!((running.wait(), running.lines().next().unwrap()), (0, "2 records routed into topic out".to_owned()));

    // The route exits only once it has committed the end.
    broker.produce("in.a -p 0", "{\"n\":0}\n");
    assert_eq!(broker.run(&format!("{route} --exit-at-end")).stdout, "0 records routed into topic out\n");
    broker.done("route late --from other --into out --skip-existing --exit-at-end");
    assert_eq!(broker.done("consume out -o :end -f '%p %v\\n'"), "1 {\"n\":2}\n1 {\"n\":3}\n");
    assert!(!broker.run("transaction list").stdout.contains("route-"));
}

/// The route wrote a key to its old partition for five minutes.
#[test]
fn a_route_uses_new_partitions_of_its_target() {
    let broker = with_topics(&["in -p 1", "out -p 2"]);
    let _route = broker.spawn("route r --from in --into out");
    broker.done("produce in -k ana -v first");
    routed_up_to(&broker, "first");
    broker.done("topic add-partitions out 6");
    poll("the key has moved", || {
        broker.done("produce in -k ana -v later");
        broker.run("consume out -o :end -f %p").stdout.contains('4').then_some(())
    });
}

/// The route claimed to resume, and copied everything again.
#[test]
fn a_route_names_a_source_that_was_created_again_and_a_missing_cluster() {
    let (broker, route) = (with_topics(&["in", "out"]), "route r --from in --into out --exit-at-end");
    broker.produce("in", "one\n");
    broker.done(route);
    assert!(broker.run(route).stderr.contains("resumes"));
    broker.done("topic delete in --yes");
    broker.done("topic create in");
    let notes = broker.run(route).stderr;
    assert!(!notes.contains("resumes"), "{notes}");
    broker.shell("").refuses(&format!("{route} --into-bootstrap 127.0.0.1:1"), "select another with --into-bootstrap");
}

#[test]
fn a_named_instance_replaces_its_predecessor_and_repeats_nothing() {
    let broker = with_topics(&["in", "out"]);
    let route = "route r --from in --into out --instance a";
    broker.produce("in", "one\n");
    let mut first = broker.spawn(route);
    routed_up_to(&broker, "one");
    let second = broker.spawn(route);
    assert_eq!(first.wait(), 1);
    let errors = first.errors();
    assert!(errors.contains("has taken over --instance a"), "{errors}");
    broker.produce("in", "two\n");
    drop(second);
    assert_eq!(broker.run(&format!("{route} --exit-at-end")).code, 0);
    assert_eq!(routed_up_to(&broker, "two"), "one\ntwo\n");
}

/// Regression: if the round ended just then, the error was "the client is closed".
#[test]
fn a_paused_instance_learns_that_it_was_replaced() {
    let broker = with_topics(&["in", "out"]);
    let route = "route r --from in --into out --instance a";
    let mut running = broker.spawn(route);
    for value in ["first", "second", "third", "fourth"] {
        broker.produce("in", format!("{value}\n"));
        routed_up_to(&broker, value);
        running.signal(Signal::STOP);
        let successor = broker.spawn(route);
        // The pause outlasts an idle round.
        pass(Duration::from_secs(1));
        running.signal(Signal::CONT);
        assert_eq!(running.wait(), 1);
        let errors = running.errors();
        assert!(errors.contains("has taken over --instance a"), "{errors}");
        running = successor;
    }
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn an_instance_whose_session_has_expired_does_not_replace_its_successor() {
    let broker = with_topics(&["in", "out"]);
    let route = "route r --from in --into out --instance a";
    broker.produce("in", "one\n");
    let mut first = broker.spawn(route);
    routed_up_to(&broker, "one");
    first.signal(Signal::STOP);
    poll("the session expires", || (!broker.done("group describe r").contains("route-r@a")).then_some(()));
    broker.produce("in", "two\n");
    let _successor = broker.spawn(route);
    routed_up_to(&broker, "two");
    first.signal(Signal::CONT);
    assert_eq!(first.wait(), 1);
    let errors = first.errors();
    assert!(errors.contains("has taken over --instance a"), "{errors}");
    broker.produce("in", "three\n");
    assert_eq!(routed_up_to(&broker, "three"), "one\ntwo\nthree\n");
}

#[test]
fn a_mirror_keeps_partitions_keys_headers_and_timestamps() {
    let (source, target) = (with_topics(&["t -p 3"]), with_topics(&["t -p 2"]));
    source.done("produce t -p 2 -k k -H a:b -H a:c -v one");
    source.done("produce t -p 2 -k gone -v '' --null");
    let shell = source.shell("");
    shell.run(&format!("context add far {}", target.address));
    let route = "route r --from t --into t --into-context far --exit-at-end";
    let run = shell.run(route);
    assert_eq!(run.stdout, "2 records routed into topic t\n");
    assert_eq!(run.stderr, "note: topic t now has 3 partitions, like its source\n");
    assert_eq!(shell.run(route).stdout, "0 records routed into topic t\n");
    let [original, copy] = [&source, &target].map(|broker| broker.done("consume t -o :end --output json"));
    assert_eq!(original, copy);
}

#[test]
fn a_route_into_its_own_source_is_refused() {
    let broker = with_topics(&["t"]);
    for source in ["--from u,t", "--from-pattern 'u|t.*'", &format!("--from t --into-bootstrap {}", broker.address)] {
        let run = broker.run(&format!("route r {source} --into t"));
        assert!(run.code == 2 && run.stderr.contains("topic t is also a source"), "{run:?}");
    }
    broker.refuses("route r --from missing --into t", "there is no topic missing");
    broker.refuses("route r --from t --into missing", "there is no topic missing");
}

#[test]
fn a_route_stops_at_refused_and_at_deleted_records() {
    let compacted = "out -c cleanup_policy=compact";
    let (broker, far) = (with_topics(&["in", compacted]), with_topics(&[compacted]));
    broker.produce("in", "no\nkey\n");
    let routes = ["local".to_owned(), format!("mirror --allow-other-configs --into-bootstrap {}", far.address)];
    let routes = routes.map(|route| format!("route {route} --from in --into out --exit-at-end"));
    for route in routes.iter().chain(&routes) {
        // The two records may have arrived in separate batches.
        broker.refuses(route, "the record is in in/0 at offsets 0 to ");
    }
    broker.done("topic delete-records in/0 --before end");
    for route in &routes {
        broker.refuses(route, "2 unread records were deleted; to resume");
    }
}

/// The advice was `--to start`, which also rewound the other partitions.
#[test]
fn the_advice_after_deleted_records_repeats_nothing() {
    let (broker, route) = (with_topics(&["in -p 2", "out"]), "route r --from in --into out --exit-at-end");
    broker.produce("in -p 1", "copied\n");
    broker.done(route);
    broker.produce("in -p 0", "deleted\nkept\n");
    broker.done("topic delete-records in/0 --before 1");
    let error = broker.run(route).stderr;
    assert_eq!(broker.run(error.split_once("run: tidelog ").unwrap().1.trim()).code, 0, "{error}");
    assert_eq!(broker.run(route).stdout, "1 record routed into topic out\n");
}

/// The route waited for the end of the deleted topic.
#[test]
fn a_route_exits_at_the_end_although_a_source_is_deleted() {
    let broker = with_topics(&["in.a -p 1", "in.b", "out"]);
    let mut open = Process::spawn(broker.command("produce in.a --atomic").stdin(Stdio::piped()).stdout(Stdio::null()));
    writeln!(open.0.stdin.as_mut().unwrap(), "held").unwrap();
    poll("the record is stored", || broker.run("consume in.a -o :end --read-uncommitted").stdout.pop());
    broker.produce("in.b", "one\n");
    let mut route = broker.spawn("route r --from-pattern in.* --into out --exit-at-end");
    routed_up_to(&broker, "one");
    broker.done("topic delete in.a -y");
    assert_eq!(route.wait(), 0);
    assert!(route.errors().contains("in.a/0 was deleted"));
}

/// Two routes with one name each copied a part of the records.
#[test]
fn a_name_is_shared_only_with_the_same_target_and_filter() {
    let broker = with_topics(&["in -p 2", "out", "other"]);
    broker.produce("in", "one\n");
    let _first = broker.spawn("route r --from in --into out");
    routed_up_to(&broker, "one");
    for rest in ["other", "out --filter key"] {
        broker.refuses(&format!("route r --from in --exit-at-end --into {rest}"), "group r is in use");
    }
    let run = broker.run("route r --from in --exit-at-end --into out");
    assert!(run.code == 0 && run.stderr.contains("resumes at the committed offsets of group r"), "{run:?}");
}

/// A rejected record returned to its queue without end.
#[test]
fn a_pattern_does_not_feed_dead_letters_back_to_their_queue() {
    let (broker, route) = (with_topics(&["in.a", "out"]), "route r --from-pattern in.* --into out");
    broker.produce("in.a", "one\n");
    let mut running = broker.spawn(route);
    routed_up_to(&broker, "one");
    assert_eq!(broker.run("queue create in.work --topic out").code, 0);
    broker.produce("in.work.dlq", "dead\n");
    assert_eq!(running.wait(), 1);
    broker.refuses(route, "matches in.work.dlq, the dead-letter topic of queue in.work");
}

/// The route used only LZ4.
#[test]
fn a_record_that_fits_only_with_gzip_is_copied() {
    let broker = with_topics(&["in", "out -c batch_bytes_max=20000"]);
    let route = "route r --from in --into out --exit-at-end";
    broker.produce("in", random_text(23_000));
    assert_eq!(broker.run(route).stdout, "1 record routed into topic out\n");
    broker.produce("in", random_text(40_000));
    broker.refuses(route, "BATCH_TOO_LARGE");
}

#[test]
fn a_route_says_that_tombstones_and_timestamps_are_lost() {
    let broker = with_topics(&["in", "out -c cleanup_policy=compact -c timestamp_type=log_append_time"]);
    broker.done("produce in -k gone -v '' --null");
    let run = broker.run("route a --from in --into out --exit-at-end --filter 'value.n > 1'");
    assert!(run.stderr.contains("with: !value ||") && run.stderr.contains("replaces timestamps"), "{run:?}");
    let run = broker.run("route b --from in --into out --exit-at-end --filter '!value || value.n > 1'");
    assert!(run.stdout.starts_with("1 record") && !run.stderr.contains("tombstones"), "{run:?}");
}

#[test]
fn rounds_that_end_within_a_batch_copy_each_record_once() {
    let broker = with_topics(&["in -p 1", "out -p 1"]);
    let lines = |count| (0..count).map(|number| number.to_string() + "\n").collect::<String>();
    broker.produce("in", lines(9000));
    assert_eq!(broker.spawn("route r --from in --into out --exit-at-end --filter 'value < 8990'").wait(), 0);
    assert_eq!(broker.done("consume out -o :end"), lines(8990));
}
