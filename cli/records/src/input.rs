//! Reads records from files and standard input, on a separate thread.

pub mod csv;
pub mod csv_rows;
pub mod input_format;
mod json;
pub mod parser;
pub mod text_input;

use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, thread};

use bytes::{Buf, Bytes, BytesMut};
use tidelog_schemas::{CONTAINER_MAGIC, Container, ContainerFault, Encoder};
use tokio::sync::mpsc;

use self::csv::CsvColumns;
pub use self::csv::CsvOptions;
use self::csv_rows::CsvStep;
use self::input_format::{InputError, InputRecord, find};
pub use self::parser::RecordFormat;
use self::parser::RecordParser;
use self::text_input::TextReader;
pub use self::text_input::{read_bytes, read_document, read_to_string};
use super::error::RunError;
use super::text::Quoted;

/// Maximum size of one record in the input. It is more than any broker accepts, yet small enough to buffer.
const RECORD_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Maximum number of records and input bytes in a chunk: enough that the cost of passing a chunk to the producer is
/// negligible.
const CHUNK_RECORDS: usize = 1024;
const CHUNK_BYTES: usize = 256 * 1024;

/// Maximum number of chunks queued for the producer. The queue lets reading and sending overlap.
const CHUNKS_WAITING: usize = 2;

/// An error message shows at most this many bytes of a record.
const SHOWN_BYTES_MAX: usize = 80;

/// The note for an input that is an Avro container file.
const CONTAINER_NOTE: &str = "each value of this Avro container file is read as a line of JSON; to store the file as one \
    record, add --whole-files";

/// The source of records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The standard input or a file, with its name, and whether it is the first input of the command.
    Input { name: Arc<str>, is_first: bool },
    /// The `--value` flags.
    Values,
}

/// The position of a record in the input: its source, and its number in that source, counted from 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    pub source: Source,
    pub number: u64,
}

/// A parsed record, and the number of input bytes that it took up.
#[derive(Debug)]
pub struct ReadRecord {
    pub record: InputRecord,
    pub input_bytes: usize,
}

/// A failure that ends the input.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("{0}")]
    Io(io::Error),
    /// A record does not match the format. The second field holds the offending input, if it is available.
    #[error("{0}{text}", text = excerpt(.1))]
    Format(InputError, Bytes),
    #[error("the record is longer than {} bytes", RECORD_BYTES_MAX)]
    TooLong,
    #[error("{0}")]
    Container(#[from] ContainerFault),
}

/// Consecutive records that the reader thread passes to the producer at once. A chunk with a failure is the last chunk.
#[derive(Debug)]
pub struct Chunk {
    pub source: Source,
    /// The number of the first record, counted from 1.
    pub first: u64,
    pub records: Vec<ReadRecord>,
    pub failure: Option<(Origin, ReadError)>,
    /// What the parser has concluded from the first row of a table, or from the header of a file.
    pub note: Option<String>,
}

/// Starts to read the files in order; `-` is the standard input. Opens all of them before it reads any. Skips the first
/// `skipped` records of the first file. `encoder` is the one that the values will get.
pub fn start(
    files: &[PathBuf],
    parser: &RecordParser,
    skipped: u64,
    encoder: Option<&Encoder>,
) -> Result<mpsc::Receiver<Chunk>, RunError> {
    let mut inputs = Vec::new();
    for path in files {
        let name = if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() };
        let is_first = inputs.is_empty();
        let source = Source::Input { name: name.into(), is_first };
        let input = Input::new(source, text_input::open(path)?, parser.clone(), if is_first { skipped } else { 0 });
        inputs.push(Input { encoder: encoder.cloned(), ..input });
    }
    let (sender, receiver) = mpsc::channel(CHUNKS_WAITING);
    let read = move || {
        for mut input in inputs {
            loop {
                let chunk = input.chunk();
                let is_last = chunk.records.is_empty() || chunk.failure.is_some();
                let has_failed = chunk.failure.is_some();
                // Stop reading if the producer has stopped, or if this chunk ends with a failure.
                if sender.blocking_send(chunk).is_err() || has_failed {
                    return;
                }
                if is_last {
                    break;
                }
            }
        }
    };
    thread::Builder::new().name("input".to_owned()).spawn(read).map_err(RunError::Runtime)?;
    Ok(receiver)
}

/// A source that is being read.
struct Input {
    source: Source,
    reader: Reader,
    parser: RecordParser,
    /// Input that has been read but not yet parsed. Records are split off this buffer without copying.
    read: BytesMut,
    /// How many bytes of `read` were already searched without finding a record delimiter.
    searched: usize,
    /// How many bytes of the next record have already been removed from `read`.
    taken: usize,
    /// The number of records that were returned or skipped.
    number: u64,
    skipped: u64,
    /// The error for the first blank line that does not parse as a record. It is reported only if a record follows, so
    /// trailing blank lines are allowed.
    blank: Option<(Origin, ReadError)>,
    /// The note for the next chunk.
    note: Option<String>,
    /// The encoder of the values, which must fit the schema of a container file.
    encoder: Option<Encoder>,
}

/// The reader of a source. It is opened at the first read, because encoding detection blocks until bytes arrive.
enum Reader {
    Closed(Box<dyn Read + Send>),
    Open(TextReader),
    Container(Box<Container<TextReader>>),
    AtEnd,
}

/// The next item of an input.
enum Next {
    /// A parsed record, and the number of input bytes that it took up.
    Record(InputRecord, usize),
    /// A line without a record, such as the column names of CSV.
    Nothing,
    Blank(ReadError),
    Failed(ReadError),
    /// The layout of a table is invalid. Unlike an invalid record, this cannot be skipped.
    Unreadable(ReadError),
    /// The next record is not complete yet.
    More,
    End,
}

impl Input {
    fn new(source: Source, reader: Box<dyn Read + Send>, parser: RecordParser, skipped: u64) -> Self {
        let (reader, read) = (Reader::Closed(reader), BytesMut::new());
        Self {
            source,
            reader,
            parser,
            read,
            searched: 0,
            taken: 0,
            number: 0,
            skipped,
            blank: None,
            note: None,
            encoder: None,
        }
    }

    /// Reads records until the chunk is full or the next record is incomplete. At the end of the input, the chunk is
    /// empty.
    fn chunk(&mut self) -> Chunk {
        let (mut records, mut chunk_bytes, mut failure, mut first) = (Vec::new(), 0, None, self.number + 1);
        while records.len() < CHUNK_RECORDS && chunk_bytes < CHUNK_BYTES {
            match self.next() {
                Next::Record(..) if self.blank.is_some() => failure = self.blank.take(),
                Next::Record(record, input_bytes) => {
                    self.number += 1;
                    if self.number > self.skipped {
                        chunk_bytes += input_bytes;
                        records.push(ReadRecord { record, input_bytes });
                    } else {
                        first = self.number + 1;
                    }
                }
                Next::Nothing => {}
                Next::Blank(error) => {
                    let origin = self.next_origin();
                    self.blank.get_or_insert((origin, error));
                }
                Next::Failed(_) if self.number < self.skipped => self.number += 1,
                Next::Failed(error) | Next::Unreadable(error) => {
                    failure = Some(self.blank.take().unwrap_or((self.next_origin(), error)));
                }
                // Return the complete records now instead of waiting for more input.
                Next::More if !records.is_empty() => break,
                Next::More => failure = self.read_more().err().map(|error| (self.next_origin(), error)),
                Next::End => break,
            }
            if failure.is_some() {
                break;
            }
        }
        Chunk { source: self.source.clone(), first, records, failure, note: self.note.take() }
    }

    fn next_origin(&self) -> Origin {
        Origin { source: self.source.clone(), number: self.number + 1 }
    }

    /// Parses the next item from the buffered input.
    fn next(&mut self) -> Next {
        let is_last = matches!(self.reader, Reader::AtEnd);
        match self.parser {
            RecordParser::Csv { .. } => self.next_row(is_last),
            RecordParser::Whole { .. } => self.next_file(is_last),
            _ => self.next_line(is_last),
        }
    }

    fn next_row(&mut self, is_last: bool) -> Next {
        let RecordParser::Csv { rows, columns } = &mut self.parser else { return Next::End };
        let (step, taken) = rows.next(&self.read, is_last);
        self.read.advance(taken);
        self.taken += taken;
        let row = match step {
            CsvStep::Row(row) => row,
            CsvStep::More => return Next::More,
            CsvStep::End => return Next::End,
            CsvStep::TooWide => return Next::Failed(ReadError::Format(InputError::TooWide, Bytes::new())),
            CsvStep::OpenQuote => return Next::Failed(ReadError::Format(InputError::OpenQuote, Bytes::new())),
            CsvStep::Ambiguous(both) => {
                return Next::Unreadable(ReadError::Format(InputError::Ambiguous(both), Bytes::new()));
            }
        };
        let (input_bytes, is_first) = (std::mem::take(&mut self.taken), matches!(columns, CsvColumns::Unnamed(_)));
        let read = columns.read(row);
        if is_first {
            self.note = rows.separator().and_then(|separator| columns.describe(separator));
        }
        match read {
            Ok(Some(record)) => Next::Record(record, input_bytes),
            Ok(None) => Next::Nothing,
            Err((error, text)) if matches!(columns, CsvColumns::Unnamed(_)) => {
                Next::Unreadable(ReadError::Format(error, text))
            }
            Err((error, text)) => Next::Failed(ReadError::Format(error, text)),
        }
    }

    fn next_file(&mut self, is_last: bool) -> Next {
        let key_field = match &self.parser {
            _ if !is_last => return Next::More,
            RecordParser::Whole { key_field } if self.number == 0 => key_field,
            _ => return Next::End,
        };
        let value = self.read.split().freeze();
        let read = match key_field {
            Some(key_field) => json::keyed(value.clone(), key_field),
            None => Ok(InputRecord { value: Some(value.clone()), ..InputRecord::default() }),
        };
        match read {
            Ok(record) => Next::Record(record, value.len()),
            Err(error) => Next::Failed(ReadError::Format(error, value)),
        }
    }

    fn next_line(&mut self, is_last: bool) -> Next {
        let (text, input_bytes) = match self.next_delimited() {
            Some(next) => next,
            None if !is_last => return Next::More,
            None if self.read.is_empty() => return Next::End,
            None => self.next_bytes(self.read.len(), 0),
        };
        let is_all = is_last && self.number == 0 && self.read.is_empty();
        if is_all && self.parser.drops_cr() && text.contains(&b'\r') {
            return Next::Failed(ReadError::Format(InputError::CrOnly, text));
        }
        let read = match &self.parser {
            RecordParser::Fields { format, .. } => format.read(text.clone()),
            RecordParser::Json { keeps_partition } => json::read(&text, *keeps_partition),
            RecordParser::Keyed { key_field } => json::keyed(text.clone(), key_field),
            RecordParser::Csv { .. } | RecordParser::Whole { .. } => return Next::Nothing,
        };
        let is_json = matches!(self.parser, RecordParser::Json { .. } | RecordParser::Keyed { .. });
        match read {
            Ok(record) => Next::Record(record, input_bytes),
            Err(_) if text.trim_ascii().is_empty() && is_json => Next::Nothing,
            Err(error) if text.trim_ascii().is_empty() => Next::Blank(ReadError::Format(error, text)),
            Err(error) => Next::Failed(ReadError::Format(error, text)),
        }
    }

    /// Returns the next record without its delimiter, and its size including the delimiter; `None` if the delimiter has
    /// not been read yet.
    fn next_delimited(&mut self) -> Option<(Bytes, usize)> {
        let end = self.parser.record_end();
        let end_length = end.len();
        let Some(at) = find(&self.read[self.searched..], end) else {
            // Search the last bytes again next time: they may be the start of a delimiter.
            self.searched = self.read.len().saturating_sub(end_length - 1);
            return None;
        };
        Some(self.next_bytes(self.searched + at, end_length))
    }

    fn next_bytes(&mut self, length: usize, end_length: usize) -> (Bytes, usize) {
        self.searched = 0;
        let mut record = self.read.split_to(length + end_length).freeze();
        let has_cr = length > 0 && record[length - 1] == b'\r' && self.parser.drops_cr();
        record.truncate(length - usize::from(has_cr));
        (record, length + end_length)
    }

    /// Reads the available bytes, or waits for some.
    fn read_more(&mut self) -> Result<(), ReadError> {
        let held_bytes = match &self.parser {
            RecordParser::Csv { rows, .. } => rows.held_bytes(),
            _ => 0,
        };
        if self.read.len() + held_bytes >= RECORD_BYTES_MAX {
            return Err(ReadError::TooLong);
        }
        let mut reader = match std::mem::replace(&mut self.reader, Reader::AtEnd) {
            Reader::Closed(source) if matches!(self.parser, RecordParser::Whole { .. }) => {
                Box::new(BufReader::new(source))
            }
            Reader::Closed(source) => {
                let mut reader = text_input::decoded(source).map_err(ReadError::Io)?;
                if self.parser.reads_values() && reader.fill_buf().map_err(ReadError::Io)?.starts_with(CONTAINER_MAGIC)
                {
                    let container = Container::open(reader)?;
                    if let Some(encoder) = &self.encoder {
                        encoder.check_container(&container)?;
                    }
                    self.note = Some(CONTAINER_NOTE.to_owned());
                    return self.read_values(Box::new(container));
                }
                reader
            }
            Reader::Container(container) => return self.read_values(container),
            Reader::Open(reader) => reader,
            Reader::AtEnd => return Ok(()),
        };
        let read = loop {
            match reader.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => break other.map_err(ReadError::Io)?,
            }
        };
        let length = read.len();
        self.read.extend_from_slice(read);
        reader.consume(length);
        if length > 0 {
            self.reader = Reader::Open(reader);
        }
        Ok(())
    }

    /// Reads the next values of a container file, as lines.
    fn read_values(&mut self, mut container: Box<Container<TextReader>>) -> Result<(), ReadError> {
        let lines = container.lines(CHUNK_BYTES)?;
        self.read.extend_from_slice(lines.as_bytes());
        if !lines.is_empty() {
            self.reader = Reader::Container(container);
        }
        Ok(())
    }
}

impl Source {
    pub fn name(&self) -> &str {
        match self {
            Self::Input { name, .. } => name,
            Self::Values => "the values",
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.source {
            Source::Input { name, .. } => write!(f, "record {} of {name}", self.number),
            Source::Values => write!(f, "value {}", self.number),
        }
    }
}

/// Quotes the first bytes of a record for an error message. Returns an empty string if `text` is empty.
fn excerpt(text: &[u8]) -> String {
    if text.is_empty() {
        return String::new();
    }
    let rest = if text.len() > SHOWN_BYTES_MAX { "..." } else { "" };
    format!(": {}{rest}", Quoted(Some(&text[..text.len().min(SHOWN_BYTES_MAX)])))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::csv_rows::CsvRows;
    use crate::input::text_input::tests::Slow;

    fn file() -> Source {
        Source::Input { name: "f".into(), is_first: true }
    }

    fn table() -> RecordParser {
        RecordParser::Csv { rows: CsvRows::new(None, true), columns: CsvColumns::Unnamed(CsvOptions::default()) }
    }

    fn input(source: impl Read + Send + 'static, format: &str) -> Input {
        Input::new(file(), Box::new(source), parser(format), 0)
    }

    fn parser(format: &str) -> RecordParser {
        RecordParser::Fields { format: format.parse().unwrap(), keeps_cr: false }
    }

    fn read(mut input: Input) -> (Vec<InputRecord>, Option<String>) {
        let mut records = Vec::new();
        loop {
            let chunk = input.chunk();
            let is_last = chunk.records.is_empty();
            records.extend(chunk.records.into_iter().map(|read| read.record));
            if let Some((origin, error)) = chunk.failure {
                return (records, Some(format!("{origin}: {error}")));
            }
            if is_last {
                return (records, None);
            }
        }
    }

    fn values(input: Input) -> Vec<Vec<u8>> {
        let (records, failure) = read(input);
        assert_eq!(failure, None);
        records.into_iter().map(|record| record.value.unwrap().to_vec()).collect()
    }

    #[test]
    fn lines_end_only_with_lf_or_cr_lf() {
        for (text, expected) in [
            (&b""[..], &[][..]),
            (b"a", &[&b"a"[..]]),
            (b"a\n", &[b"a"]),
            (b"a\n\nb", &[b"a", b"", b"b"]),
            (b"\n", &[b""]),
            (b"\xff\r\n\0", &[b"\xff", b"\0"]),
            (b"a\rb\r\r\nc\r", &[b"a\rb\r", b"c"]),
        ] {
            assert_eq!(values(input(text, "%v")), expected);
        }
        assert!(read(input(&b"a\rb\r"[..], "%v")).1.unwrap().contains("end with CR, not LF"));
        let kept = RecordParser::Fields { format: "%v".parse().unwrap(), keeps_cr: true };
        assert_eq!(values(Input::new(file(), Box::new(&b"a\r\nb"[..]), kept, 0)), [&b"a\r"[..], b"b"]);
        assert_eq!(values(input(&b"a\nb\r\nc\r\r\n"[..], "%v\\r\\n")), [&b"a\nb"[..], b"c\r"]);
        assert_eq!(values(input(&b"a\r\0b\0c"[..], "%v\\0")), [&b"a\r"[..], b"b", b"c"]);
    }

    #[test]
    fn a_record_is_returned_as_soon_as_its_end_is_read() {
        for (parser, text, expected) in [
            (parser("%v\\r\\n"), &b"a\nb\r\nc\r\r\n"[..], [&b"a\nb"[..], b"c\r"]),
            (table(), b"value\n\"a\nb\"\nc\n", [b"a\nb", b"c"]),
        ] {
            let mut input = Input::new(file(), Box::new(Slow(text)), parser, 0);
            for expected in expected {
                let chunk = input.chunk();
                let values: Vec<&[u8]> = chunk.records.iter().map(|it| it.record.value.as_deref().unwrap()).collect();
                assert_eq!(values, [expected]);
            }
        }
    }

    #[test]
    fn many_lines_are_read_in_order_and_in_bounded_chunks() {
        let text: Vec<u8> = (0..50_000).flat_map(|number| format!("line {number}\n").into_bytes()).collect();
        let expected: Vec<Vec<u8>> = (0..50_000).map(|number| format!("line {number}").into_bytes()).collect();
        let input =
            |skipped| Input::new(file(), Box::new(io::Cursor::new(text.clone())), RecordParser::value_line(), skipped);
        assert_eq!(values(input(0)), expected);
        assert_eq!(values(input(43_210)), expected[43_210..]);
        let chunk = input(3).chunk();
        assert_eq!((chunk.records.len(), chunk.first), (CHUNK_RECORDS, 4));
    }

    #[test]
    fn the_error_of_an_invalid_record_shows_its_number_and_text() {
        let (records, failure) = read(input(&b"k:v\nno\nk:v\n"[..], "%k:%v"));
        let expected = "record 2 of f: there is no \":\" where the format has it: \"no\"";
        assert_eq!((records.len(), failure.as_deref()), (1, Some(expected)));
    }

    #[test]
    fn blank_lines_are_rejected_only_between_records_of_a_format_string() {
        for json in [false, true] {
            let line = if json { "{\"value\":1}\n" } else { "k:v\n" };
            let input = |text: String| {
                let parser = if json { RecordParser::Json { keeps_partition: false } } else { parser("%k:%v") };
                read(Input::new(file(), Box::new(io::Cursor::new(text)), parser, 0))
            };
            let (records, failure) = input(format!("{line}\n \r\n"));
            assert_eq!((records.len(), failure), (1, None));
            let (records, failure) = input(format!("{line}\n\n{line}"));
            let expected = if json { (2, None) } else { (1, Some("record 2 of f")) };
            assert_eq!((records.len(), failure.as_deref().map(|failure| &failure[..13])), expected);
        }
    }

    #[test]
    fn a_whole_file_is_one_record_with_its_exact_bytes() {
        for bytes in [&b""[..], b"a\r\n\nb\n", b"\xff\xfea\0", b"\x1f\x8b\x08", b"PK\x03\x04"] {
            let whole = RecordParser::Whole { key_field: None };
            assert_eq!(values(Input::new(file(), Box::new(bytes), whole, 0)), [bytes]);
        }
    }

    /// Regression test: `--skip` skipped an invalid row of names, and took a row of data for the names.
    #[test]
    fn an_invalid_first_row_cannot_be_skipped() {
        for (text, expected) in [("a,a\n1,2\n3,4\n", "is twice"), ("a;b,c\n1;2\n", "--separator")] {
            let (records, failure) = read(Input::new(file(), Box::new(text.as_bytes()), table(), 1));
            assert!(records.is_empty() && failure.unwrap().contains(expected), "{text}");
        }
    }
}
