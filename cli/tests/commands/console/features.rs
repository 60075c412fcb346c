//! The pages of schedules, routes, exchanges and connections.

use std::io::Write as _;
use std::net::TcpStream;

use serde_json::Value;
use tidelog_testkit::poll;

use super::fetch;
use crate::broker::Broker;
use crate::http::{ask, text};
use crate::queues::amqp::subscribe;

/// Returns the text of a page, with `|` after each cell of a table.
fn cells(broker: &Broker, path: &str) -> String {
    text(&fetch(broker, path).replace("</td>", "|"))
}

#[track_caller]
fn shows(broker: &Broker, path: &str, expected: &str) {
    poll(&format!("{path} shows {expected}"), || cells(broker, path).contains(expected).then_some(()));
}

#[test]
fn schedules_and_routes_are_listed() {
    let broker = Broker::start();
    broker.done("topic create orders -p 1");
    broker.done("topic create archive -p 1");
    broker.done("queue create emails --topic orders");
    broker.done("queue schedule create emails digest @yearly --time-zone Europe/Berlin -v <img>");
    for path in ["/schedules", "/schedules?name=DIG", "/schedules?name=mail", "/queues/emails"] {
        shows(&broker, path, "digest|emails|@yearly|Europe/Berlin|");
    }
    shows(&broker, "/queues/emails", "Value &lt;img&gt;");
    shows(&broker, "/schedules?name=other", "There are none.");

    broker.done("produce orders -k a -v 1");
    broker.done("consume orders -g billing -o start -n 1");
    let run = broker.run("route large --from orders --into archive --filter 'key != \"<img>\"' --exit-at-end");
    assert_eq!(run.code, 0, "{run:?}");
    shows(&broker, "/routes", "large stopped|orders|archive|key != \"&lt;img&gt;\"|");
    assert!(!cells(&broker, "/routes").contains("billing") && !cells(&broker, "/groups/billing").contains("a route"));
    assert!(fetch(&broker, "/groups/large").contains("href=\"/topics/archive\""));
    broker.done("topic delete archive --yes");
    broker.done("topic create archive -p 1");
    shows(&broker, "/groups/large", "archive in another cluster, or deleted");
}

#[test]
fn amqp_queues_have_their_own_names_and_message_counts() {
    let broker = Broker::start();
    shows(&broker, "/amqp", "AMQP clients have declared none.");
    let connection = subscribe(&broker.address);
    poll("the queue is bound", || broker.json("amqp list", "binding").pop());
    let queue = broker.json("amqp list", "queue").remove(0);
    let native = queue["native_name"].as_str().unwrap();
    let name = "&lt;img&gt;\x1b";
    broker.produce(native, "a\nb\nc\n");
    shows(&broker, "/amqp?name=amq.topic", &format!("{name}|/|0|3|3|1|"));
    shows(&broker, "/amqp", "amq.topic|/|topic|1|3|");
    assert!(!cells(&broker, "/amqp?name=other").contains(name));
    for path in ["/", "/topics?name=%3Cimg", "/queues?name=%3Cimg"] {
        shows(&broker, path, &format!("{name}|"));
    }
    shows(&broker, &format!("/queues/{native}"), &format!("{name}Declared by AMQP"));

    shows(&broker, "/connections", "127.0.0.1|AMQP|–|no|1|");
    shows(&broker, "/connections", " at 127.0.0.1|/|");
    drop(connection);
    poll("the connection is gone", || (!cells(&broker, "/connections").contains("|AMQP|")).then_some(()));
    shows(&broker, "/amqp", &format!("{name}|/|3|0|3|0|"));

    broker.done(r#"amqp policy set short img '{"max-length": 5}'"#);
    shows(&broker, &format!("/amqp?name={native}"), "short|/|img|");
}

#[test]
fn rooms_and_streams_of_web_pages_are_listed() {
    let broker = Broker::start();
    broker.done("topic create chat -p 1");
    let grant = r#"{"subject": "<img>", "grants": [{"topic": "chat", "prefix": "", "read": true, "presence": true}]}"#;
    let (_, answer) = ask(&broker.address, "POST /v1/tickets HTTP/1.1\r\nhost: localhost", grant);
    let issued: Value = answer.split_once("\r\n\r\n").unwrap().1.parse().unwrap();
    let ticket = issued["ticket"].as_str().unwrap();
    let mut stream = TcpStream::connect(&broker.address).unwrap();
    let path = format!("/v1/topics/chat/events?key=lobby&presence=true&ticket={ticket}");
    write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    for expected in ["lobby|chat|1|&lt;img&gt;|", "HTTP streams1", "127.0.0.1|HTTP or WebSocket|"] {
        shows(&broker, "/connections", expected);
    }
    assert!(!cells(&broker, "/connections?name=other").contains("lobby"));
}

#[test]
fn pages_that_are_opened_together_wait_for_their_turn() {
    let broker = Broker::start();
    std::thread::scope(|scope| {
        for path in ["/routes", "/schedules", "/amqp", "/connections"].repeat(2) {
            let address = &broker.http_address;
            scope.spawn(move || assert_eq!(crate::http::get(address, path, "localhost").0, 200));
        }
    });
}
