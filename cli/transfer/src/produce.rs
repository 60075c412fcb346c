//! `tidelog produce`: appends records to a topic.

mod production;

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs};

use clap::{Args, ValueEnum};
use serde_json::json;
use tidelog_client::{Client, Partitioning, ProducerBuilder, TopicDescription, TraceContext};
use tidelog_command::error::{CommandError, Interrupted, UsageError};
use tidelog_command::flags::schemas::Encoding;
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::ranges::topic_in_use;
use tidelog_command::session::{ANSWER_TIMEOUT, Connection, Interrupt, ProducerOptions, running};
use tidelog_command::terminal::{ByteCount, Counted, Progress};
use tidelog_records::RunError;
use tidelog_records::encoders::Encoders;
use tidelog_records::input::{CsvOptions, RecordFormat};
use tokio::time::timeout;

use self::production::Production;

/// Produce records to a topic, from files, standard input or the command line.
///
/// Files may be UTF-8 or UTF-16, with LF or CR LF line ends. They may be compressed with gzip. Each value of an Avro
/// container file is read as a line of JSON. At the end, the command prints the number of stored records. If it stops
/// early, it also prints an option for resuming at the first record that was not stored.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:
  seq 100000 | tidelog produce access
  tidelog produce orders --value 'one order' -k customer-7 -H source:shop
  printf 'a:1\\nb:2\\n' | tidelog produce orders -f '%k:%v' -z lz4
  tidelog consume orders -o :end --output json | tidelog produce payments --format json
  printf 'id,name\\n7,\"Smith, Ann\"\\n' | tidelog produce orders --csv --key-column id
  echo '{\"user\":{\"id\":7}}' | tidelog produce orders --key-field user.id
  tidelog produce orders --whole-files -k report access.log
  tidelog produce orders --atomic access.log
Delete a key of a compacted topic, by a record without a value (a tombstone):
  tidelog produce orders -k customer-7 --value '' --null")]
pub struct Produce {
    /// Topic to produce to.
    #[arg(required_unless_present = "topic_flag")]
    topic: Option<String>,
    /// Files to read records from, one record per line unless --format is set. `-` means standard input. Without files
    /// and without --value, the command reads standard input.
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The same as TOPIC, for users of Kafka's tools and kcat.
    #[arg(id = "topic_flag", short = 't', long = "topic", hide = true, value_name = "TOPIC")]
    topic_flag: Option<String>,
    /// Send a record with this value instead of reading files. Repeat the flag to send several records.
    #[arg(short, long, value_name = "TEXT", conflicts_with = "files", allow_hyphen_values = true)]
    value: Vec<String>,
    /// Key for records that have no key of their own.
    #[arg(short, long, allow_hyphen_values = true)]
    key: Option<String>,
    /// Header to add to every record, as NAME:VALUE or NAME=VALUE. Can be repeated.
    #[arg(short = 'H', long, value_name = "NAME:VALUE", value_parser = values::header)]
    header: Vec<(String, String)>,
    /// Store empty values as null. In a compacted topic such a record is a tombstone: it deletes its key.
    #[arg(long)]
    null: bool,
    /// Format of the input: either a pattern, such as '%k=%v', or the word `json`.
    ///
    /// A pattern has these fields: %k key (an empty key means no key), %v value, %p partition, %T timestamp, %h{name}
    /// header. The text after a field is its delimiter. Without a delimiter, the last field ends at the line break. To
    /// decode the key or the value, append {hex}, {base64} or {json} to its field, as in %v{hex}.
    ///
    /// `--format json` uses no pattern. It reads each line as a whole record, as printed by
    /// `tidelog consume --output json` and `tidelog replay --output json`, or by kcat and rpk. It rejects lines with
    /// other fields. To store each line of JSON as a value, leave out --format.
    #[arg(short, long)]
    format: Option<RecordFormat>,
    /// Read CSV, separated by commas, semicolons, tabs or `|`. The first row names the columns: key, value, partition,
    /// timestamp and header.NAME. If no column is named `value`, the whole row becomes the record's value, as a JSON
    /// object. If the input has no row of column names, name the columns with --columns, or with --format, such as
    /// '%k,%v'. A note says how the table is read, unless --quiet is set.
    #[arg(long)]
    csv: bool,
    /// CSV column whose value is also used as the record key.
    #[arg(long, value_name = "NAME", requires = "csv", conflicts_with = "format")]
    key_column: Option<String>,
    /// Separator of the CSV columns: one character, or `tab` [default: the most frequent one in the first row].
    #[arg(long, value_name = "CHARACTER", requires = "csv", value_parser = separator)]
    separator: Option<u8>,
    /// Names of the CSV columns, if the first row is data.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', requires = "csv", conflicts_with = "format")]
    columns: Vec<String>,
    /// Store each CSV row as a JSON object, even if a column is named `value`. --key-column implies this.
    #[arg(long, requires = "csv", conflicts_with = "format")]
    rows_as_json: bool,
    /// Store each file as one record, with its exact bytes: nothing is split, decoded or unpacked.
    #[arg(long, conflicts_with_all = ["value", "format", "csv", "keep_cr"])]
    whole_files: bool,
    /// Field of each JSON object that is also used as the record key, such as `id` or `user.id`. The value stays as it
    /// is. An object without the field stops the command; null means no key.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["value", "format", "csv", "keep_cr"])]
    key_field: Option<String>,
    /// Keep the CR of CR LF line ends.
    #[arg(long)]
    keep_cr: bool,
    /// Skip the first N records of the first file. Use this to resume a run that stopped early.
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    skip: u64,
    /// Store all records or none, in one transaction. Consumers see no record before the input has ended, and none at
    /// all if the command fails or is interrupted or killed.
    #[arg(long)]
    atomic: bool,
    /// How long --atomic may take from its first record. Until the transaction ends, consumers of its partitions wait,
    /// even if the command was killed.
    #[arg(long, default_value = "60s", value_name = "DURATION", requires = "atomic", value_parser = values::seconds)]
    transaction_timeout: Duration,
    /// Transactional id for --atomic [default: produce- and a random number]. A run with the same id aborts the
    /// transaction of an earlier one at once. Needs the permission write on transaction:ID.
    #[arg(long, value_name = "ID", requires = "atomic")]
    transactional_id: Option<String>,
    /// How to choose the partition of a record [default: key-hash].
    #[arg(long, value_enum, value_name = "NAME")]
    partitioner: Option<PartitionerName>,
    /// Send every record to this partition.
    #[arg(short, long, value_name = "N")]
    partition: Option<u32>,
    /// Trace context for the records, in the form of the W3C header `traceparent` [default: $TRACEPARENT]. Brokers with
    /// an otlp_endpoint add their spans to this trace.
    #[arg(long, value_name = "CONTEXT", value_parser = trace_context)]
    traceparent: Option<TraceContext>,
    #[command(flatten)]
    producer: ProducerOptions,
    #[command(flatten)]
    encoding: Encoding,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum PartitionerName {
    /// Records with the same key go to the same partition. Records without a key are distributed as with `sticky`.
    KeyHash,
    /// Each record goes to the next partition.
    RoundRobin,
    /// Fill a batch for one partition, then move to the next partition.
    Sticky,
    /// The partition is set by --partition or by the input.
    Manual,
}

fn unread() -> Interrupted {
    Interrupted::before("any record was read")
}

fn trace_context(text: &str) -> Result<TraceContext, String> {
    let example = "a trace context is such as 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    TraceContext::parse(text).ok_or_else(|| example.to_owned())
}

fn separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("a separator is one ASCII character other than a quotation mark, such as ';', or the word tab"),
    }
}

impl Produce {
    pub fn run(mut self, options: Options) -> Result<Outcome, CommandError> {
        if let Some(topic) = self.topic_flag.take() {
            // With --topic, the first positional argument is a file, although clap has parsed it as TOPIC.
            self.files.splice(..0, self.topic.replace(topic).map(PathBuf::from));
        }
        self.check()?;
        // The W3C standard says to ignore an invalid trace context.
        let around = || env::var("TRACEPARENT").ok().and_then(|text| TraceContext::parse(&text));
        self.traceparent = self.traceparent.or_else(around);
        running::run_in_order(move |interrupt| async move { self.produce(options, interrupt).await })
    }

    fn topic(&self) -> &str {
        self.topic.as_deref().unwrap_or_default()
    }

    fn check(&self) -> Result<(), UsageError> {
        let is_manual = self.partitioner.map(|name| name == PartitionerName::Manual);
        if self.partition.is_some() && is_manual == Some(false) {
            return Err(UsageError::PartitionWithoutManual);
        }
        let has_partition = match &self.format {
            Some(RecordFormat::Fields(format)) => format.has_partition(),
            Some(RecordFormat::Json) => true,
            None => self.csv,
        };
        if is_manual == Some(true) && self.partition.is_none() && !has_partition {
            return Err(UsageError::ManualWithoutPartition);
        }
        if (self.format.is_some() || self.csv) && !self.value.is_empty() {
            return Err(UsageError::FormatAndValues);
        }
        if self.csv && self.format == Some(RecordFormat::Json) {
            return Err(UsageError::CsvAndJson);
        }
        if self.atomic && !self.producer.is_idempotent() {
            return Err(UsageError::AtomicWithoutAcks);
        }
        Ok(())
    }

    async fn produce(&self, options: Options, mut interrupt: Interrupt) -> Result<Outcome, CommandError> {
        let started = Instant::now();
        let encoders = async { self.encoding.encoders(self.topic()).await.map_err(CommandError::from) };
        let production = self.production(interrupt.cancels(unread(), encoders).await?, options);
        let start = async {
            let client = self.connection.connect().await?;
            let topic = topic_in_use(&client, self.topic(), None).await?;
            Ok::<_, CommandError>((self.producer.builder(&client, &topic, self.partitioning()), client, topic))
        };
        let (builder, client, topic) = interrupt.cancels(unread(), start).await?;
        let (records, bytes) = if self.atomic {
            self.produce_atomically(&production, builder, (&client, &topic), options, &mut interrupt).await
        } else {
            let (producer, progress) = (builder.build().await?, self.progress(options));
            let sent = production.send(producer, &progress, &mut interrupt).await;
            progress.finish();
            sent.map_err(CommandError::from)
        }
        .map_err(|error| self.advised(error))?;
        self.report(records, bytes, started, options)
    }

    async fn produce_atomically(
        &self,
        production: &Production<'_>,
        builder: ProducerBuilder,
        (client, topic): (&Client, &TopicDescription),
        options: Options,
        interrupt: &mut Interrupt,
    ) -> Result<(u64, u64), CommandError> {
        let (admin, is_random) = (client.admin(), self.transactional_id.is_none());
        let id = self.transactional_id.clone().unwrap_or_else(|| format!("produce-{:016x}", fastrand::u64(..)));
        let start = async {
            builder.transactional(&id).timeout(self.transaction_timeout).build().await.map_err(|error| {
                // The broker advises a rule for this id, but the next run has another.
                match error.to_string().strip_suffix(&format!("transaction:{id}")).filter(|_| is_random) {
                    Some(advice) => RunError::Produce(format!("{advice}'transaction:produce-*'")).into(),
                    None => CommandError::from(error),
                }
            })
        };
        let mut producer = interrupt.cancels(unread(), start).await?;
        // A transaction commits even if its topic is deleted.
        let objection = Box::pin(async {
            match admin.describe_topic(self.topic()).await {
                Ok(now) => (now.id != topic.id).then(|| format!("topic {} was deleted and created again", topic.name)),
                Err(error) => Some(error.to_string()),
            }
        });
        let transaction = producer.begin().await?;
        let progress = self.progress(options);
        let sent =
            production.send_atomically(transaction, self.transaction_timeout, objection, &progress, interrupt).await;
        progress.finish();
        if let Err(error @ RunError::CommitUnknown(_)) = &sent {
            let advice = format!("{error}; to find out which, run: tidelog transaction describe {id}");
            return Err(RunError::Produce(advice).into());
        }
        if is_random {
            // No later run uses the id. If it cannot be deleted, it expires.
            drop(timeout(ANSWER_TIMEOUT, admin.delete_transactional_id(&id)).await);
        }
        Ok(sent?)
    }

    /// Starts to show the progress, or asks for input at a terminal.
    fn progress(&self, options: Options) -> Progress {
        let is_typed = self.value.is_empty() && self.reads_terminal();
        if is_typed && io::stderr().is_terminal() && !options.quiet {
            eprintln!("type {}; end with Ctrl-D", if self.whole_files { "the value" } else { "one record per line" });
        }
        Progress::input(self.input_bytes(), options.quiet || is_typed)
    }

    fn production(&self, encoders: Encoders, options: Options) -> Production<'_> {
        Production {
            topic: self.topic(),
            values: &self.value,
            files: self.files(),
            skip: self.skip,
            format: self.format.as_ref(),
            csv: self.csv.then(|| CsvOptions {
                separator: self.separator,
                names: self.columns.clone(),
                key: self.key_column.clone(),
                is_json: self.rows_as_json,
            }),
            is_whole: self.whole_files,
            key_field: self.key_field.as_deref(),
            is_quiet: options.quiet,
            keeps_cr: self.keep_cr,
            keeps_partition: self.partitioner == Some(PartitionerName::Manual),
            key: self.key.as_deref(),
            headers: &self.header,
            null: self.null,
            partition: self.partition,
            traceparent: self.traceparent,
            encoders,
        }
    }

    const fn partitioning(&self) -> Partitioning {
        match self.partitioner {
            None | Some(PartitionerName::KeyHash) => Partitioning::KeyHash,
            Some(PartitionerName::RoundRobin) => Partitioning::RoundRobin,
            Some(PartitionerName::Sticky) => Partitioning::Sticky,
            Some(PartitionerName::Manual) => Partitioning::Manual,
        }
    }

    fn files(&self) -> Vec<PathBuf> {
        if self.files.is_empty() { vec![PathBuf::from("-")] } else { self.files.clone() }
    }

    fn reads_terminal(&self) -> bool {
        self.files().iter().any(|file| file == Path::new("-")) && io::stdin().is_terminal()
    }

    /// Returns the total size of the input; `None` unless every input is a regular file.
    fn input_bytes(&self) -> Option<u64> {
        let length = |file: &PathBuf| fs::metadata(file).ok().filter(fs::Metadata::is_file).map(|file| file.len());
        self.files().iter().map(length).sum()
    }

    /// Adds a hint to a "file not found" error. The user may have meant the argument as a record value, as in other
    /// tools.
    fn advised(&self, error: CommandError) -> CommandError {
        match error {
            CommandError::Io { path, error } if error.kind() == io::ErrorKind::NotFound => {
                let advice = format!("{error}; to send the text itself: --value {:?}", path.display().to_string());
                CommandError::Io { path, error: io::Error::new(error.kind(), advice) }
            }
            error => error,
        }
    }

    fn report(&self, records: u64, bytes: u64, started: Instant, options: Options) -> Result<Outcome, CommandError> {
        let elapsed = started.elapsed();
        let verb = if self.producer.has_acks() { "stored in" } else { "sent to" };
        let (counted, size) = (Counted(records, "record", "records"), ByteCount(bytes));
        let text = format!("{counted} {verb} topic {} ({size} in {:.1} s)", self.topic(), elapsed.as_secs_f64());
        options.print_line(text, || {
            let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
            json!({
                "type": "produced",
                "topic": self.topic(),
                "records": records,
                "input_bytes": bytes,
                "elapsed_ms": elapsed_ms,
                "acked": self.producer.has_acks(),
            })
        })
    }
}
