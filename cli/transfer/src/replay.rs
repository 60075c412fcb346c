//! `tidelog replay`: writes a range of a topic to standard output, a file or a topic, at a chosen speed.
//!
//! The client's [`tidelog_client::Replay`] reads, merges and paces the records. The command decodes and writes them,
//! and stores its progress in a file. A resumed replay can repeat only the records written since the progress was last
//! stored.

mod bound;
mod into;
mod pace;
mod replaying;
mod state;

use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgAction, Args};
use serde_json::json;
use tidelog_client::{Client, Filter, IsolationLevel, Position, ReplayBound};
use tidelog_command::error::{CommandError, ReplayError, UsageError};
use tidelog_command::flags::schemas::{self, Decoding, TopicCount};
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::ranges::{LeftOut, PartitionSpan, numbers, resolve_each, split_partitions, tell_times};
use tidelog_command::session::{Connection, Interrupt, running, state_file};
use tidelog_command::terminal::{ByteCount, Counted, OutputFormat, Progress, output_record, warn};
use tidelog_command::views::offsets::{OffsetRange, OffsetsError, Place};
use tidelog_command::views::partitions::chosen;
use tidelog_records::format::FormatParts;
use tidelog_records::output::closed;
use tidelog_records::selector::Selector;
use tidelog_records::{RunError, Totals};

use self::bound::Bound;
use self::into::Into;
use self::pace::{Rate, Speed};
use self::replaying::{Break, PartitionState, ReplayState, Replaying, Target};

/// Replay a range of a topic to standard output, a file or another topic, in the order of time.
#[derive(Clone, Debug, Args)]
// The help has the short layout, and leaves the flags for schemas to that of `consume`, so that it can be read at once.
#[command(disable_help_flag = true, mut_args = hide_schema_flag, after_help = "Examples:
  tidelog replay orders
  tidelog replay orders --from @-2h --to @-1h --speed 10x --max-wait 5s --into topic:orders-again
  tidelog replay orders --from start --to end --rate 5MB --into file:orders.txt
Keep keys, headers and timestamps, to produce the records again:
  tidelog replay orders --from start --to end --into file:orders.json --output json
  tidelog produce payments --format json orders.json

The help of the command consume explains times, filters and formats, and the flags for Avro and Protobuf, such as \
--decode. They work here too.")]
pub struct Replay {
    /// Topic to replay, or TOPIC/N for one partition.
    topic: String,
    /// Start (inclusive): `start`, an offset N, +N after the log start, -N before the log end, @TIME, group:NAME for a
    /// group's offsets, or 0=N,1=M for each partition.
    #[arg(long, value_name = "OFFSET", default_value = "start", allow_hyphen_values = true)]
    from: String,
    /// End (exclusive): `end`, or any form of --from.
    #[arg(long, value_name = "OFFSET", default_value = "end", allow_hyphen_values = true)]
    to: String,
    /// Partitions, such as 0,1 or 0-2 [default: all].
    #[arg(short, long, value_name = "N,...", value_delimiter = ',')]
    partitions: Vec<PartitionSpan>,
    /// Replay only the records that match.
    #[arg(long, value_name = "EXPR", value_parser = values::filter)]
    filter: Option<Filter>,
    /// stdout, file:PATH (a new file), or topic:NAME.
    #[arg(long, value_name = "TARGET", default_value = "stdout")]
    into: Into,
    /// Format of a record in standard output or a file.
    #[arg(short, long)]
    format: Option<FormatParts>,
    /// 1x keeps the original time between records, 10x is ten times as fast.
    #[arg(long, default_value = "max")]
    speed: Speed,
    /// Longest wait that --speed causes, such as 10s.
    #[arg(long, value_name = "DURATION", value_parser = values::seconds)]
    max_wait: Option<Duration>,
    /// Limit for each second, such as 5MB or 100records. A plain number means bytes.
    #[arg(long)]
    rate: Option<Rate>,
    /// File that stores the progress, so that the same command resumes after a crash [default: PATH.replay with --into
    /// file:PATH].
    #[arg(long, value_name = "FILE", value_parser = values::path())]
    state: Option<PathBuf>,
    /// Continue if records are deleted during the replay.
    #[arg(long)]
    skip_deleted: bool,
    /// Print help.
    #[arg(short, long, action = ArgAction::HelpShort)]
    help: Option<bool>,
    #[command(flatten)]
    decoding: Decoding,
    #[command(flatten)]
    connection: Connection,
}

/// The parsed values of `--from` and `--to`.
struct Bounds {
    from: Bound,
    to: Bound,
}

fn hide_schema_flag(flag: Arg) -> Arg {
    let is_for_schemas = flag.get_help_heading() == Some(schemas::HEADING);
    flag.hide_short_help(is_for_schemas)
}

impl Replay {
    pub fn run(mut self, options: Options) -> Result<Outcome, CommandError> {
        if let (topic, Some(span)) = split_partitions(&self.topic) {
            if !self.partitions.is_empty() {
                return Err(UsageError::PartitionsNamed { argument: self.topic, flag: "--partitions" }.into());
            }
            self.topic = topic.to_owned();
            self.partitions.push(span);
        }
        if let Into::Topic(topic) = &self.into
            && *topic == self.topic
        {
            return Err(UsageError::SameTopic { topic: topic.clone() }.into());
        }
        if self.state.is_some() && matches!(self.into, Into::Stdout) {
            return Err(UsageError::StateWithStdout.into());
        }
        if let Into::File(path) = &self.into
            && self.state.as_ref() == Some(path)
        {
            return Err(ReplayError::StateIsTarget { path: path.clone() }.into());
        }
        output_record(self.format.as_ref(), false, options.output)?;
        let bounds = self.bounds().map_err(UsageError::Range)?;
        if let Some(Rate::WithoutUnit(rate)) = self.rate {
            warn(format_args!(
                "--rate without a unit means bytes per second; write {rate}B for that, or {rate}records for records"
            ));
        }
        running::run_in_order(move |interrupt| async move { self.replay(&bounds, options, interrupt).await })
    }

    fn bounds(&self) -> Result<Bounds, OffsetsError> {
        let bounds = Bounds { from: self.from.parse()?, to: self.to.parse()? };
        if bounds.from.common().zip(bounds.to.common()).is_some_and(|(from, to)| from.is_behind(to)) {
            return Err(OffsetsError::Backwards(self.from.clone(), self.to.clone()));
        }
        Ok(bounds)
    }

    async fn replay(
        &self,
        bounds: &Bounds,
        options: Options,
        mut interrupt: Interrupt,
    ) -> Result<Outcome, CommandError> {
        let state_path = self.state.clone().or_else(|| self.into.default_state());
        // An interrupt during startup reports 0 records, since nothing has been replayed yet.
        let interrupted = || ReplayError::Interrupted { records: 0, state: None };
        let selector =
            async { self.decoding.selector(self.filter.as_ref(), TopicCount::One).await.map_err(CommandError::from) };
        let selector = interrupt.cancels(interrupted(), selector).await?;
        let client = interrupt.cancels(interrupted(), self.connection.connect()).await?;
        let start = self.start(&client, bounds, selector, options, state_path.as_ref());
        let mut replaying = interrupt.cancels(interrupted(), start).await?;
        let progress = Progress::records(replaying.state.left(), options.quiet);
        loop {
            let error: CommandError = match replaying.run(&progress, &mut interrupt).await? {
                Break::NoteDue => {
                    note(&mut replaying.target, &mut replaying.state, state_path.as_ref()).await?;
                    continue;
                }
                Break::Deleted(error) if self.skip_deleted => {
                    progress.aside(|| warn(error));
                    continue;
                }
                Break::Ended => break,
                Break::Closed => return Ok(Outcome::Done),
                Break::Deleted(error) => ReplayError::Deleted(error).into(),
                Break::Unselectable(error) => RunError::Select(error).into(),
            };
            replaying.target.make_durable().await?;
            note(&mut replaying.target, &mut replaying.state, state_path.as_ref()).await?;
            return Err(error);
        }
        drop(progress);
        replaying.selector.report();
        let Replaying { mut state, mut target, .. } = replaying;
        target.make_durable().await?;
        if interrupt.is_asked() {
            note(&mut target, &mut state, state_path.as_ref()).await?;
            return Err(ReplayError::Interrupted { records: state.totals.records, state: state_path }.into());
        }
        self.into.check_same(&client, &mut state).await?;
        if let Some(path) = &state_path {
            state_file::remove(path)?;
        }
        self.report(state.totals, options)
    }

    /// Opens the source and the target of the replay.
    async fn start(
        &self,
        client: &Client,
        bounds: &Bounds,
        selector: Selector,
        options: Options,
        state_path: Option<&PathBuf>,
    ) -> Result<Replaying, CommandError> {
        let mut state = self.initial_state(client, bounds, &selector, options, state_path).await?;
        let format = output_record(self.format.as_ref(), false, options.output)?;
        let partition_count = client.admin().describe_topic(&self.topic).await?.partitions.len();
        let source = self.source(client, &state, &selector).await?;
        if let Some(path) = state_path.filter(|_| source.progress().offsets_left < state.left()) {
            return Err(ReplayError::SourceCut { topic: self.topic.clone(), path: path.clone() }.into());
        }
        // Open the target after the source, so that a failure to open the source leaves no empty output file behind.
        let mut target = self.into.open(format, client, partition_count, &state).await?;
        self.into.check_same(client, &mut state).await?;
        note(&mut target, &mut state, state_path).await?;
        Ok(Replaying {
            shown_left: source.progress().offsets_left,
            state,
            source,
            selector,
            target,
            reader_left: if self.into == Into::Stdout { Box::pin(closed()) } else { Box::pin(pending()) },
            is_resumable: state_path.is_some(),
            is_quiet: options.quiet,
            has_checksum: self.into != Into::Stdout,
            warns_of_line_breaks: matches!(self.into, Into::File(_))
                && self.format.is_none()
                && options.output == OutputFormat::Text,
        })
    }

    /// Starts to read the offsets that are left.
    async fn source(
        &self,
        client: &Client,
        state: &ReplayState,
        selector: &Selector,
    ) -> Result<tidelog_client::Replay, CommandError> {
        let left = || state.partitions.iter().filter(|it| it.next < it.end);
        let mut builder = client
            .replay(&self.topic)
            .partitions(left().map(|it| it.partition))
            .from(ReplayBound::Offsets(left().map(|it| (it.partition, it.next)).collect()))
            .to(ReplayBound::Offsets(left().map(|it| (it.partition, it.end)).collect()))
            .merge_by_time();
        if let Some(filter) = selector.consumer_filter(state.filter.as_deref()) {
            builder = builder.filter(filter);
        }
        if let Speed::Times(times) = self.speed {
            builder = builder.speed(times.into());
        }
        if let Some(wait_max) = self.max_wait {
            builder = builder.wait_max(wait_max);
        }
        builder = match self.rate {
            Some(Rate::Bytes(bytes) | Rate::WithoutUnit(bytes)) => builder.bytes_per_second(bytes),
            Some(Rate::Records(records)) => builder.records_per_second(records),
            None => builder,
        };
        Ok(builder.build().await?)
    }

    /// Returns the stored state of an earlier replay, or a new state for the whole range.
    async fn initial_state(
        &self,
        client: &Client,
        bounds: &Bounds,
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

        let numbers = chosen(&topic, &asked)?;
        let starts = bounds.from.places(&admin, &topic, &numbers).await?;
        let ends = bounds.to.places(&admin, &topic, &numbers).await?;
        let ranges: Vec<_> =
            starts.into_iter().zip(ends).map(|(from, to)| OffsetRange { from, to: Some(to) }).collect();
        let mut partitions = Vec::new();
        let mut left_out = LeftOut::default();
        let isolation = IsolationLevel::ReadCommitted;
        for range in resolve_each(&admin, &self.topic, &numbers, &ranges, isolation, &mut left_out).await? {
            if let (Position::Offset(next), Some(end)) = (range.from, range.end) {
                partitions.push(PartitionState { partition: range.partition, next, end, copied: None });
            }
        }
        left_out.tell(partitions.is_empty());
        if bounds.from.common().is_none() && !partitions.is_empty() {
            left_out.warn_of_short_log();
        }

        // Only the times of this range matter, and a time is the same in all partitions.
        let range = OffsetRange {
            from: bounds.from.common().unwrap_or(Place::Start),
            to: Some(bounds.to.common().unwrap_or(Place::End)),
        };
        if !options.quiet {
            tell_times(range);
        }
        let filter = range.time_filter();
        Ok(ReplayState {
            identity,
            filter,
            bytes: 0,
            target_id: None,
            totals: Totals::default(),
            partitions,
            is_resumed: false,
        })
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
