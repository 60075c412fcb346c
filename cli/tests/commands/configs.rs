//! Configs of brokers: `config check` and `serve` accept and reject the same configs.

use serde_json::json;
use tidelog_testkit::memory_dir;

use crate::broker::{Broker, serve};
use crate::shell::{Run, Shell};

/// Runs `config check` on a file, with `settings` as environment variables.
fn check(file: &str, settings: &str) -> Run {
    let dir = memory_dir();
    let path = dir.path().join("tidelog.toml");
    std::fs::write(&path, file).unwrap();
    Shell::with(settings).run(&format!("config check --output json --config {}", path.display()))
}

#[test]
fn a_broker_ignores_the_variables_of_a_kubernetes_service_with_its_name() {
    let links = "service_host=10.0.0.1 service_port_grpc=7420 port=tcp://10.0.0.1:7420 port_7420_tcp_proto=tcp";
    let broker = Broker::with(links);
    broker.done("topic create t -c retention.ms=7d -c max.message.bytes=2MiB");
    let described = broker.json("topic describe t", "config");
    let value = |key: &str| described.iter().find(|config| config["key"] == key).unwrap()["value"].clone();
    assert_eq!((value("retention_ms"), value("batch_bytes_max")), (json!("604800000"), json!("2097152")));
    let refused = broker.run("topic create u -c min.insync.replicas=2");
    assert!(refused.code != 0 && refused.stderr.contains("a majority of the replicas"), "{refused:?}");

    let checked = check("data_dir = 'd'", links);
    assert!(checked.code == 0 && checked.stderr.contains("TIDELOG_SERVICE_HOST is ignored"), "{checked:?}");
}

#[test]
fn config_check_rejects_the_configs_that_serve_rejects() {
    for (config, reason) in [
        ("rack = 'eu west 1'", "a rack is 1 to 64 characters"),
        ("advertise = '0.0.0.0:7420'", "it stands for all interfaces"),
        ("alert_webhook = 'https://ana@hooks.example.org/x'", "must not hold a user name"),
        ("tls_client_ca_file = 'ca.pem'", "no effect unless tls is set"),
        ("[topic]\nretention_ms = '7x'", "a duration such as 90s or 7d"),
    ] {
        check(&format!("data_dir = 'd'\n{config}"), "").is_refused(reason);
        let dir = memory_dir();
        let file = dir.path().join("tidelog.toml");
        std::fs::write(&file, config).unwrap();
        Run::of(serve(&dir.path().join("data"), "").arg("--config").arg(&file)).is_refused(reason);
    }
    check("data_dir = 'd'", "log_format=xml").is_refused("is not a format");
}

/// Regression test: values up to 10,000 passed the check, although no topic can have more than 4,096 partitions.
#[test]
fn too_many_default_partitions_fail_the_check_and_the_start() {
    assert_eq!(check("data_dir = 'd'", "num_partitions=4096").code, 0);
    check("data_dir = 'd'", "num_partitions=4097").is_refused("to 4096");
    let dir = memory_dir();
    Run::of(&mut serve(&dir.path().join("data"), "num_partitions=4097")).is_refused("to 4096");
}

#[test]
fn config_check_writes_json_values_with_their_types() {
    let listed = "listen = 7000\njoin = ['a', 'b:1']\nalert_webhook = 'http://h/sesame'";
    let checked = check(&format!("data_dir = 'd'\n{listed}\n[topic]\nretention_ms = '7d'"), "");
    let object = &checked.objects_of("configs")[0];
    assert_eq!(object["configs"]["num_partitions"], "1", "the member configs keeps its strings, for compatibility");
    let values = &object["values"];
    assert_eq!((&values["num_partitions"], &values["console"]), (&json!(1), &json!(true)));
    assert_eq!(values["topic"], json!({ "retention_ms": 604_800_000 }));
    assert!(!checked.stdout.contains("sesame"), "{}", checked.stdout);
}

#[test]
fn cluster_config_shows_what_it_would_delete_and_outlasts_a_restart() {
    let broker = Broker::with("topic_retention_ms=none");
    broker.done("topic create plain");
    broker.done("topic create own -c retention_ms=1d");
    for topic in ["plain", "own"] {
        broker.produce(topic, "a\nb\n");
    }
    let retention = |broker: &Broker| {
        let configs = broker.json("cluster config list", "config");
        configs.into_iter().find(|config| config["key"] == "retention_ms").unwrap()["value"].clone()
    };
    let preview = broker.done("cluster config set retention_ms=0 --dry-run");
    assert_eq!(preview, "topic plain loses 2 records to retention_ms\nnothing was changed: this was a dry run\n");
    broker.refuses("cluster config set retention_ms=1h segment_ms=soon", "soon");
    assert_eq!(retention(&broker), "none");

    broker.done("cluster config set retention.ms=30d");
    let broker = Broker::again(broker.end(rustix::process::Signal::KILL).1);
    assert_eq!(retention(&broker), "2592000000");
    broker.done("cluster config reset retention_ms");
    assert_eq!(retention(&broker), "none", "the restart has left the key out, which keeps no less");
}

#[test]
fn a_dead_letter_topic_follows_a_raised_batch_limit() {
    let broker = Broker::start();
    broker.done("topic create t");
    broker.done("queue create q --topic t");
    broker.done("topic alter t -c batch_bytes_max=12000000");
    assert!(broker.done("topic describe q.dlq --output json").contains("17760256"));
}
