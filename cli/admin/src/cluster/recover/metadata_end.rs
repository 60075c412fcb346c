//! Shows how far the metadata of a stopped broker reach, so that an operator can compare the remaining brokers.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use serde_json::json;
use tidelog_broker::offline::survey_metadata;
use tidelog_command::error::{ClusterError, CommandError};
use tidelog_command::terminal::{Output, note, or_dash};
use tidelog_log::data_dir::DataDir;
use tidelog_log::environment::RealEnvironment;
use tidelog_log::{Log, LogConfig, LogIdentity, OpenError};
use tidelog_proto::ids::{PartitionId, RaftIndex, TopicId};

const METADATA_LOG: LogIdentity = LogIdentity { topic_id: TopicId::new([0; 16]), partition: PartitionId::new(0) };

struct LastEntry {
    /// `None` if only a snapshot has the entry.
    term: Option<u64>,
    index: u64,
}

pub(super) fn show(dir: &Path, output: &mut Output) -> Result<(), CommandError> {
    let LastEntry { term, index } = last_entry(dir)
        .map_err(|error| ClusterError::MetadataUnreadable { dir: dir.to_owned(), reason: error.to_string() })?;
    output.line(
        format_args!("the metadata end in term {} at index {index}; later changes would be lost", or_dash(term)),
        || json!({ "type": "metadata_end", "term": term, "index": index }),
    )
}

fn last_entry(dir: &Path) -> Result<LastEntry, Box<dyn Error>> {
    let log_dir = METADATA_LOG.dir(dir);
    // Opening would create a missing log.
    log_dir.metadata()?;
    let environment = Arc::new(RealEnvironment::new());
    let _locked = DataDir::open(environment.as_ref(), dir)?;
    let opened = Log::open(environment, &log_dir, METADATA_LOG, LogConfig::default());
    let survey = survey_metadata(dir)?;
    if survey.loses_state() || survey.is_empty() {
        return Err("the oldest entries and every snapshot of them are lost; restore a backup".into());
    }
    // A log that was closed cleanly opens without being read.
    if survey.may_lose_end() || opened.as_ref().is_err_and(OpenError::is_damage) {
        note(
            "the metadata are damaged: topics, users and configs that were created after their intact part are lost, \
             and the files of such topics stay for tidelog log export",
        );
        let (term, index) = survey.last_entry();
        return Ok(LastEntry { term: Some(term.get()), index: index.get() });
    }
    let log = opened?;
    let end = log.reader.end_index();
    let index = end.get().saturating_sub(1);
    if end <= log.reader.raft_start() {
        return Ok(LastEntry { term: None, index });
    }
    let frames = log.reader.read_entries(RaftIndex::new(index), end, u64::MAX)?;
    Ok(LastEntry { term: frames.last().map(|frame| frame.stamp().term.get()), index })
}
