//! Prints the records of a stored batch, for `tidelog log dump`.

use std::fmt;
use std::io::{self, BufWriter, Write};

use serde_json::{Value, json};
use tidelog_proto::batch::{BatchError, DecodeLimits, Record, RecordBatch};
use tidelog_proto::text::Timestamp;
use tidelog_records::format::put_content;
use tidelog_records::text::Quoted;

/// Writes a line for each record of a batch. If they cannot all be decoded, returns the first decoding error.
///
/// # Errors
/// `to` cannot be written.
pub(crate) fn write_records(batch: &RecordBatch, is_json: bool, to: &mut dyn Write) -> io::Result<Option<BatchError>> {
    let records = match batch.records(DecodeLimits::default()) {
        Ok(records) => records,
        Err(error) => return Ok(Some(error)),
    };
    let mut to = BufWriter::new(to);
    for record in records {
        match record {
            Ok(record) if is_json => writeln!(to, "{}", record_object(&record))?,
            Ok(record) => writeln!(to, "{}", RecordLine(&record))?,
            Err(error) => return to.flush().map(|()| Some(error)),
        }
    }
    to.flush().map(|()| None)
}

struct RecordLine<'a>(&'a Record);

impl fmt::Display for RecordLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Record { offset, timestamp, key, value, headers } = self.0;
        let (key, value) = (Quoted(key.as_deref()), Quoted(value.as_deref()));
        write!(f, "{:>26}  {}  key {key}  value {value}", format!("offset {offset}"), Timestamp(*timestamp))?;
        headers.iter().try_for_each(|header| {
            write!(f, "  header {}={}", Quoted(Some(header.key.as_bytes())), Quoted(header.value))
        })
    }
}

fn record_object(record: &Record) -> Value {
    let mut object = json!({ "type": "record", "offset": record.offset.get(), "timestamp": record.timestamp });
    put_content(&mut object, record.key.as_deref(), record.value.as_deref(), &record.headers);
    object
}
