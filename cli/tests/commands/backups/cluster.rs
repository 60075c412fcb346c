//! `backup --cluster` and `restore --cluster` on open brokers.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::{Value, json};
use tidelog_testkit::poll;

use crate::broker::Broker;

fn assert_private(path: &Path) {
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
    for entry in fs::read_dir(path).into_iter().flatten() {
        assert_private(&entry.unwrap().path());
    }
}

fn import(broker: &Broker, definitions: &Value) {
    broker.done(&format!("amqp import {}", broker.file("definitions.json", definitions.to_string())));
}

fn take(broker: &Broker, queue: &str) -> String {
    broker.done(&format!("queue consume {queue} -n 1 --idle-timeout 30"))
}

#[test]
fn a_restored_cluster_has_the_same_definitions_and_resumes_at_the_same_records() {
    let from = Broker::start();
    from.done("cluster config set retention_ms=30d");
    from.done("topic create orders -p 1 -c headers_max=50");
    from.done("topic create empty -p 2 -c cleanup_policy=compact");
    from.done("queue create emails --topic orders --backoff 1h");
    from.done("queue schedule create emails leap '0 0 29 2 *' -v task");
    from.produce("orders", "done\ndead\n");
    take(&from, "emails");
    from.run("queue consume emails -n 1 --exec 'exit 65'");
    poll("the dead letter is written", || from.json("queue dlq emails", "dead_letter").pop());
    from.produce("orders", "waiting\n");
    from.done("consume orders --group billing -o start -n 2");
    from.done("topic delete-records orders/0 --before 1");
    for line in
        ["role create team --prefix team.", "user create ana --role team --no-password", "quota set ana --produce 1MiB"]
    {
        assert_eq!(from.run(line).code, 0, "{line}");
    }
    let dir = from.path("backup");
    assert!(from.done(&format!("backup --cluster {dir}")).contains("[3/3] topic orders: 2 records"));
    assert_private(Path::new(&dir));
    from.refuses(&format!("restore --cluster {dir}"), "the cluster has topic emails.dlq, topic empty");

    let to = Broker::start();
    let orders = to.json(&format!("restore --cluster {dir}"), "partition").pop().unwrap();
    assert_eq!([&orders["old_log_end_offset"], &orders["log_end_offset"]], [3, 2]);
    for line in ["export", "acl export", "cluster config list"] {
        assert_eq!(to.done(line), from.done(line), "{line}");
    }
    assert_eq!(to.done("consume orders --group billing -n 1"), "waiting\n");
    assert_eq!(take(&to, "emails"), "waiting\n");
    assert_eq!(take(&to, "emails.dlq"), "dead\n");

    let single = Broker::start();
    single.refuses(&format!("restore orders {dir}"), "is the backup of a cluster");
    single.refuses(&format!("restore --cluster {dir}/topics/orders"), "is the backup of one topic");
    single.done(&format!("restore orders {dir}/topics/orders --queues"));
    assert_eq!(take(&single, "emails.dlq"), "dead\n");
}

#[test]
fn amqp_queues_keep_their_messages_and_policies_also_under_other_native_names() {
    let from = Broker::start();
    from.done("topic create native -p 1");
    from.done("queue create native --topic native");
    // Both have the usual name `shop.work`, and a restore declares them in the other order.
    import(&from, &json!({ "queues": [{ "vhost": "shop", "name": "work" }] }));
    let limit = json!({ "max-length": 1, "dead-letter-exchange": "amq.fanout" });
    let definitions = json!({
        "queues": [
            { "vhost": "/", "name": "shop.work" },
            { "vhost": "/", "name": "native" },
            { "vhost": "shop", "name": "dead", "arguments": { "x-expires": 3_600_000 } },
        ],
        "bindings": [{ "vhost": "shop", "source": "amq.fanout", "destination": "dead", "destination_type": "queue" }],
        "policies": [
            { "vhost": "shop", "name": "short", "pattern": "work", "definition": limit },
            { "vhost": "/", "name": "unused", "pattern": "native", "definition": { "max-length": 1 } },
        ],
    });
    import(&from, &definitions);
    let listed = |broker: &Broker, name: &str| {
        broker.json("amqp list", "queue").into_iter().find(|it| it["queue"] == name).unwrap()
    };
    let native = |broker: &Broker, name: &str| listed(broker, name)["native_name"].as_str().unwrap().to_owned();
    for name in ["work", "shop.work", "native"] {
        from.produce(&native(&from, name), name);
    }
    let dir = from.path("backup");
    from.done(&format!("backup --cluster {dir}"));

    let to = Broker::start();
    let report = to.done(&format!("restore --cluster {dir}"));
    assert!(report.contains("the native name shop.work, which is now"), "{report}");
    assert_eq!(to.done("amqp export"), from.done("amqp export"));
    assert_eq!(listed(&to, "native")["policy"], Value::Null);
    for name in ["shop.work", "native"] {
        assert_eq!(take(&to, &native(&to, name)).trim(), name);
    }
    to.produce(&native(&to, "work"), "newer");
    assert_eq!(take(&to, "shop.dead"), "work\n");
}

#[test]
fn a_dry_run_reports_the_differences_of_the_restore_and_changes_nothing() {
    let from = Broker::start();
    from.done("topic create orders -p 1");
    from.produce("orders", "a\nb\n");
    assert_eq!(from.run("topic delete-records orders/0 --before 1 --yes").code, 0);
    assert_eq!(from.run_with_input("user create ana --password-stdin", "sesame-of-the-user-ana").code, 0);
    let dir = from.path("backup");
    from.done(&format!("backup --cluster {dir}"));

    let to = Broker::start();
    let report =
        |flags| to.run(&format!("restore --cluster {dir} {flags} --output json")).objects_of("change_at_switch");
    let planned = report("--dry-run");
    assert_eq!(to.json("topic list", "topic"), [Value::Null; 0]);
    let special = planned.iter().filter(|it| it["kind"] != "not-saved");
    let special: Vec<_> = special.map(|it| json!([it["kind"], it["topics"]])).collect();
    assert_eq!(special, [json!(["offsets", ["orders"]]), json!(["logins", []])]);
    assert_eq!(report(""), planned);
    to.refuses(&format!("restore --cluster {dir} --dry-run"), "topic orders");
}

/// Regression: a changed config made the restore take the topic for one that no declaration had created.
#[test]
fn a_restored_amqp_queue_owns_its_topic_whatever_its_configs() {
    let from = Broker::start();
    import(&from, &json!({ "queues": [{ "vhost": "/", "name": "work" }] }));
    assert_eq!(from.run("topic alter work -c queue_hold_max_ms=3000d").code, 0);
    let dir = from.path("backup");
    from.done(&format!("backup --cluster {dir}"));
    let to = Broker::start();
    to.done(&format!("restore --cluster {dir}"));
    assert_eq!(to.run("export --only topics").stdout.trim(), "", "the topic belongs to AMQP");
}

#[test]
fn a_damaged_backup_is_refused_before_anything_changes() {
    let from = Broker::start();
    from.done("topic create a -p 1");
    from.done("topic create z -p 1");
    from.done("queue create jobs --topic z");
    from.produce("z", "payload\n");
    let dir = from.path("backup");
    from.done(&format!("backup --cluster {dir}"));

    let to = Broker::start();
    let restore = format!("restore --cluster {dir}");
    for (file, word) in [
        ("cluster.json", "audit"),
        ("access.json", "export"),
        ("amqp.json", "Tidelog"),
        ("topics/z/backup.json", "delete"),
        ("topics/z/queues.json", "jobs"),
        ("topics/z/0.log", "payload"),
    ] {
        let path = format!("{dir}/{file}");
        let whole = fs::read(&path).unwrap();
        let mut flipped = whole.clone();
        flipped[whole.windows(word.len()).position(|bytes| bytes == word.as_bytes()).unwrap()] ^= 1;
        fs::write(&path, flipped).unwrap();
        to.refuses(&restore, file);
        fs::write(&path, "").unwrap();
        to.refuses(&restore, file.trim_end_matches("/0.log"));
        fs::remove_file(&path).unwrap();
        to.refuses(&restore, file);
        fs::write(&path, whole).unwrap();
    }
    assert_eq!(to.json("topic list", "topic"), [Value::Null; 0]);

    let path = format!("{dir}/cluster.json");
    fs::write(&path, format!("\u{feff}{}", fs::read_to_string(&path).unwrap().replace('\n', "\r\n"))).unwrap();
    to.done(&restore);
}
