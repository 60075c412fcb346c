//! What commands and the console show of AMQP clients.

mod import;

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use serde_json::{Value, json};
use tidelog_amqp::listing::wire::frame::{PROTOCOL_HEADER, write_method};
use tidelog_amqp::listing::wire::method::Method;
use tidelog_testkit::poll;

use crate::broker::Broker;
use crate::http::{ask, get};
use crate::shell::Shell;

/// The class, the number and the arguments of a method.
type RawMethod<'a> = (u8, u8, &'a [u8]);

/// Binds the queue `<img>ESC` to `amq.topic`, and consumes it until the connection is dropped.
pub(crate) fn subscribe(address: &str) -> TcpStream {
    let methods: [RawMethod<'_>; 3] = [
        (50, 10, b"\0\0\x06<img>\x1b\x02\0\0\0\x11\x0ex-max-priorityb\x05"), // queue.declare
        (60, 20, b"\0\0\0\x06worker\0\0\0\0\0"),                             // basic.consume
        (50, 20, b"\0\0\0\x09amq.topic\x03a.#\0\0\0\0\0"),                   // queue.bind
    ];
    send_on_new_channel(address, &methods)
}

pub(crate) fn send_on_new_channel(address: &str, methods: &[RawMethod<'_>]) -> TcpStream {
    send_with_token(address, "", methods)
}

pub(crate) fn send_with_token(address: &str, token: &str, methods: &[RawMethod<'_>]) -> TcpStream {
    let login = if token.is_empty() { String::new() } else { format!("\0\0{token}") };
    let length = u32::try_from(login.len()).unwrap().to_be_bytes();
    let start_ok = [b"\0\0\0\0\x05PLAIN", &length[..], login.as_bytes(), b"\0"].concat();
    let opening: [RawMethod<'_>; 4] = [
        (10, 11, &start_ok),    // connection.start-ok
        (10, 31, &[0; 8]),      // connection.tune-ok
        (10, 40, b"\x01/\0\0"), // connection.open
        (20, 10, b"\0"),        // channel.open
    ];
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(b"AMQP\0\0\x09\x01").unwrap();
    for &(class, method, arguments) in opening.iter().chain(methods) {
        let (channel, length) = (u8::from(class != 10), u8::try_from(4 + arguments.len()).unwrap());
        let head = [1, 0, channel, 0, 0, 0, length, 0, class, 0, method];
        stream.write_all(&[&head, arguments, b"\xCE"].concat()).unwrap();
    }
    stream
}

#[test]
fn declarations_are_listed_and_backups_say_that_they_lack_them() {
    let (broker, other) = (Broker::start(), Broker::start());
    assert_eq!(broker.done("amqp list").trim(), "no AMQP exchanges or queues");
    let _connection = subscribe(&broker.address);
    let binding = poll("the queue is bound", || broker.json("amqp list", "binding").pop());
    assert_eq!([&binding["exchange"], &binding["key"], &binding["destination"]], ["amq.topic", "a.#", "<img>\x1b"]);
    let queue = broker.json("amqp list", "queue").remove(0);
    assert_eq!(queue["consumers"], json!([{ "tag": "worker", "broker": 1 }]));
    assert_eq!(queue["arguments"], json!({ "x-max-priority": 5 }));

    let (native, text) = (queue["native_name"].as_str().unwrap(), broker.done("amqp list"));
    assert!(text.contains(native) && !text.contains('\x1b'), "{text}");
    let (_, page) = get(&broker.http_address, "/amqp", "localhost");
    assert!(page.contains(&format!("/queues/{native}")) && !page.contains("<img"), "{page}");

    let backup = format!("{native} {}/backup", broker.dir.path().display());
    for run in [broker.run(&format!("backup {backup}")), other.run(&format!("restore {backup} --queues"))] {
        assert!(run.code == 0 && run.stderr.contains("AMQP exchanges, bindings and queue arguments"), "{run:?}");
    }
    let altered = other.done(&format!("queue alter {native} --priority=strict -c on_disk_low=hold"));
    assert!(altered.contains("already has these configs"), "{altered}");
}

fn definitions() -> Value {
    json!({
        "vhosts": [{ "name": "prod/eu", "default_queue_type": "quorum" }],
        "exchanges": [{ "vhost": "prod/eu", "name": "é?", "type": "headers" }],
        "queues": [{ "vhost": "prod/eu", "name": "work" }],
        "bindings": [{
            "vhost": "prod/eu", "source": "é?", "destination": "work", "destination_type": "queue",
            "arguments": { "a": [1.5, null] },
        }],
        "policies": [{ "vhost": "prod/eu", "name": "p", "pattern": "^w", "definition": { "delivery-limit": 3 } }],
    })
}

#[test]
fn definitions_are_checked_imported_and_exported() {
    let broker = Broker::start();
    let mut definitions = definitions();
    definitions["parameters"] = json!([{ "vhost": "/", "component": "shovel", "name": "s" }]);
    let text = format!("\u{feff}{definitions:#}").replace('\n', "\r\n");
    let file = broker.file("saved.json", text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    let refused = broker.run(&format!("amqp import {file}"));
    assert!(refused.code == 1 && refused.stdout.contains("parameters[0]: shovel 's'"), "{refused:?}");
    broker.refuses(&format!("amqp import {}", broker.file("cut.json", "{\n\"queues\": [")), "line 2");
    broker.refuses(&format!("amqp import {file} --vhost other"), "names its virtual hosts");
    assert_eq!(broker.json(&format!("amqp import {file} --skip-unsupported --dry-run"), "import")[0]["queues"], 1);
    assert!(broker.json("amqp list", "exchange").is_empty());

    broker.done(&format!("amqp import {file} --skip-unsupported"));
    assert_eq!(broker.json("amqp list", "queue")[0]["policy"], "p");
    assert_eq!(broker.json(&format!("amqp import {file} --skip-unsupported"), "import")[0]["unchanged"], 5);
    let exported = broker.done("amqp export");
    let other = Broker::start();
    other.done(&format!("amqp import {}", broker.file("exported.json", &exported)));
    assert_eq!(other.done("amqp export"), exported);
    assert_eq!(other.json("amqp list", "binding")[0]["arguments"], json!({ "a": [1.5, null] }));
}

#[test]
fn operators_change_policies_and_bindings_and_close_connections() {
    let broker = Broker::start();
    let mut connection = subscribe(&broker.address);
    broker.refuses(r#"amqp policy set p img '{"max-lenght": 5}'"#, "'max-lenght' of policy 'p'");
    broker.done(r#"amqp policy set p img '{"max-length": 5}' --priority -1"#);
    assert_eq!(broker.json("amqp policy list", "policy")[0]["priority"], -1);
    broker.done("amqp policy delete p");
    broker.refuses("amqp policy delete p", "no policy 'p'");

    let ends = "amq.headers --exchange amq.fanout --key ~/%";
    broker.done(&format!(r#"amqp bind {ends} --arguments '{{"a": 1, "b": 2}}'"#));
    broker.refuses(&format!("amqp unbind {ends}"), "no binding");
    broker.done(&format!(r#"amqp unbind {ends} --arguments '{{"b": 2, "a": 1}}'"#));
    assert!(broker.json("amqp list", "binding").iter().all(|binding| binding["exchange"] != "amq.headers"));

    let listed = poll("the connection is listed", || broker.json("amqp connection list", "connection").pop());
    broker.done(&format!("amqp connection close {} --reason enough", listed["id"].as_str().unwrap()));
    let mut received = Vec::new();
    connection.read_to_end(&mut received).unwrap();
    assert!(String::from_utf8_lossy(&received).contains("CONNECTION_FORCED - enough"));
    assert_eq!(broker.done("amqp connection list").trim(), "no AMQP connections");
}

#[test]
fn without_logins_the_management_api_has_the_limits_of_the_console() {
    let broker = Broker::start();
    for (request, headers, expected) in [
        ("GET /api/queues//", "host: localhost\r\nauthorization: Basic Z3Vlc3Q6Z3Vlc3Q=", 200),
        ("GET /api/queues", "host: other.example", 403),
        ("GET /api/queues", "host: localhost\r\norigin: http://other.example", 403),
        ("PUT /api/vhosts/new", "host: localhost", 403),
    ] {
        let (status, answer) = ask(&broker.http_address, &format!("{request} HTTP/1.1\r\n{headers}"), "");
        assert_eq!(status, expected, "{answer}");
    }
}

#[test]
fn a_command_passes_over_a_broker_without_the_management_api() {
    let broker = Broker::start();
    let old = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = format!("{},{}", old.local_addr().unwrap(), broker.address);
    // It accepts the login, but closes the connection at the first call.
    let served = std::thread::spawn(move || {
        let speaks_amqp = |mut stream: &TcpStream| {
            let mut header = [0; 8];
            stream.read_exact(&mut header).is_ok() && header == PROTOCOL_HEADER
        };
        let mut stream = old.incoming().map(Result::unwrap).find(speaks_amqp).unwrap();
        let tune = Method::Tune { channel_max: 0, frame_max: 0, heartbeat: 0 };
        let close = Method::Close { code: 501, text: Default::default(), class: 0, method: 0 };
        let mut answers = Vec::new();
        for method in [&tune, &tune, &close] {
            write_method(&mut answers, 0, method);
        }
        stream.write_all(&answers).unwrap();
        stream
    });
    Shell::at(&addresses).done("amqp bind amq.topic --exchange amq.fanout");
    served.join().unwrap();
}
