//! The input files that `produce` reads, and the offset ranges that `consume` and `replay` accept.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use rustix::process::Signal;
use serde_json::Value;
use tidelog_testkit::{pass, poll};

use crate::broker::Broker;
use crate::shell::Run;

fn utf16(text: &str) -> Vec<u8> {
    "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn text_in_every_encoding_is_stored_as_utf8() {
    let broker = Broker::start();
    broker.done("topic create t");
    let text = "k1:Grüße\nk2:\n";
    let windows = text.replace('\n', "\r\n");
    let mut end = 0;
    let mut stored = |arguments: &str, input: &[u8]| {
        broker.produce(&format!("t {arguments}"), input);
        let read = broker.done(&format!("consume t -o {end}:end -f %k{{json}}%v{{json}}\\n"));
        end += read.lines().count();
        read
    };
    for input in [
        text.as_bytes(),
        windows.as_bytes(),
        &[b"\xef\xbb\xbf", windows.as_bytes()].concat(),
        &utf16(&windows),
        &gzip(text.as_bytes()),
        format!("{text}\n\n").as_bytes(),
    ] {
        assert_eq!(stored("-f %k:%v", input), "\"k1\"\"Grüße\"\n\"k2\"\"\"\n");
    }
    assert_eq!(stored("--keep-cr", b"a\r\n"), "null\"a\\r\"\n");
    assert_eq!(stored("--null -f %k:%v", text.as_bytes()), "\"k1\"\"Grüße\"\n\"k2\"null\n");
    assert_eq!(stored("--null -k 7 -v ''", b""), "\"7\"null\n");
    for separator in [",", ";", "\t"] {
        let table = format!("id{separator}name\r\n7{separator}\"Smith, Ann\"\r\n");
        let read = stored("--csv --key-column id --quiet", table.as_bytes());
        assert_eq!(read, "\"7\"\"{\\\"id\\\":\\\"7\\\",\\\"name\\\":\\\"Smith, Ann\\\"}\"\n");
        let row = format!("\"Smith, Ann\"{separator}5\n");
        assert_eq!(stored(&format!("--csv -f '%k{separator}%v'"), row.as_bytes()), "\"Smith, Ann\"\"5\"\n");
    }
    assert_eq!(stored("--key-field id", b"{\"id\":7}\r\n\n"), "\"7\"\"{\\\"id\\\":7}\"\n");
    stored("-H 'region: eu' -v x", b"");
    assert_eq!(broker.done("consume t --last 1 --filter 'header.region == \"eu\"'"), "x\n");
}

#[test]
fn invalid_input_is_rejected_with_the_cause() {
    let broker = Broker::start();
    broker.done("topic create t");
    for (arguments, input, expected) in [
        ("", &b"\x28\xb5\x2f\xfdrest"[..], "compressed with zstd"),
        ("--format json", b"{\"user\":1}\n", "leave out --format json"),
        ("--csv", b"a,b\n\"1,2\n", "a quotation mark is not closed"),
        ("--csv", b"a,b\n1\n", "the row has 1 column, not 2"),
        ("--csv", b"name\nM\xfcller\n", "the row is not UTF-8 text"),
        ("-f %k:%v", b"no\n", "record 1 of standard input: there is no \":\""),
        ("hello", b"", "hello: No such file or directory (os error 2); to send the text itself: --value \"hello\""),
    ] {
        broker.run_with_input(&format!("produce t {arguments}"), input).is_refused(expected);
    }
    let warning = "warning: record 1 of standard input: a field starts with a space and a quotation mark";
    for (arguments, input, expected) in [
        ("-f %k,%v", "\"Smith, Ann\",5\n\"b\",6\n", "to read quoted fields, add --csv"),
        ("", "f\0o\0o\0\n\0", "as in UTF-16"),
        ("", "{\n  \"id\": 7\n}\n", "add --whole-files"),
        ("--csv", "id,name\n7, \"Ann\"\n8, \"Bob\"\n", warning),
    ] {
        let run = broker.run_with_input(&format!("produce t {arguments}"), input);
        assert_eq!((run.code, run.stderr.matches(expected).count()), (0, 1), "{}", run.stderr);
    }
}

#[test]
fn flags_override_the_guesses_about_a_file_and_a_note_shows_them() {
    let broker = Broker::start();
    broker.done("topic create t");
    for (flags, table, note, expected) in [
        ("", "id|name\n1|Ann\n", r#"columns "id", "name", separated by '|'"#, r#"{"id":"1","name":"Ann"}"#),
        ("--separator ;", "id;price, net\n1;12,5\n", "separated by ';'", r#"{"id":"1","price, net":"12,5"}"#),
        ("", "1,Ann\n2,Bob\n", "name the columns with --columns", r#"{"1":"2","Ann":"Bob"}"#),
        ("--columns id,name", "3,Eva\n", r#""id", "name""#, r#"{"id":"3","name":"Eva"}"#),
        ("", "key,value\nk,v\n", "add --rows-as-json", "v"),
        ("--rows-as-json", "unit,value\nC,21.5\n", r#""unit", "value""#, r#"{"unit":"C","value":"21.5"}"#),
    ] {
        let run = broker.run_with_input(&format!("produce t --csv {flags}"), table);
        assert!(run.code == 0 && run.stderr.contains(note), "{table}: {run:?}");
        assert_eq!(broker.done("consume t -o -1:end -f %v"), expected);
    }
    let [first, second] =
        [("first", "{\r\n \"id\": 1\n}\n"), ("second", "{\"id\":2}\n{}\n")].map(|it| broker.file(it.0, it.1));
    broker.done(&format!("produce t --whole-files {first} {second}"));
    assert_eq!(broker.done("consume t -o -2:end -f %v,"), "{\r\n \"id\": 1\n}\n,{\"id\":2}\n{}\n,");

    // `--skip` applies to the first file, and cannot resume a command that has stored nothing.
    let valid = broker.file("valid", "{\"id\":0}\n");
    broker.refuses(&format!("produce t --key-field id {valid} {second}"), "files before it, and set --skip 1");
    let run = broker.run(&format!("produce t --key-field id {first}"));
    assert!(run.stderr.contains("with --whole-files") && !run.stderr.contains("--skip"), "{run:?}");
}

/// Regression test: `--format json` stored the field `value`, and dropped all fields that it did not know.
#[test]
fn json_with_fields_that_would_be_lost_is_rejected() {
    let broker = Broker::start();
    broker.done("topic create t");
    for (line, expected) in [
        (r#"{"sensor":"t1","value":21.5,"unit":"C"}"#, r#"2 fields are not a part of a record: "sensor", "unit""#),
        (r#"{"Key":"k","value":1}"#, r#"1 field is not a part of a record: "Key""#),
        (r#"{"type":"reading","state":"on","value":1}"#, r#""type", "state""#),
        (r#"{"payload":null,"payload_error":"no schema"}"#, r#""payload_error""#),
        (r#"{"value":1,"payload":2}"#, r#"both "value" and "payload""#),
        (r#"{"key":1,"key":2,"value":1}"#, r#"both "key" and "key""#),
        (r#"{"value":1,"ts":1,"timestamp":2}"#, r#"both "ts" and "timestamp""#),
        (r#"{"value":1,"headers":[{"key":"a","Value":"1"}]}"#, "the header is not an object with only key and value"),
    ] {
        broker.run_with_input("produce t --format json", line).is_refused(expected);
    }
    assert_eq!(broker.done("consume t -o :end"), "");
}

#[test]
fn a_copy_through_json_equals_its_source() {
    let broker = Broker::start();
    for topic in ["t", "u", "v"] {
        broker.done(&format!("topic create {topic} -p 2"));
    }
    let input = "1700000000001 k1 h1 \"a\\nb\"\n1700000000002  h2 null\n1700000000003 k3  \"\"\n";
    broker.produce("t -f '%T %k %h{a} %v{json}'", input);
    broker.produce("t -f %v{hex}", "00ff0a\n");
    let file = broker.path("t.json");
    broker.done(&format!("replay t --from start --to end --into file:{file} --output json"));
    broker.done(&format!("produce u --format json {file}"));
    let read = |topic| {
        let run = broker.run(&format!("consume {topic} -o :end --output json"));
        let mut records = run.objects();
        for record in &mut records {
            let is_place = |name: &String| ["topic", "offset", "partition"].contains(&name.as_str());
            record.as_object_mut().unwrap().retain(|name, _| !is_place(name));
        }
        records.sort_by_key(Value::to_string);
        (run.stdout, records)
    };
    let (text, records) = read("t");
    assert_eq!((records.len(), &read("u").1), (4, &records));
    broker.produce("v --format json", text);
    assert_eq!(read("v").1, records);
}

#[test]
fn a_range_of_times_contains_all_records_of_that_time() {
    let broker = Broker::start();
    broker.done("topic create t");
    // The timestamps are out of order. Each number says how many minutes after 10:00 the timestamp is.
    let line = |minute: u32| format!("2026-03-01T10:{minute:02}:00Z {minute}\n");
    broker.produce("t -f '%T %v'", [10, 50, 12, 13, 35].map(line).concat());
    let (from, to) = ("@2026-03-01T10:05:00Z", "2026-03-01T10:40:00Z");
    let at_speed_one = "replay t --speed 1";
    for (line, expected) in [
        (&format!("consume t -o {from}:{to}")[..], "10 12 13 35 "),
        (&format!("consume t -o {from}:{to} --filter 'value > 10 || value == \"x\"'"), "12 13 35 "),
        (&format!("replay t --from {from} --to @{to} --into stdout"), "10 12 13 35 "),
        ("consume t --last 4", "12 13 35 50 "),
        ("consume t --last 1 --filter 'value < 13'", "12 "),
        (&format!("{at_speed_one} --max-wait 1ms"), "10 50 12 13 35 "),
        ("consume -t t --from-beginning -n 1", "10 "),
        ("consume -t t -o=earliest -n 1", "10 "),
    ] {
        assert_eq!(broker.done(line).replace('\n', " "), expected, "{line}");
    }
    let mut slow = broker.spawn(at_speed_one);
    let mut stderr = String::new();
    BufReader::new(slow.0.stderr.take().unwrap()).read_line(&mut stderr).unwrap();
    assert!(stderr.contains("is due in 39 minutes") || stderr.contains("is due in 40 minutes"), "{stderr}");
}

#[test]
fn a_waiting_command_ends_when_its_output_is_closed_and_leaves_its_group() {
    let broker = Broker::start();
    broker.done("topic create t");
    broker.done("topic create later");
    broker.done("produce t -v x");
    broker.produce("later -f '%T %v'", "1700000000000 x\n1700003600000 y\n");
    for (line, first) in [
        ("consume t -o start", "x"),
        ("replay later --from start --to end --into stdout --speed 1", "x"),
        ("cluster health --watch", "healthy: 1 broker, 2 partitions"),
    ] {
        let mut waiting = broker.spawn(line);
        let printed = waiting.lines().next();
        // The pipe is now closed. The command must notice that and exit, although it has nothing to write.
        assert_eq!((printed.as_deref(), waiting.wait()), (Some(first), 0), "{line}");
    }

    let full = fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    let failed = broker.command("consume t --group g -o start").stdout(full).status().unwrap();
    assert_eq!(failed.code(), Some(1));
    // Check that the consumer has left its group: `group seek` fails if the group still has a member.
    broker.done("group seek g --to start --topics t");
}

#[test]
fn an_interrupted_command_fails_and_names_where_to_resume() {
    let broker = Broker::start();
    broker.done("topic create t");
    let count = 3_000_000;
    let lines = broker.file("lines", (0..count).map(|number| format!("{number}\n")).collect::<String>());
    let mut producer = broker.spawn(&format!("produce t {lines}"));
    poll("some records are stored", || (!broker.done("consume t -o :end -n 1").is_empty()).then_some(()));
    producer.signal(Signal::TERM);
    let (stderr, code) = (producer.errors(), producer.wait());
    assert_eq!(code, 1, "{stderr}");
    let (_, resume) = stderr.split_once("--skip ").unwrap();
    let stored: usize = resume.split(' ').next().unwrap().parse().unwrap();
    assert!(stderr.contains(&format!("interrupted; {stored} record")), "{stderr}");
    broker.done(&format!("produce t {lines} --skip {}", count - 3));
    let last = broker.done("consume t -o -4:end");
    assert_eq!(last, format!("{}\n{}\n{}\n{}\n", stored - 1, count - 3, count - 2, count - 1));

    let mut consumer = broker.spawn("consume t -o end -n 1");
    // The exact delay does not matter: a signal that arrives before the handler is installed also ends the program.
    // SIGINT would not, because the background jobs of a shell start with that signal ignored.
    pass(Duration::from_millis(300));
    consumer.signal(Signal::TERM);
    assert_ne!(consumer.wait(), 0, "the command ended before it read one record");
}

/// Regression: these zones silently became UTC.
#[test]
fn local_times_follow_the_zone_of_the_environment() {
    let broker = Broker::start();
    broker.done("topic create t -p 1");
    broker.done("queue create jobs --topic t");
    let mut cases = vec![("JST-9", "21:00:00 +09:00"), ("Asia/Atlantis", "names no time zone")];
    if std::path::Path::new("/usr/share/zoneinfo/Asia/Tokyo").exists() {
        cases.push(("posix/Asia/Tokyo", "21:00:00 +09:00"));
    }
    for (zone, expected) in cases {
        let run = Run::of(broker.command("queue submit jobs -v job --at 2020-01-01T12:00:00Z").env("TZ", zone));
        assert!(run.stderr.contains(expected), "{zone}: {run:?}");
    }
}
