//! Avro and Protobuf in commands. `tests/interop/kafka/serializers.py` compares them with Confluent's serializers.

use std::fmt::Display;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::{Value, json};
use tidelog_testkit::free_addresses;

use crate::broker::Broker;

const MEALS: &str = "{\"dish\":\"soup\",\"amount\":1500}\n{\"dish\":\"tea\",\"amount\":3}\n";
const SOUP: &str = "{\"dish\":\"soup\",\"amount\":1500}\n";
const MEAL: &str = r#"{"type": "record", "name": "Meal",
    "fields": [{"name": "dish", "type": "string"}, {"name": "amount", "type": "int"}]}"#;

/// Serves a registry until the tests end, and returns its address with the login. `answer` maps a path to a status and
/// a body.
fn registry<B: Display + Default>(answer: impl Fn(&str) -> (u16, B) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://ann:s%2Fcret@{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let has_login = head.iter().any(|line| line == "authorization: Basic YW5uOnMvY3JldA==");
            let (status, body) =
                if has_login { answer(head[0].split([' ', '?']).nth(1).unwrap()) } else { (401, B::default()) };
            drop(stream.write_all(format!("HTTP/1.1 {status} -\r\nconnection: close\r\n\r\n{body}").as_bytes()));
        }
    });
    url
}

fn schemas(path: &str) -> (u16, Value) {
    let refers = |name, subject| json!([{ "name": name, "subject": subject, "version": 1 }]);
    let protobuf =
        "syntax = 'proto3'; import 'd.proto'; message A {} message Meal { Dish dish = 1; int32 amount = 2; }";
    let body = match path {
        "/schemas/ids/1" | "/subjects/t-value/versions/latest" => {
            json!({ "id": 1, "schema": "\"Meal\"", "references": refers("meal.avsc", "a/meal") })
        }
        "/subjects/a%2Fmeal/versions/1" => json!({ "schema": MEAL }),
        "/schemas/ids/2" => {
            json!({ "schemaType": "PROTOBUF", "schema": protobuf, "references": refers("d.proto", "d") })
        }
        "/subjects/d/versions/1" => json!({ "schema": "syntax = 'proto3'; enum Dish { tea = 0; soup = 1; }" }),
        "/schemas/ids/3" | "/subjects/t-key/versions/latest" => json!({ "id": 3, "schema": "\"string\"" }),
        _ => return (404, json!({ "error_code": 40403 })),
    };
    (200, body)
}

fn with_topics() -> Broker {
    let broker = Broker::start();
    broker.done("topic create t -p 1");
    broker.done("topic create out -p 1");
    broker
}

#[test]
fn one_filter_selects_the_same_records_in_avro_protobuf_and_json() {
    let broker = with_topics();
    let shell = broker.shell(&format!("registry={}", registry(schemas)));
    shell.produce("t --encode --encode-key --key-field dish", MEALS);
    shell.produce("t --encode --schema-id 2 --message Meal", format!("\n{MEALS}\r\n"));
    shell.produce("t", MEALS);
    shell.done("produce t --encode -v '' --null");
    let filter = "--filter 'value.amount > 1000'";
    for command in ["consume t -o :end", "consume t --last 3", "consume t -g g -o start -n 3", "replay t"] {
        assert_eq!(shell.done(&format!("{command} --decode {filter}")), SOUP.repeat(3), "{command}");
    }
    assert_eq!(shell.done("consume t -o :2 --decode-key -f %k"), "\"soup\"\"tea\"");
    assert_eq!(shell.done(r#"consume t -o :2 --decode-key --filter 'key == "tea"' -f %k"#), "\"tea\"");
    shell.done(&format!("route bytes --from t --into out --exit-at-end {filter}"));
    assert_eq!(shell.done("consume out -o :2 -f %v{hex},"), "000000000108736f7570b817,00000000020202080110dc0b,");
    shell.done(&format!("route json --from t --into out --exit-at-end --decode {filter}"));
    assert_eq!(shell.done("consume out -o 3:end"), SOUP.repeat(3));
}

#[test]
fn groups_and_replays_resume_at_the_unreadable_record() {
    let broker = with_topics();
    let schema = format!("--schema {}", broker.file("meal.avsc", MEAL));
    broker.produce(&format!("t --encode {schema}"), MEALS);
    broker.produce("t", "text\n");
    let run = broker.run_with_input(&format!("produce t --encode --schema-id 7 {schema}"), format!("{SOUP}{{}}"));
    run.is_refused("record 2 of standard input: cannot encode the value: field dish: it is missing");

    let consume = format!("consume t -g g -o start --decode {schema}");
    let run = broker.run(&consume);
    assert!(run.code == 1 && run.stdout == MEALS && run.stderr.contains("offset 2"), "{run:?}");
    assert_eq!(broker.run(&format!("{consume} -n 2 --on-unreadable keep")).stdout, format!("text\n{SOUP}"));

    let replay = format!("replay t --into file:{} --decode {schema}", broker.path("copy"));
    broker.refuses(&replay, "offset 2");
    assert!(broker.run(&format!("{replay} --on-unreadable skip")).stderr.contains("1 unreadable record was left out"));
    assert_eq!(std::fs::read_to_string(broker.path("copy")).unwrap(), format!("{MEALS}{SOUP}"));
}

#[test]
fn a_value_that_names_its_message_is_not_read_as_another() {
    let broker = with_topics();
    let schema = |names: &str| {
        let messages: Vec<_> = names.chars().map(|it| format!("message {it} {{ int32 of{it} = 1; }}")).collect();
        format!("--schema {}", broker.file(names, format!("syntax = 'proto3'; {}", messages.concat())))
    };
    broker.produce(&format!("t --encode --schema-id 1 {} --message B", schema("AB")), r#"{"ofB":1}"#);
    let consume = |names| format!("consume t -o :end --decode -f %v {}", schema(names));
    for names in ["BA", "CAB", "B"] {
        broker.refuses(&format!("{} --message B", consume(names)), "name it B@1");
        assert_eq!(broker.done(&format!("{} --message B@1", consume(names))), r#"{"ofB":1}"#);
    }
    broker.refuses(&format!("{} --message A", consume("AB")), "holds message 1");
    broker.refuses(&format!("{} --message A@x", consume("AB")), "as in Order@2");
    broker.produce(&format!("t --encode --schema-id 1 {} --message B@1", schema("B")), r#"{"ofB":2}"#);
    assert_eq!(broker.done(&consume("AB")), r#"{"ofB":1}{"ofB":2}"#);
}

#[test]
fn a_kept_record_with_an_unreadable_key_is_still_filtered() {
    let broker = with_topics();
    let shell = broker.shell(&format!("registry={}", registry(schemas)));
    shell.produce("t --encode --key-field dish", MEALS);
    for filter in ["value.amount > 1000", r#"key == "soup""#] {
        let run = shell.run(&format!("consume t -o :end -f %k --decode-key --on-unreadable keep --filter '{filter}'"));
        assert!(run.stdout == "soup" && run.stderr.contains("2 unreadable records"), "{run:?}");
    }
}

#[test]
fn a_route_copies_up_to_an_unreadable_record_and_resumes_only_with_schemas() {
    let broker = with_topics();
    let schema = format!("--schema {}", broker.file("meal.avsc", MEAL));
    broker.produce(r"t -f '%v{hex}\n'", "026102\nff\n026202\n");
    let other = with_topics();
    for (name, target) in [("local", &broker), ("mirror", &other)] {
        let route = format!("route {name} --from t --into out --exit-at-end --filter value.amount");
        let route = format!("{route} --into-bootstrap {}", target.address);
        let copied = || target.run("consume out -o :end -f %v{hex},").stdout;
        broker.refuses(&format!("{route} {schema}"), "offset 1");
        assert_eq!(copied(), "026102,");
        broker.refuses(&route, "has no schemas now");
        broker.refuses(&format!("{route} {schema}"), "offset 1");
        assert_eq!(broker.run(&format!("{route} {schema} --on-unreadable skip")).code, 0);
        assert_eq!(copied(), "026102,026202,");
    }
}

#[test]
fn a_fault_of_the_registry_skips_no_record() {
    let broker = with_topics();
    let url = registry(schemas);
    broker.produce(&format!("t --encode --registry {url}"), MEALS);
    let [closed] = free_addresses();
    let consume = |url: &str| broker.run(&format!("consume t -o :end --decode --on-unreadable skip --registry {url}"));
    for (url, cause) in [
        (format!("http://ann:secret@{closed}"), "Connection refused"),
        (url.replace("ann", "bob"), "the login is missing or wrong"),
        (url.replace("%2F", "/"), "is not such as"),
        (registry(|_| (404, json!("no such page"))), "check the port and the path"),
        (registry(|_| (200, json!({}))), "does not answer like a schema registry"),
    ] {
        let run = consume(&url);
        run.is_refused(cause);
        assert!(!run.stderr.contains("cret"), "{run:?}");
    }
    assert_eq!(consume(&format!("http://{closed},{url}")).stdout, MEALS);

    let is_down = AtomicBool::new(true);
    let url = registry(move |path| {
        if path.contains("/ids/") && is_down.swap(false, Ordering::Relaxed) { (503, json!({})) } else { schemas(path) }
    });
    let run = broker.run(&format!("route r --from t --into out --exit-at-end --decode --registry {url}"));
    assert!(run.stderr.contains("will retry") && run.stdout.starts_with("2 records"), "{run:?}");
}

#[test]
fn endless_schemas_and_useless_flags_are_refused_before_the_cluster_is_needed() {
    let [closed] = free_addresses();
    let shell = crate::shell::Shell::at(&closed);
    let endless = registry(|path| {
        let next = "a".repeat(path.len());
        (200, json!({ "id": 1, "schema": "", "references": [{ "name": next, "subject": next, "version": 1 }] }))
    });
    shell.refuses(&format!("produce t -v 1 --encode --registry {endless}"), "more than 100 references");
    let large = registry(|_| (200, " ".repeat(4 << 20)));
    shell.refuses(&format!("produce t -v 1 --encode --registry {large}"), "more than 1048576 bytes");
    for line in ["consume t --decode", "consume t --schema a.avsc", "produce t -v 1 --schema a.avsc"] {
        assert_eq!(shell.run(line).code, 2, "{line}");
    }
}

/// Regression: a route copied records of 2026 for `value.at < "2020-01-01"`.
#[test]
fn every_reader_compares_times_and_refuses_unknown_fields() {
    let broker = with_topics();
    let at = json!({ "name": "at", "type": { "type": "long", "logicalType": "timestamp-millis" } });
    let schema = broker.file("pay.avsc", json!({ "type": "record", "name": "Pay", "fields": [at] }).to_string());
    broker.produce(&format!("t --encode --schema {schema}"), "{\"at\":1577836799999}\n{\"at\":1767225600000}\n");
    let flags = |filter: &str| format!("--decode --schema {schema} --on-unreadable skip --filter '{filter}'");
    let old = flags(r#"value.at < "2020-01-01""#);
    broker.done(&format!("route r --from t --into out --exit-at-end {old}"));
    assert_eq!(broker.done("consume out -o :end"), "{\"at\":1577836799999}\n");
    for command in ["consume t -o :end", "consume t --last 2", "replay t"] {
        assert_eq!(broker.done(&format!("{command} {old}")), "{\"at\":1577836799999}\n", "{command}");
    }
    for command in ["consume t -o :end", "replay t", "route typo --from t --into out --exit-at-end"] {
        broker.refuses(&format!("{command} {}", flags("value.ta")), "there is no field value.ta");
    }

    // The second run would count from a later time.
    let replay = format!("replay t --into file:{} {}", broker.path("copy"), flags(r#"value.at < "-1h""#));
    let replay = replay.replace("skip", "fail");
    broker.produce("t", "text\n");
    broker.refuses(&replay, "offset 2");
    broker.refuses(&replay, "another replay");
}

#[test]
fn with_a_registry_a_field_must_be_in_some_version_of_the_subject() {
    let broker = with_topics();
    let newer = MEAL.replace("amount", "cents");
    let url = registry(move |path| match path {
        "/subjects/t-value/versions" => (200, json!([1, 2])),
        "/subjects/t-value/versions/1" | "/schemas/ids/1" => (200, json!({ "id": 1, "schema": MEAL })),
        "/subjects/t-value/versions/2" | "/schemas/ids/2" => (200, json!({ "id": 2, "schema": newer })),
        _ => (404, json!({ "error_code": 40401 })),
    });
    let shell = broker.shell(&format!("registry={url}"));
    for topic in ["t", "out"] {
        shell.produce(&format!("{topic} --encode --schema-id 1"), MEALS);
        shell.produce(&format!("{topic} --encode --schema-id 2"), SOUP.replace("amount", "cents"));
    }
    let run = shell.run("consume t -o :end -f %o --filter 'value.cents > 1'");
    assert!(run.code == 0 && run.stdout == "2" && run.stderr.lines().count() == 1, "{run:?}");
    assert!(run.stderr.contains("schema 1: there is no field value.cents"), "{run:?}");
    shell.refuses("consume t -o :end --on-unreadable keep --filter 'value.cent > 1'", "does not fit the schema");
    // Regression: a field that only another topic or another type of record has ended the command.
    for more in ["out", "--allow-unknown-fields"] {
        let run = shell.run(&format!("consume t {more} -o :end -f %o --filter 'value.pid == 1 || value.cents > 1'"));
        assert!(run.code == 0 && run.stdout.starts_with('2') && run.stderr.contains("no field value.pid"), "{run:?}");
    }
    // Without a subject, a later record may have the field.
    let run = shell.run("consume out -o :end --filter 'value.cent > 1'");
    assert!(run.code == 0 && run.stderr.matches("there is no field value.cent;").count() == 2, "{run:?}");
}

#[test]
fn a_schema_file_warns_once_of_several_schema_ids() {
    let broker = with_topics();
    let schema = format!("--schema {}", broker.file("meal.avsc", MEAL));
    for id in [4, 4, 5, 6] {
        broker.produce(&format!("t --encode --schema-id {id} {schema}"), SOUP);
    }
    assert_eq!(broker.done(&format!("consume t -o :2 --decode {schema}")), SOUP.repeat(2));
    let run = broker.run(&format!("consume t -o :end --decode {schema}"));
    assert!(run.stdout == SOUP.repeat(4) && run.stderr.lines().count() == 1, "{run:?}");
    assert!(run.stderr.contains("the schema IDs 4 and 5"), "{run:?}");
}

#[test]
fn avro_container_files_are_produced_and_decoded() {
    let broker = with_topics();
    let schema = r#"{"type":"map","values":"int"}"#;
    // The value 5 is a line break in Avro.
    let values = "\x02\x02n\n\0\x02\x02n\x0c\0";
    let marker = "0123456789abcdef";
    let file = broker.file("n.avro", format!("Obj\x01\x02\x16avro.schema:{schema}\0{marker}\x04\x14{values}{marker}"));
    let run = broker.run(&format!("produce t {file} --key-field n"));
    assert!(run.code == 0 && run.stderr.contains("Avro container file"), "{run:?}");
    assert_eq!(broker.done("consume t -o :end -f %k=%v,"), r#"5={"n":5},6={"n":6},"#);
    broker.done(&format!("produce t {file} --skip 1 --encode --schema {file} --quiet"));
    assert_eq!(broker.done("consume t -o 2:end -f %v{hex},"), "02026e0c00,");

    broker.done(&format!("produce out --whole-files {file}"));
    for source in ["--frame container".to_owned(), format!("--schema {}", broker.file("meal.avsc", MEAL))] {
        assert_eq!(broker.done(&format!("consume out -o :end --decode {source}")), "[{\"n\":5},{\"n\":6}]\n");
    }
    assert_eq!(broker.done("consume out -o :end -f %o --frame container --filter 'value.n == 6'"), "0");
    broker.refuses("consume t -o :end --decode --frame container", "not an Avro container file");
    assert_eq!(broker.run("consume t --decode --frame id").code, 2);
}

/// Regression: microseconds were stored as milliseconds, and bytes as their Base64.
#[test]
fn a_container_file_is_not_encoded_by_a_schema_that_changes_its_values() {
    let broker = with_topics();
    let map_of = |values: &str| format!(r#"{{"type":"map","values":{values}}}"#);
    let time = |unit| format!(r#"{{"type":"long","logicalType":"timestamp-{unit}"}}"#);
    for (in_file, in_schema, cause) in [
        (time("micros"), format!(r#"["null",{}]"#, time("millis")), "has the type TimestampMicros"),
        (r#""bytes""#.to_owned(), r#""string""#.to_owned(), "has the type Bytes"),
        (r#""bytes""#.to_owned(), r#"["null","string","bytes"]"#.to_owned(), "but String or Bytes in the schema"),
    ] {
        let schema = map_of(&in_file);
        let mut bytes = b"Obj\x01\x02\x16avro.schema".to_vec();
        // The length as a varint of two bytes, and later one block with the value {"n": 0}.
        bytes.extend([u8::try_from(2 * schema.len() % 128).unwrap() | 128, u8::try_from(schema.len() / 64).unwrap()]);
        bytes.extend(format!("{schema}\x000123456789abcdef\x02\n\x02\x02n\0\x000123456789abcdef").bytes());
        let file = broker.file("n.avro", bytes);
        let other = broker.file("other.avsc", map_of(&in_schema));
        let refused = broker.run(&format!("produce t {file} --encode --schema {other}"));
        assert!(refused.code != 0 && refused.stderr.contains(cause), "{refused:?}");
        broker.done(&format!("produce out {file} --encode --schema {file} --quiet"));
    }
    let protobuf = broker.file("n.proto", "syntax = 'proto3'; message N { string n = 1; }");
    let refused = broker.run(&format!("produce t {} --encode --schema {protobuf}", broker.path("n.avro")));
    assert!(refused.code != 0 && refused.stderr.contains("not encoded as Protobuf"), "{refused:?}");
    assert_eq!(broker.done("consume t -o :end"), "");
}

#[test]
fn a_type_is_chosen_from_a_list_and_found_on_the_schema_path() {
    let broker = with_topics();
    std::fs::create_dir(broker.path("types")).unwrap();
    broker.file("types/food.avsc", MEAL);
    let list = broker.file("all.avsc", r#"[{"type":"record","name":"Bill","fields":[{"name":"meal","type":"Meal"}]}]"#);
    let flags = format!("--schema {list} --schema-path {}", broker.path("types"));
    let bill = r#"{"meal":{"dish":"tea","amount":3}}"#;
    broker.produce(&format!("t --encode {flags} --message Bill"), bill);
    assert_eq!(broker.done("consume t -o :end -f %v{hex}"), "0674656106");
    assert_eq!(broker.done(&format!("consume t -o :end -f %v --decode {flags} --message Bill")), bill);
    let run = broker.run_with_input(&format!("produce out --encode {flags}"), bill);
    assert!(run.code == 0 && run.stderr.contains("name it with --message"), "{run:?}");
}
