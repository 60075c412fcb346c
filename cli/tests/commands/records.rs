//! `produce` and `consume`.

mod json_form;
mod schemas;
mod selection;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::process::Stdio;
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::process::Signal;
use serde_json::json;
use tidelog_testkit::Process;

use crate::broker::Broker;

const LINES: u32 = 5000;

/// The hint on how to resume that `produce` prints if it stored only the first record.
const RESUMES: &str = "1 record was stored; the rest of standard input was not sent; to resume there, add --skip 1 to";

#[test]
fn lines_are_read_in_order_within_each_partition() {
    let broker = Broker::start();
    broker.done("topic create t -p 4");
    let input: String = (0..LINES).map(|line| format!("key-{}:line {line}\n", line % 97)).collect();
    for codec in ["none", "gzip", "lz4"] {
        let stdout = broker.produce(&format!("t -f %k:%v -z {codec}"), &input);
        assert!(stdout.starts_with("5000 records stored in topic t ("), "{stdout}");
    }
    let read = broker.done("consume t -o :end -f '%p %o %k %v\\n'");
    let mut partitions: BTreeMap<u32, Vec<(u64, &str, u32)>> = BTreeMap::new();
    for line in read.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let [partition, offset, key, "line", number] = words[..] else { panic!("{line}") };
        let record = (offset.parse().unwrap(), key, number.parse().unwrap());
        partitions.entry(partition.parse().unwrap()).or_default().push(record);
    }
    assert_eq!(partitions.len(), 4);
    assert_eq!(partitions.values().map(Vec::len).sum::<usize>(), 3 * LINES as usize);
    let mut homes: BTreeMap<&str, u32> = BTreeMap::new();
    for (partition, records) in &partitions {
        assert!(records.iter().map(|(offset, ..)| *offset).eq(0..records.len() as u64), "each offset once, in order");
        for (_, key, number) in records {
            assert_eq!(*key, format!("key-{}", number % 97));
            assert_eq!(homes.entry(key).or_insert(*partition), partition, "a key has one partition");
        }
        for round in records.chunks(records.len() / 3) {
            assert!(round.is_sorted_by_key(|(.., number)| *number), "records of one producer stay in order");
        }
    }
    // -p selects one partition, and -n limits the number of records.
    assert_eq!(broker.done("consume t -o start -p 2 -n 4 -f '%p/%o '"), "2/0 2/1 2/2 2/3 ");
}

#[test]
fn records_keep_all_bytes() {
    let broker = Broker::start();
    broker.done("topic create t");
    broker.produce("t -f %v -k k -H a:1 -H b:", b"a\xff\0\n\nlast");
    let text = broker.done("consume t -o :end -f %v{hex}|%v{base64}|%k|%h{a}\\n");
    assert_eq!(text, "61ff00|Yf8A|k|1\n||k|1\n6c617374|bGFzdA==|k|1\n");
    let object = &broker.run("consume t -o 0:1 --output json").objects()[0];
    assert_eq!(json!([object["value_hex"], object["key"], object["offset"]]), json!(["61ff00", "k", 0]));
    assert_eq!(object["headers"], json!([{ "key": "a", "value": "1" }, { "key": "b", "value": "" }]));
    let meta = &broker.run("consume t -o 0:1 --meta-only --output json").objects()[0];
    assert_eq!((&meta["value_bytes"], &meta["value"]), (&json!(3), &json!(null)));
    // Empty input and empty ranges are valid.
    assert!(broker.produce("t", "").starts_with("0 records stored"));
    assert_eq!(broker.done("consume t -o end -n 0"), "");
    assert_eq!(broker.done("consume t -o +3:end"), "");
}

#[test]
fn files_values_and_formats_are_sources_of_records() {
    let broker = Broker::start();
    broker.done("topic create t -p 2");
    let files = [("one", "1 1000 null\n"), ("two", "0 2026-01-31T12:00:00Z \"a\\nb\"")];
    let files = files.map(|(name, text)| broker.file(name, text)).join(" ");
    broker.done(&format!("produce t -f '%p %T %v{{json}}' {files}"));
    broker.done("produce t --partitioner manual -p 1 -v -x -v y");
    assert_eq!(broker.done("consume t -o :end -p 0 -f '%T %v{json}\\n'"), "1769860800000 \"a\\nb\"\n");
    assert_eq!(broker.done("consume t -o :end -p 1 -f %v{json}\\n"), "null\n\"-x\"\n\"y\"\n");
    broker.done("produce t --partitioner round-robin --acks leader -v a -v b");
    let sent = broker.done("produce t --partitioner sticky --acks none --linger 0 -v c");
    assert!(sent.starts_with("1 record sent to topic t"), "{sent}");
}

#[test]
fn relative_times_select_records_by_their_age() {
    let broker = Broker::start();
    broker.done("topic create t");
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    let minutes_ago = [36 * 60, 90, 30, 1];
    let input = minutes_ago.map(|minutes| format!("{} v{minutes}\n", now_ms - minutes * 60_000));
    broker.produce("t -f '%T %v'", input.concat());
    for (offsets, expected) in [
        ("@-1h:end", "v30 v1"),
        ("@-48h:-24h", "v2160"),
        ("@-48h:@-24h", "v2160"),
        ("@-1h40m:-20m", "v90 v30"),
        ("@-90s:end", "v1"),
        ("@-2d:end", "v2160 v90 v30 v1"),
        ("@-30s:end", ""),
    ] {
        let read = broker.done(&format!("consume t -o {offsets} -f '%v '"));
        assert_eq!(read.trim_end(), expected, "{offsets}");
    }
    for (from, to, expected) in [("@-1h", "end", "v30 v1"), ("@-48h", "@-24h", "v2160"), ("start", "@-1h", "v2160 v90")]
    {
        let read = broker.done(&format!("replay t --from {from} --to {to} --into stdout -f '%v '"));
        assert_eq!(read.trim_end(), expected, "{from} {to}");
    }
}

#[test]
fn every_form_of_offsets_finds_its_records() {
    let broker = Broker::start();
    broker.done("topic create t");
    // Ten records, one second apart, starting 50 s after the Unix epoch.
    let input: String = (0..10).map(|number| format!("{} v{number}\n", 1000 * number + 50_000)).collect();
    broker.produce("t -f '%T %v'", input);
    broker.done("topic delete-records t/0 --before 2");
    let all = "2 3 4 5 6 7 8 9";
    for (offsets, expected) in [
        (":end", all),
        ("start:end", all),
        ("2:5", "2 3 4"),
        ("2:100", all),
        ("5:5", ""),
        ("10:20", ""),
        ("+3:end", "5 6 7 8 9"),
        ("+100:end", ""),
        ("-3:end", "7 8 9"),
        ("-100:end", all),
        (":-6", "2 3"),
        (":4", "2 3"),
        ("@1970-01-01T00:00:53.000Z:end", "3 4 5 6 7 8 9"),
        ("@1970-01-01T00:00:53.001Z:end", "4 5 6 7 8 9"),
        ("@1970-01-01T00:00:53.000Z:1970-01-01T00:00:55.000Z", "3 4"),
        ("@0:end", all),
        ("@1970-01-01:end", all),
        ("@1970-01-01T00:00:57Z:end", "7 8 9"),
        ("@1970-01-01T00:00:57Z:1970-01-01T00:00:58.5Z", "7 8"),
        ("@-1h:end", ""),
        ("@-48h:-24h", ""),
        ("5:@1970-01-01T00:00:57.000Z", "5 6"),
        ("start -n 2", "2 3"),
        ("4 -n 2", "4 5"),
        ("+1 -n 2", "3 4"),
        ("-2 -n 2", "8 9"),
        ("@1970-01-01T00:00:58.000Z -n 2", "8 9"),
    ] {
        let read = broker.done(&format!("consume t -f '%o ' -o {offsets}"));
        assert_eq!(read.trim_end(), expected, "{offsets}");
    }
    let deleted = "at the start of the range";
    let nothing = "(retention or delete-records); nothing is left of it\n";
    for (offsets, stdout, stderr) in [
        ("0 -n 1", "v2\n", format!("2 offsets {deleted} were deleted")),
        ("0:3", "v2\n", format!("2 offsets {deleted} were deleted")),
        ("0:1", "", format!("1 offset {deleted} was deleted {nothing}")),
        (":2", "", format!("2 offsets {deleted} were deleted {nothing}")),
        ("50:60", "", "the range starts beyond the log end: t/0 ends at offset 10\n".to_owned()),
    ] {
        let run = broker.run(&format!("consume t -o {offsets}"));
        assert_eq!((run.code, run.stdout.as_str()), (0, stdout), "{offsets}");
        assert!(run.stderr.starts_with(&stderr) && run.stderr.lines().count() == 1, "{offsets}: {}", run.stderr);
    }
}

#[test]
fn a_consumer_waits_for_records_until_a_signal_ends_it() {
    let broker = Broker::start();
    broker.done("topic create t");
    broker.done("produce t -v before");
    let mut consumer = broker.spawn("consume t -o start");
    let mut lines = consumer.lines();
    assert_eq!(lines.next().unwrap(), "before");
    broker.done("produce t -v after");
    assert_eq!(lines.next().unwrap(), "after", "available records are written at once");
    consumer.signal(Signal::INT);
    assert_eq!((consumer.wait(), lines.next()), (0, None));
}

#[test]
fn a_closed_standard_output_ends_consume_without_an_error() {
    let broker = Broker::start();
    broker.done("topic create t");
    let line = "a line that is long enough to fill a pipe many times over";
    broker.produce("t -z lz4", format!("{line}\n").repeat(20_000));
    let mut consumer = broker.spawn("consume t -o start");
    assert_eq!(consumer.lines().next().unwrap(), line);
    assert_eq!(consumer.wait(), 0);
}

#[test]
fn a_producer_sends_each_line_at_once_until_a_signal_ends_it() {
    let broker = Broker::start();
    broker.done("topic create t");
    let mut producer =
        Process::spawn(broker.command("produce t").stdin(Stdio::piped()).stderr(Stdio::piped()).stdout(Stdio::null()));
    let mut stdin = producer.0.stdin.take().unwrap();
    stdin.write_all(b"first\nunfinished").unwrap();
    assert_eq!(broker.done("consume t -o start -n 1"), "first\n");
    producer.signal(Signal::INT);
    let (stderr, code) = (producer.errors(), producer.wait());
    assert!(code == 1 && stderr.contains(&format!("error: interrupted; {RESUMES}")), "{stderr}");
}

#[test]
fn an_error_names_the_rejected_record_and_where_to_resume() {
    let broker = Broker::start();
    broker.done("topic create t");
    let large = broker.run_with_input("produce t", format!("fine\n{}\nnever sent\n", "x".repeat(2_000_000)));
    assert!(large.stderr.starts_with("error: record 2 of standard input: record for topic t needs "), "{large:?}");
    large.is_refused("batch_bytes_max is ");
    large.is_refused(&format!("; {RESUMES}"));
    assert_eq!(broker.done("consume t -o :end"), "fine\n");

    let unformatted = broker.run_with_input("produce t -f %k:%v", "k:v\nnothing\nk:v\n");
    let expected =
        "record 2 of standard input: there is no \":\" where the format has it: \"nothing\"; 1 record was stored";
    assert!(unformatted.code == 1 && unformatted.stderr.contains(expected), "{unformatted:?}");

    for (line, expected) in [
        ("produce missing -v x", "there is no topic missing; to create it, run: tidelog topic create"),
        ("produce t -p 5 -v x", "topic t has no partition 5; its partition count is 1"),
        ("produce t /does/not/exist", "/does/not/exist: No such file"),
        ("produce t /", "/: is a directory"),
        ("produce t --batch-bytes 1 -v x", "batch_bytes is 1, allowed are"),
        ("consume missing", "there is no topic missing"),
        ("consume t -p 1", "topic t has no partition 1; its partition count is 1"),
    ] {
        broker.refuses(line, expected);
    }
}
