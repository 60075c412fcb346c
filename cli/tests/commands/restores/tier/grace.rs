//! Records that a shortened retention has removed.

use rustix::process::Signal;
use tidelog_testkit::poll;

use super::{Store, create_orders, wait_until_uploaded};
use crate::broker::Broker;

/// Starts a cluster whose topic `orders` has uploaded `a` and `b`, and has `c` in its active segment.
fn with_orders(store: &Store) -> Broker {
    let broker = store.cluster();
    create_orders(&broker);
    for (end, line) in [(1, "a\n"), (2, "b\n")] {
        broker.produce("orders", line);
        wait_until_uploaded(&broker, end);
    }
    broker.done("topic alter orders -c segment_ms=1h");
    broker.produce("orders", "c\n");
    broker
}

/// Runs a command that shortens the retention, and waits until the store's manifest has no record.
fn remove_all(broker: &Broker, command: &str, end: u64) {
    assert_eq!(broker.run(command).code, 0);
    poll("retention removes all records", || {
        let topics = broker.json("tier list", "topic");
        topics.into_iter().find(|it| it["topic"] == "orders" && it["partitions"][0]["start_offset"] == end)
    });
}

/// Regression: `retention_ms=1095`, meant as days, deleted all objects within seconds.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_copy_gets_all_that_was_removed_and_keeps_it_after_the_grace_period() {
    let store = Store::new();
    let broker = with_orders(&store);
    broker.refuses("tier restore orders --as early", "no deleted topic orders");
    remove_all(&broker, "topic alter orders -c retention_ms=1", 3);
    assert_eq!(broker.done("consume orders -o :end"), "");
    assert!(broker.done("tier list").contains("retention shortened, removed records kept until"));
    broker.refuses("tier restore orders", "--as NAME");

    broker.done("topic alter orders -c retention_ms=1095d");
    broker.done("tier restore orders --as old");
    assert!(broker.done("tier restore orders --as old").contains("was restored before"));
    assert_eq!(broker.done("consume old -o :end"), "a\nb\nc\n");

    broker.produce("orders", "d\n");
    remove_all(&broker, "topic alter orders -c retention_ms=1", 4);
    assert!(store.ending_at(4).next().is_some());
    broker.done("topic alter orders -c tier_keep_deleted_ms=0");
    poll("the object that no copy reads is deleted", || store.ending_at(4).next().is_none().then_some(()));
    broker.refuses("tier restore orders --as late", "no deleted topic orders");
    assert_eq!(broker.run("topic delete orders --yes").code, 0);
    broker.done("tier verify old");

    assert_eq!(broker.run("topic delete old --yes").code, 0);
    poll("all objects are purged", || store.objects("data").is_empty().then_some(()));
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_default_of_the_cluster_begins_a_grace_period_that_ends_by_itself() {
    let store = Store::new();
    let broker = with_orders(&store);
    broker.done("topic alter orders -c retention_ms=");
    remove_all(&broker, "cluster config set retention_ms=1", 3);
    assert!(store.ending_at(1).next().is_some() && store.objects("grace").len() == 1);

    broker.done("topic alter orders -c tier_keep_deleted_ms=1");
    poll("the store has no object", || {
        (store.objects("data").is_empty() && store.objects("grace").is_empty()).then_some(())
    });
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_topic_that_is_deleted_within_the_grace_period_comes_back_with_all_records() {
    let store = Store::new();
    let broker = with_orders(&store);
    remove_all(&broker, "topic alter orders -c retention_ms=1", 3);
    assert_eq!(broker.run("topic delete orders --yes").code, 0);
    let text = broker.done("tier restore orders");
    assert!(text.contains("has retention off") && !text.contains("retention_ms=1"), "{text}");
    // A restored topic has objects before the controller has seen its retention.
    remove_all(&broker, "topic alter orders -c retention_ms=1", 3);
    broker.done("tier restore orders --as old");
    assert_eq!(broker.done("consume old -o :end"), "a\nb\nc\n");
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_cluster_with_a_copy_can_be_taken_over() {
    let store = Store::new();
    let old = with_orders(&store);
    remove_all(&old, "topic alter orders -c retention_ms=1", 3);
    // This name sorts after that of the owner.
    old.done("tier restore orders --as rescued");
    old.end(Signal::KILL);

    let new = store.cluster();
    let text = new.done("tier restore --own");
    assert!(text.contains("topic orders lacks any records that its shortened retention"), "{text}");
    assert!(!text.contains("restore with --own"), "{text}");
    new.done("topic alter orders -c segment_ms=1");
    new.produce("orders", "d\n");
    poll("the record is uploaded", || store.ending_at(4).next());
    assert_eq!(new.run("topic delete-records orders/0 --before end --yes").code, 0);
    poll("the owner deletes its own object", || store.ending_at(4).next().is_none().then_some(()));
    assert_eq!(new.done("consume rescued -o :end"), "a\nb\nc\n");
    new.done("tier verify");
}
