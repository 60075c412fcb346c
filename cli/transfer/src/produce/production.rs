//! Sends the input of `tidelog produce`.

mod atomic;

use std::fmt;
use std::path::PathBuf;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use tidelog_client::{Producer, Record, TraceContext, Transaction};
use tidelog_proto::text::Counted;
use tidelog_records::copy::new_record;
use tidelog_records::deliveries::{Deliveries, DeliveryCounts};
use tidelog_records::encoders::{Encoders, NotEncoded};
use tidelog_records::input::csv::{CsvColumns, CsvOptions};
use tidelog_records::input::csv_rows::CsvRows;
use tidelog_records::input::input_format::{InputFormat, InputRecord};
use tidelog_records::input::parser::{RecordFormat, RecordParser};
use tidelog_records::input::text_input::looks_like_utf16;
use tidelog_records::input::{self, Chunk, Origin, ReadRecord, Source};
use tidelog_records::runtime::Interrupt;
use tidelog_records::{Progress, RunError};
use tokio::sync::mpsc;

/// The error for JSON that would be cut into lines.
const INDENTED: &str = "the input looks like indented JSON, of which each line would become a record; convert an array \
    with jq -c '.[]' FILE, store a file as one record with --whole-files, or store its lines with --format %v";

/// Where records come from, and what is added to each.
#[derive(Debug)]
pub(super) struct Production<'a> {
    /// The topic of all records.
    pub topic: &'a str,
    /// Values to send instead of the files.
    pub values: &'a [String],
    /// The files to read; `-` is the standard input.
    pub files: Vec<PathBuf>,
    /// How many records to skip in the values or the first file.
    pub skip: u64,
    /// The format of the files; `None` for a value in each line, or for CSV with a header row.
    pub format: Option<&'a RecordFormat>,
    /// How to read the files, if they are CSV.
    pub csv: Option<CsvOptions>,
    /// Whether each file is one record.
    pub is_whole: bool,
    /// The field of a JSON value that is also the key.
    pub key_field: Option<&'a str>,
    /// Whether to hide the note on how a table is read.
    pub is_quiet: bool,
    /// Whether the CR of a CR LF line end is part of the record.
    pub keeps_cr: bool,
    /// Whether records in JSON keep their partition.
    pub keeps_partition: bool,
    /// The key of records that have none.
    pub key: Option<&'a str>,
    /// Headers that precede those of each record.
    pub headers: &'a [(String, String)],
    /// Whether empty values become null.
    pub null: bool,
    /// The partition of records that name none.
    pub partition: Option<u32>,
    /// The trace context of all records.
    pub traceparent: Option<TraceContext>,
    /// The schemas of keys and values.
    pub encoders: Encoders,
}

impl Production<'_> {
    /// Sends all records, and waits for their results. Returns the number of stored records and of input bytes.
    ///
    /// # Errors
    /// A file cannot be opened, or the command stopped before the end of its input.
    pub(super) async fn send(
        &self,
        producer: Producer,
        progress: &dyn Progress,
        interrupt: &mut Interrupt,
    ) -> Result<(u64, u64), RunError> {
        let mut sending = self.sending(progress);
        let stopped = self.send_chunks(Sink::Producer(&producer), &mut sending, interrupt).await?;
        sending.finish(producer, interrupt).await;
        let counts = sending.deliveries.counts();
        let failure = sending.deliveries.take_failure();
        let failure = failure.map(|(first, error)| Stop { first: Some(first), cause: Some(error.to_string()) });
        match failure.or(stopped) {
            Some(stop) => Err(RunError::Produce(stop.describe(counts))),
            None => Ok((counts.acked, sending.bytes)),
        }
    }

    fn sending<'a>(&self, progress: &'a dyn Progress) -> Sending<'a> {
        Sending {
            deliveries: Deliveries::default(),
            progress,
            bytes: 0,
            next: None,
            may_be_csv: self.parser().may_misread_csv(),
            may_be_utf16: !self.is_whole,
            may_be_split: self.values.is_empty() && self.format.is_none() && self.csv.is_none() && !self.is_whole,
            has_warned_of_quotes: false,
            first_sent_at: None,
        }
    }

    /// Sends the input until it ends or a record has failed. If the command has to stop early for another reason,
    /// returns that.
    async fn send_chunks(
        &self,
        sink: Sink<'_>,
        sending: &mut Sending<'_>,
        interrupt: &mut Interrupt,
    ) -> Result<Option<Stop>, RunError> {
        let (mut chunks, mut stopped) = (self.chunks()?, None);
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
            sending.first_sent_at.get_or_insert_with(Instant::now);
            stopped = self.send_all(chunk, sink, sending, interrupt).await;
        }
        Ok(stopped)
    }

    /// Sends all records of one input chunk. If the command has to stop early, returns the reason.
    async fn send_all(
        &self,
        chunk: Chunk,
        sink: Sink<'_>,
        sending: &mut Sending<'_>,
        interrupt: &mut Interrupt,
    ) -> Option<Stop> {
        let bytes_before = sending.bytes;
        let origin = |number| Origin { source: chunk.source.clone(), number };
        let stop = |first, cause: &dyn fmt::Display| Stop { first: Some(first), cause: Some(cause.to_string()) };
        sending.next = Some(origin(chunk.first));
        if let Some(note) = chunk.note.as_ref().filter(|_| !self.is_quiet) {
            sending.progress.aside(&|| eprintln!("note: {}: {note}", chunk.source.name()));
        }
        for (number, read) in (chunk.first..).zip(chunk.records) {
            let record = match self.checked(read.record, sink, sending, number, &chunk.source) {
                Ok(Some(record)) => record,
                Ok(None) => continue,
                Err(cause) => return Some(stop(origin(number), &cause)),
            };
            let sent = match sink {
                Sink::Producer(producer) => {
                    let mut send = pin!(producer.send(record));
                    // Most records are accepted at once, which needs no `select!`.
                    match send.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                        Poll::Ready(sent) => sent,
                        Poll::Pending => tokio::select! {
                            biased;
                            sent = send => sent,
                            () = interrupt.asked() => return Some(Stop { first: sending.next.take(), cause: None }),
                        },
                    }
                    .map_err(|error| error.to_string())
                }
                Sink::Transaction(transaction) => tokio::select! {
                    biased;
                    sent = transaction.send_with_delivery(record) => {
                        sent.map_err(|error| error.to_string())
                    }
                    () = interrupt.asked() => return Some(Stop { first: sending.next.take(), cause: None }),
                },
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

    /// Builds a record, and warns if the input seems misread. Returns `None` for an empty line between JSON values.
    fn checked(
        &self,
        input: InputRecord,
        sink: Sink<'_>,
        sending: &mut Sending<'_>,
        number: u64,
        source: &Source,
    ) -> Result<Option<Record>, String> {
        let origin = || Origin { source: source.clone(), number };
        let is_encoded = self.encoders.value.is_some();
        if sending.may_be_split && (is_encoded || matches!(sink, Sink::Transaction(_))) {
            let line = input.value.as_deref().unwrap_or_default();
            if number == 1 && opens_json(line) {
                return Err(INDENTED.to_owned());
            }
            if is_encoded && !self.null && line.trim_ascii().is_empty() {
                return Ok(None);
            }
        }
        if sending.may_be_csv || input.has_spaced_quote {
            sending.warn_of_quotes(&input, origin);
        }
        if sending.may_be_utf16 && !is_encoded {
            sending.warn_of_encoding(&input, origin);
        }
        self.record(input).map(Some).map_err(|error| error.to_string())
    }

    fn parser(&self) -> RecordParser {
        if let Some(csv) = &self.csv {
            let (columns, separator) = match self.format {
                Some(RecordFormat::Fields(format)) => (CsvColumns::of_format(format), format.table_separator()),
                _ => (CsvColumns::Unnamed(csv.clone()), None),
            };
            let has_names = self.format.is_none() && csv.names.len() != 1;
            return RecordParser::Csv { rows: CsvRows::new(csv.separator.or(separator), has_names), columns };
        }
        let key_field = self.key_field.map(str::to_owned);
        match self.format {
            _ if self.is_whole => RecordParser::Whole { key_field },
            _ if let Some(key_field) = key_field => RecordParser::Keyed { key_field },
            Some(RecordFormat::Json) => RecordParser::Json { keeps_partition: self.keeps_partition },
            Some(RecordFormat::Fields(format)) => {
                RecordParser::Fields { format: format.clone(), keeps_cr: self.keeps_cr }
            }
            None => RecordParser::Fields { format: InputFormat::value_line(), keeps_cr: self.keeps_cr },
        }
    }

    /// Starts to read the input. Values from the command line form a single chunk.
    fn chunks(&self) -> Result<mpsc::Receiver<Chunk>, RunError> {
        if self.values.is_empty() {
            return input::start(&self.files, &self.parser(), self.skip, self.encoders.value.as_ref());
        }
        let record = |value: &String| {
            let bytes = Some(Bytes::copy_from_slice(value.as_bytes()));
            ReadRecord { record: InputRecord { value: bytes, ..InputRecord::default() }, input_bytes: value.len() }
        };
        let skipped = usize::try_from(self.skip).unwrap_or(usize::MAX).min(self.values.len());
        let records = self.values[skipped..].iter().map(record).collect();
        let chunk = Chunk { source: Source::Values, first: skipped as u64 + 1, records, failure: None, note: None };
        let (sender, receiver) = mpsc::channel(1);
        // This cannot fail: the new channel has room for one chunk.
        drop(sender.try_send(chunk));
        Ok(receiver)
    }

    fn record(&self, input: InputRecord) -> Result<Record, NotEncoded> {
        let key = input.key.or_else(|| self.key.map(|key| Bytes::copy_from_slice(key.as_bytes())));
        let value = input.value.filter(|value| !(self.null && value.is_empty()));
        let key = key.map(|key| self.encoders.key(key)).transpose()?;
        let value = value.map(|value| self.encoders.value(value, input.is_row)).transpose()?;
        let headers = self.headers.iter().map(|(name, value)| (name.clone(), Some(value.clone().into())));
        let mut record = new_record(self.topic, key, value, headers.chain(input.headers));
        if let Some(partition) = input.partition.or(self.partition) {
            record = record.partition(partition);
        }
        if let Some(timestamp_ms) = input.timestamp_ms {
            record = record.timestamp(timestamp_ms);
        }
        if let Some(context) = self.traceparent {
            record = record.trace(context);
        }
        Ok(record)
    }
}

/// Checks whether a line is like the first one of indented JSON.
fn opens_json(line: &[u8]) -> bool {
    matches!(line.trim_ascii(), b"{" | b"[" | b"[{" | b"[ {")
}

/// Where the records go.
#[derive(Clone, Copy)]
enum Sink<'a> {
    Producer(&'a Producer),
    Transaction(&'a Transaction<'a>),
}

/// The state of a running `produce`: the records in flight, and how much of the input has been sent.
struct Sending<'a> {
    deliveries: Deliveries<Origin>,
    progress: &'a dyn Progress,
    /// The number of input bytes sent so far.
    bytes: u64,
    /// The input position of the next record to send; `None` until a record has been read.
    next: Option<Origin>,
    /// Whether to warn about quoted fields, which suggest that the input is CSV.
    may_be_csv: bool,
    /// True until the first record has been checked for UTF-16 text. Later records are not checked.
    may_be_utf16: bool,
    /// Whether the input is split into lines only because no flag selects a format.
    may_be_split: bool,
    has_warned_of_quotes: bool,
    /// When the first input was read, from which the timeout of a transaction counts.
    first_sent_at: Option<Instant>,
}

/// Why and where the command stopped before the end of its input.
struct Stop {
    /// The first record that was not stored; `None` if none was read.
    first: Option<Origin>,
    /// The error message; `None` if a signal stopped the command.
    cause: Option<String>,
}

impl Stop {
    fn cause(&self) -> String {
        match (&self.first, &self.cause) {
            (Some(first), Some(cause)) => format!("{first}: {cause}"),
            _ => "interrupted".to_owned(),
        }
    }

    /// Returns the message for an early stop: its cause, the record counts, and the option for resuming at the first
    /// record that was not stored.
    fn describe(&self, counts: DeliveryCounts) -> String {
        let cause = self.cause();
        let Some(Origin { source, number }) = &self.first else { return format!("{cause}; {counts}") };
        let is_first = !matches!(source, Source::Input { is_first: false, .. });
        // `--skip` applies to the first file.
        let step = match (is_first, number - 1) {
            (true, 0) => return format!("{cause}; {counts}"),
            (true, skipped) => format!("add --skip {skipped} to the same command"),
            (false, 0) => "leave out the files before it, and any --skip".to_owned(),
            (false, skipped) => format!("leave out the files before it, and set --skip {skipped}"),
        };
        let again = match counts.behind_failure {
            0 => String::new(),
            behind => format!(", which stores {} again", Counted(behind, "record", "records")),
        };
        format!("{cause}; {counts}; the rest of {} was not sent; to resume there, {step}{again}", source.name())
    }
}

impl Sending<'_> {
    /// Waits for the results of all records in flight. After a signal, prints how many records are still in flight.
    async fn finish(&mut self, producer: Producer, interrupt: &mut Interrupt) {
        let Self { deliveries, progress, .. } = self;
        let waiting = deliveries.waiting();
        let closed = async {
            // Fails only if the producer is closed already.
            drop(producer.close().await);
            deliveries.collect_all().await;
        };
        tokio::pin!(closed);
        tokio::select! {
            biased;
            () = &mut closed => return,
            () = interrupt.asked() => {}
        }
        progress.aside(&|| interrupt.explain(format_args!("waiting for {}", Counted(waiting, "record", "records"))));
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
            self.progress.aside(&|| eprintln!("warning: {text}"));
        }
    }

    /// Warns if the first record looks like UTF-16, or like a piece of a file that is not made of lines. UTF-16 is not
    /// converted, because input without a byte order mark could also be binary data.
    fn warn_of_encoding(&mut self, record: &InputRecord, origin: impl Fn() -> Origin) {
        let Some(value) = record.value.as_deref().filter(|_| std::mem::take(&mut self.may_be_utf16)) else { return };
        let advice = if looks_like_utf16(value) {
            "every second byte is 0, as in UTF-16, and is stored too; convert text with iconv -f UTF-16LE -t UTF-8"
        } else if self.may_be_split && (opens_json(value) || value.contains(&0) || str::from_utf8(value).is_err()) {
            "each line becomes a record, although the input looks like indented JSON or is not UTF-8 text; to store a \
             file as one record, add --whole-files"
        } else if self.may_be_split && value.starts_with(b"[{") && value.ends_with(b"}]") {
            "this JSON array becomes one record; to store each of its objects, convert it with jq -c '.[]' FILE"
        } else {
            return;
        };
        let text = format!("{}: {advice}", origin());
        self.progress.aside(&|| eprintln!("warning: {text}"));
    }
}
