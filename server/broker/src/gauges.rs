//! Metrics of partitions, consumer groups and storage. Some are counted by the log and Raft crates, the others are
//! computed at each scrape.

mod queues;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use tidelog_proto::ids::{BrokerId, TopicId};

use crate::consumer_groups::group_lags::SharedLags;
use crate::consumer_groups::lag::{group_count, unknown_count};
use crate::gauges::queues::QueueMetrics;
use crate::metrics::{Label, Metrics, NAMES_MAX, OTHER_TOPICS};
use crate::replicas::Node;
use crate::replicas::status::{self, Status};
use crate::services::Services;
use crate::transactions::TransactionService;
use crate::transactions::monitor::Summary;

/// Registers the metrics of a node.
pub(crate) fn register(metrics: &Metrics, node: &Arc<Node>, services: &Services) {
    let (storage, replication) = (node.host.storage_metrics(), node.peers().metrics());
    metrics.register("storage_written_bytes", "Bytes written to logs", storage.written_bytes.clone());
    let journaled = "Bytes of small appends that were also written to the append journal, with its headers";
    metrics.register("storage_journaled_bytes", journaled, node.host.append_journal().written_bytes().clone());
    let write = "Duration of each write to a log. One write stores all batches that wait for it";
    metrics.register("storage_write_seconds", write, storage.write_seconds.clone());
    metrics.register(
        "storage_sync_seconds",
        "Duration of each disk sync; syncs that overlap count as one",
        storage.sync_seconds.clone(),
    );
    let sent = "Bytes of entries sent to other brokers";
    metrics.register("replication_sent_bytes", sent, replication.sent_bytes.clone());
    let replicate = "Time from sending entries until another broker has stored them durably";
    metrics.register("replication_seconds", replicate, replication.replicate_seconds.clone());
    let damaged = "Damaged segments or logs found; they are repaired from other replicas";
    metrics.register("damaged_segments", damaged, replication.damaged_segments.clone());
    let stopped = "Replicas that stopped after an error; the broker opens them again";
    metrics.register("replicas_stopped", stopped, replication.replicas_stopped.clone());
    let won = "Elections won by replicas on this broker";
    metrics.register("elections_won", won, replication.elections.won.clone());
    metrics.register_collector(Gauges {
        node: Arc::downgrade(node),
        lags: Arc::clone(&services.lags),
        transactions: Arc::downgrade(&services.transactions),
    });
    metrics.register_collector(QueueMetrics(Arc::downgrade(&services.queues)));
}

/// It holds nothing that keeps a log open, because the metrics outlive the node.
#[derive(Debug)]
struct Gauges {
    node: Weak<Node>,
    lags: Arc<SharedLags>,
    transactions: Weak<TransactionService>,
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(node) = self.node.upgrade() else { return Ok(()) };
        let Some(transactions) = self.transactions.upgrade() else { return Ok(()) };
        let Replicas { by_role, under_replicated, offline, entries_behind, log_bytes } = Replicas::summarize(&node);
        gauges(&mut encoder, "partitions", "Replicas on this broker, by role", by_role)?;
        let behind = "Partitions led by this broker that are under-replicated";
        gauge(&mut encoder, "partitions_under_replicated", behind, under_replicated)?;
        let failed = "Replicas on this broker that have stopped, failed to open, or cannot write to the disk";
        gauge(&mut encoder, "replicas_offline", failed, offline)?;
        let lacks = "Entries by which the slowest replica on the other broker trails its leader on this broker";
        gauges(&mut encoder, "replica_entries_behind", lacks, entries_behind)?;
        gauges(&mut encoder, "log_bytes", "Bytes of segments on the broker's disk, by topic", log_bytes)?;
        let cached = "Memory that holds the newest entries of all partitions";
        gauge(&mut encoder, "tail_cache_bytes", cached, node.host.tail_cache_bytes())?;
        storage_gauges(&node, &mut encoder)?;
        transaction_gauges(&node, &transactions, &mut encoder)?;
        let is_led = u64::from(node.metadata.health().is_led);
        let told = "1 if this broker reaches the leader of the cluster metadata, otherwise 0. While it is 0, this \
                    broker cannot create or change topics";
        gauge(&mut encoder, "metadata_led", told, is_led)?;

        // The number of labels is limited, so only the groups with the largest lag are reported.
        let (mut lags, age) = {
            let all = self.lags.lock();
            let known = all.known().map(|(group_id, lag)| (group_id.clone(), *lag));
            (known.collect::<Vec<_>>(), all.age())
        };
        lags.sort_by_key(|(_, lag)| std::cmp::Reverse(lag.records));
        let (mut records, mut ages) = (Vec::new(), Vec::new());
        for (group_id, lag) in lags.iter().take(NAMES_MAX) {
            let label = || Label("group", group_id.to_string());
            records.push((label(), lag.records));
            ages.push((label(), lag.age_ms / 1000));
        }
        let groups = "Consumer groups coordinated by this broker";
        gauge(&mut encoder, "groups", groups, group_count(&node) as u64)?;
        let measured = "Age of the measurement from which the lags of consumer groups come. It is repeated every 10 s";
        gauge(&mut encoder, "groups_lag_age_seconds", measured, age.as_secs())?;
        let silent = "Consumer groups whose lag is not measured yet, or unknown because a partition did not report its \
                      offsets";
        gauge(&mut encoder, "groups_lag_unknown", silent, unknown_count(&node, &self.lags) as u64)?;
        gauges(&mut encoder, "group_lag_records", "Records that a consumer group has not committed yet", records)?;
        gauges(
            &mut encoder,
            "group_lag_seconds",
            "Age of the oldest record that a consumer group has not committed yet",
            ages,
        )
    }
}

/// Encodes how much of the broker's limits on mappings and producer states is in use.
fn storage_gauges(node: &Node, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let cache = node.host.environment().mapping_cache();
    gauge(encoder, "segment_mappings", "Memory mappings of sealed segments and their indexes", cache.mappings())?;
    let read = "Bytes of mapped segments that were read; the kernel keeps 2 MiB of page tables for each GiB";
    gauge(encoder, "segment_mapped_bytes", read, cache.bytes())?;
    let evicted = "Mappings dropped to keep within segment_mappings_max and segment_mapped_bytes_max.";
    let counter = encoder.encode_descriptor("segment_mapping_evictions", evicted, None, MetricType::Counter)?;
    ConstCounter::new(cache.evictions()).encode(counter)?;
    let producers: usize = status::look(node, |all| all.values().map(|status| status.producer_count).sum());
    let states = "States of idempotent producers on this broker: one for each producer and replica that it wrote to";
    gauge(encoder, "producer_states", states, producers as u64)
}

fn transaction_gauges(node: &Node, service: &TransactionService, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let Summary { open, oldest, orphaned, ranges } = Summary::of(node, service);
    gauge(
        encoder,
        "transactions_open",
        "Transactions coordinated by this broker that have not ended everywhere",
        open,
    )?;
    let age = "Age of the oldest open transaction in the partitions that this broker leads";
    gauge(encoder, "transaction_oldest_seconds", age, oldest.as_secs())?;
    let lost = "Transactions in the partitions that this broker leads which their coordinator does not know";
    gauge(encoder, "transactions_orphaned", lost, orphaned)?;
    let most = "The most aborted transactions that one partition led by this broker still stores. The limit is 500,000";
    gauge(encoder, "transaction_aborted_ranges", most, ranges)
}

pub fn gauge(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, value: u64) -> fmt::Result {
    ConstGauge::new(value).encode(encoder.encode_descriptor(name, &format!("{help}."), None, MetricType::Gauge)?)
}

/// Encodes one gauge per label.
fn gauges(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, values: Vec<(Label, u64)>) -> fmt::Result {
    let mut encoder = encoder.encode_descriptor(name, &format!("{help}."), None, MetricType::Gauge)?;
    values.iter().try_for_each(|(label, value)| ConstGauge::new(*value).encode(encoder.encode_family(label)?))
}

/// Totals of the replicas on this broker.
struct Replicas {
    by_role: Vec<(Label, u64)>,
    under_replicated: u64,
    offline: u64,
    /// For each broker, how many Raft entries its slowest replica is behind.
    entries_behind: Vec<(Label, u64)>,
    /// The size of the logs of each topic.
    log_bytes: Vec<(Label, u64)>,
}

impl Replicas {
    fn summarize(node: &Node) -> Self {
        let state = node.metadata.state().borrow().clone();
        let (mut leaders, mut followers, mut unled, mut under_replicated) = (0, 0, 0, 0);
        let (mut behind, mut log_bytes) = (BTreeMap::<BrokerId, u64>::new(), BTreeMap::new());
        let mut offline = node.offline.lock().len() as u64;
        let mut topic_bytes = BTreeMap::<TopicId, u64>::new();
        status::look(node, |statuses| {
            for (identity, Status { health, is_serving, entries_behind, log_bytes, .. }) in statuses {
                match (health.is_led, is_serving) {
                    (false, _) => unled += 1,
                    (true, true) => leaders += 1,
                    (true, false) => followers += 1,
                }
                under_replicated += u64::from(*is_serving && !health.out_of_sync.is_empty());
                offline += u64::from(health.out_of_sync.contains(&node.config.node_id));
                for (broker, entries) in entries_behind {
                    let most = behind.entry(*broker).or_default();
                    *most = *entries.max(most);
                }
                *topic_bytes.entry(identity.topic_id).or_default() += log_bytes;
            }
        });
        for (topic, bytes) in topic_bytes.into_iter().filter_map(|(id, bytes)| Some((state.topic(id)?, bytes))) {
            let name = if log_bytes.len() < NAMES_MAX { topic.name.as_str() } else { OTHER_TOPICS };
            *log_bytes.entry(name).or_default() += bytes;
        }
        let role = |role: &str, count| (Label("role", role.to_owned()), count);
        Self {
            by_role: vec![role("leader", leaders), role("follower", followers), role("without-leader", unled)],
            under_replicated,
            offline,
            entries_behind: behind.into_iter().map(|(id, most)| (Label("to", id.to_string()), most)).collect(),
            log_bytes: log_bytes.into_iter().map(|(name, bytes)| (Label("topic", name.to_owned()), bytes)).collect(),
        }
    }
}
