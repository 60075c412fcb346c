//! The input of a search box, and the search that applies it to decoded records.

use std::borrow::Cow;
use std::collections::BTreeSet;

use maud::{Html, html};
use tidelog_client::{ConsumedRecord, Filter};
use tidelog_command::views::text::Counted;
use tidelog_proto::batch::RecordView;
use tidelog_proto::queue::{DLQ_CAUSE, DLQ_REASON};
use tidelog_proto::text::Clock;
use tidelog_records::selector::stored_view;
use tidelog_schemas::{Format, Review};

use super::codec::Codec;
use super::json_text::{Escapes, framed_json, is_json, unescaped};
use super::readable::{Part, Readable};
use super::schemas::Side;
use super::text_search::TextSearch;
use crate::request::FieldError;

/// How many warnings about schemas a page shows.
const WARNINGS_SHOWN: usize = 5;

/// What a search looks for.
#[derive(Debug)]
pub(crate) enum Query {
    All,
    /// A text in keys, values and headers.
    Text(String),
    /// A filter, and the clock for the times that it compares with decoded fields.
    Filter(Filter, Clock),
}

/// Decodes records and keeps those that match a query.
#[derive(Debug)]
pub(crate) struct RecordFilter<'a> {
    query: &'a Query,
    codec: &'a Codec<'a>,
    text: TextSearch,
    review: Review,
    pub(crate) skipped: Skipped,
}

/// The records that might match, if their values could be read.
#[derive(Debug, Default)]
pub(crate) struct Skipped {
    pub count: u64,
    example: Option<Example>,
    /// The schemas that do not fit the filter or the schema file.
    warnings: BTreeSet<String>,
}

#[derive(Debug)]
struct Example {
    topic: String,
    partition: u32,
    offset: u64,
    cause: String,
}

impl Query {
    /// Parses the field `filter`. Input that is no filter is a text, unless it has the signs of a filter.
    pub(crate) fn parse(input: &str, clock: &Clock) -> Result<Self, FieldError> {
        match Filter::parse(input, clock) {
            Ok(filter) => Ok(Self::Filter(filter, *clock)),
            Err(_) if input.is_empty() => Ok(Self::All),
            Err(error) if input.contains(['=', '<', '>', '~', '&', '|', '!', '(', '"', '[']) => {
                Err(FieldError::new("filter", error))
            }
            Err(_) => Ok(Self::Text(input.to_owned())),
        }
    }

    /// Returns the time from which relative times count. A later request needs it to select the same records.
    pub(crate) const fn now_ms(&self) -> Option<i64> {
        if let Self::Filter(_, clock) = self { Some(clock.now_ms) } else { None }
    }

    /// Returns the input, in which `timestamp` is compared with absolute times.
    pub(crate) fn as_str(&self) -> &str {
        match self {
            Self::All => "",
            Self::Text(text) => text,
            Self::Filter(filter, _) => filter.as_str(),
        }
    }

    /// Returns the filter, if it reads nothing that the console decodes, so that brokers can apply it.
    pub(crate) fn for_brokers(&self, codec: &Codec<'_>) -> Option<&str> {
        let Self::Filter(filter, _) = self else { return None };
        let is_local = filter.reads_value() || codec.may_have_schema(Side::Key);
        (!is_local).then(|| filter.as_str())
    }

    /// Returns a filter for brokers that agrees with this query on most dead letters that need no decoding.
    pub(crate) fn approximation(&self) -> Option<Filter> {
        let text = match self {
            Self::All => return None,
            Self::Filter(filter, _) => return Some(filter.clone()),
            Self::Text(text) => text,
        };
        let pattern = format!("(?i-u){}", regex::escape(text).replace('\\', "\\\\"));
        let fields = ["value", "key", &format!("header.{DLQ_CAUSE}"), &format!("header.{DLQ_REASON}")];
        fields.map(|field| format!("{field} ~ \"{pattern}\"")).join(" || ").parse().ok()
    }
}

impl<'a> RecordFilter<'a> {
    pub(crate) fn new(query: &'a Query, codec: &'a Codec<'a>) -> Self {
        Self {
            query,
            codec,
            text: TextSearch::new(query.as_str()),
            review: Codec::review(),
            skipped: Skipped::default(),
        }
    }

    /// Creates a search for the pages of queues, which show only the cause and the reason of a dead letter's headers.
    pub(crate) fn for_queue(query: &'a Query, codec: &'a Codec<'a>) -> Self {
        let mut record_filter = Self::new(query, codec);
        record_filter.text.skips_bookkeeping = true;
        record_filter
    }

    /// Returns the decoded record if it matches. If that cannot be decided, counts it in `skipped`. Fails if the filter
    /// fits no schema of the topic.
    pub(crate) async fn pass(&mut self, record: ConsumedRecord) -> Result<Option<Readable>, FieldError> {
        // The console shares its threads with the broker.
        tokio::task::consume_budget().await;
        let readable = self.codec.read(record).await;
        let filter = if let Query::Filter(filter, _) = self.query { Some(filter) } else { None };
        let warnings = self.codec.warnings(&readable, filter, &self.review).await;
        self.skipped.warnings.extend(warnings.map_err(|error| FieldError::new("filter", error))?);
        let verdict = match self.query {
            Query::All => Ok(true),
            Query::Text(_) if self.text.matches(&readable) => Ok(true),
            Query::Text(_) => readable.obstacle().map_or(Ok(false), Err),
            Query::Filter(filter, clock) => evaluate(filter, clock, &readable),
        };
        Ok(match verdict {
            Ok(is_match) => is_match.then_some(readable),
            Err(cause) => {
                self.skipped.add(&readable.record, cause);
                None
            }
        })
    }
}

impl Skipped {
    fn add(&mut self, record: &ConsumedRecord, cause: &str) {
        self.count += 1;
        self.example.get_or_insert_with(|| Example {
            topic: record.topic.to_string(),
            partition: record.partition.get(),
            offset: record.offset.get(),
            cause: cause.to_owned(),
        });
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.count += other.count;
        self.example = self.example.take().or(other.example);
        self.warnings.extend(other.warnings);
    }

    /// Renders the number of skipped records, with a link to one of them and its cause. An `outage` of the
    /// registry is reported even without them, because it also leaves keys undecoded.
    pub(crate) fn warning(&self, outage: Option<&str>) -> Html {
        html! {
            @if let Some(Example { topic, partition, offset, cause }) = &self.example {
                p.problem.skipped {
                    "The search left out " (Counted(self.count, "record", "records"))
                    " whose value it cannot read, such as "
                    a href={ "/topics/" (topic) "?partition=" (partition) "&from=" (offset) "#records" } {
                        "partition " (partition) ", offset " (offset)
                    }
                    ": " (cause) "."
                }
            } @else if let Some(outage) = outage {
                p.problem.skipped { "Some keys or values are not decoded: " (outage) "." }
            }
            @for warning in self.warnings.iter().take(WARNINGS_SHOWN) {
                p.problem.skipped { "Warning: " (warning) "." }
            }
        }
    }
}

/// Applies a filter to a record as it is shown. The error says why the result is unknown.
fn evaluate<'r>(filter: &Filter, clock: &Clock, readable: &'r Readable) -> Result<bool, &'r str> {
    // A key whose schema is a string is compared without the quotes of JSON.
    let string_key = readable.key.json().and_then(|json| serde_json::from_slice::<String>(json).ok());
    let key = string_key.as_ref().map(String::as_bytes).or(readable.key_bytes());
    let view = RecordView { key, ..stored_view(&readable.record) };
    if let Some(is_match) = filter.matches_without_value(&view) {
        return Ok(is_match);
    }
    if let Part::Unreadable(cause) = &readable.value {
        return Err(cause);
    }
    if let Some(cause) = readable.obstacle() {
        // Without a schema, a pattern may still be found in the stored bytes.
        return filter.try_matches(&view).filter(|is_match| *is_match).ok_or(cause);
    }
    if let Part::Decoded(decoded) = &readable.value
        && decoded.format() != Format::Json
    {
        return Ok(decoded.matches(filter, &view, clock));
    }
    let value = readable.value_bytes().map(as_shown);
    filter.try_matches(&RecordView { value: value.as_deref(), ..view }).ok_or("it is not JSON, so it has no fields")
}

fn as_shown(bytes: &[u8]) -> Cow<'_, [u8]> {
    let json = bytes.contains(&b'\\').then(|| framed_json(bytes).or_else(|| is_json(bytes).then_some(bytes)));
    json.flatten().map_or(Cow::Borrowed(bytes), |json| unescaped(json, Escapes::Needless))
}
