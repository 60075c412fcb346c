//! Clients that record every operation and its outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tidelog_client::{
    AutoCommit, BrokerId, Client, ConsumedRecord, Consumer, IsolationLevel, ListedOffset, NewTopic, Offset,
    OffsetCommit, OffsetSpec, Partitioning, Position, Producer, Record,
};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::{Recorder, until};

/// Opens a connection for calls without the client library. The address is `host:port`.
pub type Connect = fn(String) -> BoxFuture<'static, Result<Channel, tonic::transport::Error>>;

/// The topic that the clients write and read.
pub const TOPIC: &str = "t";

/// Number of partitions of [`TOPIC`].
pub const PARTITIONS: u32 = 4;

/// The delivery timeout of each producer. The first two are short, so that faults cause sends with an unknown outcome.
/// The last producer retries until its records are stored.
const DELIVERY_TIMEOUTS: [Duration; 3] =
    [Duration::from_millis(400), Duration::from_millis(400), Duration::from_secs(20)];

/// How many brokers have consumers that read directly through the gRPC API, without the client library.
const BROKERS_READ: usize = 3;

/// How long a consumer waits for a record.
pub(crate) const POLL: Duration = Duration::from_millis(200);

/// Maximum number of records in one poll.
const POLL_RECORDS_MAX: usize = 200;

/// The topic that stores consumer groups.
pub const COORDINATORS: &str = "__coordinator";

/// Number of partitions of [`COORDINATORS`].
pub const COORDINATOR_COUNT: u32 = 8;

/// A group whose only purpose is to commit offsets.
const WATCHED: &str = "watched";

/// A group whose members join and leave.
pub const SHARED: &str = "shared";

/// Returns the rack of a broker. Every broker has its own rack.
#[must_use]
pub fn rack(broker: u32) -> String {
    format!("rack-{broker}")
}

/// The clients of one cluster. Clones share their state.
#[derive(Clone, Debug)]
pub struct Clients {
    /// Writes the history.
    pub recorder: Arc<Recorder>,
    /// The client that is connected to the cluster.
    pub client: Client,
    /// Opens connections for consumers that bypass the client library. With `None`, no such consumers start.
    pub connect: Option<Connect>,
    /// Pause between two operations of a client.
    pub pause: Duration,
    /// Becomes `true` when the clients have to stop.
    pub over: watch::Receiver<bool>,
}

pub(crate) fn name(partition: u32) -> String {
    format!("{TOPIC}/{partition}")
}

pub(crate) fn commit(partition: u32, offset: u64) -> OffsetCommit {
    OffsetCommit { topic: TOPIC.to_owned(), partition, offset: Offset::new(offset), metadata: String::new() }
}

/// The records that one poll returned, by partition. Each is a pair of value and offset.
pub(crate) struct Polled {
    records: BTreeMap<String, Vec<(u64, u64)>>,
    count: usize,
}

impl Polled {
    pub(crate) fn begin(recorder: &Recorder, process: u64) -> Self {
        let polled = Self { records: BTreeMap::new(), count: 0 };
        recorder.invoke(process, &polled.action());
        polled
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Adds a record. Returns whether the poll has room for more.
    pub(crate) fn take(&mut self, record: &ConsumedRecord) -> bool {
        self.add(record.partition.get(), record.value.as_deref(), record.offset.get())
    }

    /// Adds a record. Returns whether the poll has room for more.
    pub(crate) fn add(&mut self, partition: u32, value: Option<&[u8]>, offset: u64) -> bool {
        let value = value.and_then(|value| std::str::from_utf8(value).ok()?.parse().ok());
        // If the value is not a number, record u64::MAX. No producer sends that value, so the checker will report the
        // record.
        let read = (value.unwrap_or(u64::MAX), offset);
        self.records.entry(name(partition)).or_default().push(read);
        self.count += 1;
        self.count < POLL_RECORDS_MAX
    }

    pub(crate) fn end(self, recorder: &Recorder, process: u64) {
        recorder.write(process, "ok", &self.action());
    }

    fn action(&self) -> Value {
        json!({ "action": "poll", "records": self.records })
    }
}

impl Clients {
    /// Waits until the cluster has `replicas` voters. Then creates the topic with these configs, and starts the
    /// clients.
    ///
    /// # Panics
    /// Panics if the topic cannot be created.
    pub async fn start(&self, replicas: u32, configs: &[(&str, &str)]) -> Vec<JoinHandle<()>> {
        self.create_topic(PARTITIONS, replicas, configs).await;
        for group in [WATCHED, SHARED] {
            self.begin_group(group).await;
        }
        self.resume()
    }

    /// Waits until the cluster has `replicas` voters, then creates the topic.
    pub(crate) async fn create_topic(&self, partitions: u32, replicas: u32, configs: &[(&str, &str)]) {
        let admin = self.client.admin();
        while admin.describe_cluster().await.map_or(0, |cluster| cluster.voters.len()) < replicas as usize {
            sleep(POLL).await;
        }
        let topic = NewTopic::new(TOPIC).partitions(partitions).replication_factor(replicas);
        let topic = configs.iter().fold(topic, |topic, (key, value)| topic.config(*key, *value));
        admin.create_topic(topic).await.expect("a topic");
    }

    /// Starts all clients: three producers, the members of two groups, a client that fetches offsets, and consumers.
    ///
    /// One consumer reads from the leaders, and three read from one replica each. If `connect` is set, further
    /// consumers read from each broker without the client library.
    #[must_use]
    pub fn resume(&self) -> Vec<JoinHandle<()>> {
        let mut tasks: Vec<_> =
            DELIVERY_TIMEOUTS.into_iter().map(|patience| tokio::spawn(self.clone().send(patience))).collect();
        let racks = std::iter::once(None).chain((1..=3).map(|broker| Some(rack(broker))));
        tasks.extend(racks.map(|rack| tokio::spawn(self.clone().read(PARTITIONS, rack))));
        let places = (0..BROKERS_READ).flat_map(|broker| (0..PARTITIONS).map(move |partition| (broker, partition)));
        let plain = self.connect.into_iter().flat_map(|connect| places.clone().map(move |place| (connect, place)));
        tasks.extend(plain.map(|(connect, place)| tokio::spawn(self.clone().read_plain(connect, place))));
        tasks.extend((0..3).map(|_| tokio::spawn(self.clone().join_and_leave())));
        tasks.extend([tokio::spawn(self.clone().commit()), tokio::spawn(self.clone().look())]);
        tasks
    }

    /// Waits until a random partition has a leader, and returns that broker.
    pub(crate) async fn any_leader(&self, partitions: u32) -> BrokerId {
        let (admin, partition) = (self.client.admin(), fastrand::usize(..partitions as usize));
        until("a partition has a leader", async || admin.describe_topic(TOPIC).await.ok()?.partitions[partition].leader)
            .await
    }

    pub(crate) fn is_over(&self) -> bool {
        *self.over.borrow()
    }

    /// Commits offset 0 of every partition for a group. Otherwise the first member of the group would commit these
    /// offsets implicitly, and that commit would be missing from the history.
    async fn begin_group(&self, group: &str) {
        let offsets: BTreeMap<String, u64> = (0..PARTITIONS).map(|partition| (name(partition), 0)).collect();
        let action = json!({ "action": "commit", "group": group, "epoch": 0, "offsets": offsets });
        let commits: Vec<OffsetCommit> = (0..PARTITIONS).map(|partition| commit(partition, 0)).collect();
        let process = self.recorder.next();
        self.recorder.invoke(process, &action);
        while self.client.admin().commit_group_offsets(group, &commits).await.is_err() {
            sleep(POLL).await;
        }
        self.recorder.write(process, "ok", &action);
    }

    /// Sends a few records at a time to a random partition, and waits for their outcome.
    async fn send(self, patience: Duration) {
        while !self.is_over() {
            let process = self.recorder.next();
            let producer = self.client.producer().partitioning(Partitioning::Manual).delivery_timeout(patience);
            let producer = producer.build().await.expect("valid settings");
            let mut is_sure = true;
            while is_sure && !self.is_over() {
                let partition = fastrand::u32(..PARTITIONS);
                let values = (0..fastrand::u32(1..=4)).map(|_| self.recorder.next());
                // Each record has its own key, so compaction keeps it.
                let record = |value: String| Record::to(TOPIC).partition(partition).key(value.clone()).value(value);
                let records = values.map(|value| (value, record(value.to_string()))).collect();
                is_sure = self.send_together(process, &producer, partition, records).await;
                sleep(self.pause).await;
            }
        }
    }

    /// Sends the records, and writes them to the history as one operation. Returns whether all were acknowledged.
    pub(crate) async fn send_together(
        &self,
        process: u64,
        producer: &Producer,
        partition: u32,
        sent: Vec<(u64, Record)>,
    ) -> bool {
        let action = |records: &[_]| json!({ "action": "send", "partition": name(partition), "records": records });
        let mut records: Vec<(u64, Option<u64>)> = sent.iter().map(|(value, _)| (*value, None)).collect();
        self.recorder.invoke(process, &action(&records));
        let mut deliveries = Vec::new();
        for (_, record) in sent {
            deliveries.push(producer.send(record).await.expect("the buffer has room"));
        }
        let (mut acked, mut may_be_stored) = (0, false);
        for ((_, offset), delivery) in records.iter_mut().zip(deliveries) {
            match delivery.await {
                Ok(stored) => (*offset, acked) = (stored.offset.map(Offset::get), acked + 1),
                Err(error) => may_be_stored |= error.may_be_stored(),
            }
        }
        let is_sure = acked == records.len();
        let kind = match (is_sure, acked > 0 || may_be_stored) {
            (true, _) => "ok",
            (false, true) => "info",
            (false, false) => "fail",
        };
        self.recorder.write(process, kind, &action(&records));
        is_sure
    }

    /// Reads all partitions from their start: from the leaders, or from the replicas in `rack`. With a rack, the
    /// consumer stays with its replica even if that replica is cut off, lags or loses its leadership.
    pub(crate) async fn read(self, partitions: u32, rack: Option<String>) {
        let process = self.recorder.next();
        let start = (0..partitions).map(|partition| (TOPIC, partition, Position::Start));
        let consumer = self.client.consumer().assign(start);
        let consumer = rack.into_iter().fold(consumer, tidelog_client::ConsumerBuilder::rack);
        let mut consumer = consumer.build().await.expect("partitions that exist");
        let partitions: BTreeMap<String, u64> = (0..partitions).map(|partition| (name(partition), 0)).collect();
        self.recorder.note(process, &json!({ "action": "assign", "partitions": partitions }));
        while !self.is_over() {
            self.poll(process, &mut consumer, |_| ()).await;
            sleep(self.pause).await;
        }
    }

    /// Polls once, and passes each record to `inspect`. Returns whether there may be more records.
    async fn poll(&self, process: u64, consumer: &mut Consumer, inspect: impl Fn(&ConsumedRecord)) -> bool {
        let mut polled = Polled::begin(&self.recorder, process);
        let mut next = timeout(POLL, consumer.next()).await.ok();
        let has_ended = matches!(next, Some(None));
        while let Some(Some(record)) = next {
            let record = record.expect("stored records are readable");
            inspect(&record);
            if !polled.take(&record) {
                break;
            }
            next = consumer.next().now_or_never();
        }
        polled.end(&self.recorder, process);
        !has_ended
    }

    /// Commits increasing offsets as the only member of a group.
    async fn commit(self) {
        let mut process = self.recorder.next();
        let member = self.client.consumer().group(WATCHED).subscribe([TOPIC]).start(Position::Start);
        let member = member.auto_commit(AutoCommit::Off, Duration::from_secs(1)).build().await;
        let mut member = member.expect("a member");
        // Wait for a first record, which shows that the member has been assigned its partitions.
        member.next().await.expect("the stream has no end").expect("stored records are readable");
        let mut offset = 0;
        let mut log_end = 0;
        while !self.is_over() {
            // A commit beyond the log end is rejected, and a slow disk lets the commits overtake the producers.
            if offset >= log_end {
                let latest = OffsetSpec::Latest(IsolationLevel::ReadUncommitted);
                let listed = self.client.admin().list_offset(TOPIC, 0, latest).await;
                log_end = listed.ok().and_then(|listed| listed.offset).map_or(log_end, Offset::get);
                sleep(self.pause).await;
                continue;
            }
            offset += 1;
            let action = json!({ "action": "commit", "group": WATCHED, "epoch": 0, "offsets": { name(0): offset } });
            self.recorder.invoke(process, &action);
            let is_sure = member.commit_offsets(vec![commit(0, offset)]).await.is_ok();
            self.recorder.write(process, if is_sure { "ok" } else { "info" }, &action);
            if !is_sure {
                process = self.recorder.next();
            }
            sleep(self.pause).await;
        }
        // If closing fails, the coordinator removes the member after its session timeout.
        drop(member.close().await);
    }

    /// Repeatedly fetches the start and end offsets of a random partition, and the committed offsets of a group.
    async fn look(self) {
        let (process, admin) = (self.recorder.next(), self.client.admin());
        while !self.is_over() {
            let partition = fastrand::u32(..PARTITIONS);
            let listed = |start: u64, end: u64| json!({ "action": "list-offsets", "partition": name(partition), "start": start, "end": end });
            self.recorder.invoke(process, &listed(0, 0));
            let start = admin.list_offset(TOPIC, partition, OffsetSpec::Earliest).await;
            let end = admin.list_offset(TOPIC, partition, OffsetSpec::Latest(IsolationLevel::ReadUncommitted)).await;
            let offset = |listed: Result<ListedOffset, _>| listed.ok()?.offset.map(Offset::get);
            match offset(start).zip(offset(end)) {
                Some((start, end)) => self.recorder.write(process, "ok", &listed(start, end)),
                None => self.recorder.write(process, "fail", &listed(0, 0)),
            }

            let fetched = |offset: Value| json!({ "action": "fetch-committed", "group": WATCHED, "offsets": { name(0): offset } });
            self.recorder.invoke(process, &fetched(Value::Null));
            match admin.describe_group(WATCHED).await {
                Ok(group) => {
                    let first = group.partitions.iter().find(|partition| partition.partition.get() == 0);
                    let committed = first.and_then(|partition| Some(partition.committed.as_ref()?.offset.get()));
                    self.recorder.write(process, "ok", &fetched(json!(committed)));
                }
                Err(_) => self.recorder.write(process, "fail", &fetched(Value::Null)),
            }
            sleep(self.pause * 4).await;
        }
    }

    /// Transfers leaderships and reassigns partitions, including those of the coordinators, until the run is over.
    pub async fn administer(&self) {
        let admin = self.client.admin();
        while !self.is_over() {
            let (topic, partitions) =
                if fastrand::bool() { (TOPIC, PARTITIONS) } else { (COORDINATORS, COORDINATOR_COUNT) };
            let partition = fastrand::u32(..partitions);
            let cluster = admin.describe_cluster().await;
            let mut brokers: Vec<_> = cluster.map_or(Vec::new(), |cluster| cluster.brokers);
            fastrand::shuffle(&mut brokers);
            let brokers: Vec<BrokerId> = brokers.iter().map(|broker| broker.id).take(3).collect();
            // Some of these operations fail during faults.
            if fastrand::bool() {
                drop(admin.transfer_leadership(topic, partition, brokers.first().copied()).await);
            } else if brokers.len() == 3 {
                drop(admin.assign_replicas(topic, partition, &brokers).await);
            }
            sleep(self.pause * fastrand::u32(1..200)).await;
        }
    }

    /// Waits until new groups can commit at every coordinator, then reads every partition from start to end. Call it
    /// after all faults have healed.
    ///
    /// # Panics
    /// Panics if a partition does not return its end offset.
    pub async fn drain(&self) {
        for number in 0..COORDINATOR_COUNT * 4 {
            self.begin_group(&format!("late-{number}")).await;
        }
        self.read_to_end(PARTITIONS, |_| ()).await;
    }

    /// Reads all partitions to their end, and marks this in the history as the final read. Passes each record to
    /// `inspect`.
    pub(crate) async fn read_to_end(&self, partitions: u32, inspect: impl Fn(&ConsumedRecord)) {
        let (process, mut consumer) = (self.recorder.next(), self.client.consumer());
        let mut ends = BTreeMap::new();
        for partition in 0..partitions {
            let latest = OffsetSpec::Latest(IsolationLevel::ReadUncommitted);
            let end = self.client.admin().list_offset(TOPIC, partition, latest).await;
            let end = end.expect("all faults have healed").offset.expect("an end offset");
            consumer = consumer.assign_until(TOPIC, partition, Position::Start, end);
            ends.insert(name(partition), end.get());
        }
        let mut consumer = consumer.build().await.expect("partitions that exist");
        while self.poll(process, &mut consumer, &inspect).await {}
        self.recorder.note(process, &json!({ "action": "drained", "partitions": ends }));
    }
}
