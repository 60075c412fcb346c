//! The alerts about replicas whose records are damaged, are not compacted, or contradict those of their cluster.

use tidelog_log::LogIdentity;
use tidelog_raft::{DamagedRecords, OldReplica};

use super::{Node, clean_up, old_replicas, status, unopened};
use crate::finding::{AlertRule, Finding};

/// Returns at most one finding for each rule. `name` names a partition.
pub fn findings(node: &Node, name: &dyn Fn(LogIdentity) -> String) -> Vec<Finding> {
    let damaged: Vec<(LogIdentity, DamagedRecords)> = status::look(node, |statuses| {
        statuses.iter().flat_map(|(identity, status)| status.damaged.iter().map(|it| (*identity, it.clone()))).collect()
    });
    let damaged = damaged.iter().map(|(identity, records)| describe_damage(&name(*identity), records));
    let closed = unopened::causes(node).into_iter().map(|(log, cause)| format!("{} is offline: {cause}", name(log)));
    let kept = old_replicas::kept(node);
    let old = |has_conflict| {
        kept.iter()
            .filter(move |old| old.has_conflict == has_conflict)
            .map(|old| describe_old(&name(old.identity), old))
    };
    let other_metadata = node.metadata.brokers_in_conflict().into_iter().map(|broker| {
        format!(
            "broker {broker} has committed metadata that the cluster lacks, and is fenced: keep its directory, which \
             may have the last copy of records, and follow the last line of its log"
        )
    });
    let mut restored = node.peers().restored_brokers();
    restored.retain(|broker| node.metadata.state().borrow().broker(*broker).is_some());
    let restored = restored.into_iter().map(|broker| {
        format!(
            "broker {broker} runs on an older copy of its data directory, so acknowledged records may be missing: look \
             for *.truncated and *.damaged on this broker, and run tidelog cluster replace {broker}"
        )
    });
    let uncompacted = clean_up::compaction_faults(node).into_iter().map(|(log, cause)| {
        format!(
            "{} is not compacted, and keeps growing: {cause}; if the disk is full, free the size of one segment",
            name(log)
        )
    });
    let findings = [
        summary(AlertRule::CompactionFailed, uncompacted.collect()),
        summary(AlertRule::DamagedLog, closed.chain(damaged).collect()),
        summary(AlertRule::LogConflict, old(true).chain(other_metadata).chain(restored).collect()),
        summary(AlertRule::OldReplica, old(false).collect()),
    ];
    findings.into_iter().flatten().collect()
}

pub(crate) fn summary(rule: AlertRule, messages: Vec<String>) -> Option<Finding> {
    let mut messages = messages.into_iter();
    let first = messages.next()?;
    let message = match messages.len() {
        0 => first,
        more => format!("{first} (and {more} more)"),
    };
    Some(Finding { rule, group: None, message })
}

fn describe_damage(partition: &str, damaged: &DamagedRecords) -> String {
    let DamagedRecords { offsets, is_final, .. } = damaged;
    if offsets.is_empty() {
        return format!("{partition} has a damaged entry before offset {}; it holds no records", offsets.start);
    }
    let remedy = if *is_final {
        format!(
            "no replica has a copy; move its readers to offset {} with tidelog group seek or queue seek",
            offsets.end
        )
    } else {
        "the repair has failed so far; start the brokers of its other replicas, and see this broker's log".to_owned()
    };
    format!("{partition} is damaged at offsets {} to {}: {remedy}", offsets.start, offsets.end.get().saturating_sub(1))
}

fn describe_old(partition: &str, old: &OldReplica) -> String {
    let has = if old.has_conflict { "has committed entries" } else { "may have records" };
    format!(
        "{} {has} that {partition} has lost: save the records with tidelog log export, then delete the directory",
        old.dir.display()
    )
}

/// Warns that the append journal was deleted before this start.
pub(crate) fn missing_journal(node: &Node) -> Option<String> {
    node.host.append_journal().was_missing().then(|| {
        format!(
            "the files appends-* of broker {} were deleted before its start: if its machine had lost power, partitions \
             without another replica lack their last confirmed records; a restart ends this warning",
            node.config.node_id
        )
    })
}
