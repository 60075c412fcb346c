//! Counts the instructions of the hot paths. The counts show regressions even on machines with unsteady clocks.
//!
//! Valgrind runs this test program once per path, and counts the instructions of [`take_path`]. `instructions.txt`
//! holds the expected counts; `TIDELOG_UPDATE_DOCUMENTS=1` updates them after an intended change.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::env;
use std::fmt::Write as _;
use std::fs;
use std::hint::black_box;
use std::process::Command;
use std::slice;
use std::sync::Arc;

use tidelog_log::environment::RealEnvironment;
use tidelog_log::{Log, LogConfig};
use tidelog_proto::batch::{
    BatchBuilder, Compression, DecodeLimits, NewRecord, ProduceLimits, RecordBatch, validate_produced,
};
use tidelog_proto::frame::{Frame, FrameStamp};
use tidelog_proto::ids::{LeaderEpoch, Offset, RaftIndex, RaftTerm};

use crate::log_fixture::IDENTITY;

/// The operations to measure. Their instructions are counted per 1 KiB record.
const PATHS: [&str; 6] = ["build", "build-lz4", "read-records", "validate", "append", "read-log"];

/// Environment variable that tells the process under valgrind which hot path to run.
const VARIABLE: &str = "TIDELOG_COUNTED_PATH";

/// How far an instruction count may exceed the expected one. Counts vary by processor, because memory copies and
/// checksums use different instructions.
const MARGIN_PERCENT: u64 = 10;

const RECORDS: usize = 64;
const BATCHES: usize = 32;

fn build(compression: Compression, values: &[String]) -> RecordBatch {
    let mut builder = BatchBuilder::new(compression);
    for value in values {
        builder.push(&NewRecord { value: Some(value.as_bytes()), ..NewRecord::default() }).unwrap();
    }
    builder.finish().unwrap()
}

/// Builds the first frames of a log, each with a copy of `batch`.
fn frames(batch: &RecordBatch) -> Vec<Frame> {
    let frame = |number: usize| {
        let offset = Offset::new((number * RECORDS) as u64);
        let batch = batch.clone().assigned(offset, LeaderEpoch::new(1)).unwrap();
        let stamp = FrameStamp {
            term: RaftTerm::new(1),
            index: RaftIndex::new(number as u64),
            commit_lag: 1,
            append_time_ms: 0,
        };
        Frame::data(IDENTITY.seed(), stamp, batch)
    };
    (0..BATCHES).map(frame).collect()
}

/// Prepares the data for a hot path, and returns a closure that runs it.
fn prepare(path: &str) -> Box<dyn FnMut()> {
    let value = |number: usize| format!("{{\"number\":{number},\"text\":\"{}\"}}", "some words ".repeat(100));
    let values: Vec<String> = (0..RECORDS).map(|number| value(number)[..1024].to_owned()).collect();
    let batch = build(Compression::None, &values);
    let repeat =
        |mut once: Box<dyn FnMut()>| -> Box<dyn FnMut()> { Box::new(move || (0..BATCHES).for_each(|_| once())) };
    match path {
        "build" => repeat(Box::new(move || drop(black_box(build(Compression::None, &values))))),
        "build-lz4" => repeat(Box::new(move || drop(black_box(build(Compression::Lz4, &values))))),
        "read-records" => repeat(Box::new(move || {
            let records = batch.records(DecodeLimits::DEFAULT).unwrap();
            records.for_each(|record| drop(black_box(record.unwrap())));
        })),
        "validate" => repeat(Box::new(move || {
            // Parse the bytes again to get an unverified batch, like one that has just arrived from the network.
            let received = RecordBatch::parse(batch.bytes().clone()).unwrap();
            drop(black_box(validate_produced(received, &ProduceLimits::default()).unwrap()));
        })),
        "append" | "read-log" => {
            let (dir, frames) = (tempfile::tempdir().unwrap(), frames(&batch));
            let environment = Arc::new(RealEnvironment::new());
            let mut log = Log::open(environment, dir.path(), IDENTITY, LogConfig::default()).unwrap();
            if path == "append" {
                return Box::new(move || {
                    for frame in &frames {
                        black_box(log.writer.append(slice::from_ref(frame)).unwrap());
                    }
                    assert!(dir.path().exists());
                });
            }
            log.writer.append(&frames).unwrap();
            log.reader.advance_committed(log.reader.end_index()).unwrap();
            Box::new(move || {
                let (mut next, end) = (Offset::ZERO, log.reader.log_end_offset());
                while next < end {
                    next = black_box(log.reader.read(next, end, 512 * 1024).unwrap()).next_offset;
                }
                assert!(dir.path().exists());
            })
        }
        _ => panic!("{path} is not a path"),
    }
}

/// Valgrind counts the instructions of this function.
#[inline(never)]
fn take_path(path: &mut dyn FnMut()) {
    path();
}

/// Runs the hot path that `VARIABLE` names. The variable is set only for the child process under valgrind, so a normal
/// test run does nothing here.
#[test]
fn the_measured_path_runs() {
    if let Ok(path) = env::var(VARIABLE) {
        take_path(&mut *prepare(&path));
    }
}

/// Counts the instructions of a path; `None` if valgrind is not installed.
fn count(path: &str) -> Option<u64> {
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null", "--toggle-collect=*instructions::take_path*"])
        .arg(env::current_exe().unwrap())
        .args(["instructions::the_measured_path_runs", "--exact"])
        .env(VARIABLE, path)
        .output()
        .ok()?;
    let said = [&output.stdout, &output.stderr].map(|said| String::from_utf8_lossy(said)).concat();
    let collected = said.lines().find_map(|line| line.split_once("Collected : "));
    let count = collected.and_then(|(_, count)| count.trim().parse().ok());
    assert!(output.status.success() && count.is_some_and(|count: u64| count > 0), "{path}: {said}");
    count.map(|count| count / (RECORDS * BATCHES) as u64)
}

#[test]
fn hot_paths_need_no_more_instructions_than_expected() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/src/instructions.txt");
    let noted = fs::read_to_string(file).unwrap_or_default();
    let (mut found, mut slower) = (String::new(), Vec::new());
    for path in PATHS {
        let Some(count) = count(path) else {
            eprintln!("NOT RUN: valgrind, which counts instructions, is not installed");
            return;
        };
        writeln!(found, "{path} {count}").unwrap();
        let before = noted.lines().find_map(|line| line.strip_prefix(path)?.trim().parse::<u64>().ok()).unwrap_or(0);
        if count * 100 > before * (100 + MARGIN_PERCENT) {
            slower.push(format!("{path}: {count} instructions per record, expected {before}"));
        }
    }
    if env::var_os("TIDELOG_UPDATE_DOCUMENTS").is_some() {
        fs::write(file, found).expect("the source tree is writable");
        return;
    }
    assert!(slower.is_empty(), "{}\ncurrent counts:\n{found}", slower.join("; "));
}
