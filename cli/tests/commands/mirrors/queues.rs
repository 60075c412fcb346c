//! Queues lose no job on their way through a mirror.

use rustix::process::Signal;
use tidelog_testkit::poll;

use super::{Sources, await_end, await_problem, promote, two_clusters};
use crate::broker::Broker;

/// Regression test: a backlog is copied within seconds, so jobs that shared a message ID counted as duplicates.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn copied_jobs_are_no_duplicates_of_each_other() {
    let (_sources, source, target) = two_clusters();
    source.done("topic create jobs -p 1");
    source.done("produce jobs -H tidelog-message-id:hourly -v first -v second");
    target.done("mirror create a");
    promote(&target, "--idle 0");
    target.done("produce jobs -v new");
    target.done("queue create q --topic jobs --start earliest");
    assert_eq!(target.done("queue consume q -n 2"), "first\nsecond\n");
}

/// Regression test: one delayed job made all later ones run again, even a cancelled one.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_promotion_repeats_no_settled_job_and_keeps_attempts() {
    let (_sources, source, target) = two_clusters();
    source.done("queue create q --topic t -c attempts_max=3 -c backoff_ms=0");
    source.done("queue submit q -v reminder --delay 24h");
    let cancelled = source.done("queue submit q -v cancelled --delay 1s");
    source.done(&format!("queue cancel {}", cancelled.trim()));
    source.produce("t", "done\n".repeat(1500));
    source.done("queue consume q -n 1500");
    source.done("queue submit q -v failed");
    source.run("queue consume q -n 1 --exec false");
    target.done("mirror create a");
    promote(&target, "--idle 0");

    let unsettled = |broker: &Broker| {
        let records = broker.run("queue records q --output json").objects();
        records.iter().map(|it| [it["offset"].clone(), it["state"].clone(), it["attempts"].clone()]).collect::<Vec<_>>()
    };
    assert_eq!(unsettled(&source).len(), 2);
    assert_eq!(unsettled(&target), unsettled(&source));
    target.done("queue submit q -v new");
    assert_eq!(target.done("queue consume q -n 2"), "failed\nnew\n");
    target.refuses("consume __tidelog_image -o :end", "only brokers may read");
}

/// Regression test: the promotion ignored workers, and the queue kept the ID of the deleted topic.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_queue_waits_for_its_workers_at_the_source_and_follows_its_dead_letter_topic() {
    let (_sources, source, target) = two_clusters();
    source.done("queue create idle --topic t");
    source.done("queue create busy --topic t --start earliest");
    let mut worker = source.spawn("queue consume busy");
    let mut lines = worker.lines();
    assert_eq!(lines.nth(2).unwrap(), "2");
    target.done("mirror create a");
    await_problem(&target, "RESTING QUEUE");
    poll("the promotion waits for the worker", || {
        let run = target.run("mirror promote a --idle 0 --timeout 3");
        run.is_refused("nothing was promoted");
        run.stderr.contains("busy has members at the source").then_some(())
    });
    worker.signal(Signal::INT);
    worker.wait();

    assert_eq!(target.run("topic delete idle.dlq").code, 0);
    await_end(&target, "idle.dlq", 0);
    promote(&target, "--idle 0");
    assert_eq!(target.json("queue describe idle", "queue")[0]["dead_letter_topic"], "idle.dlq");
}

/// Regression test: the other queue then passed jobs whose dead letters were no longer copied.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_shared_dead_letter_topic_is_promoted_with_all_its_queues() {
    let (_sources, source, target) = two_clusters();
    source.done("topic create u -p 1");
    source.done("queue create first --topic t --dead-letter-topic dead");
    source.done("queue create second --topic u --dead-letter-topic dead");
    target.done("mirror create a");
    await_problem(&target, "\nfirst ");
    await_problem(&target, "\nsecond ");
    target.refuses("mirror promote a t --force", "queue second; promote topic u with it");
    assert!(target.run("mirror promote a t u --force").stdout.contains("3 topics were promoted"));
}

/// Regression test: only running queues kept their jobs from compaction.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn compaction_keeps_the_jobs_that_a_resting_queue_holds() {
    let sources = Sources::new();
    let source = sources.start("a");
    let target = Broker::with(&format!("{} cleanup_interval_ms=100", sources.config()));
    for topic in ["held", "free"] {
        source.done(&format!("topic create {topic} -p 1 -c cleanup_policy=compact -c max_compaction_lag_ms=100"));
    }
    source.done("queue create q --topic held -c on_disk_low=hold");
    target.done("mirror create a");
    await_problem(&target, "RESTING QUEUE");
    source.produce("held -f %k:%v", "k:1\nk:2\nk:3\n");
    await_end(&target, "held", 3);
    let values = |topic: &str| target.done(&format!("consume {topic} -o start:end -f %v"));
    // A whole run of compaction lies between these two.
    for last in ["b", "c"] {
        source.produce("free -f %k:%v", format!("k:a\nk:{last}\n"));
        poll("the other topic is compacted", || (values("free") == last).then_some(()));
    }
    assert_eq!(values("held"), "123");
}

/// Regression test: the settled jobs counted as waiting again, and pushed the open one out.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_limit_drops_no_copied_job_until_later_records_exceed_it() {
    let (_sources, source, target) = two_clusters();
    source.done("topic create jobs -p 1");
    source.produce("jobs", "open\nsettled\nsettled\nsettled\n");
    target.done("mirror create a");
    promote(&target, "--idle 0");
    // So does a promoted queue begin if its state was not copied.
    target.done("queue create q --topic jobs --length-max 2 --start earliest");
    let count = |field: &str| target.json("queue describe q", "partition")[0][field].as_u64();
    target.done("produce jobs -v new");
    poll("the queue has read the copy", || (count("ready") == Some(5)).then_some(()));
    assert_eq!(target.done("queue consume q -n 1"), "open\n");
    target.done("produce jobs -v new -v new");
    poll("the limit applies again", || (count("dead_letters") == Some(4)).then_some(()));
}

/// Regression test: the deleted schedule ticked after the promotion, and the old queue kept the name of a new one.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn the_queues_of_a_deleted_topic_lose_their_schedules_and_give_way_to_namesakes() {
    let (_sources, source, target) = two_clusters();
    source.done("topic create u -p 1");
    source.done("queue create kept --topic t");
    source.done("queue schedule create kept report @yearly -v report");
    source.done("queue create moved --topic t --dead-letter-topic none");
    target.done("mirror create a");
    await_problem(&target, "\nkept ");
    await_problem(&target, "\nmoved ");
    assert_eq!(source.run("topic delete t --yes").code, 0);
    source.done("queue create moved --topic u --dead-letter-topic none");
    promote(&target, "--idle 0");
    assert_eq!(target.json("queue describe moved", "queue")[0]["topic"], "u");
    assert!(!target.run("queue schedule list kept").stdout.contains("report"));
}

/// Regression test: the promoted queue had no dead-letter topic, so it dropped the jobs that failed.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_queue_keeps_new_dead_letters_if_its_old_ones_are_excluded() {
    let (_sources, source, target) = two_clusters();
    source.done("queue create q --topic t --start earliest -c attempts_max=1");
    source.run("queue consume q -n 1 --exec false");
    target.done("mirror create a --exclude q.dlq");
    promote(&target, "--idle 0");
    assert_eq!(target.json("queue describe q", "queue")[0]["dead_letter_topic"], "q.dlq");
    target.produce("t", "3\n");
    target.run("queue consume q -n 1 --exec false");
    poll("the dead letter is listed", || target.json("queue dlq q list", "dead_letter").pop());
    assert_eq!(target.done("consume q.dlq -o :end").lines().count(), 1);
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_failed_job_runs_again_unless_its_dead_letter_is_copied() {
    let (_sources, source, target) = two_clusters();
    source.done("queue create q --topic t -c attempts_max=1");
    let job: String = std::iter::repeat_with(fastrand::alphanumeric).take(400_000).collect();
    source.produce("t", format!("{job}\n").repeat(8));
    target.done("mirror create a");
    await_end(&target, "t", 11);
    await_problem(&target, "\nq.dlq ");
    target.done("mirror alter a --rate 64KiB");
    source.run("queue consume q -n 8 --prefetch 1 --exec false");
    // The round that copies this queue has read the other one after its failures.
    source.done("queue create later --topic t --dead-letter-topic none");
    await_problem(&target, "\nlater ");

    assert_eq!(target.run("mirror promote a --force").code, 0);
    let letters = target.done("consume q.dlq -o :end -f '%o\\n'").lines().count();
    assert!(letters < 8, "the copy has kept up");
    target.done("queue submit q -v last");
    assert_ne!(target.done("queue consume q -n 1"), "last\n", "only {letters} dead letters are copied");
}
