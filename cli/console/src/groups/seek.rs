//! Resets the committed offsets of a group, after a preview.

use maud::{Html, html};
use tidelog_client::{Admin, Client, GroupMember, Offset};
use tidelog_command::views::error::RequestError;
use tidelog_command::views::groups::{self, Offsets};

use crate::components::form::{Field, Form, Refusal, read_only};
use crate::components::number::{known, offset_link};
use crate::components::table::{Column, numbers, table, text};
use crate::place::PlaceParser;
use crate::request::{FieldError, Parameters, encoded, field, optional};
use crate::view::View;

const COLUMNS: [Column; 6] =
    [text("Topic"), numbers("Partition"), numbers("From"), numbers("To"), numbers("Skipped"), numbers("Read again")];

pub(super) async fn section(view: View<'_>, group: &str, members: &[GroupMember]) -> Html {
    let (to, topics) = (view.parameter("to"), view.parameter("topics"));
    let previewed =
        if to.is_empty() { None } else { Some(preview(&view.client.admin(), group, view.parameters).await) };
    let refusal = Refusal::of("preview", view.parameters, previewed.as_ref().and_then(|it| it.as_ref().err()));
    let form = Form::new("preview", refusal.as_ref());
    let to_field = Field {
        label: "To",
        name: "to",
        value: to,
        placeholder: "start, end or 13:30",
        hint: "start, end, an offset, -100 (before the committed offset), 13:30, -1h, 2026-12-18 10:00",
        is_required: true,
        ..Field::default()
    };
    let topics_field = Field {
        label: "Topics",
        name: "topics",
        value: topics,
        placeholder: "those with committed offsets, or some: orders, payments",
        is_wide: true,
        ..Field::default()
    };
    let value = view.parameter("partition");
    let partition_field =
        Field { label: "Partition", name: "partition", value, placeholder: "all", ..Field::default() };
    html! {
        section id="seek" {
            h2 { "Reset offsets" }
            form method="get" action="#seek" {
                (form.place(to_field))
                (form.zone(view.parameters))
                (form.input(topics_field))
                (form.input(partition_field))
                button { "Preview" }
                (form.problem())
            }
            (Form::new("seek", view.refusal).problem())
            @if let Some(Ok((before, targets))) = previewed { (shown(view, group, members, &before, &targets)) }
        }
    }
}

/// Returns the current committed offsets of a group, and the offsets that a reset would commit.
async fn preview(admin: &Admin, group: &str, fields: &Parameters) -> Result<(Offsets, Offsets), FieldError> {
    let place = PlaceParser::of(fields)?.parse(field(fields, "to")).map_err(|error| FieldError::new("to", error))?;
    let topics: Vec<String> = field(fields, "topics")
        .split(',')
        .map(|topic| topic.trim().to_owned())
        .filter(|topic| !topic.is_empty())
        .collect();
    let number = optional(fields, "partition", |text| text.parse().map_err(|_| "a partition is a number from 0"))?;
    if number.is_some() && topics.is_empty() {
        return Err(FieldError::new("topics", "name the topic of the partition"));
    }
    let before = groups::committed(admin, group).await.map_err(FieldError::form)?;
    let targets = groups::places(admin, &before, &topics, number.as_slice(), place).await.map_err(|error| {
        FieldError::new(if matches!(error, RequestError::TimeAsOffset(_)) { "to" } else { "topics" }, error)
    })?;
    Ok((before, targets))
}

fn shown(view: View<'_>, group: &str, members: &[GroupMember], before: &Offsets, targets: &Offsets) -> Html {
    let row = |(partition, to): (&(String, u32), &Offset)| {
        let from = before.get(partition);
        vec![
            html! { (partition.0) },
            html! { (partition.1) },
            from.map_or_else(|| known(None), |from| offset_link(&partition.0, partition.1, from.get())),
            offset_link(&partition.0, partition.1, to.get()),
            known(from.map(|from| to.get().saturating_sub(from.get()))),
            known(from.map(|from| from.get().saturating_sub(to.get()))),
        ]
    };
    let names = super::member_names(members);
    html! {
        (table("Offsets after the reset", &COLUMNS, targets.iter().map(row), "The group has no committed offsets there."))
        @if !view.may_change {
            (read_only("tidelog group seek"))
        } @else if !targets.is_empty() {
            form method="post" action={ "/groups/" (encoded(group)) "/offsets" } {
                @for ((topic, partition), offset) in targets {
                    input type="hidden" name={ (topic) "/" (partition) } value=(offset);
                }
                button disabled[!names.is_empty()] { "Reset to these offsets" }
                @if !names.is_empty() {
                    span.problem {
                        "The offsets of a group with members cannot be reset. Stop " (names)
                        ", then preview again."
                    }
                }
            }
        }
    }
}

/// Commits the previewed offsets for a group, and returns the URL of the group's page.
pub(crate) async fn set(client: &Client, group: &str, fields: &Parameters) -> Result<String, FieldError> {
    let target = |(name, offset): (&String, &String)| {
        let (topic, partition) = name.rsplit_once('/')?;
        let offset = Offset::new(offset.parse().ok()?);
        (offset <= Offset::MAX).then_some(((topic.to_owned(), partition.parse().ok()?), offset))
    };
    let targets: Option<Offsets> = fields.iter().map(target).collect();
    let targets = targets.ok_or_else(|| FieldError::form("the form has invalid offsets; preview the reset again"))?;
    let set = groups::set(&client.admin(), group, &targets).await;
    set.map_err(|error| FieldError::form(RequestError::from(error)))?;
    Ok(format!("/groups/{}?done=moved", encoded(group)))
}
