//! Creating, changing, listing and moving queues.

use std::time::{Duration, Instant};

use tidelog_testkit::free_addresses;

use crate::broker::Broker;
use crate::shell::{Run, Shell};

#[test]
fn flags_set_the_configs_of_a_queue() {
    let broker = Broker::with_queue("", "--attempts 7 --backoff 2s..5m --lock 45 --order key --ttl 1h --rate 30/min");
    let configs = || {
        let configs = broker.json("queue describe emails", "config");
        let own = configs.iter().filter(|config| config["source"] == "queue");
        own.map(|config| format!("{}={}", config["key"], config["value"]).replace('"', ""))
            .collect::<Vec<_>>()
            .join(" ")
    };
    let expected =
        "attempts_max=7 backoff_max_ms=300000 backoff_ms=2000 lock_ms=45000 order=key rate=0.5 ttl_ms=3600000";
    assert_eq!(configs(), expected);
    let altered = broker.done("queue alter emails --priority -c lock_ms= -c order=");
    assert!(altered.contains("lock_ms changed from 45000 (45 seconds) to 30000 (30 seconds)"), "{altered}");
    assert_eq!(configs(), expected.replace("lock_ms=45000 order=key", "priority=true"));
    broker.refuses("queue alter emails --lock 1ms", "lock_ms");
    assert_eq!(broker.column("queue create emails --topic orders", "queue", "created"), [false]);

    for (verb, state) in [("pause", "paused"), ("resume", "active")] {
        broker.done(&format!("queue {verb} emails"));
        assert_eq!(broker.column("queue list", "queue", "state"), [state]);
    }
    assert_eq!(broker.column("queue list --all", "queue", "queue"), ["emails", "emails.dlq"]);
    let shell = Shell::with(&format!("complete=bash bootstrap={}", broker.address));
    let mut complete = shell.command("-- tidelog queue pause em");
    let completed = Run::of(complete.env("_CLAP_COMPLETE_INDEX", "3").env("_CLAP_IFS", "\n"));
    assert_eq!(completed.stdout.lines().next(), Some("emails"), "{completed:?}");

    broker.done("queue delete emails");
    for line in ["describe emails", "alter emails --lock 9", "consume emails", "dlq emails", "status emails/0/0"] {
        broker.refuses(&format!("queue {line}"), "there is no queue emails");
    }
    broker.refuses("queue create emails --topic missing", "there is no topic missing");
}

#[test]
fn the_start_and_the_filter_select_the_records_of_a_queue() {
    let broker = Broker::start();
    broker.done("topic create orders -p 1");
    let time = "2026-03-01T00:00:00Z";
    let records = "1000000000000 order.eu.created a\n1000000000000 order.eu.paid b\n1772347080000 refund c\n";
    broker.produce("orders -f '%T %k %v'", records);
    broker.done("consume orders -g billing -o start -n 1");
    assert!(broker.done("group list").lines().next().unwrap().ends_with("OLDEST WAITS"));
    for (name, flags, skipped, expected) in [
        ("bound", "--start earliest --binding order.*.created", 0, "a\n"),
        ("filtered", "--start earliest --filter 'value == \"b\"'", 0, "b\n"),
        ("rest", "--start earliest --unroutable", 0, "c\n"),
        ("moved", "--from-group billing", 1, "b\nc\n"),
        ("recent", &format!("--start @{time}"), 2, "c\n"),
    ] {
        let create = format!("queue create {name} --topic orders --dead-letter-topic none {flags}");
        assert_eq!(broker.column(&create, "queue", "skipped"), [skipped], "{name}");
        assert_eq!(broker.done(&format!("queue records {name} -f %v\\n")), expected, "{name}");
    }
    assert!(broker.done("queue create late --topic orders").contains("it skips 3 existing records"));

    assert_eq!(broker.column("group list", "group", "group"), ["billing"]);
    assert_eq!(broker.column("group list", "queue", "kind"), ["queue"; 6]);
    let groups = broker.done("group list");
    let kinds: Vec<&str> = groups.lines().filter_map(|line| line.split(' ').next_back()).collect();
    assert_eq!(kinds[..3], ["KIND", "consumer", "queue"]);
    assert_eq!(broker.done("group list --kind consumer").lines().count(), 2);
    broker.refuses("group describe late", "run: tidelog queue describe late");
}

#[test]
fn seek_and_replay_deliver_records_again_unless_they_are_dry_runs() {
    let broker = Broker::with_queue("", "");
    broker.produce("orders", (0..120).map(|number| format!("{number}\n")).collect::<String>());
    let unsettled = || broker.column("queue records emails", "record", "offset");
    let table = broker.run("queue records emails");
    assert!(table.stdout.lines().count() == 101 && table.stderr.contains("only the first 100"), "{table:?}");
    assert_eq!(broker.done("queue records emails -o 5:9 --filter 'value != 6' -n 2 -f %v,"), "5,7,");
    assert_eq!(broker.take("emails", 120).len(), 120);

    let replay = "queue replay emails --from 3 --to 8 --filter 'value > 5'";
    assert_eq!(broker.column(&format!("{replay} --dry-run"), "record", "offset"), [6, 7]);
    assert_eq!(broker.column("queue seek emails --to -4 --dry-run", "partition", "unsettled_after"), [4]);
    assert!(unsettled().is_empty());
    assert_eq!(broker.column(replay, "replayed", "changed"), [2]);
    assert_eq!(unsettled(), [6, 7]);

    broker.done("queue seek emails --to 116");
    let started = Instant::now();
    assert_eq!(broker.done("queue consume emails -n 4 --rate 5 -f %o,"), "116,117,118,119,");
    assert!(started.elapsed() > Duration::from_millis(550));
    assert_eq!(broker.done("queue consume emails --idle-timeout 100ms"), "");
}

#[test]
fn invalid_flags_are_usage_errors() {
    let [nowhere] = free_addresses();
    for (line, expected) in [
        ("create q -t t --backoff 10m..1s", "longer than the maximum"),
        ("create q -t t --start soon", "allowed are earliest, latest and @TIME"),
        ("create q -t t --start earliest --from-group g", "cannot be used with"),
        ("create q -t t --lock 5s -c lock_ms=9s", "lock_ms is set by a flag and by --config"),
        ("alter q", "nothing to alter"),
        ("records q --state lost", "possible values"),
        ("records q -f %v --output json", "exclude each other"),
        ("replay q --from 9 --to 5", "--to is before --from"),
        ("dlq q drop", "required"),
        ("dlq q --filter key redrive", "follow the command"),
        ("dlq q show 7", "TOPIC/PARTITION@OFFSET"),
        ("submit q", "the task has no value"),
        ("submit q -v a --priority 10", "from 0 to 9"),
        ("consume q --rate 0", "a rate is"),
        ("consume q --result", "--exec"),
    ] {
        let run = Shell::at(&nowhere).run(&format!("queue {line}"));
        assert!(run.code == 2 && run.stderr.contains(expected), "{line}: {run:?}");
    }
}
