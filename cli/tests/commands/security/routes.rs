//! Routes under the rules and quotas of a user.

use tidelog_testkit::poll;

use super::{private, secured, token};
use crate::broker::Broker;
use crate::routes::random_text;
use crate::shell::Shell;

/// Returns a broker with the shells of its admin and of `ana`, who may run the route `r` from `in` into `out`.
fn with_user() -> (Broker, Shell, Shell) {
    let (broker, admin) = secured("");
    let ana = broker.shell(&format!("token={}", token(&admin, "ana")));
    admin.done("topic create in -p 1");
    admin.done("topic create out -p 1");
    admin.done("acl allow ana read topic:in group:r");
    admin.done("acl allow ana write topic:out transaction:route-r@*");
    (broker, admin, ana)
}

/// Each round took the whole backlog, and timed out.
#[test]
fn a_backlog_passes_a_low_quota() {
    let (_broker, admin, ana) = with_user();
    admin.produce("in", (0..200).map(|_| random_text(4000) + "\n").collect::<String>());
    admin.done("quota set ana --produce 20KiB");
    let _route = ana.spawn("route r --from in --into out");
    poll("a round is committed", || admin.run("consume out -o :end").stdout.pop());
}

/// Each round timed out after 10 s, however small it was.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_route_extends_its_timeout_until_a_round_passes() {
    let (_broker, admin, ana) = with_user();
    // The first record makes a debt of 14 s for the second, and so on.
    admin.produce("in", (0..3).map(|_| random_text(300_000) + "\n").collect::<String>());
    admin.done("quota set ana --produce 20KiB");
    let mut route = ana.spawn("route r --from in --into out --exit-at-end");
    assert_eq!(route.wait(), 0);
    assert!(route.errors().contains("so transactions now get 20 s"));
    assert_eq!(admin.done("consume out -o :end").lines().count(), 3);
}

/// The route waited for the end of a topic that its group never assigned.
#[test]
fn a_route_names_the_rights_that_it_lacks() {
    let (_broker, admin, ana) = with_user();
    admin.done("topic create in2");
    admin.done("acl allow ana describe topic:in2");
    let mut route = ana.spawn("route r --from-pattern in.* --into out --exit-at-end");
    assert_eq!(route.wait(), 0);
    assert!(route.errors().contains("ana is not authorized to read topic:in2"));

    admin.done("acl deny ana write topic:out");
    admin.produce("in", "one\n");
    let run = ana.run("route r --from in --into out --exit-at-end");
    assert!(run.stderr.contains("not authorized") && !run.stderr.contains("--filter"), "{run:?}");
}

#[test]
fn a_mirror_that_may_not_change_its_target_prints_the_commands() {
    let (target, admin) = secured("");
    let token = private(target.dir.path(), "ana.token", token(&admin, "ana"));
    admin.done("acl allow ana write topic:t");
    let source = Broker::start();
    source.done("topic create t -p 3 -c cleanup_policy=compact");
    let shell = source.shell("");
    assert_eq!(shell.run(&format!("context add far {} --token-file {token}", target.address)).code, 0);
    let route = "route r --from t --into t --into-context far --exit-at-end";
    let refused = shell.run(route);
    refused.is_refused("run: tidelog topic create t -p 3 -c ");
    refused.is_refused(" -c cleanup_policy=compact ");
    admin.done("topic create t -p 2");
    let refused = shell.run(route);
    refused.is_refused("run: tidelog topic add-partitions t 3 --context far");
    refused.is_refused("cannot check that topic t keeps records");
}
