//! Produces a record from a form. The record may be new, or a copy of an existing one.

use std::time::Duration;

use maud::{Markup, html};
use tidelog_client::{Client, ConsumedRecord, Offset, Record, TopicDescription};
use tokio::time::Instant;

use super::reader::{Ranges, Reader};
use crate::console::components::form::{Field, Form};
use crate::console::request::{FieldError, Parameters};
use crate::console::view::View;
use crate::records::copy::same_content;
use crate::views::offsets::Place;
use crate::views::values;

/// The time limit for writing a record. The browser waits for the result.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time limit for reading a single record.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// The form's three choices for the record value: as typed, empty or null. Each pair holds the submitted text and its
/// label.
const KINDS: [(&str, &str); 3] =
    [("", "as typed"), ("empty", "empty"), ("null", "null: deletes the key in a compacted topic")];

/// A record as editable text for the form's fields.
#[derive(Default)]
pub(crate) struct Typed {
    key: String,
    value: String,
    headers: String,
    kind: &'static str,
}

/// Reads the record at `PARTITION:OFFSET`.
async fn read(client: &Client, topic: &TopicDescription, place: &str) -> Result<ConsumedRecord, FieldError> {
    let missing = || FieldError::form(format!("there is no record at {place} of {}", topic.name));
    let parts = place.split_once(':').and_then(|(partition, offset)| Some((partition, offset.parse::<u64>().ok()?)));
    let (partition, offset) = parts.filter(|(_, offset)| *offset < Offset::MAX.get()).ok_or_else(missing)?;
    let reader = Reader::new(client, topic, "");
    let partition = reader.partitions(partition)?.into_iter().next().ok_or_else(missing)?;
    record(&reader, partition, offset).await?.ok_or_else(missing)
}

/// Reads a single record; `None` if there is none at this offset.
pub(super) async fn record(
    reader: &Reader<'_>,
    partition: u32,
    offset: u64,
) -> Result<Option<ConsumedRecord>, FieldError> {
    let place = |place| async move { reader.offset(partition, place).await.map_err(FieldError::form) };
    if offset < place(Place::Start).await?.get() || offset >= place(Place::End).await?.get() {
        return Ok(None);
    }
    let mut found = None;
    let ranges = Ranges::from([(partition, (Offset::new(offset), Offset::new(offset + 1)))]);
    let take = |record: &ConsumedRecord| {
        found = Some(record.clone()).filter(|record| record.offset.get() == offset);
        false
    };
    reader.read(&ranges, Instant::now() + READ_TIMEOUT, take).await?;
    Ok(found)
}

impl Typed {
    /// Converts a record to editable text, keeping the headers that `is_kept` selects. Returns `None` if the record
    /// would not survive a round trip through the form, as with binary data.
    pub(crate) fn of(record: &ConsumedRecord, is_kept: fn(&str) -> bool) -> Option<Self> {
        let text = |bytes: &[u8]| {
            std::str::from_utf8(bytes).ok().filter(|text| !text.contains(['\r', '\0'])).map(str::to_owned)
        };
        let mut headers = String::new();
        for header in record.headers.iter().filter(|header| is_kept(header.key)) {
            let value = text(header.value?)?;
            let is_plain = !header.key.is_empty() && !header.key.contains([':', '=', '\n']) && !value.contains('\n');
            if !is_plain || header.key.trim() != header.key || value.trim() != value {
                return None;
            }
            headers += &format!("{}: {value}\n", header.key);
        }
        let key = match &record.key {
            None => String::new(),
            Some(key) => text(key).filter(|key| !key.is_empty() && !key.contains('\n'))?,
        };
        let kind = match record.value.as_deref() {
            None => "null",
            Some([]) => "empty",
            Some(_) => "",
        };
        Some(Self { key, value: text(record.value.as_deref().unwrap_or_default())?, headers, kind })
    }

    /// Renders the form fields for the record. `beside_key` is an extra field to place next to the key.
    pub(crate) fn fields(&self, form: Form<'_>, beside_key: &Markup) -> Markup {
        html! {
            (form.input(text_field("Key", "key", &self.key, "none")))
            (beside_key)
            (form.select(text_field("Value is", "kind", self.kind, ""), &KINDS))
            (form.area(text_field("Value", "value", &self.value, ""), 4))
            (form.area(text_field("Headers", "headers", &self.headers, "region: eu"), 2))
        }
    }
}

const fn text_field<'a>(label: &'a str, name: &'static str, value: &'a str, placeholder: &'a str) -> Field<'a> {
    Field { label, name, value, placeholder, hint: "", is_required: false, is_wide: false }
}

pub(crate) async fn form(view: View<'_>, topic: &TopicDescription) -> Markup {
    let form = Form::new("write", view.refusal);
    let again = view.parameter("again");
    let again = if again.is_empty() { None } else { Some((again, read(view.client, topic, again).await)) };
    let record = match &again {
        Some((_, Ok(record))) => Typed::of(record, |_| true),
        _ => Some(Typed::default()),
    };
    let partition = form.partition(topic, "", Some("by key"));
    html! {
        section id="write" {
            details open[form.is_refused() || again.is_some()] {
                summary { "Write a record" }
                form.fields method="post" action={ "/topics/" (topic.name) "/records" } {
                    @if let Some((_, Err(error))) = &again { p.problem.whole { (error.message) } }
                    @match (record, &again) {
                        (Some(record), _) => (record.fields(form, &partition)),
                        (None, Some((place, _))) => {
                            input type="hidden" name="again" value=(place);
                            p.whole {
                                "The record at " (place) " is not plain text, so it cannot be edited. "
                                "The form writes an exact copy."
                            }
                            (partition)
                        }
                        (None, None) => {}
                    }
                    (form.problem())
                    button { "Write" }
                }
            }
        }
    }
}

/// Produces the record entered in a form, and returns the URL that shows the record.
pub(crate) async fn write(client: &Client, topic: &str, fields: &Parameters) -> Result<String, FieldError> {
    let field = |name: &str| fields.get(name).map(String::as_str).unwrap_or_default();
    let mut record = match field("again") {
        "" => from_fields(topic, fields)?,
        place => {
            let described = client.admin().describe_topic(topic).await.map_err(FieldError::form)?;
            same_content(&read(client, &described, place).await?, topic)
        }
    };
    if !field("partition").is_empty() {
        let wanted =
            || FieldError::new("partition", format!("{:?} is not the number of a partition", field("partition")));
        record = record.partition(field("partition").parse().map_err(|_| wanted())?);
    }
    let producer = client.producer().max_block(WRITE_TIMEOUT).delivery_timeout(WRITE_TIMEOUT).build().await;
    let producer = producer.map_err(FieldError::form)?;
    let written = match producer.send(record).await {
        Ok(delivery) => delivery.await.map_err(FieldError::form),
        Err(error) => Err(FieldError::form(error)),
    };
    drop(producer.close().await);
    let written = written?;
    let offset = written.offset.unwrap_or(Offset::ZERO);
    Ok(format!("/topics/{topic}?from={offset}&partition={}&done=written#records", written.partition))
}

/// Builds a record from the submitted form fields that [`Typed::fields`] rendered.
pub(crate) fn from_fields(topic: &str, fields: &Parameters) -> Result<Record, FieldError> {
    // Browsers send line breaks as CR LF.
    let field = |name: &str| fields.get(name).map(|text| text.replace("\r\n", "\n")).unwrap_or_default();
    let mut record = Record::to(topic);
    match (field("kind").as_str(), field("value")) {
        ("null", _) => {}
        ("empty", _) => record = record.value(""),
        (_, value) if value.is_empty() => {
            let message = "the value is empty; type one, or set \"Value is\" to empty or null";
            return Err(FieldError::new("value", message));
        }
        (_, value) => record = record.value(value),
    }
    if !field("key").is_empty() {
        record = record.key(field("key"));
    }
    for line in field("headers").lines().filter(|line| !line.trim().is_empty()) {
        let invalid = |_| FieldError::new("headers", format!("{line:?} is not a header; write name: value"));
        let (name, value) = values::header(line.trim()).map_err(invalid)?;
        record = record.header(name, value);
    }
    Ok(record)
}
