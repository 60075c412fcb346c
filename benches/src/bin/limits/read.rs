//! Measures sequential reads of a memory-mapped log in the page cache, with all checksums verified.
//!
//! Reads 1 GiB in pieces of 1 MiB. *memcpy to a buffer* is the limit. *Fresh* includes the first touch of each mapped
//! page.

use std::hint::black_box;
use std::path::Path;
use std::time::Instant;

use tidelog_benches::batches::{Frames, identity};
use tidelog_log::{Log, LogReader};
use tidelog_proto::frame::Frame;
use tidelog_proto::ids::Offset;

use super::sample_log;
use super::scale::Scale;
use tidelog_benches::Outcome;
use tidelog_benches::raw::Pages;
use tidelog_benches::report::{Bound, Section, Target};
use tidelog_benches::rounds::{Column, Rounds};

/// Bytes per gigabyte.
const GB: f64 = 1e9;

/// Size of each read and each copy.
const FETCH_BYTES: usize = 1024 * 1024;

/// Target for the read throughput, as a fraction of the speed of a memory copy.
const SHARE_WANTED: f64 = 0.6;

const COLUMNS: [Column; 6] = [
    ("memcpy to a buffer", |round| round[0]),
    ("memcpy to memory", |round| round[1]),
    ("CRC-32C", |round| round[2]),
    ("Tidelog, fresh", |round| round[3]),
    ("Tidelog", |round| round[4]),
    ("Tidelog / memcpy", |round| round[4] / round[0]),
];

pub(crate) fn measure(dir: &Path, scale: &Scale) -> Outcome<Section> {
    let (mut rows, mut targets) = (Vec::new(), Vec::new());
    for batch_bytes in scale.batch_bytes {
        let log_dir = dir.join(format!("read-{batch_bytes}"));
        let log = sample_log::write(&log_dir, scale.read_bytes, batch_bytes)?;
        let gigabytes = log.log_bytes as f64 / GB;
        let count = usize::try_from(log.log_bytes)? / batch_bytes;
        let frames: Vec<Frame> = Frames::new(identity(0), batch_bytes).take(count).collect();
        let source = Pages::of(frames.iter().map(|frame| frame.body().as_ref()));
        drop(frames);

        let mut target = Pages::of([&source.bytes()[..FETCH_BYTES]].into_iter());
        let mut copy = || Ok(vec![gigabytes / copy_seconds(source.bytes(), target.bytes_mut())]);
        let mut large_target = Pages::of([source.bytes()].into_iter());
        let mut copy_far = || Ok(vec![gigabytes / copy_seconds(source.bytes(), large_target.bytes_mut())]);
        let mut checksum = || Ok(vec![gigabytes / checksum_seconds(source.bytes(), batch_bytes)]);
        let mut fresh = || {
            let opened = open_committed(&log_dir)?;
            Ok(vec![gigabytes / read_seconds(&opened.reader)?])
        };
        let warm_log = open_committed(&log_dir)?;
        read_seconds(&warm_log.reader)?;
        let mut warm = || Ok(vec![gigabytes / read_seconds(&warm_log.reader)?]);
        let rounds = Rounds::run(scale.rounds, &mut [&mut copy, &mut copy_far, &mut checksum, &mut fresh, &mut warm])?;
        let row = rounds.row(format!("{} KiB batches", batch_bytes / 1024), &COLUMNS);
        targets.push(Target::new(&row.name, Bound::AtLeast(SHARE_WANTED), row.cells[5].median));
        rows.push(row);
        std::fs::remove_dir_all(&log_dir)?;
    }
    let title = "Sequential read of cached data, every checksum verified, GB/s";
    Ok(Section::new(title, 0, &COLUMNS, rows, targets))
}

/// Opens a closed log with all its entries committed.
pub(crate) fn open_committed(dir: &Path) -> Outcome<Log> {
    let log = sample_log::open(dir, 0)?;
    log.reader.advance_committed(log.reader.end_index())?;
    Ok(log)
}

/// Reads the whole log, and returns the elapsed time in seconds.
pub(crate) fn read_seconds(reader: &LogReader) -> Outcome<f64> {
    let start = Instant::now();
    let (mut next, end) = (reader.log_start_offset(), reader.log_end_offset());
    while next < end {
        let read = reader.read(next, Offset::MAX, FETCH_BYTES as u64)?;
        next = black_box(read).next_offset;
    }
    Ok(start.elapsed().as_secs_f64())
}

/// Copies `source` to `target` in pieces. Wraps around whenever `target` is full.
fn copy_seconds(source: &[u8], target: &mut [u8]) -> f64 {
    let start = Instant::now();
    let pieces = target.len() / FETCH_BYTES;
    for (number, piece) in source.chunks(FETCH_BYTES).enumerate() {
        let at = number % pieces.max(1) * FETCH_BYTES;
        black_box(&mut target[at..at + piece.len()]).copy_from_slice(piece);
    }
    start.elapsed().as_secs_f64()
}

fn checksum_seconds(source: &[u8], batch_bytes: usize) -> f64 {
    let start = Instant::now();
    for batch in source.chunks(batch_bytes) {
        black_box(crc_fast::crc32_iscsi(batch));
    }
    start.elapsed().as_secs_f64()
}
