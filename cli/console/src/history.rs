//! Keeps samples of the last hour for charts. Memory use is bounded by limits on the number of samples, groups and
//! queues.

mod latency;
mod queues;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use maud::{Html, html};
use tidelog_client::{BrokerId, Client, Traffic};
use tidelog_command::views::brokers::Brokers;
use tidelog_command::views::queues::{Queues, unsettled};
use tidelog_records::clock::now_ms;

use self::latency::Latencies;
use self::queues::{Flow, QueueSample, recent_flow};
use super::components::chart::{Line, chart};

/// How long to wait for a broker's answer when taking a sample.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The time between two samples.
const INTERVAL: Duration = Duration::from_secs(10);

/// The time between the first two samples. It is short because rates can only be shown once there are two.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);

const HOUR_MS: i64 = 60 * 60 * 1000;

/// The shortest period that a chart shows.
const SHOWN_MS_MIN: i64 = 5 * 60 * 1000;

/// The number of samples in an hour.
const SAMPLES_MAX: usize = 361;

/// Maximum number of groups whose lag is sampled. The groups with the largest lag are chosen.
const GROUPS_MAX: usize = 100;

/// The maximum number of queues that are sampled, because each queue costs extra requests. The first ones by name are
/// chosen.
const QUEUES_MAX: usize = 100;

/// Rates and latencies since the previous sample.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    pub(super) time_ms: i64,
    /// Records produced and fetched per second, summed over all brokers; `None` if no broker was up for the whole
    /// interval.
    pub(super) records: Option<[f64; 2]>,
    /// The 50th and 99th percentile of this broker's produce latency in milliseconds; `None` if it received no batches.
    latency_ms: Option<[f64; 2]>,
}

#[derive(Debug, Default)]
struct Samples {
    /// The counters as they were when the previous sample was taken.
    before: Option<Counters>,
    cluster: VecDeque<Sample>,
    /// For each group, its lag over time, as pairs of sample time and number of records.
    groups: BTreeMap<String, VecDeque<(i64, u64)>>,
    queues: BTreeMap<String, VecDeque<QueueSample>>,
    /// Whether all sampled queues were empty when they were last asked, and no page has shown a queue since.
    are_queues_idle: bool,
}

/// The samples of the last hour.
#[derive(Debug, Default)]
pub(super) struct History(Mutex<Samples>);

/// The counters of the brokers. A broker's counters reset to zero when it restarts.
#[derive(Debug)]
struct Counters {
    time_ms: i64,
    /// The traffic counters of each broker, with its start time to detect a restart.
    traffic: BTreeMap<BrokerId, (i64, Traffic)>,
    latencies: Latencies,
}

impl Counters {
    async fn read(client: &Client, latencies: Latencies) -> Self {
        let brokers = Brokers::ask(&client.admin(), ANSWER_TIMEOUT).await;
        let brokers = brokers.map_or_default(|brokers| brokers.statuses);
        let traffic = brokers.into_iter().flatten().map(|it| (it.broker.id, (it.started_ms, it.traffic)));
        Self { time_ms: now_ms(), traffic: traffic.collect(), latencies }
    }

    fn since(&self, before: &Self) -> Sample {
        let seconds = (self.time_ms - before.time_ms).max(1) as f64 / 1000.0;
        let grown = self.traffic.iter().filter_map(|(broker, (started_ms, now))| {
            let (_, then) = before.traffic.get(broker).filter(|(then_ms, _)| then_ms == started_ms)?;
            let (taken, given) = (now.produced_records, now.fetched_records);
            Some([taken.saturating_sub(then.produced_records), given.saturating_sub(then.fetched_records)])
        });
        let sum = grown.reduce(|[taken, given], [more_taken, more_given]| [taken + more_taken, given + more_given]);
        Sample {
            time_ms: self.time_ms,
            records: sum.map(|sum| sum.map(|records| records as f64 / seconds)),
            latency_ms: self.latencies.since(&before.latencies),
        }
    }
}

impl History {
    fn samples(&self) -> MutexGuard<'_, Samples> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Samples the cluster. `metrics` is this broker's metrics text.
    pub(super) async fn sample(&self, client: &Client, metrics: &str) {
        let counters = Counters::read(client, Latencies::read(metrics)).await;
        let time_ms = counters.time_ms;
        let sample = self.samples().before.as_ref().map(|before| counters.since(before));
        sample.into_iter().for_each(|sample| self.add(sample));
        self.add_groups(client, time_ms).await;
        let has_new_records = sample.and_then(|sample| sample.records).is_none_or(|[produced, _]| produced > 0.0);
        if has_new_records || !self.repeat_idle_queues(time_ms) {
            self.add_queues(client).await;
        }
        self.samples().before = Some(counters);
    }

    /// Returns the time until the next sample.
    pub(super) fn interval(&self) -> Duration {
        if self.latest().is_some() { INTERVAL } else { FIRST_INTERVAL }
    }

    fn add(&self, sample: Sample) {
        let cluster = &mut self.samples().cluster;
        cluster.push_back(sample);
        while cluster.len() > SAMPLES_MAX {
            cluster.pop_front();
        }
    }

    async fn add_groups(&self, client: &Client, time_ms: i64) {
        let Ok(mut groups) = client.admin().list_groups().await else { return };
        groups.sort_by_key(|group| std::cmp::Reverse(group.lag.map(|lag| lag.records)));
        let lags = groups.into_iter().take(GROUPS_MAX).filter_map(|group| Some((group.group_id, group.lag?.records)));
        self.add_lags(lags, time_ms);
    }

    fn add_lags(&self, lags: impl Iterator<Item = (String, u64)>, time_ms: i64) {
        let kept = &mut self.samples().groups;
        for (group, records) in lags {
            kept.entry(group).or_default().push_back((time_ms, records));
        }
        for samples in kept.values_mut() {
            while samples.front().is_some_and(|(then_ms, _)| time_ms - then_ms > HOUR_MS) || samples.len() > SAMPLES_MAX
            {
                samples.pop_front();
            }
        }
        kept.retain(|_, samples| !samples.is_empty());
        while kept.len() > GROUPS_MAX {
            // Evict the group that has gone longest without a new sample.
            let oldest = kept.iter().min_by_key(|(_, samples)| samples.back().copied()).map(|(group, _)| group.clone());
            oldest.and_then(|group| kept.remove(&group));
        }
    }

    /// Repeats the last sample of each queue without asking the brokers. Returns `false` unless all queues are idle.
    fn repeat_idle_queues(&self, time_ms: i64) -> bool {
        let Samples { queues, are_queues_idle, .. } = &mut *self.samples();
        for samples in queues.values_mut().filter(|_| *are_queues_idle) {
            samples.extend(samples.back().map(|last| last.repeated(time_ms)));
            samples.drain(..samples.len().saturating_sub(SAMPLES_MAX));
        }
        *are_queues_idle
    }

    async fn add_queues(&self, client: &Client) {
        self.samples().are_queues_idle = false;
        let Ok(queues) = Queues::list(client).await else { return };
        let (mut sampled, time_ms) = (queues.sources(), now_ms());
        sampled.truncate(QUEUES_MAX);
        let summaries = queues.summaries(&sampled, ANSWER_TIMEOUT).await;
        let Samples { queues: kept, are_queues_idle, .. } = &mut *self.samples();
        *are_queues_idle = summaries.iter().all(|queue| queue.sum(unsettled) == Some(0));
        kept.retain(|name, _| sampled.iter().any(|queue| queue.name == *name));
        for queue in summaries {
            let samples = kept.entry(queue.listing.name.clone()).or_default();
            samples.extend(QueueSample::of(&queue, time_ms));
            samples.drain(..samples.len().saturating_sub(SAMPLES_MAX));
        }
    }

    /// Returns the rates and the trend of a queue in the last minute; `None` if it was not sampled.
    pub(super) fn queue_flow(&self, queue: &str) -> Option<Flow> {
        self.samples().are_queues_idle = false;
        recent_flow(self.samples().queues.get(queue)?, now_ms())
    }

    /// Draws the backlog and the rates of a queue; `None` if it was not sampled.
    pub(super) fn queue_charts(&self, queue: &str) -> Option<Html> {
        self.samples().are_queues_idle = false;
        let samples: Vec<QueueSample> = self.samples().queues.get(queue)?.iter().copied().collect();
        let values = samples.iter().map(|sample| (sample.time_ms, Some(sample.unsettled as f64))).collect();
        let line = |name, rate: fn(Flow) -> f64| {
            let values = samples.windows(2).map(|pair| (pair[1].time_ms, pair[1].since(&pair[0]).map(rate)));
            Line { name, values: values.collect() }
        };
        let rates = [line("in", |flow| flow.produced), line("accepted", |flow| flow.accepted)];
        Some(html! {
            div.charts {
                (draw("Unsettled", "records", &[Line { name: "now", values }]))
                (draw("Records per second", "records/s", &rates))
            }
        })
    }

    /// Returns the newest sample.
    pub(super) fn latest(&self) -> Option<Sample> {
        self.samples().cluster.back().copied()
    }

    /// Draws the records produced and fetched per second, summed over all brokers.
    pub(super) fn traffic_chart(&self) -> Html {
        let values = |way: usize| self.cluster(|sample| sample.records.map(|records| records[way]));
        let lines = [Line { name: "in", values: values(0) }, Line { name: "out", values: values(1) }];
        draw("Records per second, all brokers", "records/s", &lines)
    }

    /// Draws the produce latency of this broker; `None` if it received no records within the hour.
    pub(super) fn latency_chart(&self) -> Option<Html> {
        let values = |share: usize| self.cluster(|sample| sample.latency_ms.map(|latency| latency[share]));
        let lines = [Line { name: "p50", values: values(0) }, Line { name: "p99", values: values(1) }];
        let has_values = lines[0].values.iter().any(|(_, value)| value.is_some());
        has_values.then(|| draw("Produce latency, this broker", "ms", &lines))
    }

    /// Draws the lag of a group; `None` if it was not sampled.
    pub(super) fn group_chart(&self, group: &str) -> Option<Html> {
        let values: Vec<_> =
            self.samples().groups.get(group)?.iter().map(|(ms, lag)| (*ms, Some(*lag as f64))).collect();
        Some(draw("Lag", "records", &[Line { name: "now", values }]))
    }

    fn cluster(&self, value: impl Fn(&Sample) -> Option<f64>) -> Vec<(i64, Option<f64>)> {
        self.samples().cluster.iter().map(|sample| (sample.time_ms, value(sample))).collect()
    }
}

/// Draws a chart whose time axis runs from the earliest point in `lines` to now.
fn draw(title: &str, unit: &str, lines: &[Line<'_>]) -> Html {
    let now_ms = now_ms();
    let first = lines.iter().filter_map(|line| line.values.first()).map(|(ms, _)| *ms).min().unwrap_or(now_ms);
    chart(title, unit, (first.clamp(now_ms - HOUR_MS, now_ms - SHOWN_MS_MIN), now_ms), lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_samples_of_an_hour_are_kept() {
        let history = History::default();
        for place in 0..1000 {
            let time_ms = place * 10_000;
            history.add(Sample { time_ms, ..Sample::default() });
            history.add_lags((0..150).map(|group| (format!("group-{group}"), 7)), time_ms);
        }
        let samples = history.samples();
        assert_eq!((samples.cluster.len(), samples.groups.len()), (SAMPLES_MAX, GROUPS_MAX));
        assert!(samples.groups.values().all(|lags| lags.len() <= SAMPLES_MAX));
    }

    #[test]
    fn a_restarted_broker_counts_from_its_next_sample() {
        let counters = |time_ms, started_ms, produced_records| Counters {
            time_ms,
            traffic: BTreeMap::from([
                (
                    BrokerId::new(1),
                    (0, Traffic { produced_records: 10 * time_ms.unsigned_abs(), ..Traffic::default() }),
                ),
                (BrokerId::new(2), (started_ms, Traffic { produced_records, ..Traffic::default() })),
            ]),
            latencies: Latencies::default(),
        };
        let before = counters(1000, 5, 900);
        assert_eq!(counters(2000, 5, 1000).since(&before).records, Some([10_100.0, 0.0]));
        assert_eq!(counters(2000, 1500, 20).since(&before).records, Some([10_000.0, 0.0]));
    }
}
