//! Appends the lines of some files to a log, reads them back, and leaves the files of the log for inspection.
//!
//! ```text
//! cargo run -p tidelog-log --example append_and_read -- DIRECTORY [FILE...]
//! ```
//!
//! If no file is given, the example appends the lines of `README.md`. Every run appends to the same log.

#![forbid(unsafe_code)]

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_log::data_dir::DataDir;
use tidelog_log::environment::{Environment, RealEnvironment};
use tidelog_log::{Log, LogConfig, LogIdentity};
use tidelog_proto::batch::{BatchBuilder, Compression, DecodeLimits, NewRecord, RecordHeader};
use tidelog_proto::frame::{Frame, FrameStamp};
use tidelog_proto::ids::{LeaderEpoch, PartitionId, RaftTerm, TopicId};

/// Partition 0 of a topic for this example.
const IDENTITY: LogIdentity =
    LogIdentity { topic_id: TopicId::new(*b"append-and-read!"), partition: PartitionId::new(0) };

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args_os().skip(1).map(PathBuf::from);
    let data_dir = arguments.next().ok_or("usage: append_and_read DIRECTORY [FILE...]")?;
    let mut files: Vec<_> = arguments.collect();
    if files.is_empty() {
        files.push("README.md".into());
    }
    let read = |file: &PathBuf| fs::read(file).map_err(|error| format!("{}: {error}", file.display()));
    let texts = files.iter().map(read).collect::<Result<Vec<_>, _>>()?;

    // The directory is locked until `_held` is dropped.
    let environment: Arc<dyn Environment> = Arc::new(RealEnvironment::new());
    let _held = DataDir::open(environment.as_ref(), &data_dir)?;
    let dir = IDENTITY.dir(&data_dir);
    // Small segments, so that the input fills several of them and their indexes get entries.
    let segment_bytes = (texts.concat().len() as u64 / 8).clamp(1536, 64 * 1024 * 1024);
    let config = LogConfig { segment_bytes, index_interval_bytes: 512, ..LogConfig::default() };
    let mut log = Log::open(Arc::clone(&environment), &dir, IDENTITY, config)?;
    println!("opened {}: offsets up to {}", dir.display(), log.writer.end_offset());

    for (file, text) in files.iter().zip(&texts) {
        append_lines(&mut log, environment.now_ms(), file, text)?;
    }
    log.writer.sync()?; // acknowledge only now
    log.reader.advance_committed(log.writer.end_index())?;
    let segments = log.reader.segments();
    println!("now there are {} segments, offsets up to {}", segments.len(), log.reader.log_end_offset());
    read_back(&log)?;
    log.writer.close()?;

    let first = dir.join(format!("{}.log", segments[0].name));
    println!("\nlook at what is on disk:");
    println!("  cargo run -- log dump {} --records", first.display());
    println!("  cargo run -- log verify {}", data_dir.display());
    println!("  cargo run -- log export {} {}", dir.display(), data_dir.join("exported.log").display());
    Ok(())
}

/// Appends each line of a file as a record, in batches of ten. The key is the file's name, and a header holds the line
/// number.
fn append_lines(log: &mut Log, now_ms: i64, file: &Path, text: &[u8]) -> Result<(), Box<dyn Error>> {
    let from = log.writer.end_offset();
    let key = file.to_string_lossy();
    let lines = text.strip_suffix(b"\n").unwrap_or(text).split(|byte| *byte == b'\n');
    let lines: Vec<_> = (1..).map(|number: u64| number.to_string()).zip(lines).collect();
    for lines in lines.chunks(10) {
        let mut builder = BatchBuilder::new(Compression::Lz4);
        for (number, line) in lines {
            let headers = [RecordHeader { key: "line", value: Some(number.as_bytes()) }];
            let key = Some(key.as_bytes());
            let value = Some(*line);
            builder.push(&NewRecord { timestamp: now_ms, key, value, headers: &headers })?;
        }
        // In a cluster, the leader assigns the offsets and Raft indexes.
        let batch = builder.finish()?.assigned(log.writer.end_offset(), LeaderEpoch::new(1))?;
        let stamp = FrameStamp {
            term: RaftTerm::new(1),
            index: log.writer.end_index(),
            commit_lag: u32::MAX,
            append_time_ms: now_ms.max(log.writer.last_append_time_ms().unwrap_or(0)),
        };
        log.writer.append(&[Frame::data(IDENTITY.seed(), stamp, batch)])?;
    }
    println!("appended the lines of {key} as offsets {from} up to {}", log.writer.end_offset());
    Ok(())
}

/// Reads all records and prints the last one.
fn read_back(log: &Log) -> Result<(), Box<dyn Error>> {
    let mut next = log.reader.log_start_offset();
    let end = log.reader.log_end_offset();
    let mut records = 0_u64;
    let mut last = None;
    while next < end {
        let read = log.reader.read(next, end, 1024 * 1024)?;
        for batch in &read.batches {
            for record in batch.records(DecodeLimits::default())? {
                records += 1;
                last = Some(record?);
            }
        }
        next = read.next_offset;
    }
    let last = last.ok_or("the log is empty")?;
    let value = last.value.unwrap_or_default();
    println!("read {records} records back; the one at offset {} is {:?}", last.offset, String::from_utf8_lossy(&value));
    Ok(())
}
