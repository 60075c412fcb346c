//! The broker's metrics, in the text format of Prometheus. `docs/reference/metrics.md` lists all of them.
//!
//! Counters and histograms are updated where events happen. `cluster` computes the gauges of partitions and consumer
//! groups at each scrape; `process` reads those of the process.

pub(crate) mod process;

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::AtomicU64;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{EncodeLabelSet, LabelSetEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Metric, Registry};
use tidelog_log::storage::latency_buckets;
use tidelog_proto::api::v1;
use tidelog_proto::ids::TopicName;
use tidelog_raft::transactions::EndCause;

use crate::metrics::process::ProcessMetrics;
use crate::removal::Removal;

/// Maximum number of topic names used as metric labels. Group names have a separate limit of the same size. Further
/// topics share one label; further groups have no metrics.
pub(crate) const NAMES_MAX: usize = 1000;

/// The label shared by all topics beyond the first `NAMES_MAX`. No topic can have this name.
pub(crate) const OTHER_TOPICS: &str = "(others)";

/// Defines the metrics from one table. Each row has the field, its type and initial value, and the metric's name and
/// description.
macro_rules! metrics {
    ($($visibility:vis $field:ident: $type:ty = $new:expr, $name:literal, $help:literal;)*) => {
        /// The metrics of one broker.
        pub struct Metrics {
            /// The registered metrics, served at `/metrics`. Each component adds its own when it starts.
            registry: Mutex<Registry>,
            /// Totals over all topics.
            traffic: Traffic,
            /// The topics whose metrics are labelled with their name, at most `NAMES_MAX`.
            topics: Mutex<BTreeSet<TopicName>>,
            $(#[doc = $help] $visibility $field: $type,)*
        }

        impl Default for Metrics {
            fn default() -> Self {
                let mut registry = Registry::with_prefix("tidelog");
                let build = Info::new([("version", env!("CARGO_PKG_VERSION"))]);
                registry.register("build", "Version of the broker", build);
                registry.register_collector(Box::new(ProcessMetrics));
                $(let $field: $type = $new;
                registry.register($name, $help, $field.clone());)*
                let (traffic, topics) = (Traffic::default(), Mutex::default());
                let metrics = Self { registry: Mutex::new(registry), traffic, topics, $($field,)* };
                for config in ["connections_max", "connections_per_ip_max", "open_files"] {
                    drop(metrics.connections_refused.get_or_create(&Label("config", config.to_owned())));
                }
                for cause in EndCause::ALL {
                    drop(metrics.transactions_aborted.get_or_create(&Label("cause", cause.as_str().to_owned())));
                }
                for removal in Removal::ALL {
                    drop(metrics.removals.get_or_create(&removal.labels()));
                }
                for lacking in ["credentials", "permission"] {
                    drop(metrics.refusals.get_or_create(&Label("lacking", lacking.to_owned())));
                }
                drop(metrics.throttled_seconds.get_or_create(&Label("user", OTHER_TOPICS.to_owned())));
                metrics
            }
        }
    };
}

metrics! {
    produced_records: Family<Label, Counter> = Family::default(), "produce_records", "Appended records";
    produced_bytes: Family<Label, Counter> = Family::default(), "produce_bytes", "Bytes of appended batches, as sent";
    batches_appended: Counter = Counter::default(), "produce_batches", "Appended batches";
    batches_refused: Family<Label, Counter> =
        Family::default(), "produce_batches_refused", "Rejected batches, by error";
    batch_bytes: Histogram =
        Histogram::new(exponential_buckets(256.0, 4.0, 8)), "produce_batch_bytes", "Size of each batch, as sent";
    pub(crate) produce_seconds: Histogram = Histogram::new(latency_buckets()),
        "produce_seconds", "Time from the arrival of a batch until its acknowledgement is ready";
    pub(crate) queue_seconds: Histogram = Histogram::new(latency_buckets()),
        "produce_queue_seconds", "Time from the arrival of a batch until its partition accepts it";
    pub(crate) commit_seconds: Histogram = Histogram::new(latency_buckets()),
        "produce_commit_seconds", "Time from the moment when a partition accepts a batch until it is committed";
    bytes_in_flight: Gauge =
        Gauge::default(), "produce_in_flight_bytes", "Produced bytes that are not acknowledged yet";
    fetched_records: Family<Label, Counter> = Family::default(), "fetch_records", "Records read for clients";
    fetched_bytes: Family<Label, Counter> = Family::default(), "fetch_bytes", "Bytes of batches read for clients";
    pub(crate) read_seconds: Histogram = Histogram::new(latency_buckets()),
        "fetch_read_seconds", "Duration of each read for a client, including filters";
    batches_filtered: Counter =
        Counter::default(), "fetch_batches_filtered", "Batches not sent, as no record matches the consumer's filter";
    pub(crate) rebalances: Counter = Counter::default(),
        "group_rebalances", "Partitions that moved from one member of a consumer group to another";
    pub(crate) transactions_committed: Counter =
        Counter::default(), "transactions_committed", "Transactions that this broker has committed as their coordinator";
    pub(crate) transactions_aborted: Family<Label, Counter> = Family::default(), "transactions_aborted",
        "Transactions that this broker has aborted as their coordinator, by cause";
    pub(crate) queue_wait_seconds: Histogram = Histogram::new(job_buckets()),
        "queue_wait_seconds", "Time from a record's timestamp, or the end of its delay, until its first delivery";
    pub(crate) queue_schedule_lag_seconds: Histogram = Histogram::new(job_buckets()),
        "queue_schedule_lag_seconds", "Time from the end of a record's delay until its first delivery";
    pub(crate) queue_processing_seconds: Histogram = Histogram::new(job_buckets()),
        "queue_processing_seconds", "Time from a delivery until the member reports its outcome";
    pub(crate) queue_ack_seconds: Histogram = Histogram::new(latency_buckets()),
        "queue_ack_seconds", "Time from the arrival of settlements until they are durable";
    pub kafka_share_records: Counter =
        Counter::default(), "kafka_share_records", "Records delivered to members of share groups";
    pub kafka_share_refusals: Counter = Counter::default(), "kafka_share_acknowledgements_failed",
        "Acknowledgements of share groups that failed, counted once for each partition of a request";
    pub kafka_redirects: Counter = Counter::default(), "kafka_follower_redirects",
        "Times that this leader has sent a Kafka consumer to a follower in its rack";
    pub kafka_follower_bytes: Counter = Counter::default(), "kafka_follower_fetch_bytes",
        "Bytes of batches that this broker has served to Kafka consumers as a follower";
    disk_bytes: Gauge = Gauge::default(), "disk_bytes", "Size of the data directory's file system";
    disk_free_bytes: Gauge =
        Gauge::default(), "disk_free_bytes", "Free space in the data directory's file system";
    pub(crate) tier_stored_bytes: Gauge = Gauge::default(), "tier_stored_bytes",
        "Size of the objects of the partitions that this broker leads";
    pub(crate) tier_waiting_bytes: Gauge = Gauge::default(), "tier_waiting_bytes",
        "Size of the segments that this broker has yet to upload, including active ones";
    pub(crate) tier_cache_bytes: Gauge = Gauge::default(), "tier_cache_bytes", "Memory of downloaded chunks";
    removals: Family<[(&'static str, &'static str); 2], Counter> =
        Family::default(), "removed", "Records, offsets and state that this broker has removed, by kind and reason";
    deleted_segments: Counter = Counter::default(), "deleted_segments", "Segments deleted by retention";
    cleaned_bytes: Counter = Counter::default(), "cleaned_bytes", "Bytes freed by retention and compaction";
    pub(crate) cleanups_failed: Counter = Counter::default(),
        "cleanups_failed", "Failed runs of retention or compaction of a partition; they are retried";
    pub(crate) producer_states_evicted: Counter = Counter::default(), "producer_states_evicted",
        "States of idempotent producers that this broker dropped as a leader, to keep within producer_states_max";
    pub(crate) heal_moves: Counter =
        Counter::default(), "heal_moves", "Moves of partitions that self-healing has started on this controller";
    pub(crate) heal_blocked: Gauge =
        Gauge::default(), "heal_blocked", "1 on the controller if self-healing cannot solve a problem, otherwise 0";
    pub alerts_delivered: Counter =
        Counter::default(), "alerts_delivered", "Fired and resolved alerts delivered to alert_webhook";
    pub alerts_undelivered: Counter = Counter::default(),
        "alerts_undelivered", "Fired and resolved alerts that were lost, as alert_webhook did not accept them";
    pub spans_exported: Counter =
        Counter::default(), "spans_exported", "Trace spans accepted by otlp_endpoint";
    pub spans_dropped: Counter = Counter::default(),
        "spans_dropped", "Trace spans that were lost, as otlp_endpoint did not accept them in time";
    streams: Family<Label, Gauge> = Family::default(), "streams", "Open streams, by call";
    pub calls_failed: Family<Label, Counter> =
        Family::default(), "calls_failed", "Calls that failed as a whole, by error";
    pub access_open: Gauge = Gauge::default(), "access_open", "1 if the cluster requires no login, otherwise 0";
    anonymous_calls: Counter = Counter::default(), "calls_anonymous",
        "Calls of clients that were served without credentials";
    refusals: Family<Label, Counter> =
        Family::default(), "access_refused", "Refusals, by what the caller lacked: credentials or permission";
    unauthenticated_peer_calls: Counter = Counter::default(),
        "peer_calls_unauthenticated", "Calls and links of other brokers that were served without the cluster secret";
    throttled_seconds: Family<Label, Counter<f64, AtomicU64>> =
        Family::default(), "throttled_seconds", "Time for which quotas have delayed users";
    audit_dropped: Counter =
        Counter::default(), "audit_events_dropped", "Events that are missing in the topic of the audit log";
    pub certificate_expires_seconds: Gauge = Gauge::default(),
        "certificate_expires_seconds", "Time until the first certificate of the chain for clients, or of tls_client_ca_file, expires; 0 without TLS";
    pub connections: Gauge = Gauge::default(), "connections", "Open connections to the gRPC port";
    connections_refused: Family<Label, Counter> = Family::default(),
        "connections_refused", "Connections closed because there were too many, by the config that sets the limit, or open_files";
}

/// The metrics that authentication and quotas update.
#[derive(Debug)]
pub struct AccessMetrics {
    pub(crate) anonymous_calls: Counter,
    pub(crate) refusals: Family<Label, Counter>,
    pub unauthenticated_peer_calls: Counter,
    pub(crate) throttled_seconds: Family<Label, Counter<f64, AtomicU64>>,
    pub(crate) audit_dropped: Counter,
}

impl From<&Metrics> for AccessMetrics {
    fn from(metrics: &Metrics) -> Self {
        Self {
            anonymous_calls: metrics.anonymous_calls.clone(),
            refusals: metrics.refusals.clone(),
            unauthenticated_peer_calls: metrics.unauthenticated_peer_calls.clone(),
            throttled_seconds: metrics.throttled_seconds.clone(),
            audit_dropped: metrics.audit_dropped.clone(),
        }
    }
}

/// Counts removals by their reason. Clones share the counters.
#[derive(Clone, Debug, Default)]
pub struct Removals(Family<[(&'static str, &'static str); 2], Counter>);

impl Removals {
    /// See [`Metrics::removed`].
    pub fn count(&self, removal: Removal, count: u64) {
        if count > 0 {
            self.0.get_or_create(&removal.labels()).inc_by(count);
        }
    }
}

/// Returns buckets from a millisecond to more than an hour.
fn job_buckets() -> impl Iterator<Item = f64> {
    exponential_buckets(0.001, 4.0, 12)
}

/// Produced and fetched records. Clones share their counters.
#[derive(Clone, Debug, Default)]
struct Traffic {
    produced_records: Counter,
    produced_bytes: Counter,
    fetched_records: Counter,
    fetched_bytes: Counter,
}

/// Counts the traffic of one topic on this broker, and adds it to the broker's totals.
#[derive(Clone, Debug, Default)]
pub struct TopicTraffic {
    topic: Traffic,
    broker: Traffic,
}

impl TopicTraffic {
    /// Counts appended records.
    pub(crate) fn produced(&self, records: u32, bytes: usize) {
        for traffic in [&self.topic, &self.broker] {
            traffic.produced_records.inc_by(records.into());
            traffic.produced_bytes.inc_by(bytes as u64);
        }
    }

    /// Counts records read for a client.
    pub(crate) fn fetched(&self, records: u64, bytes: usize) {
        for traffic in [&self.topic, &self.broker] {
            traffic.fetched_records.inc_by(records);
            traffic.fetched_bytes.inc_by(bytes as u64);
        }
    }
}

/// A guard that counts one stream in the gauge of open streams until it is dropped.
#[derive(Debug)]
pub struct OpenStream {
    gauge: Gauge,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}

/// The name and value of the only label of a metric.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Label(pub &'static str, pub String);

impl EncodeLabelSet for Label {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> Result<(), fmt::Error> {
        [(self.0, self.1.as_str())].encode(encoder)
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

impl Metrics {
    /// Registers a metric that another component of the broker owns and updates.
    pub fn register(&self, name: &str, help: &str, metric: impl Metric) {
        self.registry.lock().register(name, help, metric);
    }

    /// Registers a new counter or gauge, and returns it.
    pub fn add<M: Metric + Clone + Default>(&self, name: &str, help: &str) -> M {
        let metric = M::default();
        self.register(name, help, metric.clone());
        metric
    }

    /// Registers metrics that are computed at each scrape.
    pub fn register_collector(&self, collector: impl Collector) {
        self.registry.lock().register_collector(Box::new(collector));
    }

    /// Encodes all metrics as text.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        let written = encode(&mut text, &self.registry.lock());
        debug_assert!(written.is_ok(), "writing to a string does not fail");
        text
    }

    /// Encodes only the histogram `tidelog_produce_seconds`.
    pub fn latency_text(&self) -> String {
        let (mut registry, mut text) = (Registry::with_prefix("tidelog"), String::new());
        registry.register("produce_seconds", "Latency of batches", self.produce_seconds.clone());
        encode(&mut text, &registry).map_or_default(|()| text)
    }

    pub(crate) fn set_bytes_in_flight(&self, bytes: usize) {
        self.bytes_in_flight.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    pub fn set_disk(&self, total_bytes: u64, free_bytes: u64) {
        self.disk_bytes.set(i64::try_from(total_bytes).unwrap_or(i64::MAX));
        self.disk_free_bytes.set(i64::try_from(free_bytes).unwrap_or(i64::MAX));
    }

    /// Returns free and total bytes of the file system; `None` until they are first measured.
    pub fn disk(&self) -> Option<(u64, u64)> {
        let bytes = |gauge: &Gauge| u64::try_from(gauge.get()).unwrap_or(0);
        Some((bytes(&self.disk_free_bytes), bytes(&self.disk_bytes))).filter(|(_, total_bytes)| *total_bytes > 0)
    }

    /// Counts a removal once it has taken effect. Only the broker that has decided it counts it.
    pub fn removed(&self, removal: Removal, count: u64) {
        self.removals().count(removal, count);
    }

    /// Returns the counters of removals, for a component that does not hold the metrics.
    pub fn removals(&self) -> Removals {
        Removals(self.removals.clone())
    }

    /// Counts what retention and compaction have freed.
    pub(crate) fn cleaned(&self, segments: u64, bytes: u64) {
        self.deleted_segments.inc_by(segments);
        self.cleaned_bytes.inc_by(bytes);
    }

    /// Counts an open stream of this call until the returned guard is dropped.
    pub fn stream(&self, call: &'static str) -> OpenStream {
        let gauge = self.streams.get_or_create(&Label("call", call.to_owned())).clone();
        gauge.inc();
        OpenStream { gauge }
    }

    /// Returns the traffic counters of a topic.
    pub(crate) fn topic(&self, name: &TopicName) -> TopicTraffic {
        let mut topics = self.topics.lock();
        let has_place = topics.contains(name) || (topics.len() < NAMES_MAX && topics.insert(name.clone()));
        let label = Label("topic", if has_place { name.as_str() } else { OTHER_TOPICS }.to_owned());
        let counter = |family: &Family<Label, Counter>| family.get_or_create(&label).clone();
        let topic = Traffic {
            produced_records: counter(&self.produced_records),
            produced_bytes: counter(&self.produced_bytes),
            fetched_records: counter(&self.fetched_records),
            fetched_bytes: counter(&self.fetched_bytes),
        };
        TopicTraffic { topic, broker: self.traffic.clone() }
    }

    /// Returns the traffic of all topics together.
    pub fn traffic(&self) -> v1::Traffic {
        v1::Traffic {
            produced_records: self.traffic.produced_records.get(),
            produced_bytes: self.traffic.produced_bytes.get(),
            fetched_records: self.traffic.fetched_records.get(),
            fetched_bytes: self.traffic.fetched_bytes.get(),
        }
    }

    /// Removes the metrics of deleted topics, those for which `is_there` is false.
    pub(crate) fn keep_topics(&self, is_there: impl Fn(&TopicName) -> bool) {
        let mut topics = self.topics.lock();
        for name in Vec::from_iter(topics.iter().filter(|name| !is_there(name)).cloned()) {
            topics.remove(&name);
            let label = Label("topic", name.as_str().to_owned());
            for family in [&self.produced_records, &self.produced_bytes, &self.fetched_records, &self.fetched_bytes] {
                family.remove(&label);
            }
        }
    }

    /// Counts a connection that was closed because a connection limit was reached. `config` names that limit.
    pub fn connection_refused(&self, config: &str) {
        self.connections_refused.get_or_create(&Label("config", config.to_owned())).inc();
    }

    pub(crate) fn batch_appended(&self, bytes: usize) {
        self.batches_appended.inc();
        // The conversion to `f64` is exact for any batch size.
        self.batch_bytes.observe(bytes as f64);
    }

    pub(crate) fn batch_refused(&self, error: &v1::Error) {
        let code = error.code_name().map_or_else(|| error.code.to_string(), str::to_owned);
        self.batches_refused.get_or_create(&Label("code", code)).inc();
    }

    pub(crate) fn batches_filtered(&self, count: u64) {
        self.batches_filtered.inc_by(count);
    }
}

#[cfg(test)]
mod tests {
    use tidelog_proto::error_code::ErrorCode;

    use super::*;

    #[test]
    fn metrics_are_encoded_with_name_and_label() {
        let metrics = Metrics::default();
        metrics.batch_appended(1000);
        metrics.batch_refused(&v1::Error::new(ErrorCode::NotLeader, ""));
        let text = metrics.to_text();
        assert!(text.contains("tidelog_produce_batches_total 1\n"), "{text}");
        assert!(text.contains("tidelog_produce_batches_refused_total{code=\"NOT_LEADER\"} 1\n"), "{text}");
        let stream = metrics.stream("Fetch");
        assert!(metrics.to_text().contains("tidelog_streams{call=\"Fetch\"} 1\n"));
        drop(stream);
        assert!(metrics.to_text().contains("tidelog_streams{call=\"Fetch\"} 0\n"));
    }

    /// Parses the label of a sample, `name{label="value"} number`, by the grammar of OpenMetrics; `None` if it is
    /// malformed.
    fn label_value(sample: &str) -> Option<String> {
        let (_, quoted) = sample.split_once("=\"")?;
        let (mut value, mut characters) = (String::new(), quoted.chars());
        loop {
            match characters.next()? {
                '"' => break,
                '\\' => value.push(match characters.next()? {
                    'n' => '\n',
                    escaped @ ('\\' | '"') => escaped,
                    _ => return None,
                }),
                character => value.push(character),
            }
        }
        let number = characters.as_str().strip_prefix("} ")?;
        number.parse::<f64>().is_ok().then_some(value)
    }

    #[test]
    fn label_values_survive_any_character() {
        // Group names may hold every character except control characters.
        let printable: String = (' '..='~').collect();
        for name in [&printable, "a\"b", "a\\", "\\n", "größe \u{2028} 世界", "a\"} 1", "line\nbreak"] {
            let metrics = Metrics::default();
            metrics.calls_failed.get_or_create(&Label("code", name.to_owned())).inc();
            let text = metrics.to_text();
            let sample = text.lines().find(|line| line.starts_with("tidelog_calls_failed_total{")).unwrap();
            assert_eq!(label_value(sample).as_deref(), Some(name), "{sample}");
        }
    }

    #[test]
    fn deleted_topics_lose_their_label_and_excess_topics_share_one() {
        let metrics = Metrics::default();
        let name = |number: usize| TopicName::new(format!("t{number}")).unwrap();
        (0..NAMES_MAX).for_each(|number| drop(metrics.topic(&name(number))));
        metrics.topic(&name(NAMES_MAX)).produced(3, 100);
        metrics.topic(&name(NAMES_MAX + 1)).produced(4, 100);
        let others = "tidelog_produce_records_total{topic=\"(others)\"} 7\n";
        assert!(metrics.to_text().contains(others));

        metrics.keep_topics(|topic| *topic != name(5));
        assert!(!metrics.to_text().contains("topic=\"t5\""));
        metrics.topic(&name(NAMES_MAX)).produced(1, 1);
        assert!(metrics.to_text().contains(&format!("tidelog_produce_records_total{{topic=\"t{NAMES_MAX}\"}} 1\n")));
    }
}
