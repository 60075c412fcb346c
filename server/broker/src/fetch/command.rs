//! The commands of a `Fetch` stream.

use std::sync::Arc;

use tidelog_proto::api::{FieldError, IsolationLevel, Position, TopicSelector, offset, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::filter::Filter;
use tidelog_proto::ids::{Offset, PartitionId};

use super::stream_error::StreamError;

/// A validated command of a `Fetch` stream. If it names an invalid partition or position, only that partition fails,
/// and the stream continues.
#[derive(Debug)]
pub(super) enum Command {
    Open { start: Start, is_paused: bool },
    Seek(Start),
    Pause,
    Resume,
    Close,
}

/// Where to read a partition.
#[derive(Debug)]
pub(super) struct Start {
    pub(super) generation: u32,
    pub(super) end: Option<Offset>,
    pub(super) target: Result<Target, Box<v1::Error>>,
}

/// The position to read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// The topic and partition to open; `None` for a `seek`, which stays in its partition.
    pub(super) partition: Option<(TopicSelector, PartitionId)>,
    pub(super) position: Position,
    /// Whether to read from this broker even if another one leads.
    pub(super) from_follower: bool,
    pub(super) isolation: IsolationLevel,
    /// Selects which batches are sent. `None` means no filter for an `open`, and an unchanged filter for a `seek`.
    pub(super) filter: Option<Arc<Filter>>,
}

/// Parses the command at `index` in its request.
pub(super) fn command(index: usize, command: v1::FetchCommand) -> Result<(u32, Command), StreamError> {
    use v1::fetch_command::Command as Wire;
    let parsed = match command.command.ok_or(StreamError::NoCommand { index })? {
        Wire::Open(open) => read_open(index, open),
        Wire::Seek(seek) => read_seek(index, seek),
        Wire::Pause(v1::FetchPause {}) => Command::Pause,
        Wire::Resume(v1::FetchResume {}) => Command::Resume,
        Wire::Close(v1::FetchClose {}) => Command::Close,
    };
    Ok((command.fetch_id, parsed))
}

fn read_open(index: usize, open: v1::FetchOpen) -> Command {
    let path = format!("commands[{index}].open");
    let mut start = start(&path, open.generation, open.end_offset, || {
        let topic = TopicSelector::from_field(open.topic.as_ref())?;
        let isolation = IsolationLevel::from_field(open.isolation_level)?;
        let partition = Some((topic, PartitionId::new(open.partition)));
        let position = Position::try_from(open.position)?;
        Ok(Target { partition, position, from_follower: open.from_follower, isolation, filter: None })
    });
    if let Ok(target) = &mut start.target
        && !open.filter.is_empty()
    {
        match open.filter.parse() {
            Ok(filter) => target.filter = Some(Arc::new(filter)),
            Err(error) => {
                let error = v1::Error::new(ErrorCode::InvalidRequest, error.to_string());
                start.target = Err(Box::new(v1::Error { field: Some(format!("{path}.filter")), ..error }));
            }
        }
    }
    Command::Open { start, is_paused: open.paused }
}

fn read_seek(index: usize, seek: v1::FetchSeek) -> Command {
    Command::Seek(start(&format!("commands[{index}].seek"), seek.generation, seek.end_offset, || {
        // A `seek` inherits its partition, `from_follower`, isolation and filter from the `open`, so these are placeholders.
        let position = Position::try_from(seek.position)?;
        Ok(Target {
            partition: None,
            position,
            from_follower: false,
            isolation: IsolationLevel::ReadUncommitted,
            filter: None,
        })
    }))
}

fn start(path: &str, generation: u32, end: Option<u64>, target: impl FnOnce() -> Result<Target, FieldError>) -> Start {
    let read = || -> Result<_, FieldError> { Ok((target()?, end.map(|end| offset("end_offset", end)).transpose()?)) };
    match read() {
        Ok((target, end)) => Start { generation, end, target: Ok(target) },
        Err(error) => Start { generation, end: None, target: Err(Box::new(error.into_error(path))) },
    }
}
