//! `tidelog produce`: appends records to a topic.

use std::env;
use std::fmt;
use std::fs;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Instant;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde_json::json;
use tidelog_client::{Client, Partitioning, Producer, Record, TopicDescription, TraceContext};
use tokio::sync::mpsc;

use crate::error::{CommandError, Interrupted, UsageError};
use crate::flags::values;
use crate::options::{Options, Outcome};
use crate::ranges::read_range::topic_in_use;
use crate::records::copy::new_record;
use crate::records::csv::CsvColumns;
use crate::records::csv_rows::CsvRows;
use crate::records::deliveries::{Deliveries, DeliveryCounts};
use crate::records::input::{self, Chunk, Origin, ReadRecord, Source};
use crate::records::input_format::{InputFormat, InputRecord};
use crate::records::parser::{RecordFormat, RecordParser};
use crate::records::text_input::looks_like_utf16;
use crate::session::{Connection, Interrupt, ProducerOptions, running};
use crate::terminal::{ByteCount, Counted, Progress};

/// Produce records to a topic, from files, standard input or the command line.
///
/// Files may be UTF-8 or UTF-16, with LF or CR LF line ends. They may be compressed with gzip. At the end, the command
/// prints the number of stored records. If it stops early, it also prints an option for resuming at the first record
/// that was not stored.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:
  seq 100000 | tidelog produce access
  tidelog produce orders --value 'one order' -k customer-7 -H source:shop
  printf 'a:1\\nb:2\\n' | tidelog produce orders -f '%k:%v' -z lz4
  tidelog consume orders -o :end --output json | tidelog produce payments --format json
  printf 'id,name\\n7,\"Smith, Ann\"\\n' | tidelog produce orders --csv --key-column id
Delete a key of a compacted topic, by a record without a value (a tombstone):
  tidelog produce orders -k customer-7 --value '' --null")]
pub(crate) struct Produce {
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
    /// Header to add to every record. Can be repeated.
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
    /// Read CSV, separated by commas, semicolons or tabs. The first row names the columns: key, value, partition,
    /// timestamp and header.NAME. If no column is named `value`, the whole row becomes the record's value, as a JSON
    /// object. If the input has no row of column names, name the columns with --format, such as '%k,%v'.
    #[arg(long)]
    csv: bool,
    /// CSV column whose value is also used as the record key.
    #[arg(long, value_name = "NAME", requires = "csv", conflicts_with = "format")]
    key_column: Option<String>,
    /// Keep the CR of CR LF line ends.
    #[arg(long)]
    keep_cr: bool,
    /// Skip the first N records of the first file. Use this to resume a run that stopped early.
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    skip: u64,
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

fn trace_context(text: &str) -> Result<TraceContext, String> {
    let example = "a trace context is such as 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    TraceContext::parse(text).ok_or_else(|| example.to_owned())
}

impl Produce {
    pub(crate) fn run(mut self, options: Options) -> Result<Outcome, CommandError> {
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
        Ok(())
    }

    async fn produce(&self, options: Options, mut interrupt: Interrupt) -> Result<Outcome, CommandError> {
        let started = Instant::now();
        let start = async {
            let client = self.connection.connect().await?;
            let topic = topic_in_use(&client, self.topic(), None).await?;
            self.producer(&client, &topic).await
        };
        let producer = interrupt.cancels(Interrupted::before("any record was read"), start).await?;
        let is_typed = self.value.is_empty() && self.reads_terminal();
        if is_typed && io::stderr().is_terminal() && !options.quiet {
            eprintln!("type one record per line; end with Ctrl-D");
        }
        let mut chunks = self.chunks()?;
        let mut sending = Sending {
            producer: producer.clone(),
            deliveries: Deliveries::new(),
            progress: Progress::input(self.input_bytes(), options.quiet || is_typed),
            bytes: 0,
            next: None,
            may_be_csv: self.parser().may_misread_csv(),
            may_be_utf16: true,
            has_warned_of_quotes: false,
        };
        let mut stopped = None;
        while stopped.is_none() && !sending.deliveries.has_failed() {
            let chunk = tokio::select! {
                biased;
                () = interrupt.asked() => {
                    stopped = Some(Stop { first: sending.next.clone(), cause: None });
                    break;
                }
                chunk = chunks.recv() => chunk,
            };
            let Some(chunk) = chunk else { break };
            stopped = self.send_all(chunk, &mut sending, &mut interrupt).await;
        }
        sending.finish(&mut interrupt).await;
        sending.progress.finish();
        let counts = sending.deliveries.counts();
        let failure = sending.deliveries.take_failure();
        let failure = failure.map(|(first, error)| Stop { first: Some(first), cause: Some(error.to_string()) });
        match failure.or(stopped) {
            Some(stop) => Err(CommandError::Produce(stop.describe(counts))),
            None => self.report(counts.acked, sending.bytes, started, options),
        }
    }

    /// Sends all records of one input chunk. If the command has to stop early, returns the reason.
    async fn send_all(&self, chunk: Chunk, sending: &mut Sending, interrupt: &mut Interrupt) -> Option<Stop> {
        let bytes_before = sending.bytes;
        let origin = |number| Origin { source: chunk.source.clone(), number };
        let stop = |first, cause: &dyn fmt::Display| Stop { first: Some(first), cause: Some(cause.to_string()) };
        sending.next = Some(origin(chunk.first));
        for (number, read) in (chunk.first..).zip(chunk.records) {
            sending.warn_of_quotes(&read.record, || origin(number));
            sending.warn_of_utf16(&read.record, || origin(number));
            let sent = tokio::select! {
                biased;
                sent = sending.producer.send(self.record(read.record)) => sent,
                () = interrupt.asked() => return Some(Stop { first: sending.next.take(), cause: None }),
            };
            match sent {
                Ok(delivery) => sending.deliveries.push(origin(number), delivery).await,
                Err(error) => return Some(stop(origin(number), &error)),
            }
            sending.next.iter_mut().for_each(|next| next.number = number + 1);
            sending.bytes += read.input_bytes as u64;
            if sending.deliveries.has_failed() {
                return None;
            }
        }
        sending.progress.advance(sending.bytes - bytes_before);
        sending.deliveries.collect_ready();
        chunk.failure.map(|(origin, error)| stop(origin, &error))
    }

    async fn producer(&self, client: &Client, topic: &TopicDescription) -> Result<Producer, CommandError> {
        let partitioning = match self.partitioner {
            None | Some(PartitionerName::KeyHash) => Partitioning::KeyHash,
            Some(PartitionerName::RoundRobin) => Partitioning::RoundRobin,
            Some(PartitionerName::Sticky) => Partitioning::Sticky,
            Some(PartitionerName::Manual) => Partitioning::Manual,
        };
        self.producer.build(client, topic, partitioning).await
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

    fn parser(&self) -> RecordParser {
        let keeps_partition = self.partitioner == Some(PartitionerName::Manual);
        match &self.format {
            _ if self.csv => {
                let (columns, separator) = match &self.format {
                    Some(RecordFormat::Fields(format)) => (CsvColumns::of_format(format), format.table_separator()),
                    _ => (CsvColumns::Unnamed { key: self.key_column.clone() }, None),
                };
                RecordParser::Csv { rows: CsvRows::new(separator), columns }
            }
            Some(RecordFormat::Json) => RecordParser::Json { keeps_partition },
            Some(RecordFormat::Fields(format)) => {
                RecordParser::Fields { format: format.clone(), keeps_cr: self.keep_cr }
            }
            None => RecordParser::Fields { format: InputFormat::value_line(), keeps_cr: self.keep_cr },
        }
    }

    /// Starts to read the input. Values from the command line form a single chunk.
    fn chunks(&self) -> Result<mpsc::Receiver<Chunk>, CommandError> {
        if self.value.is_empty() {
            return input::start(&self.files(), &self.parser(), self.skip).map_err(|error| self.advised(error));
        }
        let record = |value: &String| {
            let bytes = Some(Bytes::copy_from_slice(value.as_bytes()));
            ReadRecord { record: InputRecord { value: bytes, ..InputRecord::default() }, input_bytes: value.len() }
        };
        let skipped = usize::try_from(self.skip).unwrap_or(usize::MAX).min(self.value.len());
        let records = self.value[skipped..].iter().map(record).collect();
        let chunk = Chunk { source: Source::Values, first: skipped as u64 + 1, records, failure: None };
        let (sender, receiver) = mpsc::channel(1);
        // This cannot fail: the new channel has room for one chunk.
        drop(sender.try_send(chunk));
        Ok(receiver)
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

    fn record(&self, input: InputRecord) -> Record {
        let key = input.key.or_else(|| self.key.as_ref().map(|key| Bytes::copy_from_slice(key.as_bytes())));
        let value = input.value.filter(|value| !(self.null && value.is_empty()));
        let headers = self.header.iter().map(|(name, value)| (name.clone(), Some(value.clone().into())));
        let mut record = new_record(self.topic(), key, value, headers.chain(input.headers));
        if let Some(partition) = input.partition.or(self.partition) {
            record = record.partition(partition);
        }
        if let Some(timestamp_ms) = input.timestamp_ms {
            record = record.timestamp(timestamp_ms);
        }
        if let Some(context) = self.traceparent {
            record = record.trace(context);
        }
        record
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

/// The state of a running `produce`: the records in flight, and how much of the input has been sent.
struct Sending {
    producer: Producer,
    deliveries: Deliveries<Origin>,
    progress: Progress,
    /// The number of input bytes sent so far.
    bytes: u64,
    /// The input position of the next record to send; `None` until a record has been read.
    next: Option<Origin>,
    /// Whether to warn about quoted fields, which suggest that the input is CSV.
    may_be_csv: bool,
    /// True until the first record has been checked for UTF-16 text. Later records are not checked.
    may_be_utf16: bool,
    has_warned_of_quotes: bool,
}

/// Why and where the command stopped before the end of its input.
struct Stop {
    /// The first record that was not stored; `None` if none was read.
    first: Option<Origin>,
    /// The error message; `None` if a signal stopped the command.
    cause: Option<String>,
}

impl Stop {
    /// Returns the message for an early stop: its cause, the record counts, and the option for resuming at the first
    /// record that was not stored.
    fn describe(&self, counts: DeliveryCounts) -> String {
        let cause = match (&self.first, &self.cause) {
            (Some(first), Some(cause)) => format!("{first}: {cause}"),
            _ => "interrupted".to_owned(),
        };
        let Some(Origin { source, number }) = &self.first else { return format!("{cause}; {counts}") };
        let name = match source {
            Source::Input(name) => name,
            Source::Values => "the values",
        };
        let again = match counts.behind_failure {
            0 => String::new(),
            behind => format!(", which stores {} again", Counted(behind, "record", "records")),
        };
        let skipped = number - 1;
        format!(
            "{cause}; {counts}; the rest of {name} was not sent; to resume there, add --skip {skipped} to the same \
             command{again}"
        )
    }
}

impl Sending {
    /// Waits for the results of all records in flight. After a signal, prints how many records are still in flight.
    async fn finish(&mut self, interrupt: &mut Interrupt) {
        let Self { producer, deliveries, progress, .. } = self;
        let waiting = deliveries.waiting();
        let closed = async {
            // Fails only if the producer is closed already.
            drop(producer.clone().close().await);
            deliveries.collect_all().await;
        };
        tokio::pin!(closed);
        tokio::select! {
            biased;
            () = &mut closed => return,
            () = interrupt.asked() => {}
        }
        progress.aside(|| interrupt.explain(format_args!("waiting for {}", Counted(waiting, "record", "records"))));
        closed.await;
    }

    /// Warns, at most once, if a field's quotation marks will be stored as data rather than removed.
    fn warn_of_quotes(&mut self, record: &InputRecord, origin: impl Fn() -> Origin) {
        let is_quoted = |field: &Option<Bytes>| field.as_ref().is_some_and(|field| field.starts_with(b"\""));
        let advice = if record.has_spaced_quote {
            "a field starts with a space and a quotation mark, which are stored too; remove the space to quote it"
        } else if self.may_be_csv && (is_quoted(&record.key) || is_quoted(&record.value)) {
            "a field starts with a quotation mark, which is stored too; to read quoted fields, add --csv"
        } else {
            return;
        };
        if !std::mem::replace(&mut self.has_warned_of_quotes, true) {
            let text = format!("{}: {advice}", origin());
            self.progress.aside(|| eprintln!("warning: {text}"));
        }
    }

    /// Warns if the first record looks like UTF-16. The record is not converted, because input without a byte order
    /// mark could also be binary data.
    fn warn_of_utf16(&mut self, record: &InputRecord, origin: impl Fn() -> Origin) {
        if std::mem::take(&mut self.may_be_utf16) && record.value.as_ref().is_some_and(|value| looks_like_utf16(value))
        {
            let text = format!(
                "{}: every second byte is 0, as in UTF-16, and is stored too; convert text with \
                 iconv -f UTF-16LE -t UTF-8",
                origin()
            );
            self.progress.aside(|| eprintln!("warning: {text}"));
        }
    }
}
