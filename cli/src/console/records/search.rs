//! A search, as described by the URL parameters of a page, and its results.

use tidelog_proto::text::Clock;

use super::found::{Found, places};
use super::reader::{Limits, Reader};
use super::{newest, onward};
use crate::console::content::{Query, Readable};
use crate::console::request::{FieldError, Parameters, encoded, field};
use crate::records::clock::now_ms;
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
        render: impl Fn(&Readable) -> (R, usize),
    ) -> Result<Found<R>, FieldError> {
        let read = |name, text| {
            let message = || format!("{name}={text:?} is not a list of offsets such as 0:12,1:34");
            places(text).ok_or_else(|| FieldError::form(message()))
        };
        let (next, before) = (read("next", self.next)?, read("before", self.before)?);
        let partitions = reader.partitions(self.partition)?;
        let query = Query::parse(self.text, &Clock::utc(now_ms()))?;
        let mut found = if self.is_newest_first() {
            newest::find(reader, &query, &partitions, &before, limits, render).await?
        } else {
            // If `from` is empty, `next` has an offset for every partition, so the fallback "end" is a placeholder.
            let from = if self.from.is_empty() { "end" } else { self.from };
            let from = from.parse().map_err(|error: OffsetsError| FieldError::new("from", error))?;
            onward::find(reader, &query, &partitions, (from, &next), limits, render).await?
        };
        found.outage = reader.codec.outage().map(str::to_owned);
        Ok(found)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::request::parameters;

    #[test]
    fn addresses_of_further_pages_keep_the_search() {
        let parameters = parameters("from=start&partition=1&filter=key&as=hex");
        let search = Search::new(&parameters);
        assert_eq!(search.next("1:5"), "?from=start&partition=1&filter=key&as=hex&next=1%3A5#records");
        assert_eq!(search.everything(), "?partition=1&filter=key&as=hex&all=1#records");
    }
}
