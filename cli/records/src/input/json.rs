//! Parses records from JSON objects, one in each line, as `consume --output json` and `replay --output json` write
//! them. The field names of kcat and rpk work too.

use std::fmt;

use bytes::Bytes;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use tidelog_proto::text::parse_time;

use crate::clock::clock;
use crate::format::byte_codec::read_hex;
use crate::input::input_format::{InputError, InputRecord, record_timestamp};

const VALUE: [&str; 2] = ["value", "payload"];
const TIMESTAMP: [&str; 3] = ["timestamp_ms", "ts", "timestamp"];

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
pub(crate) fn read(line: &[u8], keeps_partition: bool) -> Result<InputRecord, InputError> {
    let mut object: Members<'_> = serde_json::from_slice(line).map_err(|error| refused(line, &error))?;
    if !object.0.iter().any(|(name, _)| name == "value_hex" || VALUE.contains(&name.as_str())) {
        return Err(InputError::NoValue);
    }
    let (key, key_hex) = (object.take(&["key"])?, object.take(&["key_hex"])?);
    let (value, value_hex) = (object.take(&VALUE)?, object.take(&["value_hex"])?);
    let (time, listed) = (object.take_named(&TIMESTAMP)?, object.take(&["headers"])?);
    let partition = object.take(&["partition"])?.filter(|_| keeps_partition);
    let has_status = object.0.iter().any(is_record_type);
    object.0.retain(|member| {
        let name = member.0.as_str();
        !(ORIGIN.contains(&name) || is_record_type(member) || has_status && STATUS.contains(&name))
    });
    object.finish()?;
    let partition = partition.map(|partition| serde_json::from_str(partition.get()));
    Ok(InputRecord {
        value: bytes("value", value, value_hex)?,
        key: bytes("key", key, key_hex)?,
        partition: partition.transpose().map_err(|_| field("partition", "a whole number"))?,
        timestamp_ms: timestamp(time)?,
        headers: headers(listed)?,
        ..InputRecord::default()
    })
}

/// Returns a record whose value is `value`, a JSON object, and whose key is the field at `path`, such as `user.id`.
pub(crate) fn keyed(value: Bytes, path: &str) -> Result<InputRecord, InputError> {
    let json = value.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&value);
    let object: Members<'_> = serde_json::from_slice(json).map_err(|error| match refused(json, &error) {
        invalid @ InputError::NotJson { .. } => invalid,
        _ => InputError::NotAnObject,
    })?;
    let key = text(object.find(path).ok_or_else(|| InputError::NoKeyField { name: path.to_owned() })?)?;
    Ok(InputRecord { key: key.filter(|key| !key.is_empty()), value: Some(value), ..InputRecord::default() })
}

fn is_record_type((name, json): &(String, &RawValue)) -> bool {
    name == "type" && [r#""record""#, r#""dead_letter""#].contains(&json.get())
}

/// The members of a JSON object, in their order and with repeated names. They are kept as raw text, because parsing a
/// number may lose digits.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'a> Members<'a> {
    /// Removes the member that has one of `names`, and returns it with its name. Fails if there are several.
    fn take_named(&mut self, names: &[&'static str]) -> Result<Option<(&'static str, &'a RawValue)>, InputError> {
        let mut found: Option<(&'static str, &RawValue)> = None;
        for (name, json) in &self.0 {
            let Some(&second) = names.iter().find(|known| **known == name.as_str()) else { continue };
            if let Some((first, _)) = found.replace((second, *json)) {
                return Err(InputError::FieldTwice { first, second });
            }
        }
        self.0.retain(|(name, _)| !names.contains(&name.as_str()));
        Ok(found)
    }

    fn take(&mut self, names: &[&'static str]) -> Result<Option<&'a RawValue>, InputError> {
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
    fn finish(self) -> Result<(), InputError> {
        let names: Vec<String> = self.0.into_iter().map(|(name, _)| name).collect();
        if names.is_empty() { Ok(()) } else { Err(InputError::UnknownFields { names }) }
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
fn refused(line: &[u8], error: &serde_json::Error) -> InputError {
    match line.trim_ascii_start().first() {
        Some(b'[') => InputError::JsonLines { hint: "jq -c '.[]' FILE" },
        Some(b'{') if error.is_eof() => InputError::JsonLines { hint: "jq -c . FILE" },
        Some(b'{') => InputError::NotJson { cause: format!("{} at column {}", cause(error), error.column()) },
        _ => field("line", "a JSON object such as {\"key\": \"a\", \"value\": \"b\"}"),
    }
}

/// Returns the message of a JSON error, without its line and column numbers.
fn cause(error: &serde_json::Error) -> String {
    let message = error.to_string();
    message.split_once(" at line ").map_or(message.as_str(), |(cause, _)| cause).to_owned()
}

const fn field(field: &'static str, expected: &'static str) -> InputError {
    InputError::Field { field, expected }
}

/// Returns the bytes of the key or value `name`. Prefers `hex` if present, because it preserves invalid UTF-8.
fn bytes(name: &'static str, plain: Option<&RawValue>, hex: Option<&RawValue>) -> Result<Option<Bytes>, InputError> {
    if let Some(hex) = hex {
        let bytes = serde_json::from_str::<String>(hex.get()).ok().and_then(|hex| read_hex(hex.as_bytes()));
        return bytes.map(|bytes| Some(bytes.into())).ok_or(field(name, "two hexadecimal digits for each byte"));
    }
    plain.map_or(Ok(None), text)
}

/// Converts a JSON value to bytes. A string loses its quotes, null becomes `None`, and anything else stays raw JSON.
fn text(json: &RawValue) -> Result<Option<Bytes>, InputError> {
    let json = json.get();
    if json != "null" && !json.starts_with('"') {
        return Ok(Some(Bytes::copy_from_slice(json.as_bytes())));
    }
    let text: Option<String> =
        serde_json::from_str(json).map_err(|error| InputError::NotJson { cause: cause(&error) })?;
    Ok(text.map(Bytes::from))
}

fn timestamp(member: Option<(&str, &RawValue)>) -> Result<Option<i64>, InputError> {
    let wrong = field("timestamp", "milliseconds since 1970, or a time such as 2026-03-01T06:38:00Z");
    let time = match member {
        None => return Ok(None),
        Some(("timestamp", time)) => time.get(),
        Some((name, number)) => {
            let number: i64 = serde_json::from_str(number.get()).map_err(|_| wrong)?;
            return Ok(Some(if name == "ts" && SECONDS.contains(&number) { number * 1000 } else { number }));
        }
    };
    let ms = match serde_json::from_str::<Option<String>>(time) {
        Ok(None) => return Ok(None),
        Ok(Some(text)) => parse_time(&text, &clock()).ok().map(|time| time.ms),
        Err(_) => record_timestamp(time),
    };
    ms.map(Some).ok_or(wrong)
}

/// Parses headers in any of three forms: a list of objects with `key` and `value`, one object that maps names to
/// values, or a flat list of alternating names and values.
fn headers(json: Option<&RawValue>) -> Result<Vec<(String, Option<Bytes>)>, InputError> {
    let wrong = || field("list of headers", "such as {\"key\": ..., \"value\": ...}");
    let Some(json) = json.map(RawValue::get).filter(|json| *json != "null") else { return Ok(Vec::new()) };
    if json.starts_with('{') {
        let headers: Members<'_> = serde_json::from_str(json).map_err(|_| wrong())?;
        return headers.0.into_iter().map(|(name, value)| Ok((name, text(value)?))).collect();
    }
    let headers: Vec<&RawValue> = serde_json::from_str(json).map_err(|_| wrong())?;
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

#[cfg(test)]
mod tests {
    use super::*;

    fn some(text: &'static str) -> Option<Bytes> {
        Some(Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn objects_of_kcat_rpk_and_tidelog_are_parsed() {
        let expected = InputRecord {
            key: some("k"),
            value: some("v"),
            partition: None,
            timestamp_ms: Some(1000),
            headers: vec![("a".to_owned(), some("1")), ("b".to_owned(), None)],
            ..InputRecord::default()
        };
        for line in [
            concat!(
                r#"{"topic":"t","partition":3,"offset":9,"timestamp_ms":1000,"key":"k","value":"v","#,
                r#""headers":[{"key":"a","value":"1"},{"key":"b","value":null}]}"#
            ),
            concat!(
                r#"{"topic":"t","partition":3,"offset":9,"tstype":"create","ts":1000,"broker":1,"key":"k","payload":"v","#,
                r#""headers":["a","1","b",null]}"#
            ),
            r#"{"timestamp":"1970-01-01T00:00:01Z","key":"k","value":"v","headers":{"a":"1","b":null}}"#,
            concat!(
                r#"{"timestamp":1000,"key_hex":"6b","key":"?","value_hex":"76","#,
                r#""headers":[{"key":"a","value":"?","value_hex":"31"},{"key":"b"}]}"#
            ),
        ] {
            assert_eq!(read(line.as_bytes(), false), Ok(expected.clone()), "{line}");
        }
        assert_eq!(read(br#"{"value":null,"partition":3}"#, true).unwrap().partition, Some(3));
        assert_eq!(read(br#"{"value":{"n":1}}"#, true).unwrap().value, some(r#"{"n":1}"#));
    }

    /// Regression test: `ts` in seconds became a time in January 1970.
    #[test]
    fn a_time_in_seconds_is_recognized_unless_the_field_names_its_unit() {
        for (time, expected_ms) in [
            (r#""ts":1772347080"#, 1_772_347_080_000),
            (r#""ts":1772347080001"#, 1_772_347_080_001),
            (r#""timestamp":1772347080"#, 1_772_347_080_000),
            (r#""timestamp_ms":1772347080"#, 1_772_347_080),
        ] {
            let record = read(format!(r#"{{"value":1,{time}}}"#).as_bytes(), false).unwrap();
            assert_eq!(record.timestamp_ms, Some(expected_ms), "{time}");
        }
    }

    /// Regression test: large numbers were rounded, and members were reordered.
    #[test]
    fn numbers_and_objects_keep_their_raw_json() {
        let (number, object) = ("12345678901234567890123", r#"{"b": 3.50, "a": [0.12345678901234567890]}"#);
        let line = format!(r#"{{"key": {number}, "value": {object}, "headers": {{"n": {number}}}}}"#);
        let record = read(line.as_bytes(), false).unwrap();
        assert_eq!((record.key, record.value), (some(number), some(object)));
        assert_eq!(record.headers, [("n".to_owned(), some(number))]);
    }

    /// Regression test: the last of several headers of one name replaced the others.
    #[test]
    fn headers_in_an_object_keep_their_order_and_repetitions() {
        let record = read(br#"{"value":1,"headers":{"b":"1","a":"2","b":"3"}}"#, false).unwrap();
        assert_eq!(record.headers, [("b", "1"), ("a", "2"), ("b", "3")].map(|(name, it)| (name.to_owned(), some(it))));
    }

    #[test]
    fn invalid_records_are_rejected_with_the_cause() {
        for (line, expected) in [
            (r#"{"user":1}"#, "leave out --format json"),
            ("[", "jq -c '.[]' FILE"),
            ("[1]", "jq -c '.[]' FILE"),
            ("{", "jq -c . FILE"),
            ("text", "the line is not a JSON object"),
            (r#"{"value":NaN}"#, "the line is not valid JSON: expected value at column 10"),
            (r#"{"value":1,}"#, "the line is not valid JSON: trailing comma at column 12"),
            (r#"{"value":"\ud800"}"#, "the line is not valid JSON: "),
            (r#"{"value":1,"timestamp":"soon"}"#, "the timestamp is not"),
            (r#"{"value":1,"timestamp_ms":"1"}"#, "the timestamp is not"),
            (r#"{"value_hex":"1"}"#, "the value is not"),
            (r#"{"value":1,"headers":["a"]}"#, "the list of headers is not such as"),
            (r#"{"value":1,"partition":-1}"#, "the partition is not"),
        ] {
            let message = read(line.as_bytes(), true).unwrap_err().to_string();
            assert!(message.contains(expected), "{line}: {message}");
        }
    }

    #[test]
    fn a_field_of_the_value_becomes_the_key() {
        let line = r#"{"id": 12345678901234567890, "user": {"name": "Zo\u00eb"}, "a.b": "x", "none": null}"#;
        let key = |line: &'static str, path| {
            let record = keyed(line.into(), path).map_err(|error| error.to_string())?;
            assert_eq!(record.value, some(line));
            Ok::<_, String>(record.key)
        };
        let keys = ["id", "user.name", "a.b", "none"].map(|path| key(line, path).unwrap());
        assert_eq!(keys, [some("12345678901234567890"), some("Zoë"), some("x"), None]);
        for (line, expected) in [(line, "no field \"id.x\""), ("{", "with --whole-files"), ("{,}", "not valid JSON")] {
            assert!(key(line, "id.x").unwrap_err().contains(expected), "{line}");
        }
    }
}
