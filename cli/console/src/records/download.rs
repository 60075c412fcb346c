//! Downloads: the results of a search, and single records.

use std::time::Duration;

use tidelog_client::{Client, Offset};
use tidelog_command::views::text::{as_text, hex, printable};
use tidelog_proto::text::Timestamp;
use tidelog_records::format::OutputRecord;
use tidelog_server::transport::http::{Page, StatusCode};

use super::found::Ended;
use super::onward::time_filter;
use super::reader::{Limits, Reader};
use super::search::Search;
use crate::content::{Part, Readable, Schemas};
use crate::request::{FieldError, Parameters};
use crate::view::page;

/// The download formats, as pairs of file extension and display name.
pub(super) const FORMATS: [(&str, &str); 2] = [("jsonl", "JSON"), ("csv", "CSV")];

/// The limits of a download. They are needed because the broker builds the whole file in memory.
const LIMITS: Limits = Limits { records: 10_000, bytes: 16 * 1024 * 1024, time: Duration::from_secs(20) };

/// What the last line of an incomplete download says.
#[derive(Clone, Copy, Debug)]
struct Incomplete {
    looked_at: u64,
    offsets: u64,
    unreadable: u64,
    /// Whether an open transaction hides records of the range.
    is_held_back: bool,
}

/// Builds the download for a URL path; `None` if the path is not a download URL.
pub(crate) async fn download(
    client: &Client,
    schemas: &Schemas,
    path: &[String],
    parameters: &Parameters,
) -> Option<Page> {
    let parts: Vec<&str> = path.iter().map(String::as_str).collect();
    let (content_type, text) = match parts[..] {
        ["topics", topic, "records.jsonl"] => {
            ("application/x-ndjson", results(client, schemas, topic, parameters, json, incomplete_json).await)
        }
        ["topics", topic, "records.csv"] => {
            let rows = results(client, schemas, topic, parameters, csv, incomplete_csv).await;
            ("text/csv; charset=utf-8", rows.map(|rows| format!("{CSV_HEADINGS}{rows}")))
        }
        ["topics", topic, "records", partition, offset] => {
            ("application/json", one(client, schemas, topic, partition, offset).await)
        }
        _ => return None,
    };
    Some(match text {
        Ok(text) => page(StatusCode::OK, content_type, text),
        Err(error) => page(StatusCode::BAD_REQUEST, "text/plain; charset=utf-8", format!("{}\n", error.message)),
    })
}

/// Returns the results of a search, oldest first. If the search is incomplete, the last line says so.
async fn results(
    client: &Client,
    schemas: &Schemas,
    topic: &str,
    parameters: &Parameters,
    line: fn(&Readable) -> String,
    last_line: fn(Incomplete) -> String,
) -> Result<String, FieldError> {
    let topic = client.admin().describe_topic(topic).await.map_err(FieldError::form)?;
    let search = Search::new(parameters)?;
    let render = |record: &_| {
        let line = line(record);
        let bytes = line.len();
        (line, bytes)
    };
    let reader = Reader::new(client, &topic, schemas);
    let found = search.run(&reader, LIMITS, render).await?;
    if let Some(cause) = found.missing.first().filter(|_| found.looked_at == 0 && found.records.is_empty()) {
        return Err(FieldError::form(cause));
    }

    let time_filter = search.range.and_then(time_filter);
    let is_held_back = reader.may_have_record(&found.held_back, time_filter.as_deref()).await;
    let unreadable = found.skipped.count;
    let is_decided = unreadable == 0 && (found.outage.is_none() || search.text.is_empty());
    let is_whole = found.ended == Ended::Complete && found.missing.is_empty() && is_decided && !is_held_back;
    let incomplete = Incomplete { looked_at: found.looked_at, offsets: found.offsets, unreadable, is_held_back };
    let end = if is_whole { String::new() } else { last_line(incomplete) };
    Ok(found.rows().concat() + &end)
}

async fn one(
    client: &Client,
    schemas: &Schemas,
    topic: &str,
    partition: &str,
    offset: &str,
) -> Result<String, FieldError> {
    let topic = client.admin().describe_topic(topic).await.map_err(FieldError::form)?;
    let reader = Reader::new(client, &topic, schemas);
    let missing = || FieldError::form(format!("there is no record at offset {offset} of partition {partition}"));
    let number = offset.parse().ok().filter(|offset| *offset < i64::MAX.unsigned_abs()).ok_or_else(missing)?;
    let partition = reader.partitions(partition)?.into_iter().next().ok_or_else(missing)?;
    reader.record(partition, Offset::new(number)).await?.map(|record| json(&record)).ok_or_else(missing)
}

/// Formats the stored bytes of a record like `tidelog consume --output json`.
fn json(readable: &Readable) -> String {
    let mut line = Vec::new();
    OutputRecord::Json.write(&readable.record, &mut line);
    String::from_utf8_lossy(&line).into_owned()
}

fn incomplete_json(Incomplete { looked_at, offsets, unreadable, is_held_back }: Incomplete) -> String {
    let counts = format!("\"looked_at\":{looked_at},\"offsets\":{offsets},\"unreadable\":{unreadable}");
    let held_back = if is_held_back { ",\"open_transaction\":true" } else { "" };
    format!("{{\"type\":\"incomplete\",{counts}{held_back}}}\n")
}

const CSV_HEADINGS: &str = "time,partition,offset,key,value,headers,encoding\r\n";

/// Formats a record as a row. Its last cell names the parts that are not written as they are.
fn csv(readable: &Readable) -> String {
    let record = &readable.record;
    let mut notes = Vec::new();
    for (name, part) in [("key", &readable.key), ("value", &readable.value)] {
        if let Part::Decoded(decoded) = part {
            notes.push(format!("{name}: decoded from {}", decoded.format()));
        }
    }
    let mut text = |name: &str, bytes: Option<&[u8]>| match bytes.map(|bytes| as_text(bytes).ok_or(bytes)) {
        Some(Ok(text)) => text.to_owned(),
        Some(Err(bytes)) => {
            notes.push(format!("{name}: hexadecimal"));
            hex(bytes)
        }
        None => {
            notes.push(format!("{name}: null"));
            String::new()
        }
    };
    let key = text("key", readable.key_bytes());
    let value = text("value", readable.value_bytes());
    let headers = record.headers.iter().map(|header| {
        let name = printable(header.key);
        format!("{name}: {}", text(&format!("header {name}"), header.value))
    });
    let parts = [("key", key), ("value", value), ("headers", headers.collect::<Vec<_>>().join("\n"))];
    notes.extend(parts.iter().filter(|(_, text)| is_formula(text)).map(|(name, _)| format!("{name}: ' added")));
    let ([key, value, headers], notes) = (parts.map(|(_, text)| cell(&text)), cell(&notes.join("; ")));
    let (time, partition, offset) = (Timestamp(record.timestamp_ms), record.partition, record.offset);
    format!("{time},{partition},{offset},{key},{value},{headers},{notes}\r\n")
}

fn incomplete_csv(Incomplete { looked_at, offsets, unreadable, is_held_back }: Incomplete) -> String {
    let unreadable = if unreadable > 0 { format!("; unreadable values: {unreadable}") } else { String::new() };
    let held_back = if is_held_back { "; an open transaction hides later records" } else { "" };
    cell(&format!("incomplete: searched {looked_at} of {offsets} offsets{unreadable}{held_back}")) + "\r\n"
}

/// Quotes text as a CSV cell. If the text starts like a formula, even after spaces, an apostrophe is prepended so that
/// spreadsheets do not evaluate it.
fn cell(text: &str) -> String {
    format!("\"{}{}\"", if is_formula(text) { "'" } else { "" }, text.replace('"', "\"\""))
}

fn is_formula(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or_default();
    let is_number = digits.parse::<f64>().is_ok() && digits.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    !is_number && (text.trim_start().starts_with(['=', '+', '-', '@']) || text.starts_with(['\t', '\r', '\n']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_never_formulas() {
        for text in ["=1+1", "+1+1", "-1+1", "@SUM(A1)", "+49301234", " =1", "\t=1", "\r=1"] {
            assert_eq!(cell(text), format!("\"'{text}\""), "{text:?}");
        }
        for text in ["", "-5", "-1.5", "a=1", "{\"a\":1}"] {
            assert_eq!(cell(text), format!("\"{}\"", text.replace('"', "\"\"")), "{text:?}");
        }
    }
}
