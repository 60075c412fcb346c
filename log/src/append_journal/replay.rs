//! Completes segments with the records of the append journal.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use tidelog_proto::ids::RaftIndex;

use super::record::{Marker, Record, find_records};
use super::salvage;
use crate::checkpoint::{Checkpoint, JournalKey};
use crate::environment::shortage::is_transient;
use crate::environment::{Environment, OpenMode, StorageFile, open_if_there};
use crate::identity::{LOG_ENDING, LogIdentity, SegmentName};
use crate::segment::write_buffer::WriteBuffer;
use crate::small_file::SmallFileError;

/// This many logs are completed at the same time, so that their syncs overlap.
const LOGS_TOGETHER: usize = 32;

/// The records of each log.
type Records = BTreeMap<LogIdentity, Vec<Record>>;

/// The logs that could not be completed.
type Failures = BTreeMap<LogIdentity, io::Error>;

/// Returns the records that segments lack, by the path of the segment and ordered by position. Changes nothing.
pub(crate) fn missing_records(
    environment: &dyn Environment,
    data_dir: &Path,
) -> io::Result<BTreeMap<PathBuf, Vec<Record>>> {
    let mut missing = BTreeMap::new();
    for (identity, records) in read_records(environment, data_dir)? {
        // An inspection of the log reports the files that cannot be read.
        let Ok(Some(target)) = Target::find(environment, &identity.dir(data_dir), identity) else { continue };
        let Ok(file) = environment.open_file(&target.path, OpenMode::Read) else { continue };
        let lacking = target.select(&records).into_iter().filter(|record| !has_record(file.as_ref(), record));
        let lacking: Vec<Record> = lacking.cloned().collect();
        if !lacking.is_empty() {
            missing.insert(target.path, lacking);
        }
    }
    Ok(missing)
}

/// Completes the log in `dir` from the journal of the data directory two levels above it.
pub(crate) fn complete_log_in(environment: &dyn Environment, dir: &Path, identity: LogIdentity) -> io::Result<()> {
    let named = LogIdentity::of_dir(dir).and(dir.ancestors().nth(2)).filter(|path| !path.as_os_str().is_empty());
    let data_dir = named.map_or_else(|| dir.join("../.."), Path::to_owned);
    let records = read_records(environment, &data_dir)?.remove(&identity).unwrap_or_default();
    complete_log(environment, dir, identity, &records)
}

/// Reads all files of a journal.
pub(super) fn read_records(environment: &dyn Environment, data_dir: &Path) -> io::Result<Records> {
    let mut records = Records::new();
    for marker in list_files(environment, data_dir)?.iter().filter_map(|name| Marker::of_file(name)) {
        let name = marker.file_name();
        let content = read_file(environment, &data_dir.join(&name));
        // A shortage is recognized by its number, which a message would replace.
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{name}: {error}"));
        let content = content.map_err(|error| if is_transient(&error) { error } else { named(error) })?;
        for record in find_records(marker, content.into()) {
            records.entry(record.header.identity).or_default().push(record);
        }
    }
    Ok(records)
}

/// Completes the logs that have `records`.
pub(super) fn complete_logs(environment: &dyn Environment, data_dir: &Path, records: &Records) -> Failures {
    let logs = Vec::from_iter(records);
    let failures = Mutex::new(Failures::new());
    environment.run_together(logs.len().min(LOGS_TOGETHER), &|first| {
        for &(&identity, records) in logs[first..].iter().step_by(LOGS_TOGETHER) {
            if let Err(error) = complete_log(environment, &identity.dir(data_dir), identity, records) {
                failures.lock().insert(identity, error);
            }
        }
    });
    failures.into_inner()
}

/// Completes some logs. Does not read the journal if all of them were deleted.
pub(super) fn complete_some(
    environment: &dyn Environment,
    data_dir: &Path,
    logs: &BTreeSet<LogIdentity>,
) -> io::Result<Failures> {
    let is_gone = |identity: &LogIdentity| matches!(last_segment(environment, &identity.dir(data_dir)), Ok(None));
    if logs.iter().all(is_gone) {
        return Ok(Failures::new());
    }
    let mut records = read_records(environment, data_dir)?;
    records.retain(|identity, _| logs.contains(identity));
    Ok(complete_logs(environment, data_dir, &records))
}

fn complete_log(
    environment: &dyn Environment,
    dir: &Path,
    identity: LogIdentity,
    records: &[Record],
) -> io::Result<()> {
    let Some(target) = Target::find(environment, dir, identity)? else {
        return salvage_log(environment, dir, identity, records);
    };
    write_records(environment, &target.path, &target.select(records))
}

/// Completes a log as far as that is possible without its key, if its checkpoint is damaged.
fn salvage_log(environment: &dyn Environment, dir: &Path, identity: LogIdentity, records: &[Record]) -> io::Result<()> {
    match Checkpoint::read(environment, dir, identity) {
        Err(SmallFileError::Io { error, .. }) => return Err(error),
        Err(error) if error.is_damage() => {}
        Ok(_) | Err(_) => return Ok(()),
    }
    let Some(last) = last_segment(environment, dir)? else { return Ok(()) };
    let path = last.path(dir, LOG_ENDING);
    let Some(file) = open_if_there(environment, &path, OpenMode::Read)? else { return Ok(()) };
    write_records(environment, &path, &salvage::select(file.as_ref(), last.base_index, records)?)
}

/// Writes records, which are ordered by position, to the segment at `path`, and syncs it.
fn write_records(environment: &dyn Environment, path: &Path, records: &[&Record]) -> io::Result<()> {
    let Some(end_bytes) = records.iter().map(|record| record.end_bytes()).max() else { return Ok(()) };
    // The log may be deleted at the same time.
    let Some(file) = open_if_there(environment, path, OpenMode::ReadWrite)? else { return Ok(()) };
    let len_bytes = file.len_bytes()?;
    if len_bytes < end_bytes {
        file.allocate(len_bytes..end_bytes)?;
    }
    // Bytes that the page cache shows are written too: after a failed sync, the disk may lack them.
    let mut write_buffer = WriteBuffer::new();
    for run in records.chunk_by(|before, after| before.end_bytes() == after.start_bytes()) {
        write_buffer.write(file.as_ref(), run[0].start_bytes(), run.iter().map(|record| record.frames.as_ref()))?;
    }
    file.sync_data()
}

/// The last segment of a log whose checkpoint has a key. Earlier segments were synced when they were sealed.
struct Target {
    path: PathBuf,
    base_index: RaftIndex,
    key: JournalKey,
    durable_end: RaftIndex,
}

impl Target {
    /// Returns `None` if no record applies to the log. Opening the log reports a damaged checkpoint.
    fn find(environment: &dyn Environment, dir: &Path, identity: LogIdentity) -> io::Result<Option<Self>> {
        let (checkpoint, key) = match Checkpoint::read(environment, dir, identity) {
            Ok(Some((checkpoint, Some(key)))) => (checkpoint, key),
            Ok(_) | Err(SmallFileError::Damaged { .. }) => return Ok(None),
            Err(SmallFileError::Io { error, .. }) => return Err(error),
        };
        Ok(last_segment(environment, dir)?.map(|last| Self {
            path: last.path(dir, LOG_ENDING),
            base_index: last.base_index,
            key,
            durable_end: checkpoint.durable_end,
        }))
    }

    /// Returns the records that the segment may lack, ordered by position.
    fn select<'a>(&self, records: &'a [Record]) -> Vec<&'a Record> {
        let applies = |Record { header, .. }: &&Record| {
            header.key == self.key && header.base_index == self.base_index && header.end_index > self.durable_end
        };
        let mut selected: Vec<_> = records.iter().filter(applies).collect();
        selected.sort_by_key(|record| record.start_bytes());
        selected
    }
}

fn last_segment(environment: &dyn Environment, dir: &Path) -> io::Result<Option<SegmentName>> {
    Ok(list_files(environment, dir)?.iter().filter_map(|name| SegmentName::parse_log(name)).max())
}

fn has_record(file: &dyn StorageFile, record: &Record) -> bool {
    let mut found = vec![0; record.frames.len()];
    file.read_exact_at(&mut found, record.start_bytes()).is_ok() && found == record.frames
}

/// Treats a missing file as an empty one.
fn read_file(environment: &dyn Environment, path: &Path) -> io::Result<Vec<u8>> {
    let Some(file) = open_if_there(environment, path, OpenMode::Read)? else { return Ok(Vec::new()) };
    let mut content = vec![0; usize::try_from(file.len_bytes()?).map_err(io::Error::other)?];
    file.read_exact_at(&mut content, 0)?;
    Ok(content)
}

/// Treats a missing directory as an empty one.
fn list_files(environment: &dyn Environment, dir: &Path) -> io::Result<Vec<String>> {
    match environment.list_files(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names,
    }
}
