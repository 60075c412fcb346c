//! The progress of a replay, stored in a file so that the replay can resume.

use std::path::Path;

use serde::Deserialize as _;
use serde_json::{Value, json};
use tidelog_client::Offset;
use tidelog_command::error::{CommandError, ReplayError};
use tidelog_command::session::state_file;
use tidelog_records::Totals;

use super::replaying::{PartitionState, ReplayState};

/// Loads the file; `None` if it does not exist.
pub(super) fn load(path: &Path) -> Result<Option<ReplayState>, CommandError> {
    let Some(bytes) = state_file::read(path)? else { return Ok(None) };
    let state = serde_json::from_slice(&bytes).ok().and_then(|value| read(&value));
    state.map(Some).ok_or_else(|| ReplayError::State { path: path.to_owned() }.into())
}

fn read(value: &Value) -> Option<ReplayState> {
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
    let target_id = value["target_id"].as_str().map(str::to_owned);
    Some(ReplayState { identity, filter, bytes, target_id, totals, partitions, is_resumed: true })
}

/// Replaces the file atomically.
pub(super) fn store(replay: &ReplayState, path: &Path) -> Result<(), CommandError> {
    let partition = |state: &PartitionState| {
        let copied = state.copied.map(Offset::get);
        json!({ "partition": state.partition, "next": state.next.get(), "end": state.end.get(), "copied": copied })
    };
    let partitions: Vec<Value> = replay.partitions.iter().map(partition).collect();
    let value = json!({
        "replay": replay.identity,
        "filter": replay.filter,
        "bytes": replay.bytes,
        "target_id": replay.target_id,
        "totals": replay.totals,
        "partitions": partitions,
    });
    state_file::write(path, value.to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_state_is_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f.replay");
        assert_eq!(load(&path).unwrap(), None);
        let partition =
            PartitionState { partition: 3, next: Offset::new(5), end: Offset::new(9), copied: Some(Offset::new(2)) };
        let totals = Totals { records: 2, bytes: 5, checksum: u32::MAX };
        let identity = "a b".to_owned();
        let filter = Some("timestamp >= 5".to_owned());
        let state = ReplayState {
            identity,
            filter,
            bytes: 7,
            target_id: Some("id".to_owned()),
            totals,
            partitions: vec![partition],
            is_resumed: true,
        };
        store(&state, &path).unwrap();
        assert_eq!(load(&path).unwrap(), Some(state.clone()));
        assert_eq!(state.left(), 4);
        std::fs::write(&path, "{\"replay\": 1}").unwrap();
        assert!(matches!(load(&path), Err(CommandError::Replay(ReplayError::State { .. }))));
        state_file::remove(&path).unwrap();
        state_file::remove(&path).unwrap();
    }
}
