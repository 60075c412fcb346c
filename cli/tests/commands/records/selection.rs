//! Which records `consume`, `replay` and `route` select, and what they say about the others.

use crate::broker::Broker;

/// Regression test: a filter on fields passed Avro values without a word.
#[test]
fn a_filter_names_the_values_that_are_not_json() {
    let broker = Broker::start();
    broker.done("topic create t -p 1");
    broker.done("topic create out -p 1");
    // Each record is a batch, which a broker can leave out.
    for value in ["{\"paid\":false}", "\0\0\0\0\x01\x01", "{\"paid\":true}"] {
        broker.produce("t -f %v", value);
    }
    for command in ["consume t -o :end", "consume t --last 5", "replay t", "route r --from t --into out --exit-at-end"]
    {
        let line = format!("{command} --filter 'value.paid == true'");
        broker.refuses(&format!("{line} --on-unreadable fail"), "t/0 offset 1: cannot read the value");
        let run = broker.run(&line);
        assert!(run.code == 0 && run.stdout.lines().count() == 1, "{run:?}");
        assert!(run.stderr.contains("t/0 offset 1") && run.stderr.contains("1 unreadable record was"), "{run:?}");
    }
    let offsets = |flag| broker.run(&format!("consume t -o :end -f %o --filter 'value.paid != true' {flag}")).stdout;
    assert_eq!(["", "--on-unreadable skip", "--on-unreadable keep"].map(offsets), ["01", "0", "01"]);
    assert_eq!(broker.done("consume t -o :end --filter 'key and value.paid'"), "");
}

#[test]
fn a_group_exits_at_the_end_and_resumes_there() {
    let broker = Broker::start();
    broker.done("topic create t -p 2");
    broker.produce("t -p 0", "a\nb\n");
    broker.produce("t -p 0 --atomic", "b\n");
    assert_eq!(broker.done("consume t -g g -o start --exit-at-end --filter 'value == \"a\"'"), "a\n");
    broker.produce("t -p 1", "c\n");
    assert_eq!(broker.done("consume t -g g --exit-at-end"), "c\n");
}

#[test]
fn a_tail_follows_new_partitions() {
    let broker = Broker::start();
    broker.done("topic create t -p 1");
    broker.produce("t", "old\n");
    let mut tail = broker.spawn("consume t -o start -n 2");
    let mut lines = tail.lines();
    assert_eq!(lines.next().unwrap(), "old");
    assert_eq!(broker.run("topic add-partitions t 2").code, 0);
    broker.produce("t -p 1", "new\n");
    assert_eq!(lines.next().unwrap(), "new");
}

#[test]
fn lines_that_are_not_records_are_pointed_out() {
    let broker = Broker::start();
    broker.done("topic create t -p 1");
    broker.run_with_input("produce t --atomic", "[\n  {}\n]\n").is_refused("jq -c '.[]'");
    assert!(broker.run_with_input("produce t", "[{},{}]\n").stderr.contains("array becomes one record"));
    broker.produce("t --whole-files", "a\nb");
    let run = broker.run(&format!("replay t --into file:{}", broker.path("copy")));
    assert!(run.stderr.contains("offset 1: the value has a line break"), "{run:?}");
}

#[test]
fn a_filter_finds_the_last_record_although_timestamps_fall() {
    let broker = Broker::start();
    broker.done("topic create t -p 1");
    broker.done("topic alter t -c retention_ms=none");
    broker.produce(r"t -f '%T %v\n'", "1700000003000 a\n1700000002000 a\n1700000001000 a\n1700000000000 b\n");
    assert_eq!(broker.done(r#"consume t --last 1 -f %o --filter 'value == "a"'"#), "2");
}
