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
//! - `timestamp` with a time, such as `"2026-03-01T06:38:00Z"` or `"-1h"`: see [`crate::text::parse_time`]
//! - `~` with a text: the field contains a match of the regular expression
//! - a field alone: the record has the field
//! - `&&`, `||`, `!`, parentheses: as in most languages
//! - `true`, `false`, `null`, `in (...)`, `contains`, `!~`, `and`, `or`, `not`, `[0]` and single quotes: short for the
//!   forms above, into which [`Filter::as_str`] has them translated, so that brokers of every release understand them
//!
//! If a header occurs several times, one match is enough. A missing field matches no comparison except `!=`. The same
//! holds for a non-numeric field that is compared with a number.

mod condition;
mod error;
mod expression;
mod json_part;
mod parser;
mod pattern;
#[cfg(test)]
mod tests;
mod time_literal;

use std::str::FromStr;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::de::IgnoredAny;

#[doc(hidden)]
pub use self::condition::ValueCondition;
pub use self::error::FilterError;
use self::expression::{Expression, Field, Lookups, Unknown};
pub use self::time_literal::time_literal;
use crate::batch::{Record, RecordView};
use crate::text::Clock;
use crate::value::unframed;

/// The maximum length of an expression in bytes.
const BYTES_MAX: usize = 4096;

/// The maximum nesting of parentheses and negations.
const DEPTH_MAX: usize = 32;

/// The maximum number of JSON paths, such as `value.user.id`, in a filter. Evaluating each one parses the whole value.
const PARTS_MAX: usize = 16;

/// A parsed filter expression.
#[derive(Clone, Debug)]
pub struct Filter {
    text: String,
    expression: Expression,
    has_extended_patterns: bool,
}

impl Filter {
    /// Parses an expression. Times are resolved to milliseconds since 1970 right away, so that a relative time keeps
    /// its meaning later. [`Filter::as_str`] shows the resolved times too.
    ///
    /// # Errors
    ///
    /// [`FilterError`] if the expression is invalid.
    pub fn parse(text: &str, clock: &Clock) -> Result<Self, FilterError> {
        let filter = parser::parse(text, clock)?;
        // Brokers get the translated text, so that must be within the limits too.
        if filter.text == text { Ok(filter) } else { parser::parse(&filter.text, clock) }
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

    /// Checks whether a record matches. Returns `None` if that depends on a JSON field, and the value is not JSON.
    /// [`Filter::matches`] treats such fields as missing.
    #[must_use]
    pub fn try_matches(&self, record: &RecordView<'_>) -> Option<bool> {
        self.expression
            .verdict(record, Unknown::JsonFields)
            .or_else(|| has_json(record).then(|| self.matches_view(record)))
    }

    /// Like [`Filter::matches_view`], but returns `None` in place of `false` if [`Filter::try_matches`] has no answer.
    /// It selects the same records, and lets a reader count the unreadable ones that it skips.
    #[must_use]
    pub fn checked_matches(&self, record: &RecordView<'_>) -> Option<bool> {
        let lookups = Lookups::default();
        let is_match = self.expression.evaluate(record, &lookups);
        if is_match || !lookups.have_all_failed() {
            return Some(is_match);
        }
        self.expression.verdict(record, Unknown::JsonFields).or_else(|| has_json(record).then_some(false))
    }

    /// Checks whether a record matches, whatever its value holds. Returns `None` if that depends on the value.
    #[must_use]
    pub fn matches_without_value(&self, record: &RecordView<'_>) -> Option<bool> {
        self.expression.verdict(record, Unknown::Value)
    }

    /// Checks whether a record matches, and lets `holds` decide the conditions on its value. Internal: the command line
    /// compares decoded fields by their types.
    #[doc(hidden)]
    #[must_use]
    pub fn matches_by(&self, record: &RecordView<'_>, holds: &dyn Fn(ValueCondition<'_>) -> bool) -> bool {
        self.expression.matches_by(record, holds)
    }

    /// Returns the conditions that [`Filter::matches_by`] may ask about. Internal, like that method.
    #[doc(hidden)]
    #[must_use]
    pub fn value_conditions(&self) -> Vec<ValueCondition<'_>> {
        self.expression.value_conditions()
    }

    /// Checks whether the expression names `value`, or a field of it.
    #[must_use]
    pub fn reads_value(&self) -> bool {
        self.expression.find(|field| matches!(field, Field::Value(_))).is_some()
    }

    /// Checks whether the expression names a field of a JSON value.
    #[must_use]
    pub fn reads_json(&self) -> bool {
        self.expression.find(Field::is_json).is_some()
    }

    /// Returns a wider filter, which also matches all records for which [`Filter::try_matches`] has no answer. A
    /// consumer with it can report them. Returns `None` if that filter would exceed the limits.
    #[must_use]
    pub fn including_unreadable(&self) -> Option<Self> {
        match self.expression.find(Field::is_json) {
            // A value that has one of the fields is JSON.
            Some(field) => Self::parse(&format!("{} || !{field}", self.text), &Clock::utc(0)).ok(),
            None => Some(self.clone()),
        }
    }

    /// Checks whether a pattern ignores the case of Unicode text, has a class such as `\p{L}`, or is large.
    #[must_use]
    pub const fn has_extended_patterns(&self) -> bool {
        self.has_extended_patterns
    }

    /// Returns the text of the expression, with times in milliseconds since 1970, and with short forms translated.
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

impl FromStr for Filter {
    type Err = FilterError;

    /// Like [`Filter::parse`], but uses the system's current time, and UTC as the time zone.
    fn from_str(text: &str) -> Result<Self, FilterError> {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self::parse(text, &Clock::utc(i64::try_from(since.as_millis()).unwrap_or(i64::MAX)))
    }
}

fn has_json(record: &RecordView<'_>) -> bool {
    let text = record.value.and_then(|value| str::from_utf8(unframed(value)).ok());
    text.is_some_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok())
}
