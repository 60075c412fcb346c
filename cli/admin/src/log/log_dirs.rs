//! Finds the logs in a directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_command::error::CommandError;
use tidelog_command::terminal::note;
use tidelog_log::append_journal;
use tidelog_log::data_dir::DataDir;
use tidelog_log::environment::Environment;
use tidelog_log::{LogIdentity, SegmentName};
use tidelog_proto::ids::TopicId;

/// Every log directory contains this file.
const CHECKPOINT_FILE: &str = "checkpoint";

/// A broker creates this file in its data directory.
const LOCK_FILE: &str = "lock";

/// The logs that a path refers to.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LogDirs {
    /// Sorted by topic and partition.
    pub(super) logs: Vec<PathBuf>,
    /// The broker's data directory that contains the logs, if it can be derived from the path.
    pub(super) data_dir: Option<PathBuf>,
}

impl LogDirs {
    /// Finds the logs in `dir`, which may be the directory of one log, a topic's directory, or a whole data directory.
    ///
    /// # Errors
    /// There is no log, or a directory could not be listed.
    pub(super) fn find(dir: &Path) -> Result<Self, CommandError> {
        if LogIdentity::of_dir(dir).is_some() || is_log(dir)? {
            let data_dir = data_dir_of(dir).map(Path::to_owned);
            return Ok(Self { logs: vec![dir.to_owned()], data_dir });
        }
        if is_topic(dir) {
            return Ok(Self { logs: logs_of_topic(dir)?, data_dir: dir.parent().map(Path::to_owned) });
        }
        let mut topics = subdirectories(dir)?;
        topics.retain(|topic| is_topic(topic));
        topics.sort();
        let mut logs = Vec::new();
        for topic in &topics {
            match logs_of_topic(topic) {
                // A running broker has deleted the topic since the listing.
                Err(_) if topic.try_exists().is_ok_and(|exists| !exists) => {}
                found => logs.extend(found?),
            }
        }
        let is_data_dir = !logs.is_empty() || dir.join(LOCK_FILE).is_file();
        if !is_data_dir {
            return Err(CommandError::NoLogs { dir: dir.to_owned() });
        }
        Ok(Self { logs, data_dir: Some(dir.to_owned()) })
    }
}

/// Returns the data directory that holds a log, if the log's path shows it.
pub(super) fn data_dir_of(log: &Path) -> Option<&Path> {
    LogIdentity::of_dir(log).and(log.ancestors().nth(2))
}

/// Returns an environment in which logs have the entries that a power loss has left only in the append journal.
pub(super) fn with_journal(environment: &Arc<dyn Environment>, data_dir: Option<&Path>) -> Arc<dyn Environment> {
    let Some(data_dir) = data_dir else { return Arc::clone(environment) };
    append_journal::overlay(Arc::clone(environment), data_dir).unwrap_or_else(|error| {
        let dir = data_dir.display();
        note(format_args!("{dir}: the append journal cannot be read, so logs may lack their newest records: {error}"));
        Arc::clone(environment)
    })
}

/// Warns if a log may need the append journal, but was taken out of its data directory.
pub(super) fn warn_if_detached(environment: &dyn Environment, log: &Path) {
    let is_in_data_dir = data_dir_of(log).is_some_and(|data_dir| data_dir.join(LOCK_FILE).is_file());
    if !is_in_data_dir && append_journal::is_used_by(environment, log) {
        note(format_args!(
            "{}: this log had no clean shutdown, and is outside its data directory. After a power loss, only the append \
             journal there has its newest records",
            log.display()
        ));
    }
}

fn is_topic(dir: &Path) -> bool {
    let name = dir.file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| name.parse::<TopicId>().is_ok_and(|topic_id| topic_id.to_string() == name))
}

fn logs_of_topic(dir: &Path) -> Result<Vec<PathBuf>, CommandError> {
    let mut logs = subdirectories(dir)?;
    logs.retain(|log| LogIdentity::of_dir(log).is_some());
    logs.sort_by_key(|log| LogIdentity::of_dir(log).map(|identity| identity.partition));
    Ok(logs)
}

/// Checks whether a directory holds the files of a log, whatever its name is.
fn is_log(dir: &Path) -> Result<bool, CommandError> {
    let is_ours = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str());
        name.is_some_and(|name| name == CHECKPOINT_FILE || SegmentName::parse_log(name).is_some())
    };
    Ok(entries(dir)?.iter().any(is_ours))
}

fn subdirectories(dir: &Path) -> Result<Vec<PathBuf>, CommandError> {
    let mut entries = entries(dir)?;
    entries.retain(|path| path.is_dir());
    Ok(entries)
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>, CommandError> {
    let listed = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    listed.map_err(CommandError::at(dir))
}

/// Makes a path absolute. The topic ID and the partition are read from directory names, which a relative path may lack.
pub(super) fn absolute(path: &Path) -> Result<PathBuf, CommandError> {
    fs::canonicalize(path).map_err(CommandError::at(path))
}

/// Checks whether a data directory is in use by a process; `None` if that is not known.
pub(super) fn is_in_use(environment: &dyn Environment, data_dir: Option<&Path>) -> Option<bool> {
    DataDir::is_in_use(environment, data_dir?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: &str = "7d444840-9dc0-11d1-b245-5ffdce74fad2";

    fn find(dir: &Path) -> LogDirs {
        LogDirs::find(dir).unwrap()
    }

    #[test]
    fn logs_are_found_from_every_level() {
        let temporary = tempfile::tempdir().unwrap();
        let data_dir = temporary.path();
        let topic = data_dir.join(TOPIC);
        let logs: Vec<_> = ["2", "10"].iter().map(|partition| topic.join(partition)).collect();
        logs.iter().for_each(|log| fs::create_dir_all(log).unwrap());
        fs::create_dir_all(topic.join("not-a-partition")).unwrap();
        fs::create_dir_all(data_dir.join("not-a-topic/3")).unwrap();
        let all = LogDirs { logs: logs.clone(), data_dir: Some(data_dir.to_owned()) };
        assert_eq!(find(data_dir), all);
        assert_eq!(find(&topic), all);
        assert_eq!(find(&logs[1]), LogDirs { logs: vec![logs[1].clone()], data_dir: Some(data_dir.to_owned()) });
    }

    #[test]
    fn log_is_found_in_a_directory_of_any_name() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        fs::write(dir.join("some.log"), "").unwrap();
        assert!(matches!(LogDirs::find(dir), Err(CommandError::NoLogs { .. })));
        fs::write(dir.join("00000000000000000000-0.log"), "").unwrap();
        assert_eq!(find(dir), LogDirs { logs: vec![dir.to_owned()], data_dir: None });
    }

    #[test]
    fn new_data_directory_has_no_logs() {
        let temporary = tempfile::tempdir().unwrap();
        fs::write(temporary.path().join(LOCK_FILE), "").unwrap();
        assert_eq!(find(temporary.path()).logs, [""; 0].map(PathBuf::from));
    }
}
