//! Decodes and filters consumed records, and accounts for those that cannot be read.

use std::cell::Cell;
use std::fmt;
use std::io::{self, Write as _};
use std::sync::Arc;

use clap::ValueEnum;
use tidelog_client::{ConsumedRecord, Filter, RecordView, TopicName};
use tidelog_proto::filter::ValueCondition;
use tidelog_proto::text::{Basis, Clock, Counted, parse_time};
use tidelog_proto::value::schema_id;
use tidelog_schemas::{CONTAINER_MAGIC, DecodeError, Decoded, Decoder, RegistryError, Review, ReviewError, ValueFault};

use super::text::Quoted;

/// The first unreadable records are all named. After them, the 10th, the 100th and so on are.
const NAMED_FIRST: u64 = 3;

/// How many bytes of an unreadable key or value are shown.
const SHOWN_BYTES_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OnUnreadable {
    /// Stop before the record.
    Fail,
    /// Leave the record out, and warn.
    Skip,
    /// Pass the record on with its bytes, and warn.
    Keep,
}

/// Selects among the records of a consumer that has [`Selector::consumer_filter`].
#[derive(Clone, Debug)]
pub struct Selector {
    pub filter: Option<Filter>,
    pub decoder: Option<Decoder>,
    /// Whether selected records get their value as JSON.
    pub converts_values: bool,
    pub converts_keys: bool,
    /// With `None`, the fields of an unreadable value count as missing, as they do for brokers.
    pub on_unreadable: Option<OnUnreadable>,
    /// The unreadable records so far. A caller that reads records again sets it back.
    pub unreadable_count: Cell<u64>,
    /// The start of the command, from which a time such as `-1h` counts if it is compared with a decoded field.
    pub clock: Clock,
    pub review: Arc<Review>,
}

#[derive(Debug, thiserror::Error)]
pub enum SelectError {
    #[error("{0}; to continue past such records, add --on-unreadable skip or keep")]
    Unreadable(Box<Unreadable>),
    #[error("{0}")]
    Registry(RegistryError),
    /// The filter is wrong, so `--on-unreadable` does not apply.
    #[error("{0}; if other records fit, add --allow-unknown-fields")]
    Filter(ReviewError),
}

impl From<ReviewError> for SelectError {
    fn from(error: ReviewError) -> Self {
        match error {
            ReviewError::Registry(error) => Self::Registry(error),
            ReviewError::Misfit(_) => Self::Filter(error),
        }
    }
}

/// A record that cannot be decoded or filtered.
#[derive(Debug)]
pub struct Unreadable {
    record: ConsumedRecord,
    part: Part,
    fault: ValueFault,
    has_decoder: bool,
}

#[derive(Clone, Copy, Debug)]
enum Part {
    Key,
    Value,
}

impl Selector {
    /// Returns the filter that brokers can apply without hiding an unreadable record, joined with `times`, a condition
    /// on timestamps.
    pub fn consumer_filter(&self, times: Option<&str>) -> Option<String> {
        let needs_decoder = |filter: &&Filter| self.converts_keys || self.decoder.is_some() && filter.reads_value();
        let filter =
            self.filter.as_ref().filter(|filter| !needs_decoder(filter)).and_then(Filter::including_unreadable);
        match (filter, times) {
            (Some(filter), Some(times)) => Some(format!("({}) && {times}", filter.as_str())),
            (Some(filter), None) => Some(filter.as_str().to_owned()),
            (None, times) => times.map(str::to_owned),
        }
    }

    /// Checks whether every record is selected unchanged.
    pub const fn is_idle(&self) -> bool {
        self.filter.is_none() && self.decoder.is_none()
    }

    /// Checks whether a record is selected, and converts it if so. Reports an unreadable one.
    pub async fn select(&self, record: &mut ConsumedRecord) -> Result<bool, SelectError> {
        let unreadable = match self.try_select(record).await {
            Err(SelectError::Unreadable(it)) if self.on_unreadable != Some(OnUnreadable::Fail) => it,
            selected => return selected,
        };
        let count = self.unreadable_count.get() + 1;
        self.unreadable_count.set(count);
        if count <= NAMED_FIRST {
            warn(format_args!("{unreadable}"));
        } else if count == 10_u64.pow(count.ilog10()) {
            warn(format_args!("{unreadable} ({count} such records so far)"));
        }
        Ok(match self.on_unreadable {
            Some(OnUnreadable::Keep) if matches!(unreadable.part, Part::Key) => self.may_match(record).await?,
            Some(action) => action == OnUnreadable::Keep,
            None => self.filter.as_ref().is_none_or(|filter| filter.matches_view(&stored_view(record))),
        })
    }

    /// Applies the filter to a record with the stored bytes of its key. An unreadable value may match.
    async fn may_match(&self, record: &ConsumedRecord) -> Result<bool, SelectError> {
        let filtering = Self { converts_keys: false, converts_values: false, ..self.clone() };
        match filtering.try_select(&mut record.clone()).await {
            Err(SelectError::Unreadable(_)) => Ok(true),
            verdict => verdict,
        }
    }

    /// Like [`Selector::select`], but fails for every unreadable record, which stays unchanged.
    pub async fn try_select(&self, record: &mut ConsumedRecord) -> Result<bool, SelectError> {
        let Some(decoder) = &self.decoder else {
            let verdict = self.filter.as_ref().map_or(Some(true), |filter| filter.try_matches(&stored_view(record)));
            return verdict.ok_or_else(|| self.error(record, Part::Value, ValueFault::NotJson.into()));
        };
        let mut decoded = record.clone();
        if self.converts_keys
            && let Some(key) = &mut decoded.key
        {
            *key = decoder.decode(key).await.map_err(|error| self.error(record, Part::Key, error))?.json.into();
        }
        let key = decoded.key.clone();
        // A filter sees a key whose schema is a string without the quotes of JSON, as in the console.
        if self.converts_keys
            && let Some(text) = key.as_deref().and_then(|json| serde_json::from_slice::<String>(json).ok())
        {
            decoded.key = Some(text.into());
        }
        let verdict =
            self.filter.as_ref().map_or(Some(true), |filter| filter.matches_without_value(&stored_view(&decoded)));
        let mut is_selected = verdict == Some(true);
        // A filter has a verdict on each tombstone.
        if verdict.is_none_or(|is_selected| is_selected && self.converts_values)
            && let Some(value) = &decoded.value
        {
            let read = decoder.decode(value).await.map_err(|error| self.error(record, Part::Value, error))?;
            self.review(&read, decoder, &record.topic).await?;
            if let (None, Some(filter)) = (verdict, &self.filter) {
                is_selected = read.matches(filter, &stored_view(&decoded), &self.clock);
            }
            if self.converts_values {
                record.value = Some(read.json.into());
            }
        }
        record.key = key;
        Ok(is_selected)
    }

    /// Warns if the schema of a value does not fit the schema file or the filter. Fails if the filter fits no schema.
    async fn review(&self, value: &Decoded, decoder: &Decoder, topic: &Arc<TopicName>) -> Result<(), ReviewError> {
        let misfits = match &self.filter {
            Some(filter) => self.review.misfits(filter, value, decoder, topic, None).await?,
            None => Vec::new(),
        };
        for warning in self.review.second_id(value).into_iter().chain(misfits) {
            warn(format_args!("{warning}"));
        }
        Ok(())
    }

    /// Describes the decoding, so that runs which continue each other's work can compare it. Empty without a decoder.
    pub fn signature(&self) -> String {
        let parts =
            [(self.decoder.is_some(), " schemas"), (self.converts_values, " values"), (self.converts_keys, " keys")];
        let words: String = parts.into_iter().filter_map(|(is_set, word)| is_set.then_some(word)).collect();
        // A later run would count a relative bound from another time. A time of day need not be relative.
        let filters = self.filter.iter().filter(|_| self.decoder.is_some());
        let bounds = filters.flat_map(Filter::value_conditions).filter(|condition| condition.is_bound());
        let texts = bounds
            .filter_map(ValueCondition::operand)
            .filter(|it| !it.contains(':') || it.starts_with(char::is_alphabetic));
        let times = texts.filter_map(|text| parse_time(&text, &self.clock).ok()).filter(|it| it.basis == Basis::Now);
        times.fold(words, |signature, time| format!("{signature} {}", time.ms))
    }

    /// Prints how many records were unreadable, if any.
    pub fn report(&self) {
        let outcome = match self.on_unreadable {
            _ if self.unreadable_count.get() == 0 => return,
            Some(OnUnreadable::Keep) if self.converts_keys && self.filter.is_some() => {
                "passed on unchanged, or rejected by the filter"
            }
            Some(OnUnreadable::Keep) => "passed on unchanged",
            Some(_) => "left out",
            None => "filtered as if the fields were missing; to stop at such a record, add --on-unreadable fail",
        };
        let records = Counted(self.unreadable_count.get(), "unreadable record was", "unreadable records were");
        warn(format_args!("{records} {outcome}"));
    }

    /// Checks whether the filter passes over Avro and Protobuf values, although the user has not chosen that.
    pub fn lacks_schemas(&self) -> bool {
        self.decoder.is_none() && self.on_unreadable.is_none() && self.filter.as_ref().is_some_and(Filter::reads_value)
    }

    /// Like [`Selector::report`], for a reader whose group does not get the records again.
    pub fn report_committed(&self, group: &str) {
        self.report();
        if self.lacks_schemas() && self.unreadable_count.get() > 0 {
            warn(format_args!(
                "group {group} has passed these records; to read them with a schema, first move it back with: tidelog \
                 group seek {group} --to OFFSET"
            ));
        }
    }

    fn error(&self, record: &ConsumedRecord, part: Part, error: DecodeError) -> SelectError {
        match error {
            DecodeError::Registry(error) => SelectError::Registry(error),
            DecodeError::Value(fault) => {
                let has_decoder = self.decoder.is_some();
                SelectError::Unreadable(Box::new(Unreadable { record: record.clone(), part, fault, has_decoder }))
            }
        }
    }
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ConsumedRecord { topic, partition, offset, key, value, .. } = &self.record;
        let (part, bytes) = match self.part {
            Part::Key => ("key", key.as_deref().unwrap_or_default()),
            Part::Value => ("value", value.as_deref().unwrap_or_default()),
        };
        let start = Quoted(bytes.get(..SHOWN_BYTES_MAX).or(Some(bytes)));
        let rest = if bytes.len() > SHOWN_BYTES_MAX { "..." } else { "" };
        write!(f, "{topic}/{partition} offset {offset}: cannot read the {part} {start}{rest}: {}", self.fault)?;
        f.write_str(match self.fault {
            ValueFault::AmbiguousFrame => "; add --frame id or --frame none",
            ValueFault::AmbiguousMessage { .. } => "; add --message NAME",
            _ if !self.has_decoder && bytes.starts_with(CONTAINER_MAGIC) => "; to decode it, add --frame container",
            _ if !self.has_decoder && schema_id(bytes).is_some() => {
                "; for Avro and Protobuf, add --registry or --schema"
            }
            _ => "",
        })
    }
}

/// Returns a record as brokers filter it.
pub fn stored_view(record: &ConsumedRecord) -> RecordView<'_> {
    RecordView {
        offset: record.offset,
        timestamp: record.timestamp_ms,
        key: record.key.as_deref(),
        value: record.value.as_deref(),
        headers: record.headers.iter(),
    }
}

pub fn warn(text: fmt::Arguments<'_>) {
    // A closed standard error does not end the command.
    drop(writeln!(io::stderr(), "warning: {text}"));
}
