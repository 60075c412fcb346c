//! A search, as described by the URL parameters of a page, and its results.

use tidelog_client::{ConsumedRecord, Filter};
use tidelog_proto::queue::{DLQ_CAUSE, DLQ_REASON};

use super::found::{Found, places};
use super::reader::{Limits, Reader};
use super::{newest, onward};
use crate::console::request::{FieldError, Parameters, encoded, field};
use crate::views::offsets::OffsetsError;

/// The parameters of a search.
#[derive(Clone, Copy, Debug)]
pub(super) struct Search<'a> {
    /// Where to start; empty to search backwards from the end.
    pub(super) from: &'a str,
    /// The offsets where the previous page ended: `next` to continue forwards, `before` to continue backwards.
    next: &'a str,
    before: &'a str,
    pub(super) partition: &'a str,
    /// A filter, or plain text to look for in keys, values and headers.
    pub(super) text: &'a str,
    /// How to display keys and values.
    pub(super) shape: &'a str,
    /// Whether the whole topic is searched, which may take long.
    pub(super) is_long: bool,
}

impl<'a> Search<'a> {
    pub(super) fn new(parameters: &'a Parameters) -> Self {
        let parameter = |name| field(parameters, name);
        Self {
            from: parameter("from"),
            next: parameter("next"),
            before: parameter("before"),
            partition: parameter("partition"),
            text: parameter("filter"),
            shape: parameter("as"),
            is_long: !parameter("all").is_empty(),
        }
    }

    pub(super) const fn is_newest_first(&self) -> bool {
        self.from.is_empty() && self.next.is_empty()
    }

    /// Runs the search.
    pub(super) async fn run<R>(
        &self,
        reader: &Reader<'_>,
        limits: Limits,
        render: impl Fn(&ConsumedRecord) -> (R, usize),
    ) -> Result<Found<R>, FieldError> {
        let read = |name, text| {
            let message = || format!("{name}={text:?} is not a list of offsets such as 0:12,1:34");
            places(text).ok_or_else(|| FieldError::form(message()))
        };
        let (next, before) = (read("next", self.next)?, read("before", self.before)?);
        let partitions = reader.partitions(self.partition)?;
        if self.is_newest_first() {
            return newest::find(reader, &partitions, &before, limits, render).await;
        }
        // If `from` is empty, `next` has an offset for every partition, so the fallback "end" is only a placeholder.
        let from = if self.from.is_empty() { "end" } else { self.from };
        let from = from.parse().map_err(|error: OffsetsError| FieldError::new("from", error))?;
        onward::find(reader, &partitions, (from, &next), limits, render).await
    }

    /// Returns the URL of this search, with the parameters in `more` added.
    fn address(&self, more: &[(&str, &str)]) -> String {
        let fields = [("from", self.from), ("partition", self.partition), ("filter", self.text), ("as", self.shape)];
        let fields = fields.iter().chain(more).filter(|(_, value)| !value.is_empty());
        let fields: Vec<String> = fields.map(|(name, value)| format!("{name}={}", encoded(value))).collect();
        format!("?{}", fields.join("&"))
    }

    /// Returns the URL of the next page of a forward search.
    pub(super) fn next(&self, rest: &str) -> String {
        self.address(&[("next", rest)]) + "#records"
    }

    /// Returns the URL of the next page of a backward search.
    pub(super) fn older(&self, rest: &str) -> String {
        self.address(&[("before", rest), ("all", if self.is_long { "1" } else { "" })]) + "#records"
    }

    /// Returns the URL that searches the whole topic.
    pub(super) fn everything(&self) -> String {
        Self { from: "", ..*self }.address(&[("all", "1")]) + "#records"
    }

    /// Returns the query string that leads to this page of results.
    pub(super) fn query(&self) -> String {
        self.address(&[("next", self.next), ("before", self.before)])
    }
}

/// Checks whether the input of a search box is plain text rather than a filter.
pub(crate) fn is_plain(text: &str) -> bool {
    !text.is_empty()
        && !text.contains(['=', '<', '>', '~', '&', '|', '!', '(', '"', '['])
        && text.parse::<Filter>().is_err()
}

/// Converts the input of a queue's search box to a filter, which brokers evaluate. Plain text matches keys, values and
/// the failures of dead letters, ignoring case.
pub(crate) fn expression(text: &str) -> String {
    if !is_plain(text) {
        return text.to_owned();
    }
    let escape = |character: char| {
        // Brokers have no tables for `(?i)`, so the pattern lists both cases.
        let cases = [character.to_lowercase().to_string(), character.to_uppercase().to_string(), character.to_string()];
        let mut cases: Vec<String> = cases.into_iter().filter(|case| case.chars().count() == 1).collect();
        cases.sort();
        cases.dedup();
        match character {
            _ if cases.len() > 1 => format!("[{}]", cases.concat()),
            _ if !character.is_ascii_punctuation() => character.to_string(),
            // A backslash is escaped twice: once for the pattern, and again for the string literal around the pattern.
            '\\' => "\\\\\\\\".to_owned(),
            _ => format!("\\{character}"),
        }
    };
    let pattern: String = text.chars().map(escape).collect();
    let fields = ["value".to_owned(), "key".to_owned(), format!("header.{DLQ_CAUSE}"), format!("header.{DLQ_REASON}")];
    fields.map(|field| format!("{field} ~ \"{pattern}\"")).join(" || ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::request::parameters;

    #[test]
    fn plain_text_becomes_a_filter_and_filters_stay_unchanged() {
        let filter = |text: &str| {
            let filter = expression(text);
            assert!(filter.is_empty() || filter.parse::<Filter>().is_ok(), "{filter}");
            filter
        };
        assert!(filter("Zü – 7-").starts_with(r#"value ~ "[Zz][Üü] – 7\-" || key ~ "#));
        assert!(filter("1\\2.ß").ends_with(r#"header.tidelog-dlq-reason ~ "1\\\\2\.ß""#));
        for text in ["", "key", "header.region == \"eu\""] {
            assert_eq!(filter(text), text);
        }
    }

    #[test]
    fn addresses_of_further_pages_keep_the_search() {
        let parameters = parameters("from=start&partition=1&filter=key&as=hex");
        let search = Search::new(&parameters);
        assert_eq!(search.next("1:5"), "?from=start&partition=1&filter=key&as=hex&next=1%3A5#records");
        assert_eq!(search.everything(), "?partition=1&filter=key&as=hex&all=1#records");
    }
}
