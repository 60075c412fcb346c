//! Reads JSON lines, and words their errors in terms of the flags of `produce`.

use bytes::Bytes;
use tidelog_proto::record_json::{self, JsonError, JsonRecord};
use tidelog_proto::text::without_bom;

use super::input_format::{InputError, InputRecord};
use crate::clock::clock;

/// Parses one line as a record. Ignores its partition unless `keeps_partition` is set.
pub(crate) fn read(line: &[u8], keeps_partition: bool) -> Result<InputRecord, InputError> {
    let JsonRecord { key, value, partition, timestamp_ms, headers } = record_json::read(line, keeps_partition, clock)?;
    Ok(InputRecord { key, value, partition, timestamp_ms, headers, ..InputRecord::default() })
}

/// Returns a record whose value is `value`, a JSON object, and whose key is the field at `path`, such as `user.id`.
pub(crate) fn keyed(value: Bytes, path: &str) -> Result<InputRecord, InputError> {
    match record_json::member(without_bom(&value), path) {
        Ok(Some(key)) => {
            Ok(InputRecord { key: key.filter(|key| !key.is_empty()), value: Some(value), ..InputRecord::default() })
        }
        Ok(None) => Err(InputError::NoKeyField { name: path.to_owned() }),
        Err(invalid @ JsonError::NotJson { .. }) => Err(invalid.into()),
        Err(_) => Err(InputError::NotAnObject),
    }
}

impl From<JsonError> for InputError {
    fn from(error: JsonError) -> Self {
        match error {
            JsonError::Field { field, expected } => Self::Field { field, expected },
            JsonError::NotJson { cause } => Self::NotJson { cause },
            JsonError::Array => Self::JsonLines { hint: "jq -c '.[]' FILE" },
            JsonError::Unfinished => Self::JsonLines { hint: "jq -c . FILE" },
            JsonError::NoValue => Self::NoValue,
            JsonError::UnknownFields { names } => Self::UnknownFields { names },
            JsonError::FieldTwice { first, second } => Self::FieldTwice { first, second },
        }
    }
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

    #[test]
    fn null_stands_for_an_absent_field() {
        let line = br#"{"value":"v","value_hex":null,"key_hex":null,"timestamp_ms":null}"#;
        assert_eq!(read(line, false), Ok(InputRecord { value: some("v"), ..InputRecord::default() }));
        assert_eq!(read(br#"{"value_hex":null}"#, false), Err(InputError::NoValue));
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
