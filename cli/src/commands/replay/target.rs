//! The target of a replay.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use tidelog_client::{Client, Compression, ConsumedRecord, Partitioning, Producer};

use super::copied::Copied;
use super::state::ReplayState;
use crate::error::{CommandError, ReplayError};
use crate::flags::values;
use crate::ranges::read_range::topic_in_use;
use crate::records::copy::copy;
use crate::records::deliveries::Deliveries;
use crate::records::output::RecordOutput;
use crate::records::output_format::OutputRecord;

/// The size of the write buffer when the target is a file.
const BUFFER_BYTES: usize = 256 * 1024;

/// The target, as named on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Into {
    Stdout,
    File(PathBuf),
    Topic(String),
}

/// An open target.
pub(super) enum Target {
    Stdout(RecordOutput),
    File { path: PathBuf, file: File, format: OutputRecord, buffer: Vec<u8>, bytes: u64 },
    Topic(Box<TopicTarget>),
}

/// A topic as the target of a replay.
pub(super) struct TopicTarget {
    name: String,
    producer: Producer,
    deliveries: Deliveries<()>,
    /// Tracks which records the target already has. `None` if source and target have different partition counts, in
    /// which case records are partitioned by key.
    copied: Option<Copied>,
}

impl Into {
    /// Returns the default path of the progress file.
    pub(super) fn default_state(&self) -> Option<PathBuf> {
        let Self::File(path) = self else { return None };
        let mut name = path.as_os_str().to_owned();
        name.push(".replay");
        Some(name.into())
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

impl Target {
    /// Opens the target. A resumed replay continues where the earlier run stopped.
    pub(super) async fn open(
        into: &Into,
        format: OutputRecord,
        client: &Client,
        partition_count: usize,
        state: &ReplayState,
    ) -> Result<Self, CommandError> {
        match into {
            Into::Stdout => Ok(Self::Stdout(RecordOutput::new(format))),
            Into::File(path) => {
                let file = open_file(path, state)?;
                let buffer = Vec::with_capacity(BUFFER_BYTES);
                Ok(Self::File { path: path.clone(), file, format, buffer, bytes: state.bytes })
            }
            Into::Topic(name) => {
                let count = u32::try_from(partition_count).ok();
                let topic = topic_in_use(client, name, count).await?;
                let builder = client.producer().compression(Compression::Lz4).partitioning(Partitioning::KeyHash);
                let producer = builder.build().await?;
                let has_same_count = topic.partitions.len() == partition_count;
                let copied = if has_same_count { Some(Copied::start(client, name, state).await?) } else { None };
                let deliveries = Deliveries::new();
                Ok(Self::Topic(Box::new(TopicTarget { name: name.clone(), producer, deliveries, copied })))
            }
        }
    }

    /// Writes or buffers a record.
    pub(super) async fn write(&mut self, record: &ConsumedRecord) -> Result<(), CommandError> {
        match self {
            Self::Stdout(output) => output.write(record),
            Self::File { format, buffer, .. } => {
                format.write(record, buffer);
                if buffer.len() < BUFFER_BYTES { Ok(()) } else { self.flush().await }
            }
            Self::Topic(topic) => topic.write(record).await,
        }
    }

    /// Writes the buffered records, so that readers of a slow replay see each record when it is due.
    #[expect(clippy::unused_async, reason = "same form as the other methods, which wait")]
    pub(super) async fn flush(&mut self) -> Result<(), CommandError> {
        match self {
            Self::Stdout(output) => output.flush(),
            Self::File { path, file, buffer, bytes, .. } => {
                file.write_all(buffer).map_err(CommandError::at(path))?;
                *bytes += buffer.len() as u64;
                buffer.clear();
                Ok(())
            }
            // The producer needs no flush to send its records, so just check whether any have failed.
            Self::Topic(topic) => {
                topic.deliveries.collect_ready();
                topic.failure()
            }
        }
    }

    /// Waits until all records are durable, then stores the progress.
    pub(super) async fn note(&mut self, state: &mut ReplayState, path: &Path) -> Result<(), CommandError> {
        state.bytes = self.make_durable().await?;
        if let Self::Topic(topic) = self
            && !topic.note(state).await
        {
            // The target's end offsets are unknown, so keep the previously saved state, which is still valid.
            return Ok(());
        }
        state.store(path)
    }

    /// Waits until all records are durable. Returns the length of the file; 0 for other targets.
    pub(super) async fn make_durable(&mut self) -> Result<u64, CommandError> {
        self.flush().await?;
        match self {
            Self::Stdout(_) => Ok(0),
            Self::File { path, file, bytes, .. } => {
                file.sync_data().map_err(CommandError::at(path))?;
                Ok(*bytes)
            }
            Self::Topic(topic) => {
                // Cannot fail: the producer is still open.
                drop(topic.producer.flush().await);
                topic.deliveries.collect_all().await;
                topic.failure().map(|()| 0)
            }
        }
    }

    /// Checks whether the output is closed.
    pub(super) const fn is_closed(&self) -> bool {
        match self {
            Self::Stdout(output) => output.is_closed(),
            Self::File { .. } | Self::Topic(_) => false,
        }
    }
}

impl TopicTarget {
    async fn write(&mut self, record: &ConsumedRecord) -> Result<(), CommandError> {
        if let Some(copied) = &mut self.copied
            && copied.has(record).await?
        {
            return Ok(());
        }
        let sent = self.producer.send(copy(record, &self.name, self.copied.is_some())).await;
        let counts = self.deliveries.counts();
        let delivery = sent.map_err(|error| ReplayError::NotStored { cause: error.to_string(), counts })?;
        self.deliveries.push((), delivery).await;
        self.failure()
    }

    /// Stores the target topic's end offsets in `state`. Returns `false` if they cannot be looked up.
    async fn note(&mut self, state: &mut ReplayState) -> bool {
        if let Some(copied) = &mut self.copied {
            return copied.note(state).await;
        }
        state.partitions.iter_mut().for_each(|partition| partition.copied = None);
        true
    }

    fn failure(&mut self) -> Result<(), CommandError> {
        let Some(((), error)) = self.deliveries.take_failure() else { return Ok(()) };
        Err(ReplayError::NotStored { cause: error.to_string(), counts: self.deliveries.counts() }.into())
    }
}

/// Creates the output file. For a resumed replay, opens the existing file and truncates it to the length saved in
/// `state`.
fn open_file(path: &PathBuf, state: &ReplayState) -> Result<File, CommandError> {
    let io_error = CommandError::at(path);
    if !state.is_resumed {
        return OpenOptions::new().write(true).create_new(true).open(path).map_err(|error| match error.kind() {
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
