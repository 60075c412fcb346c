//! AMQP messages wait for the bindings that a mirror does not copy.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use tidelog_testkit::{memory_dir, poll};

use super::{Sources, await_problem, promote, two_clusters};
use crate::broker::{Broker, serve};
use crate::http::get;
use crate::queues::amqp::send_on_new_channel;

/// The arguments of a `basic.publish` to an exchange without and with bindings, and the beginnings of answers.
const UNROUTABLE: &[u8] = b"\0\0\x0aamq.direct\x01k\0";
pub(super) const TO_ALL: &[u8] = b"\0\0\x0aamq.fanout\x01k\0";
const OPEN_OK: [u8; 4] = [0, 10, 0, 41];
pub(crate) const BASIC_ACK: [u8; 4] = [0, 60, 0, 80];
const BASIC_NACK: [u8; 4] = [0, 60, 0, 120];

/// The content header of an empty message on channel 1.
pub(crate) const EMPTY_CONTENT: &[u8] = b"\x02\0\x01\0\0\0\x0e\0\x3c\0\0\0\0\0\0\0\0\0\0\0\0\xCE";

/// Publishes an empty message with these arguments of `basic.publish`, and asks for a confirm.
pub(super) fn publish(broker: &Broker, arguments: &[u8]) -> TcpStream {
    let confirm_select = (85, 10, &b"\0"[..]);
    let mut connection = send_on_new_channel(&broker.address, &[confirm_select, (60, 40, arguments)]);
    connection.write_all(EMPTY_CONTENT).unwrap();
    connection
}

/// Publishes `count` empty messages to all queues.
fn publish_without_confirms(broker: &Broker, count: usize) -> TcpStream {
    let mut connection = send_on_new_channel(&broker.address, &[]);
    let message = [b"\x01\0\x01\0\0\0\x14\0\x3c\0\x28", TO_ALL, b"\xCE", EMPTY_CONTENT].concat();
    connection.write_all(&message.repeat(count)).unwrap();
    connection
}

fn gauge(broker: &Broker, name: &str) -> u64 {
    let metrics = get(&broker.http_address, "/metrics", "localhost").1;
    metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()).unwrap()
}

/// Reads until one of the `answers` arrives, and returns it.
fn first_answer<'a>(mut connection: &TcpStream, answers: &[&'a [u8]]) -> &'a [u8] {
    connection.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let mut received = Vec::new();
    loop {
        let mut byte = [0];
        connection.read_exact(&mut byte).expect("the broker answers");
        received.extend(byte);
        if let Some(answer) = answers.iter().find(|answer| received.ends_with(answer)) {
            return answer;
        }
    }
}

pub(crate) fn await_answer(connection: TcpStream, expected: &[u8]) {
    first_answer(&connection, &[expected]);
}

fn await_blocked(broker: &Broker, connections: usize) {
    let line = format!("tidelog_amqp_blocked_connections {connections}\n");
    poll(&line, || get(&broker.http_address, "/metrics", "localhost").1.contains(&line).then_some(()));
}

/// Regression test: the standby took the message for unroutable, so it confirmed and dropped it.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_resting_queue_refuses_amqp_messages_and_backups_say_that_they_lack_it() {
    let (_sources, source, target) = two_clusters();
    source.done("queue create q --topic t");
    target.done("mirror create a");
    await_problem(&target, "\nq ");

    await_answer(publish(&target, b"\0\0\0\x01q\0"), b"RESOURCE_LOCKED - queue q rests until mirror a is promoted");
    await_answer(publish(&target, UNROUTABLE), &BASIC_NACK);

    let of_topic = target.run(&format!("backup t {}", target.path("topic")));
    assert!(of_topic.code == 0 && of_topic.stderr.contains("rest until mirror a is promoted: q\n"), "{of_topic:?}");
    let of_cluster = target.run(&format!("backup --cluster {}", target.path("cluster")));
    assert!(of_cluster.stdout.contains("rest until mirror a is promoted: q, q.dlq"), "{of_cluster:?}");
}

pub(super) fn import(broker: &Broker, definitions: &Value, flags: &str) {
    let file = broker.file("definitions.json", definitions.to_string());
    let run = broker.run(&format!("amqp import {file} --vhost / {flags}"));
    assert_eq!(run.code, 0, "{run:?}");
}

/// Returns the definitions of queues on `amq.fanout`.
pub(super) fn subscribers(names: &[&str]) -> Value {
    let binding = |name| json!({ "source": "amq.fanout", "destination": name, "destination_type": "queue" });
    let queues: Value = names.iter().map(|name| json!({ "name": name })).collect();
    json!({ "queues": queues, "bindings": names.iter().map(binding).collect::<Value>() })
}

/// Regression test: letters without a route were dropped while the copies rested, once those were declared, with the
/// mirror, and between two bindings of the import.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn dead_letters_wait_for_all_bindings_of_the_copied_queues() {
    let (_sources, source, target) = two_clusters();
    let names = ["a", "b", "c", "d", "e"];
    import(&source, &subscribers(&names), "");
    target.done("mirror create a");
    await_problem(&target, "\ne ");
    let arguments = json!({ "x-dead-letter-exchange": "amq.fanout" });
    import(&target, &json!({ "queues": [{ "name": "delay", "arguments": arguments }] }), "");
    target.done("queue alter delay -c ttl_ms=1000");
    let count = |topic: &str| target.done(&format!("consume {topic} -o :end")).lines().count();
    target.done("produce delay -v early");
    poll("the message expires", || (count("delay.dlq") == 1).then_some(()));

    promote(&target, "--idle 0");
    import(&target, &subscribers(&names[..1]), "");
    target.refuses("mirror delete a", "may wait for the bindings of a, b, c, d, e;");
    thread::scope(|scope| {
        scope.spawn(|| import(&target, &subscribers(&names), "--restored"));
        for _ in 0..20 {
            target.done("produce delay -v late");
        }
    });
    for name in names {
        poll("all letters arrive", || (count(name) >= 21).then_some(()));
    }
    target.done("mirror delete a");
}

/// Regression test: an unrelated or outdated file ended the wait, so queues without bindings missed confirmed messages.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn an_import_of_restored_queues_ends_the_wait_for_bindings() {
    let (_sources, source, target) = two_clusters();
    import(&source, &subscribers(&["jobs", "temporary"]), "");
    target.done("mirror create a");
    await_problem(&target, "\ntemporary ");
    let early = target.file("early.json", subscribers(&["jobs"]).to_string());
    target
        .refuses(&format!("amqp import {early} --vhost / --restored --dry-run"), "rests until its mirror is promoted");
    promote(&target, "--idle 0");
    for (queue, missing) in [("unrelated", "jobs, temporary"), ("jobs", "temporary")] {
        let file = target.file("incomplete.json", subscribers(&[queue]).to_string());
        let run = target.run(&format!("amqp import {file} --vhost / --restored"));
        assert!(run.code == 1 && run.stderr.contains(&format!("of mirror a: {missing}. ")), "{run:?}");
    }
    let waiting = publish(&target, UNROUTABLE);
    await_blocked(&target, 1);
    import(&target, &subscribers(&["jobs"]), "--restored --skip-unbound");
    await_answer(waiting, &BASIC_ACK);
    target.done("mirror delete a");
}

/// Regression test: a message was confirmed as soon as one subscriber had bound its queue, and the others missed it.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn publishers_wait_until_all_subscribers_have_bound_their_promoted_queues() {
    let (_sources, source, target) = two_clusters();
    import(&source, &subscribers(&["early", "late"]), "");
    target.done("mirror create a");
    await_problem(&target, "\nlate ");
    let promotion = target.run("mirror promote a --idle 0");
    assert!(promotion.stderr.contains("tidelog amqp export | tidelog amqp import - --restored"), "{promotion:?}");
    import(&target, &subscribers(&["early"]), "");
    let waiting = publish(&target, TO_ALL);
    let given_up = publish(&target, TO_ALL);
    await_blocked(&target, 2);
    drop(given_up);
    await_blocked(&target, 1);
    await_answer(publish(&target, b"\0\0\0\x05early\0"), &BASIC_ACK);

    import(&target, &subscribers(&["late"]), "");
    let confirmation = target.run_with_input("amqp import - --restored", target.done("amqp export"));
    assert_eq!(confirmation.code, 0, "{confirmation:?}");
    await_answer(waiting, &BASIC_ACK);
    let counts = ["early", "late"].map(|topic| target.done(&format!("consume {topic} -o :end")).lines().count());
    assert_eq!(counts, [2, 1]);
}

/// Regression test: the virtual host that came first took the usual name, with the messages of the other.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_promoted_queue_keeps_its_spare_name() {
    let (_sources, source, target) = two_clusters();
    let file = source.file("shop.json", json!({ "vhosts": [{ "name": "shop" }] }).to_string());
    source.done(&format!("amqp import {file}"));
    let file = source.file("jobs.json", json!({ "queues": [{ "name": "jobs" }] }).to_string());
    source.done(&format!("amqp import {file} --vhost shop"));
    import(&source, &json!({ "queues": [{ "name": "shop.jobs" }] }), "");
    target.done("mirror create a");
    promote(&target, "--idle 0");
    let run = target.run_with_input("amqp import - --restored", source.done("amqp export"));
    assert_eq!(run.code, 0, "{run:?}");
    let native_names = |broker: &Broker| -> BTreeMap<_, _> {
        let queues = broker.json("amqp list", "queue");
        queues.iter().map(|queue| (queue["queue"].to_string(), queue["native_name"].to_string())).collect()
    };
    assert!(native_names(&source).values().any(|name| name.contains("_alt-")));
    assert_eq!(native_names(&target), native_names(&source));
}

/// Regression test: an outdated file ended the wait as soon as a client had declared the missing queue.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_queue_that_no_file_has_named_keeps_publishers_waiting() {
    let (_sources, source, target) = two_clusters();
    import(&source, &subscribers(&["new", "old"]), "");
    target.done("mirror create a");
    promote(&target, "--idle 0");
    target.refuses("mirror delete a", "may wait for the bindings of new, old;");
    await_answer(publish(&target, b"\0\0\0\x03new\0"), &BASIC_ACK);
    let outdated = target.file("outdated.json", subscribers(&["old"]).to_string());
    let run = target.run(&format!("amqp import {outdated} --vhost / --restored"));
    assert!(run.code == 1 && run.stderr.contains("of mirror a: new. "), "{run:?}");
    let waiting = publish(&target, TO_ALL);
    await_blocked(&target, 1);
    import(&target, &subscribers(&["new"]), "--restored");
    await_answer(waiting, &BASIC_ACK);
    assert_eq!(target.done("consume new -o :end").lines().count(), 2);
}

/// Regression test: only the queues whose topic AMQP had created were waited for.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn publishers_wait_for_the_native_queues_that_had_bindings_and_for_no_others() {
    let (_sources, source, target) = two_clusters();
    source.done("queue create bound --topic t");
    source.done("topic create other -p 1");
    source.done("queue create native --topic other -c on_disk_low=hold");
    import(&source, &subscribers(&["bound", "other"]), "");
    for queue in ["bound", "other"] {
        let configs = || source.json(&format!("queue describe {queue}"), "config");
        let is_set = |config: &Value| config["key"] == "amqp_bound" && config["value"] == "true";
        poll("the source sets amqp_bound", || configs().into_iter().find(is_set));
    }
    target.done("mirror create a");
    let promotion = target.run("mirror promote a --idle 0");
    assert!(promotion.stderr.contains("tidelog amqp import FILE --restored"), "{promotion:?}");
    target.refuses("mirror delete a", "may wait for the bindings of bound, other;");
    let skipped = target.run_with_input("amqp import - --restored --skip-unbound", target.done("amqp export"));
    assert_eq!(skipped.code, 0, "{skipped:?}");
    target.done("mirror delete a");
}

/// Regression test: publishers that had left kept their places, until the import could no longer connect.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn waiting_messages_outlast_their_connections_without_their_places() {
    let (_sources, source, target) = two_clusters();
    import(&source, &subscribers(&["jobs"]), "");
    target.done("mirror create a");
    promote(&target, "--idle 0");
    let close = b"\x01\0\0\0\0\0\x0b\0\x0a\0\x32\0\xc8\0\0\0\0\0\xCE";
    let mut publishers = Vec::new();
    for last in [&close[..], b""].repeat(10) {
        let mut connection = send_on_new_channel(&target.address, &[(60, 40, TO_ALL)]);
        connection.write_all(&[EMPTY_CONTENT, last].concat()).unwrap();
        publishers.push(connection);
    }
    await_blocked(&target, 20);
    drop(publishers);
    poll("the places are free", || (gauge(&target, "tidelog_connections") < 10).then_some(()));
    import(&target, &subscribers(&["jobs"]), "--restored");
    poll("all messages arrive", || (target.done("consume jobs -o :end").lines().count() == 20).then_some(()));
}

/// Starts a source with the bound queue `jobs`, and promotes a standby that has these configs and the file `log`.
fn promoted_standby(configs: &str) -> Broker {
    let sources = Sources::new();
    let source = sources.start("a");
    import(&source, &subscribers(&["jobs"]), "");
    let dir = memory_dir();
    let mut command = serve(&dir.path().join("data"), &format!("{} {configs}", sources.config()));
    command.stderr(fs::File::create(dir.path().join("log")).unwrap());
    let target = Broker::start_by(command, dir);
    target.done("mirror create a");
    promote(&target, "--idle 0");
    target
}

/// Regression test: waiting publishers took all places, so the import that they waited for could not connect.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn waiting_publishers_leave_places_for_the_import() {
    for limit in ["connections_max=20", "connections_per_ip_max=20"] {
        let target = promoted_standby(limit);
        let mut publishers = Vec::new();
        loop {
            let connection = publish(&target, TO_ALL);
            if first_answer(&connection, &[&OPEN_OK, b"keeps its last connections for the import"]) != OPEN_OK {
                break;
            }
            publishers.push(connection);
        }
        assert!((10..=16).contains(&publishers.len()), "{} publishers wait", publishers.len());
        import(&target, &subscribers(&["jobs"]), "--restored");
        for connection in publishers {
            await_answer(connection, &BASIC_ACK);
        }
    }
}

/// Regression test: other clients took the places that the waiting publishers had left for the import.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn waiting_publishers_give_way_at_the_limit_of_connections_and_keep_their_messages() {
    let memory = 1 << 20;
    let configs = format!("connections_max=20 handshake_timeout_ms=60000 connection_in_flight_bytes_max={memory}");
    let target = promoted_standby(&configs);
    // The oldest publisher has sent more than the broker reads, so it must stay.
    let mut connections = vec![publish_without_confirms(&target, 4990)];
    poll("the broker stops reading", || (gauge(&target, "tidelog_amqp_pending_bytes") > memory).then_some(()));
    connections.extend((0..10).map(|_| publish_without_confirms(&target, 1)));
    poll("the publishers wait", || (gauge(&target, "tidelog_amqp_blocked_connections") >= 11).then_some(()));
    connections.extend((0..10).map(|_| TcpStream::connect(&target.address).unwrap()));
    import(&target, &subscribers(&["jobs"]), "--restored");
    connections.truncate(1);
    poll("all messages arrive", || (target.run("consume jobs -o :end").stdout.lines().count() == 5000).then_some(()));
}

/// Regression test: the log had a line for only one of the channels, and no number of messages.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_broker_that_stops_logs_how_many_waiting_messages_it_drops() {
    let target = promoted_standby("");
    let mut publishers = Vec::new();
    for count in 1..=3 {
        publishers.push(publish_without_confirms(&target, count));
    }
    await_blocked(&target, 3);
    let (_, dir) = target.end(Signal::TERM);
    let log = fs::read_to_string(dir.path().join("log")).unwrap();
    assert!((1..=3).all(|count| log.contains(&format!("messages={count} reason=\"the broker stops\""))), "{log}");
}
