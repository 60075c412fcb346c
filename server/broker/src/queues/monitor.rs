//! Collects the reports of all queues for metrics and alerts.

use std::time::Duration;

use futures_util::future::OptionFuture;
use tidelog_proto::group::GroupId;
use tidelog_proto::queue::DLQ_SUFFIX;

use super::commands::{QueueTasks, Report, report};
use crate::finding::{AlertRule, Finding};
use crate::replicas::Node;

/// The longest interval between two reports of a queue that changes.
const INTERVAL: Duration = Duration::from_secs(5);

/// How long the alert about missed records lasts.
const MISSED_ALERT: Duration = Duration::from_secs(15 * 60);

/// Periodically collects fresh reports from the queues that have changed. Sleeps while all queues are idle.
pub(super) async fn run(node: &Node, queues: &QueueTasks) {
    loop {
        queues.has_changed.notified().await;
        let changed = std::mem::take(&mut *queues.changed.lock());
        for name in changed {
            let task = queues.running.borrow().get(&name).cloned();
            let fresh = OptionFuture::from(task.as_ref().map(|task| report(task, &node.plane.blocking))).await;
            let Some(mut report) = fresh.flatten() else {
                queues.reports.lock().remove(&name);
                continue;
            };
            let delivered_before = queues.reports.lock().get(&name).map(|before| before.counters.delivered);
            add_findings(&name, &mut report, delivered_before, node.config.alert_queue_dead_letters);
            // A stall begins, and these alerts can end, without any event in this queue.
            let may_end = |finding: &Finding| matches!(finding.rule, AlertRule::QueueFull | AlertRule::QueueMissed);
            if may_stall(&report) || report.findings.iter().any(may_end) {
                queues.mark_changed(&name);
            }
            queues.reports.lock().insert(name, report);
        }
        tokio::time::sleep(INTERVAL.min(node.config.alert_after / 4)).await;
    }
}

/// Counts the records that are ready for a member, or unread.
fn waiting(report: &Report) -> u64 {
    report.described.partitions.iter().map(|counts| counts.undelivered + counts.available).sum()
}

/// Checks whether a queue is expected to deliver records soon.
fn may_stall(report: &Report) -> bool {
    waiting(report) > 0 && report.should_deliver && !report.described.members.is_empty()
}

/// Checks the alert rules that concern a queue as a whole.
fn add_findings(name: &GroupId, report: &mut Report, delivered_before: Option<u64>, dead_letters_max: u64) {
    let waiting = waiting(report);
    let is_idle = delivered_before == Some(report.counters.delivered);
    if is_idle && may_stall(report) {
        let cause = if report.are_members_laden { ": the members hold their limit of unsettled bytes" } else { "" };
        let message = format!("queue {name} has members and {waiting} waiting records, but delivers none{cause}");
        report.findings.push(Finding { rule: AlertRule::QueueStalled, group: Some(name.to_string()), message });
    }
    if report.counters.last_missed.is_some_and(|last| last.elapsed() < MISSED_ALERT) {
        let message = format!(
            "records were deleted before queue {name} had settled them; to count them, run: tidelog queue describe \
             {name}"
        );
        report.findings.push(Finding { rule: AlertRule::QueueMissed, group: Some(name.to_string()), message });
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
