//! Copies the records of `tidelog replay`, each when it is due.

mod copied;
mod state;
mod target;

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tidelog_client::{ConsumedRecord, Replay, ReplayError};
use tidelog_proto::text::{DurationText, Timestamp};
use tidelog_records::runtime::Interrupt;
use tidelog_records::selector::{SelectError, Selector};
use tidelog_records::{Progress, RunError};
use tokio::time::{Instant, sleep_until};

pub(super) use self::copied::Copied;
pub(super) use self::state::{PartitionState, ReplayState};
pub(super) use self::target::Target;

/// How often the progress is stored, so that the replay can resume.
const NOTE_INTERVAL: Duration = Duration::from_secs(2);

/// If the next record is due at least this far in the future, the command prints a note that it is waiting.
const ANNOUNCED_FROM: Duration = Duration::from_secs(30);

/// The progress bar advances after this many records, and before each wait.
const SHOWN_TOGETHER: u64 = 1024;

/// A running replay.
pub(super) struct Replaying {
    /// The progress so far.
    pub state: ReplayState,
    /// Reads, merges and paces the records.
    pub source: Replay,
    /// Decodes and filters the records.
    pub selector: Selector,
    /// The destination of the records.
    pub target: Target,
    /// The offsets that the progress bar shows as left.
    pub shown_left: u64,
    /// Completes when the reader closes the standard output; never for other targets.
    pub reader_left: LocalBoxFuture<'static, ()>,
    /// Whether the progress is stored in a file.
    pub is_resumable: bool,
    /// Whether long waits are not announced.
    pub is_quiet: bool,
    /// Whether the command reports a checksum, which costs more than the rest of the work on a record.
    pub has_checksum: bool,
    /// Whether the target is a file with a value in each line, and no value has had a line break yet.
    pub warns_of_line_breaks: bool,
}

/// The reason why [`Replaying::run`] has returned.
#[derive(Debug)]
pub(super) enum Break {
    /// The caller should store the progress, and continue.
    NoteDue,
    /// All records are written, or a signal asked the command to end.
    Ended,
    /// The reader has closed the standard output.
    Closed,
    /// The next record cannot be decoded or filtered. The replay can resume there.
    Unselectable(SelectError),
    /// The next records of a partition were deleted. The replay can continue without them.
    Deleted(ReplayError),
}

impl Replaying {
    /// Writes records until there is a reason for a [`Break`].
    ///
    /// # Errors
    /// A record cannot be read or written.
    pub(super) async fn run(&mut self, progress: &dyn Progress, interrupt: &mut Interrupt) -> Result<Break, RunError> {
        let noted = Instant::now();
        while !interrupt.is_asked() {
            // Only the records that the selector passes count against the pace.
            let next = tokio::select! {
                biased;
                next = self.source.next_unpaced() => next,
                () = interrupt.asked() => None,
            };
            let mut record = match next {
                Some(Ok(record)) => record,
                Some(Err(error @ ReplayError::RecordsDeleted { .. })) => return Ok(Break::Deleted(error)),
                Some(Err(error)) => return Err(error.into()),
                None => break,
            };
            if self.source.progress().records.is_multiple_of(SHOWN_TOGETHER) {
                self.show(progress);
            }
            if !self.selector.is_idle() {
                match self.selector.select(&mut record).await {
                    Ok(true) => {}
                    Ok(false) => {
                        self.state.pass(&record);
                        continue;
                    }
                    Err(error) => return Ok(Break::Unselectable(error)),
                }
            }
            self.warn_of_line_break(&record, progress);

            if let Some(due) = self.source.due(&record) {
                self.before_wait(due, &record, progress)?;
                tokio::select! {
                    () = interrupt.asked() => break,
                    () = &mut self.reader_left => return Ok(Break::Closed),
                    () = sleep_until(due) => {}
                }
            }
            self.target.write(&record).await?;
            self.count(&record);
            if self.target.is_closed() {
                return Ok(Break::Closed);
            }
            if self.is_resumable && noted.elapsed() >= NOTE_INTERVAL {
                return Ok(Break::NoteDue);
            }
        }
        Ok(Break::Ended)
    }

    /// Accounts for a record that was written.
    fn count(&mut self, record: &ConsumedRecord) {
        if self.has_checksum {
            self.state.advance(record);
        } else {
            self.state.totals.records += 1;
        }
    }

    /// Shows all that was replayed so far, and announces a long wait.
    fn before_wait(&mut self, due: Instant, record: &ConsumedRecord, progress: &dyn Progress) -> Result<(), RunError> {
        self.show(progress);
        self.target.flush()?;
        let wait = due.saturating_duration_since(Instant::now());
        if wait >= ANNOUNCED_FROM && !self.is_quiet {
            progress.aside(&|| announce(wait, record.timestamp_ms));
        }
        Ok(())
    }

    fn show(&mut self, progress: &dyn Progress) {
        let left = self.source.progress().offsets_left;
        progress.advance(self.shown_left - left);
        self.shown_left = left;
    }

    fn warn_of_line_break(&mut self, record: &ConsumedRecord, progress: &dyn Progress) {
        let ConsumedRecord { topic, partition, offset, value, .. } = record;
        if self.warns_of_line_breaks && value.as_ref().is_some_and(|value| value.contains(&b'\n')) {
            self.warns_of_line_breaks = false;
            progress.aside(&|| {
                eprintln!(
                    "warning: {topic}/{partition} offset {offset}: the value has a line break, so the file cannot be \
                     split into its records again; for an exact copy, use --output json"
                );
            });
        }
    }
}

/// Announces on standard error how long the replay will wait before the next record.
fn announce(wait: Duration, timestamp_ms: i64) {
    // Round a wait of an hour or more down to whole minutes.
    let unit = if wait >= Duration::from_secs(3600) { 60 } else { 1 };
    let wait = DurationText(Duration::from_secs(wait.as_secs() / unit * unit));
    eprintln!(
        "the next record, of {}, is due in {wait}; to shorten such waits, add --max-wait 10s",
        Timestamp(timestamp_ms)
    );
}
