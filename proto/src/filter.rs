//! Filters: expressions that select records, evaluated by brokers and clients.
//!
//! The language is small, because brokers must bound the time and memory that a filter takes. Brokers send whole
//! batches, which may include records that do not match, so clients apply the filter again.
//!
//! ```text
//! header.region == "eu" && (key ~ "^order-" || timestamp >= 1767225600000) && !header.test
//! ```
//!
//! - `key`, `value`, `timestamp`, `header.NAME`, `header["any name"]`: a field of the record. The timestamp is in
//!   milliseconds since 1970
//! - `value.NAME`, `value.NAME.0.NAME`, `value["any name"]`: a part of a JSON value, which may be in the frame of a
//!   schema registry
//! - `== != < <= > >=` with a text or a number: a comparison. With a number, fields are compared as numbers; `< <= >
//!   >=` also treat a quoted number as a number
//! - `timestamp` with a time, such as `"2026-03-01T06:38:00Z"` or `"-1h"`: see [`parse_time`]
//! - `~` with a text: the field contains a match of the regular expression
//! - a field alone: the record has the field
//! - `&&`, `||`, `!`, parentheses: as in most languages
//!
//! If a header occurs several times, one match is enough. A missing field matches no comparison except `!=`. The same
//! holds for a non-numeric field that is compared with a number.

mod error;
mod json_part;

use std::cmp::Ordering;
use std::ops::Range;
use std::str::FromStr;
use std::time::{SystemTime, UNIX_EPOCH};

use regex::bytes::{Regex, RegexBuilder};

pub use self::error::FilterError;
use self::json_part::json_part;
use crate::batch::{Record, RecordView};
use crate::text::{Clock, TimeError, parse_time};

/// The maximum length of an expression in bytes.
const BYTES_MAX: usize = 4096;

/// The maximum nesting of parentheses and negations.
const DEPTH_MAX: usize = 32;

/// The maximum number of JSON paths, such as `value.user.id`, in a filter. Evaluating each one parses the whole value.
const PARTS_MAX: usize = 16;

/// The maximum size of a compiled regular expression.
const PATTERN_BYTES_MAX: usize = 256 * 1024;

/// A parsed filter expression.
#[derive(Clone, Debug)]
pub struct Filter {
    text: String,
    expression: Expression,
}

#[derive(Clone, Debug)]
enum Expression {
    All(Vec<Expression>),
    Any(Vec<Expression>),
    Not(Box<Expression>),
    Has(Field),
    Compare(Field, Comparison, Literal),
    Matches(Field, Regex),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Field {
    Key,
    /// The part of the record's JSON value at this path, or the whole value if the path is empty.
    Value(Vec<String>),
    Timestamp,
    Header(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    AtMost,
    More,
    AtLeast,
}

#[derive(Clone, Debug, PartialEq)]
enum Literal {
    Text(String),
    Number(Number),
    /// A quoted number after `<`, `<=`, `>` or `>=`. It is compared numerically if the field is a number, otherwise as
    /// text.
    QuotedNumber(String, Number),
}

/// A number in a comparison. Integers are not converted to floats, so that 64-bit ids compare exactly.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Number {
    Integer(i128),
    Float(f64),
}

impl Number {
    fn read(text: &str) -> Option<Self> {
        let float = || text.parse().ok().filter(|number: &f64| number.is_finite()).map(Self::Float);
        text.parse().ok().map(Self::Integer).or_else(float)
    }

    fn order(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Integer(one), Self::Integer(other)) => Some(one.cmp(&other)),
            (one, other) => one.float().partial_cmp(&other.float()),
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "the other number is not exact either")]
    fn float(self) -> f64 {
        match self {
            Self::Integer(number) => number as f64,
            Self::Float(number) => number,
        }
    }
}

impl Filter {
    /// Parses an expression. Times are resolved to milliseconds since 1970 right away, so that a relative time keeps
    /// its meaning later. [`Filter::as_str`] shows the resolved times too.
    ///
    /// # Errors
    ///
    /// [`FilterError`] if the expression is invalid.
    pub fn parse(text: &str, clock: &Clock) -> Result<Self, FilterError> {
        if text.len() > BYTES_MAX {
            return Err(FilterError::TooLong { bytes: text.len() });
        }
        let mut reader = Reader { text, at: 0, parts: 0, clock, times: Vec::new() };
        let expression = reader.any(0)?;
        reader.skip_spaces();
        if !reader.rest().is_empty() {
            return Err(reader.expected("&&, || or the end"));
        }
        let mut written = text.to_owned();
        for (place, ms) in reader.times.into_iter().rev() {
            written.replace_range(place, &ms.to_string());
        }
        Ok(Self { text: written, expression })
    }

    /// Parses what a user typed into a search box. A valid filter expression is used as it is. Otherwise, input without
    /// operators or quotes is treated as plain text, and matches records whose key or value contains that text.
    ///
    /// # Errors
    ///
    /// See [`Filter::parse`].
    pub fn search(text: &str, clock: &Clock) -> Result<Self, FilterError> {
        let text = text.trim();
        let is_plain = !text.is_empty() && !text.contains(['=', '<', '>', '~', '&', '|', '!', '(', ')', '"', '“', '”']);
        match Self::parse(text, clock) {
            Err(_) if is_plain => {
                let pattern = regex::escape(text).replace('\\', "\\\\");
                Self::parse(&format!("key ~ \"{pattern}\" || value ~ \"{pattern}\""), clock)
            }
            parsed => parsed,
        }
    }

    /// Checks whether a record matches.
    #[must_use]
    pub fn matches(&self, record: &Record) -> bool {
        self.matches_view(&record.view())
    }

    /// Checks whether a borrowed record matches.
    #[must_use]
    pub fn matches_view(&self, record: &RecordView<'_>) -> bool {
        self.expression.matches(record)
    }

    /// Returns the text of the expression, with times in milliseconds since 1970.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

impl PartialEq for Filter {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Filter {}

impl Expression {
    fn matches(&self, record: &RecordView<'_>) -> bool {
        match self {
            Self::All(parts) => parts.iter().all(|part| part.matches(record)),
            Self::Any(parts) => parts.iter().any(|part| part.matches(record)),
            Self::Not(part) => !part.matches(record),
            Self::Has(field) => field.any(record, |_| true),
            Self::Matches(field, pattern) => field.any(record, |value| pattern.is_match(value)),
            Self::Compare(field, Comparison::NotEqual, literal) => !field.compares(record, Comparison::Equal, literal),
            Self::Compare(field, comparison, literal) => field.compares(record, *comparison, literal),
        }
    }
}

impl Field {
    /// Checks whether one of the field's values in the record satisfies `is_wanted`.
    fn any(&self, record: &RecordView<'_>, is_wanted: impl Fn(&[u8]) -> bool) -> bool {
        match self {
            Self::Key => record.key.is_some_and(is_wanted),
            Self::Value(path) if path.is_empty() => record.value.is_some_and(is_wanted),
            Self::Value(path) => {
                let part = record.value.and_then(|value| json_part(crate::value::unframed(value), path));
                part.is_some_and(|part| is_wanted(part.as_bytes()))
            }
            Self::Timestamp => is_wanted(record.timestamp.to_string().as_bytes()),
            Self::Header(name) => record
                .headers
                .clone()
                .filter(|header| header.key == name)
                .any(|header| is_wanted(header.value.unwrap_or_default())),
        }
    }

    fn compares(&self, record: &RecordView<'_>, comparison: Comparison, literal: &Literal) -> bool {
        match (self, literal) {
            (_, Literal::Text(text)) => self.any(record, |value| comparison.holds(Some(value.cmp(text.as_bytes())))),
            (_, Literal::QuotedNumber(text, number)) => self.any(record, |value| {
                let parsed = std::str::from_utf8(value).ok().and_then(Number::read);
                let order = parsed.map_or_else(|| Some(value.cmp(text.as_bytes())), |parsed| parsed.order(*number));
                comparison.holds(order)
            }),
            (_, Literal::Number(number)) => self.any(record, |value| {
                let parsed = std::str::from_utf8(value).ok().and_then(Number::read);
                comparison.holds(parsed.and_then(|parsed| parsed.order(*number)))
            }),
        }
    }
}

impl Comparison {
    fn holds(self, order: Option<Ordering>) -> bool {
        order.is_some_and(|order| match self {
            Self::Equal => order.is_eq(),
            Self::NotEqual => order.is_ne(),
            Self::Less => order.is_lt(),
            Self::AtMost => order.is_le(),
            Self::More => order.is_gt(),
            Self::AtLeast => order.is_ge(),
        })
    }
}

impl FromStr for Filter {
    type Err = FilterError;

    /// Like [`Filter::parse`], but uses the system's current time, and UTC as the time zone.
    fn from_str(text: &str) -> Result<Self, FilterError> {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self::parse(text, &Clock::utc(i64::try_from(since.as_millis()).unwrap_or(i64::MAX)))
    }
}

/// A recursive descent parser.
struct Reader<'a> {
    text: &'a str,
    at: usize,
    /// The number of JSON paths, such as `value.user.id`, parsed so far.
    parts: usize,
    clock: &'a Clock,
    /// Times that were not written as milliseconds: their byte ranges in the text, and their values in milliseconds
    /// since 1970.
    times: Vec<(Range<usize>, i64)>,
}

impl Reader<'_> {
    fn rest(&self) -> &str {
        &self.text[self.at..]
    }

    fn skip_spaces(&mut self) {
        self.at += self.rest().len() - self.rest().trim_start().len();
    }

    fn expected(&self, what: &'static str) -> FilterError {
        FilterError::Expected { what, at: self.at, rest: self.rest().chars().take(20).collect() }
    }

    /// Consumes `sign` if it comes next in the input. Returns whether it did.
    fn takes(&mut self, sign: &str) -> bool {
        self.skip_spaces();
        let is_next = self.rest().starts_with(sign);
        self.at += if is_next { sign.len() } else { 0 };
        is_next
    }

    fn any(&mut self, depth: usize) -> Result<Expression, FilterError> {
        let mut parts = vec![self.all(depth)?];
        while self.takes("||") {
            parts.push(self.all(depth)?);
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { Expression::Any(parts) })
    }

    fn all(&mut self, depth: usize) -> Result<Expression, FilterError> {
        let mut parts = vec![self.one(depth)?];
        while self.takes("&&") {
            parts.push(self.one(depth)?);
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { Expression::All(parts) })
    }

    fn one(&mut self, depth: usize) -> Result<Expression, FilterError> {
        if depth > DEPTH_MAX {
            return Err(FilterError::TooDeep);
        }
        if self.takes("!") {
            return Ok(Expression::Not(Box::new(self.one(depth + 1)?)));
        }
        if self.takes("(") {
            let inner = self.any(depth + 1)?;
            return if self.takes(")") { Ok(inner) } else { Err(self.expected("a closing parenthesis")) };
        }
        let field = self.field()?;
        if self.takes("~") {
            let at = self.at;
            let Literal::Text(pattern) = self.literal()? else { return Err(self.expected("a pattern in quotes")) };
            let compiled = RegexBuilder::new(&pattern).size_limit(PATTERN_BYTES_MAX).build();
            return compiled
                .map(|regex| Expression::Matches(field, regex))
                .map_err(|_| FilterError::Pattern { at, pattern });
        }
        let comparisons = [
            ("==", Comparison::Equal),
            ("!=", Comparison::NotEqual),
            ("<=", Comparison::AtMost),
            (">=", Comparison::AtLeast),
            ("<", Comparison::Less),
            (">", Comparison::More),
        ];
        match comparisons.into_iter().find(|(sign, _)| self.takes(sign)) {
            Some((_, comparison)) if field == Field::Timestamp => {
                Ok(Expression::Compare(field, comparison, Literal::Number(Number::Integer(self.time()?.into()))))
            }
            Some((_, comparison)) => {
                let literal = match (comparison, self.literal()?) {
                    (Comparison::Equal | Comparison::NotEqual, literal) => literal,
                    (_, Literal::Text(text)) => match Number::read(&text) {
                        Some(number) => Literal::QuotedNumber(text, number),
                        None => Literal::Text(text),
                    },
                    (_, literal) => literal,
                };
                Ok(Expression::Compare(field, comparison, literal))
            }
            None => Ok(Expression::Has(field)),
        }
    }

    fn word(&mut self) -> String {
        let is_part = |character: char| character.is_ascii_alphanumeric() || "_-.".contains(character);
        let word: String = self.rest().chars().take_while(|character| is_part(*character)).collect();
        self.at += word.len();
        word
    }

    fn field(&mut self) -> Result<Field, FilterError> {
        self.skip_spaces();
        let start = self.at;
        let word = self.word();
        match word.as_str() {
            "key" => return Ok(Field::Key),
            "value" if self.takes("[") => {
                let mut path = vec![self.name()?];
                while self.takes("[") {
                    path.push(self.name()?);
                }
                return self.part(path);
            }
            "value" => return Ok(Field::Value(Vec::new())),
            "timestamp" => return Ok(Field::Timestamp),
            "header" if self.takes("[") => return self.name().map(Field::Header),
            _ => {}
        }
        if let Some(name) = word.strip_prefix("header.").filter(|name| !name.is_empty()) {
            return Ok(Field::Header(name.to_owned()));
        }
        if let Some(path) = word.strip_prefix("value.").filter(|path| !path.is_empty()) {
            return self.part(path.split('.').map(str::to_owned).collect());
        }
        self.at = start;
        Err(self.expected("key, value, timestamp or header.NAME"))
    }

    fn part(&mut self, path: Vec<String>) -> Result<Field, FilterError> {
        self.parts += 1;
        if self.parts > PARTS_MAX { Err(FilterError::TooManyParts) } else { Ok(Field::Value(path)) }
    }

    /// Parses a quoted name and the closing bracket.
    fn name(&mut self) -> Result<String, FilterError> {
        if let Literal::Text(name) = self.literal()?
            && self.takes("]")
        {
            return Ok(name);
        }
        Err(self.expected("a name in quotes, and ]"))
    }

    /// Parses a time with or without quotes. Returns it in milliseconds since 1970.
    fn time(&mut self) -> Result<i64, FilterError> {
        self.skip_spaces();
        let start = self.at;
        let is_quoted = self.rest().starts_with('"');
        let text = if is_quoted { self.literal()? } else { Literal::Text(self.word()) };
        let Literal::Text(text) = text else { return Err(self.expected("a time")) };
        if text.is_empty() {
            return Err(self.expected("a time such as \"2026-03-01T06:38:00Z\" or \"-1h\""));
        }
        let ms = match parse_time(&text, self.clock) {
            Ok(time) => time.ms,
            // Accept small numbers, which `parse_time` rejects: records may have timestamps in the first days of 1970.
            Err(TimeError::Early { ms }) => ms,
            Err(error) => return Err(FilterError::Time { at: start, error }),
        };
        if text != ms.to_string() {
            self.times.push((start..self.at, ms));
        }
        Ok(ms)
    }

    /// Parses a number, or a text in double quotes with a backslash as the escape character.
    fn literal(&mut self) -> Result<Literal, FilterError> {
        if !self.takes("\"") {
            let start = self.at;
            let word = self.word();
            return Number::read(&word).map(Literal::Number).ok_or_else(|| {
                self.at = start;
                self.expected("a number, or a text in double quotes")
            });
        }
        let (mut text, mut is_escaped) = (String::new(), false);
        for (place, character) in self.rest().char_indices() {
            match character {
                _ if is_escaped => {
                    // Only `\"` and `\\` are escapes. Keep any other backslash, because regular expressions need it.
                    if !matches!(character, '"' | '\\') {
                        text.push('\\');
                    }
                    text.push(character);
                    is_escaped = false;
                }
                '\\' => is_escaped = true,
                '"' => {
                    self.at += place + 1;
                    return Ok(Literal::Text(text));
                }
                character => text.push(character),
            }
        }
        Err(self.expected("a closing quote"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::batch::{BatchBuilder, Compression, DecodeLimits, NewRecord, RecordHeader};

    fn record() -> Record {
        let headers = [
            RecordHeader { key: "region", value: Some(b"eu") },
            RecordHeader { key: "region", value: Some(b"us") },
            RecordHeader { key: "amount", value: Some(b"12.5") },
            RecordHeader { key: "a b", value: None },
        ];
        let mut builder = BatchBuilder::new(Compression::None);
        let value = Some(&br#"{"total": 12.5, "id": 1234567890123456789, "items": [{"name": "tea"}, null]}"#[..]);
        builder.push(&NewRecord { timestamp: 1_000, key: Some(b"order-7"), value, headers: &headers }).unwrap();
        let batch = builder.finish().unwrap();
        batch.records(DecodeLimits::DEFAULT).unwrap().next().unwrap().unwrap()
    }

    #[test]
    fn filters_match_records() {
        let record = record();
        for (text, expected) in [
            ("key == \"order-7\"", true),
            ("key == \"order\"", false),
            ("key ~ \"^order-\\d+$\"", true),
            ("key ~ \"^\\d\"", false),
            ("timestamp >= 1000 && timestamp < 1001", true),
            ("header.region == \"us\"", true),
            ("header.region != \"us\"", false),
            ("header.region != \"asia\"", true),
            ("header.amount > 9", true),
            ("header.amount > \"9\"", true),
            ("value.total > \"9\" && !(value.total < \"9\")", true),
            ("header.amount == \"12.50\"", false),
            ("key > \"9\"", true),
            ("timestamp < \"1970-01-01T00:00:01.001Z\"", true),
            ("timestamp > \"1970-01-01T00:00:01Z\" || timestamp > \"-1h\" || timestamp > -1h", false),
            ("timestamp < 2026-01-01 && timestamp != 1767225600", true),
            ("header.region > 9", false),
            ("header[\"a b\"]", true),
            ("header.none", false),
            ("header.none == \"\"", false),
            ("header.none != \"\"", true),
            ("!header.none && (key == \"x\" || header.region == \"eu\")", true),
            ("key == \"x\" && header.region || timestamp == 1000", true),
            ("key==\"a\\\"b\"", false),
            ("value ~ \"tea\" && value.total > 12 && value.total <= 12.5", true),
            ("value.items.0.name == \"tea\" && value[\"items\"][\"0\"][\"name\"] ~ \"^t\"", true),
            ("value.id == 1234567890123456789 && value.id != 1234567890123456788", true),
            ("value.items.0", true),
            ("value.items.1 || value.items.2 || value.total.name", false),
        ] {
            assert_eq!(text.parse::<Filter>().map(|filter| filter.matches(&record)), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_expressions_are_refused_with_their_position() {
        for (text, expected) in [
            ("", "the filter ends at 0, expected key, value, timestamp or header.NAME"),
            ("key = 1", "the filter has \"= 1\" at 4, expected &&, || or the end; write == to compare"),
            ("size == 1", "the filter has \"size == 1\" at 0, expected key, value, timestamp or header.NAME"),
            ("key == x", "the filter has \"x\" at 7, expected a number, or a text in double quotes"),
            ("(key", "the filter ends at 4, expected a closing parenthesis"),
            ("key ~ \"(\"", "the filter has \"(\" at 5, which is not a valid regular expression"),
        ] {
            assert_eq!(text.parse::<Filter>().unwrap_err().to_string(), expected);
        }
        for (text, expected) in [
            ("key == 'eu'", "straight double quotes"),
            ("key == “eu”", "straight double quotes"),
            ("key == \"a\" and value", "write && for and"),
            ("value.items[0] == 1", "value.items.0"),
            ("headers.region", "write header.NAME"),
            ("value contains \"tea\"", "write ~"),
            ("key in (\"a\", \"b\")", "key == \"a\" ||"),
            ("key <> \"a\"", "write !="),
            ("customer-7", "write value ~ \"text\""),
            ("timestamp > \"soon\"", "\"soon\" is not a time"),
            ("timestamp > 1700000000123456", "too many digits"),
            ("timestamp >", "a time such as"),
        ] {
            let message = text.parse::<Filter>().unwrap_err().to_string();
            assert!(message.contains(expected), "{text}: {message}");
        }
        let deep = format!("{}key{}", "(".repeat(1000), ")".repeat(1000));
        assert_eq!(deep.parse::<Filter>(), Err(FilterError::TooDeep));
        assert_eq!("value.a||".repeat(17).parse::<Filter>(), Err(FilterError::TooManyParts));
        assert_eq!("!".repeat(5000).parse::<Filter>(), Err(FilterError::TooLong { bytes: 5000 }));
    }

    #[test]
    fn times_are_resolved_once() {
        let clock = Clock::utc(1_772_347_080_000);
        let text = |text| Filter::parse(text, &clock).unwrap().as_str().to_owned();
        let expected = "timestamp >= 1772343480000 && (timestamp < 1772347080000 || key == \"-1h\")";
        assert_eq!(text("timestamp >= \"-1h\" && (timestamp < \"2026-03-01T06:38Z\" || key == \"-1h\")"), expected);
        assert_eq!(text("timestamp>=1772347080"), "timestamp>=1772347080000");
        assert_eq!(text(expected), expected);
    }

    #[test]
    fn a_search_without_operators_searches_keys_and_values() {
        let found = |text| Filter::search(text, &Clock::utc(0)).map(|filter| filter.matches(&record()));
        assert_eq!(
            ["order-7", "\"name\": \"tea\"", "tea", "order.7"].map(|text| found(text).ok()),
            [Some(true), None, Some(true), Some(false)]
        );
        assert_eq!((found("key == \"order-7\""), found("header.region")), (Ok(true), Ok(true)));
        assert!(found("key = 1").is_err());
    }

    proptest! {
        #[test]
        fn any_text_is_parsed_or_refused(text: String) {
            if let Ok(filter) = text.parse::<Filter>() {
                prop_assert_eq!(filter.as_str(), text);
                prop_assert_eq!(filter.matches(&record()), filter.clone().matches(&record()));
            }
        }
    }
}
