//! Checks that the JSON fields and HTTP routes of the last release still exist.

use std::collections::BTreeSet;

use serde_json::Value;
use tidelog_testkit::poll;

use crate::broker::Broker;
use crate::dev_cluster::DevCluster;
use crate::http::get;
use crate::queues::amqp;
use crate::sample_log::files;
use crate::transactions;

#[path = "../../../tests/compat/promised.rs"]
mod promised;

/// Every command that writes JSON. The order matters: earlier commands create the data for later ones. `DIR` is a
/// placeholder for a directory.
const COMMANDS: [(&str, &str); 86] = [
    ("topic create", "t -p 2 -c retention_ms=none"),
    ("topic create", "u -p 1 -r 1"),
    ("produce", "t -p 0 -k k -H a:b -v one"),
    ("produce", "t -p 0 -v two"),
    ("consume", "t -o :end"),
    ("consume", "t --group g -o start -n 1"),
    ("replay", "t --from start --to end --into file:DIR/replayed"),
    ("replay", "t --from start --to end --into topic:again"),
    ("route", "r --from t --into again --exit-at-end"),
    ("backup", "t DIR/backup"),
    ("restore", "restored DIR/backup"),
    ("topic list", ""),
    ("topic describe", "t"),
    ("topic alter", "t -c segment_ms=100000"),
    ("topic add-partitions", "t 3"),
    ("topic delete-records", "t/0 --before end"),
    ("topic delete", "again"),
    ("queue create", "q --topic u"),
    ("queue alter", "q --attempts 1"),
    ("queue pause", "q"),
    ("queue resume", "q"),
    ("queue submit", "q -k k -v one"),
    ("queue records", "q"),
    ("queue consume", "q -n 1 --exec false"),
    ("queue status", "q/0/0"),
    // This command blocks until the dead letter exists. Later commands need that dead letter.
    ("consume", "q.dlq -o start -n 1"),
    ("queue list", ""),
    ("queue describe", "q"),
    ("queue dlq", "q redrive --dry-run"),
    ("queue dlq", "q drop --all"),
    ("queue replay", "q --from start"),
    ("queue seek", "q --to start"),
    ("queue cancel", "q/0/0"),
    ("queue purge", "q"),
    ("group list", ""),
    ("queue delete", "q"),
    ("topic delete", "q.dlq"),
    ("group describe", "g"),
    ("group seek", "g --to start --dry-run"),
    ("group seek", "g --to start"),
    ("top", "--rounds 1"),
    ("group delete", "g"),
    ("bench produce", "--duration 1 --warm-up 0 --rate 50 --topic measured --keep"),
    ("bench consume", "--duration 1 --rate 50 --topic measured"),
    ("bench e2e", "--duration 1 --warm-up 0 --rate 50"),
    ("role create", "team --prefix team."),
    ("role list", ""),
    ("user create", "ana --role team"),
    ("user alter", "ana --add-role reader"),
    ("user list", ""),
    ("acl allow", "ana read topic:t"),
    ("acl deny", "ana write topic:t"),
    ("acl check", "ana read topic:t"),
    ("acl list", ""),
    ("quota set", "ana --fetch 20MiB"),
    ("quota list", ""),
    ("quota remove", "ana"),
    ("token create", "ana"),
    ("token list", ""),
    ("user delete", "ana"),
    ("role delete", "team"),
    ("cluster upgrade", ""),
    ("cluster members", ""),
    ("cluster health", ""),
    ("cluster transfer-leader", "t/0"),
    ("cluster rebalance", ""),
    ("cluster reassign", "u/0 3"),
    ("cluster reassign", "u/0 1"),
    ("cluster bundle", "--to DIR/bundle.tar.gz"),
    ("alert list", ""),
    ("context add", "c 127.0.0.1:7420"),
    ("context list", ""),
    ("context use", "c"),
    ("context remove", "c"),
    ("config print-default", ""),
    ("config check", "--config DIR/tidelog.toml"),
    ("completions", "bash"),
    ("dev cut", "1 2"),
    ("dev status", ""),
    ("dev heal", ""),
    ("dev pause", "3"),
    ("dev resume", "3"),
    ("dev restart", "3"),
    ("dev kill", "3"),
    ("cluster health", ""),
    ("cluster replace", "3"),
];

/// Commands that need an open transaction.
const IN_TRANSACTION: [(&str, &str); 6] = [
    ("topic describe", "t"),
    ("transaction list", ""),
    ("transaction describe", "import"),
    ("transaction abort", "import"),
    ("transaction describe", "import"),
    ("transaction delete", "import"),
];

/// Commands that run after the brokers are stopped. `LOG` is the directory of a partition, and `FIRST` its first
/// segment.
const OFFLINE: [(&str, &str); 8] = [
    ("log dump", "LOG/FIRST.log --records"),
    ("log dump", "LOG/FIRST.index"),
    ("log dump", "LOG/FIRST.timeindex"),
    ("log dump", "LOG/checkpoint"),
    ("log verify", "LOG"),
    ("log export", "LOG DIR/0.log"),
    ("cluster recover", "--data-dir DIR/.local/share/tidelog/dev/broker-1 --accept-loss"),
    ("dev purge", "--yes"),
];

/// Adds the path and type of each field in a JSON value to `found`.
fn fields(place: &str, value: &Value, found: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Object(object) => {
            return object.iter().for_each(|(name, value)| fields(&format!("{place}.{name}"), value, found));
        }
        Value::Array(elements) => {
            elements.iter().for_each(|element| fields(&format!("{place}[]"), element, found));
            "array"
        }
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
    };
    found.insert(format!("{place} {kind}"));
}

#[test]
fn every_released_json_field_exists() {
    let cluster = DevCluster::up(3);
    let home = cluster.home.path().to_str().unwrap();
    std::fs::write(cluster.home.path().join("tidelog.toml"), "data_dir = \"d\"\n").unwrap();
    let (mut found, mut failed) = (BTreeSet::new(), Vec::new());
    let mut run = |(command, rest): (&str, &str), log: &str| {
        let line = format!("{command} {} --output json", rest.replace("DIR", home).replace("LOG", log));
        // On a busy machine, a bench of a second can end before its first record, and then reports no latencies.
        let is_empty_bench = |object: &Value| object["type"] == "bench" && object["latency_ms"].is_null();
        let run = poll(&line, || Some(cluster.run(&line)).filter(|run| !run.objects().iter().any(is_empty_bench)));
        if ![0, 10].contains(&run.code) {
            failed.push(format!("{line}: {}", run.stderr));
        }
        for object in run.objects() {
            fields(&format!("{command}: {}", object["type"].as_str().unwrap_or("record")), &object, &mut found);
        }
    };
    let (create, others) = COMMANDS.split_at(2);
    create.iter().for_each(|command| run(*command, ""));
    let connection = amqp::subscribe(cluster.bootstrap().split(',').next().unwrap());
    poll("the AMQP queue is bound", || cluster.json("amqp list", "binding").pop());
    run(("amqp list", ""), "");
    drop(connection);
    drop(transactions::open(&cluster, "undecided"));
    IN_TRANSACTION.iter().chain(others).for_each(|command| run(*command, ""));
    let id = cluster.json("topic describe restored", "topic")[0]["id"].as_str().unwrap().to_owned();
    run(("dev down", ""), "");
    let log = cluster.data_dir().join("broker-1").join(id).join("0");
    let first = files(&log, "log")[0].file_stem().unwrap().to_str().unwrap().to_owned();
    for (command, rest) in OFFLINE {
        run((command, &rest.replace("FIRST", &first)), log.to_str().unwrap());
    }
    assert!(failed.is_empty(), "{failed:#?}");
    // An optional field may happen to be null in this run, so null matches any type.
    let known = found.clone();
    promised::check("json", &found, |line| {
        line.rsplit_once(' ').is_some_and(|(place, kind)| {
            kind == "null" && known.iter().any(|line| line.starts_with(&format!("{place} ")))
                || known.contains(&format!("{place} null"))
        })
    });
}

#[test]
fn every_released_http_route_exists() {
    let broker = Broker::start();
    broker.done("topic create t");
    broker.done("produce t -v one");
    broker.done("consume t --group g -o start -n 1");
    broker.done("queue create q --topic t");
    let routes = [
        "/",
        "/?section=health",
        "/metrics",
        "/health/live",
        "/health/ready",
        "/topics",
        "/topics/t",
        "/topics/t?from=start&partition=0&filter=key+%3D%3D+%22a%22&as=hex",
        "/topics/t?next=0:0",
        "/topics/t?section=throughput",
        "/groups",
        "/groups/g",
        "/groups/g?to=start&topics=t",
        "/queues",
        "/queues/q",
        "/queues/q/dlq",
        "/queues/q/tasks/0/0",
        "/amqp",
        "/transactions",
        "/brokers",
        "/alerts",
        "/users",
        "/console.css",
        "/console.js",
        "/icon.svg",
    ];
    let answered = |route: &str| get(&broker.http_address, route, "localhost").0 == 200;
    let found = routes.into_iter().filter(|route| answered(route)).map(str::to_owned).collect();
    promised::check("route", &found, answered);
}
