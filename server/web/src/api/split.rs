//! Splits the body of a write into records.

mod json_texts;

use std::collections::BTreeMap;

use bytes::Bytes;
use tidelog_client::ErrorCode;
use tidelog_proto::queue::MESSAGE_ID;
use tidelog_proto::record_json::{self, JsonError, JsonRecord};
use tidelog_proto::text::without_bom;
use tokio::task::consume_budget;

use super::{Call, body};
use crate::cluster::write::bytes_of;
use crate::cursor::clock;
use crate::failure::{Failure, Result, ensure, invalid};
use crate::query::Query;

const RECORDS_MAX: usize = 100_000;
const HEADERS_MAX: usize = 500_000;

/// The most values of a request with `split`, stored or skipped. The largest body reaches it with lines of 67 bytes.
const VALUES_MAX: usize = 250_000;

/// How many of the values that `on_invalid=skip` leaves out have their cause in the answer.
const CAUSES_MAX: usize = 1000;

/// A value counts as at least this much of a body, because a line of two bytes takes far more as a record.
const VALUE_BYTES_MIN: usize = 64;

/// The most levels of `key_field`. They are limited, because each level parses a part of the value again.
const KEY_FIELD_DEPTH_MAX: usize = 16;

/// How a body holds its records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// The body is one value.
    Whole,
    /// Each line is a value.
    Lines,
    /// Each JSON text is a value, or an array of values.
    Json,
    /// Each JSON text describes a record.
    RecordLines,
    /// Each JSON text describes a record, or is an array of such descriptions.
    RecordArray,
}

/// The records of a request.
#[derive(Default)]
pub(super) struct Records {
    pub(super) records: Vec<JsonRecord>,
    /// Where each record is in the body. Empty if the body is one value.
    pub(super) locations: Vec<Location>,
    /// Whether an invalid record is left out, instead of failing the request.
    pub(super) skips_invalid: bool,
    pub(super) skipped_count: usize,
    /// Why the first records were left out, by their numbers.
    pub(super) causes: BTreeMap<usize, Failure>,
}

/// Where a record is in a body: its line, and its item if an array begins in that line. Both count from 1.
#[derive(Clone, Copy)]
pub(super) struct Location {
    line: usize,
    item: Option<usize>,
    /// How many records precede this one, with those that are left out.
    pub(super) number: usize,
}

/// Collects the records of one body.
pub(super) struct Splitter {
    pub(super) form: Form,
    key_field: Option<String>,
    keeps_partitions: bool,
    /// What the parameters add to each record.
    common: JsonRecord,
    found: Records,
    header_count: usize,
}

impl Form {
    pub(super) const fn bytes_max(self) -> usize {
        if self.is_split() { body::SPLIT_BYTES_MAX } else { body::BYTES_MAX }
    }

    /// Checks whether the parameter `split` has chosen this form.
    const fn is_split(self) -> bool {
        matches!(self, Self::Lines | Self::Json)
    }
}

impl Location {
    pub(super) fn explain(self, failure: Failure) -> Failure {
        match self.item {
            Some(item) => failure.at(&format_args!("item {item} of the array in line {}", self.line)),
            None => failure.at(&format_args!("line {}", self.line)),
        }
    }
}

impl Records {
    /// With `on_invalid=skip`, leaves out the records that `check` finds invalid.
    pub(super) fn skip_invalid(&mut self, check: impl Fn(&JsonRecord) -> Result<()>) -> Result<()> {
        if !self.skips_invalid {
            return Ok(());
        }
        for (record, location) in std::mem::take(&mut self.records).into_iter().zip(std::mem::take(&mut self.locations))
        {
            match check(&record) {
                Err(failure) if matches!(failure.status, 400 | 413) && failure.code != ErrorCode::InvalidTopic => {
                    self.skip(location, failure)?;
                }
                _ => {
                    self.records.push(record);
                    self.locations.push(location);
                }
            }
        }
        Ok(())
    }

    /// Notes why a record is left out, or fails if it may not be.
    fn skip(&mut self, location: Location, failure: Failure) -> Result<()> {
        let failure = location.explain(failure);
        if !self.skips_invalid {
            return Err(failure);
        }
        self.skipped_count += 1;
        if self.causes.len() < CAUSES_MAX {
            self.causes.insert(location.number, failure);
        }
        Ok(())
    }

    /// Counts the records, with those that are left out.
    const fn count(&self) -> usize {
        self.records.len() + self.skipped_count
    }
}

impl Splitter {
    /// Takes the parameters. `usual` is the form without `split`.
    pub(super) fn new(query: &mut Query, usual: Form, common: JsonRecord) -> Result<Self> {
        let form = match query.text("split")?.as_deref() {
            None => usual,
            Some("lines") => Form::Lines,
            Some("json") => Form::Json,
            Some(_) => return Err(invalid("split must be lines or json")),
        };
        let skips_invalid = match query.text("on_invalid")?.as_deref() {
            None | Some("fail") => false,
            Some("skip") => true,
            Some(_) => return Err(invalid("on_invalid must be fail or skip")),
        };
        ensure!(!skips_invalid || form.is_split(), "on_invalid=skip needs split");

        let key_field = query.text("key_field")?;
        let keeps_partitions = !query.flag("repartition")?;
        let has_values = matches!(form, Form::Whole | Form::Lines | Form::Json);
        ensure!(has_values || key_field.is_none(), "key_field needs values instead of records; add split=json");
        ensure!(keeps_partitions || !has_values, "repartition needs records that name their partitions");
        ensure!(
            key_field.as_ref().is_none_or(|path| path.split('.').count() <= KEY_FIELD_DEPTH_MAX),
            "key_field has at most {KEY_FIELD_DEPTH_MAX} parts"
        );
        ensure!(
            form == Form::Whole || common.headers.iter().all(|(name, _)| name != MESSAGE_ID),
            "a queue would drop all lines but one with this message_id; give each line the header {MESSAGE_ID}"
        );

        let found = Records { skips_invalid, ..Records::default() };
        Ok(Self { form, key_field, keeps_partitions, common, found, header_count: 0 })
    }

    pub(super) async fn split(mut self, call: &mut Call<'_>, body: Bytes) -> Result<Records> {
        match self.form {
            Form::Whole => self.add(self.of_value(body)?)?,
            Form::Lines => self.add_lines(call, &body).await?,
            Form::Json | Form::RecordLines | Form::RecordArray => self.add_json(call, &body).await?,
        }
        // With `split`, a body without records is accepted, because a log shipper would retry a refused blank line
        // forever.
        ensure!(self.form.is_split() || !self.found.records.is_empty(), "the body has no records");
        Ok(self.found)
    }

    /// Adds each line that is not blank. Logs mix encodings, so a line may have any bytes.
    async fn add_lines(&mut self, call: &mut Call<'_>, body: &Bytes) -> Result<()> {
        self.check_plain(body)?;
        let line_end = line_end(body);
        for (line, bytes) in (1..).zip(body.split(|byte| *byte == line_end)) {
            let mut bytes = without_bom(bytes);
            while let Some(shorter) = bytes.strip_suffix(b"\r") {
                bytes = shorter;
            }
            if !bytes.trim_ascii().is_empty() {
                self.add_at(line, None, self.of_value(body.slice_ref(bytes)))?;
            }
            self.pay(call).await?;
        }
        Ok(())
    }

    /// Adds the JSON texts of a body.
    async fn add_json(&mut self, call: &mut Call<'_>, body: &Bytes) -> Result<()> {
        if !self.found.skips_invalid {
            return self.add_series(call, body, body::text(body)?.as_bytes(), 1).await;
        }
        self.check_plain(body)?;
        let line_end = line_end(body);
        let mut line = 1;
        for (lines, checked) in json_texts::Lines::new(body, line_end) {
            match checked {
                Ok(()) => self.add_series(call, body, lines, line).await?,
                Err(failure) => self.add_at(line, None, Err(failure))?,
            }
            line += count_lines(lines, line_end);
            self.pay(call).await?;
        }
        Ok(())
    }

    /// Adds a series of JSON texts, which is a part of `body` that begins in `line`.
    async fn add_series(&mut self, call: &mut Call<'_>, body: &Bytes, series: &[u8], mut line: usize) -> Result<()> {
        let mut counted = 0;
        for text in json_texts::texts(series) {
            let (start, json) = text.map_err(|error| invalid(error).at(&"the body is not valid JSON"))?;
            line += count_lines(&series[counted..start], b'\n');
            counted = start;
            if json.starts_with(b"[") && self.form != Form::RecordLines {
                for (item, json) in (1..).zip(json_texts::array_items(json)) {
                    self.add_at(line, Some(item), self.of_json(body, json))?;
                    self.pay(call).await?;
                }
            } else {
                self.add_at(line, None, self.of_json(body, json))?;
            }
            self.pay(call).await?;
        }
        Ok(())
    }

    /// Refuses a body that is compressed, or in UTF-16.
    fn check_plain(&self, body: &[u8]) -> Result<()> {
        // Compressed and UTF-16 bodies contain zero bytes. In a body without one, only the first line is invalid, and
        // can be skipped.
        let may_be_encoded = !self.found.skips_invalid || body.contains(&0);
        // Four leading zeros are not UTF-32, but a log file that was truncated while a program was writing to it.
        if may_be_encoded && !body.starts_with(&[0; 4]) { body::check_plain(body) } else { Ok(()) }
    }

    /// Counts the values so far in the broker's budget, and lets other tasks run.
    async fn pay(&self, call: &mut Call<'_>) -> Result<()> {
        if self.form.is_split() {
            call.count_body_as(self.found.count() * VALUE_BYTES_MIN)?;
        }
        consume_budget().await;
        Ok(())
    }

    /// Returns the record for `json`, which is a part of `body`.
    fn of_json(&self, body: &Bytes, json: &[u8]) -> Result<JsonRecord> {
        if self.form != Form::Json {
            return record_json::read(json, self.keeps_partitions, clock).map_err(refused_record);
        }
        ensure!(str::from_utf8(json).is_ok(), "the value is not UTF-8; split=lines stores any bytes");
        if json.starts_with(b"\"") {
            return self.of_value(serde_json::from_slice::<String>(json).map_err(invalid)?.into());
        }
        self.of_value(body.slice_ref(json))
    }

    fn of_value(&self, value: Bytes) -> Result<JsonRecord> {
        let mut key = None;
        if let Some(path) = &self.key_field {
            let json = without_bom(&value);
            key = record_json::member(json, path).ok().flatten().flatten();
            ensure!(
                key.is_some() || self.common.key.is_some(),
                "the value is not a JSON object with the field {path:?}, or that is null, or the value is not UTF-8; \
                 the parameter key gives such values a key"
            );
        }
        Ok(JsonRecord { key, value: Some(value), ..JsonRecord::default() })
    }

    fn add_at(&mut self, line: usize, item: Option<usize>, record: Result<JsonRecord>) -> Result<()> {
        let location = Location { line, item, number: self.found.count() };
        let count_max = if self.form.is_split() { VALUES_MAX } else { RECORDS_MAX };
        ensure!(location.number < count_max, 413, BatchTooLarge, "a request has at most {count_max} records");
        match record {
            Ok(record) => {
                self.found.locations.push(location);
                self.add(record)
            }
            Err(failure) => self.found.skip(location, failure),
        }
    }

    fn add(&mut self, mut record: JsonRecord) -> Result<()> {
        record.key = record.key.or_else(|| self.common.key.clone());
        record.partition = record.partition.or(self.common.partition);
        record.headers = [&self.common.headers[..], &record.headers].concat();
        self.header_count += record.headers.len();
        self.found.records.push(record);
        let count = self.found.records.len();
        ensure!(
            self.header_count <= HEADERS_MAX,
            413,
            BatchTooLarge,
            "a request has at most {HEADERS_MAX} headers of records"
        );
        let bytes_max = self.form.bytes_max();
        ensure!(
            count * bytes_of(&self.common) <= bytes_max,
            413,
            BatchTooLarge,
            "the parameters add more than {bytes_max} bytes to the lines"
        );
        Ok(())
    }
}

fn refused_record(error: JsonError) -> Failure {
    const ADVICE: &str = "to store each object as a value, add the parameter split=json";
    match error {
        JsonError::NoValue => invalid(format!("the object has no field value; {ADVICE}")),
        JsonError::Array => invalid(format!("the text is an array; send records to records.json, or, {ADVICE}")),
        JsonError::UnknownFields { .. } => invalid(format!("{error}; {ADVICE}")),
        other => invalid(other),
    }
}

/// Within lines that end with LF, a CR is text, as in a progress bar.
fn line_end(body: &[u8]) -> u8 {
    if body.contains(&b'\n') { b'\n' } else { b'\r' }
}

fn count_lines(bytes: &[u8], line_end: u8) -> usize {
    bytes.split(|byte| *byte == line_end).count() - 1
}
