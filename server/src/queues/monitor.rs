//! Collects the reports of all queues for metrics and alerts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::group::GroupId;
use tidelog_proto::queue::DLQ_SUFFIX;

use super::commands::{Report, report};
use crate::alerts::{AlertRule, Finding};
use crate::replicas::Node;

/// The longest interval between two reports.
const INTERVAL: Duration = Duration::from_secs(5);

/// Periodically collects a fresh report from every queue. Sleeps while there are no queues.
pub(super) async fn run(node: &Arc<Node>) {
    let mut running = node.queues.running.subscribe();
    loop {
        let (tasks, mut reports) = (running.borrow_and_update().clone(), BTreeMap::new());
        for (name, task) in &tasks {
            let Some(mut report) = report(task, &node.path.blocking).await else { continue };
            let delivered_before = node.queues.reports.lock().get(name).map(|before| before.counters.delivered);
            add_findings(name, &mut report, delivered_before, node.config.alert_queue_dead_letters);
            reports.insert(name.clone(), report);
        }
        *node.queues.reports.lock() = reports;
        if tasks.is_empty() {
            running.changed().await.ok();
        }
        tokio::time::sleep(INTERVAL.min(node.config.alert_after / 4)).await;
    }
}

/// Checks the alert rules that concern a queue as a whole.
fn add_findings(name: &GroupId, report: &mut Report, delivered_before: Option<u64>, dead_letters_max: u64) {
    let waiting: u64 = report.described.partitions.iter().map(|counts| counts.undelivered + counts.available).sum();
    let is_idle = delivered_before == Some(report.counters.delivered);
    if waiting > 0 && is_idle && report.should_deliver && !report.described.members.is_empty() {
        let message = format!("queue {name} has members and {waiting} waiting records, but delivers none");
        report.findings.push(Finding { rule: AlertRule::QueueStalled, group: Some(name.to_string()), message });
    }
    if let Some(queue) = name.as_str().strip_suffix(DLQ_SUFFIX).filter(|_| (1..=waiting).contains(&dead_letters_max)) {
        let message = format!("queue {queue} has {waiting} dead letters; to list them, run: tidelog queue dlq {queue}");
        report.findings.push(Finding { rule: AlertRule::QueueDeadLetters, group: Some(queue.to_owned()), message });
    }
}

#[cfg(test)]
mod tests {
    use tidelog_proto::api::v1;

    use super::*;

    fn rules(name: &str, members: usize, delivered_before: u64, dead_letters_max: u64) -> Vec<AlertRule> {
        let mut report = Report { should_deliver: true, ..Report::default() };
        report.counters.delivered = 7;
        report.described.partitions.push(v1::QueuePartition { undelivered: 10, ..v1::QueuePartition::default() });
        report.described.members.resize(members, v1::QueueMember::default());
        add_findings(&GroupId::new(name).unwrap(), &mut report, Some(delivered_before), dead_letters_max);
        report.findings.iter().map(|finding| finding.rule).collect()
    }

    #[test]
    fn a_queue_is_stalled_if_its_members_get_none_of_its_records() {
        assert_eq!(rules("jobs", 1, 7, 1), [AlertRule::QueueStalled]);
        assert_eq!([rules("jobs", 1, 6, 1), rules("jobs", 0, 7, 1)], [[]; 2]);
    }

    #[test]
    fn dead_letters_alert_from_their_threshold_on() {
        assert_eq!(rules("jobs.dlq", 0, 7, 10), [AlertRule::QueueDeadLetters]);
        assert_eq!([rules("jobs.dlq", 0, 7, 11), rules("jobs.dlq", 0, 7, 0)], [[]; 2]);
    }
}
