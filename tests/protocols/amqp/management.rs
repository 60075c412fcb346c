//! RabbitMQ's management API on the HTTP port.

use serde_json::{Value as Json, json};

use super::client::*;
use super::cluster::Cluster;
use crate::users::{ALL, Users as _, until};

#[tokio::test]
async fn queues_are_counted_filtered_and_shown_only_to_their_users() {
    let cluster = Cluster::secured(1).await;
    let mut client = cluster.client(1).await;
    client.run(&["jobs:a", "jobs:b", "other"].map(|name| queue(name, "", &[]))).await;
    for _ in 0..3 {
        client.publish("", "jobs:b", "job").await;
    }
    client.run(&[get("jobs:b")]).await;
    let read = async |path| cluster.manage(&cluster.ana, "GET", path, json!({})).await;
    let counts = |queue: &Json| json!([queue["messages"], queue["messages_ready"], queue["messages_unacknowledged"]]);
    assert_eq!(counts(&read("queues/%2F/jobs%3Ab").await.1), json!([3, 2, 1]));
    client.publish("", "jobs:b", "job").await;
    client.count("jobs:b").await.unwrap();
    let (_, page) = read("queues/%2F?page=2&use_regex=true&pagination=false&name=%5EJOBS&page_size=1").await;
    assert_eq!([&page["page_count"], &page["total_count"], &page["items"][0]["messages"]], [2, 3, 4]);
    assert!(page["items"][0]["message_stats"]["publish_details"]["rate"].as_f64() > Some(0.0));
    for (path, status) in [("queues/%2F/no", 404), ("queues?page=0", 400), ("queues?page=2", 400), ("nodes", 501)] {
        assert_eq!(read(path).await.0, status, "{path}");
    }
    for (path, status) in [("queues?page", 200), ("queues?page=", 400), ("queues?page=1&name=%FF", 400)] {
        assert_eq!(read(path).await.0, status, "{path}");
    }
    // An escaped name was ignored, so this call deleted a queue with messages.
    let guarded = cluster.manage(&cluster.ana, "DELETE", "queues/%2F/jobs%3Ab?if%2Dempty=true", json!({})).await;
    assert_eq!(guarded.0, 400);
    for (rules, count) in [(ALL, 3), ("describe group:other", 1), ("describe vhost:/", 3), ("all vhost:shop", 0)] {
        cluster.brokers.allow(rules).await;
        assert_eq!(read("queues").await.1.as_array().unwrap().len(), count, "{rules}");
    }
    assert_eq!(cluster.manage("", "GET", "queues", json!({})).await.0, 401);
}

#[tokio::test]
async fn each_call_needs_its_permissions() {
    let cluster = Cluster::secured(1).await;
    let mut body = json!({ "pattern": "^none$", "definition": { "max-length": 1 }, "routing_key": "a/#" });
    body["policies"] = json!([{ "name": "o", "operator": true, "pattern": "^none$", "definition": {} }]);
    for (method, path, need, status) in [
        ("PUT", "vhosts/v", "create topic:v.*", 201),
        ("PUT", "vhosts/v", "describe vhost:v", 204),
        ("GET", "vhosts/v", "describe vhost:v", 200),
        ("PUT", "queues/v/q", "create topic:v.q", 201),
        ("GET", "queues/v/q", "describe group:v.q", 200),
        ("GET", "queues/v", "describe vhost:v", 200),
        ("PUT", "exchanges/v/x", "create topic:v.x", 201),
        ("GET", "exchanges/v/x", "describe topic:v.x", 200),
        ("POST", "bindings/v/e/x/q/q", "read topic:v.x", 201),
        ("GET", "bindings/v/e/x/q/q", "describe group:v.q", 200),
        ("DELETE", "bindings/v/e/x/q/q/a%252F%2523", "alter group:v.q", 204),
        ("POST", "bindings/v/e/x/q/q", "write topic:v.q", 201),
        ("DELETE", "bindings/v/e/x/q/q/a%2F%23", "alter group:v.q", 204),
        ("PUT", "policies/v/p", "read topic:v.future", 201),
        ("GET", "policies/v/p", "describe group:v.*", 200),
        ("GET", "policies/v", "describe group:v.*", 200),
        ("DELETE", "policies/v/p", "write topic:v.x*", 204),
        ("POST", "policies/v", "alter cluster", 204),
        ("PUT", "operator-policies/v/p", "alter cluster", 201),
        ("DELETE", "queues/v/q/contents", "read group:v.q", 204),
        ("DELETE", "queues/v/q", "delete group:v.q", 204),
        ("DELETE", "exchanges/v/x", "delete topic:v.x", 204),
        ("DELETE", "vhosts/v", "alter cluster", 204),
    ] {
        let body = if path.starts_with("exchanges") { json!({ "type": "topic" }) } else { body.clone() };
        for (denial, expected) in [(format!(", deny {need}"), 401), (String::new(), status)] {
            cluster.brokers.allow(&format!("all vhost:v*, alter cluster{denial}")).await;
            let (status, answer) = cluster.manage(&cluster.ana, method, path, body.clone()).await;
            assert_eq!(status, expected, "{method} {path}{denial}: {answer}");
        }
    }
}

#[tokio::test]
async fn a_deleted_virtual_host_loses_its_queues_and_its_connections_on_all_brokers() {
    let cluster = Cluster::secured(2).await;
    let mut client = Client::open(cluster.broker(2), &cluster.admin, "v").await.unwrap();
    client.run(&[queue("q", "", &[]), bind("q", "amq.topic", "#")]).await;
    until("the connection is listed", async || !cluster.connection_ids().await.is_empty()).await;
    let connection = format!("connections/{}", cluster.connection_ids().await[0]);
    cluster.brokers.allow("read topic:v.*, read group:v.*").await;
    assert_eq!(cluster.manage(&cluster.ana, "DELETE", &connection, json!({})).await.0, 401);
    cluster.client(1).await.run(&[queue("kept", "", &[])]).await;

    let delete = async |path| cluster.manage(&cluster.admin, "DELETE", path, json!({})).await.0;
    assert_eq!(delete("vhosts//").await, 400);
    let mut unlisted = Client::open(cluster.broker(2), &cluster.admin, "v").await.unwrap();
    let answers = async move { [client.answer().await, unlisted.answer().await] };
    assert_eq!(tokio::join!(delete("vhosts/v"), answers), (204, [Err(320), Err(320)]));
    assert_eq!(delete("vhosts/v").await, 404);
    assert_eq!(cluster.state().queues().map(|it| it.name.to_string()).collect::<Vec<_>>(), ["kept"]);
}

#[tokio::test]
async fn a_mistyped_virtual_host_is_missing_and_an_undeclared_native_queue_is_not() {
    let cluster = Cluster::secured(1).await;
    let policy = json!({ "pattern": "", "definition": { "max-length": 1 } });
    for (method, path) in [("GET", "queues/typo?page=1"), ("GET", "policies/typo"), ("PUT", "policies/typo/p")] {
        assert_eq!(cluster.manage(&cluster.admin, method, path, policy.clone()).await.0, 404, "{path}");
    }
    cluster.create_native("native", "t").await;
    let read = async || cluster.manage(&cluster.ana, "GET", "queues/%2F/native", json!({})).await;
    until("the queue is counted", async || read().await.1["messages"] == 0).await;
    cluster.brokers.allow("all vhost:/").await;
    assert_eq!(read().await.0, 401);
    assert_eq!(cluster.topology_changes().await, 0);
}

/// Terraform's provider takes the ID of a binding from the last part of its location, and finds it in a list.
#[tokio::test]
async fn a_new_binding_has_a_location_and_lists_show_only_what_the_caller_may_describe() {
    let cluster = Cluster::secured(1).await;
    let mut client = Client::open(cluster.broker(1), &cluster.admin, "v").await.unwrap();
    client.run(&[exchange("x", "topic", &[]), exchange("secret", "fanout", &[]), queue("q", "", &[])]).await;
    client.run(&[bind("q", "secret", "")]).await;
    let body = json!({ "routing_key": "a/#", "arguments": { "n": 1, "s": "é" } });
    let (head, _) = cluster.manage_with_head(&cluster.admin, "POST", "bindings/v/e/x/q/q", body).await;
    let location = head.lines().find_map(|line| line.strip_prefix("location: /api/")).unwrap();

    cluster.brokers.allow("describe vhost:v, deny describe topic:v.secret").await;
    let read = async |path: &str| cluster.manage(&cluster.ana, "GET", path, json!({})).await;
    let (_, binding) = read(location).await;
    assert_eq!(location.rsplit('/').next().unwrap().replace("%25", "%").replace("%7E", "~"), binding["properties_key"]);
    assert_eq!(read("exchanges/v/x/bindings/source").await.1, json!([binding]));
    for (path, field, expected) in [
        ("exchanges", "name", ",amq.direct,amq.fanout,amq.headers,amq.match,amq.topic,x"),
        ("exchanges/v", "type", "direct,direct,fanout,headers,headers,topic,topic"),
        ("bindings", "source", ",x"),
        ("bindings/v", "routing_key", "q,a/#"),
        ("queues/v/q/bindings", "source", ",x"),
        ("exchanges/v/x/bindings/destination", "source", ""),
    ] {
        let (_, list) = read(path).await;
        let found: Vec<_> = list.as_array().unwrap().iter().map(|it| it[field].as_str().unwrap()).collect();
        assert_eq!(found.join(","), expected, "{path}");
    }
    for path in ["exchanges/%2F", "bindings/%2F", "exchanges/v/secret/bindings/source"] {
        assert_eq!(read(path).await.0, 401, "{path}");
    }
    assert_eq!(cluster.manage(&cluster.admin, "DELETE", location, json!({})).await.0, 204);
    assert_eq!(read(location).await.0, 404);
}
