//! The records that a deletion or a change of configs removes from a topic.
//!
//! All numbers count offsets, so they include aborted records and those that compaction has removed.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::json;
use tidelog_client::{Admin, AdminError, Client, ClusterConfig, ConfigChange, Offset, TopicDescription};
use tidelog_raft::metadata::TopicConfigKey;
use tidelog_records::clock::now_ms;

use super::{Loss, Losses, readers};
use crate::terminal::{ByteCount, Counted, listed};
use crate::topic_configs::{Cleanup, Limit, config, keeps_less};

/// Offsets by partition.
pub(super) type Ranges = BTreeMap<u32, Range<u64>>;

/// Describes the deletion of a topic.
pub async fn of_topic(client: &Client, topic: &str) -> Losses {
    let described = client.admin().describe_topic_at_leaders(topic).await?;
    let mut losses = unknown_partitions(&described);
    losses.extend(of_ranges(client, topic, &stored(&described), "").await);
    Ok(losses)
}

/// Describes the deletion of a partition's records before an offset, or of all.
pub async fn before(client: &Client, topic: &str, partition: u32, end: Option<Offset>) -> Losses {
    let admin = client.admin();
    let log = admin.offset_range(topic, partition).await?;
    let end = end.unwrap_or(log.high_watermark);
    // Like the deletion, this fails for an offset beyond the log end.
    admin.lag(topic, partition, end).await?;
    let ranges = Ranges::from([(partition, log.log_start_offset.get()..end.get())]);
    let mut losses = of_ranges(client, topic, &ranges, "").await;
    losses.extend(readers::unsettled(client, topic, &ranges).await);
    Ok(losses)
}

/// Describes what a topic removes after a change of its configs, and would have kept without it.
pub async fn of_configs(client: &Client, topic: &str, changes: &[ConfigChange]) -> Losses {
    let admin = client.admin();
    admin.check_topic_configs(topic, changes.to_vec()).await?;
    let described = admin.describe_topic_at_leaders(topic).await?;
    // The user may lack the permission to list the defaults.
    let defaults = admin.describe_cluster_configs().await.unwrap_or_default();
    let changed = changed_values(changes, &defaults);
    let value = |key| changed.get(&key).copied().unwrap_or_else(|| config(&described, key));
    let uncounted =
        |what: &str| Loss::new(format_args!("topic {topic} {what}"), json!({ "topic": topic, "records": null }));
    let Some((old, new)) = Cleanup::of(&described).zip(Cleanup::parse(value)) else {
        return Ok(vec![uncounted("may lose records: the old or the new retention is unknown")]);
    };
    let mut losses = Vec::new();
    if let Limit::At(age_ms) = new.age_ms()
        && new.age_ms() < old.age_ms()
    {
        let expired = appended_before(&admin, &described, now_ms().saturating_sub_unsigned(age_ms)).await?;
        losses.extend(of_ranges(client, topic, &expired, " to retention_ms").await);
    }
    if let Limit::At(kept) = new.bytes()
        && new.bytes() < old.bytes()
    {
        let replicas = described
            .partitions
            .iter()
            .filter_map(|it| it.replica)
            .filter(|it| it.high_watermark > it.log_start_offset);
        let bytes: u64 = replicas.map(|it| it.log_bytes.saturating_sub(kept)).sum();
        let text = format!("topic {topic} loses up to {} of its oldest records to retention_bytes", ByteCount(bytes));
        losses.extend((bytes > 0).then(|| Loss::new(text, json!({ "topic": topic, "records": null, "bytes": bytes }))));
    }
    if new.compacts && !old.compacts {
        losses.push(uncounted("loses all records but the last of each key to compaction"));
    } else if new.compacts_sooner_than(old) {
        losses.push(uncounted("loses overwritten records or tombstones sooner"));
    }
    let hold = TopicConfigKey::QueueHoldMaxMs;
    if keeps_less(hold, value(hold), config(&described, hold)) {
        losses.push(uncounted("may lose the unsettled records that its queues hold beyond retention"));
    }
    if new.widened(old) != new {
        losses.extend(unknown_partitions(&described));
    }
    Ok(losses)
}

/// Returns the new value of each changed config; `None` for an unknown default.
fn changed_values<'a>(
    changes: &'a [ConfigChange],
    defaults: &'a [ClusterConfig],
) -> BTreeMap<TopicConfigKey, Option<&'a str>> {
    let default = |key: TopicConfigKey| defaults.iter().find(|it| it.key == key.as_str()).map(|it| it.value.as_str());
    let values = changes.iter().filter_map(|change| match change {
        ConfigChange::Set { key, value } => TopicConfigKey::from_name(key).map(|key| (key, Some(value.as_str()))),
        ConfigChange::Reset { key } => TopicConfigKey::from_name(key).map(|key| (key, default(key))),
    });
    values.collect()
}

/// Describes the loss of some offsets, and names the groups that have not read them.
async fn of_ranges(client: &Client, topic: &str, ranges: &Ranges, cause: &str) -> Vec<Loss> {
    let records: u64 = ranges.values().map(|range| range.end.saturating_sub(range.start)).sum();
    if records == 0 {
        return Vec::new();
    }
    let text = format!("topic {topic} loses {}{cause}", Counted(records, "record", "records"));
    let mut losses = vec![Loss::new(text, json!({ "topic": topic, "records": records }))];
    losses.extend(readers::unread(&client.admin(), topic, ranges).await);
    losses
}

fn stored(topic: &TopicDescription) -> Ranges {
    let ranges = topic.partitions.iter().filter_map(|partition| {
        let replica = partition.leader.and(partition.replica)?;
        Some((partition.partition.get(), replica.log_start_offset.get()..replica.high_watermark.get()))
    });
    ranges.collect()
}

fn unknown_partitions(topic: &TopicDescription) -> Vec<Loss> {
    let unknown = topic.partitions.iter().filter(|it| it.leader.and(it.replica).is_none());
    let numbers: Vec<u32> = unknown.map(|it| it.partition.get()).collect();
    if numbers.is_empty() {
        return Vec::new();
    }
    let text =
        format!("topic {} may lose records that cannot be counted, in partitions {}", topic.name, listed(&numbers));
    vec![Loss::new(text, json!({ "topic": topic.name.as_str(), "records": null, "partitions": numbers }))]
}

/// Finds the records that were appended before a time. Retention goes by that time, not by their timestamps.
async fn appended_before(admin: &Admin, topic: &TopicDescription, time_ms: i64) -> Result<Ranges, AdminError> {
    let mut found = stored(topic);
    let mut undecided = found.clone();
    // Each round halves the undecided offsets of every partition.
    loop {
        undecided.retain(|_, range| !range.is_empty());
        if undecided.is_empty() {
            return Ok(found);
        }
        let middle = |range: &Range<u64>| range.start.midpoint(range.end);
        let probes: Vec<_> = undecided
            .iter()
            .map(|(partition, range)| (topic.name.as_str(), *partition, Offset::new(middle(range))))
            .collect();
        let places = admin.reader_places(&probes).await;
        for ((partition, range), place) in undecided.iter_mut().zip(places) {
            match place?.lag.and_then(|lag| lag.since_ms) {
                Some(appended_ms) if appended_ms < time_ms => range.start = middle(range) + 1,
                _ => range.end = middle(range),
            }
            found.entry(*partition).and_modify(|found| found.end = range.start);
        }
    }
}
