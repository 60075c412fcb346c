//! The value of `--into`: the target of a replay.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::path::PathBuf;
use std::str::FromStr;

use tidelog_client::{Client, Compression, Partitioning};
use tidelog_command::error::{CommandError, ReplayError};
use tidelog_command::flags::values;
use tidelog_command::ranges::topic_in_use;
use tidelog_command::topic_configs::settings;
use tidelog_records::format::OutputRecord;

use super::replaying::{Copied, ReplayState, Target};

/// The producer's limit for a batch, unless the target topic takes larger ones.
const BATCH_BYTES_MAX: u32 = 1024 * 1024;

/// The target, as named on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Into {
    Stdout,
    File(PathBuf),
    Topic(String),
}

impl Into {
    /// Returns the default path of the progress file.
    pub(super) fn default_state(&self) -> Option<PathBuf> {
        let Self::File(path) = self else { return None };
        let mut name = path.as_os_str().to_owned();
        name.push(".replay");
        Some(name.into())
    }

    /// Notes the id of a target topic in `state`. Fails if it has changed, because the records so far are then gone.
    pub(super) async fn check_same(&self, client: &Client, state: &mut ReplayState) -> Result<(), CommandError> {
        let Self::Topic(topic) = self else { return Ok(()) };
        let id = client.admin().describe_topic(topic).await?.id.to_string();
        if *state.target_id.get_or_insert_with(|| id.clone()) != id {
            return Err(ReplayError::TargetRecreated { topic: topic.clone() }.into());
        }
        Ok(())
    }

    /// Opens the target. A resumed replay continues where the earlier run stopped.
    pub(super) async fn open(
        &self,
        format: OutputRecord,
        client: &Client,
        partition_count: usize,
        state: &ReplayState,
    ) -> Result<Target, CommandError> {
        match self {
            Self::Stdout => Ok(Target::stdout(format)),
            Self::File(path) => Ok(Target::file(path.clone(), open_file(path, state)?, format, state.bytes)),
            Self::Topic(name) => {
                let topic = topic_in_use(client, name, u32::try_from(partition_count).ok()).await?;
                let builder = client.producer().compression(Compression::Lz4).partitioning(Partitioning::KeyHash);
                let bytes_max = settings(&topic).map_or(0, |it| it.batch_bytes_max).max(BATCH_BYTES_MAX);
                let producer = builder.batch_bytes_max(bytes_max).build().await?;
                let has_same_count = topic.partitions.len() == partition_count;
                let copied = if has_same_count { Some(Copied::start(client, name, state).await?) } else { None };
                Ok(Target::topic(name.clone(), producer, copied))
            }
        }
    }
}

impl FromStr for Into {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            None if text == "stdout" => Ok(Self::Stdout),
            Some(("file", path)) if !path.is_empty() => values::expanded(path.into()).map(Self::File),
            Some(("topic", topic)) if !topic.is_empty() => Ok(Self::Topic(topic.to_owned())),
            _ => Err("stdout, file:PATH and topic:NAME are allowed".to_owned()),
        }
    }
}

impl fmt::Display for Into {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stdout => f.write_str("stdout"),
            Self::File(path) => write!(f, "file:{}", path.display()),
            Self::Topic(topic) => write!(f, "topic:{topic}"),
        }
    }
}

/// Creates the output file. For a resumed replay, opens the existing file and truncates it to the length saved in
/// `state`.
fn open_file(path: &PathBuf, state: &ReplayState) -> Result<File, CommandError> {
    let io_error = CommandError::at(path);
    if !state.is_resumed {
        return tidelog_command::session::state_file::create_private(path).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => ReplayError::FileExists { path: path.clone() }.into(),
            _ => io_error(error),
        });
    }
    let mut file = OpenOptions::new().write(true).open(path).map_err(&io_error)?;
    if file.metadata().map_err(&io_error)?.len() < state.bytes {
        return Err(ReplayError::FileCut { path: path.clone() }.into());
    }
    file.set_len(state.bytes).map_err(&io_error)?;
    file.seek(SeekFrom::End(0)).map_err(&io_error)?;
    Ok(file)
}
