//! What commands and the console show of AMQP clients.

use std::io::Write as _;
use std::net::TcpStream;

use serde_json::json;
use tidelog_testkit::poll;

use crate::broker::Broker;
use crate::http::get;

/// Binds the queue `<img>ESC` to `amq.topic`, and consumes it until the connection is dropped.
pub(crate) fn subscribe(address: &str) -> TcpStream {
    let methods: [(u8, u8, &[u8]); 7] = [
        (10, 11, b"\0\0\0\0\x05PLAIN\0\0\0\0\0"), // connection.start-ok
        (10, 31, &[0; 8]),                        // connection.tune-ok
        (10, 40, b"\x01/\0\0"),                   // connection.open
        (20, 10, b"\0"),                          // channel.open
        (50, 10, b"\0\0\x06<img>\x1b\x02\0\0\0\x11\x0ex-max-priorityb\x05"), // queue.declare
        (60, 20, b"\0\0\0\x06worker\0\0\0\0\0"),  // basic.consume
        (50, 20, b"\0\0\0\x09amq.topic\x03a.#\0\0\0\0\0"), // queue.bind
    ];
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(b"AMQP\0\0\x09\x01").unwrap();
    for (class, method, arguments) in methods {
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
