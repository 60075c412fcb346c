//! The records of `__amqp`. The key is an ID in 16 hexadecimal digits, and the value an [`Entry`] in Protobuf.

use std::ops::Deref;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use prometheus_client::metrics::gauge::Gauge;
use prost::Message as _;
use tidelog_proto::ids::{BrokerId, TopicId, TopicName};
use tidelog_proto::security::crypto::{random, sha256};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::arguments::Options;
use super::names;
use crate::wire::table::{Entries, Table, Value};

pub(crate) type Id = u64;

/// Sets or removes an entry.
pub(crate) type Change = (Id, Option<Entry>);

/// The kinds from `Created` on are *marks*: facts about their target, which is never rewritten itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum Kind {
    /// From a later release.
    Unknown = 0,
    Exchange = 1,
    Queue = 2,
    Binding = 3,
    /// A consumer of a queue that is not exclusive.
    Consumer = 4,
    /// The native queue exists.
    Created = 5,
    /// The queue has ended for clients. Any broker may delete its storage once its dead letters are forwarded.
    Deleting = 6,
    /// A queue with `x-expires` was used.
    Used = 7,
    /// A queue or an exchange with `auto-delete` has had a consumer or a binding.
    Attached = 8,
    /// The queue is counted for a deletion with `if-empty`, and confirms no publish meanwhile.
    Closing = 9,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Entry {
    #[prost(enumeration = "Kind", tag = "1")]
    pub(crate) kind: i32,
    #[prost(string, tag = "2")]
    pub(crate) virtual_host: String,
    /// The name of an exchange or a queue, or the tag of a consumer.
    #[prost(string, tag = "3")]
    pub(crate) name: String,
    #[prost(string, tag = "4")]
    pub(crate) exchange_type: String,
    #[prost(bool, tag = "5")]
    pub(crate) durable: bool,
    #[prost(bool, tag = "6")]
    pub(crate) auto_delete: bool,
    #[prost(bool, tag = "7")]
    pub(crate) internal: bool,
    #[prost(bool, tag = "8")]
    pub(crate) exclusive: bool,
    /// A field table, without its length.
    #[prost(bytes = "vec", tag = "9")]
    pub(crate) arguments: Vec<u8>,
    /// The exchange of a binding.
    #[prost(fixed64, tag = "10")]
    pub(crate) source: Id,
    /// The queue or the exchange that a binding, a consumer or a mark belongs to.
    #[prost(fixed64, tag = "11")]
    pub(crate) target: Id,
    /// The routing key of a binding.
    #[prost(bytes = "vec", tag = "12")]
    pub(crate) key: Vec<u8>,
    /// The writer. It serves the connection of a consumer or of an exclusive queue.
    #[prost(uint32, tag = "13")]
    pub(crate) broker_id: u32,
    /// The cluster's time, as the writer knew it.
    #[prost(int64, tag = "14")]
    pub(crate) time_ms: i64,
    /// The writer's metadata.
    #[prost(uint64, tag = "15")]
    pub(crate) metadata_version: u64,
    /// Of a queue: no topic had its name when it was declared.
    #[prost(bool, tag = "16")]
    pub(crate) creates_topic: bool,
    /// Of `Created`: the number of the native queue.
    #[prost(uint32, tag = "17")]
    pub(crate) queue_number: u32,
    /// Of `Created`: the IDs of the topics that are deleted with the queue, 16 bytes each.
    #[prost(bytes = "vec", tag = "18")]
    pub(crate) topic_ids: Vec<u8>,
    /// Of a queue: another protocol has created it, and no client has given it arguments.
    #[prost(bool, tag = "19")]
    pub(crate) is_adopted: bool,
    /// Of a queue: its native name, if another queue had the usual one. Needs cluster version 4.
    #[prost(string, tag = "20")]
    pub(crate) native_name: String,
    /// Of `Deleting`: messages that expire within this time after the mark still become dead letters.
    #[prost(int64, tag = "21")]
    pub(crate) grace_ms: i64,
    /// Of `Used`: the use is a delayed message, which was not due yet.
    #[prost(bool, tag = "22")]
    pub(crate) has_delayed: bool,
    /// Of `Used`: the queue has expired, and gets no new messages. A use revives it until the present ones have expired.
    #[prost(bool, tag = "23")]
    pub(crate) is_dormant: bool,
    /// Of a queue with a `native_name`: it was its own predecessor that had the usual one.
    #[prost(bool, tag = "24")]
    pub(crate) is_successor: bool,
}

/// An entry of the log, with what is derived from it.
#[derive(Debug)]
pub(crate) struct Declared {
    pub(crate) id: Id,
    pub(crate) offset: u64,
    /// The name in rules, and for other protocols.
    pub(crate) native: TopicName,
    pub(crate) options: Options,
    /// Set for a queue once this broker's client knows its topic.
    pub(crate) storage: OnceLock<Storage>,
    /// Whether the queue has the mark `Closing`, or was removed with it.
    pub(crate) is_closing: AtomicBool,
    /// Whether the queue has the mark `Deleting`, or was removed with it.
    pub(super) is_ended: AtomicBool,
    /// When this broker has read the entry. No wrong clock of the writer can make it seem older than that.
    pub(crate) read_at: Instant,
    entry: Entry,
}

/// The topic of a queue.
#[derive(Debug)]
pub(crate) struct Storage {
    pub(crate) topic: TopicName,
    pub(crate) topic_id: TopicId,
    /// Whether the topic was created for the queue.
    pub(crate) is_own: bool,
    /// The last version of the metadata in which the queue was seen.
    pub(crate) seen_in: AtomicU64,
    /// This broker's messages that are not confirmed yet.
    pub(crate) unconfirmed: Gauge,
    /// With `reject-publish`: how many more messages fit, and when the queue was counted.
    pub(crate) room: Mutex<Option<(u64, Instant)>>,
}

impl Storage {
    pub(crate) fn new(topic: TopicName, topic_id: TopicId, is_own: bool) -> Self {
        Self {
            topic,
            topic_id,
            is_own,
            seen_in: AtomicU64::new(0),
            unconfirmed: Gauge::default(),
            room: Mutex::default(),
        }
    }
}

impl Kind {
    pub(super) const COUNT: usize = Self::Closing as usize + 1;

    pub(crate) fn entry(self) -> Entry {
        Entry { kind: self.into(), ..Entry::default() }
    }

    /// Returns the change that sets this mark.
    pub(crate) fn on(self, target: Id) -> Change {
        (self.mark_of(target), Some(Entry { target, ..self.entry() }))
    }

    pub(crate) const fn mark_of(self, target: Id) -> Id {
        target ^ self as u64
    }
}

impl Entry {
    pub(crate) fn table(&self) -> Entries<'_> {
        Entries(&self.arguments)
    }

    /// Returns the name in rules, and for other protocols.
    pub(crate) fn native(&self) -> TopicName {
        match &*self.native_name {
            "" => names::topic(&self.virtual_host, &self.name),
            given => names::topic("/", given),
        }
    }

    /// Returns the usual native name of a queue that has another.
    pub(crate) fn usual_name(&self) -> Option<TopicName> {
        (!self.native_name.is_empty()).then(|| names::topic(&self.virtual_host, &self.name))
    }

    pub(crate) fn is_named_like(&self, other: &Self) -> bool {
        self.name == other.name && names::host(&self.virtual_host) == names::host(&other.virtual_host)
    }

    pub(crate) fn is_for_replies(&self) -> bool {
        self.exclusive && self.name == names::REPLY_TO
    }

    pub(crate) const fn broker(&self) -> BrokerId {
        BrokerId::new(self.broker_id)
    }

    pub(crate) fn own_topics(&self) -> Vec<TopicId> {
        self.topic_ids.as_chunks().0.iter().copied().map(TopicId::new).collect()
    }

    /// Returns the ID of a binding, which is the same whichever client or broker writes it.
    pub(crate) fn binding_id(&self) -> Id {
        let argument = |(name, value): (&[u8], Value<'_>)| {
            let (mut table, number) = (Table::default(), value.integer().map(i64::to_be_bytes));
            table.put(name, number.as_ref().map_or(value, |number| Value(b'l', number)));
            digest(table.bytes())
        };
        let arguments = self.table().map(argument).fold(0, u64::wrapping_add);
        digest([self.source, self.target, arguments, digest(&self.key)].map(u64::to_be_bytes).as_flattened())
    }
}

impl std::fmt::Display for Entry {
    /// Names an exchange or a queue as RabbitMQ does. Clients match these words.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.kind() == Kind::Queue { "queue" } else { "exchange" };
        write!(f, "{kind} '{}' in vhost '{}'", self.name, self.virtual_host)
    }
}

impl Declared {
    pub(crate) fn new(id: Id, entry: Entry) -> Self {
        let native = entry.native();
        let options = Options::of(&entry);
        Self {
            id,
            offset: 0,
            native,
            options: options.unwrap_or_default(),
            storage: OnceLock::new(),
            is_closing: false.into(),
            is_ended: false.into(),
            read_at: Instant::now(),
            entry,
        }
    }

    pub(super) fn read(id: Id, offset: u64, value: &[u8]) -> Option<Self> {
        let entry = Entry::decode(value).ok().filter(|entry| Table::new(&entry.arguments).is_some())?;
        Some(Self { offset, ..Self::new(id, entry) })
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.is_ended.load(Ordering::Relaxed)
    }

    /// Checks whether the rules of the virtual host apply. They grant nothing that another protocol has created.
    pub(crate) fn belongs_to_host(&self) -> bool {
        self.kind() == Kind::Exchange || self.exclusive || self.storage.get().is_some_and(|storage| storage.is_own)
    }

    /// Returns the topic whose rules apply to the messages of a queue.
    pub(crate) fn topic(&self) -> &TopicName {
        self.storage.get().map_or(&self.native, |storage| &storage.topic)
    }
}

impl Deref for Declared {
    type Target = Entry;

    fn deref(&self) -> &Entry {
        &self.entry
    }
}

impl std::fmt::Display for Declared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.entry.fmt(f)
    }
}

/// Returns an ID that cannot be guessed.
pub(crate) fn new_id() -> Id {
    u64::from_be_bytes(random())
}

pub(crate) fn key_of(id: Id) -> String {
    format!("{id:016x}")
}

pub(crate) fn id_of_key(key: &[u8]) -> Option<Id> {
    u64::from_str_radix(str::from_utf8(key).ok()?, 16).ok()
}

pub(super) fn digest(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(sha256(bytes).as_chunks().0[0])
}
