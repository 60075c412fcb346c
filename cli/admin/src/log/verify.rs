//! `tidelog log verify`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use serde_json::json;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::terminal::{ByteCount, Counted, Output, Progress};
use tidelog_log::environment::Environment;
use tidelog_log::inspect::{self, Finding, Observer, Verified, VerifyError};
use tidelog_proto::ids::Offset;

use super::finding::write_finding;
use super::log_dirs::{LogDirs, absolute, is_in_use, warn_if_detached, with_journal};

#[derive(Debug, Args)]
pub struct Verify {
    /// Data directory, or directory of one log: `DATA_DIR/TOPIC_ID/PARTITION`.
    dir: PathBuf,
}

impl Verify {
    pub(super) fn run(&self, environment: &Arc<dyn Environment>, options: Options) -> Result<Outcome, CommandError> {
        let dir = absolute(&self.dir)?;
        let LogDirs { logs, data_dir } = LogDirs::find(&dir)?;
        let data_dir = data_dir.as_deref();
        let in_use_before = is_in_use(environment.as_ref(), data_dir);
        logs.iter().for_each(|log| warn_if_detached(environment.as_ref(), log));
        let environment = &with_journal(environment, data_dir);
        let total_bytes = logs.iter().map(|log| inspect::segment_file_bytes(environment, log).unwrap_or(0)).sum();
        let mut verifying = Verifying {
            output: Output::new(options.output),
            progress: Progress::new(total_bytes, options.quiet),
            failure: None,
        };
        let mut damaged = 0;
        for log in &logs {
            damaged += u64::from(verifying.verify(environment, log, *log == dir)?);
        }
        let in_use = in_use_before.max(is_in_use(environment.as_ref(), data_dir));
        verifying.conclude(data_dir, in_use, logs.len(), damaged)?;
        Ok(if damaged == 0 { Outcome::Done } else { Outcome::Damaged })
    }
}

/// A verification in progress, and where it prints to.
struct Verifying {
    output: Output,
    progress: Progress,
    /// The first error that occurred while printing results.
    failure: Option<CommandError>,
}

impl Verifying {
    /// Verifies a log, and returns whether it is damaged. `is_named` is true if the command line names this log.
    fn verify(&mut self, environment: &Arc<dyn Environment>, log: &Path, is_named: bool) -> Result<bool, CommandError> {
        let verified = match inspect::verify(environment, log, self) {
            Ok(verified) => verified,
            // Not damage: a log's directory is created before its files, so it may still be empty.
            Err(VerifyError::NotALog { dir }) if !is_named => {
                self.note(&dir, "no log yet")?;
                return Ok(false);
            }
            // A running broker deletes the logs of deleted topics and of moved replicas.
            Err(VerifyError::Io { error, .. }) if !is_named && error.kind() == ErrorKind::NotFound => {
                self.note(log, "deleted meanwhile")?;
                return Ok(false);
            }
            Err(error) => return Err(error.into()),
        };
        if let Some(error) = self.failure.take() {
            return Err(error);
        }
        let Self { output, progress, .. } = self;
        progress.aside(|| write_verified(output, log, &verified))?;
        Ok(verified.damages > 0)
    }

    fn note(&mut self, dir: &Path, reason: &str) -> Result<(), CommandError> {
        let dir = dir.display();
        let object = || json!({ "type": "note", "file": dir.to_string(), "reason": reason });
        self.output.line(format_args!("note    {dir}: {reason}"), object)
    }

    /// Prints the summary after all logs are verified.
    fn conclude(
        self,
        data_dir: Option<&Path>,
        in_use: Option<bool>,
        logs: usize,
        damaged: u64,
    ) -> Result<(), CommandError> {
        let Self { mut output, progress, .. } = self;
        drop(progress);
        if let (Some(data_dir), Some(true)) = (data_dir, in_use) {
            output.heading(format_args!(
                "note    {}: in use by another process, whose changes may appear as damage",
                data_dir.display()
            ))?;
        }
        let summary = || {
            json!({
                "type": "summary",
                "data_dir": data_dir.map(Path::to_string_lossy),
                "in_use": in_use,
                "logs": logs,
                "damaged_logs": damaged,
            })
        };
        let logs = Counted(logs as u64, "log", "logs");
        let verdict = match damaged {
            0 => "no damage".to_owned(),
            _ => format!("{damaged} damaged"),
        };
        output.line(format_args!("{logs} verified, {verdict}"), summary)?;
        output.finish()
    }
}

impl Observer for Verifying {
    fn found(&mut self, finding: Finding) {
        let Self { output, progress, failure } = self;
        if let Err(error) = progress.aside(|| write_finding(output, &finding)) {
            failure.get_or_insert(error);
        }
    }

    fn read_bytes(&mut self, bytes: u64) {
        self.progress.advance(bytes);
    }

    fn is_done(&self) -> bool {
        self.failure.is_some()
    }
}

fn write_verified(output: &mut Output, log: &Path, verified: &Verified) -> Result<(), CommandError> {
    let Verified { identity, segments, frames, batches, records, frame_bytes, .. } = verified;
    let Verified { log_start_offset, end_offset, end_index, damages, notes, .. } = verified;
    let verdict = if *damages == 0 { "sound" } else { "damaged" };
    let start = log_start_offset.map_or("unknown".to_owned(), |offset| offset.to_string());
    let text = format!(
        "{verdict:<8}{identity}: offsets {start} up to {end_offset}, {}, {}, {}, {}, {}",
        Counted(*segments, "segment", "segments"),
        Counted(*frames, "frame", "frames"),
        Counted(*batches, "batch", "batches"),
        Counted(*records, "record", "records"),
        ByteCount(*frame_bytes)
    );
    output.line(text, || {
        json!({
            "type": "log",
            "dir": log.to_string_lossy(),
            "topic_id": identity.topic_id.to_string(),
            "partition": identity.partition.get(),
            "segments": segments,
            "frames": frames,
            "batches": batches,
            "records": records,
            "frame_bytes": frame_bytes,
            "log_start_offset": log_start_offset.map(Offset::get),
            "end_offset": end_offset.get(),
            "end_index": end_index.get(),
            "damages": damages,
            "notes": notes,
        })
    })
}
