//! `tidelog consume`: reads records of topics.

mod copying;

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use futures_util::FutureExt as _;
use futures_util::future::pending;
use tidelog_client::{AutoCommit, Client, Consumer, ConsumerBuilder, Filter, IsolationLevel, OutOfRange, Position};
use tidelog_command::error::{CommandError, Interrupted, UsageError};
use tidelog_command::flags::schemas::{Decoding, TopicCount};
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::ranges::{
    Backwards, LeftOut, PartitionSpan, numbers, resolve_readable, split_partitions, tell_times,
};
use tidelog_command::session::{Connection, Interrupt, running};
use tidelog_command::terminal::{Counted, output_record, warn};
use tidelog_command::views::groups::committed;
use tidelog_command::views::offsets::{OffsetRange, Place};
use tidelog_command::views::partitions::chosen;
use tidelog_records::format::{FormatParts, OutputRecord};
use tidelog_records::output::RecordOutput;
use tidelog_records::selector::Selector;
use tidelog_records::{RunError, ends};

use self::copying::{Copying, End, GroupEnd, Last};

/// The default of `--offsets`.
const NEW_RECORDS: OffsetRange = OffsetRange { from: Place::End, to: None };

/// The largest value of `--last`. It is limited because the records stay in memory until all partitions are read.
const LAST_MAX: i64 = 100_000;

/// How often a group member commits the offsets of the records that it has printed.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// How often `--exit-at-end` looks at the offsets of the group.
const END_INTERVAL: Duration = Duration::from_millis(250);

/// Consume records and write them to standard output.
///
/// The command runs until it is interrupted, has read --count records, or reaches the end of the --offsets range. It
/// never creates a topic.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:
  tidelog consume access -o start
  tidelog consume orders --last 10 -f '%p/%o %k=%v\\n'
  tidelog consume orders payments -o @-1h:end --output json
  tidelog consume orders -o '@yesterday 06:30:yesterday 07:00'
  tidelog consume orders --group billing
  tidelog consume orders -o start --filter 'header.region == \"eu\" && key ~ \"^customer-7\"'")]
pub struct Consume {
    /// Topics to consume. Write TOPIC/N to read one partition.
    #[arg(required_unless_present = "topic_flags", value_name = "TOPIC")]
    topics: Vec<String>,
    /// The same as TOPIC, for users of Kafka's tools and kcat.
    #[arg(id = "topic_flags", short = 't', long = "topic", hide = true, value_name = "TOPIC")]
    topic_flags: Vec<String>,
    /// Consume as a member of this group. The members share the partitions. A member commits the offset of a record
    /// only after printing the record, and the group resumes at the committed offsets.
    #[arg(short, long, value_name = "GROUP", conflicts_with = "partitions")]
    group: Option<String>,
    /// Continue at the log start offset if retention has deleted records that the group has not read.
    #[arg(long, requires = "group")]
    skip_deleted: bool,
    /// Exit when the group has passed all records that can be read now. Without a group, use --offsets :end.
    #[arg(long, requires = "group", conflicts_with_all = ["partitions", "last"])]
    exit_at_end: bool,
    /// Where to start in each partition: `start`, `end`, an offset N, +N (N after the log start), -N (N before the log
    /// end) or @TIME. You can also give a range FROM:TO, such as 5:10, -100:end or @-2h:-1h [default: end].
    ///
    /// A range stops before TO, and never includes records produced after the command starts. A range between two times
    /// selects records by timestamp. With --group, only start, end and @TIME are allowed, and they apply only if the
    /// group is new.
    ///
    /// TIME can be written as -90s (90 seconds ago), yesterday, 06:38, 2026-03-01, '2026-03-01 06:38' (local time), RFC
    /// 3339, or seconds or milliseconds since 1970.
    #[arg(short, long, value_name = "OFFSETS", allow_hyphen_values = true)]
    offsets: Option<OffsetRange>,
    /// Same as --offsets start, for users of Kafka's tools.
    #[arg(long, hide = true, conflicts_with = "offsets")]
    from_beginning: bool,
    /// Read the N newest records, in timestamp order. N is the total across partitions, not a count per partition.
    #[arg(long, value_name = "N", conflicts_with_all = ["offsets", "from_beginning", "group", "count"],
        value_parser = clap::value_parser!(u32).range(1..=LAST_MAX))]
    last: Option<u32>,
    /// Partitions to read, such as 0,1 or 0-2; all by default.
    #[arg(short, long, value_name = "N,...", value_delimiter = ',')]
    partitions: Vec<PartitionSpan>,
    /// Stop after N records.
    #[arg(short = 'n', long, value_name = "N")]
    count: Option<u64>,
    /// Output format of a record: %k key, %v value, %t topic, %p partition, %o offset, %T timestamp in milliseconds
    /// since 1970, %T{iso} in RFC 3339, %h{name} header, \n line break. To encode the key or value, append {hex},
    /// {base64} or {json}, as in %v{hex}. The default is `%v\n`. No line break is added unless the format has a \n.
    #[arg(short, long, conflicts_with = "meta_only")]
    format: Option<FormatParts>,
    /// Read only the records that match this expression, such as 'key == "u7"'. The fields are key, value, timestamp,
    /// header.NAME, and value.NAME or value["any name"] for a field of a JSON, Avro or Protobuf value.
    ///
    /// Compare them with a text, a number, true, false or null by == != < <= > >= or in (A, B). Search them with
    /// contains "text", or with a regular expression, as in ~ "(?i)error". Combine conditions with && || ! and
    /// parentheses.
    #[arg(long, value_name = "EXPR", value_parser = values::filter)]
    filter: Option<Filter>,
    /// Also read the records of open and aborted transactions. Without this flag, an open transaction holds back the
    /// later records of its partitions, and `end` is its first offset.
    #[arg(long)]
    read_uncommitted: bool,
    /// Print only the position, timestamp and size of each record, not its key and value.
    #[arg(long, conflicts_with_all = ["decode", "decode_key"])]
    meta_only: bool,
    #[command(flatten)]
    decoding: Decoding,
    #[command(flatten)]
    connection: Connection,
}

/// A read that is ready for its first record.
struct Started {
    consumer: Consumer,
    selector: Selector,
    group_end: GroupEnd,
}

impl Consume {
    pub fn run(mut self, options: Options) -> Result<Outcome, CommandError> {
        let format = output_record(self.format.as_ref(), self.meta_only, options.output)?;
        self.topics.append(&mut self.topic_flags);
        if self.from_beginning {
            self.offsets = Some(OffsetRange { from: Place::Start, to: None });
        }
        self.check_partitions()?;
        running::run_in_order(move |interrupt| async move { self.consume(format, options, interrupt).await })
    }

    async fn consume(
        &self,
        format: OutputRecord,
        options: Options,
        mut interrupt: Interrupt,
    ) -> Result<Outcome, CommandError> {
        let mut output = RecordOutput::new(format);
        let started = async {
            let topics = if self.topics.len() > 1 { TopicCount::Several } else { TopicCount::One };
            let selector = self.decoding.selector(self.filter.as_ref(), topics).await?;
            let client = self.connection.connect().await?;
            if let Some(count) = self.last {
                return self.write_last(&client, &selector, count, &mut output).await.map(|()| None);
            }
            let group_end = self.group_end(&client).await?;
            let consumer = self.consumer(&client, &selector).await?;
            Ok(consumer.map(|consumer| Started { consumer, selector, group_end }))
        };
        let started = tokio::select! {
            // An interrupt is the normal way to end an unbounded read, but an error for a bounded one.
            () = interrupt.asked() => {
                let before = Interrupted::before("any record was written");
                return if self.is_bounded() { Err(before.into()) } else { Ok(Outcome::Done) };
            }
            started = started => started?,
        };
        let Some(Started { mut consumer, selector, group_end }) = started else { return Ok(Outcome::Done) };
        self.explain(options);
        let mut copying = Copying { output, selector, interrupt, group_end, count: self.count, written: 0 };
        let ended = copying.run(&mut consumer, self.group.is_some()).await.map_err(|error| match error {
            RunError::Consume(error) => CommandError::consume(error, self.group.as_deref()),
            error => error.into(),
        });
        // Even after a failure, flush the records read so far and leave the consumer group.
        let flushed = copying.output.flush().map_err(CommandError::from);
        match &self.group {
            Some(group) => copying.selector.report_committed(group),
            None => copying.selector.report(),
        }
        // All records are read, so closing matters only for the commit of a group.
        let committed = match (consumer.close().await, &self.group) {
            (Err(error), Some(group)) => Err(CommandError::NotCommitted { group: group.clone(), error }),
            _ => Ok(()),
        };
        match ended? {
            End::Interrupted if self.is_bounded() => {
                committed?;
                Err(Interrupted::after(Counted(copying.written, "record", "records")).into())
            }
            End::Complete | End::Interrupted => flushed.and(committed).map(|()| Outcome::Done),
        }
    }

    /// Checks whether a flag limits the read, so that the command ends without an interrupt.
    fn is_bounded(&self) -> bool {
        self.count.is_some() || self.last.is_some() || self.range().to.is_some() || self.exit_at_end
    }

    /// At a terminal, prints a note on what the command reads and why there may be no output yet.
    fn explain(&self, options: Options) {
        if !options.quiet {
            tell_times(self.range());
        }
        let is_new_only = self.range() == NEW_RECORDS && self.group.is_none();
        if is_new_only && !options.quiet && io::stdout().is_terminal() && io::stderr().is_terminal() {
            eprintln!("waiting for new records; to read existing ones too, add -o start");
        }
    }

    /// Writes the `count` newest records, counted across all selected partitions.
    async fn write_last(
        &self,
        client: &Client,
        selector: &Selector,
        count: u32,
        output: &mut RecordOutput,
    ) -> Result<(), CommandError> {
        let mut last = Last::new(count as usize);
        let admin = client.admin();
        for topic in self.distinct_topics() {
            let partitions = chosen(&admin.describe_topic(topic).await?, &self.partitions_of(topic))?;
            let mut backwards =
                Backwards::start(&admin, topic, &partitions, u64::from(count), self.isolation()).await?;
            last.search(&mut backwards, || self.builder(client, selector), selector).await?;
            backwards.left_out().tell(false);
        }
        last.write(output)?;
        selector.report();
        Ok(())
    }

    /// Returns the value of `--offsets`, or its default.
    fn range(&self) -> OffsetRange {
        self.offsets.unwrap_or(NEW_RECORDS)
    }

    /// Refuses `TOPIC/N` together with a flag that also decides which partitions are read.
    fn check_partitions(&self) -> Result<(), UsageError> {
        let flag = match (&self.group, self.partitions.is_empty()) {
            (Some(_), _) => "--group",
            (None, false) => "--partitions",
            (None, true) => return Ok(()),
        };
        match self.topics.iter().find(|argument| split_partitions(argument).1.is_some()) {
            Some(argument) => Err(UsageError::PartitionsNamed { argument: argument.clone(), flag }),
            None => Ok(()),
        }
    }

    fn distinct_topics(&self) -> Vec<&str> {
        let mut topics = Vec::new();
        for (topic, _) in self.topics.iter().map(|argument| split_partitions(argument)) {
            if !topics.contains(&topic) {
                topics.push(topic);
            }
        }
        topics
    }

    /// Returns the selected partitions of a topic; none if all are selected.
    fn partitions_of(&self, topic: &str) -> Vec<u32> {
        let arguments = self.topics.iter().map(|argument| split_partitions(argument));
        let named: Option<Vec<_>> = arguments.filter(|(name, _)| *name == topic).map(|(_, span)| span).collect();
        numbers(named.as_ref().unwrap_or(&self.partitions))
    }

    const fn isolation(&self) -> IsolationLevel {
        if self.read_uncommitted { IsolationLevel::ReadUncommitted } else { IsolationLevel::ReadCommitted }
    }

    /// Starts a consumer; `None` if there is nothing to read.
    async fn consumer(&self, client: &Client, selector: &Selector) -> Result<Option<Consumer>, CommandError> {
        let isolation = self.isolation();
        let mut builder = self.builder(client, selector);
        if let Some(group) = &self.group {
            return self.member(client, group, builder).await;
        }
        let admin = client.admin();
        let mut is_empty = true;
        let mut left_out = LeftOut::default();
        for topic in self.distinct_topics() {
            let partitions = chosen(&admin.describe_topic(topic).await?, &self.partitions_of(topic))?;
            for range in resolve_readable(client, topic, &partitions, self.range(), isolation, &mut left_out).await? {
                is_empty = false;
                builder = match range.end {
                    Some(end) => builder.assign_until(range.topic, range.partition, range.from, end),
                    None => builder.assign([(range.topic, range.partition, range.from)]),
                };
            }
            if self.range().to.is_none() && self.partitions_of(topic).is_empty() {
                builder = builder.follow(topic, Position::Start);
            }
        }
        left_out.tell(is_empty);
        if is_empty || self.count == Some(0) {
            return Ok(None);
        }
        Ok(Some(builder.build().await?))
    }

    /// Returns a builder with the isolation level, and with the conditions that brokers apply.
    fn builder(&self, client: &Client, selector: &Selector) -> ConsumerBuilder {
        let times = self.range().time_filter().filter(|_| self.group.is_none());
        let builder = client.consumer().isolation_level(self.isolation());
        selector.consumer_filter(times.as_deref()).into_iter().fold(builder, ConsumerBuilder::filter)
    }

    /// Looks up the ends for `--exit-at-end`.
    async fn group_end(&self, client: &Client) -> Result<GroupEnd, CommandError> {
        let Some(group) = self.group.clone().filter(|_| self.exit_at_end) else { return Ok(pending().boxed_local()) };
        let admin = client.admin();
        let mut topics = admin.list_topics(true).await?;
        topics.retain(|topic| self.topics.iter().any(|name| name == topic.name.as_str()));
        let mut ends = ends::list(&admin, &topics, self.isolation()).await?;
        Ok(Box::pin(async move {
            while !ends.is_empty() {
                tokio::time::sleep(END_INTERVAL).await;
                if let Some(deleted) = ends::retain_pending(&mut ends, &admin, &group).await.pop() {
                    return Err(RunError::DeletedBeforeEnd(deleted.topic));
                }
            }
            Ok(())
        }))
    }

    /// Starts a consumer as a member of a group.
    async fn member(
        &self,
        client: &Client,
        group: &str,
        builder: ConsumerBuilder,
    ) -> Result<Option<Consumer>, CommandError> {
        let start = match self.range() {
            OffsetRange { from: Place::Start, to: None } => Position::Start,
            OffsetRange { from: Place::End, to: None } => Position::End,
            OffsetRange { from: Place::Time(time), to: None } => Position::Timestamp(time.ms),
            _ => return Err(UsageError::GroupStart.into()),
        };
        for topic in &self.topics {
            // Fail if the topic does not exist, because the name is then most likely misspelt.
            client.admin().describe_topic(topic).await?;
        }
        if self.count == Some(0) {
            return Ok(None);
        }
        if self.offsets.is_some() {
            self.warn_of_ignored_start(client, group, start).await;
        }
        let builder = if self.skip_deleted { builder.out_of_range(OutOfRange::Earliest) } else { builder };
        let builder = builder.group(group).subscribe(&self.topics).start(start);
        // Commit only records that were written to the output, so that the group reads any unwritten ones again.
        let builder = builder.auto_commit(AutoCommit::Marked, COMMIT_INTERVAL);
        Ok(Some(builder.client_id("tidelog consume").build().await?))
    }

    /// Warns if `--offsets` has no effect, because the group is not new.
    async fn warn_of_ignored_start(&self, client: &Client, group: &str, start: Position) {
        // A user who may not describe the group can still consume in it.
        let Ok(committed) = committed(&client.admin(), group).await else { return };
        let resumes = committed.keys().any(|(topic, _)| self.topics.contains(topic));
        let to = match start {
            Position::Timestamp(timestamp_ms) => format!("@{timestamp_ms}"),
            Position::End => "end".to_owned(),
            // A group reads a topic that is new to it from the start anyway.
            _ if !resumes => return,
            _ => "start".to_owned(),
        };
        if !committed.is_empty() {
            warn(format_args!(
                "--offsets is ignored: group {group} is not new, and resumes at its committed offsets; to move it, \
                 run: tidelog group seek {group} --topics {} --to {to}",
                self.topics.join(",")
            ));
        }
    }
}
