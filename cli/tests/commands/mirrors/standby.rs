//! A standby takes over AMQP's topology and the cluster's configs, and one command starts the way back.

use rustix::process::Signal;
use serde_json::json;
use tidelog_testkit::{memory_dir, poll};

use super::amqp::{BASIC_ACK, TO_ALL, await_answer, import, publish, subscribers};
use super::{await_end, await_problem, described, promote, two_clusters};
use crate::broker::Broker;
use crate::damage::copy_dir;

fn count(broker: &Broker, topic: &str) -> usize {
    broker.done(&format!("consume {topic} -o :end")).lines().count()
}

fn topics(broker: &Broker) -> Vec<String> {
    broker.json("topic list", "topic").iter().map(|it| it["topic"].as_str().unwrap().to_owned()).collect()
}

/// Regression test: a binding that was newer than the saved definitions lost confirmed messages.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_standby_refuses_the_clients_of_its_source_until_it_has_their_bindings() {
    let (_sources, source, target) = two_clusters();
    import(&source, &subscribers(&["early"]), "");
    source.done("consume t --group billing -o start -n 1");
    source.done("cluster config set offsets_retention_minutes=77");
    assert_eq!(target.done("mirror create a --standby"), "mirror a copies 2 topics\n");
    import(&source, &subscribers(&["late"]), "");
    await_problem(&target, "\nlate ");
    poll("the group is copied", || described(&target, "group").into_iter().find(|group| group["exact"] == 1));

    await_answer(publish(&target, TO_ALL), b"CONNECTION_FORCED - this cluster is a standby until mirror a is promoted");
    target.refuses("consume t --group billing -n 1", "is a standby until mirror a is promoted");
    assert_eq!(target.done("consume t --group rehearsal -o start -n 1"), "0\n");
    target.refuses("mirror promote a t", "a standby is promoted as a whole");

    let promoted = target.run("mirror promote a --idle 0");
    assert!(promoted.code == 0 && promoted.stderr.is_empty() && !promoted.stdout.contains("warning"), "{promoted:?}");
    await_answer(publish(&target, TO_ALL), &BASIC_ACK);
    assert_eq!([count(&target, "early"), count(&target, "late")], [1, 1]);
    assert_eq!(target.done("amqp export"), source.done("amqp export"));
    assert_eq!(target.done("consume t --group billing -n 1"), "1\n");
    assert!(target.done("cluster config list").contains(" 77 "));
    target.done("mirror delete a");
}

/// Regression test: their copies piled up, and one that was declared again stopped the mirror and blocked its name.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_standby_follows_the_deletion_of_amqp_queues_only() {
    let (_sources, source, target) = two_clusters();
    let queues = json!({ "queues": [{ "name": "cache", "auto_delete": true }, { "name": "lasting" }] });
    import(&source, &queues, "");
    target.done("mirror create a --standby");
    poll("the copy is complete", || (target.run("mirror verify a").code == 0).then_some(()));
    for name in ["cache", "lasting", "t"] {
        assert_eq!(source.run(&format!("topic delete {name} --yes")).code, 0);
    }
    poll("the copies are deleted", || (topics(&target) == ["t"]).then_some(()));

    import(&source, &subscribers(&["lasting"]), "");
    await_answer(publish(&source, TO_ALL), &BASIC_ACK);
    promote(&target, "--idle 0");
    await_answer(publish(&target, TO_ALL), &BASIC_ACK);
    assert_eq!(count(&target, "lasting"), 2);
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn the_way_back_works_three_times_and_undoes_no_deletion() {
    let (_sources, a, b) = two_clusters();
    a.done("queue create q --topic t");
    import(&a, &subscribers(&["kept"]), "");
    a.done("amqp bind amq.direct --queue kept --key gone");
    b.done("mirror create a --standby");
    promote(&b, "--idle 0");
    b.done("amqp unbind amq.direct --queue kept --key gone");

    let mut sides = [("b", &b), ("a", &a)];
    for turn in 1..=3 {
        let [(source, live), (_, standby)] = sides;
        live.done(&format!("queue submit q -v done-{turn}"));
        live.done("queue consume q -n 1");
        live.done("queue submit q -v waiting --delay 24h");
        await_answer(publish(live, TO_ALL), &BASIC_ACK);
        let started = standby.done(&format!("mirror create {source} --standby --replace"));
        assert!(started.contains("topic t is deleted\n") && !started.contains("will differ"), "{started}");
        assert_eq!(standby.run(&format!("mirror promote {source} --idle 0")).code, 0);
        assert_eq!(count(standby, "kept"), turn);
        assert_eq!(standby.done("amqp export"), live.done("amqp export"));
        sides.reverse();
    }
    a.done("queue submit q -v last");
    assert_eq!(a.done("queue consume q -n 1"), "last\n");
    assert!(!a.done("amqp export").contains("gone"));
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn the_way_back_deletes_nothing_that_the_source_lacks_unless_that_is_accepted() {
    let (_sources, a, b) = two_clusters();
    b.done("topic create t -p 1");
    b.done("produce t -v unrelated");
    assert!(b.run("mirror create a --replace").stdout.contains("it may lack any of the records here"));
    b.done("mirror create a --replace --accept records");
    await_end(&b, "t", 3);
    a.refuses("mirror create b --replace --accept records", "would form a loop");
    promote(&b, "--idle 0");

    a.produce("t", "3\n4\n");
    let refused = a.run("mirror create b --replace");
    assert!(refused.code == 1 && refused.stdout.contains("up to 2 of the records here"), "{refused:?}");
    assert!(a.done("mirror create b --replace --dry-run --accept records").contains("topic t would be deleted"));
    assert_eq!(count(&a, "t"), 5);
    a.done("mirror create b --replace --accept records");
    assert_eq!(a.done("consume t -n 3 -o start"), "0\n1\n2\n");
}

/// Regression test: a source that kept moving delayed messages never became idle, and its way back reported losses.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_frozen_source_leaves_its_delayed_messages_and_its_ticks_to_the_standby() {
    let (_sources, a, b) = two_clusters();
    import(&a, &subscribers(&["due"]), "");
    let arguments = json!({ "x-dead-letter-exchange": "amq.fanout" });
    import(&a, &json!({ "queues": [{ "name": "delay", "arguments": arguments }] }), "");
    a.done("queue alter delay -c ttl_ms=1000");
    a.done("queue create ticks --topic t");
    a.done("queue schedule create ticks often '* * * * * *' -v tick");
    poll("the schedule ticks", || (count(&a, "t") > 3).then_some(()));

    a.refuses("cluster config set queues_frozen=yes", "it must be true or false");
    a.done("cluster config set queues_frozen=true");
    assert!(a.run("cluster health").stdout.contains("queues are frozen"));
    a.done("produce delay -v first -v second");
    b.done("mirror create a --standby");
    promote(&b, "--idle 2");
    poll("the standby forwards the messages", || (count(&b, "due") == 2).then_some(()));
    poll("its schedule ticks", || (count(&b, "t") > count(&a, "t")).then_some(()));
    assert_eq!([count(&a, "delay.dlq"), count(&a, "due")], [0, 0]);

    b.done("cluster config set queues_frozen=true");
    b.done("produce delay -v third");
    a.done("mirror create b --standby --replace");
    assert_eq!(a.run("mirror promote b --idle 2").code, 0);
    poll("the promotion thaws the queues", || (count(&a, "due") == 3).then_some(()));
    poll("the schedule ticks again", || (count(&a, "t") > count(&b, "t")).then_some(()));

    let frozen_ticks = count(&b, "t");
    b.done("cluster config reset queues_frozen");
    poll("a reset thaws the queues", || (count(&b, "due") == 3 && count(&b, "t") > frozen_ticks).then_some(()));
}

/// Regression test: the standby deleted the queue, so its messages were in neither queue after a failover.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_deleted_queue_stays_until_the_other_queues_are_copied() {
    let (_sources, source, target) = two_clusters();
    import(&source, &subscribers(&["delay", "work"]), "");
    source.done("produce delay -v precious");
    target.done("mirror create a --standby --rate 64KiB");
    await_end(&target, "delay", 1);
    await_problem(&target, "\ndelay ");
    let job: String = std::iter::repeat_with(fastrand::alphanumeric).take(400_000).collect();
    source.produce("work", format!("{job}\n").repeat(16));
    assert_eq!(source.run("topic delete delay --yes").code, 0);
    poll("the queue is removed", || (!source.done("amqp export").contains("delay")).then_some(()));
    // The round that copies the second topic has read the removal.
    for topic in ["later", "last"] {
        source.done(&format!("topic create {topic} -p 1"));
        poll("the topic is copied", || topics(&target).contains(&topic.to_owned()).then_some(()));
    }

    let promoted = target.run("mirror promote a --force");
    assert!(promoted.stdout.contains("their messages stay in native queues"), "{promoted:?}");
    assert_eq!(target.done("queue consume delay -n 1"), "precious\n");
}

/// Regression test: the standby took the absence of a queue for its deletion.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_source_from_an_old_snapshot_makes_the_standby_delete_nothing() {
    let (sources, source, target) = two_clusters();
    import(&source, &subscribers(&["early"]), "");
    let snapshot = memory_dir();
    let (_, dir) = source.end(Signal::TERM);
    copy_dir(&dir.path().join("data"), &snapshot.path().join("data"));
    let source = sources.start_in("a", dir);
    import(&source, &subscribers(&["pay"]), "");
    source.done("produce pay -v precious");
    target.done("mirror create a --standby");
    await_end(&target, "pay", 1);
    await_problem(&target, "\npay ");

    drop(source);
    let _source = sources.start_in("a", snapshot);
    let is_reported = || target.run("mirror verify a").stdout.contains("the source no longer has these AMQP queues");
    poll("the queue is reported", || is_reported().then_some(()));
    assert_eq!(count(&target, "pay"), 1);
}

/// Regression test: the frozen original of a queue that the other side had finished and deleted ran its jobs again.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn the_switch_back_stops_at_a_queue_that_the_source_has_deleted() {
    let (_sources, a, b) = two_clusters();
    import(&a, &subscribers(&["gone"]), "");
    b.done("mirror create a --standby");
    promote(&b, "--idle 0");
    assert_eq!(b.run("topic delete gone --yes").code, 0);
    a.done("mirror create b --standby --replace");
    let refused = a.run("mirror promote b --idle 0");
    assert!(refused.code == 1 && refused.stdout.contains("loss [own-queues]"), "{refused:?}");
    assert_eq!(a.run("topic delete gone --yes").code, 0);
    assert_eq!(a.run("mirror promote b --idle 0").code, 0);
}

/// Regression test: the standby followed the deletion, although it had the only copy of confirmed messages.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_copy_with_messages_that_the_source_has_lost_outlasts_the_deletion_of_its_queue() {
    let (sources, source, target) = two_clusters();
    import(&source, &subscribers(&["pay"]), "");
    source.done("produce pay -v old");
    let snapshot = memory_dir();
    let (_, dir) = source.end(Signal::TERM);
    copy_dir(&dir.path().join("data"), &snapshot.path().join("data"));
    let source = sources.start_in("a", dir);
    source.done("produce pay -v precious");
    target.done("mirror create a --standby");
    await_end(&target, "pay", 2);
    await_problem(&target, "\npay ");

    drop(source);
    let source = sources.start_in("a", snapshot);
    await_problem(&target, "the source may have diverged");
    // The first round after the restart must have seen the queue.
    source.done("topic create later -p 1");
    poll("the topic is copied", || topics(&target).contains(&"later".to_owned()).then_some(()));
    assert_eq!(source.run("topic delete pay --yes").code, 0);
    await_problem(&target, "the source has diverged");
    assert_eq!(target.done("consume pay -o :end"), "old\nprecious\n");
}

/// Regression test: each restart of a consumer with an auto-delete queue made the standby unhealthy.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_standby_replaces_the_copy_of_a_queue_without_an_alert() {
    let (_sources, source, target) = two_clusters();
    import(&source, &subscribers(&["cache"]), "");
    source.done("produce cache -v old");
    target.done("mirror create a --standby");
    await_end(&target, "cache", 1);
    await_problem(&target, "\ncache ");

    assert_eq!(source.run("topic delete cache --yes").code, 0);
    poll("the queue is removed", || (!source.done("amqp export").contains("cache")).then_some(()));
    import(&source, &subscribers(&["cache"]), "");
    source.done("produce cache -v new");
    poll("the copy is replaced", || {
        let health = target.run("cluster health").stdout;
        assert!(!health.contains("created again") && !health.contains("declared again"), "{health}");
        (target.run("consume cache -o :end").stdout == "new\n").then_some(())
    });
}
