//! Parses records from bytes according to a format string.

use std::str::FromStr;

use bytes::{Buf, Bytes};
use memchr::{memchr, memmem};
use tidelog_proto::record_json::record_timestamp;
use tidelog_proto::text::Counted;

use crate::clock::clock;
use crate::format::byte_codec::{read_base64, read_hex};
use crate::format::format_parts::{Encoding, Field, FormatError, FormatParts, Part};

/// How many names of unknown fields an error shows, and how many characters of each.
const NAMES_SHOWN: usize = 10;
const NAME_CHARS_SHOWN: usize = 40;

/// The layout of an input record: its fields, and the delimiter after each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InputFormat {
    /// The bytes before the first field.
    prefix: Vec<u8>,
    /// Each field with the delimiter that follows it. The last field's delimiter ends the record.
    fields: Vec<(Field, Vec<u8>)>,
}

/// A record as parsed from the input.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InputRecord {
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub partition: Option<u32>,
    pub timestamp_ms: Option<i64>,
    pub headers: Vec<(String, Option<Bytes>)>,
    /// Whether a CSV field had a space before its opening quotation mark. The quotation mark then counts as ordinary
    /// text instead of quoting the field.
    pub has_spaced_quote: bool,
    /// Whether the value is a JSON object with the cells of a CSV row.
    pub is_row: bool,
}

/// A record that does not match the input format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InputError {
    #[error("there is no {:?} where the format has it", String::from_utf8_lossy(.expected))]
    Separator { expected: Vec<u8> },
    #[error("the {field} is not {expected}")]
    Field { field: &'static str, expected: &'static str },
    #[error("the line is not valid JSON: {cause}")]
    NotJson { cause: String },
    /// The input is JSON, but not one object in each line. `hint` is a command that converts it.
    #[error("--format json needs one object in each line; convert the input with {hint}")]
    JsonLines { hint: &'static str },
    #[error("the object has no field value; to store each line as it is, leave out --format json")]
    NoValue,
    /// The object has fields that no supported tool writes, so reading it as a record would lose them.
    #[error(
        "{} not a part of a record: {}; allowed are key, value, headers, timestamp and partition; to store each line \
         as it is, leave out --format json",
        Counted(.names.len() as u64, "field is", "fields are"),
        shown(.names)
    )]
    UnknownFields { names: Vec<String> },
    /// Two fields of an object, of the same name or of different ones, set the same part of the record.
    #[error("the object has both {first:?} and {second:?}, and one of them would be lost; remove one")]
    FieldTwice { first: &'static str, second: &'static str },
    #[error("the row has {}, not {expected}", Counted(*.found as u64, "column", "columns"))]
    Columns { found: usize, expected: usize },
    /// The first row has one column, so it probably holds a title rather than column names.
    #[error(
        "the row has {found} columns, and the first row names only 1; remove the lines above the column names, or put \
         quotation marks around text that contains separators"
    )]
    Title { found: usize },
    /// The number of columns is wrong, because a quotation mark after a space does not quote a field.
    #[error("there is a space before a quotation mark; remove it")]
    SpacedQuote,
    #[error("column {name:?} {problem}")]
    Column { name: String, problem: &'static str },
    /// A column has no name in the CSV header row. `number` counts from 1.
    #[error("the first row has no name for column {number}; remove the lines above the column names")]
    UnnamedColumn { number: usize },
    #[error(
        "the lines of the input end with CR, not LF; convert it with tr '\\r' '\\n', or store it as one record with \
         --keep-cr"
    )]
    CrOnly,
    #[error(
        "the first row has as many {:?} as {:?}; select the separator with --separator",
        char::from(.0[0]),
        char::from(.0[1])
    )]
    Ambiguous([u8; 2]),
    #[error(
        "the console's CSV is for spreadsheets, and does not hold exact records; download the records as JSON, and \
         produce them with --format json"
    )]
    Downloaded,
    #[error("the object has no field {name:?}, which --key-field names")]
    NoKeyField { name: String },
    #[error(
        "--key-field needs a JSON object in each line, or with --whole-files in each file; split an \
         array with jq -c '.[]' FILE"
    )]
    NotAnObject,
    #[error("a quotation mark is not closed before the input ends")]
    OpenQuote,
    #[error("the row has too many columns; check that the input is CSV")]
    TooWide,
    #[error(
        "the row is not UTF-8 text; save the table as \"CSV UTF-8\", or convert it with iconv -f WINDOWS-1252 -t UTF-8 \
         FILE"
    )]
    NotUtf8,
}

/// Lists the first names, in quotes.
pub(super) fn shown(names: &[String]) -> String {
    let quoted = |name: &String| format!("{:?}", name.chars().take(NAME_CHARS_SHOWN).collect::<String>());
    let rest = (names.len() > NAMES_SHOWN).then(|| "...".to_owned());
    names.iter().take(NAMES_SHOWN).map(quoted).chain(rest).collect::<Vec<_>>().join(", ")
}

impl InputFormat {
    /// Returns the default format: each line is a value.
    pub fn value_line() -> Self {
        Self { prefix: Vec::new(), fields: vec![(Field::Value(Encoding::Raw), b"\n".to_vec())] }
    }

    /// Returns the bytes that end a record.
    pub(crate) fn record_end(&self) -> &[u8] {
        self.fields.last().map_or(b"\n", |(_, end)| end)
    }

    pub fn fields(&self) -> impl Iterator<Item = &Field> {
        self.fields.iter().map(|(field, _)| field)
    }

    /// Returns whether both key and value are taken as they are, without decoding.
    pub(crate) fn has_raw_fields(&self) -> bool {
        let is_encoded = |field: &Field| match field {
            Field::Key(encoding) | Field::Value(encoding) => *encoding != Encoding::Raw,
            _ => false,
        };
        !self.fields().any(is_encoded)
    }

    /// Returns the delimiter between the first two fields, if that delimiter is a CSV separator.
    pub fn table_separator(&self) -> Option<u8> {
        match self.fields.as_slice() {
            [(_, end), _, ..] => end.iter().copied().find(|byte| b",;\t".contains(byte)),
            _ => None,
        }
    }

    /// Returns whether the format has a partition field.
    pub fn has_partition(&self) -> bool {
        self.fields.iter().any(|(field, _)| *field == Field::Partition)
    }

    /// Parses a record, which is passed without its final delimiter.
    pub fn read(&self, mut rest: Bytes) -> Result<InputRecord, InputError> {
        let separator = |expected: &[u8]| InputError::Separator { expected: expected.to_vec() };
        if !rest.starts_with(&self.prefix) {
            return Err(separator(&self.prefix));
        }
        rest.advance(self.prefix.len());
        let mut record = InputRecord::default();
        let Some(((last, _), before)) = self.fields.split_last() else { return Ok(record) };
        for (field, end) in before {
            let text = rest.split_to(find(&rest, end).ok_or_else(|| separator(end))?);
            rest.advance(end.len());
            record.set(field, text)?;
        }
        record.set(last, rest)?;
        Ok(record)
    }
}

impl InputRecord {
    /// Parses and sets a field.
    pub fn set(&mut self, field: &Field, text: Bytes) -> Result<(), InputError> {
        let refused = |field, expected| InputError::Field { field, expected };
        match field {
            Field::Key(encoding) => {
                let key = decoded(text, *encoding).map_err(|expected| refused("key", expected))?;
                self.key = key.filter(|key| !key.is_empty());
            }
            Field::Value(encoding) => {
                self.value = decoded(text, *encoding).map_err(|expected| refused("value", expected))?;
            }
            Field::Partition => {
                let partition = str::from_utf8(&text).ok().and_then(|text| text.trim().parse().ok());
                self.partition = Some(partition.ok_or(refused("partition", "a whole number"))?);
            }
            Field::Timestamp | Field::IsoTimestamp => {
                let at = str::from_utf8(&text).ok().and_then(|text| record_timestamp(text, &clock()));
                let expected = "a time such as 1772347080000 (milliseconds since 1970) or 2026-03-01T06:38:00Z";
                self.timestamp_ms = Some(at.ok_or(refused("timestamp", expected))?);
            }
            Field::Header(name) => self.headers.push((name.clone(), Some(text))),
            // Not reached: an input format with these fields is rejected when it is parsed.
            Field::Topic | Field::Offset => {}
        }
        Ok(())
    }
}

/// Decodes a key or value. On failure, returns a description of the expected input.
fn decoded(text: Bytes, encoding: Encoding) -> Result<Option<Bytes>, &'static str> {
    match encoding {
        Encoding::Raw => Ok(Some(text)),
        Encoding::Hex => read_hex(&text).map(|bytes| Some(bytes.into())).ok_or("two hexadecimal digits for each byte"),
        Encoding::Base64 => read_base64(&text).map(|bytes| Some(bytes.into())).ok_or("base64 with its padding"),
        Encoding::Json => match serde_json::from_slice(&text) {
            Ok(serde_json::Value::String(string)) => Ok(Some(string.into())),
            Ok(serde_json::Value::Null) => Ok(None),
            _ => Err("a JSON string, or null"),
        },
    }
}

/// Returns the position of the first `part` in `bytes`.
pub fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    match part {
        [byte] => memchr(*byte, bytes),
        part => memmem::find(bytes, part),
    }
}

impl FromStr for InputFormat {
    type Err = FormatError;

    fn from_str(text: &str) -> Result<Self, FormatError> {
        let mut format = Self { prefix: Vec::new(), fields: Vec::new() };
        for part in text.parse::<FormatParts>()?.0 {
            match part {
                Part::Literal(bytes) => match format.fields.last_mut() {
                    None => format.prefix = bytes,
                    Some((_, end)) => *end = bytes,
                },
                Part::Field(field) => {
                    if format.fields.last().is_some_and(|(_, end)| end.is_empty()) {
                        return Err(FormatError::Adjacent);
                    }
                    format.check(&field)?;
                    format.fields.push((field, Vec::new()));
                }
            }
        }
        match format.fields.last_mut() {
            None => return Err(FormatError::NoField),
            Some((_, end)) if end.is_empty() => end.push(b'\n'),
            Some(_) => {}
        }
        Ok(format)
    }
}

impl InputFormat {
    fn check(&self, field: &Field) -> Result<(), FormatError> {
        let name = match field {
            Field::Topic => return Err(FormatError::NotForInput { field: "%t" }),
            Field::Offset => return Err(FormatError::NotForInput { field: "%o" }),
            Field::Header(_) => return Ok(()),
            Field::Key(_) => "%k",
            Field::Value(_) => "%v",
            Field::Partition => "%p",
            Field::Timestamp | Field::IsoTimestamp => "%T",
        };
        let same = |(other, _): &(Field, Vec<u8>)| std::mem::discriminant(other) == std::mem::discriminant(field);
        if self.fields.iter().any(same) { Err(FormatError::Twice { field: name }) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &'static str) -> Option<Bytes> {
        Some(Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn records_are_parsed_by_the_format() {
        for (format, input, key, value) in [
            ("%v", "a:b", None, bytes("a:b")),
            ("%v\\n", "", None, bytes("")),
            ("%k:%v", "k:v:w", bytes("k"), bytes("v:w")),
            ("%k\\t%v\\n", "\tv", None, bytes("v")),
            ("<%k, %v>\\0", "<a, b", bytes("a"), bytes("b")),
            ("%k{hex} %v{base64}", "6b31 Zm9v", bytes("k1"), bytes("foo")),
            ("%v{json}", r#""a\nb""#, None, bytes("a\nb")),
            ("%v{json}", "null", None, None),
        ] {
            let record = format.parse::<InputFormat>().unwrap().read(input.into()).unwrap();
            assert_eq!((record.key, record.value), (key, value), "{format} {input}");
        }
        let record = "%p %T %h{a}=%v".parse::<InputFormat>().unwrap().read(b"3 1000 x=\xff"[..].into()).unwrap();
        let expected = InputRecord {
            key: None,
            value: Some(Bytes::from_static(b"\xff")),
            partition: Some(3),
            timestamp_ms: Some(1000),
            headers: vec![("a".to_owned(), Some(Bytes::from_static(b"x")))],
            ..InputRecord::default()
        };
        assert_eq!(record, expected);
    }

    #[test]
    fn a_record_ends_with_the_last_literal_or_a_line_break() {
        for (format, end) in [("%v", &b"\n"[..]), ("%v\\0", b"\0"), ("%k %v\\r\\n", b"\r\n"), ("%k %v", b"\n")] {
            assert_eq!(format.parse::<InputFormat>().unwrap().record_end(), end, "{format}");
        }
        assert_eq!("%v\\n".parse(), Ok(InputFormat::value_line()));
    }

    #[test]
    fn formats_that_are_not_for_input_are_rejected() {
        for (format, expected) in [
            ("%k%v", "nothing separates two fields"),
            ("%t %v", "%t is only for output"),
            ("%o %v", "%o is only for output"),
            ("%v %v{hex}", "%v is used twice"),
            ("text", "no field such as %v"),
            ("", "the format is empty"),
            ("%q", "%q is not a field"),
        ] {
            let error = format.parse::<InputFormat>().unwrap_err().to_string();
            assert!(error.contains(expected), "{format}: {error}");
        }
    }

    #[test]
    fn records_that_break_the_format_are_rejected() {
        for (format, input, expected) in [
            ("%k:%v", "no separator", "there is no \":\" where"),
            ("<%v", "v", "there is no \"<\" where"),
            ("%v{hex}", "abc", "the value is not two hexadecimal digits"),
            ("%k{base64} %v", "? v", "the key is not base64"),
            ("%v{json}", "{}", "the value is not a JSON string"),
            ("%p %v", "-1 v", "the partition is not a whole number"),
            ("%T %v", "-1h v", "the timestamp is not a time such as"),
            ("%T %v", "1700000000123456 v", "the timestamp is not a time such as"),
        ] {
            let error = format.parse::<InputFormat>().unwrap().read(input.into()).unwrap_err().to_string();
            assert!(error.contains(expected), "{format} {input}: {error}");
        }
    }
}
