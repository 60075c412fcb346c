//! Dead letters and delayed messages outlast the end of their queue, their author and their binding.

use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::properties::{Properties, Property};
use tidelog_amqp::wire::table::Value;
use tidelog_raft::metadata::security::{SecurityCommand, UserChange};

use super::client::*;
use super::cluster::Cluster;
use crate::users::{Users as _, ana, until};

type Argument = (&'static str, Value<'static>);

const TO_FANOUT: Argument = ("x-dead-letter-exchange", Value::of_text("amq.fanout"));
const TO_DEFAULT: Argument = ("x-dead-letter-exchange", Value::of_text(""));
const AT_LEAST_ONCE: Argument = ("x-dead-letter-strategy", Value::of_text("at-least-once"));
const SHORT_TTL: Argument = ("x-message-ttl", Value(b'b', &[1]));
const EXPIRES: Argument = ("x-expires", Value(b's', &2000_i16.to_be_bytes()));

/// Returns a client that may not give a successor of the queue `q` another native name, and so needs the usual one.
async fn without_spare_names() -> (Cluster, Client) {
    let cluster = Cluster::secured(1).await;
    cluster.brokers.allow("all topic:*, all group:*, deny alter group:q_alt-*").await;
    let client = cluster.as_ana().await;
    (cluster, client)
}

/// Ends the consumer of a queue.
fn cancel(queue: &str) -> Method {
    Method::Cancel { consumer: queue.into(), no_wait: false }
}

async fn publish_expiring(client: &mut Client, queue: &str, body: &str) {
    let properties = Properties::default().with(Property::Expiration, Some(b"1"));
    client.write(&message(&publish("", queue), &properties, body)).await;
}

/// Declares and consumes a queue, and repeats that if the queue expires in between.
async fn subscribe(client: &mut Client, name: &str, flag: &str, arguments: &[Argument]) {
    let is_consumed = async || {
        client.run(&[queue(name, flag, arguments)]).await;
        client.call(consume(name, "")).await.is_ok()
    };
    until("the queue has a consumer", is_consumed).await;
}

/// Binds a queue to `amq.fanout` that holds the message "earlier", and refuses more.
async fn bind_full_queue(client: &mut Client, name: &str, flag: &str) {
    let limit = [("x-max-length", Value(b'b', &[1])), ("x-overflow", Value::of_text("reject-publish"))];
    client.run(&[queue(name, flag, &limit), bind(name, "amq.fanout", "")]).await;
    client.publish("", name, "earlier").await;
    until("the queue is full", async || client.count(name).await == Ok(1)).await;
}

/// Waits until a queue is gone, without using it.
async fn await_end(client: &mut Client, queue: &str) {
    until("the queue ends", async || client.call(bind(queue, "amq.direct", "")).await == Err(404)).await;
}

/// A queue waited 10 s for its letters, and was then deleted without them.
#[tokio::test]
async fn every_end_of_a_queue_forwards_its_letters_however_long_that_takes() {
    let mut cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    // The letters wait, because no queue is bound for them yet.
    let arguments = [TO_FANOUT, AT_LEAST_ONCE, EXPIRES];
    for (name, flag, count) in [("abandoned", "auto-delete", 2), ("expired", "", 3), ("deleted", "", 2)] {
        subscribe(&mut client, name, flag, &arguments[..count]).await;
        client.publish("", name, name).await;
        client.next().await;
        client.send(Method::Nack { tag: 0, multiple: true, requeue: false }).await;
        client.run(&[cancel(name)]).await;
    }
    let mut watcher = cluster.client(1).await;
    watcher.run(&[consume("deleted", "")]).await;
    client.run(&[delete("deleted")]).await;
    assert!(matches!(watcher.next().await.method, Method::Cancel { .. }));
    await_end(&mut client, "abandoned").await;
    await_end(&mut client, "expired").await;
    // The name is free meanwhile.
    client.run(&[queue("deleted", "", &[])]).await;
    client.publish("", "deleted", "successor").await;
    assert_eq!(client.count("deleted").await, Ok(1));

    cluster.brokers.restart(1).await.unwrap();
    let mut client = cluster.client(1).await;
    client.run(&[queue("dead", "", &[]), bind("dead", "amq.fanout", "")]).await;
    until("only two queues are left", async || cluster.state().queues().len() == 2).await;
    let mut letters = client.drain("dead").await;
    letters.sort_unstable();
    assert_eq!(letters, ["abandoned", "deleted", "expired"]);
    assert_eq!(client.drain("deleted").await, ["successor"]);
}

/// A refused copy counted as forwarded.
#[tokio::test]
async fn a_kept_letter_waits_until_an_exclusive_queue_has_room() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    bind_full_queue(&mut client, "dead", "exclusive").await;
    client.run(&[queue("q", "", &[TO_FANOUT, AT_LEAST_ONCE, SHORT_TTL])]).await;
    client.publish("", "q", "letter").await;
    let is_refused = async || cluster.broker(1).amqp().findings().iter().any(|it| it.message.contains("is full"));
    until("the letter is refused", is_refused).await;
    client.run(&[consume("dead", "no-ack")]).await;
    assert_eq!(client.next().await.body, "earlier");
    assert_eq!(client.next().await.body, "letter");
}

/// A full queue missed a letter that another queue had taken.
#[tokio::test]
async fn a_kept_letter_is_retried_only_for_the_queue_that_refused_it() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    bind_full_queue(&mut client, "full", "exclusive").await;
    client.run(&[queue("other", "", &[]), bind("other", "amq.fanout", "")]).await;
    client.run(&[queue("q", "", &[TO_FANOUT, AT_LEAST_ONCE, SHORT_TTL])]).await;
    client.publish("", "q", "letter").await;
    until("the letter arrives", async || client.count("other").await != Ok(0)).await;
    client.run(&[consume("full", "no-ack")]).await;
    assert_eq!(client.next().await.body, "earlier");
    assert_eq!(client.next().await.body, "letter");
    client.run(&[delete("q")]).await;
    until("the queue is removed", async || cluster.state().queues().len() == 1).await;
    assert_eq!(client.drain("other").await, ["letter"]);
}

#[tokio::test]
async fn a_kept_letter_waits_for_a_route_after_its_circling_copy_was_dropped() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    bind_full_queue(&mut client, "full", "exclusive").await;
    client.run(&[queue("q", "", &[TO_FANOUT, AT_LEAST_ONCE, SHORT_TTL]), bind("q", "amq.fanout", "")]).await;
    client.publish("", "q", "letter").await;
    let is_reported = |text: &str| cluster.broker(1).amqp().findings().iter().any(|it| it.message.contains(text));
    until("the letter is refused", async || is_reported("is full")).await;
    let unbind =
        Method::QueueUnbind { target: "q".into(), source: "amq.fanout".into(), key: short(""), arguments: table(&[]) };
    client.run(&[unbind, delete("full")]).await;
    until("the letter has no route", async || is_reported("no queue is bound")).await;
    client.run(&[queue("new", "", &[]), bind("new", "amq.fanout", ""), consume("new", "no-ack")]).await;
    assert_eq!(client.next().await.body, "letter");
}

#[tokio::test]
async fn each_dropped_copy_of_a_letter_is_counted() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    bind_full_queue(&mut client, "exclusive", "exclusive").await;
    bind_full_queue(&mut client, "stored", "").await;
    client.run(&[queue("other", "", &[]), bind("other", "amq.fanout", "")]).await;
    client.run(&[queue("circle", "", &[TO_FANOUT, SHORT_TTL]), bind("circle", "amq.fanout", "")]).await;
    client.publish("", "circle", "letter").await;
    until("three copies are dropped", async || cluster.metric("dead-letter-dropped") == 3.0).await;
    until("the fourth arrives", async || client.count("other").await == Ok(1)).await;
}

/// The deletion ignored expired messages that the queue had not reached.
#[tokio::test]
async fn a_deletion_forwards_the_expired_messages_behind_others_and_only_those() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("dead", "", &[]), bind("dead", "amq.fanout", ""), queue("timer", "", &[])]).await;
    for (flag, backlog) in [("", 2500), ("exclusive", 1)] {
        client.run(&[queue("q", flag, &[TO_FANOUT])]).await;
        client.write(&message(&publish("", "q"), &Properties::default(), "lasting").repeat(backlog)).await;
        publish_expiring(&mut client, "q", "expired").await;
        client.count("q").await.unwrap();
        publish_expiring(&mut client, "timer", "").await;
        until("the time to live has passed", async || client.count("timer").await == Ok(0)).await;
        client.run(&[delete("q")]).await;
        until("the letter arrives", async || client.count("dead").await != Ok(0)).await;
        until("the queue is removed", async || cluster.state().queues().len() == 2).await;
        assert_eq!(client.drain("dead").await, ["expired"]);
    }
    assert_eq!(cluster.metric(r#"what="amqp-message",reason="queue-deleted""#), 2501.0);
}

/// Retries stopped when the user that had first declared their queue was replaced.
#[tokio::test]
async fn dead_letters_outlast_the_user_that_declared_their_queue() {
    let cluster = Cluster::secured(1).await;
    let to_work = [TO_DEFAULT, ("x-dead-letter-routing-key", Value::of_text("work")), SHORT_TTL];
    let mut author = cluster.as_ana().await;
    author.run(&[queue("work", "", &[]), bind("work", "amq.fanout", "")]).await;
    author.run(&[queue("by-key", "", &to_work), queue("by-exchange", "", &[TO_FANOUT, SHORT_TTL])]).await;
    // The letters of this queue can reach any other, so they need the rights of a user.
    let anywhere = queue("anywhere", "", &[TO_DEFAULT, SHORT_TTL]);
    author.run(&[anywhere.clone(), bind("anywhere", "amq.direct", "work")]).await;
    let disabled = UserChange { enabled: Some(false), ..UserChange::new(ana()) };
    cluster.brokers.change(SecurityCommand::AlterUser(disabled)).await;

    let mut successor = cluster.client(1).await;
    successor.run(&[consume("work", "no-ack")]).await;
    for name in ["by-key", "by-exchange"] {
        successor.publish("", name, name).await;
        assert_eq!(successor.next().await.body, name);
    }
    let node = cluster.broker(1).node();
    assert_eq!(tidelog_broker::queues::owner::findings(node), []);
    successor.publish("amq.direct", "work", "withheld").await;
    let is_withheld =
        async || cluster.broker(1).amqp().findings().iter().any(|it| it.message.contains("ana is disabled"));
    until("the letter is withheld", is_withheld).await;
    successor.run(&[anywhere]).await;
    assert_eq!(successor.next().await.body, "withheld");
}

/// Letters were routed after the unbind, and sorted by their offsets.
#[tokio::test]
async fn letters_keep_the_order_and_the_bindings_of_their_rejects() {
    let cluster = Cluster::start(1).await;
    for (name, flag) in [("stored", ""), ("own", "exclusive")] {
        let mut client = cluster.client(1).await;
        client.run(&[queue("dead", "", &[]), bind("dead", "amq.fanout", ""), queue(name, flag, &[TO_FANOUT])]).await;
        client.run(&[consume(name, "")]).await;
        for body in ["1", "2", "3"] {
            client.publish("", name, body).await;
            client.next().await;
        }
        client.write(&[3, 1, 2].map(|tag| framed(1, &Method::Reject { tag, requeue: false })).concat()).await;
        let source = "amq.fanout".into();
        client
            .run(&[Method::QueueUnbind { target: "dead".into(), source, key: short(""), arguments: table(&[]) }])
            .await;
        assert_eq!(client.drain("dead").await, ["3", "1", "2"], "{name}");
    }
}

#[tokio::test]
async fn a_queue_with_a_delayed_message_is_neither_empty_nor_unused() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    client.run(&[exchange("later", "x-delayed-message", &[("x-delayed-type", Value::of_text("direct"))])]).await;
    let headers = table(&[("x-delay", Value(b'I', &3_600_000_i32.to_be_bytes()))]);
    let delayed = Properties::default().with(Property::Headers, Some(headers.bytes()));
    for (name, flag) in [("stored", ""), ("own", "exclusive")] {
        subscribe(&mut client, name, flag, &[EXPIRES]).await;
        client.run(&[bind(name, "later", name)]).await;
        client.write(&message(&publish("later", name), &delayed, "m")).await;
        until("the queue has read it", async || client.count(name).await == Ok(0)).await;
        let if_empty = Method::QueueDelete { name: name.into(), if_unused: false, if_empty: true, no_wait: false };
        assert_eq!(client.call(if_empty).await, Err(406), "{name}");
    }
    client.run(&[queue("timer", "", &[("x-expires", Value(b's', &3000_i16.to_be_bytes()))])]).await;
    await_end(&mut client, "timer").await;
    for name in ["stored", "own"] {
        assert_eq!(client.call(delete(name)).await, Ok(Method::QueueDeleteOk { messages: 1 }), "{name}");
    }
}

/// Copies were sent by the name of their topic.
#[tokio::test]
async fn a_new_queue_gets_no_message_of_its_deleted_predecessor() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    // One message is sent as it is, and two in a transaction.
    for count in [1, 2] {
        let mut publisher = cluster.client(1).await;
        publisher.run(&[queue("q", "", &[]), Method::TxSelect]).await;
        publisher.write(&message(&publish("", "q"), &Properties::default(), "old").repeat(count)).await;
        publisher.run(&[PROBE]).await;
        client.run(&[delete("q"), queue("q", "", &[])]).await;
        client.publish("", "q", "new").await;
        client.count("q").await.unwrap();
        publisher.run(&[Method::TxCommit]).await;
        assert_eq!(client.drain("q").await, ["new"]);
    }
}

/// The commit succeeded, and dropped them.
#[tokio::test]
async fn a_commit_returns_the_mandatory_messages_whose_queues_have_ended() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    subscribe(&mut client, "expired", "", &[EXPIRES]).await;
    client.run(&[queue("deleted", "", &[]), bind("deleted", "amq.fanout", "")]).await;
    client.run(&[queue("kept", "", &[]), bind("kept", "amq.fanout", ""), queue("own", "exclusive", &[])]).await;
    let mut publisher = cluster.client(1).await;
    publisher.run(&[Method::TxSelect]).await;
    for name in ["expired", "deleted", "own"] {
        publisher.publish("", name, name).await;
    }
    publisher.publish("amq.fanout", "", "both").await;
    let optional =
        Method::Publish { exchange: String::new(), key: short("deleted"), mandatory: false, immediate: false };
    publisher.write(&message(&optional, &Properties::default(), "optional")).await;
    publisher.run(&[PROBE]).await;
    client.run(&[cancel("expired"), delete("deleted"), delete("own")]).await;
    await_end(&mut client, "expired").await;

    publisher.run(&[Method::TxCommit]).await;

    let returned: Vec<_> = publisher.inbox.iter().map(|it| it.body.as_str()).collect();
    assert_eq!(returned, ["expired", "deleted", "own"]);
    assert_eq!(client.drain("kept").await, ["both"]);
}

/// The name of an expired queue was blocked for the time to live of its messages.
#[tokio::test]
async fn a_declaration_revives_an_expired_queue_that_waits_for_its_messages() {
    let (cluster, mut client) = without_spare_names().await;
    let mut last_routed = tokio::time::Instant::now();
    let declare = queue("q", "", &[TO_FANOUT, EXPIRES, ("x-message-ttl", EXPIRES.1)]);
    client.run(&[queue("dead", "", &[]), bind("dead", "amq.fanout", ""), declare.clone()]).await;
    let last_queue = cluster.state().last_queue();
    let mut routed = 0;
    until("the queue takes no more messages", async || {
        let began = tokio::time::Instant::now();
        client.publish("", "q", "m").await;
        client.count("dead").await.unwrap();
        let is_routed = cluster.metric("amqp_unroutable") == 0.0;
        if is_routed {
            routed += 1;
            last_routed = began;
        }
        !is_routed
    })
    .await;
    let revived = tokio::time::Instant::now();
    client.run(&[declare]).await;
    client.publish("", "q", "m").await;
    client.count("dead").await.unwrap();
    // On a busy machine, the last message may have expired by now.
    assert!(cluster.state().last_queue() == last_queue || last_routed.elapsed().as_secs() >= 2);
    let is_routed = cluster.metric("amqp_unroutable") == 1.0;
    assert!(is_routed || revived.elapsed().as_secs() >= 2);
    routed += u32::from(is_routed);
    until("all letters arrive", async || client.count("dead").await == Ok(routed)).await;
    until("the queue is removed", async || cluster.state().queues().len() == 1).await;
}

/// A publisher was told that its queue exists, although the queue had missed its last messages.
#[tokio::test]
async fn an_expired_queue_that_takes_no_messages_is_missing_for_a_passive_declaration_and_a_binding() {
    let cluster = Cluster::start(1).await;
    let arguments = [TO_FANOUT, EXPIRES, ("x-message-ttl", EXPIRES.1)];
    let mut holder = cluster.client(1).await;
    holder.run(&[queue("dead", "", &[]), bind("dead", "amq.fanout", "")]).await;
    subscribe(&mut holder, "q", "", &arguments).await;
    // An unacknowledged message keeps the storage of the queue.
    let mut client = cluster.client(1).await;
    client.publish("", "q", "held").await;
    assert_eq!(holder.next().await.body, "held");
    // A delayed message is routed now, and stored after the expiry.
    let headers = table(&[("x-delay", Value(b'I', &3_600_000_i32.to_be_bytes()))]);
    let delayed = Properties::default().with(Property::Headers, Some(headers.bytes()));
    holder.run(&[exchange("later", "x-delayed-message", &[("x-delayed-type", Value::of_text("direct"))])]).await;
    holder.run(&[bind("q", "later", ""), Method::TxSelect]).await;
    holder.write(&message(&publish("later", ""), &delayed, "delayed")).await;
    holder.run(&[cancel("q")]).await;
    until("the queue takes no more messages", async || {
        client.publish("", "q", "m").await;
        client.run(&[PROBE]).await;
        cluster.metric("amqp_unroutable") > 0.0
    })
    .await;

    assert_eq!(client.count("q").await, Err(404));
    assert_eq!(client.call(bind("q", "amq.direct", "")).await, Err(404));

    holder.run(&[Method::TxCommit]).await;
    client.run(&[queue("timer", "", &[EXPIRES])]).await;
    await_end(&mut client, "timer").await;
    assert_eq!(client.count("q").await, Err(404), "the delayed message has revived the queue");

    let last_queue = cluster.state().last_queue();
    subscribe(&mut client, "q", "", &arguments).await;
    assert!(client.count("q").await.is_ok());
    client.run(&[bind("q", "amq.direct", "")]).await;
    assert_eq!(cluster.state().last_queue(), last_queue);
}

/// Letters for a mistyped exchange blocked the name of their queue without end.
#[tokio::test]
async fn a_successor_inherits_the_letters_for_a_missing_exchange() {
    let (_cluster, mut client) = without_spare_names().await;
    client.run(&[queue("q", "", &[("x-dead-letter-exchange", Value::of_text("typo")), AT_LEAST_ONCE])]).await;
    client.publish("", "q", "letter").await;
    client.run(&[consume("q", "")]).await;
    client.next().await;
    client.send(Method::Reject { tag: 1, requeue: false }).await;
    client.run(&[cancel("q")]).await;
    client.publish("", "q", "dropped").await;
    // A successor without a dead-letter exchange leaves them to the next.
    client.run(&[delete("q"), queue("q", "", &[])]).await;
    assert_eq!(client.count("q").await, Ok(0));
    client.run(&[delete("q"), queue("dead", "", &[]), bind("dead", "amq.fanout", "")]).await;
    client.run(&[queue("q", "", &[TO_FANOUT]), consume("dead", "no-ack")]).await;
    assert_eq!(client.next().await.body, "letter");
}

/// The queue ended one time to live after its expiry, with the messages that a client still held.
#[tokio::test]
async fn an_expired_delay_queue_waits_for_its_unacknowledged_messages() {
    const TTL: Argument = ("x-message-ttl", Value(b's', &500_i16.to_be_bytes()));
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("dead", "", &[]), bind("dead", "amq.fanout", "")]).await;
    let mut holder = cluster.client(1).await;
    subscribe(&mut holder, "delay", "", &[TO_FANOUT, EXPIRES, TTL]).await;
    client.publish("", "delay", "held").await;
    assert_eq!(holder.next().await.body, "held");
    holder.run(&[cancel("delay")]).await;
    client.run(&[queue("timer", "", &[("x-expires", Value(b's', &6000_i16.to_be_bytes()))])]).await;
    await_end(&mut client, "timer").await;
    drop(holder);
    client.run(&[consume("dead", "no-ack")]).await;
    assert_eq!(client.next().await.body, "held");
}

#[tokio::test]
async fn a_successor_with_another_native_name_keeps_the_rules_of_the_usual_one() {
    let cluster = Cluster::secured(1).await;
    let mut admin = cluster.client(1).await;
    admin.run(&[queue("pay", "", &[TO_FANOUT, AT_LEAST_ONCE, SHORT_TTL])]).await;
    admin.publish("", "pay", "letter").await;
    until("the message expires", async || !cluster.records("pay.dlq").await.is_empty()).await;
    admin.run(&[delete("pay"), queue("pay", "", &[])]).await;
    assert_eq!(cluster.state().queues().len(), 3);
    admin.publish("", "pay", "secret").await;
    assert_eq!(admin.drain("pay").await, ["secret"]);
    let spare = cluster.state().queues().map(|it| it.name.to_string()).find(|it| it.starts_with("pay_alt-")).unwrap();
    for (denied, expected) in [("other", true), ("pay", false)] {
        cluster.brokers.allow(&format!("all topic:*, deny read topic:{denied}")).await;
        assert_eq!(cluster.ana_can_fetch(&spare).await, expected);
    }
    for denied in ["group", "topic"] {
        cluster.brokers.allow(&format!("all vhost:/, deny read {denied}:pay, deny write topic:pay")).await;
        let mut client = cluster.as_ana().await;
        assert_eq!(client.call(get("pay")).await, Err(403), "{denied}");
        client.publish("", "pay", "denied").await;
        assert_eq!(client.answer().await, Err(403));
    }
    cluster.brokers.allow("all topic:pay, read group:pay").await;
    let mut client = cluster.as_ana().await;
    client.publish("", "pay", "allowed").await;
    assert_eq!(client.drain("pay").await, ["allowed"]);
}

#[tokio::test]
async fn a_user_with_exact_rules_corrects_an_exchange_and_the_letters_wait_for_its_binding() {
    let cluster = Cluster::secured(1).await;
    cluster.brokers.allow("all topic:q, all group:q, all topic:q.dlq, all topic:typo, all topic:amq.fanout").await;
    let mut client = cluster.as_ana().await;
    client
        .run(&[queue("q", "", &[("x-dead-letter-exchange", Value::of_text("typo")), AT_LEAST_ONCE, SHORT_TTL])])
        .await;
    client.publish("", "q", "letter").await;
    until("the message expires", async || !cluster.records("q.dlq").await.is_empty()).await;
    client.run(&[delete("q"), queue("q", "", &[TO_FANOUT])]).await;
    let tries = cluster.metric("amqp_unroutable");
    until("the letter is tried twice", async || cluster.metric("amqp_unroutable") >= tries + 2.0).await;
    let mut admin = cluster.client(1).await;
    admin.run(&[queue("dead", "", &[]), bind("dead", "amq.fanout", ""), consume("dead", "no-ack")]).await;
    assert_eq!(admin.next().await.body, "letter");
}
