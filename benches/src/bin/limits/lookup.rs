//! Random lookups in a large log: a batch by offset, and a record by timestamp.
//!
//! The log has 10 GiB. Each batch is verified, so the baseline is the checksum of as much memory.

use std::fs;
use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, Instant};

use tidelog_benches::batches::FIRST_TIMESTAMP_MS;
use tidelog_benches::json_lines::JsonLines;
use tidelog_benches::rounds::rows;
use tidelog_benches::spread::percentiles;
use tidelog_log::LogReader;
use tidelog_proto::batch::DecodeLimits;
use tidelog_proto::ids::Offset;

use super::read::{open_committed, read_seconds};
use super::sample_log::{self, SampleLog};
use super::scale::Scale;
use tidelog_benches::Outcome;
use tidelog_benches::report::{Bound, Row, Section, Target};

/// Target for the 99th percentile, in microseconds.
const MICROS_WANTED: f64 = 5.0;

pub(crate) fn measure(dir: &Path, scale: &Scale) -> Outcome<Section> {
    let (mut rows, mut targets) = (Vec::new(), Vec::new());
    for batch_bytes in scale.lookup_batch_bytes {
        let log_dir = dir.join(format!("lookup-{batch_bytes}"));
        let log = sample_log::write(&log_dir, scale.large_log_bytes, batch_bytes)?;
        for (number, mut row) in look_up(&log, batch_bytes, scale)?.into_iter().enumerate() {
            row.name = format!("{} KiB batches, {}", batch_bytes / 1024, row.name);
            // The first row is a baseline that only computes a batch's checksum, so it has no target.
            if number > 0 {
                let name = format!("{}, p99", row.name);
                targets.push(Target::new(name, Bound::Below(MICROS_WANTED), row.cells[1].median));
            }
            rows.push(row);
        }
        fs::remove_dir_all(&log_dir)?;
    }
    Ok(Section { title: "Random lookup, warm, us", charted: 0, columns: vec!["p50", "p99", "largest"], rows, targets })
}

/// Measures checksums, lookups by offset and lookups by time in turn. Returns their latencies in microseconds.
fn look_up(log: &SampleLog, batch_bytes: usize, scale: &Scale) -> Outcome<Vec<Row>> {
    let opened = open_committed(&log.dir)?;
    let reader = &opened.reader;
    // Reads everything once, to map every page and verify every index.
    read_seconds(reader)?;
    let last = reader.read(Offset::new(reader.log_end_offset().get() - 1), Offset::MAX, 1)?;
    let last_ms = last.batches.first().map_or(0, |batch| batch.header().max_timestamp());
    let span_ms = u64::try_from(last_ms - FIRST_TIMESTAMP_MS)?;

    let memory = memory(scale.read_bytes);
    let mut numbers = JsonLines::new(1);
    rows(scale.rounds, &[("CRC-32C of as much memory", 0), ("by offset", 1), ("by time", 2)], |kind| {
        let mut look_up = || match kind {
            0 => Ok(checksum_time(&memory, batch_bytes, &mut numbers)),
            1 => look_up_offset(reader, &mut numbers),
            _ => look_up_time(reader, &mut numbers, span_ms),
        };
        let nanos = (0..scale.lookups).map(|_| Ok(u64::try_from(look_up()?.as_nanos())?)).collect::<Outcome<_>>()?;
        Ok(percentiles(nanos, [500, 990, 1000]).map(|nanos| nanos as f64 / 1000.0))
    })
}

/// Returns `bytes` of random data. The caller chooses a size that exceeds the processor caches.
fn memory(bytes: u64) -> Vec<u8> {
    let mut numbers = JsonLines::new(2);
    (0..bytes / 8).flat_map(|_| numbers.below(u64::MAX).to_le_bytes()).collect()
}

/// Measures the unavoidable part of a lookup: reading and checking a whole batch.
fn checksum_time(memory: &[u8], batch_bytes: usize, numbers: &mut JsonLines) -> Duration {
    let end = memory.len() - batch_bytes;
    let at = usize::try_from(numbers.below(end as u64)).unwrap_or(0);
    let start = Instant::now();
    black_box(crc_fast::crc32_iscsi(&memory[at..at + batch_bytes]));
    start.elapsed()
}

fn look_up_offset(reader: &LogReader, numbers: &mut JsonLines) -> Outcome<Duration> {
    let offset = Offset::new(numbers.below(reader.log_end_offset().get()));
    let start = Instant::now();
    let read = black_box(reader.read(offset, Offset::MAX, 1)?);
    let time = start.elapsed();
    let found = read.batches.first().is_some_and(|batch| {
        let header = batch.header();
        header.base_offset() <= offset && offset < header.next_offset()
    });
    if found { Ok(time) } else { Err(format!("offset {offset} was not found").into()) }
}

fn look_up_time(reader: &LogReader, numbers: &mut JsonLines, span_ms: u64) -> Outcome<Duration> {
    let timestamp = FIRST_TIMESTAMP_MS + i64::try_from(numbers.below(span_ms))?;
    let start = Instant::now();
    let found = black_box(reader.offset_for_timestamp(timestamp, Offset::MAX, DecodeLimits::DEFAULT)?);
    let time = start.elapsed();
    let is_right = found.is_some_and(|found| found.timestamp >= timestamp);
    if is_right { Ok(time) } else { Err(format!("time {timestamp} was not found").into()) }
}
