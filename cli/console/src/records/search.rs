//! A search, as described by the URL parameters of a page, and its results.

use tidelog_command::views::offsets::{OffsetRange, OffsetsError, Place};
use tidelog_proto::text::Clock;
use tidelog_records::clock::now_ms;

use super::found::{Found, places};
use super::reader::{Limits, Reader};
use super::{newest, onward};
use crate::content::{Query, Readable};
use crate::place::PlaceParser;
use crate::request::{FieldError, Parameters, encoded, field, optional};

/// The parameters of a search.
#[derive(Clone, Debug)]
pub(super) struct Search<'a> {
    /// The range to search forwards; `None` to search backwards from the end.
    pub(super) range: Option<OffsetRange>,
    /// The bounds for links. A time such as `-1h` is replaced by its date, so that further pages and downloads have the
    /// same range as this page.
    from: String,
    to: String,
    zone: &'a str,
    /// The offsets where the previous page ended: `next` to continue forwards, `before` to continue backwards.
    next: &'a str,
    before: &'a str,
    partition: &'a str,
    /// A filter, or plain text to look for in keys, values and headers.
    pub(super) text: &'a str,
    /// How to display keys and values.
    pub(super) shape: &'a str,
    /// Whether the whole topic is searched, which may take long.
    pub(super) is_long: bool,
}

impl<'a> Search<'a> {
    /// # Errors
    /// The range or its time zone is invalid.
    pub(super) fn new(parameters: &'a Parameters) -> Result<Self, FieldError> {
        let parameter = |name| field(parameters, name);
        let parser = PlaceParser::of(parameters)?;
        let from = optional(parameters, "from", |text| parser.parse(text))?;
        let to = optional(parameters, "to", |text| parser.parse(text))?;
        if from.zip(to).is_some_and(|(from, to)| from.is_behind(to)) {
            let error = OffsetsError::Backwards(parameter("from").to_owned(), parameter("to").to_owned());
            return Err(FieldError::new("to", error));
        }

        let range = match (from, to) {
            (Some(from), to) => Some(OffsetRange { from, to }),
            (None, Some(_)) => Some(OffsetRange { from: Place::Start, to }),
            // `next` has an offset for every partition, so the start is a placeholder.
            (None, None) if !parameter("next").is_empty() => Some(OffsetRange { from: Place::End, to }),
            (None, None) => None,
        };
        let pinned = |place: Option<Place>, name| {
            place.and_then(|place| parser.pinned(place)).unwrap_or_else(|| parameter(name).to_owned())
        };
        Ok(Self {
            range,
            from: pinned(from, "from"),
            to: pinned(to, "to"),
            zone: parameter("zone"),
            next: parameter("next"),
            before: parameter("before"),
            partition: parameter("partition"),
            text: parameter("filter"),
            shape: parameter("as"),
            is_long: Self::is_long(parameters),
        })
    }

    /// Checks whether the parameters ask for a search of the whole topic.
    pub(super) fn is_long(parameters: &Parameters) -> bool {
        !field(parameters, "all").is_empty()
    }

    /// Returns the partition and the offset of a search that starts at one record, as the link of an offset does.
    pub(super) fn linked_record(&self) -> Option<(u32, u64)> {
        let OffsetRange { from: Place::Offset(offset), to: None } = self.range? else { return None };
        let partition = self.partition.parse().ok()?;
        (self.text.is_empty() && self.next.is_empty()).then_some((partition, offset))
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
        let next = read("next", self.next)?;
        let before = read("before", self.before)?;
        let partitions = reader.partitions(self.partition)?;
        let query = Query::parse(self.text, &Clock::utc(now_ms()))?;

        let mut found = match self.range {
            Some(range) => onward::find(reader, &query, &partitions, range, &next, limits, render).await?,
            None => newest::find(reader, &query, &partitions, &before, limits, render).await?,
        };
        found.outage = reader.codec.outage().map(str::to_owned);
        Ok(found)
    }

    /// Returns the URL of this search, with the parameters in `more` added.
    fn address(&self, more: &[(&str, &str)]) -> String {
        let fields = [
            ("from", self.from.as_str()),
            ("to", self.to.as_str()),
            ("zone", self.zone),
            ("partition", self.partition),
            ("filter", self.text),
            ("as", self.shape),
        ];
        let fields = fields.iter().chain(more).filter(|(_, value)| !value.is_empty());
        let fields: Vec<String> = fields.map(|(name, value)| format!("{name}={}", encoded(value))).collect();
        format!("?{}", fields.join("&"))
    }

    /// Returns the URL of the next page of a forward search.
    pub(super) fn next(&self, rest: &str) -> String {
        self.address(&[("next", rest)])
    }

    /// Like [`Search::next`], with the time of a search of the whole topic.
    pub(super) fn longer(&self, rest: &str) -> String {
        self.address(&[("next", rest), ("all", "1")])
    }

    /// Returns the URL of the next page of a backward search.
    pub(super) fn older(&self, rest: &str) -> String {
        self.address(&[("before", rest), ("all", if self.is_long { "1" } else { "" })])
    }

    /// Returns the URL that searches the whole topic.
    pub(super) fn everything(&self) -> String {
        Self { from: String::new(), to: String::new(), ..*self }.address(&[("all", "1")])
    }

    /// Returns the query string of a download. It has a range with an end as a whole, and other searches from this page
    /// on.
    pub(super) fn download(&self) -> String {
        let next = if self.to.is_empty() { self.next } else { "" };
        self.address(&[("next", next), ("before", self.before)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::parameters;

    #[test]
    fn addresses_of_further_pages_keep_the_search() {
        let parameters = parameters("from=start&to=9&partition=1&filter=key&as=hex");
        let search = Search::new(&parameters).unwrap();
        assert_eq!(search.next("1:5"), "?from=start&to=9&partition=1&filter=key&as=hex&next=1%3A5");
        assert_eq!(search.everything(), "?partition=1&filter=key&as=hex&all=1");
    }
}
