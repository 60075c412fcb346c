//! `topic`: creating, changing and deleting topics.

mod calls;
mod definitions;
mod losses;
mod tiered;

use serde_json::json;

use crate::broker::Broker;

/// Returns the effective value of a topic's config.
pub(crate) fn config(broker: &Broker, topic: &str, key: &str) -> serde_json::Value {
    let configs = broker.json(&format!("topic describe {topic}"), "config");
    configs.iter().find(|config| config["key"] == key).unwrap()["value"].clone()
}

#[test]
fn topics_are_created_listed_altered_and_deleted() {
    let broker = Broker::start();
    assert_eq!(broker.done("topic list"), "TOPIC  PARTITIONS  REPLICAS  ID\n");
    let created = broker.done("topic create orders -p 6 -c retention_ms=60000");
    assert_eq!(created, "topic orders has 6 partitions, 1 replica each (3 once there are 3 brokers)\n");
    assert_eq!(broker.done("topic create small -r 1"), "topic small has 1 partition, 1 replica each\n");
    let wanted = |topic| broker.json(&format!("topic describe {topic}"), "topic")[0]["replicas_wanted"].clone();
    assert_eq!(["orders", "small"].map(wanted), [json!(3), json!(null)]);

    let listed = broker.run("topic list --output json").objects();
    let listed: Vec<_> = listed.iter().map(|topic| json!([topic["name"], topic["partition_count"]])).collect();
    assert_eq!(listed, [json!(["orders", 6]), json!(["small", 1])]);

    let retention = || {
        let configs = broker.json("topic describe orders", "config");
        let config = configs.iter().find(|config| config["key"] == "retention_ms").unwrap();
        json!([config["value"], config["source"]])
    };
    assert_eq!(retention(), json!(["60000", "topic"]));
    broker.done("topic alter orders -c retention_ms=1000 -c segment_bytes=2097152");
    assert_eq!(retention(), json!(["1000", "topic"]));
    broker.done("topic alter orders -c retention_ms=");
    assert_eq!(retention()[1], "default");

    assert_eq!(broker.done("topic add-partitions orders 8"), "topic orders has 8 partitions\n");
    let text = broker.done("topic describe orders");
    assert!(text.starts_with("topic orders (") && text.contains("\n7          1"), "{text}");

    let deleted = broker.done("topic delete orders");
    assert_eq!(deleted, format!("topic orders is deleted from the cluster at {}\n", broker.address));
    broker.refuses("topic describe orders", "there is no topic orders; to create it, run: tidelog topic create orders");
}

#[test]
fn records_before_an_offset_are_deleted() {
    let broker = Broker::start();
    broker.done("topic create t -p 2");
    broker.produce("t -p 1", (0..100).map(|line| format!("{line}\n")).collect::<String>());
    let starts_at = |offset| format!("t/1 starts at offset {offset} now, in the cluster at {}\n", broker.address);
    assert_eq!(broker.done("topic delete-records t/1 --before 40"), starts_at(40));
    assert_eq!(broker.done("consume t -p 1 -o :end -n 1 -f %o=%v"), "40=40");
    let too_early = broker.run("consume t -p 1 -o 39:42 -f '%o '");
    assert_eq!((too_early.code, too_early.stdout.as_str()), (0, "40 41 "), "{}", too_early.stderr);
    assert!(too_early.stderr.contains("1 offset at the start of the range was deleted"), "{}", too_early.stderr);
    assert_eq!(broker.done("topic delete-records t/1 --before end"), starts_at(100));
    assert_eq!(broker.run("topic delete-records t/1 --before 101").code, 1);
    broker.refuses("topic delete-records t/2 --before 1", "topic t has no partition 2; its partition count is 2");
}

#[test]
fn errors_name_the_rejected_value() {
    let broker = Broker::start();
    broker.done("topic create there");
    let long = format!("topic create {}", "x".repeat(250));
    for (line, expected) in [
        ("topic create there", "there: TOPIC_ALREADY_EXISTS"),
        (&long, "249"),
        ("topic create no/slash", "no/slash"),
        ("topic create t -p 0", "topic t: "),
        ("topic create t -r 3", "topic t: "),
        ("topic create t -c retention=5", "retention"),
        ("topic create t -c retention_ms=long", "long"),
        ("topic alter there -c retention_ms=-7", "-7"),
        ("topic alter missing -c retention_ms=7", "there is no topic missing"),
        ("topic add-partitions there 1", "topic there: "),
        ("topic add-partitions missing 2", "there is no topic missing"),
        ("topic delete missing", "there is no topic missing"),
        ("topic delete-records missing/0 --before 1", "there is no topic missing"),
    ] {
        broker.refuses(line, expected);
        assert!(broker.run(line).stderr.starts_with("error: "), "{line}");
    }
}
