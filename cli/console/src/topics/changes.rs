//! Forms for creating, changing and deleting topics, and for deleting records.

use std::time::Duration;

use maud::{Html, html};
use tidelog_client::{Client, ConfigChange, NewTopic, Offset, TopicDescription};
use tidelog_command::views::error::RequestError;
use tidelog_command::views::queues::{Queues, TopicQueue};
use tokio::time::timeout;

use crate::components::form::{Field, Form, check_confirmation};
use crate::request::{FieldError, Parameters, configs, field};
use crate::view::View;

/// How long the page of a topic waits for the queues that its forms name.
const QUEUES_TIMEOUT: Duration = Duration::from_secs(2);

/// Parses a whole number; `None` if the field is empty.
fn whole(fields: &Parameters, name: &'static str) -> Result<Option<u32>, FieldError> {
    let text = field(fields, name);
    let number = text.parse().map_err(|_| FieldError::new(name, format!("{text:?} is not a whole number")));
    if text.is_empty() { Ok(None) } else { number.map(Some) }
}

/// Returns a function that attaches a cluster error to the form field `name`, which most likely caused the error.
fn refused(name: &'static str) -> impl Fn(tidelog_client::AdminError) -> FieldError {
    move |error| FieldError::new(name, RequestError::from(error))
}

pub(super) fn create_form(view: View<'_>) -> Html {
    let form = Form::new("create", view.refusal);
    let input = |label, name, placeholder, is_required| {
        form.input(Field { label, name, placeholder, is_required, ..Field::default() })
    };
    let configs = Field { label: "Configs", name: "configs", placeholder: "retention_ms=7d", ..Field::default() };
    let fields = html! {
        (input("Name", "name", "orders", true))
        (input("Partitions", "partitions", "the brokers' default", false))
        (input("Replicas", "replicas", "the brokers' default", false))
        (form.area(configs, 2))
    };
    form.section("create", "Create a topic", "/topics", &fields, &html! { button { "Create" } })
}

/// Creates a topic and returns the URL of its page.
pub(crate) async fn create(client: &Client, fields: &Parameters) -> Result<String, FieldError> {
    let name = field(fields, "name");
    let mut topic = NewTopic::new(name);
    if let Some(partitions) = whole(fields, "partitions")? {
        topic = topic.partitions(partitions);
    }
    if let Some(replicas) = whole(fields, "replicas")? {
        topic = topic.replication_factor(replicas);
    }
    for (key, value) in configs(fields)? {
        topic = topic.config(key, value);
    }
    client.admin().create_topic(topic).await.map_err(refused("name"))?;
    Ok(format!("/topics/{name}?done=created"))
}

/// Changes a config and returns the URL of the topic's page.
pub(crate) async fn alter(client: &Client, topic: &str, fields: &Parameters) -> Result<String, FieldError> {
    let key = field(fields, "key").to_owned();
    let change = match field(fields, "value") {
        "" => ConfigChange::Reset { key },
        value => ConfigChange::Set { key, value: value.to_owned() },
    };
    client.admin().alter_topic_configs(topic, [change]).await.map_err(refused("value"))?;
    Ok(format!("/topics/{topic}/configs?done=altered"))
}

pub(super) async fn add_partitions_form(view: View<'_>, topic: &TopicDescription) -> Html {
    let (form, more) = (Form::new("partitions", view.refusal), format!("more than {}", topic.partitions.len()));
    let count = Field { label: "New total", name: "count", placeholder: &more, is_required: true, ..Field::default() };
    let warnings = async { Some(Queues::list(view.client).await.ok()?.partition_warnings(topic.name.as_str()).await) };
    let warnings = timeout(QUEUES_TIMEOUT, warnings).await.ok().flatten().unwrap_or_default();
    let fields = html! {
        div.whole {
            p { "This cannot be undone. Keys move to other partitions, where new records can overtake earlier ones." }
            @if !warnings.is_empty() { ul { @for warning in &warnings { li { (warning) } } } }
        }
        (form.input(count))
        (form.confirmation(topic.name.as_str()))
    };
    let action = format!("/topics/{}/partitions", topic.name);
    form.section("add-partitions", "Add partitions", &action, &fields, &html! { button { "Add" } })
}

/// Adds partitions and returns the URL of the topic's page.
pub(crate) async fn add_partitions(client: &Client, topic: &str, fields: &Parameters) -> Result<String, FieldError> {
    let count = whole(fields, "count")?.ok_or_else(|| FieldError::new("count", "the new total is missing"))?;
    check_confirmation("topic", topic, fields)?;
    client.admin().create_partitions(topic, count).await.map_err(refused("count"))?;
    Ok(format!("/topics/{topic}/partitions?done=grown"))
}

pub(super) fn delete_records_form(view: View<'_>, topic: &TopicDescription) -> Html {
    let form = Form::new("start", view.refusal);
    let before = Field {
        label: "Before offset",
        name: "before",
        placeholder: "the first offset to keep, or end",
        is_required: true,
        ..Field::default()
    };
    let fields = html! {
        (form.partition(topic, "", None))
        (form.input(before))
        (form.confirmation(topic.name.as_str()))
    };
    let button = html! { button.danger { "Delete these records permanently" } };
    form.section("delete-records", "Delete records", &format!("/topics/{}/start", topic.name), &fields, &button)
}

/// Deletes all records before a given offset in one partition, and returns the URL of the topic's page.
pub(crate) async fn delete_records(client: &Client, topic: &str, fields: &Parameters) -> Result<String, FieldError> {
    let partition =
        whole(fields, "partition")?.ok_or_else(|| FieldError::new("partition", "no partition is selected"))?;
    let before = match field(fields, "before") {
        "end" => None,
        text => {
            let offset = text.parse().ok().map(Offset::new).filter(|offset| *offset <= Offset::MAX);
            let wanted = || format!("{text:?} is not an offset; write the first offset to keep, or end");
            Some(offset.ok_or_else(|| FieldError::new("before", wanted()))?)
        }
    };
    check_confirmation("topic", topic, fields)?;
    let admin = client.admin();
    let start = match before {
        Some(before) => admin.delete_records(topic, partition, before).await,
        None => admin.delete_all_records(topic, partition).await,
    };
    let start = start.map_err(refused("before"))?;
    Ok(format!("/topics/{topic}/partitions?done=trimmed&partition={partition}&start={start}"))
}

pub(super) async fn delete_form(view: View<'_>, topic: &TopicDescription) -> Html {
    let form = Form::new("deletion", view.refusal);
    let action = format!("/topics/{}/deletion", topic.name);
    let queues = timeout(QUEUES_TIMEOUT, TopicQueue::list(view.client, topic.name.as_str())).await;
    let all = timeout(QUEUES_TIMEOUT, Queues::list(view.client)).await;
    let writers = all.into_iter().flatten().flat_map(|queues| queues.writing_to(topic.name.as_str()));
    html! {
        section id="delete-topic" {
            h2 { "Delete the topic" }
            form.fields method="post" action=(action) {
                div.whole {
                    p { "This deletes all records of the topic, and cannot be undone." }
                    @for queue in writers {
                        p { "Queue " (queue) " drops its dead letters once this topic is deleted." }
                    }
                    @if let Ok(Ok(queues)) = queues {
                        @for queue in queues { p { "This also deletes " (queue) "." } }
                    } @else {
                        p { "This also deletes any queues of the topic." }
                    }
                }
                (form.confirmation(topic.name.as_str()))
                (form.problem())
                button.danger { "Delete the topic and its records permanently" }
            }
        }
    }
}

/// Deletes a topic and returns the URL of the topic list.
pub(crate) async fn delete(client: &Client, topic: &str, fields: &Parameters) -> Result<String, FieldError> {
    check_confirmation("topic", topic, fields)?;
    client.admin().delete_topic(topic).await.map_err(refused(""))?;
    Ok(format!("/topics?done=deleted&topic={topic}"))
}
