//! Describes a queue for `DescribeQueue`, metrics and alerts.

use std::collections::BTreeMap;

use tidelog_proto::api::v1;

use super::QueueTask;
use crate::alerts::{AlertRule, Finding};
use crate::queues::commands::Report;
use crate::queues::dispatcher::Now;

impl QueueTask {
    pub(super) fn report(&mut self, now: Now) -> Report {
        let is_slow = self.policy.rate.is_some_and(|rate| rate * 30.0 < f64::from(self.partition_count));
        let should_deliver = !self.policy.is_paused && !is_slow;
        let mut report = Report { counters: self.counters.clone(), should_deliver, ..Report::default() };
        let members = self.members.holders().map(|holder| {
            let (member_id, client_id) = (holder.member_id.to_string(), holder.client_id.clone());
            (holder.member_id.clone(), v1::QueueMember { member_id, client_id, ..v1::QueueMember::default() })
        });
        let mut members: BTreeMap<_, _> = members.collect();
        for (number, led) in &mut self.led {
            led.follow_log_start();
            let mut counts = v1::QueuePartition { partition: number.get(), ..led.dispatcher.describe(led.end()) };
            counts.is_full |= counts.unread > 0 && led.share.records_free() == 0;
            for (member_id, since_ms) in led.dispatcher.leases() {
                let Some(member) = members.get_mut(member_id) else { continue };
                (member.acquired, member.held_ms) = (member.acquired + 1, member.held_ms.max(now.ms_since(since_ms)));
            }
            let mut find = |rule, problem: &str| {
                let message = format!("queue {}, partition {number}: {problem}", self.queue.name);
                report.findings.push(Finding { rule, group: Some(self.queue.name.to_string()), message });
            };
            if counts.is_full {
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
            if led.activity.is_holding_long {
                find(
                    AlertRule::QueueRetention,
                    "unsettled records have used half of retention_hold_ms, after which they become dead letters",
                );
            }
            report.described.partitions.push(counts);
            report.oldest.push((led.reader.clone(), led.dispatcher.oldest()));
        }
        report.described.members = members.into_values().collect();
        report
    }
}
