//! Moves a queue to other offsets in its topic, after showing the user a preview.

use maud::{Html, html};
use tidelog_client::Queue;
use tidelog_command::views::queues::{Move, plan};

use crate::components::form::{Field, Form, Refusal, read_only};
use crate::components::number::number;
use crate::components::table::{Column, numbers, table};
use crate::place::PlaceParser;
use crate::request::{FieldError, Parameters, optional};
use crate::view::View;

const COLUMNS: [Column; 5] =
    [numbers("Partition"), numbers("From"), numbers("To"), numbers("Unsettled before"), numbers("Unsettled after")];

pub(super) async fn section(view: View<'_>, queue: &Queue) -> Html {
    let previewed = preview(view, queue).await;
    let refusal = Refusal::of("preview", view.parameters, previewed.as_ref().err());
    let form = Form::new("preview", refusal.as_ref());
    let to = Field {
        label: "To",
        name: "to",
        value: view.parameter("to"),
        placeholder: "start, end or 13:30",
        hint: "start, end, an offset, -100 (before the first unsettled offset), 13:30, -1h, 2026-12-18 10:00",
        is_required: true,
        ..Field::default()
    };
    let row =
        |it: &Move| [it.partition.into(), it.from, it.to, it.unsettled_before, it.unsettled_after].map(number).into();
    html! {
        section id="seek" {
            h2 { "Seek" }
            p.hint {
                "Settles all records before a position, and delivers all others as new ones. Members lose their locks."
            }
            form method="get" action="#seek" {
                (form.place(to))
                (form.zone(view.parameters))
                button { "Preview" }
                (form.problem())
            }
            (Form::new("seek", view.refusal).problem())
            @if let Ok(Some(moves)) = &previewed {
                (table("Offsets after the seek", &COLUMNS, moves.iter().map(row), "No partition has a leader."))
                @if view.may_change {
                    form method="post" action={ "/queues/" (queue.name()) "/offsets" } {
                        @for planned in moves { input type="hidden" name=(planned.partition) value=(planned.to); }
                        button.danger { "Seek to these offsets" }
                    }
                } @else {
                    (read_only("tidelog queue seek"))
                }
            }
        }
    }
}

async fn preview(view: View<'_>, queue: &Queue) -> Result<Option<Vec<Move>>, FieldError> {
    let parser = PlaceParser::of(view.parameters)?;
    let Some(to) = optional(view.parameters, "to", |text| parser.parse(text))? else { return Ok(None) };
    plan(&view.client.admin(), queue, to, |_| true).await.map(Some).map_err(FieldError::form)
}

/// Moves a queue to the offsets that the user confirmed in the preview, and returns the URL of the queue's page.
pub(super) async fn set(queue: &Queue, fields: &Parameters) -> Result<String, FieldError> {
    let targets: Option<Vec<(u32, u64)>> =
        fields.iter().map(|(partition, offset)| partition.parse().ok().zip(offset.parse().ok())).collect();
    let targets = targets.filter(|targets| !targets.is_empty());
    let targets = targets.ok_or_else(|| FieldError::form("the form has invalid offsets; preview the seek again"))?;
    for (moved, (partition, offset)) in targets.iter().enumerate() {
        let failed = |error| FieldError::form(format!("{moved} of {} partitions are moved: {error}", targets.len()));
        queue.seek_partition(*partition, *offset).await.map_err(failed)?;
    }
    Ok(format!("/queues/{}?done=moved", queue.name()))
}
