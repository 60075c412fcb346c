//! `docs/reference/metrics.md`: every metric of a broker. Each metric has to change in this test, except for those in
//! `BY_CHANCE` and in `OF_OTHER_TESTS`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use tidelog_broker::removal::Removal;
use tidelog_client::{Client, NewTopic, Position, Producer, QueueConsumer, Record, Transaction, TransactionalProducer};
use tidelog_server::TestCluster;
use tidelog_testkit::memory_dir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::{cell, check, dashboard};
use crate::brokers::start_cluster_in;

/// How long to wait until every metric has changed. Consumer group lag is updated only every ten seconds.
const PATIENCE: Duration = Duration::from_secs(60);

/// Metrics that this test does not change reliably. They have their own tests.
const BY_CHANCE: [&str; 24] = [
    "tidelog_access_refused",
    "tidelog_alerts_delivered",
    "tidelog_alerts_left_out",
    "tidelog_alerts_undelivered",
    "tidelog_audit_events_dropped",
    "tidelog_certificate_expires_seconds",
    "tidelog_cleanups_failed",
    "tidelog_connections_refused",
    "tidelog_damaged_segments",
    "tidelog_groups_lag_age_seconds",
    "tidelog_groups_lag_unknown",
    "tidelog_heal_blocked",
    "tidelog_heal_moves",
    "tidelog_produce_in_flight_bytes",
    "tidelog_producer_states_evicted",
    "tidelog_replicas_offline",
    "tidelog_replicas_stopped",
    "tidelog_segment_mapping_evictions",
    "tidelog_spans_dropped",
    "tidelog_spans_exported",
    "tidelog_tail_cache_bytes",
    "tidelog_throttled_seconds",
    "tidelog_tier_requests_failed",
    "tidelog_transactions_orphaned",
];

/// The beginnings of the names of metrics that need another protocol or a second cluster. Those tests check them.
const OF_OTHER_TESTS: [&str; 5] =
    ["tidelog_amqp_", "tidelog_kafka_follower_", "tidelog_kafka_share_", "tidelog_mirror_", "tidelog_web_"];

/// Metrics that the test changes by killing a broker.
const WITHOUT_A_BROKER: [&str; 3] =
    ["tidelog_alerts_firing", "tidelog_partitions_under_replicated", "tidelog_replica_entries_behind"];

const BEGINNING: &str = "\
# Metrics

Generated from the metrics of a broker by `just documents`. Each broker exports its own metrics at `http://HOST:7421/metrics` in the
text format of Prometheus.

- A query needs the full name: `tidelog_produce_records_total` for the counter `tidelog_produce_records`, and
  `tidelog_produce_seconds_bucket`, `_count` or `_sum` for the histogram `tidelog_produce_seconds`. Gauges have no ending.
- Topics beyond the first 1,000 share the value `(others)` of the label `topic`.
- The label `group` exists for the thousand consumer groups with the highest lag.

`docs/grafana-dashboard.json` shows all metrics, and `docs/alerts.yml` has alerts for the urgent ones.

| Metric | Kind | Labels | What it is |
|---|---|---|---|
";

const REMOVALS: &str = "
## Removals

`tidelog_removed_total` counts what [brokers delete](../operate/retention.md). The broker that decides a removal counts it, so add up all brokers.

| `what` | `reason` | Why |
|---|---|---|
";

/// Lists the reasons for which a broker removes something.
fn removals() -> String {
    let mut text = REMOVALS.to_owned();
    for removal in Removal::ALL {
        let [(_, what), (_, reason)] = removal.labels();
        writeln!(text, "| `{what}` | `{reason}` | {} |", removal.description())
            .expect("writing to a string never fails");
    }
    text
}

/// The description of a metric.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Described {
    pub(super) kind: String,
    pub(super) help: String,
    pub(super) labels: BTreeSet<String>,
}

/// Metrics by name, each with the sum of its values.
type Told = BTreeMap<String, (Described, f64)>;

/// Fetches a broker's metrics, as Prometheus would.
async fn scrape(address: std::net::SocketAddr) -> String {
    let mut stream = TcpStream::connect(address).await.expect("the port is open");
    let request = format!("GET /metrics HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("the broker responds");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    body.to_owned()
}

/// Parses the `/metrics` output of one broker, and adds its metrics to `told`.
fn read(text: &str, told: &mut Told) {
    let mut name = "";
    for line in text.lines() {
        if let Some((described, help)) = line.strip_prefix("# HELP ").and_then(|line| line.split_once(' ')) {
            name = described;
            told.entry(name.to_owned()).or_default().0.help = help.to_owned();
        } else if let Some((_, kind)) = line.strip_prefix("# TYPE ").and_then(|line| line.split_once(' ')) {
            told.entry(name.to_owned()).or_default().0.kind = kind.to_owned();
        } else if let Some((sample, value)) = line.rsplit_once(' ').filter(|_| !line.starts_with('#')) {
            let (described, sum) = told.entry(name.to_owned()).or_default();
            let (sample, labels) = sample.split_once('{').unwrap_or((sample, ""));
            if ["_bucket", "_sum"].iter().any(|part| sample.strip_suffix(part) == Some(name)) {
                continue;
            }
            let labels = labels.trim_end_matches('}').split("\",").filter_map(|label| label.split_once('='));
            described.labels.extend(labels.map(|(label, _)| label.to_owned()));
            *sum += value.parse::<f64>().expect("a number");
        }
    }
}

async fn all(cluster: &TestCluster) -> Told {
    let mut told = Told::new();
    for broker in (1..=3).filter_map(|id| cluster.broker(id)) {
        read(&scrape(broker.http_address()).await, &mut told);
    }
    told
}

/// Creates queue activity: one record is accepted, and a delayed one fails and stays unsettled. Returns the queue
/// member, which is still connected.
async fn use_a_queue(client: &Client) -> QueueConsumer {
    client.admin().create_topic(NewTopic::new("tasks").partitions(1)).await.expect("the topic is created");
    let queue = client.queue("jobs").topic("tasks").open().await.expect("the queue is created");
    // This queue cannot read the values.
    let filtered = client.queue("urgent").topic("tasks").config("filter", "value.urgent == true");
    filtered.open().await.expect("the queue is created");
    let mut member = queue.consumer().build();
    let mut deliver = async |record| {
        queue.submit(record).await.expect("the record is stored");
        timeout(PATIENCE, member.next()).await.expect("no timeout").expect("there is no end").expect("a job")
    };
    let delayed = deliver(Record::task("later").deliver_in(Duration::from_millis(50))).await;
    delayed.retry_after(PATIENCE * 10, "busy").await.expect("the failure is stored");
    deliver(Record::task("now")).await.accept().await.expect("the record is settled");
    member
}

/// Returns a transaction that has stored a record.
async fn begin(producer: &mut TransactionalProducer) -> Transaction<'_> {
    let transaction = producer.begin().await.expect("the previous one has ended");
    let delivery =
        transaction.send_with_delivery(Record::to("tasks").value("imported")).await.expect("the buffer has room");
    delivery.await.expect("the record is stored");
    transaction
}

/// Reads a record that is only in the object store, and leaves another one waiting for its upload.
async fn read_from_the_store(client: &Client, producer: &Producer) {
    let topic = NewTopic::new("history").partitions(1).config("tiered", "true").config("segment_bytes", "4096");
    client.admin().create_topic(topic.config("local_retention_bytes", "0")).await.expect("the topic is created");
    for _ in 0..2 {
        let value: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(2500).collect();
        let delivery = producer.send(Record::to("history").value(value)).await.expect("the buffer has room");
        delivery.await.expect("the record is stored");
    }
    let topic = client.admin().describe_topic("history").await.expect("it exists");
    let deadline = Instant::now() + PATIENCE;
    while client.admin().describe_tier(&topic, PATIENCE).await.iter().all(|it| it.local_start_offset.get() == 0) {
        assert!(Instant::now() < deadline, "the record has not left the disks");
        sleep(Duration::from_millis(50)).await;
    }
    let mut reader = client.consumer().assign([("history", 0, Position::Start)]).build().await.expect("a consumer");
    timeout(PATIENCE, reader.next()).await.expect("no timeout").expect("there is no end").expect("it can be read");
}

/// Uses every feature that has metrics. Returns a producer that is still open.
async fn use_everything(client: &Client) -> Producer {
    let topic = NewTopic::new("orders").partitions(3).config("segment_bytes", "4096").config("retention_bytes", "8192");
    client.admin().create_topic(topic).await.expect("the topic is created");
    let producer = client.producer().build().await.expect("a producer");
    for number in 0..200_u32 {
        let record = Record::to("orders").key(number.to_string()).value(Bytes::from(vec![b'x'; 500]));
        let stored = producer.send(record).await.expect("the buffer has room").await;
        stored.expect("the record is stored");
    }
    // Cause a produce error: only brokers may write to this topic.
    let refused = producer.send(Record::to("__coordinator").value("mine")).await.expect("the buffer has room").await;
    refused.expect_err("clients cannot write there");

    let member = client.consumer().group("billing").subscribe(["orders"]).start(Position::Start);
    let mut member = member.build().await.expect("a member");
    timeout(PATIENCE, member.next()).await.expect("no timeout").expect("there is no end").expect("it can be read");
    member.commit().await.expect("it is committed");
    member.close().await.expect("the member leaves");

    let nothing = client.consumer().assign((0..3).map(|partition| ("orders", partition, Position::Start)));
    let mut nothing = nothing.filter("key == \"none\"").build().await.expect("a consumer");
    drop(timeout(Duration::from_secs(1), nothing.next()).await);
    nothing.close().await.expect("the consumer closes");
    producer
}

#[tokio::test(flavor = "multi_thread")]
async fn every_documented_metric_is_exported_and_changes() {
    let dir = memory_dir();
    let store = dir.path().join("store").display().to_string();
    let configs = [("tier_url", store.as_str()), ("cleanup_interval_ms", "200"), ("alert_after_ms", "1000")];
    let mut cluster = start_cluster_in(dir.path(), 3, &configs).await;
    let client = Client::connect(cluster.bootstrap()).await.expect("the broker responds");
    // The first request for a group creates the topic of the coordinators.
    drop(client.admin().describe_group("none").await);
    let _member = use_a_queue(&client).await;
    let mut importer = client.producer().transactional("import").build().await.expect("a producer");
    begin(&mut importer).await.commit().await.expect("it is committed");
    begin(&mut importer).await.abort().await.expect("it is aborted");
    let _open = begin(&mut importer).await;
    let producer = use_everything(&client).await;
    read_from_the_store(&client, &producer).await;

    let (mut moved, mut has_killed) = (BTreeSet::new(), false);
    let mut known = BTreeMap::<String, Described>::new();
    let deadline = Instant::now() + PATIENCE;
    loop {
        let told = all(&cluster).await;
        for (name, (described, _)) in &told {
            // Collect the labels over all scrapes, because a scrape shows no labels for a metric that has no samples at
            // that moment.
            let known = known.entry(name.clone()).or_default();
            (known.kind, known.help) = (described.kind.clone(), described.help.clone());
            known.labels.extend(described.labels.iter().cloned());
        }
        moved.extend(told.iter().filter(|(_, (_, sum))| *sum > 0.0).map(|(name, _)| name.clone()));
        let has_own_test = |name: &str| {
            BY_CHANCE.contains(&name) || OF_OTHER_TESTS.iter().any(|beginning| name.starts_with(beginning))
        };
        let missing: Vec<&String> = known.keys().filter(|name| !moved.contains(*name) && !has_own_test(name)).collect();
        if missing.is_empty() {
            break;
        }
        if missing.iter().all(|name| WITHOUT_A_BROKER.contains(&name.as_str())) && !has_killed {
            cluster.kill(3).expect("there is one");
            has_killed = true;
        }
        // Keep producing so that the metrics keep changing. It does not matter whether the record is stored.
        drop(producer.send(Record::to("orders").value("more")).await.expect("the buffer has room"));
        assert!(Instant::now() < deadline, "these metrics did not change: {missing:?}");
        sleep(Duration::from_millis(200)).await;
    }

    let mut text = BEGINNING.to_owned();
    for (name, described) in &known {
        let labels: Vec<String> = described.labels.iter().map(|label| format!("`{label}`")).collect();
        let Described { kind, help, .. } = described;
        writeln!(text, "| `{name}` | {kind} | {} | {} |", labels.join(", "), cell(help))
            .expect("writing to a string never fails");
    }
    check("docs/reference/metrics.md", &(text + &removals()));
    let described: BTreeMap<&str, &Described> =
        known.iter().map(|(name, described)| (name.as_str(), described)).collect();
    dashboard::check_all(&described);
    cluster.stop().await.expect("a clean shutdown");
}
