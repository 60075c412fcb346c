//! Committed offsets are checked against the log.

use serde_json::{Value, json};

use crate::broker::Broker;
use crate::shell::Run;

/// Starts a broker with a topic of 100 records.
fn start() -> Broker {
    let broker = Broker::start();
    broker.done("topic create t");
    broker.produce("t", (0..100).map(|number| format!("{number}\n")).collect::<String>());
    broker
}

/// Runs `group seek --from-file` twice, first with `--dry-run` and then without. Both runs must have the same result.
fn seek(broker: &Broker, text: &str) -> Run {
    let seek = format!("group seek g --output json --from-file {}", broker.file("offsets", text));
    let (planned, done) = (broker.run(&format!("{seek} --dry-run")), broker.run(&seek));
    assert_eq!((planned.code, &planned.stderr), (done.code, &done.stderr), "{text}");
    assert_eq!(planned.stdout.replace("\"is_set\":false", "\"is_set\":true"), done.stdout, "{text}");
    done
}

#[test]
fn offsets_after_the_log_are_rejected_and_offsets_before_it_are_raised() {
    let broker = start();
    for (text, message) in [
        ("t,0,101", "t/0: OFFSET_OUT_OF_RANGE: offset 101 is beyond the log end, which is 100"),
        ("t,7,1", "topic t has 1 partition, numbered from 0; 7 is none of them"),
        ("nowhere,0,1", "there is no topic nowhere"),
    ] {
        seek(&broker, text).is_refused(message);
    }
    // A rejected reset must not create the group.
    broker.refuses("group describe g", "tidelog group list");

    seek(&broker, "t,0,5");
    broker.done("topic delete-records t/0 --before 50");
    let overtaken = broker.json("group describe g", "partition").remove(0);
    assert_eq!((&overtaken["lag"], &overtaken["offset_error"]), (&json!(50), &json!("below_log_start")), "{overtaken}");
    let described = broker.done("group describe g");
    let advice = "t/0: 45 records were deleted before the group read them; to resume at the first remaining records, \
                  run: tidelog group seek g --to +0";
    assert!(described.contains(advice), "{described}");

    let raised = seek(&broker, "t,0,5").objects_of("partition").remove(0);
    assert_eq!((&raised["offset"], &raised["deleted_records"]), (&json!(50), &json!(45)), "{raised}");
    assert_eq!(broker.done("consume t --group g -n 1"), "50\n");
}

#[test]
fn saved_offsets_do_not_apply_to_a_recreated_topic() {
    let broker = start();
    broker.done("topic create u");
    seek(&broker, "t,0,70\nu,0,0");
    let before = broker.done("group describe g --output json");
    broker.done("topic delete u");
    let after = broker.run("group describe g --output json");
    // The group drops the offsets of a deleted topic asynchronously. While they remain, they must be marked as deleted
    // and have no topic name.
    let is_named = |it: &Value| it["type"] != "partition" || it["topic"].is_null() == (it["topic_deleted"] == true);
    assert!(after.objects().iter().all(is_named));
    for text in [&before, &after.stdout] {
        let file = broker.file("saved", text);
        let done = broker.run(&format!("group seek h --from-file {file}"));
        assert_eq!(done.code, 0, "{done:?}");
        assert!(done.stdout.contains("t      0") && !done.stdout.contains("\nu "), "{done:?}");
        let expected = "has no offsets for existing, selected topics";
        broker.refuses(&format!("group seek h --from-file {file} --topics u"), expected);
    }

    let file = broker.file("saved", broker.done("group describe g --output json"));
    broker.done("topic delete t");
    broker.done("topic create t");
    broker.refuses(&format!("group seek h --from-file {file}"), "t was created again with id");
}
