//! Saves and restores the entries of `__amqp` that outlast connections. `docs/internals/format.md` describes them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use tidelog_log::LogIdentity;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::batch::{BatchBuilder, Compression, DecodeLimits, NewRecord};
use tidelog_proto::ids::{PartitionId, TopicId, TopicName};
use tidelog_proto::security::AMQP_TOPIC;
use tidelog_raft::metadata::MetadataState;
use tidelog_raft::{Group, ReplicatedLog as _, blocking};

use super::error::{of_store, refused};
use super::saved::{self, Part};
use super::source::{Source, current, origin};
use crate::cluster::create_topics::create_internal;
use crate::replicas::Node;
use crate::replicas::append::{self, unavailable};

// The kinds of entries that a restore must tell apart.
const EXCHANGE: i32 = 1;
const QUEUE: i32 = 2;
const BINDING: i32 = 3;
const CONSUMER: i32 = 4;
const CREATED: i32 = 5;
const ATTACHED: i32 = 8;
const CLOSING: i32 = 9;
const POLICY: i32 = 12;
const VIRTUAL_HOST: i32 = 13;
const CONNECTION: i32 = 14;
const SEALED: i32 = 16;
const BOUND: i32 = 20;

/// The size of a read, and at which a written batch is full.
const BATCH_BYTES: usize = 256 * 1024;

/// The configs with which the AMQP listener creates the topic.
const CONFIGS: [(&str, &str); 5] = [
    ("batch_bytes_max", "1048576"),
    ("cleanup_policy", "compact"),
    ("delete_retention_ms", "86400000"),
    ("flush_mode", "commit"),
    ("segment_bytes", "16777216"),
];

/// An exchange, a queue, a binding, a policy, a virtual host, or a fact about one of them.
pub(super) struct Entry {
    id: u64,
    value: Bytes,
    fields: Fields,
}

/// The fields of an entry that a restore reads or replaces. A field that is appended to a message replaces its value.
#[derive(Clone, PartialEq, prost::Message)]
struct Fields {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(string, tag = "2")]
    virtual_host: String,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(bool, tag = "8")]
    exclusive: bool,
    #[prost(fixed64, tag = "11")]
    target: u64,
    #[prost(uint32, optional, tag = "13")]
    broker_id: Option<u32>,
    #[prost(int64, optional, tag = "14")]
    time_ms: Option<i64>,
    #[prost(uint64, optional, tag = "15")]
    metadata_version: Option<u64>,
    #[prost(uint32, optional, tag = "17")]
    queue_number: Option<u32>,
    #[prost(bytes = "vec", optional, tag = "18")]
    topic_ids: Option<Vec<u8>>,
    #[prost(bool, optional, tag = "34")]
    is_continued: Option<bool>,
    #[prost(uint64, repeated, tag = "40")]
    ends: Vec<u64>,
    #[prost(bool, tag = "41")]
    is_unrestricted: bool,
}

impl Entry {
    fn parse(key: &[u8], value: &[u8]) -> Option<Self> {
        let id = u64::from_str_radix(str::from_utf8(key).ok()?, 16).ok()?;
        Some(Self { id, value: Bytes::copy_from_slice(value), fields: Fields::decode(value).ok()? })
    }

    fn key(&self) -> String {
        format!("{:016x}", self.id)
    }

    /// Names an exchange or a queue.
    fn title(&self) -> Option<String> {
        let kind = match self.fields.kind {
            EXCHANGE => "exchange",
            QUEUE => "queue",
            _ => return None,
        };
        Some(format!("the AMQP {kind} {:?} in virtual host {:?}", self.fields.name, self.fields.virtual_host))
    }
}

/// Returns this broker's replica of the topic.
pub(super) fn replica(node: &Node) -> Option<Arc<Group>> {
    let log = log(node)?;
    node.partitions().get(&log).map(|open| Arc::clone(&open.group))
}

fn log(node: &Node) -> Option<LogIdentity> {
    let topic_id = current(node).topic_by_name(&TopicName::new(AMQP_TOPIC).ok()?)?.id;
    Some(LogIdentity { topic_id, partition: PartitionId::new(0) })
}

/// Reads the committed entries that outlast connections, in the order of the log.
pub(super) async fn read(group: Arc<Group>) -> Result<Vec<Entry>, v1::Error> {
    let mut entries = blocking(move || read_log(&group)).await.map_err(unavailable)??;
    let exclusive: BTreeSet<_> = entries.iter().filter(|it| it.fields.exclusive).map(|it| it.id).collect();
    remove(&mut entries, &exclusive);
    // With `ATTACHED` but without its consumers, a queue with `auto-delete` would be deleted at once.
    entries.retain(|entry| ![CONSUMER, ATTACHED, CLOSING, CONNECTION, BOUND].contains(&entry.fields.kind));
    Ok(entries)
}

fn read_log(group: &Group) -> Result<Vec<Entry>, v1::Error> {
    let mut next = group.log_start_offset();
    let mut latest = BTreeMap::new();
    // The end moves on, because compaction may remove an entry that is replaced meanwhile.
    loop {
        let end = *group.high_watermark().borrow();
        let read = group.reader().read(next, end, BATCH_BYTES as u64).map_err(unavailable)?;
        if read.next_offset <= next {
            break;
        }
        next = read.next_offset;
        for batch in read.batches {
            for record in batch.records(DecodeLimits::DEFAULT).map_err(unavailable)? {
                let record = record.map_err(unavailable)?;
                let key = record.key.unwrap_or_default().to_vec();
                match record.value.and_then(|value| Entry::parse(&key, &value)) {
                    Some(entry) => latest.insert(key, (record.offset, entry)),
                    None => latest.remove(&key),
                };
            }
        }
    }
    Ok(latest.into_values().collect::<BTreeMap<_, _>>().into_values().collect())
}

/// Removes queues with all that belongs to them.
fn remove(entries: &mut Vec<Entry>, queues: &BTreeSet<u64>) {
    entries.retain(|entry| !queues.contains(&entry.id) && !queues.contains(&entry.fields.target));
}

pub(super) fn encode(entries: &[Entry]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for entry in entries {
        let record =
            v1::Record { key: Some(entry.key().into()), value: Some(entry.value.clone()), ..Default::default() };
        bytes.extend(record.encode_length_delimited_to_vec());
    }
    bytes
}

fn decode(mut bytes: Bytes) -> Option<Vec<Entry>> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        let record = v1::Record::decode_length_delimited(&mut bytes).ok()?;
        entries.push(Entry::parse(&record.key?, &record.value?)?);
    }
    Some(entries)
}

/// Appends the saved entries that the topic lacks. Only its leader can.
pub(super) async fn restore(
    node: &Node,
    source: &Source,
    validate_only: bool,
    response: &mut v1::RestoreFromTierResponse,
) -> Result<(), v1::Error> {
    let saved = saved::read(&node.plane.cold.bucket, source.cluster_id, Part::Amqp).await.map_err(of_store)?;
    let Some(saved) = saved else { return Ok(()) };
    response.warnings.extend(saved.fault);
    let mut entries = decode(saved.content).ok_or_else(|| refused("the saved AMQP topology cannot be decoded"))?;
    if !validate_only {
        response.warnings.extend(translate(node, source, &mut entries));
        let name = TopicName::new(AMQP_TOPIC).map_err(refused)?;
        create_internal(node, name.clone(), &CONFIGS).await?;
        node.wait_until_led(&[TopicSelector::Name(name)]).await;
    }
    let counted = [EXCHANGE, QUEUE, BINDING, POLICY, VIRTUAL_HOST];
    let count = entries.iter().filter(|entry| counted.contains(&entry.fields.kind)).count();
    response.amqp_entry_count = u32::try_from(count).unwrap_or(u32::MAX);
    let Some(log) = log(node) else {
        return if validate_only { Ok(()) } else { Err(unavailable("the topic of AMQP does not exist yet")) };
    };

    let existing = read_as_leader(node, log).await?;
    let ids: BTreeSet<_> = existing.iter().map(|entry| entry.id).collect();
    entries.retain(|entry| !ids.contains(&entry.id));
    let titles: BTreeSet<_> = existing.iter().filter_map(Entry::title).collect();
    if let Some(title) = entries.iter().filter_map(Entry::title).find(|title| titles.contains(title)) {
        return Err(refused(format!("{title} has been declared in this cluster; stop its clients, and delete it")));
    }
    // No queue may be without its policy for a moment.
    entries.sort_by_key(|entry| ![POLICY, VIRTUAL_HOST].contains(&entry.fields.kind));
    if validate_only { Ok(()) } else { write(node, log, &entries).await }
}

async fn read_as_leader(node: &Node, log: LogIdentity) -> Result<Vec<Entry>, v1::Error> {
    let leader = node.leadership(log).and_then(|leadership| leadership.leader);
    let Some(group) = replica(node).filter(|_| leader == Some(node.config.node_id)) else {
        let leader = leader.map(|leader| v1::LeaderHint { broker_id: leader.get(), ..Default::default() });
        return Err(v1::Error { leader, ..unavailable(format!("this step needs the leader of {AMQP_TOPIC}")) });
    };
    group.read_barrier().await.map_err(unavailable)?;
    read(group).await
}

/// Makes the entries name the restored queues and topics. Returns a warning if some queues were not restored.
fn translate(node: &Node, source: &Source, entries: &mut Vec<Entry>) -> Option<String> {
    let state = current(node);
    let numbers = queue_numbers(source, &state);
    lower_seals(source, &state, entries);
    let mut lost = BTreeSet::new();
    for entry in entries.iter_mut() {
        let queue_number = entry.fields.queue_number.and_then(|former| numbers.get(&former).copied());
        if entry.fields.kind == CREATED && queue_number.is_none() {
            lost.insert(entry.fields.target);
        }
        let topic_ids = entry.fields.topic_ids.as_ref().map(|former| {
            let restored =
                former.as_chunks::<16>().0.iter().filter_map(|id| source.restored(&state, TopicId::new(*id)));
            restored.flat_map(|topic| topic.id.get()).collect()
        });
        let replaced = Fields {
            broker_id: Some(node.config.node_id.get()),
            time_ms: Some(node.clock().now_ms()),
            metadata_version: Some(state.metadata_version().get()),
            queue_number,
            topic_ids,
            is_continued: Some(false),
            ..Fields::default()
        };
        entry.value = [entry.value.to_vec(), replaced.encode_to_vec()].concat().into();
    }
    let first = entries.iter().filter(|entry| lost.contains(&entry.id)).find_map(Entry::title);
    remove(entries, &lost);
    Some(format!("clients must declare queues again that the saved metadata lack ({}), such as {}", lost.len(), first?))
}

/// Lowers the ends of the marks `SEALED` to the restored ones. New messages would otherwise need no seal.
fn lower_seals(source: &Source, state: &MetadataState, entries: &mut [Entry]) {
    let topics: BTreeMap<_, _> = source.state.queues().map(|queue| (queue.number.get(), queue.topic_id)).collect();
    let created = entries.iter().filter_map(|it| Some((it.fields.target, *topics.get(&it.fields.queue_number?)?)));
    let created: BTreeMap<_, _> = created.collect();
    let restored_end = |queue: u64, partition: usize| {
        let topic = source.restored(state, *created.get(&queue)?)?;
        Some(origin(state, topic.id)?.ends.get(partition)?.get())
    };
    for Entry { fields, value, .. } in entries.iter_mut().filter(|entry| entry.fields.kind == SEALED) {
        for (partition, end) in fields.ends.iter_mut().enumerate() {
            *end = restored_end(fields.target, partition).unwrap_or(0).min(*end);
        }
        // Appending does not replace a list. `Fields` has all that this mark has.
        *value = fields.encode_to_vec().into();
    }
}

/// Returns the number of each restored queue, by its former one.
fn queue_numbers(source: &Source, state: &MetadataState) -> BTreeMap<u32, u32> {
    let pairs = source.state.queues().filter_map(|former| {
        let topic = source.restored(state, former.topic_id)?;
        let queue = state.queue(&former.name).filter(|queue| queue.topic_id == topic.id)?;
        Some((former.number.get(), queue.number.get()))
    });
    pairs.collect()
}

async fn write(node: &Node, log: LogIdentity, entries: &[Entry]) -> Result<(), v1::Error> {
    let timestamp = node.clock().now_ms();
    let mut rest = entries.iter().peekable();
    while rest.peek().is_some() {
        let mut builder = BatchBuilder::new(Compression::None);
        let mut bytes = 0;
        while let Some(entry) = rest.next_if(|entry| bytes == 0 || bytes + entry.value.len() <= BATCH_BYTES) {
            let key = entry.key();
            let record =
                NewRecord { timestamp, key: Some(key.as_bytes()), value: Some(&entry.value[..]), headers: &[] };
            builder.push(&record).map_err(refused)?;
            bytes += key.len() + entry.value.len();
        }
        let batch = builder.finish().map_err(refused)?;
        append::write(node, log.topic_id, log.partition, vec![batch], &mut 0).await?;
    }
    Ok(())
}
