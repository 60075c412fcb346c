//! The permissions of every method.

use tidelog_amqp::wire::frame::{self, Frame};
use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::properties::Properties;
use tidelog_amqp::wire::table::Value;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::queues_client::QueuesClient;

use super::client::*;
use super::cluster::{Cluster, signed};
use crate::users::{ALL, Users as _, until};

const READ: &str = "read group:q, read topic:q";

/// Methods, and what the last of them needs. The earlier ones run with all permissions.
type Row = (Vec<Method>, &'static str);

/// Returns the rows of a method; none if a client must not send it on an open channel.
#[rustfmt::skip]
fn rows(method: &Method) -> Vec<Row> {
    use Method::*;
    let (no_wait, arguments, key, x) = (false, table(&[]), short("old"), Value::of_text("x"));
    let one = |method, needs| (vec![method], needs);
    match method {
        ExchangeDeclare { .. } => vec![
            one(exchange("x", "", &[]), "describe topic:x"),
            one(exchange("x", "direct", &[]), "describe topic:x"),
            one(exchange("a", "direct", &[]), "describe topic:a, create topic:a"),
            one(exchange("b", "direct", &[("alternate-exchange", x)]), "create topic:b, read topic:b, write topic:x"),
        ],
        ExchangeDelete { .. } =>
            vec![one(ExchangeDelete { name: "z".into(), if_unused: false, no_wait }, "delete topic:z")],
        ExchangeBind { .. } => vec![one(chain("new"), "read topic:x, alter topic:y, write topic:y")],
        ExchangeUnbind { .. } => vec![one(
            ExchangeUnbind { target: "y".into(), source: "x".into(), key, no_wait, arguments },
            "describe topic:x, alter topic:y",
        )],
        QueueDeclare { .. } => vec![
            one(queue("q", "passive", &[]), "describe group:q"),
            one(queue("q", "", &[]), "describe group:q"),
            one(queue("c", "", &[]), "alter group:c, create topic:c, read topic:c"),
            one(queue("d", "exclusive", &[]), "alter group:d"),
            one(queue("e", "", &[("x-dead-letter-exchange", x)]),
                "alter group:e, create topic:e, read topic:e, write topic:x, create topic:e.dlq, write topic:e.dlq"),
            one(queue("f", "exclusive", &[("x-dead-letter-exchange", Value::of_text("")),
                ("x-dead-letter-routing-key", Value::of_text("native"))]), "alter group:f, read topic:f, write topic:native"),
            one(queue("kept", "auto-delete", &[]), "delete group:kept, describe topic:t"),
        ],
        QueueBind { .. } => vec![one(bind("q", "x", "new"), "read topic:x, alter group:q, write topic:q")],
        QueueUnbind { .. } => vec![one(
            QueueUnbind { target: "q".into(), source: "x".into(), key, arguments },
            "describe topic:x, alter group:q",
        )],
        QueuePurge { .. } => vec![one(QueuePurge { name: "q".into(), no_wait }, READ)],
        QueueDelete { .. } => vec![one(delete("old"), "delete group:old, delete topic:old")],
        Publish { .. } => vec![
            one(publish("x", "old"), "write topic:x"),
            one(publish("", "q"), "write topic:q"),
            one(publish("", "native"), "write topic:t"),
            (vec![publish("x", "nowhere"), publish("x", "old")], "write topic:x"),
        ],
        Consume { .. } => vec![one(consume("q", ""), READ), one(consume("amq.rabbitmq.reply-to", "no-ack"), "")],
        Get { .. } => vec![one(get("q"), READ)],
        Ack { .. } => vec![(vec![get("q"), Ack { tag: 1, multiple: false }], READ)],
        Nack { .. } => vec![(vec![get("q"), Nack { tag: 1, multiple: false, requeue: false }], READ)],
        Reject { .. } => vec![(vec![get("q"), Reject { tag: 1, requeue: false }], READ)],
        Recover { .. } => vec![(vec![get("q"), Recover { requeue: true }], READ)],
        RecoverAsync { .. } => vec![(vec![get("q"), RecoverAsync { requeue: true }], READ)],
        TxCommit => vec![
            (vec![TxSelect, publish("", "q"), TxCommit], "write topic:q"),
            (vec![TxSelect, get("q"), Ack { tag: 1, multiple: false }, TxCommit], READ),
        ],
        TxRollback => vec![(vec![TxSelect, TxRollback], "")],
        AccessRequest { .. } => vec![one(method.clone(), "")],
        Flow { .. } => vec![one(PROBE, "")],
        ChannelClose { .. } | Qos { .. } | Cancel { .. } | CancelOk { .. } | ConfirmSelect { .. } | TxSelect =>
            vec![one(method.clone(), "")],
        // These belong to the login, or open or end something.
        StartOk { .. } | TuneOk { .. } | Open { .. } | UpdateSecret { .. } | Close { .. } | CloseOk | ChannelOpen
        | ChannelCloseOk | Manage { .. }
        // Only the broker sends these.
        | Start { .. } | Tune { .. } | OpenOk | Blocked { .. } | Unblocked | UpdateSecretOk | ChannelOpenOk
        | FlowOk { .. } | ExchangeDeclareOk | ExchangeDeleteOk | ExchangeBindOk | ExchangeUnbindOk
        | QueueDeclareOk { .. } | QueueBindOk | QueuePurgeOk { .. } | QueueDeleteOk { .. } | QueueUnbindOk | QosOk
        | ConsumeOk { .. } | Return { .. } | Deliver { .. } | GetOk { .. } | GetEmpty | RecoverOk | ConfirmSelectOk
        | TxSelectOk | TxCommitOk | TxRollbackOk | AccessRequestOk { .. } | ManageOk { .. } => Vec::new(),
    }
}

/// Binds the exchange `y` to `x`.
fn chain(key: &str) -> Method {
    let (target, source) = ("y".into(), "x".into());
    Method::ExchangeBind { target, source, key: short(key), no_wait: false, arguments: table(&[]) }
}

/// Returns every method that the codec knows, with zeros as its arguments.
fn methods() -> Vec<Method> {
    let read = |class, id, zeros| {
        let bytes = raw(1, 1, &[&[0, class, 0, id], &[0; 20][..zeros]].concat());
        let (_, Frame::Method(method)) = frame::read(&mut bytes[..].into(), FRAME_MAX).ok()?? else { return None };
        Some(method)
    };
    let ids = (10..=90).step_by(5).flat_map(|class| (10..=130).map(move |id| (class, id)));
    ids.filter_map(|(class, id)| (0..20).find_map(|zeros| read(class, id, zeros))).collect()
}

/// Runs the methods of a row, and sets the rules before the last one.
async fn attempt(cluster: &Cluster, methods: &[Method], rules: &str) -> Answer<()> {
    use Method::{Ack, CancelOk, Nack, Publish, RecoverAsync, Reject};
    let (mut client, mut answer) = (cluster.as_ana().await, Ok(()));
    for (place, method) in (1..).zip(methods) {
        answer.unwrap();
        cluster.brokers.allow(if place == methods.len() { rules } else { ALL }).await;
        let frames = match method {
            Publish { .. } => [message(method, &Properties::default(), "m"), framed(1, &PROBE)].concat(),
            Ack { .. } | Nack { .. } | Reject { .. } | RecoverAsync { .. } | CancelOk { .. } => {
                [framed(1, method), framed(1, &PROBE)].concat()
            }
            _ => framed(1, method),
        };
        client.write(&frames).await;
        answer = client.answer().await.map(drop);
    }
    client.close().await;
    answer
}

async fn prepared() -> (Cluster, Client) {
    let cluster = Cluster::secured(1).await;
    let mut admin = cluster.client(1).await;
    admin.run(&["x", "y", "z"].map(|name| exchange(name, "direct", &[]))).await;
    admin.run(&[queue("q", "", &[]), queue("old", "", &[]), bind("q", "x", "old"), chain("old")]).await;
    cluster.create_native("native", "t").await;
    cluster.create_native("kept", "t").await;
    (cluster, admin)
}

#[tokio::test]
async fn a_method_without_one_of_its_permissions_is_refused_and_has_no_effect() {
    let ((cluster, mut admin), mut failures) = (prepared().await, Vec::new());
    admin.publish("", "q", "m").await;
    let mut effects = async || {
        let (ready, state) = (admin.count("q").await, cluster.state());
        let ends = ["q", "t"].map(|topic| cluster.brokers.high_watermark(1, topic, 0));
        let changes = cluster.topology_changes().await;
        (
            ready,
            ends,
            changes,
            state.topics().filter(|it| !it.name.as_str().starts_with("__")).count(),
            state.queues().len(),
        )
    };
    for (methods, needs) in methods().iter().flat_map(rows) {
        for need in needs.split_terminator(", ") {
            let before = effects().await;
            let answer = attempt(&cluster, &methods, &format!("{ALL}, deny {need}")).await;
            let (after, name) = (effects().await, methods.last().unwrap().name());
            if answer != Err(403) || before != after {
                failures.push(format!("{name} without {need}: {answer:?}, from {before:?} to {after:?}"));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[tokio::test]
async fn a_method_needs_no_more_than_its_permissions_and_other_methods_close_the_connection() {
    let ((cluster, mut admin), methods) = (prepared().await, methods());
    assert!(methods.len() >= 62, "{}", methods.len());
    for (methods, needs) in methods.iter().flat_map(rows) {
        admin.publish("", "q", "m").await;
        admin.count("q").await.unwrap();
        assert_eq!(attempt(&cluster, &methods, needs).await, Ok(()), "{methods:?}");
    }
    for method in methods.iter().filter(|method| rows(method).is_empty()) {
        assert!(matches!(cluster.client(1).await.call(method.clone()).await, Err(503 | 504)), "{method:?}");
    }
}

/// The declaration changes nothing natively, so only the listener can ask for the permission.
#[tokio::test]
async fn a_dead_letter_exchange_for_a_native_queue_needs_the_permission_to_read_its_topic() {
    let cluster = Cluster::secured(1).await;
    cluster.create_native("q", "t").await;
    let request = v1::PutQueueRequest { name: "q".into(), attach_dead_letter_topic: true, ..Default::default() };
    QueuesClient::new(cluster.channel(1).await).put_queue(signed(&cluster.admin, request)).await.unwrap();
    let declare = [queue("q", "", &[("x-dead-letter-exchange", Value::of_text("x"))])];
    assert_eq!(attempt(&cluster, &declare, &format!("{ALL}, deny read topic:t")).await, Err(403));
    assert_eq!(attempt(&cluster, &declare, ALL).await, Ok(()));
    // Its letters must not travel with the rights of an earlier owner.
    assert_eq!(cluster.state().queues().next().unwrap().owner.as_ref().unwrap().user.as_str(), "ana");
}

/// A claim makes the publishes of all other virtual hosts unroutable.
#[tokio::test]
async fn a_user_that_may_only_describe_a_native_queue_does_not_claim_it() {
    let cluster = Cluster::secured(1).await;
    cluster.create_native("q", "t").await;
    cluster.client(1).await.run(&[exchange("x", "direct", &[])]).await;
    let before = cluster.topology_changes().await;
    let unbind = Method::QueueUnbind { target: "q".into(), source: "x".into(), key: short(""), arguments: table(&[]) };
    let cases = [
        (vec![get("q")], Err(403)),
        (vec![consume("q", "")], Err(403)),
        (vec![Method::QueuePurge { name: "q".into(), no_wait: false }], Err(403)),
        (vec![delete("q")], Err(403)),
        (vec![bind("q", "x", "")], Err(403)),
        (vec![publish("", "q")], Err(403)),
        (vec![queue("q", "auto-delete", &[])], Err(403)),
        (vec![unbind], Ok(())),
        (vec![queue("q", "", &[])], Ok(())),
        (vec![queue("q", "", &[("x-queue-type", Value::of_text("quorum"))])], Ok(())),
        (vec![queue("q", "passive", &[]), queue("", "passive", &[])], Ok(())),
    ];
    for (methods, expected) in cases {
        let answer = attempt(&cluster, &methods, "describe group:q, describe topic:t, describe topic:x").await;
        assert_eq!(answer, expected, "{methods:?}");
        assert_eq!(cluster.topology_changes().await, before, "{methods:?}");
    }
    assert_eq!(attempt(&cluster, &[get("q")], "read group:q, read topic:t").await, Ok(()));
    assert!(cluster.topology_changes().await > before);
}

#[tokio::test]
async fn a_barred_dead_letter_claims_no_native_queue() {
    let cluster = Cluster::secured(1).await;
    cluster.create_native("shop.q", "t").await;
    cluster.brokers.allow(&format!("{ALL}, deny write topic:t")).await;
    let mut client = cluster.as_ana().await;
    let own = queue("own", "exclusive", &[("x-dead-letter-exchange", Value::of_text(""))]);
    client.run(&[own, bind("own", "amq.fanout", ""), consume("own", "")]).await;
    client.publish("amq.fanout", "shop.q", "m").await;
    client.next().await;
    client.send(Method::Reject { tag: 1, requeue: false }).await;
    until("the letter is barred", async || !cluster.broker(1).amqp().findings().is_empty()).await;

    let mut in_shop = Client::open(cluster.broker(1), &cluster.admin, "shop").await.unwrap();
    assert_eq!(in_shop.count("q").await, Ok(0));
}

#[tokio::test]
async fn the_dead_letter_exchange_of_an_exclusive_queue_outlasts_the_rights_of_its_user() {
    let cluster = Cluster::secured(1).await;
    let mut admin = cluster.client(1).await;
    admin.run(&[queue("dead", "", &[]), bind("dead", "amq.fanout", ""), consume("dead", "no-ack")]).await;
    let mut client = cluster.as_ana().await;
    let own = queue("own", "exclusive", &[("x-dead-letter-exchange", Value::of_text("amq.fanout"))]);
    client.run(&[own, consume("own", "")]).await;
    client.publish("", "own", "m").await;
    client.next().await;
    cluster.brokers.allow(&format!("{ALL}, deny write topic:amq.fanout")).await;
    client.send(Method::Reject { tag: 1, requeue: false }).await;
    assert_eq!(admin.next().await.body, "m");
}

#[tokio::test]
async fn a_rule_for_a_queue_of_another_virtual_host_lets_no_dead_letter_in() {
    let cluster = Cluster::secured(1).await;
    cluster.client(1).await.run(&[queue("shop.orders", "", &[])]).await;
    cluster.brokers.allow(&format!("{ALL}, deny write topic:shop.orders_alt-*")).await;
    let mut client = Client::open(cluster.broker(1), &cluster.ana, "shop").await.unwrap();
    let to_orders =
        [("x-dead-letter-exchange", Value::of_text("")), ("x-dead-letter-routing-key", Value::of_text("orders"))];
    client.run(&[queue("stored", "", &to_orders), queue("own", "exclusive", &to_orders)]).await;
    let mut admin = Client::open(cluster.broker(1), &cluster.admin, "shop").await.unwrap();
    admin.run(&[queue("orders", "", &[])]).await;

    for (tag, name) in (1..).zip(["stored", "own"]) {
        client.run(&[consume(name, "")]).await;
        client.publish("", name, "m").await;
        client.next().await;
        client.send(Method::Reject { tag, requeue: false }).await;
        let findings = || cluster.broker(1).amqp().findings();
        until("the letter is barred", async || findings().iter().any(|it| it.group == Some(format!("shop.{name}"))))
            .await;
    }
    assert_eq!(admin.count("orders").await, Ok(0));
}

#[tokio::test]
async fn an_exclusive_queue_checks_each_dead_letter_to_the_default_exchange() {
    let cluster = Cluster::secured(1).await;
    let mut client = cluster.as_ana().await;
    let to_dead =
        [("x-dead-letter-exchange", Value::of_text("")), ("x-dead-letter-routing-key", Value::of_text("dead"))];
    client.run(&[queue("dead", "", &[]), queue("own", "exclusive", &to_dead), consume("own", "")]).await;
    client.publish("", "own", "m").await;
    client.next().await;
    cluster.brokers.allow(&format!("{ALL}, deny write topic:dead")).await;
    client.send(Method::Reject { tag: 1, requeue: false }).await;
    until("the letter is barred", async || !cluster.broker(1).amqp().findings().is_empty()).await;
    assert_eq!(client.count("dead").await, Ok(0));
}
