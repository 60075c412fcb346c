//! Finds out whether the cluster works, without its own opinion: writes to every partition, reads the record from
//! every replica, and compares the replicas.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all, try_join_all};
use serde_json::json;
use tidelog_client::{BrokerId, Client, ConfigChange, Offset, OffsetCommit, Partitioning, Record};
use tidelog_proto::api::TopicSelector;
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::api::v1::fetch_records_request::Position;
use tidelog_proto::api::v1::fetch_records_response::Result as Answer;
use tidelog_proto::api::v1::{self, FetchRecordsRequest, TopicRef};
use tidelog_proto::ids::TopicName;
use tidelog_proto::key_hash::partition_for_key;
use tidelog_prove::{COORDINATOR_COUNT, COORDINATORS, PARTITIONS, Recorder, TOPIC};
use tidelog_testkit::Broker;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint};

/// How long one attempt to write and read a partition may take. Slow calls alone must not fail it.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between two passes.
const PASS_PAUSE: Duration = Duration::from_secs(1);

/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(250);

/// Length of the probe's records in the topics of rounds. Each fills a segment.
const VALUE_BYTES: usize = 300;

type Failure = Box<dyn Error>;

/// Probes the cluster in passes. A pass ends when each partition has passed once.
pub(super) struct Probe {
    client: Client,
    recorder: Arc<Recorder>,
    brokers: Vec<(BrokerId, Channel)>,
    /// The probed topics with their partition counts.
    topics: RefCell<BTreeMap<String, u32>>,
    /// For each partition of [`TOPIC`], the offset below which all replicas were found equal.
    compared: RefCell<BTreeMap<u32, u64>>,
    /// What has not passed yet in this pass: since when, and the last error.
    pending: RefCell<BTreeMap<String, (Instant, String)>>,
    /// When the last complete pass began.
    passed: Cell<Option<Instant>>,
    /// A difference between replicas. It ends the probe, because no later attempt can undo it.
    divergence: RefCell<Option<String>>,
    restart: Notify,
}

impl Probe {
    pub(super) fn new(client: Client, recorder: Arc<Recorder>, brokers: &[Broker]) -> Result<Self, Failure> {
        let channel = |broker: &Broker| {
            let endpoint = Endpoint::from_shared(format!("http://{}", broker.address()))?;
            Ok((BrokerId::new(broker.id()), endpoint.connect_lazy()))
        };
        Ok(Self {
            client,
            recorder,
            brokers: brokers.iter().map(channel).collect::<Result<_, Failure>>()?,
            topics: RefCell::new(BTreeMap::from([(TOPIC.to_owned(), PARTITIONS)])),
            compared: RefCell::default(),
            pending: RefCell::default(),
            passed: Cell::default(),
            divergence: RefCell::default(),
            restart: Notify::new(),
        })
    }

    /// Adds a topic to the following passes.
    pub(super) fn add(&self, topic: &str, partitions: u32) {
        self.topics.borrow_mut().insert(topic.to_owned(), partitions);
    }

    /// Stops probing a topic, also in the current pass.
    pub(super) fn remove(&self, topic: &str) {
        self.topics.borrow_mut().remove(topic);
    }

    /// Makes the next pass compare the replicas of [`TOPIC`] from their start.
    pub(super) fn compare_all(&self) {
        self.compared.borrow_mut().clear();
    }

    /// Returns since when the slowest partition has been probed without success; `None` between two passes.
    pub(super) fn failing_since(&self) -> Option<Instant> {
        self.pending.borrow().values().map(|(since, _)| *since).min()
    }

    /// Returns whether a complete pass began at or after `time`.
    pub(super) fn has_passed_since(&self, time: Instant) -> bool {
        self.passed.get().is_some_and(|begun| begun >= time)
    }

    /// Lists what has not passed yet, one line each.
    pub(super) fn complaints(&self) -> String {
        let line = |(what, (since, error)): (&String, &(Instant, String))| {
            format!("\n  probe: {what}, for {:.1?}: {error}", since.elapsed())
        };
        self.pending.borrow().iter().map(line).collect()
    }

    /// Abandons the current pass for a new one, whose calls have not waited through a fault.
    pub(super) fn restart(&self) {
        self.restart.notify_one();
    }

    /// Probes until replicas differ, and returns the difference.
    pub(super) async fn run(&self) -> String {
        self.pending.borrow_mut().clear();
        loop {
            tokio::select! {
                () = self.pass() => {}
                () = self.restart.notified() => {}
            }
            if let Some(divergence) = self.divergence.take() {
                return divergence;
            }
        }
    }

    async fn pass(&self) {
        let (begun, topics) = (Instant::now(), self.topics.borrow().clone());
        // An abandoned pass has not ended the failure.
        let since = self.failing_since().unwrap_or(begun);
        self.pending.borrow_mut().clear();
        let partitions = topics.iter().flat_map(|(topic, count)| (0..*count).map(move |number| (topic, number)));
        let partitions = partitions.map(|(topic, number)| {
            self.insist(format!("{topic}/{number}"), since, async move |what| self.partition(what, topic, number).await)
        });
        let coordinators = (0..COORDINATOR_COUNT).map(|number| {
            self.insist(format!("{COORDINATORS}/{number}"), since, async move |what| {
                self.coordinator(what, number).await
            })
        });
        join(join_all(partitions), join_all(coordinators)).await;
        if self.divergence.borrow().is_none() {
            // The metadata comes last: a change of it makes brokers open missing replicas, which would hide that they
            // do not retry by themselves.
            self.insist("metadata".to_owned(), Instant::now(), async |what| self.metadata(what).await).await;
            self.passed.set(Some(begun));
            sleep(PASS_PAUSE).await;
        }
    }

    /// Repeats `attempt` until it succeeds. Until then, `what` counts as failing from `since`.
    async fn insist(&self, what: String, since: Instant, attempt: impl AsyncFn(&str) -> Result<(), Failure>) {
        self.pending.borrow_mut().insert(what.clone(), (since, String::new()));
        loop {
            match timeout(ATTEMPT_TIMEOUT, attempt(&what)).await {
                Ok(Ok(())) => break,
                Ok(Err(error)) => self.note(&what, error.to_string()),
                Err(_) => {}
            }
            sleep(PAUSE).await;
        }
        self.pending.borrow_mut().remove(&what);
    }

    /// Records why `what` has not passed yet.
    fn note(&self, what: &str, reason: String) {
        if let Some((_, last)) = self.pending.borrow_mut().get_mut(what) {
            *last = reason;
        }
    }

    /// Writes a record, and compares the replicas up to that record.
    async fn partition(&self, what: &str, topic: &str, partition: u32) -> Result<(), Failure> {
        if !self.topics.borrow().contains_key(topic) {
            return Ok(());
        }
        self.note(what, "no acknowledgement".to_owned());
        let (value, offset) = self.write(topic, partition).await?;
        // Retention deletes the earlier records of the other topics.
        let start = if topic == TOPIC { self.compared.borrow().get(&partition).copied().unwrap_or(0) } else { offset };
        let mut replicas = Vec::new();
        for (broker, channel) in &self.brokers {
            self.note(what, format!("broker {broker} does not return the acknowledged offset {offset}"));
            let records = read(channel.clone(), topic, partition, start..offset + 1).await;
            replicas.push(records.map_err(|error| format!("reading from broker {broker}: {error}"))?);
        }
        let last = replicas[0].last().map(|record| (record.offset, record.value.as_deref()));
        if last != Some((offset, Some(value.as_bytes()))) || replicas.iter().any(|records| *records != replicas[0]) {
            let counts: Vec<usize> = replicas.iter().map(Vec::len).collect();
            self.divergence.replace(Some(format!(
                "the replicas of {what} differ in the offsets {start} to {offset}, or lack the last of them; they \
                 returned {counts:?} records"
            )));
        } else if topic == TOPIC {
            self.compared.borrow_mut().insert(partition, offset + 1);
        }
        Ok(())
    }

    /// Writes a record with a new producer, and returns its value and offset. Writes to [`TOPIC`] enter the history.
    async fn write(&self, topic: &str, partition: u32) -> Result<(String, u64), Failure> {
        let producer = self.client.producer().partitioning(Partitioning::Manual).delivery_timeout(ATTEMPT_TIMEOUT);
        let producer = producer.build().await?;
        let (process, number) = (self.recorder.next(), self.recorder.next());
        let value = format!("{number:0width$}", width = if topic == TOPIC { 0 } else { VALUE_BYTES });
        let record = |kind: &str, offset: Option<u64>| {
            let (name, records) = (format!("{topic}/{partition}"), [(number, offset)]);
            if topic == TOPIC {
                self.recorder.write(process, kind, &json!({ "action": "send", "partition": name, "records": records }));
            }
        };
        // A send that fails or is cancelled has no result in the history, so its outcome is unknown.
        record("invoke", None);
        let sent = Record::to(topic).partition(partition).key(number.to_string()).value(value.clone());
        let offset = producer.send(sent).await?.await?.offset.map(Offset::get);
        record("ok", offset);
        Ok((value, offset.ok_or("the offset of a duplicate is unknown")?))
    }

    /// Commits an offset at a coordinator, and waits until the log of each replica has changed. Its entries have no
    /// offsets, so they cannot be fetched.
    async fn coordinator(&self, what: &str, partition: u32) -> Result<(), Failure> {
        let admin = self.client.admin();
        let log_bytes = async |broker: BrokerId| -> Result<u64, Failure> {
            let described = admin.describe_topic_at(COORDINATORS, broker).await?;
            let replica = described.partitions.get(partition as usize).and_then(|partition| partition.replica);
            Ok(replica.ok_or(format!("broker {broker} has no open replica"))?.log_bytes)
        };
        self.note(what, "a broker does not describe its replica".to_owned());
        let before = try_join_all(self.brokers.iter().map(|(broker, _)| log_bytes(*broker))).await?;
        let is_here = |group: &String| partition_for_key(group.as_bytes(), COORDINATOR_COUNT).get() == partition;
        let group = (0..u32::MAX).map(|number| format!("probe-{number}")).find(is_here).ok_or("no group")?;
        let metadata = self.recorder.next().to_string();
        let commit = OffsetCommit { topic: TOPIC.to_owned(), partition: 0, offset: Offset::new(0), metadata };
        self.note(what, "a commit is not acknowledged".to_owned());
        admin.commit_group_offsets(&group, &[commit]).await?;
        for ((broker, _), before) in self.brokers.iter().zip(before) {
            self.note(what, format!("broker {broker} does not store an acknowledged commit"));
            while log_bytes(*broker).await? == before {
                sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    /// Changes a config, and waits until every broker reports the new value.
    async fn metadata(&self, what: &str) -> Result<(), Failure> {
        // The config has no effect: no record has a timestamp in the future.
        let (key, value) = ("timestamp_ahead_max_ms", (3_600_000 + self.recorder.next()).to_string());
        let admin = self.client.admin();
        self.note(what, "a change is not acknowledged".to_owned());
        admin.alter_topic_configs(TOPIC, [ConfigChange::Set { key: key.to_owned(), value: value.clone() }]).await?;
        for (broker, _) in &self.brokers {
            self.note(what, format!("broker {broker} does not apply an acknowledged change"));
            loop {
                let configs = admin.describe_topic_at(TOPIC, *broker).await?.configs;
                if configs.iter().any(|config| config.key == key && config.value.as_ref() == Some(&value)) {
                    break;
                }
                sleep(PAUSE).await;
            }
        }
        Ok(())
    }
}

/// Reads these offsets from the replica of one broker. Waits until the replica has them all.
async fn read(
    channel: Channel,
    topic: &str,
    partition: u32,
    offsets: std::ops::Range<u64>,
) -> Result<Vec<v1::Record>, Failure> {
    let topic = Some(TopicRef::from(&TopicSelector::Name(TopicName::new(topic)?)));
    let (position, end_offset) = (Some(Position::Offset(offsets.start)), Some(offsets.end));
    let request = FetchRecordsRequest { topic, partition, position, end_offset, ..Default::default() };
    let mut stream = BrokerClient::new(channel).fetch_records(request).await?.into_inner();
    let (mut records, mut next_offset) = (Vec::new(), offsets.start);
    while next_offset < offsets.end {
        match stream.message().await?.and_then(|answer| answer.result).ok_or("the stream ended early")? {
            Answer::Fetched(fetched) => {
                records.extend(fetched.records);
                next_offset = fetched.next_offset;
            }
            Answer::Error(error) => return Err(error.message.into()),
        }
    }
    Ok(records)
}
