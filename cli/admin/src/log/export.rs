//! `tidelog log export`.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use serde_json::json;
use tidelog_command::error::{CommandError, Interrupted};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Interrupt, running};
use tidelog_command::terminal::{ByteCount, Counted, Output, Progress, note};
use tidelog_log::environment::Environment;
use tidelog_log::inspect::{self, ExportError, Exported, Overwrite};

use super::log_dirs::{absolute, data_dir_of, warn_if_detached, with_journal};

#[derive(Clone, Debug, Args)]
pub struct Export {
    /// Directory of the log: `DATA_DIR/TOPIC_ID/PARTITION`.
    dir: PathBuf,
    /// File to write.
    file: PathBuf,
    /// Replace the file if it exists.
    #[arg(long)]
    force: bool,
}

impl Export {
    pub(super) fn run(self, environment: Arc<dyn Environment>, options: Options) -> Result<Outcome, CommandError> {
        running::run_in_order(move |interrupt| async move { self.export(&environment, options, &interrupt) })
    }

    fn export(
        &self,
        environment: &Arc<dyn Environment>,
        options: Options,
        interrupt: &Interrupt,
    ) -> Result<Outcome, CommandError> {
        let dir = absolute(&self.dir)?;
        let target = self.target()?;
        warn_if_detached(environment.as_ref(), &dir);
        let environment = &with_journal(environment, data_dir_of(&dir));
        let total_bytes = inspect::segment_file_bytes(environment, &dir).unwrap_or(0);
        let progress = Progress::new(total_bytes, options.quiet);
        let overwrite = if self.force { Overwrite::Replace } else { Overwrite::Refuse };
        let exported = inspect::export(environment, &dir, &target, overwrite, &mut |bytes| {
            progress.advance(bytes);
            if interrupt.is_asked() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        drop(progress);
        let exported = exported.map_err(|error| match error {
            ExportError::Stopped => CommandError::from(Interrupted::before("all was read; no file was written")),
            error => error.into(),
        })?;
        options.print(|output| write_exported(output, &target, &exported))
    }

    /// Returns the absolute path of the file. Only its parent directory has to exist.
    fn target(&self) -> Result<PathBuf, CommandError> {
        let not_a_file =
            || CommandError::Io { path: self.file.clone(), error: std::io::ErrorKind::InvalidInput.into() };
        let file_name = self.file.file_name().ok_or_else(not_a_file)?;
        let parent = self.file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        Ok(absolute(parent)?.join(file_name))
    }
}

/// The largest file that Kafka's tools open.
const KAFKA_FILE_BYTES_MAX: u64 = i32::MAX.unsigned_abs() as u64;

fn write_exported(output: &mut Output, target: &Path, exported: &Exported) -> Result<(), CommandError> {
    let Exported { batches, records, bytes, offsets } = exported;
    let range = offsets.map_or("no offsets".to_owned(), |(first, end)| format!("offsets {first} up to {end}"));
    let target = target.display();
    if *bytes > KAFKA_FILE_BYTES_MAX {
        note(format_args!("{target} has {}; Kafka's tools open files below 2 GiB", ByteCount(*bytes)));
    }
    let counted = format!(
        "{}, {}, {}",
        Counted(*batches, "batch", "batches"),
        Counted(*records, "record", "records"),
        ByteCount(*bytes)
    );
    output.line(format_args!("{target}: {counted}, {range}"), || {
        json!({
            "type": "export",
            "file": target.to_string(),
            "batches": batches,
            "records": records,
            "bytes": bytes,
            "base_offset": offsets.map(|(first, _)| first.get()),
            "end_offset": offsets.map(|(_, end)| end.get()),
        })
    })
}
