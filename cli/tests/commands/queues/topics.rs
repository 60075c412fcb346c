//! Commands for topics and records, on a topic that has queues.

use serde_json::json;
use tidelog_testkit::poll;

use crate::broker::Broker;
use crate::http::get;

/// Regression test: following the manual's section on backups destroyed the queues of a topic, and no command said so.
#[test]
fn commands_name_the_queues_that_they_leave_out_or_delete() {
    let broker = Broker::with_queue("console_changes=true", "");
    broker.done("topic create other");
    broker.done("queue create unrelated --topic other");
    broker.produce("orders", "1\n2\n3\n4\n5\n");
    broker.take("emails", 3);
    let queues = |backlog: u64| [json!([{ "queue": "emails", "backlog": backlog, "dead_letter_topic": "emails.dlq" }])];
    let names = |text: String, expected: &str| {
        let is_named = text.contains(&format!("queue emails (backlog: 2 records){expected}"));
        assert!(is_named && !text.contains("unrelated"), "{text}");
    };
    let [first, second] = ["first", "second"].map(|name| broker.path(name));

    names(broker.done(&format!("backup orders {first}")), " is backed up");
    assert_eq!(broker.column(&format!("backup orders {second}"), "backup", "queues"), [json!(["emails"])]);
    names(get(&broker.http_address, "/topics/orders/deletion", "localhost").1, ".");
    names(broker.done("topic delete orders"), " is deleted with it; its dead-letter topic emails.dlq stays");
    names(broker.done(&format!("restore orders {first}")), " is not restored");
    assert_eq!(broker.column(&format!("restore copy {second}"), "restored", "omitted_queues"), queues(2));

    broker.done("queue create emails --topic orders --start earliest");
    assert_eq!(broker.column("topic delete orders", "deleted", "deleted_queues"), queues(5));
    assert_eq!(broker.column("topic delete copy", "deleted", "deleted_queues"), [json!([])]);
}

#[test]
fn records_and_dead_letters_that_are_listed_as_json_can_be_produced() {
    let broker = Broker::with_queue("", "");
    broker.done("topic create copy -p 1");
    broker.add_dead_letters("a:dead\n");
    broker.produce("orders -f %k:%v", "b:ready\n");
    for listing in ["dlq", "records"] {
        broker.produce("copy --format json", broker.done(&format!("queue {listing} emails --output json")));
    }
    assert_eq!(broker.done("consume copy -o :end -f %k:%v,"), "a:dead,b:ready,");
}

#[test]
fn commands_and_forms_warn_of_the_queues_that_lose_their_order_or_their_dead_letters() {
    let broker = Broker::with_queue("console_changes=true", "--order key -c dedup_window_ms=0");
    broker.done("topic add-partitions orders 2");
    broker.done("queue create plain --topic orders");
    broker.produce("orders -k u7", "1\n2\n");
    let page = |tab| get(&broker.http_address, &format!("/topics/{tab}"), "localhost").1;
    for text in [page("orders/partitions"), broker.run("topic add-partitions orders 3").stderr] {
        assert!(text.contains("queue emails (backlog: 2 records) orders records by key"), "{text}");
        assert!(text.contains("by these queues: plain"), "{text}");
    }
    for text in [page("emails.dlq/deletion"), broker.done("topic delete emails.dlq")] {
        assert!(text.contains("ueue emails drops its dead letters"), "{text}");
    }
    assert_eq!(broker.column("topic delete plain.dlq", "deleted", "queues_dropping_dead_letters"), [json!(["plain"])]);

    broker.done("queue alter emails --dead-letter-topic again");
    broker.take("emails", 2);
    broker.add_dead_letters("a:dead\n");
    assert!(
        broker.run("queue alter emails --dead-letter-topic other").stderr.contains("keeps its dead-letter topic again")
    );
}

#[test]
fn a_purge_discards_the_backlog_of_one_queue() {
    let broker = Broker::with_queue("", "");
    broker.add_dead_letters("a:dead\n");
    broker.done("queue create other --topic orders");
    broker.done("queue submit emails -v delayed --delay 1h");
    broker.done("queue submit emails -v ready");
    assert!(!broker.done("queue purge emails --dry-run").contains("purged"));
    assert_eq!(broker.column("queue purge emails", "purged", "records"), [2]);
    broker.done("queue submit emails -v new");
    assert_eq!(broker.done("queue records emails -f %v,"), "new,");
    assert_eq!(broker.done("queue records other -f %v,"), "delayed,ready,new,");
    assert_eq!(broker.done("queue dlq emails -f %v"), "dead");
}

#[test]
fn a_restored_queue_has_its_configs_schedules_unsettled_records_and_dead_letters() {
    let broker = Broker::with_queue("", "--order key --backoff 1h");
    broker.produce("orders", "deleted\n");
    broker.take("emails", 1);
    broker.done("topic delete-records orders/0 --before 1");
    broker.add_dead_letters("x:dropped\ny:dead\n");
    broker.done("queue dlq emails drop --filter key==\"x\" --yes");
    broker.produce("orders -f %k:%v", "a:failed\na:blocked\nb:done\n");
    broker.run("queue consume emails -n 2 --exec 'grep -q done'");
    broker.done("queue submit emails -v delayed --delay 1h");
    broker.done("queue submit emails -v ready");
    broker.done("queue schedule create emails report @yearly --time-zone Asia/Tokyo -v report");
    let state = |broker: &Broker| {
        let records =
            ["value", "state", "attempts", "due_ms"].map(|it| broker.column("queue records emails", "record", it));
        let configs = broker.json("queue describe emails", "config");
        (records, configs, broker.json("queue schedule list emails", "schedule"), broker.done("queue dlq emails -f %v"))
    };
    let (before, dir) = (state(&broker), broker.path("backup"));
    assert_eq!(
        (json!(before.0[1]), before.3.as_str()),
        (json!(["backoff", "blocked", "delayed", "available"]), "dead")
    );
    broker.done(&format!("backup orders {dir}"));
    assert!(broker.run(&format!("restore copy {dir} --queues")).stderr.contains("queue emails exists"));

    let other = Broker::start();
    let (file, restore) = (format!("{dir}/queues.json"), format!("restore orders {dir} --queues"));
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace(r#""attempts":1"#, r#""attempts":2"#)).unwrap();
    other.refuses(&restore, "checksum mismatch");
    std::fs::write(&file, text.replace(",\"", ",\r\n\"")).unwrap();
    // A queue cannot take the name of a group, so this restore fails at its end, and must leave nothing behind.
    other.done("topic create other");
    other.done("group seek emails --topics other --to start");
    other.refuses(&restore, "the incomplete topic orders was deleted");
    other.done("group delete emails");
    other.done(&restore);
    assert_eq!(state(&other), before);
    assert_eq!(other.run("queue dlq emails redrive").code, 0);
    assert_eq!(other.take("emails", 2), ["dead", "ready"]);
}

/// Regression: commands refuse to enable compaction for such a queue, but a config file enabled it.
#[test]
fn compaction_waits_for_the_unsettled_records_of_a_queue_that_holds_them() {
    let broker = Broker::with("cleanup_interval_ms=100");
    for topic in ["held", "free"] {
        broker.done(&format!("topic create {topic} -p 1 -c cleanup_policy=compact -c max_compaction_lag_ms=100"));
    }
    broker.done("queue create q --topic held -c on_disk_low=hold");
    let values = |topic: &str| broker.done(&format!("consume {topic} -o start:end -f %v"));
    broker.produce("held -f %k:%v", "k:1\nk:2\nk:3\n");
    // A whole run of compaction lies between these two.
    for last in ["b", "c"] {
        broker.produce("free -f %k:%v", format!("k:a\nk:{last}\n"));
        poll("the other topic is compacted", || (values("free") == last).then_some(()));
    }
    assert_eq!(values("held"), "123");
    assert_eq!(broker.take("q", 3), ["1", "2", "3"]);
    poll("settled records are compacted", || (values("held") == "3").then_some(()));
}

/// Regression: both commands promised a delivery that compaction could prevent.
#[test]
fn redrive_and_replay_warn_about_compaction() {
    let broker = Broker::with_queue("", "");
    broker.produce("orders -f %k:%v", "k:1\n");
    assert_eq!(broker.run("queue consume emails -n 1 --exec 'exit 65'").code, 0);
    poll("the dead letter arrives", || (broker.done("queue dlq emails -f %v") == "1").then_some(()));
    let warns = |command: &str| broker.run(command).stderr.contains("topic orders is compacted: a record whose key");
    assert!(!warns("queue dlq emails redrive --dry-run"));
    assert!(!warns("queue replay emails --from start --dry-run"));
    assert_eq!(broker.run("topic alter orders -c cleanup_policy=compact").code, 0);
    assert!(warns("queue dlq emails redrive"));
    assert!(warns("queue replay emails --from start"));
}

/// Regression: the topic rejected the copy without a key, which ended the whole redrive.
#[test]
fn a_redrive_into_a_compacted_topic_leaves_only_the_dead_letters_without_a_key() {
    let broker = Broker::with_queue("", "");
    broker.produce("orders", "a\n");
    broker.produce("orders -f %k:%v", "k:b\n");
    assert_eq!(broker.run("queue consume emails -n 2 --exec 'exit 65'").code, 0);
    poll("the dead letters arrive", || (broker.done("queue dlq emails -f %v").len() == 2).then_some(()));
    assert_eq!(broker.run("topic delete-records orders/0 --before end").code, 0);
    assert_eq!(broker.run("topic alter orders -c cleanup_policy=compact").code, 0);

    let redrive = broker.run("queue dlq emails redrive");
    assert!(redrive.code == 1 && redrive.stderr.contains("1 dead letter was not redriven"), "{redrive:?}");
    assert_eq!(broker.take("emails", 1), ["b"]);
    assert_eq!(broker.done("queue dlq emails -f %v"), "a");
}
