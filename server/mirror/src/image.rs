//! The image: what a promotion needs beside the records, in the compacted internal topic `__tidelog_image`.
//!
//! Each part is one record, so it is stored as a whole or not at all. The metadata leader writes and reads them. They
//! need no version of their own, because they never leave their cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_broker::access::Access;
use tidelog_broker::access::permission::{NamedTopic, Permission};
use tidelog_broker::access::permit::IMAGE_TOPIC;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::cluster::create_topics::create_internal;
use tidelog_broker::limits::BATCH_BYTES_CEILING;
use tidelog_broker::mirrors;
use tidelog_client::{
    CallError, ConsumeError, ConsumerConfigError, ProduceError, ProducerConfigError, RecordRef, SendError,
};
use tidelog_link::{OwnClient, OwnProducer, ProducerSettings, ProtocolContext, WhenFull};
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, TopicId, TopicName};
use tidelog_proto::security::Name;
use tidelog_proto::security::crypto::sha256;
use tidelog_raft::metadata::{ConfigValue, MetadataState, TOPIC_BATCH_BYTES_MAX, Topic, TopicConfigKey};
use tokio::time::{Instant, sleep, timeout};

/// The largest part, which still fits into a batch.
pub(crate) const PART_BYTES_MAX: usize = 16 * 1024 * 1024;

/// How long a call to this cluster may take.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// An unchanged part is written again after this time, because a late write of a deposed leader may have replaced it.
const RENEW_AFTER: Duration = Duration::from_secs(600);

/// How often the leader looks for parts whose queue or standby is gone.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(60);

const CONFIGS: [(TopicConfigKey, ConfigValue); 5] = [
    (TopicConfigKey::BatchBytesMax, ConfigValue::Number(TOPIC_BATCH_BYTES_MAX)),
    (TopicConfigKey::CleanupPolicy, ConfigValue::Word("compact")),
    (TopicConfigKey::DeleteRetentionMs, ConfigValue::Number(60 * 60 * 1000)),
    (TopicConfigKey::FlushMode, ConfigValue::Word("commit")),
    (TopicConfigKey::SegmentBytes, ConfigValue::Number(32 * 1024 * 1024)),
];

const PRODUCER: ProducerSettings = ProducerSettings {
    batch_bytes_max: BATCH_BYTES_CEILING,
    buffer_bytes: 4 * PART_BYTES_MAX,
    delivery_timeout: CALL_TIMEOUT,
    when_full: WhenFull::Fail,
    sends_by_id: true,
};

/// The name of a part. Its text is the key of the record.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Part<'a> {
    /// The delivery state of a resting queue, with the ID of its topic here.
    Queue(TopicId, &'a GroupId),
    /// This variant and the next two have the ID of the standby.
    Logins(u64),
    Amqp(u64),
    Configs(u64),
    /// The last report of a mirror's differences.
    Report(&'a Name),
}

/// The newest value of each part.
#[derive(Debug, Default)]
pub(crate) struct Parts(BTreeMap<String, Bytes>);

/// A writer of the image.
pub(crate) struct Image {
    protocol: Arc<ProtocolContext>,
    /// Created at the first write, because most mirrors have no image.
    writer: Option<(OwnClient, OwnProducer)>,
    /// For each key, the checksum of the value that this writer has stored last, and when. It saves repeated writes.
    written: BTreeMap<String, ([u8; 32], Instant)>,
}

/// Why a part cannot be stored or read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImageError {
    #[error("topic {IMAGE_TOPIC} cannot be written: {0}")]
    Write(#[from] WriteError),
    #[error("topic {IMAGE_TOPIC} cannot be read: {0}")]
    Read(#[from] ReadError),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    /// This broker refuses to create the topic, or to write to it.
    #[error("{}", .0.message)]
    Refused(#[from] Box<v1::Error>),
    #[error("it is being created, or a client has its name")]
    NoTopic,
    #[error("the producer is busy")]
    Busy,
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Producer(#[from] ProducerConfigError),
    #[error(transparent)]
    Send(#[from] SendError),
    #[error(transparent)]
    Produce(#[from] ProduceError),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("{}", .0.message)]
    Refused(#[from] Box<v1::Error>),
    #[error("it has no leader")]
    NoLeader,
    #[error("its leader does not answer")]
    NoAnswer,
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Consumer(#[from] ConsumerConfigError),
    #[error(transparent)]
    Consume(#[from] ConsumeError),
}

/// Why unused parts stay until the next attempt.
#[derive(Debug, thiserror::Error)]
enum CleanUpError {
    #[error(transparent)]
    Read(#[from] ImageError),
    /// This broker's metadata may be outdated, so it is unknown which parts are in use.
    #[error(transparent)]
    Metadata(#[from] tidelog_raft::ProduceError),
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl Image {
    pub(crate) fn new(protocol: &Arc<ProtocolContext>) -> Self {
        Self { protocol: Arc::clone(protocol), writer: None, written: BTreeMap::new() }
    }

    /// Stores a part durably, or removes it.
    pub(crate) async fn put(&mut self, part: Part<'_>, value: Option<&[u8]>) -> Result<(), ImageError> {
        let key = part.to_string();
        let checksum = value.map_or([0; 32], sha256);
        let is_stored = self.written.get(&key).is_some_and(|(stored, _)| *stored == checksum);
        if is_stored || value.is_none() && topic(&state(&self.protocol)).is_none() {
            return Ok(());
        }

        // After a failure, the topic may have either value.
        self.written.remove(&key);
        self.write(&key, value).await?;
        self.written.insert(key, (checksum, Instant::now()));
        Ok(())
    }

    /// Forgets the writes that are older than `RENEW_AFTER`, so that [`Image::put`] stores those parts again.
    pub(crate) fn forget_old_writes(&mut self) {
        self.written.retain(|_, (_, at)| at.elapsed() < RENEW_AFTER);
    }

    async fn write(&mut self, key: &str, value: Option<&[u8]>) -> Result<(), WriteError> {
        let node = &self.protocol.node;
        if topic(&state(&self.protocol)).is_none() {
            create_internal(node, name(), &CONFIGS).await.map_err(Box::new)?;
        }
        let topic_id = topic(&state(&self.protocol)).ok_or(WriteError::NoTopic)?.id;

        let (client, producer) = match &mut self.writer {
            Some(writer) => writer,
            empty => {
                let client = OwnClient::new(&self.protocol, CALL_TIMEOUT)?;
                let producer = client.producer(PRODUCER).await?;
                empty.insert((client, producer))
            }
        };
        client.learn_topic(&name(), topic_id, 1).await?;

        let record = RecordRef::new().key(key).timestamp(node.clock().now_ms());
        let record = value.map_or(record, |value| record.value(value));
        let sent = producer.send(&permit(&self.protocol)?, &record).ok_or(WriteError::Busy)?;
        sent?.await?;
        Ok(())
    }
}

impl Parts {
    /// Reads every part that was stored before the call.
    pub(crate) async fn read(protocol: &Arc<ProtocolContext>) -> Result<Self, ImageError> {
        let Some(topic) = topic(&state(protocol)).cloned() else { return Ok(Self::default()) };
        Ok(Self::read_topic(protocol, &topic).await?)
    }

    pub(crate) fn get(&self, part: Part<'_>) -> Option<Bytes> {
        self.0.get(&part.to_string()).cloned()
    }

    async fn read_topic(protocol: &Arc<ProtocolContext>, topic: &Topic) -> Result<Self, ReadError> {
        let ends = mirrors::ends(&protocol.node, topic.partitions().map(|(log, _)| log)).await;
        let end = ends.into_values().next().ok_or(ReadError::NoLeader)?;
        let mut parts = BTreeMap::new();
        if end == Offset::ZERO {
            return Ok(Self(parts));
        }

        let client = OwnClient::new(protocol, CALL_TIMEOUT)?;
        let mut reader = client.read_to(&permit(protocol)?, end).await?;
        while let Some(record) = timeout(CALL_TIMEOUT, reader.next()).await.map_err(|_| ReadError::NoAnswer)? {
            let record = record?;
            let key = String::from_utf8_lossy(&record.key.unwrap_or_default()).into_owned();
            // A slice would keep the whole response in memory.
            match record.value {
                Some(value) => parts.insert(key, Bytes::copy_from_slice(&value)),
                None => parts.remove(&key),
            };
        }
        Ok(Self(parts))
    }
}

impl fmt::Display for Part<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queue(topic_id, name) => write!(f, "queue/{topic_id}/{name}"),
            Self::Logins(id) => write!(f, "logins/{id:016x}"),
            Self::Amqp(id) => write!(f, "amqp/{id:016x}"),
            Self::Configs(id) => write!(f, "configs/{id:016x}"),
            Self::Report(mirror) => write!(f, "report/{mirror}"),
        }
    }
}

/// Removes the parts that no promotion will import, while this broker leads the metadata group.
pub(crate) async fn remove_unused(protocol: Arc<ProtocolContext>) {
    // The wait cannot fail, because the node holds the sender.
    drop(protocol.node.metadata.state().wait_for(|state| topic(state).is_some()).await);
    let mut last_used: Option<BTreeSet<String>> = None;
    loop {
        sleep(REMOVAL_INTERVAL).await;
        let used = used_keys(&state(&protocol));
        if !protocol.node.metadata.leadership().borrow().is_serving {
            last_used = None;
        } else if last_used.as_ref() != Some(&used) {
            let removed = remove_all_unused(&protocol).await;
            last_used = removed.inspect_err(|error| tracing::debug!(%error, "failed to clean the image")).ok();
        }
    }
}

/// Removes the unused parts, and returns the keys that are in use.
async fn remove_all_unused(protocol: &Arc<ProtocolContext>) -> Result<BTreeSet<String>, CleanUpError> {
    let Parts(parts) = Parts::read(protocol).await?;
    // Read the metadata after the parts, so that a part which was just written does not seem unused.
    protocol.node.metadata.read_barrier().await?;
    let used = used_keys(&state(protocol));
    let mut image = Image::new(protocol);
    for key in parts.keys().filter(|key| !used.contains(*key)) {
        image.write(key, None).await?;
    }
    Ok(used)
}

fn used_keys(state: &MetadataState) -> BTreeSet<String> {
    let queues = state.mirrors().resting_queues().map(|queue| Part::Queue(queue.topic_id, &queue.name));
    let standby = state.mirrors().standby().and_then(|(_, mirror)| mirror.standby_id());
    let of_standby = standby.into_iter().flat_map(|id| [Part::Logins(id), Part::Amqp(id), Part::Configs(id)]);
    let reports = state.mirrors().all().filter(|(_, mirror)| !mirror.is_promoted).map(|(name, _)| Part::Report(name));
    queues.chain(of_standby).chain(reports).map(|part| part.to_string()).collect()
}

fn topic(state: &MetadataState) -> Option<&Arc<Topic>> {
    state.topic_by_name(&name()).filter(|topic| topic.internal)
}

fn name() -> TopicName {
    TopicName::new(IMAGE_TOPIC).expect("the name is valid")
}

fn state(protocol: &ProtocolContext) -> MetadataState {
    protocol.node.metadata.state().borrow().clone()
}

fn permit<P: Permission<Target = NamedTopic>>(protocol: &ProtocolContext) -> Result<Permit<P>, Box<v1::Error>> {
    let permit = Access::own(&protocol.node.plane.gate).topic(&TopicSelector::Name(name()), None);
    permit.map_err(|denied| Box::new(denied.into()))
}
