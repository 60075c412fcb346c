//! Virtual hosts are separate, whatever their names and those of their queues.

use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::table::Value;
use tidelog_testkit::memory_dir;

use super::client::*;
use super::cluster::Cluster;
use crate::users::{Users as _, until};

async fn open(cluster: &Cluster, token: &str, virtual_host: &str) -> Answer<Client> {
    Client::open(cluster.broker(1), token, virtual_host).await
}

/// These names all stood for the native queue `shop.eu.q`.
#[tokio::test]
async fn names_that_look_alike_stay_in_their_virtual_hosts() {
    let mut cluster = Cluster::start(1).await;
    let places = [("shop.eu", "q"), ("shop", "eu.q"), ("/", "shop.eu.q")];
    for (host, name) in places {
        let mut client = open(&cluster, "", host).await.unwrap();
        assert_eq!(client.count(name).await, Err(404), "{host}");
        assert_eq!(client.call(exchange(name, "", &[])).await, Err(404), "{host}");
        client.run(&[delete(name), exchange(name, "fanout", &[]), queue(name, "", &[]), bind(name, name, "")]).await;
        client.publish(name, "", host).await;
        client.close().await;
    }
    assert_eq!(cluster.records("shop.eu.q").await.len(), 1);
    cluster.brokers.restart(1).await.unwrap();
    for (host, name) in places {
        let mut client = open(&cluster, "", host).await.unwrap();
        client.publish("", name, host).await;
        assert_eq!(client.drain(name).await, [host; 2]);
        client.run(&[delete(name)]).await;
    }
}

/// The prefix `shop.` also opened `shop.eu`, `/` and any mistyped virtual host.
#[tokio::test]
async fn a_prefix_opens_only_its_own_virtual_host() {
    let cluster = Cluster::secured(1).await;
    cluster.brokers.allow("all topic:shop.*, all group:shop.*").await;
    open(&cluster, &cluster.ana, "shop").await.unwrap().run(&[queue("q", "", &[])]).await;
    let node = cluster.broker(1).node();
    assert_eq!(node.plane.listeners.rules_warnings().pop(), None);
    open(&cluster, &cluster.admin, "shop.eu").await.unwrap().run(&[queue("q", "", &[])]).await;
    for host in ["shop.eu", "/", "shpo"] {
        assert_eq!(open(&cluster, &cluster.ana, host).await.err(), Some(530), "{host}");
    }
    cluster.brokers.allow("all topic:shop.*, all group:shop.*, all topic:*, all group:*").await;
    open(&cluster, &cluster.ana, "shop.eu").await.unwrap().close().await;
    cluster.brokers.allow("all topic:shop.*, all group:shop.*, describe group:*").await;
    assert_eq!(open(&cluster, &cluster.ana, "shop.eu").await.err(), Some(530));
    // Other protocols know only native names.
    assert!(node.plane.listeners.rules_warnings().pop().unwrap().contains("topic:shop.*"));
    cluster.brokers.allow("all topic:shop.eu.*, all group:shop.eu.*").await;
    assert_eq!(open(&cluster, &cluster.ana, "shop").await.err(), Some(530));
    assert_eq!(open(&cluster, &cluster.ana, "shop.eu").await.unwrap().count("q").await, Ok(0));
}

/// The native names of `team/a` start like those of `team_a`, whose prefix therefore opened both.
#[tokio::test]
async fn a_prefix_opens_no_virtual_host_whose_name_only_looks_alike() {
    let cluster = Cluster::secured(1).await;
    open(&cluster, &cluster.admin, "team/a").await.unwrap().run(&[queue("q", "", &[])]).await;
    for pattern in ["team_a.*", "team_a.q", "team_*"] {
        cluster.brokers.allow(&format!("all topic:{pattern}, all group:{pattern}")).await;
        for host in ["team/a", "team a"] {
            assert_eq!(open(&cluster, &cluster.ana, host).await.err(), Some(530), "{host} by {pattern}");
        }
        open(&cluster, &cluster.ana, "team_a").await.unwrap().close().await;
    }
    assert!(cluster.broker(1).node().plane.listeners.rules_warnings().pop().unwrap().contains("topic:team_*"));
    for rules in ["all topic:team*, all group:team*", "all topic:team_a.*, all group:team_a.*, describe vhost:team/a"] {
        cluster.brokers.allow(rules).await;
        assert_eq!(open(&cluster, &cluster.ana, "team/a").await.unwrap().count("q").await, Ok(0), "{rules}");
    }
}

#[tokio::test]
async fn a_rule_grants_exactly_one_virtual_host() {
    let cluster = Cluster::secured(1).await;
    let hosts = ["/", "shop", "shop.eu", "prod/eu"];
    let retry = [("x-dead-letter-exchange", Value::of_text("")), ("x-message-ttl", Value(b'b', &[1]))];
    for host in hosts {
        cluster.brokers.allow(&format!("all vhost:{host}")).await;
        for other in hosts.into_iter().filter(|other| *other != host) {
            assert_eq!(open(&cluster, &cluster.ana, other).await.err(), Some(530), "{other} as a user of {host}");
        }
        let mut client = open(&cluster, &cluster.ana, host).await.unwrap();
        client.run(&[exchange("x", "fanout", &[]), queue("retry", "", &retry), bind("retry", "x", "")]).await;
        client.run(&[queue("", "exclusive", &[]), queue("work", "", &[]), consume("work", "no-ack")]).await;
        for exchange in ["", "x"] {
            client.publish(exchange, "work", host).await;
            assert_eq!(client.next().await.body, host);
        }
        client.run(&[delete("retry")]).await;
    }
}

#[tokio::test]
async fn a_virtual_host_grants_nothing_of_other_protocols_and_yields_to_a_denial() {
    let cluster = Cluster::secured(1).await;
    cluster.create_native("native", "payroll").await;
    cluster.create_native("other", "q.dlq").await;
    cluster.brokers.allow("all vhost:/, deny all group:secret").await;
    let mut client = cluster.as_ana().await;
    let to_native = [
        ("x-dead-letter-exchange", Value::of_text("")),
        ("x-dead-letter-routing-key", Value::of_text("native")),
        ("x-message-ttl", Value(b'b', &[1])),
    ];
    let [topic, secret] = ["payroll", "secret"].map(|name| queue(name, "", &[]));
    let refused = [topic, secret, get("native"), queue("q", "", &to_native[..1]), queue("r", "", &to_native)];
    // An exchange of that name is another thing.
    client.run(&[exchange("payroll", "fanout", &[])]).await;
    for _ in ["before", "after an admin has used the queue"] {
        for method in &refused {
            assert_eq!(client.call(method.clone()).await, Err(403), "{method:?}");
        }
        client.publish("payroll", "", "m").await;
        client.publish("", "native", "m").await;
        assert_eq!(client.answer().await, Err(403));
        assert!(cluster.client(1).await.drain("native").await.is_empty());
    }
    client.run(&[queue("r", "", &[to_native[0], to_native[2]]), bind("r", "payroll", "")]).await;
    client.publish("payroll", "native", "letter").await;
    until("the letter is withheld", async || !cluster.broker(1).amqp().findings().is_empty()).await;
    assert_eq!(cluster.records("payroll").await, []);
    cluster.brokers.allow("all vhost:shop").await;
    assert_eq!(client.answer().await, Err(530));
}

#[tokio::test]
async fn without_automatic_creation_an_unknown_virtual_host_is_refused() {
    let configs = [("amqp_auto_create_virtual_hosts", "false")];
    let cluster = Cluster::start_in(memory_dir(), 1, &configs).await;
    assert_eq!(open(&cluster, "", "shpo").await.err(), Some(530));
    cluster.client(1).await.close().await;
}

#[tokio::test]
async fn a_later_virtual_host_takes_no_prefix_and_inherits_no_allowance() {
    let cluster = Cluster::secured(1).await;
    cluster.brokers.allow("all topic:billing.*, all group:billing.*").await;
    cluster.as_ana().await.run(&[queue("billing.jobs", "", &[])]).await;
    open(&cluster, &cluster.admin, "billing").await.unwrap().run(&[queue("jobs", "", &[])]).await;
    assert_eq!(cluster.as_ana().await.count("billing.jobs").await, Ok(0));
    for rules in ["all topic:billing.jobs, all group:billing.jobs", "all vhost:billing, deny read topic:billing.jobs"] {
        cluster.brokers.allow(rules).await;
        assert_eq!(open(&cluster, &cluster.ana, "billing").await.unwrap().call(get("jobs")).await, Err(403), "{rules}");
    }
}

#[tokio::test]
async fn a_passive_declaration_claims_no_native_queue() {
    let cluster = Cluster::start(1).await;
    cluster.create_native("shop.nat", "shop.nat").await;
    assert_eq!(open(&cluster, "", "shop").await.unwrap().count("nat").await, Ok(0));
    let mut client = cluster.client(1).await;
    client.publish("", "shop.nat", "m").await;
    assert_eq!(client.count("shop.nat").await, Ok(1));
}

#[tokio::test]
async fn a_refusal_names_the_topic_that_is_in_the_way() {
    let cluster = Cluster::secured(1).await;
    cluster.create_native("other", "shop.orders").await;
    cluster.brokers.allow("all vhost:shop").await;
    let mut client = open(&cluster, &cluster.ana, "shop").await.unwrap();
    client.send(queue("orders", "", &[])).await;
    let Method::ChannelClose { code: 403, text, .. } = client.next().await.method else { panic!("not refused") };
    assert!(text.0.ends_with(b"tidelog topic delete shop.orders"));
}
