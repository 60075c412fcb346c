//! Compares Tidelog's durable produce throughput with what the disk alone and gRPC alone achieve with the same batches.

use std::fs::File;
use std::iter;
use std::path::Path;
use std::time::Instant;

use tidelog_benches::Outcome;
use tidelog_benches::process_usage::ProcessUsage;
use tidelog_benches::raw::{GroupCommit, Pages, RawFile, SyncMethod, settle};
use tidelog_benches::report::{Bound, Section, Target};
use tidelog_benches::rounds::{Column, Rounds};

use crate::bare_client::{BareServer, MessageSize};
use crate::bare_store::BareStore;
use crate::scale::Scale;
use crate::shape::Shape;
use crate::tidelog::Tidelog;
use crate::values::Values;
use crate::workload::fill;

/// Bytes per gigabyte.
const GB: f64 = 1e9;

/// Tidelog's throughput target is the lower of two values: this fraction of a raw group commit's throughput, and
/// `SHARE_OF_STREAM` of a bare gRPC stream's throughput.
const SHARE_OF_GROUP_COMMIT: f64 = 0.75;
const SHARE_OF_STREAM: f64 = 0.5;

/// Target for the broker's CPU time, in seconds per gigabyte of batches.
const CPU_SECONDS_WANTED: f64 = 0.9;

/// Maximum number of batches to write in the baseline that syncs after every batch.
const SYNCS_MAX: usize = 4000;

/// With small batches, Tidelog should be this many times as fast as a writer that syncs after every batch.
const TIMES_SYNCS: f64 = 10.0;

/// Default limit of a broker for unacknowledged bytes per connection.
const BYTES_IN_FLIGHT: usize = 16 * 1024 * 1024;

/// Values of a round, by index:
/// - 0-1: group commit (speed, CPU time)
/// - 2-3: gRPC stream (speed, CPU time)
/// - 4-9: [`Produce::tidelog`]
/// - 10: gRPC stream and group commit in one server (speed)
/// - 11: one sync per batch (speed)
const COLUMNS: [Column; 16] = [
    ("group commit", |round| round[0]),
    ("gRPC stream", |round| round[2]),
    ("Tidelog", |round| round[4]),
    ("both in one server", |round| round[10]),
    ("a sync for each batch", |round| round[11]),
    ("Tidelog / group commit", |round| round[4] / round[0]),
    ("Tidelog / gRPC stream", |round| round[4] / round[2]),
    ("Tidelog / both", |round| round[4] / round[10]),
    ("Tidelog / a sync for each", |round| round[4] / round[11]),
    ("million records/s", |round| round[5]),
    ("MB/s of values", |round| round[6]),
    ("KiB a batch", |round| round[7]),
    ("broker CPU s/GB", |round| round[8]),
    ("client CPU s/GB", |round| round[9]),
    ("gRPC server CPU s/GB", |round| round[3]),
    ("group commit CPU s/GB", |round| round[1]),
];

pub(crate) fn measure(dir: &Path, tidelog: &Tidelog, scale: &Scale) -> Outcome<Section> {
    let (mut rows, mut targets) = (Vec::new(), Vec::new());
    for shape in Shape::all().chain([Shape::SMALL_BATCHES]) {
        let produce = Produce::new(dir, tidelog, scale, shape)?;
        let rounds = produce.run()?;
        rows.push(rounds.row(shape.to_string(), &COLUMNS));
        targets.extend(targets_of(shape, &rounds));
        produce.server.stop()?;
        produce.storing.stop()?;
    }
    Ok(Section::new("Produce, acks all, GB/s of record batches", 3, &COLUMNS, rows, targets))
}

/// The setup of one produce benchmark, which yields one row of the result table.
struct Produce<'a> {
    dir: &'a Path,
    tidelog: &'a Tidelog,
    scale: &'a Scale,
    shape: Shape,
    values: Values,
    /// Average batch size, taken from a preliminary run that is not timed.
    batch_bytes: usize,
    /// Number of batches of `batch_bytes` in each measurement of the group commit and of the gRPC stream.
    batches: u64,
    server: BareServer,
    /// A server that also syncs batches before it acknowledges them.
    storing: BareServer,
}

impl<'a> Produce<'a> {
    fn new(dir: &'a Path, tidelog: &'a Tidelog, scale: &'a Scale, shape: Shape) -> Outcome<Self> {
        let values = Values::new(shape.record_bytes, scale.text_bytes);
        let (topic, trial) = fill(tidelog, shape, &values, scale)?;
        tidelog.delete_topic(&topic)?;
        let batch_bytes = trial.mean_batch_bytes()?;
        let batches = trial.batches * scale.moved_bytes_min.div_ceil(trial.batch_bytes);
        let size = MessageSize { batch_bytes, batches_per_message: 1 };
        let server = BareServer::start(&tidelog.runtime, size, None)?;
        let (files, file_bytes) =
            (shape.partitions, batches.div_ceil(u64::from(shape.partitions)) * batch_bytes as u64);
        let store = BareStore { dir: dir.to_owned(), files, file_bytes };
        let storing = BareServer::start(&tidelog.runtime, size, Some(&store))?;
        Ok(Self { dir, tidelog, scale, shape, values, batch_bytes, batches, server, storing })
    }

    fn run(&self) -> Outcome<Rounds> {
        let batch = vec![b'x'; self.batch_bytes];
        let pages = Pages::of(iter::repeat_n(batch.as_slice(), usize::try_from(self.batches)?));
        Rounds::run(
            self.scale.rounds,
            &mut [
                &mut || self.group_commit(pages.bytes()),
                &mut || self.stream(),
                &mut || self.tidelog(),
                &mut || self.both(),
                &mut || self.syncs(pages.bytes()),
            ],
        )
    }

    /// Returns the total size of `batches`, in gigabytes.
    fn gigabytes(&self) -> f64 {
        (self.batches * self.batch_bytes as u64) as f64 / GB
    }

    /// Measures the disk baseline: writes batches round-robin to one file per partition, while another thread syncs the
    /// files.
    fn group_commit(&self, bytes: &[u8]) -> Outcome<Vec<f64>> {
        let partitions = self.shape.partitions;
        let file_bytes = self.batches.div_ceil(u64::from(partitions)) * self.batch_bytes as u64;
        let files = (0..partitions)
            .map(|number| RawFile::allocated(&self.dir.join(format!("raw-{number}")), file_bytes))
            .collect::<Result<Vec<_>, _>>()?;
        settle(self.dir)?;
        let (dir, method) = (File::open(self.dir)?, SyncMethod::EachFile);
        let commit = GroupCommit { files: &files, dir: &dir, method, piece_bytes: self.batch_bytes };
        let cpu_seconds = || ProcessUsage::of(std::process::id()).map(|usage| usage.cpu_seconds);
        let before = cpu_seconds()?;
        let time = commit.run(bytes)?;
        Ok(vec![self.gigabytes() / time.as_secs_f64(), (cpu_seconds()? - before) / self.gigabytes()])
    }

    /// Returns the number of batches that a producer may have in flight.
    fn in_flight(&self) -> usize {
        let of_partitions = self.shape.in_flight() * self.shape.partitions as usize;
        of_partitions.min(BYTES_IN_FLIGHT / self.batch_bytes).max(1)
    }

    /// Measures the combined baseline: one server receives batches over gRPC and syncs them by group commit, so that
    /// both compete for the processors as they do in a broker.
    fn both(&self) -> Outcome<Vec<f64>> {
        settle(self.dir)?;
        let time = self.storing.produce(&self.tidelog.runtime, self.batches, self.in_flight())?;
        Ok(vec![self.gigabytes() / time.as_secs_f64()])
    }

    /// Writes and syncs one batch at a time.
    fn syncs(&self, bytes: &[u8]) -> Outcome<Vec<f64>> {
        let bytes = &bytes[..bytes.len().min(self.batch_bytes * SYNCS_MAX)];
        let file = RawFile::allocated(&self.dir.join("raw"), bytes.len() as u64)?;
        settle(self.dir)?;
        let start = Instant::now();
        for (number, batch) in bytes.chunks(self.batch_bytes).enumerate() {
            file.write_and_sync(batch, (number * self.batch_bytes) as u64)?;
        }
        Ok(vec![bytes.len() as f64 / GB / start.elapsed().as_secs_f64()])
    }

    fn stream(&self) -> Outcome<Vec<f64>> {
        let before = self.server.cpu_seconds()?;
        let time = self.server.produce(&self.tidelog.runtime, self.batches, self.in_flight())?;
        let cpu_seconds = self.server.cpu_seconds()? - before;
        Ok(vec![self.gigabytes() / time.as_secs_f64(), cpu_seconds / self.gigabytes()])
    }

    /// Measures producing to Tidelog. Returns six values: GB/s, million records/s, MB/s of record values, KiB per
    /// batch, the broker's CPU seconds per GB, and the client's CPU seconds per GB.
    fn tidelog(&self) -> Outcome<Vec<f64>> {
        let (topic, filled) = fill(self.tidelog, self.shape, &self.values, self.scale)?;
        self.tidelog.delete_topic(&topic)?;
        let (seconds, gigabytes) = (filled.produced.time.as_secs_f64(), filled.batch_bytes as f64 / GB);
        let millions = filled.records as f64 / 1e6 / seconds;
        let batch_kib = filled.batch_bytes as f64 / filled.batches as f64 / 1024.0;
        let [broker, client] = filled.produced.cpu.map(|cpu| cpu / gigabytes);
        Ok(vec![gigabytes / seconds, millions, millions * self.shape.record_bytes as f64, batch_kib, broker, client])
    }
}

fn targets_of(shape: Shape, rounds: &Rounds) -> Vec<Target> {
    let to_bound = |round: &[f64]| round[4] / (SHARE_OF_GROUP_COMMIT * round[0]).min(SHARE_OF_STREAM * round[2]);
    let bound = format!("to the lower of {SHARE_OF_GROUP_COMMIT} x group commit and {SHARE_OF_STREAM} x gRPC stream");
    let cpu_seconds = rounds.spread(|round| round[8]).median;
    let mut targets = vec![
        Target::new(format!("{shape}, {bound}"), Bound::AtLeast(1.0), rounds.spread(to_bound).median),
        Target::new(format!("{shape}, broker CPU s/GB"), Bound::AtMost(CPU_SECONDS_WANTED), cpu_seconds),
    ];
    if shape.has_small_batches {
        let to_syncs = rounds.spread(|round| round[4] / round[11]).median;
        targets.push(Target::new(format!("{shape}, to a sync for each"), Bound::AtLeast(TIMES_SYNCS), to_syncs));
    }
    targets
}
