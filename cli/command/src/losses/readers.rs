//! What consumer groups and queues lose.

use std::fmt::Display;

use serde_json::json;
use tidelog_client::{Admin, Client, GroupDescription, Queue, QueueError};

use super::records::Ranges;
use super::{Loss, Losses};
use crate::terminal::{Counted, printable};
use crate::topic_configs::Limit;
use crate::views::error::RequestError;
use crate::views::groups::{committed_in, logs_of, offsets_of};
use crate::views::queues;

/// Describes the deletion of a group.
pub async fn of_group(admin: &Admin, name: &str, group: GroupDescription) -> Losses {
    let mut losses = Vec::new();
    let offsets = offsets_of(group);
    let logs = logs_of(admin, &offsets).await;
    for (((topic, partition), offset), log) in offsets.into_iter().zip(logs) {
        let records = log.ok().and_then(|log| log.lag(offset));
        losses.push(Loss::new(
            format_args!("group {name} loses its offset {offset} in {topic}/{partition}, with {} to read", counted(records)),
            json!({ "group": name, "topic": topic, "partition": partition, "offset": offset.get(), "records": records }),
        ));
    }
    Ok(losses)
}

/// Returns the number of unsettled records; `None` if a partition has no leader.
pub async fn backlog(queue: &Queue) -> Result<Option<u64>, QueueError> {
    let described = queue.describe().await?;
    Ok(queue
        .missing_partitions(&described)?
        .is_empty()
        .then(|| described.partitions.iter().map(queues::unsettled).sum()))
}

/// Describes the deletion of a queue.
pub async fn of_queue(queue: &Queue) -> Losses {
    let name = queue.name();
    let records = backlog(queue).await?;
    let text = format!("queue {name} loses its configs, and a backlog of {}", counted(records));
    let mut losses = vec![Loss::new(text, json!({ "queue": name, "records": records }))];
    losses.extend(of_schedules(queue, |_| true).await?);
    Ok(losses)
}

/// Describes the deletion of the schedules whose names are selected.
pub async fn of_schedules(queue: &Queue, is_selected: impl Fn(&str) -> bool) -> Losses {
    let schedules = queue.schedules().await?.into_iter().map(|listed| listed.schedule);
    let losses = schedules.filter(|it| is_selected(&it.name)).map(|it| {
        let text =
            format!("queue {} loses its schedule {} ({})", queue.name(), printable(&it.name), printable(&it.cron));
        Loss::new(text, json!({ "queue": queue.name(), "schedule": it.name }))
    });
    Ok(losses.collect())
}

/// Describes a queue that loses at most `records` of its backlog.
pub fn of_backlog(queue: &str, records: u64) -> Option<Loss> {
    let text = format!("queue {queue} loses up to {} of its backlog", counted(Some(records)));
    (records > 0).then(|| Loss::new(text, json!({ "queue": queue, "records": records })))
}

/// Describes a group that never gets `records` of a topic.
pub fn of_unread(group: &str, topic: &str, records: u64) -> Option<Loss> {
    let text = format!(
        "group {} loses {} of topic {topic}",
        printable(group),
        Counted(records, "unread record", "unread records")
    );
    (records > 0).then(|| Loss::new(text, json!({ "group": group, "topic": topic, "records": records })))
}

/// Lists the groups that have not read these offsets.
pub(super) async fn unread(admin: &Admin, topic: &str, ranges: &Ranges) -> Vec<Loss> {
    let listed = async {
        let mut losses = Vec::new();
        for (group, offsets) in committed_in(admin, topic).await? {
            let records = offsets.into_iter().map(|(partition, offset)| count_from(ranges, partition, offset)).sum();
            losses.extend(of_unread(&group, topic, records));
        }
        Ok(losses)
    };
    listed.await.unwrap_or_else(|error: RequestError| vec![unknown("groups", topic, error)])
}

/// Lists the queues that have not settled these offsets.
pub(super) async fn unsettled(client: &Client, topic: &str, ranges: &Ranges) -> Vec<Loss> {
    let listed = async {
        let mut losses = Vec::new();
        let listings = client.queues().await?;
        let own: Vec<_> = listings.iter().filter(|it| it.topic == topic).collect();
        let mut described = client.describe_queues(&own, queues::LOOKUP_TIMEOUT).await;
        for listing in own {
            let partitions = match described.remove(&listing.name) {
                Some(described) => described.partitions,
                None => client.listed_queue(listing.clone())?.describe().await?.partitions,
            };
            let records = partitions
                .iter()
                .map(|it| count_from(ranges, it.partition, it.first_unsettled_offset).min(queues::unsettled(it)));
            losses.extend(of_backlog(&listing.name, records.sum()));
        }
        Ok(losses)
    };
    listed.await.unwrap_or_else(|error: QueueError| vec![unknown("queues", topic, error)])
}

/// Checks whether a queue may expire, drop or skip more records with the new value of a config. An empty value stands for
/// the default.
pub fn may_be_stricter(key: &str, old: &str, new: &str) -> bool {
    match key {
        "ttl_ms" | "length_max" | "length_bytes_max" | "filter" if new.is_empty() || new == queues::NONE => false,
        "ttl_ms" | "length_max" | "length_bytes_max" | "attempts_max" | "retention_hold_ms" => {
            Limit::of_queue(key, new) < Limit::of_queue(key, old)
        }
        "filter" => new != old,
        "on_expiry" => new != old && new == "drop",
        "on_overflow" => matches!(old, "refuse" | "alert") && !matches!(new, "refuse" | "alert"),
        "on_disk_low" => new != old && old == "hold",
        _ => false,
    }
}

pub fn counted(records: Option<u64>) -> String {
    records.map_or_else(|| "an unknown number of records".to_owned(), |it| Counted(it, "record", "records").to_string())
}

fn count_from(ranges: &Ranges, partition: u32, offset: u64) -> u64 {
    ranges.get(&partition).map_or(0, |range| range.end.saturating_sub(range.start.max(offset)))
}

fn unknown(readers: &str, topic: &str, error: impl Display) -> Loss {
    Loss::new(
        format_args!("what the {readers} of topic {topic} lose is unknown: {error}"),
        json!({ "topic": topic, "records": null }),
    )
}
