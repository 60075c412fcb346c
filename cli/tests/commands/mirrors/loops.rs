//! Mirrors and routes that would copy records in a circle.

use tidelog_testkit::poll;

use super::{await_end, two_clusters};

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_chain_of_mirrors_works_but_nothing_leads_back_to_its_origin() {
    let (sources, first, second) = two_clusters();
    let third = sources.start("c");
    super::abort(&first, "aborted");
    second.done("mirror create a");
    third.done("mirror create a --source b");
    await_end(&third, "t", 4);
    first.refuses("mirror create c", "would form a loop");
    let back = format!("route back --from t --into t --exit-at-end --into-bootstrap {}", first.address);
    third.refuses(&back, "would form a loop: mirror a");
    assert_eq!(first.done("consume t -o :end"), "0\n1\n2\n");
}

/// Regression test: with a route in each direction, 3 records became 717 in 8 s.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_route_against_a_running_one_is_refused_unless_their_filters_differ() {
    let (_sources, first, second) = two_clusters();
    for (topic, filter) in [("empty", ""), ("t", "--filter 'value < 2'")] {
        first.done(&format!("topic create {topic} -p 1 --if-not-exists"));
        let route = |to: &str| format!("route {topic} --from {topic} --into {topic} --into-bootstrap {to}");
        let _running = first.spawn(&format!("{} {filter}", route(&second.address)));
        let is_known = |it: &serde_json::Value| filter.is_empty() || it["offset"] == 3;
        poll("the route runs", || {
            first
                .run(&format!("group describe {topic} --output json"))
                .objects_of("partition")
                .into_iter()
                .find(is_known)
        });
        let back = format!("{} --exit-at-end", route(&first.address));
        second.refuses(&back, &format!("would form a loop: route {topic}"));
        if !filter.is_empty() {
            assert_eq!(second.run(&format!("{back} --filter 'value > 5'")).code, 0);
        }
    }
}
