//! Parses records from JSON objects, one in each line, as `consume --output json` and `replay --output json` write
//! them. The field names of kcat and rpk work too.

use std::fmt;

use bytes::Bytes;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::{JsonError, JsonRecord};
use crate::text::{Basis, Clock, TimeError, parse_time};

const VALUE: [&str; 2] = ["value", "payload"];
const TIMESTAMP: [&str; 3] = ["timestamp_ms", "ts", "timestamp"];

/// No topic allows half as many headers, and each takes far more memory than its text.
const HEADER_PARTS_MAX: usize = 16_384;

/// The values of `ts` that are read as seconds, like those of `timestamp`. As milliseconds, they would end in 1973.
const SECONDS: std::ops::Range<i64> = 100_000_000..100_000_000_000;

/// The fields that say where a record came from, in the output of `tidelog`, kcat and rpk.
const ORIGIN: [&str; 6] = ["topic", "offset", "tstype", "broker", "key_schema_id", "value_schema_id"];

/// The fields that `log dump`, `queue records` and `queue dlq` add to a record. They are ignored only in objects whose
/// `type` shows that origin, because other JSON often has fields of these names.
const STATUS: [&str; 12] = [
    "task",
    "state",
    "attempts",
    "member_id",
    "held_ms",
    "due_ms",
    "cause",
    "reason",
    "blocks",
    "source",
    "incomplete",
    "history",
];

/// Parses one JSON line as a record. Ignores the fields that describe where the record came from, and the partition
/// unless `keeps_partition` is set. Rejects any other field, because its contents would be lost.
///
/// # Errors
/// If the line is not a record.
pub fn read(line: &[u8], keeps_partition: bool, clock: fn() -> Clock) -> Result<JsonRecord, JsonError> {
    let mut object: Members<'_> = serde_json::from_slice(line).map_err(|error| refused(line, &error))?;
    if !object
        .0
        .iter()
        .any(|(name, json)| name == "value_hex" && json.get() != "null" || VALUE.contains(&name.as_str()))
    {
        return Err(JsonError::NoValue);
    }
    let (key, key_hex) = (object.take(&["key"])?, object.take(&["key_hex"])?);
    let (value, value_hex) = (object.take(&VALUE)?, object.take(&["value_hex"])?);
    let (time, listed) = (object.take_named(&TIMESTAMP)?, object.take(&["headers"])?);
    let partition = object.take(&["partition"])?.filter(|it| keeps_partition && it.get() != "null");
    let has_status = object.0.iter().any(is_record_type);
    object.0.retain(|member| {
        let name = member.0.as_str();
        !(ORIGIN.contains(&name) || is_record_type(member) || has_status && STATUS.contains(&name))
    });
    object.finish()?;
    let partition = partition.map(|partition| serde_json::from_str(partition.get()));
    Ok(JsonRecord {
        value: bytes("value", value, value_hex)?,
        key: bytes("key", key, key_hex)?,
        partition: partition.transpose().map_err(|_| field("partition", "a whole number"))?,
        timestamp_ms: timestamp(time, clock)?,
        headers: headers(listed)?,
    })
}

/// Returns the field of a JSON object at `path`, such as `user.id`: `None` if it is missing, `Some(None)` if it is null.
///
/// # Errors
/// If `json` is not an object.
pub fn member(json: &[u8], path: &str) -> Result<Option<Option<Bytes>>, JsonError> {
    let object: Members<'_> = serde_json::from_slice(json).map_err(|error| refused(json, &error))?;
    object.find(path).map(text).transpose()
}

/// Decodes hexadecimal text, two digits per byte; `None` if the text is invalid.
#[must_use]
pub fn read_hex(text: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let (pairs, []) = text.as_chunks::<2>() else { return None };
    pairs.iter().map(|[high, low]| Some(digit(*high)? << 4 | digit(*low)?)).collect()
}

/// Parses the timestamp of a record to milliseconds since 1970. Rejects times relative to now. Unlike the parser for
/// flags, accepts times in the first days of 1970.
#[must_use]
pub fn record_timestamp(text: &str, clock: &Clock) -> Option<i64> {
    match parse_time(text, clock) {
        Ok(time) => (time.basis != Basis::Now).then_some(time.ms),
        Err(TimeError::Early { ms }) => Some(ms),
        Err(_) => None,
    }
}

fn is_record_type((name, json): &(String, &RawValue)) -> bool {
    name == "type" && [r#""record""#, r#""dead_letter""#].contains(&json.get())
}

/// The members of a JSON object, in their order and with repeated names. They are kept as raw text, because parsing a
/// number may lose digits.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'a> Members<'a> {
    /// Removes the member that has one of `names`, and returns it with its name. Fails if there are several.
    fn take_named(&mut self, names: &[&'static str]) -> Result<Option<(&'static str, &'a RawValue)>, JsonError> {
        let mut found: Option<(&'static str, &RawValue)> = None;
        for (name, json) in &self.0 {
            let Some(&second) = names.iter().find(|known| **known == name.as_str()) else { continue };
            if let Some((first, _)) = found.replace((second, *json)) {
                return Err(JsonError::FieldTwice { first, second });
            }
        }
        self.0.retain(|(name, _)| !names.contains(&name.as_str()));
        Ok(found)
    }

    fn take(&mut self, names: &[&'static str]) -> Result<Option<&'a RawValue>, JsonError> {
        Ok(self.take_named(names)?.map(|(_, json)| json))
    }

    /// Returns the member that has the name `path`, or else the nested member that its dots lead to.
    fn find(&self, path: &str) -> Option<&'a RawValue> {
        let named = |wanted: &str| self.0.iter().rfind(|(name, _)| name == wanted).map(|(_, json)| *json);
        named(path).or_else(|| {
            let (outer, inner) = path.split_once('.')?;
            serde_json::from_str::<Self>(named(outer)?.get()).ok()?.find(inner)
        })
    }

    /// Checks that no member is left.
    fn finish(self) -> Result<(), JsonError> {
        let names: Vec<String> = self.0.into_iter().map(|(name, _)| name).collect();
        if names.is_empty() { Ok(()) } else { Err(JsonError::UnknownFields { names }) }
    }
}

impl<'a> Deserialize<'a> for Members<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'a> Visitor<'a> for Members<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(mut self, mut map: M) -> Result<Self, M::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

/// Returns the error for a line that is not an object.
fn refused(line: &[u8], error: &serde_json::Error) -> JsonError {
    match line.trim_ascii_start().first() {
        Some(b'[') => JsonError::Array,
        Some(b'{') if error.is_eof() => JsonError::Unfinished,
        Some(b'{') => JsonError::NotJson { cause: format!("{} at column {}", cause(error), error.column()) },
        _ => field("line", "a JSON object such as {\"key\": \"a\", \"value\": \"b\"}"),
    }
}

/// Returns the message of a JSON error, without its line and column numbers.
fn cause(error: &serde_json::Error) -> String {
    let message = error.to_string();
    message.split_once(" at line ").map_or(message.as_str(), |(cause, _)| cause).to_owned()
}

const fn field(field: &'static str, expected: &'static str) -> JsonError {
    JsonError::Field { field, expected }
}

/// Returns the bytes of the key or value `name`. Prefers `hex` if present, because it preserves invalid UTF-8.
fn bytes(name: &'static str, plain: Option<&RawValue>, hex: Option<&RawValue>) -> Result<Option<Bytes>, JsonError> {
    if let Some(hex) = hex.filter(|hex| hex.get() != "null") {
        let bytes = serde_json::from_str::<String>(hex.get()).ok().and_then(|hex| read_hex(hex.as_bytes()));
        return bytes.map(|bytes| Some(bytes.into())).ok_or(field(name, "two hexadecimal digits for each byte"));
    }
    plain.map_or(Ok(None), text)
}

/// Converts a JSON value to bytes. A string loses its quotes, null becomes `None`, and anything else stays raw JSON.
fn text(json: &RawValue) -> Result<Option<Bytes>, JsonError> {
    let json = json.get();
    if json != "null" && !json.starts_with('"') {
        return Ok(Some(Bytes::copy_from_slice(json.as_bytes())));
    }
    let text: Option<String> =
        serde_json::from_str(json).map_err(|error| JsonError::NotJson { cause: cause(&error) })?;
    Ok(text.map(Bytes::from))
}

fn timestamp(member: Option<(&str, &RawValue)>, clock: fn() -> Clock) -> Result<Option<i64>, JsonError> {
    let wrong = field("timestamp", "milliseconds since 1970, or a time such as 2026-03-01T06:38:00Z");
    let time = match member {
        None => return Ok(None),
        Some((_, time)) if time.get() == "null" => return Ok(None),
        Some(("timestamp", time)) => time.get(),
        Some((name, number)) => {
            let number: i64 = serde_json::from_str(number.get()).map_err(|_| wrong)?;
            return Ok(Some(if name == "ts" && SECONDS.contains(&number) { number * 1000 } else { number }));
        }
    };
    let ms = match serde_json::from_str::<String>(time) {
        Ok(text) => parse_time(&text, &clock()).ok().map(|time| time.ms),
        Err(_) => record_timestamp(time, &clock()),
    };
    ms.map(Some).ok_or(wrong)
}

/// Parses headers in any of three forms: a list of objects with `key` and `value`, one object that maps names to
/// values, or a flat list of alternating names and values.
fn headers(json: Option<&RawValue>) -> Result<Vec<(String, Option<Bytes>)>, JsonError> {
    let wrong = || field("list of headers", "such as {\"key\": ..., \"value\": ...}");
    let Some(json) = json.map(RawValue::get).filter(|json| *json != "null") else { return Ok(Vec::new()) };
    let check =
        |count| (count <= HEADER_PARTS_MAX).then_some(()).ok_or(field("number of headers", "within any topic's limit"));
    if json.starts_with('{') {
        let headers: Members<'_> = serde_json::from_str(json).map_err(|_| wrong())?;
        check(headers.0.len())?;
        return headers.0.into_iter().map(|(name, value)| Ok((name, text(value)?))).collect();
    }
    let headers: Vec<&RawValue> = serde_json::from_str(json).map_err(|_| wrong())?;
    check(headers.len())?;
    let name = |json: &RawValue| serde_json::from_str::<String>(json.get()).map_err(|_| wrong());
    if headers.iter().all(|header| header.get().starts_with('{')) {
        let header = |header: &RawValue| {
            let mut header: Members<'_> = serde_json::from_str(header.get()).map_err(|_| wrong())?;
            let key = name(header.take(&["key"])?.ok_or_else(wrong)?)?;
            let value = bytes("value", header.take(&["value"])?, header.take(&["value_hex"])?)?;
            header.0.is_empty().then_some((key, value)).ok_or(field("header", "an object with only key and value"))
        };
        return headers.into_iter().map(header).collect();
    }
    let (pairs, []) = headers.as_chunks::<2>() else { return Err(wrong()) };
    pairs.iter().map(|[key, value]| Ok((name(key)?, text(value)?))).collect()
}
