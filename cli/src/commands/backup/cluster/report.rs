//! What the backup and the restore of a cluster print.

use serde_json::json;
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_proto::text::Timestamp;

use super::verified::Verified;
use crate::error::CommandError;
use crate::terminal::{Counted, Output, Table, listed, or_dash, printable};

/// How many names an error lists.
const NAMES_MAX: usize = 10;

/// Lists the first names, and counts the others.
pub(super) fn some_of(names: &[String]) -> String {
    let first = printable(&listed(names.iter().take(NAMES_MAX)));
    if names.len() > NAMES_MAX { format!("{first} and {} more", names.len() - NAMES_MAX) } else { first }
}

pub(super) fn omissions(output: &mut Output, heading: &str, omissions: &[String]) -> Result<(), CommandError> {
    output.heading(heading)?;
    for text in omissions {
        output.line(format_args!("- {}", printable(text)), || json!({ "type": "omission", "message": text }))?;
    }
    Ok(())
}

pub(super) fn restored(output: &mut Output, backup: &Verified) -> Result<(), CommandError> {
    partitions(backup).write(output)?;
    let index = &backup.index;
    let queues = backup.topics.iter().flat_map(|topic| &topic.saved.queues);
    let queues = queues.filter(|queue| !queue.summary.queue.ends_with(DLQ_SUFFIX)).count() as u64;
    let topics = backup.topics.len() as u64;
    let records = backup.records();
    let groups = backup.groups().len() as u64;
    let counts = listed([
        Counted(topics, "topic", "topics"),
        Counted(records, "record", "records"),
        Counted(groups, "group", "groups"),
        Counted(queues, "queue", "queues"),
    ]);
    output.line(format_args!("restored the cluster as of {}: {counts}", Timestamp(index.started_ms)), || {
        json!({
            "type": "restored_cluster",
            "from_cluster_id": index.cluster_id,
            "started_ms": index.started_ms,
            "topic_count": topics,
            "records": records,
            "group_count": groups,
            "queue_count": queues,
        })
    })?;
    omissions(output, "not restored:", &index.omissions)
}

fn partitions(backup: &Verified) -> Table<5> {
    let mut table = Table::new(&["PARTITION", "OLD START", "OLD END", "NEW END", "OFFSETS"]);
    for topic in &backup.topics {
        for (number, (new, old)) in topic.partitions.iter().zip(&topic.saved.manifest.partitions).enumerate() {
            let is_same = new.records == old.end;
            let object = json!({
                "type": "partition",
                "topic": topic.name,
                "partition": number,
                "records": new.records,
                "old_log_start_offset": new.old_start,
                "old_log_end_offset": old.end,
                "log_end_offset": new.records,
                "same_offsets": is_same,
            });
            let cells = [
                format!("{}/{number}", topic.name),
                or_dash(new.old_start),
                old.end.to_string(),
                new.records.to_string(),
                if is_same { "same" } else { "renumbered" }.to_owned(),
            ];
            table.row(cells, object);
        }
    }
    table
}
