//! Describes a queue for `DescribeQueue`, metrics and alerts.

use std::collections::BTreeMap;

use tidelog_proto::api::v1;
use tidelog_proto::ids::PartitionId;
use tidelog_raft::ReplicatedLog as _;

use super::{Done, QueueTask};
use crate::finding::{AlertRule, Finding};
use crate::queues::commands::Report;
use crate::queues::dispatcher::Now;

impl QueueTask {
    /// Notes that the last report is outdated.
    pub(super) fn mark_changed(&mut self) {
        if std::mem::take(&mut self.is_reported) {
            self.tasks.mark_changed(&self.queue.name);
        }
    }

    /// Describes the queue, and arranges for the monitor to learn of the next change.
    pub(super) fn report(&mut self, now: Now) -> Report {
        let is_slow = self.policy.rate.is_some_and(|rate| rate * 30.0 < f64::from(self.partition_count));
        let should_deliver = !self.policy.is_paused && !is_slow;
        let mut report = Report { counters: self.counters.clone(), should_deliver, ..Report::default() };
        report.are_members_laden = self.members.are_laden();
        let members = self.members.holders().map(|holder| {
            let (member_id, client_id) = (holder.member_id.to_string(), holder.client_id.clone());
            (holder.member_id.clone(), v1::QueueMember { member_id, client_id, ..v1::QueueMember::default() })
        });
        let mut members: BTreeMap<_, _> = members.collect();
        let mut ends = Vec::new();
        for (number, led) in &mut self.led {
            led.follow_log_start();
            let mut counts = v1::QueuePartition { partition: number.get(), ..led.dispatcher.describe(led.end()) };
            counts.is_full |= counts.unread > 0 && led.share.records_free() == 0;
            let held_back = led.high_watermark().get().saturating_sub(counts.end_offset);
            (counts.unread, counts.undelivered) = (counts.unread + held_back, counts.undelivered + held_back);
            ends.push((*number, counts.end_offset, counts.end_offset + held_back));
            for (member_id, since_ms) in led.dispatcher.status().leases() {
                let Some(member) = members.get_mut(member_id) else { continue };
                (member.acquired, member.held_ms) = (member.acquired + 1, member.held_ms.max(now.ms_since(since_ms)));
            }
            let mut find = |rule, problem: &str| {
                let message = format!("queue {}, partition {number}: {problem}", self.queue.name);
                report.findings.push(Finding { rule, group: Some(self.queue.name.to_string()), message });
            };
            if led.dispatcher.full_at().is_some_and(|full_at| led.high_watermark() >= full_at) {
                counts.is_full = true;
                find(
                    AlertRule::QueueFull,
                    "new records are refused because the queue has reached its length_max or length_bytes_max",
                );
            } else if led.dispatcher.is_overfull() {
                find(AlertRule::QueueFull, "the queue exceeds its length_max or length_bytes_max");
            } else if counts.is_full {
                find(
                    AlertRule::QueueFull,
                    "new records wait because too many are unsettled; see unsettled_max and queue_memory_bytes_max",
                );
            } else if led.share.is_nearly_full() {
                find(AlertRule::QueueFull, "the delivery state has reached 80 % of its limit");
            }
            if let Some(error) = &led.activity.copy_error {
                find(AlertRule::QueueDeadLettersStuck, &format!("dead letters cannot be written: {error}"));
            }
            // Retention does not wake an idle queue to say that the hold has ended.
            led.activity.is_holding_long &= counts.first_unsettled_offset < counts.end_offset;
            if led.activity.is_holding_long {
                find(
                    AlertRule::QueueRetention,
                    "unsettled records have used half of retention_hold_ms, after which they become dead letters",
                );
            }
            if led.activity.is_reading {
                report.described.is_reading = true;
                report.described.read_fault = led.activity.read_fault.clone().or(report.described.read_fault);
            }
            report.described.partitions.push(counts);
            report.oldest.push((led.reader.clone(), led.dispatcher.status().oldest()));
        }
        report.described.members = members.into_values().collect();
        self.is_reported = true;
        self.watch_ends(ends);
        report
    }

    /// Waits until partitions pass the last stable offset or the high watermark of a report. A queue that has read
    /// enough would not notice that otherwise.
    pub(super) fn watch_ends(&mut self, reported: Vec<(PartitionId, u64, u64)>) {
        for (number, stable, stored) in reported {
            let Some(led) = self.led.get_mut(&number).filter(|led| !led.activity.is_watching_end) else { continue };
            led.activity.is_watching_end = true;
            let (mut last_stable_offset, mut high_watermark) =
                (led.last_stable_offset.clone(), led.group.high_watermark());
            self.start(number, async move {
                tokio::select! {
                    risen = last_stable_offset.wait_for(|end| end.get() > stable) => risen.is_ok().then_some(Done::Grown),
                    risen = high_watermark.wait_for(|end| end.get() > stored) => risen.is_ok().then_some(Done::Grown),
                }
            });
        }
    }
}
