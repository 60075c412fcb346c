//! `tidelog dev` remembers its settings, and gives them to every broker.

use std::fs;
use std::net::TcpListener;

use serde_json::{Value, json};
use tidelog_testkit::poll;

use super::{DevCluster, free_first_port};
use crate::shell::Run;

/// Waits until the brokers report these racks. The rack is a config that `cluster members` shows for each broker.
#[track_caller]
fn has_racks(cluster: &DevCluster, expected: &Value) {
    poll(&format!("the racks are {expected}"), || {
        let members = cluster.run("cluster members --output json").objects_of("member");
        (members.iter().map(|member| member["rack"].clone()).collect::<Value>() == *expected).then_some(())
    });
}

/// Regression: a restart took its configs from the shell, so one broker differed from the others.
#[test]
fn variables_of_dev_up_outlast_the_shell() {
    let cluster = DevCluster::up_with(2, "rack=first");
    let plain = cluster.shell_with("");
    plain.done("dev restart 2");
    has_racks(&cluster, &json!(["first", "first"]));

    let restart = cluster.shell_with("rack=other").run("dev restart 2");
    assert!(restart.code == 0 && restart.stderr.contains("only this broker gets TIDELOG_RACK"), "{restart:?}");
    has_racks(&cluster, &json!(["first", "other"]));

    plain.done("dev restart 2 --set rack=own");
    has_racks(&cluster, &json!(["first", "own"]));
    assert!(plain.done("dev status").contains("broker 2 runs with other configs"));

    plain.done("dev down");
    plain.done("dev up");
    has_racks(&cluster, &json!(["first", "first"]));
    assert!(plain.done("dev status").contains("--set rack=first"));
}

/// Regression: brokers refused to start because of a variable that is not a config.
#[test]
fn variables_of_an_application_do_not_reach_the_brokers() {
    let cluster = DevCluster::up(1);
    cluster.done("dev down");
    let application = cluster.shell_with("url=127.0.0.1:7420 token=tidelog_secret node_id=7");
    let up = Run::of(application.command("dev up").env("RUST_LOG", "shop=debug"));
    assert!(up.code == 0 && up.stderr.contains("TIDELOG_URL is not passed to the brokers"), "{up:?}");
    application.done("dev restart 1");

    assert!(!fs::read_to_string(cluster.data_dir().join("dev.json")).unwrap().contains("tidelog_secret"));
    poll("all three starts are logged", || {
        (cluster.done("dev logs").matches("broker started").count() == 3).then_some(())
    });
}

/// Regression: the second `dev up` compared a relative with an absolute path, and saw another cluster.
#[test]
fn a_relative_data_directory_names_the_same_cluster_again() {
    let cluster = DevCluster::up(1);
    let pids = cluster.column("pid");
    let up = Run::of(cluster.command("dev up --data-dir .local/share/tidelog/dev").current_dir(cluster.home.path()));
    assert_eq!((up.code, cluster.column("pid")), (0, pids), "{up:?}");
    cluster.refuses(&format!("dev up --data-dir {}/other", cluster.home.path().display()), "a local cluster runs in");
}

#[test]
fn a_config_file_applies_to_all_brokers_at_dev_up_until_it_is_dropped() {
    let cluster = DevCluster::up(1);
    let file = cluster.home.path().join("dev.toml");
    fs::write(&file, "\u{feff}rack = 'first'\r\nauto_create_topics = false\r\n").unwrap();
    let up = Run::of(cluster.command("dev up --config dev.toml").current_dir(cluster.home.path()));
    assert!(up.stdout.contains("broker 1 is restarted"), "{up:?}");
    has_racks(&cluster, &json!(["first"]));
    assert_eq!(cluster.run("consume missing -o :end").code, 1, "the file overrides the defaults of dev");

    fs::write(&file, "rack = 'edited'").unwrap();
    assert!(cluster.run("dev restart 1").stderr.contains("dev.toml has changed"));
    has_racks(&cluster, &json!(["first"]));
    for (line, rack) in [
        ("dev up", json!("edited")),
        ("dev up --set rack=set", json!("set")),
        ("dev up --set rack=", json!("edited")),
        ("dev up --reset", Value::Null),
    ] {
        cluster.done(line);
        has_racks(&cluster, &json!([rack]));
    }
}

#[test]
fn invalid_settings_leave_a_running_cluster_alone() {
    let cluster = DevCluster::up(1);
    let pids = cluster.column("pid");
    let file = cluster.home.path().join("dev.toml");
    for (text, error) in [("num_partition = 3", "num_partitions"), ("join = 'h:1'", "remove join"), ("[", "dev.toml")] {
        fs::write(&file, text).unwrap();
        cluster.refuses(&format!("dev up --config {}", file.display()), error);
    }
    for (line, error) in [
        ("dev up --set num_partitions=many", "--set"),
        ("dev restart 1 --set num_partitions=many", "num_partitions"),
        ("dev up --set num_partition=3", "the nearest is num_partitions"),
        ("dev up --set broker.id=3", "for each broker"),
        ("dev up --secure", "--secure applies to a new cluster"),
    ] {
        let run = cluster.run(line);
        assert!(run.code != 0 && run.stderr.contains(error), "{line}: {run:?}");
    }
    cluster.done("dev up");
    assert_eq!(cluster.column("pid"), pids);
}

#[test]
fn chosen_ports_are_kept_or_refused_and_can_be_changed() {
    let cluster = DevCluster::not_started();
    let first = free_first_port();
    let taken = TcpListener::bind(("127.0.0.1", first + 1001)).unwrap();
    cluster.refuses(&format!("dev up -n 2 --port {first}"), &format!("listens on 127.0.0.1:{}", first + 1001));
    assert!(!cluster.data_dir().exists());
    drop(taken);

    cluster.done(&format!("dev up -n 2 --port {first}"));
    cluster.done("dev up -n 3");
    assert_eq!(cluster.bootstrap(), format!("127.0.0.1:{first},127.0.0.1:{},127.0.0.1:{}", first + 1, first + 2));
    cluster.done("topic create t");
    cluster.done("produce t --value kept");

    // Each broker but the last takes the port of another.
    cluster.done(&format!("dev up --port {}", first + 1));
    assert!(cluster.bootstrap().starts_with(&format!("127.0.0.1:{},", first + 1)));
    assert_eq!(cluster.done("consume t -o :end"), "kept\n");
}

/// Those releases ran on Linux only.
#[test]
#[cfg(all(target_os = "linux", not(tidelog_portable)))]
fn a_cluster_of_an_earlier_release_takes_its_configs_from_the_shell() {
    let cluster = DevCluster::up(1);
    let path = cluster.data_dir().join("dev.json");
    let state: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let mut node = state["nodes"][0].as_object().unwrap().clone();
    node.retain(|field, _| ["id", "address", "http_address", "pid", "started"].contains(&field.as_str()));
    let released = json!({ "nodes": [node], "cuts": [] }).to_string();

    fs::write(&path, &released).unwrap();
    cluster.shell_with("rack=shell").done("dev restart 1");
    has_racks(&cluster, &json!(["shell"]));
}

/// Regression: the restart applied a shorter retention to the existing topics, whose records were then deleted.
#[test]
fn a_shorter_retention_needs_a_confirmation() {
    let cluster = DevCluster::up_with(1, "topic_retention_ms=none");
    let plain = cluster.shell_with("");
    let pids = cluster.column("pid");
    for line in ["dev up --set topic.retention_ms=2s", "dev up --set topic.retention_bytes=1MB"] {
        let refused = plain.run(line);
        assert!(refused.code != 0 && refused.stderr.contains("may delete their records"), "{refused:?}");
    }
    assert_eq!(cluster.column("pid"), pids);
    assert!(plain.done("dev up --set topic.retention_ms=1h --yes").contains("restarted"));
    plain.done("dev up --set topic.retention_ms=2h");

    // A restart only warns, because its configs last until the next one.
    let shorter = cluster.shell_with("topic_retention_ms=1h");
    let restart = shorter.run("dev restart 1");
    assert!(restart.code == 0 && restart.stderr.contains("may delete their records"), "{restart:?}");
    plain.done("dev down");
    let refused = shorter.run("dev up");
    assert!(refused.code != 0 && refused.stderr.contains("may delete their records"), "{refused:?}");
}
