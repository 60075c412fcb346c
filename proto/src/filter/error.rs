//! Errors for invalid filters.

use std::fmt;

use super::pattern::fault;
use super::{BYTES_MAX, DEPTH_MAX, PARTS_MAX};
use crate::text::TimeError;

/// A filter expression is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    /// The expression is too long.
    #[error("the filter has {bytes} bytes, at most {} are allowed", BYTES_MAX)]
    TooLong {
        /// The length of the expression.
        bytes: usize,
    },
    /// Parentheses or negations are nested too deeply.
    #[error("the filter has more than {} nested parentheses or negations", DEPTH_MAX)]
    TooDeep,
    /// The expression has too many JSON paths, such as `value.user.id`.
    #[error("the filter has more than {} parts of a JSON value; each item after `in` counts as one", PARTS_MAX)]
    TooManyParts,
    /// The expression has a syntax error.
    #[error(fmt = fmt_expected)]
    Expected {
        /// The expected syntax.
        what: &'static str,
        /// The position of the error in bytes.
        at: usize,
        /// The text at this position, shortened.
        rest: String,
    },
    /// The expression compares `timestamp` with something that is not a valid time.
    #[error("the filter compares timestamp at {at}: {error}")]
    Time {
        /// The position of the time in bytes.
        at: usize,
        /// Why the time is invalid.
        error: TimeError,
    },
    /// A regular expression is invalid or takes too much memory.
    #[error("the filter has {pattern:?} at {at}, which {}", fault(.pattern))]
    Pattern {
        /// The position of the regular expression in bytes.
        at: usize,
        /// The regular expression.
        pattern: String,
    },
}

fn fmt_expected(what: &str, at: &usize, rest: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    if rest.is_empty() {
        return write!(f, "the filter ends at {at}, expected {what}");
    }
    write!(f, "the filter has {rest:?} at {at}, expected {what}")?;
    advice(rest, *at).map_or(Ok(()), |advice| write!(f, "; {advice}"))
}

/// Returns a hint if the syntax error looks like another query language, such as SQL's `LIKE`.
fn advice(rest: &str, at: usize) -> Option<&'static str> {
    const FORMS: [(&[&str], &str); 8] = [
        (&["‘", "’", "“", "”", "„"], "write texts in straight double quotes: \"eu\""),
        (&["=~"], "write ~ to match a pattern"),
        (&["="], "write == to compare"),
        (&[">"], "write != for unequal"),
        (&["like ", "LIKE ", "matches "], "write ~ to search for a text: value ~ \"error\""),
        (&["is ", "IS "], "write == null or != null"),
        (&["key."], "keys have no fields, so write key ~ \"text\""),
        (&["headers"], "write header.NAME"),
    ];
    let known = FORMS.iter().find(|(starts, _)| starts.iter().any(|start| rest.starts_with(start)));
    let is_text = at == 0 && !rest.contains(['=', '<', '>', '~', '&', '|']);
    known.map(|(_, advice)| *advice).or_else(|| is_text.then_some("to search for a text, write value ~ \"text\""))
}
