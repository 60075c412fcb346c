//! Lists the rooms in which web pages are present.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use maud::{Html, html};
use serde::Deserialize;
use tidelog_client::{Client, IsolationLevel, OutOfRange, Position};
use tidelog_command::views::error::RequestError;
use tidelog_command::views::offsets::Place;
use tidelog_command::views::partitions::offset_at;
use tidelog_command::views::text::listed;
use tidelog_proto::security::PRESENCE_TOPIC;
use tokio::time::timeout;

use crate::components::number::count;
use crate::components::table::{Column, capped, numbers, text};
use crate::request::encoded;
use crate::view::{Failure, Shown, View};

const READ_TIME: Duration = Duration::from_secs(5);

/// The maximum number of entries in memory.
const ENTRIES_MAX: usize = 100_000;

/// How many subjects of a room are named.
const SUBJECTS_MAX: usize = 10;

const COLUMNS: [Column; 4] = [text("Room"), text("Topic"), numbers("Present"), text("Subjects")];

/// The key of a record in `__presence`, a JSON array. A tombstone removes the entry.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    broker_id: u32,
    topic: String,
    room: String,
    subject: String,
}

/// Lists the rooms that have `part` in their name or topic, the fullest first.
pub(super) async fn table(view: View<'_>, part: &str) -> Shown {
    view.require_read(PRESENCE_TOPIC)?;
    let late = |_| Failure::Cluster(format!("the topic {PRESENCE_TOPIC} was not read in {} s", READ_TIME.as_secs()));
    let entries = timeout(READ_TIME, read(view.client, part)).await.map_err(late)??;
    if entries.len() > ENTRIES_MAX {
        return Ok(html! { p.problem { "There are too many to list. Search for a room by name." } });
    }
    let mut rooms = BTreeMap::<_, BTreeSet<&str>>::new();
    for entry in &entries {
        rooms.entry((&entry.topic, &entry.room)).or_default().insert(&entry.subject);
    }
    let mut rooms: Vec<_> = rooms.into_iter().collect();
    rooms.sort_by_key(|(_, subjects)| Reverse(subjects.len()));
    let rows = rooms.iter().map(|((topic, room), subjects)| row(view, topic, room, subjects));
    Ok(capped("Rooms", &COLUMNS, rows, "There are none."))
}

/// Reads the current entries. Stops as soon as there are more than [`ENTRIES_MAX`].
async fn read(client: &Client, part: &str) -> Result<BTreeSet<Entry>, RequestError> {
    let mut entries = BTreeSet::new();
    match client.admin().describe_topic(PRESENCE_TOPIC).await.map_err(RequestError::from) {
        Err(RequestError::UnknownTopic(_)) => return Ok(entries),
        described => drop(described?),
    }
    let end = offset_at(&client.admin(), (PRESENCE_TOPIC, 0), Place::End, IsolationLevel::ReadCommitted).await?;
    let builder = client.consumer().out_of_range(OutOfRange::Earliest);
    let mut consumer = builder.assign_until(PRESENCE_TOPIC, 0, Position::Start, end).build().await?;
    while entries.len() <= ENTRIES_MAX
        && let Some(record) = consumer.next().await
    {
        let record = record?;
        tokio::task::consume_budget().await;
        // Keys of another form are not about rooms.
        let Ok(entry) = serde_json::from_slice::<Entry>(record.key.as_deref().unwrap_or_default()) else { continue };
        if record.value.is_none() {
            entries.remove(&entry);
        } else if [&entry.room, &entry.topic].iter().any(|name| name.to_lowercase().contains(part)) {
            entries.insert(entry);
        }
    }
    Ok(entries)
}

fn row(view: View<'_>, topic: &str, room: &str, subjects: &BTreeSet<&str>) -> Vec<Html> {
    let filter = format!("key == \"{}\"", room.replace('\\', "\\\\").replace('"', "\\\""));
    vec![
        html! { a href={ "/topics/" (topic) "?filter=" (encoded(&filter)) "#records" } { (room) } },
        view.names.topic_link(topic),
        count(subjects.len()),
        html! { div.free { (listed(subjects.iter().take(SUBJECTS_MAX))) @if subjects.len() > SUBJECTS_MAX { ", …" } } },
    ]
}
