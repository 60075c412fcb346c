//! Forms that create, change, pause and delete queues.

use maud::{Html, html};
use tidelog_client::{Client, Queue, QueueStart, TopicListing};
use tidelog_command::views::queues::{Queues, start, with_config};
use tidelog_command::views::values;

use crate::components::form::{Field, Form, check_confirmation};
use crate::request::{FieldError, Parameters, configs, field, optional};
use crate::view::View;

pub(super) fn create_form(view: View<'_>, topics: &[TopicListing]) -> Html {
    if topics.is_empty() {
        return html! { p.hint { "A queue needs a topic: " a href="/topics#create" { "create one" } " first." } };
    }
    let form = Form::new("create", view.refusal);
    let field = |label, name, placeholder| Field { label, name, placeholder, ..Field::default() };
    let names = topics.iter().map(|topic| (topic.name.as_str(), topic.name.as_str()));
    let topics: Vec<(&str, &str)> = [("", "select one")].into_iter().chain(names).collect();
    let fields = html! {
        (form.input(Field { is_required: true, ..field("Name", "name", "emails") }))
        (form.select(field("Topic", "topic", ""), &topics))
        (form.input(field("Start", "start", "latest; or earliest, @-1h")))
        (form.input(field("Or start where a group is", "group", "a consumer group")))
        (form.input(field("Dead-letter topic", "dead_letters", "NAME.dlq; or none")))
        (form.input(field("Key patterns", "bindings", "order.*.created, refund.#")))
        (form.input(Field { is_wide: true, ..field("Filter", "filter", "all records; or header.region == \"eu\"") }))
        (form.area(field("Configs", "configs", "attempts_max=10\norder=key"), 3))
    };
    form.section("create", "Create a queue", "/queues", &fields, &html! { button { "Create" } })
}

/// Creates a queue and returns the URL of its page.
pub(super) async fn create(client: &Client, fields: &Parameters) -> Result<String, FieldError> {
    let (name, topic) = (field(fields, "name"), field(fields, "topic"));
    if topic.is_empty() {
        return Err(FieldError::new("topic", "no topic is selected"));
    }
    let start = match (optional(fields, "start", start)?, field(fields, "group")) {
        (start, "") => start.unwrap_or_default(),
        (None, group) => QueueStart::Group(group.to_owned()),
        (Some(_), _) => return Err(FieldError::new("group", "a start and a group exclude each other")),
    };
    let mut queue = client.queue(name).topic(topic).start(start);
    queue = match field(fields, "dead_letters") {
        "" => queue,
        "none" => queue.dead_letter_topic(None),
        topic => queue.dead_letter_topic(Some(topic)),
    };
    for binding in field(fields, "bindings").split(',').map(str::trim).filter(|binding| !binding.is_empty()) {
        queue = queue.binding(binding);
    }
    if let Some(filter) = optional(fields, "filter", values::filter)? {
        queue = queue.filter(filter.as_str());
    }
    for (key, value) in configs(fields)? {
        queue = with_config(queue, key, value);
    }
    // Reject a name that is in use, because creating an existing queue would silently change its configs.
    if Queues::list(client).await?.get(name).is_some() {
        return Err(FieldError::new("name", format!("queue {name} exists")));
    }
    let skipped = queue.put().await?.skipped;
    Ok(format!("/queues/{name}?done=created&count={skipped}"))
}

/// Changes a config and returns the URL of the queue's page.
pub(super) async fn alter(client: &Client, queue: &str, fields: &Parameters) -> Result<String, FieldError> {
    let altered = with_config(client.queue(queue), field(fields, "key"), field(fields, "value")).open().await;
    altered.map_err(|error| FieldError { field: "value", ..error.into() })?;
    Ok(format!("/queues/{queue}?done=altered#configs"))
}

pub(super) fn pause_form(view: View<'_>, queue: &str, is_paused: bool) -> Html {
    let (verb, label) = if is_paused { ("resume", "Resume") } else { ("pause", "Pause") };
    html! {
        form.actions method="post" action={ "/queues/" (queue) "/" (verb) } {
            button { (label) }
            (Form::new("pause", view.refusal).problem())
        }
    }
}

/// Pauses or resumes a queue, and returns the URL of its page.
pub(super) async fn pause(queue: &Queue, is_paused: bool) -> Result<String, FieldError> {
    if is_paused {
        queue.pause().await?;
        return Ok(format!("/queues/{}", queue.name()));
    }
    queue.resume().await?;
    Ok(format!("/queues/{}?done=resumed", queue.name()))
}

pub(super) fn delete_form(view: View<'_>, queue: &str) -> Html {
    let form = Form::new("deletion", view.refusal);
    let button = html! { button.danger { "Delete the queue and its delivery state" } };
    let action = format!("/queues/{queue}/deletion");
    form.section("delete-queue", "Delete the queue", &action, &form.confirmation(queue), &button)
}

/// Deletes a queue and returns the URL of the queue list.
pub(super) async fn delete(queue: Queue, fields: &Parameters) -> Result<String, FieldError> {
    check_confirmation("queue", queue.name(), fields)?;
    let address = format!("/queues?done=deleted&queue={}", queue.name());
    queue.delete().await?;
    Ok(address)
}
