//! `tidelog queue replay`, and the rate and count limits for commands that change many records.

use clap::Args;
use serde_json::json;
use tidelog_client::{ChangeSummary, Filter, Pace, Queue, RecordSelection, RecordState};
use tidelog_command::error::{CommandError, QueueCommandError, UsageError};
use tidelog_command::flags::values;
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Counted, Output, note};
use tidelog_command::topic_configs::Cleanup;
use tidelog_command::views::offsets::{OffsetRange, Place};
use tidelog_command::views::queues::{COMPACTION_WARNING, change_each};
use tidelog_records::selector::stored_view;

use super::listing::Listing;
use super::records::{self, Scope};

/// The record states to replay if `--state` is not given.
const SETTLED: [RecordState; 3] = [RecordState::Done, RecordState::Dead, RecordState::Forgotten];

/// The states of records that were not meant to run, such as duplicates.
const UNWANTED: [RecordState; 2] = [RecordState::Cancelled, RecordState::Dropped];

/// The states in which a record waits for a later delivery time. Replaying such a record makes it available at once.
const WAITING: [RecordState; 2] = [RecordState::Delayed, RecordState::Backoff];

#[derive(Clone, Debug, Args)]
pub struct Replay {
    /// Name of the queue.
    queue: String,
    /// Where to start: `start`, an offset N, +N (N after the log start), -N (N before the log end) or @TIME.
    #[arg(long, value_name = "OFFSET", allow_hyphen_values = true)]
    from: Place,
    /// Where to stop (exclusive): `end`, or any position that --from accepts.
    #[arg(long, value_name = "OFFSET", default_value = "end", allow_hyphen_values = true)]
    to: Place,
    /// Replay only records in these states [default: done, dead, forgotten]. You can also select `cancelled`, `dropped`
    /// (duplicates and expired records), and `delayed` or `backoff`, to deliver waiting records at once.
    #[arg(long, value_name = "STATE,...", value_delimiter = ',',
        value_parser = records::state(&[&SETTLED[..], &UNWANTED[..], &WAITING[..]].concat()))]
    state: Vec<RecordState>,
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    pacing: Pacing,
    #[command(flatten)]
    connection: Connection,
}

/// The flags that limit how many records a command changes, and how fast.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Pacing {
    /// Maximum rate at which to change records, such as 50 (per second) or 10/min.
    #[arg(long, value_name = "N", value_parser = values::record_rate)]
    rate: Option<f64>,
    /// Stop after N records.
    #[arg(short = 'n', long, value_name = "N")]
    count: Option<u64>,
    /// List the selected records, but do not change them.
    #[arg(long)]
    dry_run: bool,
}

impl Pacing {
    pub(super) const fn pace(self) -> Pace {
        Pace { rate: self.rate, dry_run: self.dry_run, limit: self.count }
    }

    /// Refuses a change that would include a record whose fields its filter cannot read. Brokers treat these as
    /// missing, so `!=` selects every Avro value.
    pub(super) async fn check_readable(
        self,
        queue: &Queue,
        selections: &[RecordSelection],
    ) -> Result<(), CommandError> {
        let mut left = self.count.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX);
        for selection in selections {
            let filter = selection.filter.as_deref().and_then(|text| values::filter(text).ok());
            let Some(filter) = filter.filter(Filter::reads_json) else { continue };
            let mut pages = queue.records(selection.clone());
            while left > 0
                && let Some(page) = pages.next().await?
            {
                let mut records = page.iter().take(left).map(|listed| &listed.record);
                if let Some(record) = records.find(|record| filter.try_matches(&stored_view(record)).is_none()) {
                    let record = format!("{}/{}@{}", record.topic, record.partition, record.offset);
                    return Err(QueueCommandError::Unreadable { record }.into());
                }
                left = left.saturating_sub(page.len());
            }
        }
        Ok(())
    }
}

impl Replay {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        if self.from.is_behind(self.to) {
            return Err(UsageError::ToBeforeFrom.into());
        }
        let client = self.connection.connect().await?;
        let queue = client.queue(&self.queue).open().await?;
        let (range, pace) = (OffsetRange { from: self.from, to: Some(self.to) }, self.pacing.pace());
        let states = if self.state.is_empty() { &SETTLED[..] } else { &self.state };
        let selections = self.scope.selections(&client.admin(), &queue, range, states).await?;
        self.pacing.check_readable(&queue, &selections).await?;
        if pace.dry_run {
            records::write(&Listing { count: pace.limit, format: None }, &queue, &selections, output).await?;
        }
        let topic = client.admin().describe_topic(queue.topic()).await?;
        if Cleanup::of(&topic).is_some_and(|cleanup| cleanup.compacts) {
            note(format_args!("topic {} is compacted: {COMPACTION_WARNING}", topic.name));
        }
        let ChangeSummary { selected, changed, .. } =
            change_each(&selections, pace, |selection, pace| queue.replay(selection, pace)).await?;
        let records = Counted(selected, "record", "records");
        let text = match pace.dry_run {
            true => format!("{records} would be delivered again; nothing was changed: this was a dry run"),
            false if changed == selected => format!("queue {} delivers {records} again", self.queue),
            false => format!("queue {} delivers {changed} of {records} again; the rest has changed since", self.queue),
        };
        output.line(text, || {
            json!({
                "type": "replayed",
                "queue": self.queue,
                "selected": selected,
                "changed": changed,
                "dry_run": pace.dry_run,
            })
        })
    }
}
