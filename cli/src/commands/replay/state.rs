//! The progress of a replay, stored in a file so that the replay can resume.

use std::path::Path;

use serde::Deserialize as _;
use serde_json::{Value, json};
use tidelog_client::{ConsumedRecord, Offset};

use crate::error::{CommandError, ReplayError};
use crate::records::totals::Totals;
use crate::session::state_file;

/// The progress of a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReplayState {
    /// A string that describes the replay's source, range and target. Resuming from this state requires the same
    /// string.
    pub(super) identity: String,
    /// If the range is bounded by times, the filter that selects its records by timestamp.
    pub(super) filter: Option<String>,
    /// The length of the target file; 0 for other targets.
    pub(super) bytes: u64,
    pub(super) totals: Totals,
    pub(super) partitions: Vec<PartitionState>,
    /// Whether this state was loaded from the state file of an earlier run.
    pub(super) is_resumed: bool,
}

/// The progress of a replay in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PartitionState {
    pub(super) partition: u32,
    /// The next offset to replay.
    pub(super) next: Offset,
    /// The end of the range (exclusive).
    pub(super) end: Offset,
    /// The log end offset of the target partition when the state was saved. `None` unless the target is a topic with
    /// the same partition count.
    pub(super) copied: Option<Offset>,
}

impl ReplayState {
    /// Adds a replayed record to the totals, and moves its partition's position past it.
    pub(super) fn advance(&mut self, record: &ConsumedRecord) {
        self.totals.add(record);
        if let Ok(at) = self.partitions.binary_search_by_key(&record.partition.get(), |state| state.partition) {
            self.partitions[at].next = record.offset.next();
        }
    }

    /// Returns how many offsets remain to be replayed.
    pub(super) fn left(&self) -> u64 {
        self.partitions.iter().map(|state| state.end.get().saturating_sub(state.next.get())).sum()
    }

    /// Loads the file; `None` if it does not exist.
    pub(super) fn load(path: &Path) -> Result<Option<Self>, CommandError> {
        let Some(bytes) = state_file::read(path)? else { return Ok(None) };
        let state = serde_json::from_slice(&bytes).ok().and_then(|value| Self::read(&value));
        state.map(Some).ok_or_else(|| ReplayError::State { path: path.to_owned() }.into())
    }

    fn read(value: &Value) -> Option<Self> {
        let offset = |value: &Value| Some(Offset::new(value.as_u64().filter(|offset| *offset <= Offset::MAX.get())?));
        let partition = |value: &Value| {
            Some(PartitionState {
                partition: u32::try_from(value["partition"].as_u64()?).ok()?,
                next: offset(&value["next"])?,
                end: offset(&value["end"])?,
                copied: offset(&value["copied"]),
            })
        };
        let mut partitions: Vec<_> = value["partitions"].as_array()?.iter().map(partition).collect::<Option<_>>()?;
        partitions.sort_unstable_by_key(|state| state.partition);
        let identity = value["replay"].as_str()?.to_owned();
        let filter = value["filter"].as_str().map(str::to_owned);
        let (bytes, totals) = (value["bytes"].as_u64()?, Totals::deserialize(&value["totals"]).ok()?);
        Some(Self { identity, filter, bytes, totals, partitions, is_resumed: true })
    }

    /// Replaces the file atomically.
    pub(super) fn store(&self, path: &Path) -> Result<(), CommandError> {
        let partition = |state: &PartitionState| {
            let copied = state.copied.map(Offset::get);
            json!({ "partition": state.partition, "next": state.next.get(), "end": state.end.get(), "copied": copied })
        };
        let partitions: Vec<Value> = self.partitions.iter().map(partition).collect();
        let value = json!({
            "replay": self.identity,
            "filter": self.filter,
            "bytes": self.bytes,
            "totals": self.totals,
            "partitions": partitions,
        });
        state_file::write(path, value.to_string().as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_state_is_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f.replay");
        assert_eq!(ReplayState::load(&path).unwrap(), None);
        let partition =
            PartitionState { partition: 3, next: Offset::new(5), end: Offset::new(9), copied: Some(Offset::new(2)) };
        let totals = Totals { records: 2, bytes: 5, checksum: u32::MAX };
        let identity = "a b".to_owned();
        let filter = Some("timestamp >= 5".to_owned());
        let state = ReplayState { identity, filter, bytes: 7, totals, partitions: vec![partition], is_resumed: true };
        state.store(&path).unwrap();
        assert_eq!(ReplayState::load(&path).unwrap(), Some(state.clone()));
        assert_eq!(state.left(), 4);
        std::fs::write(&path, "{\"replay\": 1}").unwrap();
        assert!(matches!(ReplayState::load(&path), Err(CommandError::Replay(ReplayError::State { .. }))));
        state_file::remove(&path).unwrap();
        state_file::remove(&path).unwrap();
    }
}
