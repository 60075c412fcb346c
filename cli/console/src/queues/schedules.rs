//! The schedules of all queues, and of one.

use maud::{Html, html};
use tidelog_client::{Queue, QueueError, Schedule, ScheduleListing};
use tidelog_records::clock::now_ms;

use crate::components::form::name_search;
use crate::components::table::{Column, capped, text, times};
use crate::components::time::moment_seconds;
use crate::content::{Codec, Part, Side, whole};
use crate::lookups::Lookups;
use crate::view::{Shown, View};

/// A tick that is this late counts as overdue.
const OVERDUE_MS: i64 = 5_000;

const COLUMNS: [Column; 7] =
    [text("Schedule"), text("Queue"), text("Cron"), text("Time zone"), times("Last"), times("Next"), text("State")];

pub(crate) async fn list(view: View<'_>) -> Shown {
    let part = view.parameter("name").to_lowercase();
    let mut listings = view.client.scheduled_queues().await.map_err(QueueError::Call)?;
    // Queues that the search names come first, so that they are checked even if the time runs out.
    listings.sort_by_cached_key(|queue| !view.names.contains(&queue.name, &part));
    let look_up = |index: usize| {
        let listing = &listings[index];
        let part = &part;
        async move {
            let mut schedules = view.client.listed_queue(listing.clone())?.schedules().await?;
            if !view.names.contains(&listing.name, part) {
                schedules.retain(|listed| listed.schedule.name.to_lowercase().contains(part));
            }
            let rows: Vec<_> = schedules.iter().map(|listed| row(view, &listing.name, listed)).collect();
            Ok::<_, QueueError>((&listing.name, rows))
        }
    };
    let mut lookups = Lookups::run(listings.len(), look_up).await;
    let warning = lookups.warning("queues");
    lookups.found.sort_by_key(|(queue, _)| *queue);
    let rows: Vec<_> = lookups.found.into_iter().flat_map(|(_, rows)| rows).collect();
    Ok(html! {
        h1 { "Schedules" }
        (name_search(view.parameter("name")))
        (warning)
        (capped("Schedules", &COLUMNS, rows.into_iter(), &when_empty("QUEUE")))
    })
}

/// Renders the schedules of a queue, with their tasks if the visitor may read them.
pub(super) async fn section(view: View<'_>, queue: &Queue, codec: &Codec<'_>) -> Html {
    let schedules = match queue.schedules().await {
        Ok(schedules) => schedules,
        Err(error) => return html! { p.problem { "The schedules cannot be listed: " (error) } },
    };
    let mut rows = Vec::new();
    for listed in &schedules {
        let mut cells = row(view, queue.name(), listed);
        cells.push(html! { @if listed.has_task { (task(&listed.schedule, codec).await) } });
        rows.push(cells);
    }
    let columns = [&COLUMNS[..], &[text("Task")]].concat();
    capped("Schedules", &columns, rows.into_iter(), &when_empty(queue.name()))
}

fn when_empty(queue: &str) -> String {
    format!("There are none. To create one, run: tidelog queue schedule create {queue} NAME @daily -v VALUE")
}

fn row(view: View<'_>, queue: &str, listed: &ScheduleListing) -> Vec<Html> {
    let tick = |ms: Option<i64>| ms.map_or_else(|| html! { "–" }, moment_seconds);
    let state = match (&listed.suspension, listed.next_ms) {
        (Some(reason), _) => html! { div.problem.free { "suspended: " (reason) } },
        (None, Some(ms)) if ms.saturating_add(OVERDUE_MS) < now_ms() => {
            html! { a.problem href="/alerts" { "overdue" } }
        }
        (None, Some(_)) => html! { "active" },
        (None, None) => html! { "no further tick" },
    };
    vec![
        html! { a href={ "/queues/" (queue) "#schedules" } { (listed.schedule.name) } },
        view.names.queue_link(queue),
        html! { code.word { (listed.schedule.cron) } },
        html! { (listed.schedule.time_zone) },
        tick(listed.last_ms),
        tick(listed.next_ms),
        state,
    ]
}

async fn task(schedule: &Schedule, codec: &Codec<'_>) -> Html {
    let key = codec.decode(Side::Key, schedule.key.as_ref()).await;
    let value = codec.decode(Side::Value, schedule.value.as_ref()).await;
    html! {
        details {
            summary.word { "Show" }
            div.free {
                @if schedule.key.is_some() { "Key " (whole(schedule.key.as_deref(), &key)) }
                "Value " (whole(schedule.value.as_deref(), &value))
                @for (name, value) in &schedule.headers {
                    "Header " (name) " " (whole(value.as_deref(), &Part::Stored))
                }
            }
        }
    }
}
