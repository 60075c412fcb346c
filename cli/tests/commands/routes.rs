//! `tidelog route`. `tests/interop/route_kills.py` kills routes and brokers under load.

use rustix::process::Signal;
use tidelog_testkit::poll;

use crate::broker::Broker;

fn with_topics(topics: &[&str]) -> Broker {
    let broker = Broker::start();
    for topic in topics {
        broker.done(&format!("topic create {topic}"));
    }
    broker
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
    assert_eq!(broker.done(&format!("{route} --exit-at-end")), "0 records routed into topic out\n");
    broker.done("route late --from other --into out --skip-existing --exit-at-end");
    assert_eq!(broker.done("consume out -o :end -f '%p %v\\n'"), "1 {\"n\":2}\n1 {\"n\":3}\n");
    assert!(!broker.run("transaction list").stdout.contains("route-"));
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
    broker.produce("in", "two\n");
    drop(second);
    broker.done(&format!("{route} --exit-at-end"));
    assert_eq!(routed_up_to(&broker, "two"), "one\ntwo\n");
}

#[test]
fn a_mirror_keeps_partitions_keys_headers_and_timestamps() {
    let (source, target) = (with_topics(&["t -p 3"]), with_topics(&["t -p 2"]));
    source.done("produce t -p 2 -k k -H a:b -H a:c -v one");
    source.done("produce t -p 2 -k gone -v '' --null");
    let shell = source.shell("");
    shell.run(&format!("context add far {}", target.address));
    let route = "route r --from t --into t --into-context far --exit-at-end";
    shell.refuses(route, "topic t has no partition 2");
    target.done("topic add-partitions t 3");
    assert_eq!(shell.done(route), "2 records routed into topic t\n");
    assert_eq!(shell.done(route), "0 records routed into topic t\n");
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
    let routes = ["local".to_owned(), format!("mirror --into-bootstrap {}", far.address)];
    let routes = routes.map(|route| format!("route {route} --from in --into out --exit-at-end"));
    for route in routes.iter().chain(&routes) {
        broker.refuses(route, "the record is in in/0 at offsets 0 to 1");
    }
    broker.done("topic delete-records in/0 --before end");
    for route in &routes {
        broker.refuses(route, "2 unread records were deleted; to resume");
    }
}
