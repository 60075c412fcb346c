//! What the backup and the restore of a cluster print.

use serde_json::json;
use tidelog_admin::differences::Change;
use tidelog_command::error::CommandError;
use tidelog_command::terminal::{Counted, Output, Table, listed, or_dash, printable};
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_proto::text::Timestamp;

use super::omissions::{Kind, Omissions};
use super::verified::{Topic, Verified};

/// How many names an error lists.
const NAMES_MAX: usize = 10;

/// Lists the first names, and counts the others.
pub(super) fn some_of(names: &[String]) -> String {
    let first = printable(&listed(names.iter().take(NAMES_MAX)));
    if names.len() > NAMES_MAX { format!("{first} and {} more", names.len() - NAMES_MAX) } else { first }
}

pub(super) fn omissions(output: &mut Output, heading: &str, omissions: &Omissions) -> Result<(), CommandError> {
    output.heading(heading)?;
    for (_, text) in omissions.iter() {
        output.line(format_args!("- {}", printable(text)), || json!({ "type": "omission", "message": text }))?;
    }
    Ok(())
}

pub(super) fn restored(output: &mut Output, backup: &Verified) -> Result<(), CommandError> {
    summary(output, backup, "restored", "restored_cluster")?;
    omissions(output, "not restored:", &backup.index.omissions)?;
    differences(output, backup)
}

pub(super) fn planned(output: &mut Output, backup: &Verified) -> Result<(), CommandError> {
    summary(output, backup, "would restore", "would_restore_cluster")?;
    omissions(output, "would not be restored:", &backup.index.omissions)?;
    differences(output, backup)
}

fn summary(output: &mut Output, backup: &Verified, verb: &str, object_type: &str) -> Result<(), CommandError> {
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
    output.line(format_args!("{verb} the cluster as of {}: {counts}", Timestamp(index.started_ms)), || {
        json!({
            "type": object_type,
            "from_cluster_id": index.cluster_id,
            "started_ms": index.started_ms,
            "topic_count": topics,
            "records": records,
            "group_count": groups,
            "queue_count": queues,
        })
    })
}

/// In JSON, the omissions and the renumbered topics also come as objects of the report that mirrors print.
fn differences(output: &mut Output, backup: &Verified) -> Result<(), CommandError> {
    if !output.is_json() {
        return Ok(());
    }
    let mut write = |kind: Kind, topics: &[String], message: &str| {
        let change =
            Change { kind: kind.name(), topics, group: None, is_loss: kind.is_loss(), message, remedy: kind.remedy() };
        change.write(output)
    };
    let is_renumbered = |topic: &&Topic| {
        topic.partitions.iter().zip(&topic.saved.manifest.partitions).any(|(new, old)| new.records != old.end)
    };
    let renumbered: Vec<_> = backup.topics.iter().filter(is_renumbered).map(|topic| topic.name.clone()).collect();
    if !renumbered.is_empty() {
        write(Kind::Offsets, &renumbered, "the records have other offsets")?;
    }
    for (kind, text) in backup.index.omissions.iter() {
        write(kind, &[], &format!("not restored: {text}"))?;
    }
    Ok(())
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
