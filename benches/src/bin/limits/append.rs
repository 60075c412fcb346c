//! Append without sync: the speed of writes into the page cache.
//!
//! Writes 512 MiB. Page-aligned `pwrite` is the limit; *like frames* has odd positions, as in a log.

use std::fs;
use std::path::Path;
use std::slice;
use std::time::Instant;

use tidelog_benches::batches::{Frames, identity};
use tidelog_proto::frame::{FRAME_HEADER_BYTES, Frame};
use tidelog_proto::segment_header::SEGMENT_HEADER_BYTES;

use super::sample_log;
use super::scale::Scale;
use tidelog_benches::Outcome;
use tidelog_benches::raw::{Pages, RawFile, settle};
use tidelog_benches::report::Section;
use tidelog_benches::rounds::{Column, Rounds};

/// Bytes per gigabyte.
const GB: f64 = 1e9;

const COLUMNS: [Column; 6] = [
    ("pwrite of whole pages", |round| round[0]),
    ("pwrite like frames", |round| round[1]),
    ("write, growing file", |round| round[2]),
    ("Tidelog", |round| round[3]),
    ("Tidelog / whole pages", |round| round[3] / round[0]),
    ("Tidelog / like frames", |round| round[3] / round[1]),
];

pub(crate) fn measure(dir: &Path, scale: &Scale) -> Outcome<Section> {
    let mut rows = Vec::new();
    for batch_bytes in scale.batch_bytes {
        let count = usize::try_from(scale.append_bytes)? / batch_bytes;
        let frames: Vec<Frame> = Frames::new(identity(0), batch_bytes).take(count).collect();
        let pages = Pages::of(frames.iter().map(|frame| frame.body().as_ref()));
        let gigabytes = pages.bytes().len() as f64 / GB;
        let raw_path = dir.join("raw");
        let positioned = |piece_bytes: usize, position_bytes: u64| -> Outcome<Vec<f64>> {
            let file = RawFile::allocated(&raw_path, position_bytes + scale.append_bytes)?;
            settle(dir)?;
            Ok(vec![gigabytes / file.write_at(pages.bytes(), piece_bytes, position_bytes)?.as_secs_f64()])
        };
        let mut whole_pages = || positioned(batch_bytes, 0);
        let mut like_frames = || positioned(batch_bytes + FRAME_HEADER_BYTES, SEGMENT_HEADER_BYTES as u64);
        let mut plain = || -> Outcome<Vec<f64>> {
            let file = RawFile::create(&raw_path)?;
            settle(dir)?;
            Ok(vec![gigabytes / file.write(pages.bytes(), batch_bytes)?.as_secs_f64()])
        };
        let mut tidelog = || -> Outcome<Vec<f64>> {
            let log_dir = dir.join("append");
            let mut log = sample_log::open(&log_dir, 0)?;
            settle(dir)?;
            let start = Instant::now();
            for frame in &frames {
                log.writer.append(slice::from_ref(frame))?;
            }
            let seconds = start.elapsed().as_secs_f64();
            fs::remove_dir_all(&log_dir)?;
            Ok(vec![gigabytes / seconds])
        };
        let rounds = Rounds::run(scale.rounds, &mut [&mut whole_pages, &mut like_frames, &mut plain, &mut tidelog])?;
        rows.push(rounds.row(format!("{} KiB batches", batch_bytes / 1024), &COLUMNS));
    }
    Ok(Section::new("Append without sync, GB/s", 0, &COLUMNS, rows, Vec::new()))
}
