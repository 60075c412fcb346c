//! Metrics of queues, from the reports of their tasks.

use std::fmt;
use std::sync::Weak;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType::{self, Counter, Gauge};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use tidelog_proto::api::v1::QueuePartition;

use crate::queues::QueueTasks;
use crate::queues::Report;

/// Extracts the samples of one metric from a queue's report. Each sample is a label value, such as a record state, and
/// a number.
type Values = fn(&Report) -> Vec<(&'static str, u64)>;

const RECORDS_HELP: &str = "Unsettled records in partitions led by this broker. The state `unread` counts the records \
                            whose state the queue does not know yet.";

/// The queue metrics. Each row has the name, the type, an optional label besides `queue`, the description, and the
/// function that extracts the samples.
const METRICS: [(&str, MetricType, Option<&str>, &str, Values); 8] = [
    ("queue_records", Gauge, Some("state"), RECORDS_HELP, by_state),
    ("queue_oldest_seconds", Gauge, None, "Age of the oldest unsettled record that is not delayed.", |report| {
        let ages_ms = report.described.partitions.iter().filter_map(|counts| counts.oldest_age_ms);
        // The report of an unchanged queue can be old.
        let since_ms = report.taken.map_or(0, |taken| u64::try_from(taken.elapsed().as_millis()).unwrap_or(u64::MAX));
        vec![("", ages_ms.max().map_or(0, |age_ms| age_ms + since_ms) / 1000)]
    }),
    ("queue_members", Gauge, None, "Members connected to this broker.", |report| {
        vec![("", report.described.members.len() as u64)]
    }),
    ("queue_state_bytes", Gauge, None, "Size of the delivery state in partitions led by this broker.", |report| {
        vec![("", sum(report, |counts| counts.state_bytes))]
    }),
    ("queue_delivered", Counter, None, "Deliveries to members, including repeated ones.", |report| {
        vec![("", report.counters.delivered)]
    }),
    ("queue_settled", Counter, Some("outcome"), "Settled records.", |report| {
        report.counters.settled.clone().into_iter().collect()
    }),
    (
        "queue_unreadable",
        Counter,
        None,
        "Records that the filter has skipped, as their values are not JSON.",
        |report| vec![("", report.counters.unreadable)],
    ),
    ("queue_failures", Counter, Some("cause"), "Failures of records.", |report| {
        report.counters.failures.clone().into_iter().collect()
    }),
];

#[derive(Debug)]
pub(super) struct QueueMetrics(pub(super) Weak<QueueTasks>);

impl Collector for QueueMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(tasks) = self.0.upgrade() else { return Ok(()) };
        let reports = tasks.reports.lock();
        for (name, kind, label, help, values) in METRICS {
            let mut encoder = encoder.encode_descriptor(name, help, None, kind)?;
            for (queue, report) in &*reports {
                for (second, value) in values(report) {
                    // The name of a queue has no characters that need escaping.
                    let labels = [("queue", queue.as_str())].into_iter().chain(label.map(|label| (label, second)));
                    let labels: Vec<(&str, &str)> = labels.collect();
                    match kind {
                        Counter => ConstCounter::new(value).encode(encoder.encode_family(&labels)?)?,
                        _ => ConstGauge::new(value).encode(encoder.encode_family(&labels)?)?,
                    }
                }
            }
        }
        Ok(())
    }
}

fn by_state(report: &Report) -> Vec<(&'static str, u64)> {
    vec![
        ("available", sum(report, |counts| counts.undelivered - counts.unread + counts.available)),
        ("unread", sum(report, |counts| counts.unread)),
        ("acquired", sum(report, |counts| counts.acquired)),
        ("delayed", sum(report, |counts| counts.delayed)),
        ("backoff", sum(report, |counts| counts.backoff)),
        ("blocked", sum(report, |counts| counts.blocked)),
        ("dead", sum(report, |counts| counts.dead)),
    ]
}

fn sum(report: &Report, count: fn(&QueuePartition) -> u64) -> u64 {
    report.described.partitions.iter().map(count).sum()
}
