//! Avro and Protobuf in the console.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::{fs, thread};

use serde_json::json;
use tempfile::TempDir;
use tidelog_testkit::{free_addresses, memory_dir, poll};

use super::{encoded, fetch, search};
use crate::broker::{Broker, serve};
use crate::http::{post, text};
use crate::shell::Shell;

const AVRO: &str = r#"{"type": "record", "name": "Order",
    "fields": [{"name": "dish", "type": "string"}, {"name": "amount", "type": "int"}]}"#;
const PROTO: &str = "syntax = \"proto3\"; message Other {} message Order { string dish = 1; int32 amount = 2; }";
const PAY: &str = "syntax = 'proto3'; import 'paid.proto'; message Pay { Paid by_card = 1; }";
const PAID: &str =
    "syntax = 'proto3'; import 'google/protobuf/timestamp.proto'; message Paid { google.protobuf.Timestamp at = 1; }";
const TEA: &str = r#"{"dish":"tea","amount":5}"#;

/// [`TEA`] as Avro, in the frame of schema 7.
const FRAMED_TEA: &str = "0000000007067465610a";

/// Writes the schemas and their config, and returns the broker's setting.
fn configure(dir: &TempDir, config: &str) -> String {
    fs::create_dir_all(dir.path().join("types")).unwrap();
    let orders = [("order.avsc", AVRO), ("key.avsc", "\"string\""), ("shop.proto", PROTO)];
    let payments = [("pay.proto", PAY), ("types/paid.proto", PAID)];
    for (name, text) in orders.into_iter().chain(payments).chain([("s.toml", config)]) {
        fs::write(dir.path().join(name), text).unwrap();
    }
    format!("console_schemas={}/s.toml", dir.path().display())
}

fn broker_with(config: &str) -> Broker {
    let dir = memory_dir();
    let command = serve(&dir.path().join("data"), &format!("console_changes=true {}", configure(&dir, config)));
    let broker = Broker::start_by(command, dir);
    broker.done("topic create orders -p 1");
    broker
}

/// Starts a registry whose schema 7 is the latest of `orders-value`, and returns its address.
fn registry() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let is_known = head.starts_with("GET /schemas/ids/7") || head.starts_with("GET /subjects/orders-value/");
            let (status, body) = match is_known {
                true => ("200 OK", json!({ "id": 7, "version": 1, "schema": AVRO })),
                false => ("404 Not Found", json!({ "error_code": 40401, "message": "not found" })),
            };
            drop(write!(stream, "HTTP/1.1 {status}\r\nconnection: close\r\n\r\n{body}"));
        }
    });
    address
}

#[track_caller]
fn submit(broker: &Broker, path: &str, value: &str, more: &str, expected_status: u16) -> String {
    let own = &broker.http_address;
    let (status, answer) = post(own, path, own, &format!("value={}&{more}", encoded(value)));
    assert_eq!(status, expected_status, "{}", text(&answer));
    answer
}

#[test]
fn schema_files_decode_filter_and_encode_keys_and_values() {
    let broker = broker_with(
        "\u{feff}[topics.orders]\r\nkey.schema = 'key.avsc'\r\nvalue = { schema = 'shop.proto', message = 'Order' }\r\n",
    );
    broker.done("queue create cooks --topic orders");
    submit(&broker, "/topics/orders/records", TEA, "key=k", 303);
    submit(&broker, "/queues/cooks/tasks", r#"{"amount":1}"#, "", 303);
    let refused = submit(&broker, "/topics/orders/records", r#"{"price":1}"#, "", 400);
    assert!(refused.contains("write-value-error"), "{refused}");
    submit(&broker, "/topics/orders/records", "?", "value_encoding=none", 303);
    assert_eq!(broker.done("consume orders -o start:end -f %k{hex}:%v{hex},"), "026b:0a037465611005,:1001,:3f,");

    for path in ["/topics/orders", "/queues/cooks"] {
        for input in ["TEA", "value.amount > 2", "key == \"k\""] {
            assert_eq!(search(&broker, path, input).0, [format!("Protobuf {TEA}")], "{path} {input}");
        }
        assert!(search(&broker, path, "value.amount > 2").1.contains("left out 1 record "));
    }
    assert!(fetch(&broker, "/queues/cooks/tasks/0/0").contains("\"dish\": \"tea\""));
    assert!(fetch(&broker, "/topics/orders?again=0:0").contains(&format!("{TEA}</textarea>")));
    assert!(fetch(&broker, "/topics/orders/records.csv").contains("value: decoded from Protobuf"));
}

#[test]
fn a_search_knows_the_schema() {
    let broker = broker_with(
        "topics.orders.value = { schema = 'pay.proto', schema_path = ['types'], frame = 'id', schema_id = 1 }",
    );
    broker.done("queue create cooks --topic orders");
    // Paid at 100 s and at 100.000000001 s after 1970, with two schema IDs.
    broker.produce(r"orders -f '%v{hex}\n'", "0000000001000a040a020864\n0000000002000a060a0408641001\n");
    for path in ["/topics/orders", "/queues/cooks"] {
        let (lines, warning) = search(&broker, path, r#"value.byCard.at > "1970-01-01T00:01:40Z""#);
        assert_eq!(lines, [r#"Protobuf, schema 2 {"by_card":{"at":"1970-01-01T00:01:40.000000001Z"}}"#], "{path}");
        assert!(warning.contains("one schema file reads them all"), "{path}: {warning}");
        let page = fetch(&broker, &format!("{path}?filter=value.card"));
        assert!(page.contains("filter-error") && page.contains("there is no field value.card"), "{}", text(&page));
    }
}

#[test]
fn a_record_that_a_form_would_give_another_type_is_not_editable() {
    let broker = broker_with("topics.orders.value = { schema = 'shop.proto', schema_id = 7 }");
    // The second message of the file, then the first.
    broker.produce("orders -f %v{hex}", "000000000702020a037465611005");
    broker.produce("orders -f %v{hex}", "000000000700");
    assert!(fetch(&broker, "/topics/orders?again=0:0").contains("cannot be edited"));
    assert!(!fetch(&broker, "/topics/orders?again=0:1").contains("cannot be edited"));
    assert!(fetch(&broker, "/topics/orders?again=0:1").contains(r#"name="original" value="0:1""#));

    // The schema of a topic can change while a form is open.
    assert_eq!(broker.run("queue create cooks --topic orders --start earliest").code, 0);
    broker.run("queue consume cooks -n 1 --exec 'exit 65'");
    poll("the dead letter", || broker.json("queue dlq cooks list", "dead_letter").pop());
    for path in ["/topics/orders/records", "/queues/cooks/dlq/0/0/edit"] {
        assert!(submit(&broker, path, "{}", "original=0:0", 400).contains("would get another schema"));
    }
    submit(&broker, "/topics/orders/records", "{}", "original=0:1", 303);
}

#[test]
fn a_registry_decodes_by_id_and_encodes_by_subject() {
    let broker = broker_with(&format!("registry.url = 'http://{}'", registry()));
    submit(&broker, "/topics/orders/records", TEA, "key=k", 303);
    assert_eq!(broker.done("consume orders -o start:end -f %k:%v{hex}"), format!("k:{FRAMED_TEA}"));
    broker.produce("orders -f %v{hex}", "000000000802");
    let found = || Some(search(&broker, "/topics/orders", "value.amount == 5")).filter(|(lines, _)| !lines.is_empty());
    let (lines, warning) = poll("the registry has answered", found);
    assert_eq!(lines, [format!("Avro, schema 7 {TEA}")]);
    assert!(warning.contains("left out 1 record ") && warning.contains("offset 1"), "{warning}");

    broker.done("topic create plain -p 1");
    submit(&broker, "/topics/plain/records", TEA, "", 303);
    assert!(submit(&broker, "/topics/plain/records", TEA, "value_encoding=schema", 400).contains("has no schema"));
    assert_eq!(broker.done("consume plain -o start:end -f %v"), TEA);
}

#[test]
fn an_unreachable_registry_is_reported_and_nothing_is_written_without_it() {
    let [address] = free_addresses();
    let broker = broker_with(&format!("registry.url = 'http://ada:sesame@{address}'"));
    broker.produce("orders -f %v{hex}", FRAMED_TEA);
    let refused = submit(&broker, "/topics/orders/records", TEA, "", 400);
    assert!(refused.contains("write-value-error") && !refused.contains("sesame"), "{refused}");
    let listed = || Some(search(&broker, "/topics/orders", "")).filter(|(lines, _)| !lines.is_empty());
    let (lines, warning) = poll("the record is listed", listed);
    assert_eq!(lines, ["not decoded hex 00 00 00 00 07 06 74 65 61 0a "]);
    assert!(warning.contains("registry"), "{warning}");
}

#[test]
fn a_mistake_in_the_config_is_refused_with_its_place() {
    let dir = memory_dir();
    for (config, expected) in [
        ("[registry]\nuri = 'x'", "line 2: unknown field `uri`"),
        ("registry = 'http://ada:sesame@localhost'", "line 1: write the address as url"),
        ("[topics.shop.orders]\nvalue.schema = 'order.avsc'", "needs quotes"),
        ("topics.a.value.schema = 'missing.avsc'", "missing.avsc"),
        ("topics.a.value = { schema = 'order.avsc', frame = 'id' }", "needs schema_id"),
        ("topics.a.key.subject = 'a'", "topics.a.key: set schema to a file"),
        ("topics.a.value = { schema = 'order.avsc', subject = 'a' }", "exclude each other"),
    ] {
        let shell = Shell::with(&format!("data_dir={}/data {}", dir.path().display(), configure(&dir, config)));
        let run = shell.run("config check");
        assert!(run.code == 1 && run.stderr.contains(expected) && !run.stderr.contains("sesame"), "{run:?}");
    }
}
