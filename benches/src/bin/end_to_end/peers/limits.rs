//! What the machine achieves with the workloads of the comparison: its disk alone, and gRPC alone.

use std::fs::File;
use std::iter;
use std::path::Path;
use std::time::Duration;

use tidelog_benches::Outcome;
use tidelog_benches::process_usage::ProcessUsage;
use tidelog_benches::raw::{GroupCommit, Pages, RawFile, SyncMethod, settle};

use super::{BATCH_BYTES, Figures, Work, warm_memory};
use crate::bare_client::{BareServer, MessageSize, Windows};
use crate::latency;
use crate::scale::Scale;

/// Batches in flight on the gRPC stream: the client's default for one partition.
const IN_FLIGHT: usize = 8;

/// Measures the disk's group commit and sync latency if `is_synced`, and otherwise a gRPC stream in both directions.
pub(super) fn measure(dir: &Path, is_synced: bool, works: &[Work], scale: &Scale) -> Outcome<Figures> {
    let mut figures = Figures::new();
    let batches = 2 * scale.moved_bytes_min / u64::from(BATCH_BYTES);
    if is_synced {
        let [median, tail, ..] = latency::syncs(dir, 2000 * scale.peer_seconds)?;
        for work in works {
            figures.insert(("produce", work.name), group_commit(dir, work.partitions, batches)?);
            figures.insert(("acked", work.name), [median, tail]);
        }
        return Ok(figures);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let size = MessageSize { batch_bytes: BATCH_BYTES as usize, batches_per_message: 1 };
    let server = BareServer::start(&runtime, size, None)?;
    let cpu_seconds = || server.cpu_seconds();
    let batches = 4 * batches;
    let produce = rates(batches, cpu_seconds, || server.produce(&runtime, batches, IN_FLIGHT))?;
    let fetch = |windows| {
        rates(batches, cpu_seconds, || Ok(server.fetch(&runtime, batches * u64::from(BATCH_BYTES), windows)?.1))
    };
    let (wide, narrow) = (fetch(Windows::ClientCrate)?, fetch(Windows::Http2)?);
    for work in works {
        figures.insert(("produce", work.name), produce);
        figures.insert(("consume", work.name), if wide[0] > narrow[0] { wide } else { narrow });
    }
    drop(runtime);
    server.stop()?;
    Ok(figures)
}

/// Writes batches in turn to one file for each partition, while another thread syncs the files.
fn group_commit(dir: &Path, partitions: u32, batches: u64) -> Outcome<[f64; 2]> {
    let batch = vec![b'x'; BATCH_BYTES as usize];
    let pages = Pages::of(iter::repeat_n(batch.as_slice(), usize::try_from(batches)?));
    let file_bytes = batches.div_ceil(partitions.into()) * u64::from(BATCH_BYTES);
    let allocated = |number| RawFile::allocated(&dir.join(format!("raw-{number}")), file_bytes);
    let files = (0..partitions).map(allocated).collect::<Result<Vec<_>, _>>()?;
    warm_memory(dir, batches * u64::from(BATCH_BYTES))?;
    settle(dir)?;
    let (dir, method) = (File::open(dir)?, SyncMethod::EachFile);
    let commit = GroupCommit { files: &files, dir: &dir, method, piece_bytes: batch.len() };
    rates(batches, || Ok(ProcessUsage::of(std::process::id())?.cpu_seconds), || Ok(commit.run(pages.bytes())?))
}

/// Runs `work`, which moves `batches` batches. Returns MB/s, and CPU seconds per GB.
fn rates(
    batches: u64,
    cpu_seconds: impl Fn() -> Outcome<f64>,
    work: impl FnOnce() -> Outcome<Duration>,
) -> Outcome<[f64; 2]> {
    let (bytes, before) = (batches as f64 * f64::from(BATCH_BYTES), cpu_seconds()?);
    let time = work()?;
    Ok([bytes / 1e6 / time.as_secs_f64(), (cpu_seconds()? - before) / (bytes / 1e9)])
}
