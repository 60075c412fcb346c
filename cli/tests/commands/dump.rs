//! `tidelog log dump`.

use std::fs::{self, OpenOptions};
use std::path::Path;

use serde_json::json;

use crate::sample_log::{SampleLog, TIME_MS, flip};
use crate::shell::{Run, Shell, run};

/// The timestamp that all records have, formatted as in the dump.
const TIME: &str = "2023-11-14T22:13:20.123Z";

const JSON: &str = "--output json";
const JSON_RECORDS: &str = "--output json --records";

fn dump(file: &Path, flags: &str) -> Run {
    run(&format!("log dump {flags} {}", file.display()))
}

#[test]
fn frames_and_batches_are_shown_in_columns() {
    let sample = SampleLog::new();
    let file = &sample.files("log")[0];
    let run = dump(file, "");
    assert_eq!((run.code, run.stderr.as_str()), (0, ""));
    let lines: Vec<_> = run.stdout.lines().collect();
    let bytes = fs::metadata(file).unwrap().len();
    let name = "segment of 11111111-1111-1111-1111-111111111111/0";
    assert_eq!(lines[0], format!("{name}: base offset 0, base raft index 0, {bytes} bytes"));
    let columns = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(columns(lines[2]), format!("64 0 7 - at 0 {TIME} no-op 48 0 bytes"));
    let (second, bytes) = (64 + sample.first_frames[0], sample.first_frames[1]);
    let producer = "leader epoch 7, producer 5 epoch 2 sequence 30";
    let expected =
        format!("{second} 1 7 0 0 to 2 {TIME} data {bytes} 3 records, gzip, max timestamp {TIME}, {producer}");
    assert_eq!(columns(lines[3]), expected);
    let described = lines[1..].iter().filter(|line| line.contains("content") || line.contains("records,"));
    assert!(described.count() > 2, "{lines:?}");

    let last = dump(sample.files("log").last().unwrap(), "").stdout;
    for expected in [
        "1 record, none, max timestamp",
        "set at append, leader epoch 7, producer 5 epoch 2, transactional, control",
        "log start offset 0",
    ] {
        assert!(last.contains(expected), "{expected}: {last}");
    }
}

#[test]
fn records_are_shown_on_demand() {
    let sample = SampleLog::new();
    let file = &sample.files("log")[0];
    let text = dump(file, "--records").stdout;
    let expected = format!(
        "                  offset 1  {TIME}  key null  value \"\\xff\\u{{0}}\"  header \
         \"trace\"=\"a\\\"b\"  header \"trace\"=null\n                  offset 2  {TIME}  key \"\"  value null\n"
    );
    assert!(text.contains(&expected), "{text}");

    let run = dump(file, JSON_RECORDS);
    let records = run.objects_of("record");
    let expected = json!({
        "type": "record",
        "offset": 1,
        "timestamp": TIME_MS,
        "key": null,
        "value": "\u{fffd}\u{0}",
        "value_hex": "ff00",
        "headers": [{ "key": "trace", "value": "a\"b" }, { "key": "trace", "value": null }],
    });
    assert_eq!(records[1], expected);
    let frames = run.objects_of("frame");
    assert_eq!((&frames[0]["frame_type"], &frames[0]["position"]), (&json!("no-op"), &json!(64)));
    assert_eq!(frames[1]["batch"]["compression"], "gzip");
    assert_eq!(records.len(), frames.len() * 3 - 3, "three of every batch, none of the no-op");
}

#[test]
fn damage_is_shown_in_place_and_later_frames_follow() {
    let sample = SampleLog::new();
    let file = &sample.files("log")[0];
    let whole = dump(file, JSON).objects_of("frame").len();
    let place = 64 + sample.first_frames[0];
    flip(file, place + 70);
    let run = dump(file, JSON_RECORDS);
    let damage = &run.objects_of("damage")[0];
    assert_eq!(json!([damage["position"], damage["raft_index"], damage["offset"]]), json!([place, 1, 0]));
    assert_eq!((run.code, run.objects_of("frame").len()), (1, whole - 1));
}

#[test]
fn preallocated_space_is_shown() {
    let sample = SampleLog::new();
    let file = sample.files("log").last().unwrap().clone();
    let len = fs::metadata(&file).unwrap().len();
    OpenOptions::new().write(true).open(&file).unwrap().set_len(len + 1000).unwrap();
    let run = dump(&file, "");
    let expected = format!("{len:>12}  unwritten to the end of the file, 1000 bytes\n");
    assert!(run.code == 0 && run.stdout.ends_with(&expected), "{run:?}");
}

#[test]
fn indexes_and_checkpoints_are_shown() {
    let sample = SampleLog::new();
    let index = &sample.files("index")[0];
    let run = dump(index, JSON);
    assert_eq!(run.objects_of("offset index")[0]["header"]["entries"], run.objects_of("entry").len());
    let expected = "offset index of 11111111-1111-1111-1111-111111111111/0, segment";
    assert!(dump(index, "").stdout.starts_with(expected));

    let times = &sample.files("timeindex")[0];
    assert_eq!(dump(times, JSON).objects_of("entry")[0]["max_timestamp"], TIME_MS);
    assert!(dump(times, "").stdout.contains(TIME));

    let checkpoint = sample.dir.join("checkpoint");
    let object = &dump(&checkpoint, JSON).objects_of("checkpoint")[0];
    assert_eq!((&object["durable_end"], &object["log_start_offset"]), (&json!(12), &json!(0)));
    assert!(dump(&checkpoint, "").stdout.contains("durable below raft index  12\n"));
}

#[test]
fn files_that_do_not_belong_to_a_log_are_rejected_with_a_hint() {
    let sample = SampleLog::new();
    let notes = sample.data_dir.join("notes");
    fs::write(&notes, "hello there").unwrap();
    dump(&notes, "").is_refused("notes: neither a segment, nor an index, nor a checkpoint; give");
    dump(&sample.data_dir.join("missing"), "").is_refused("missing: No such file");
}

#[test]
fn a_closed_standard_output_is_not_an_error() {
    let sample = SampleLog::new();
    let line = format!("log dump --records {}", sample.files("log")[0].display());
    // Close the pipe early: first after one line, as `head -1` does, then without reading anything.
    for count in [1, 0] {
        let mut dumping = Shell::default().spawn(&line);
        assert_eq!(dumping.lines().take(count).count(), count);
        assert_eq!((dumping.errors().as_str(), dumping.wait()), ("", 0), "after {count} lines");
    }
}
