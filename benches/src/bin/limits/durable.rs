//! Durable append: the speed of a group commit, where one thread writes and another one syncs.
//!
//! The baseline writes to plain files and never waits for a sync. Appends to Tidelog wait if too many bytes are in
//! flight.
//!
//! Writes 1 GiB to 1, 8 or 64 partitions. `pwrite` with `fdatasync` or `syncfs` on a second thread is the limit.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use tidelog_benches::batches::{Frames, identity};
use tidelog_log::environment::RealEnvironment;
use tidelog_log::storage::{Durability, LogHandle, Storage, StorageConfig};
use tidelog_proto::frame::Frame;

use super::sample_log;
use super::scale::Scale;
use tidelog_benches::Outcome;
use tidelog_benches::raw::{GroupCommit, Pages, RawFile, SyncMethod, settle};
use tidelog_benches::report::{Bound, Section, Target};
use tidelog_benches::rounds::{Column, Rounds};

/// Bytes per gigabyte.
const GB: f64 = 1e9;

/// The target for large batches: Tidelog should reach this fraction of the baseline's throughput.
const SHARE_WANTED: f64 = 0.8;

const COLUMNS: [Column; 5] = [
    ("pwrite + fdatasync", |round| round[0]),
    ("pwrite + syncfs", |round| round[1]),
    ("Tidelog", |round| round[2]),
    ("Tidelog / fdatasync", |round| round[2] / round[0]),
    ("Tidelog / syncfs", |round| round[2] / round[1]),
];

pub(crate) fn measure(dir: &Path, scale: &Scale) -> Outcome<Section> {
    let (mut rows, mut targets) = (Vec::new(), Vec::new());
    for batch_bytes in scale.batch_bytes {
        for partitions in scale.partitions {
            let name = format!("{} KiB batches, {partitions} partitions", batch_bytes / 1024);
            let durable = Durable::new(dir, scale, batch_bytes, partitions)?;
            let row = durable.run(scale.rounds)?.row(&name, &COLUMNS);
            if batch_bytes >= 256 * 1024 {
                targets.push(Target::new(name, Bound::AtLeast(SHARE_WANTED), row.cells[3].median));
            }
            rows.push(row);
        }
    }
    Ok(Section::new("Durable append by group commit, GB/s", 0, &COLUMNS, rows, targets))
}

/// The setup of one durable append benchmark, which yields one row of the result table.
struct Durable<'a> {
    dir: &'a Path,
    scale: &'a Scale,
    batch_bytes: usize,
    /// The frames of each partition.
    frames: Vec<Vec<Frame>>,
    /// The bytes of `frames` in write order, for the baseline that writes to plain files.
    pages: Pages,
}

impl<'a> Durable<'a> {
    fn new(dir: &'a Path, scale: &'a Scale, batch_bytes: usize, partitions: u32) -> Outcome<Self> {
        let count = usize::try_from(scale.durable_bytes / u64::from(partitions))? / batch_bytes;
        let frames_of = |partition| Frames::new(identity(partition), batch_bytes).take(count).collect();
        let frames: Vec<Vec<Frame>> = (0..partitions).map(frames_of).collect();
        let in_turn = (0..count).flat_map(|number| frames.iter().map(move |frames| frames[number].body().as_ref()));
        let pages = Pages::of(in_turn);
        Ok(Self { dir, scale, batch_bytes, frames, pages })
    }

    fn run(&self, rounds: usize) -> Outcome<Rounds> {
        Rounds::run(
            rounds,
            &mut [&mut || self.raw(SyncMethod::EachFile), &mut || self.raw(SyncMethod::Filesystem), &mut || {
                self.tidelog()
            }],
        )
    }

    fn gigabytes(&self) -> f64 {
        self.pages.bytes().len() as f64 / GB
    }

    fn raw(&self, method: SyncMethod) -> Outcome<Vec<f64>> {
        let file_bytes = (self.pages.bytes().len() / self.frames.len()) as u64;
        let files = (0..self.frames.len())
            .map(|number| RawFile::allocated(&self.dir.join(format!("raw-{number}")), file_bytes))
            .collect::<Result<Vec<_>, _>>()?;
        settle(self.dir)?;
        let commit = GroupCommit { files: &files, dir: &File::open(self.dir)?, method, piece_bytes: self.batch_bytes };
        Ok(vec![self.gigabytes() / commit.run(self.pages.bytes())?.as_secs_f64()])
    }

    fn tidelog(&self) -> Outcome<Vec<f64>> {
        let dir = self.dir.join("durable");
        fs::create_dir(&dir)?;
        let storage = Storage::start(Arc::new(RealEnvironment::new()), &dir, StorageConfig::default())?;
        let handles = (0..self.frames.len())
            .map(|number| {
                let partition = u32::try_from(number)?;
                Ok(storage.add(sample_log::open(&dir.join(number.to_string()), partition)?.writer)?)
            })
            .collect::<Outcome<Vec<_>>>()?;
        settle(self.dir)?;
        let start = Instant::now();
        self.append_all(&handles)?;
        let seconds = start.elapsed().as_secs_f64();
        storage.shutdown()?;
        fs::remove_dir_all(&dir)?;
        Ok(vec![self.gigabytes() / seconds])
    }

    /// Appends batches to all logs in turn, and waits until the last one is durable.
    fn append_all(&self, handles: &[LogHandle]) -> Outcome<()> {
        let in_flight_max = self.scale.in_flight_bytes / self.batch_bytes as u64;
        let progress = Arc::new(Progress { completed: AtomicU64::new(0), failed: AtomicU64::new(0) });
        let mut submitted = 0;
        for number in 0..self.frames[0].len() {
            for (handle, frames) in handles.iter().zip(&self.frames) {
                progress.wait_for((submitted + 1_u64).saturating_sub(in_flight_max));
                submit(handle, frames[number].clone(), &progress)?;
                submitted += 1;
            }
        }
        progress.wait_for(submitted);
        match progress.failed.load(Ordering::Relaxed) {
            0 => Ok(()),
            failed => Err(format!("{failed} appends failed").into()),
        }
    }
}

/// Counts finished appends, so that the submitting thread can wait for them.
struct Progress {
    completed: AtomicU64,
    failed: AtomicU64,
}

impl Progress {
    fn wait_for(&self, count: u64) {
        while self.completed.load(Ordering::Acquire) < count {
            thread::park();
        }
    }
}

/// Submits one batch, and waits for space in the queue if needed.
fn submit(handle: &LogHandle, frame: Frame, progress: &Arc<Progress>) -> Outcome<()> {
    let (submitter, noted) = (thread::current(), Arc::clone(progress));
    let completion = move |outcome: Result<_, _>| {
        noted.failed.fetch_add(u64::from(outcome.is_err()), Ordering::Relaxed);
        noted.completed.fetch_add(1, Ordering::Release);
        submitter.unpark();
    };
    let mut submission = handle.append(vec![frame], Durability::Synced, completion);
    loop {
        match submission {
            Ok(()) => return Ok(()),
            Err(error) if error.retriable() => {
                // The queue is full. Sleep until one of the queued appends completes and unparks this thread, then try
                // again.
                thread::park();
                submission = handle.submit(error.into_request());
            }
            Err(error) => return Err(error.to_string().into()),
        }
    }
}
