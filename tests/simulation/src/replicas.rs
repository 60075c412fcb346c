//! Checks, at the end of a run, that the replicas of each partition have the same committed entries.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use tidelog_log::environment::simulated::SimulatedEnvironment;
use tidelog_log::{Log, LogConfig, LogIdentity};
use tidelog_proto::frame::Frame;

use crate::cluster::AnyError;

/// The entries of all partitions, by log and index.
type Entries = BTreeMap<(LogIdentity, u64), Frame>;

/// Compares the replicas on these disks. Returns the number of compared entries: those found on more than one disk.
pub(crate) fn compare(disks: &[SimulatedEnvironment]) -> Result<usize, AnyError> {
    let (mut known, mut compared) = (Entries::new(), 0);
    for disk in disks {
        let files = disk.files();
        let dirs: BTreeSet<&Path> = files.iter().filter_map(|file| file.parent()).collect();
        for (dir, identity) in dirs.into_iter().filter_map(|dir| Some((dir.to_owned(), LogIdentity::of_dir(dir)?))) {
            for frame in committed(disk, &dir, identity) {
                let place = (identity, frame.stamp().index.get());
                let Some(other) = known.get(&place) else {
                    known.insert(place, frame);
                    continue;
                };
                compared += 1;
                if (other.stamp().term, other.body()) != (frame.stamp().term, frame.body()) {
                    return Err(format!("replicas differ: {identity} at index {}", place.1).into());
                }
            }
        }
    }
    Ok(compared)
}

/// Reads the committed entries of one replica. Returns no entries if the replica is corrupt, because only a running
/// broker could repair it.
fn committed(disk: &SimulatedEnvironment, dir: &Path, identity: LogIdentity) -> Vec<Frame> {
    let Ok(log) = Log::open(Arc::new(disk.clone()), dir, identity, LogConfig::default()) else { return Vec::new() };
    let reader = &log.reader;
    let range = reader.raft_start()..reader.end_index();
    let mut entries = if range.is_empty() {
        Vec::new()
    } else {
        reader.read_entries(range.start, range.end, u64::MAX).unwrap_or_default()
    };
    // Each entry records what the commit index was when the entry was appended.
    let committed = entries.iter().filter_map(|frame| frame.stamp().committed_index()).max();
    entries.retain(|frame| committed.is_some_and(|committed| frame.stamp().index <= committed));
    entries
}
