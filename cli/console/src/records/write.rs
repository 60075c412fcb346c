//! Produces a record from a form. The record may be new, or a copy of an existing one.

use std::time::Duration;

use maud::{Html, html};
use tidelog_client::{Client, Offset, TopicDescription};
use tidelog_records::copy::same_content;

use super::reader::Reader;
use super::typed::{Typed, from_fields};
use crate::components::form::Form;
use crate::content::{Readable, Schemas};
use crate::request::{FieldError, Parameters};
use crate::view::View;

/// The time limit for writing a record. The browser waits for the result.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads the record at `PARTITION:OFFSET`.
async fn read(
    client: &Client,
    schemas: &Schemas,
    topic: &TopicDescription,
    place: &str,
) -> Result<Readable, FieldError> {
    let missing = || FieldError::form(format!("there is no record at {place} of {}", topic.name));
    let parts = place.split_once(':').and_then(|(partition, offset)| Some((partition, offset.parse::<u64>().ok()?)));
    let (partition, offset) = parts.filter(|(_, offset)| *offset < Offset::MAX.get()).ok_or_else(missing)?;
    let reader = Reader::new(client, topic, schemas);
    let partition = reader.partitions(partition)?.into_iter().next().ok_or_else(missing)?;
    reader.record(partition, Offset::new(offset)).await?.ok_or_else(missing)
}

pub(crate) async fn form(view: View<'_>, topic: &TopicDescription) -> Html {
    let form = Form::new("write", view.refusal);
    let again = view.parameter("again");
    let again =
        if again.is_empty() { None } else { Some((again, read(view.client, view.schemas, topic, again).await)) };
    let record = match &again {
        Some((_, Ok(record))) => {
            let keeps_types = view.codec(topic.name.as_str()).keeps_types(record).await;
            Typed::of(record, |_| true).filter(|_| keeps_types)
        }
        _ => Some(Typed::default()),
    };
    // Encoding again takes the current schema, and drops fields that it lacks.
    let decoded_place = match &again {
        Some((place, Ok(read))) if record.is_some() && read.key.json().or(read.value.json()).is_some() => Some(*place),
        _ => None,
    };
    let partition = form.partition(topic, "", Some("by key"));
    html! {
        section id="write" {
            h2 { "Write a record" }
            form.fields method="post" action={ "/topics/" (topic.name) "/records" } {
                @if let Some((_, Err(error))) = &again { p.problem.whole { (error.message) } }
                @match (record, &again) {
                    (Some(record), _) => (record.fields(form, &view.codec(topic.name.as_str()), &partition)),
                    (None, Some((place, _))) => {
                        input type="hidden" name="again" value=(place);
                        p.whole {
                            "The record at " (place) " is not plain text or has another schema, so it cannot be "
                            "edited. The form writes an exact copy."
                        }
                        (partition)
                    }
                    (None, None) => {}
                }
                input type="hidden" name="original" value=(form.value("original", decoded_place.unwrap_or_default()));
                (form.problem())
                button { "Write" }
                @if let Some(place) = decoded_place {
                    button.second-choice name="again" value=(place) { "Write an exact copy instead" }
                }
            }
        }
    }
}

/// Produces the record entered in a form, and returns the URL that shows the record.
pub(crate) async fn write(
    client: &Client,
    schemas: &Schemas,
    topic: &str,
    fields: &Parameters,
) -> Result<String, FieldError> {
    let field = |name: &str| fields.get(name).map_or_default(String::as_str);
    // The name becomes a subject of the registry, so it must be that of a topic which the visitor may see.
    let described = client.admin().describe_topic(topic).await.map_err(FieldError::form)?;
    let mut record = match field("again") {
        "" if field("original").is_empty() => from_fields(schemas, topic, fields, None).await?,
        "" => {
            let original = read(client, schemas, &described, field("original")).await?;
            from_fields(schemas, topic, fields, Some(&original)).await?
        }
        place => same_content(&read(client, schemas, &described, place).await?.record, topic),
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
    Ok(format!("/topics/{topic}?from={offset}&partition={}&done=written", written.partition))
}
