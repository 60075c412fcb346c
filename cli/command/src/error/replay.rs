//! Errors of `tidelog replay`.

use std::path::{Path, PathBuf};

use crate::views::text::Counted;

#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error("{path} exists; choose another name, or remove it")]
    FileExists { path: PathBuf },
    #[error("{path} belongs to another replay; remove it to start over, or name another file with --state")]
    OtherReplay { path: PathBuf },
    #[error("{path} is not the state of a replay; remove it to start over")]
    State { path: PathBuf },
    #[error("{path} is shorter than its stored state says; remove both files to start over")]
    FileCut { path: PathBuf },
    #[error("topic {topic} ends before the range in {path} does; remove that file to start over")]
    SourceCut { topic: String, path: PathBuf },
    #[error(
        "topic {topic} was deleted and created again, and lacks replayed records; to start over, delete it and the \
         state file, if there is one"
    )]
    TargetRecreated { topic: String },
    #[error("{path} cannot be both the target and the state; name another file with --state")]
    StateIsTarget { path: PathBuf },
    #[error("group {group} has no committed offsets in topic {topic}; see: tidelog group describe {group}")]
    GroupWithoutOffsets { group: String, topic: String },
    #[error(
        "there is no offset for partition {partition}; add one, or replay only the others with -p {}", list(.named)
    )]
    OffsetMissing { partition: u32, named: Vec<u32> },
    #[error("{0}; to continue without them, add --skip-deleted")]
    Deleted(tidelog_client::ReplayError),
    #[error("interrupted after {}{}", Counted(*.records, "record", "records"), resume(.state.as_deref()))]
    Interrupted { records: u64, state: Option<PathBuf> },
}

fn list(partitions: &[u32]) -> String {
    partitions.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}

fn resume(state: Option<&Path>) -> String {
    state.map_or_else(String::new, |state| {
        format!("; to resume there, run the same command again; the progress is in {}", state.display())
    })
}
