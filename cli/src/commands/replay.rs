//! `tidelog replay`: writes a range of a topic to standard output, a file or a topic, at a chosen speed.
//!
//! Partitions are merged by time. The progress is stored in a file. A resumed replay can repeat only the records
//! written since the progress was last stored.

mod into;
mod replaying;
mod state;

use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tidelog_client::{Client, Filter, IsolationLevel, Position};
use tokio::time::Instant;

use self::into::Into;
use self::replaying::{Break, Merge, Pacer, PartitionState, Rate, ReplayState, Replaying, Speed, Target};
use crate::error::{CommandError, ReplayError, UsageError};
use crate::flags::schemas::Decoding;
use crate::flags::values;
use crate::options::{Options, Outcome};
use crate::ranges::{LeftOut, PartitionSpan, numbers, resolve_all, tell_times};
use crate::records::format::FormatParts;
use crate::records::output::closed;
use crate::records::selector::Selector;
use crate::records::{RunError, Totals};
use crate::session::{Connection, Interrupt, running, state_file};
use crate::terminal::{ByteCount, Counted, OutputFormat, Progress, output_record};
use crate::views::offsets::{OffsetRange, OffsetsError, Place};
use crate::views::partitions::chosen;

/// Replay a range of a topic to standard output, a file or another topic, at the original speed or faster.
///
/// At the end, the command prints a checksum of the copied records. To verify a copy, replay the copy too. The two
/// checksums match if the records and their timestamps are the same.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:
  tidelog replay orders
  tidelog replay orders --from @-2h --to @-1h --speed 10x --max-wait 5s --into topic:orders-again
  tidelog replay orders --from start --to end --rate 5MB --into file:orders.txt
Keep keys, headers and timestamps, to produce the records again:
  tidelog replay orders --from start --to end --into file:orders.json --output json
  tidelog produce payments --format json orders.json")]
pub(crate) struct Replay {
    /// Topic to replay.
    topic: String,
    /// Where to start (inclusive): `start`, an offset N, +N (N after the log start), -N (N before the log end) or
    /// @TIME.
    #[arg(long, value_name = "OFFSET", default_value = "start", allow_hyphen_values = true)]
    from: String,
    /// Where to stop (exclusive): `end` (the current log end), an offset N, -N (N before the log end) or @TIME.
    #[arg(long, value_name = "OFFSET", default_value = "end", allow_hyphen_values = true)]
    to: String,
    /// Partitions to replay, such as 0,1 or 0-2; all by default. Their records are merged by timestamp.
    #[arg(short, long, value_name = "N,...", value_delimiter = ',')]
    partitions: Vec<PartitionSpan>,
    /// Replay only the records that match; see `tidelog consume --help` for the syntax.
    #[arg(long, value_name = "EXPR", value_parser = values::filter)]
    filter: Option<Filter>,
    /// Speed of the replay: 1x keeps the original time between records, 10x is ten times as fast, max does not wait.
    #[arg(long, default_value = "max")]
    speed: Speed,
    /// Maximum wait between two records, such as 10s. Longer gaps between timestamps are shortened to this.
    #[arg(long, value_name = "DURATION", value_parser = values::seconds)]
    max_wait: Option<Duration>,
    /// Maximum bytes per second, such as 500KB, 5MB or 64KiB. Only keys and values count.
    #[arg(long)]
    rate: Option<Rate>,
    /// Where to write records: stdout, file:PATH, or topic:NAME.
    ///
    /// If the target topic has as many partitions as the source, records keep their partition number. Otherwise they
    /// are partitioned by key. A target file must not exist yet, unless you are resuming a replay into it.
    #[arg(long, value_name = "TARGET", default_value = "stdout")]
    into: Into,
    /// Format of each record written to standard output or a file; see `tidelog consume --help` for the syntax.
    #[arg(short, long)]
    format: Option<FormatParts>,
    /// File that stores the progress [default: PATH.replay if the target is file:PATH].
    ///
    /// After an interruption or a crash, run the same command again to resume. Normally no record is written twice. The
    /// records written just before the interruption may be written again in two cases: the source and target topics
    /// have different partition counts, or records were deleted from the target topic.
    #[arg(long, value_name = "FILE", value_parser = values::path())]
    state: Option<PathBuf>,
    #[command(flatten)]
    decoding: Decoding,
    #[command(flatten)]
    connection: Connection,
}

impl Replay {
    pub(crate) fn run(self, options: Options) -> Result<Outcome, CommandError> {
        if let Into::Topic(topic) = &self.into
            && *topic == self.topic
        {
            return Err(UsageError::SameTopic { topic: topic.clone() }.into());
        }
        if self.state.is_some() && matches!(self.into, Into::Stdout) {
            return Err(UsageError::StateWithStdout.into());
        }
        output_record(self.format.as_ref(), false, options.output)?;
        let range = self.range().map_err(UsageError::Range)?;
        running::run_in_order(move |interrupt| async move { self.replay(range, options, interrupt).await })
    }

    fn range(&self) -> Result<OffsetRange, OffsetsError> {
        let from: Place = self.from.parse()?;
        let to: Place = self.to.parse()?;
        if from.is_behind(to) {
            return Err(OffsetsError::Backwards(self.from.clone(), self.to.clone()));
        }
        Ok(OffsetRange { from, to: Some(to) })
    }

    async fn replay(
        &self,
        range: OffsetRange,
        options: Options,
        mut interrupt: Interrupt,
    ) -> Result<Outcome, CommandError> {
        let state_path = self.state.clone().or_else(|| self.into.default_state());
        // An interrupt during startup reports 0 records, since nothing has been replayed yet.
        let interrupted = || ReplayError::Interrupted { records: 0, state: None };
        let selector = async { self.decoding.selector(self.filter.as_ref()).await.map_err(CommandError::from) };
        let selector = interrupt.cancels(interrupted(), selector).await?;
        let start = self.start(range, &selector, options, state_path.as_ref());
        let (state, target, merge) = interrupt.cancels(interrupted(), start).await?;
        let progress = Progress::records(state.left(), options.quiet);
        let mut replaying = Replaying {
            state,
            merge,
            selector,
            target,
            pacer: Pacer::new(self.speed, self.rate, self.max_wait),
            started: Instant::now(),
            reader_left: if self.into == Into::Stdout { Box::pin(closed()) } else { Box::pin(pending()) },
            is_resumable: state_path.is_some(),
            is_quiet: options.quiet,
            warns_of_line_breaks: matches!(self.into, Into::File(_))
                && self.format.is_none()
                && options.output == OutputFormat::Text,
        };
        loop {
            match replaying.run(&progress, &mut interrupt).await? {
                Break::NoteDue => note(&mut replaying.target, &mut replaying.state, state_path.as_ref()).await?,
                Break::Ended => break,
                Break::Unselectable(error) => {
                    replaying.target.make_durable().await?;
                    note(&mut replaying.target, &mut replaying.state, state_path.as_ref()).await?;
                    return Err(RunError::Select(error).into());
                }
                Break::Closed => return Ok(Outcome::Done),
            }
        }
        drop(progress);
        replaying.selector.report();
        let Replaying { mut state, mut target, .. } = replaying;
        target.make_durable().await?;
        if interrupt.is_asked() {
            note(&mut target, &mut state, state_path.as_ref()).await?;
            return Err(ReplayError::Interrupted { records: state.totals.records, state: state_path }.into());
        }
        if let Some(path) = &state_path {
            state_file::remove(path)?;
        }
        self.report(state.totals, options)
    }

    /// Opens the source and the target of the replay.
    async fn start(
        &self,
        range: OffsetRange,
        selector: &Selector,
        options: Options,
        state_path: Option<&PathBuf>,
    ) -> Result<(ReplayState, Target, Merge), CommandError> {
        let client = self.connection.connect().await?;
        let mut state = self.initial_state(&client, range, selector, options, state_path).await?;
        let format = output_record(self.format.as_ref(), false, options.output)?;
        let partition_count = client.admin().describe_topic(&self.topic).await?.partitions.len();
        let merge = Merge::start(&client, &self.topic, &state, selector).await?;
        // Open the target after the source, so that a failure to open the source leaves no empty output file behind.
        let mut target = self.into.open(format, &client, partition_count, &state).await?;
        note(&mut target, &mut state, state_path).await?;
        Ok((state, target, merge))
    }

    /// Returns the stored state of an earlier replay, or a new state for the whole range.
    async fn initial_state(
        &self,
        client: &Client,
        range: OffsetRange,
        selector: &Selector,
        options: Options,
        path: Option<&PathBuf>,
    ) -> Result<ReplayState, CommandError> {
        let admin = client.admin();
        let topic = admin.describe_topic(&self.topic).await?;
        let asked = numbers(&self.partitions);
        let mut identity = format!("{} {} {} {asked:?} {}", topic.id, self.from, self.to, self.into);
        if let Into::File(_) = self.into {
            // Include the format, so that a resumed replay cannot append to the file in a different format.
            identity = format!("{identity} {:?} {:?}", self.format, options.output);
        }
        identity.extend(self.filter.iter().map(|filter| format!(" {}", filter.as_str())));
        identity.push_str(&selector.signature());
        if let Some(path) = path
            && let Some(state) = state::load(path)?
        {
            if state.identity != identity {
                return Err(ReplayError::OtherReplay { path: path.clone() }.into());
            }
            return Ok(state);
        }
        let mut partitions = Vec::new();
        let mut left_out = LeftOut::default();
        let isolation = IsolationLevel::ReadCommitted;
        for range in resolve_all(&admin, &self.topic, &chosen(&topic, &asked)?, range, isolation, &mut left_out).await?
        {
            if let (Position::Offset(next), Some(end)) = (range.from, range.end) {
                partitions.push(PartitionState { partition: range.partition, next, end, copied: None });
            }
        }
        left_out.tell(partitions.is_empty());
        if !options.quiet {
            tell_times(range);
        }
        let filter = range.time_filter();
        Ok(ReplayState { identity, filter, bytes: 0, totals: Totals::default(), partitions, is_resumed: false })
    }

    fn report(&self, totals: Totals, options: Options) -> Result<Outcome, CommandError> {
        if matches!(self.into, Into::Stdout) {
            return Ok(Outcome::Done);
        }
        let Totals { records, bytes, checksum } = totals;
        let (counted, checksum) = (Counted(records, "record", "records"), format!("{checksum:08x}"));
        let into = self.into.to_string();
        options.print_line(
            format_args!("{counted} replayed into {into} ({}, checksum {checksum})", ByteCount(bytes)),
            || json!({ "type": "replayed", "records": records, "bytes": bytes, "checksum": checksum, "into": into }),
        )
    }
}

/// Waits until all records are durable, then stores the progress. Does nothing without a `path`.
async fn note(target: &mut Target, state: &mut ReplayState, path: Option<&PathBuf>) -> Result<(), CommandError> {
    match path {
        Some(path) if target.note(state).await? => state::store(state, path),
        _ => Ok(()),
    }
}
