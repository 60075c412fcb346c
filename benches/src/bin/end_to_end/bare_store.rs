//! Stores batches as a minimal server would, with group commit: one thread writes them to plain files, and another
//! thread syncs the files.

use std::collections::BTreeSet;
use std::io;
use std::iter;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use clap::Args;
use tidelog_benches::raw::RawFile;
use tidelog_proto::api::v1::ProduceBatch;
use tokio::sync::mpsc;

/// Capacity of the channels between the threads. It exceeds the number of batches that a client has in flight.
const BATCHES_MAX: usize = 1024;

/// Files to which the batches of a stream are written round robin.
#[derive(Clone, Debug, Args)]
pub(crate) struct BareStore {
    /// Directory of the files.
    #[arg(long, required = false)]
    pub(crate) dir: PathBuf,
    /// Number of files.
    #[arg(long, required = false)]
    pub(crate) files: u32,
    /// Allocated size of each file.
    #[arg(long, required = false)]
    pub(crate) file_bytes: u64,
}

/// The channels to and from the threads that store the batches of a stream.
#[derive(Debug)]
pub(crate) struct Storing {
    pub(crate) batches: mpsc::Sender<ProduceBatch>,
    /// Correlation ids of durable batches. The channel closes early if a batch cannot be stored.
    pub(crate) stored: mpsc::Receiver<Vec<u64>>,
}

/// A batch that is written but not synced, and its file.
#[derive(Debug)]
struct Written {
    file: usize,
    correlation_id: u64,
}

impl BareStore {
    /// Creates the files and starts the threads. The files are deleted after the last batch.
    pub(crate) fn start(&self) -> io::Result<Storing> {
        let file = |number| RawFile::allocated(&self.dir.join(format!("stored-{number}")), self.file_bytes);
        let files: Arc<[RawFile]> = (0..self.files).map(file).collect::<Result<_, _>>()?;
        let written_to = Arc::clone(&files);
        let (batches, arriving) = mpsc::channel(BATCHES_MAX);
        let (written, unsynced) = sync_channel(BATCHES_MAX);
        let (synced, stored) = mpsc::channel(BATCHES_MAX);
        thread::spawn(move || print_error(write(&written_to, arriving, &written)));
        thread::spawn(move || print_error(sync(&files, &unsynced, &synced)));
        Ok(Storing { batches, stored })
    }
}

fn print_error(outcome: io::Result<()>) {
    if let Err(error) = outcome {
        eprintln!("a batch could not be stored: {error}");
    }
}

fn write(
    files: &[RawFile],
    mut arriving: mpsc::Receiver<ProduceBatch>,
    written: &SyncSender<Written>,
) -> io::Result<()> {
    let mut position_bytes = 0;
    for file in (0..files.len()).cycle() {
        let Some(batch) = arriving.blocking_recv() else { break };
        let len = batch.record_batch.len();
        files[file].write_at(&batch.record_batch, len, position_bytes)?;
        if file + 1 == files.len() {
            position_bytes += len as u64;
        }
        if written.send(Written { file, correlation_id: batch.correlation_id }).is_err() {
            break;
        }
    }
    Ok(())
}

fn sync(files: &[RawFile], unsynced: &Receiver<Written>, synced: &mpsc::Sender<Vec<u64>>) -> io::Result<()> {
    while let Ok(first) = unsynced.recv() {
        let round: Vec<_> = iter::once(first).chain(unsynced.try_iter()).collect();
        for file in round.iter().map(|written| written.file).collect::<BTreeSet<_>>() {
            files[file].sync()?;
        }
        if synced.blocking_send(round.iter().map(|written| written.correlation_id).collect()).is_err() {
            break;
        }
    }
    Ok(())
}
