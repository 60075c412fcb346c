//! The records of `__amqp`. The key is an ID in 16 hexadecimal digits, and the value an [`Entry`] in Protobuf.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, Guard};
use prometheus_client::metrics::gauge::Gauge;
use prost::Message as _;
use tidelog_proto::ids::{BrokerId, TopicId, TopicName};
use tidelog_proto::security::crypto::{random, sha256};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::arguments::Options;
use super::names;
pub(crate) use super::route::Route;
use super::writer::Writer;
use crate::metrics::Counted;
use crate::wire::table::{Entries, Table, Value};

pub(crate) type Id = u64;

/// Sets or removes an entry.
pub(crate) type Change = (Id, Option<Entry>);

/// The kinds from `Created` to `LetterTopic`, `Route`, `Sealed` and `Held` are *marks*: facts about their target, which
/// is never rewritten itself.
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
    /// The queue is counted for a deletion with `if-empty`, and confirms no publish meanwhile. Of a connection: an
    /// operator closes it, and the name is the reason. Without a target: the same for a whole virtual host.
    Closing = 9,
    /// Configs of the native queue follow its policies, even if no declaration has created it.
    Governed = 10,
    /// The queue gets a dead-letter topic for a policy.
    LetterTopic = 11,
    /// Its arguments are its definition.
    Policy = 12,
    /// Its arguments hold the default type of its queues.
    VirtualHost = 13,
    Connection = 14,
    /// A policy has changed the route of the queue's dead letters.
    Route = 15,
    /// From its ends on, AMQP messages in the queue have a seal if they need one.
    Sealed = 16,
    /// Its writer may have written records before its ends, in a topic of the queue.
    FormerWriter = 17,
    /// An import into the virtual host has begun, and is not complete.
    Import = 18,
    /// Dead letters before its ends have waited for an import that was replaced, and wait until they have a route.
    Held = 19,
    /// An import has bound the queues of the mirror with its name in the virtual host, up to its `queue_number`.
    Bound = 20,
}

/// The most entries of a kind in a cluster. Every broker keeps all of them in memory.
pub(crate) struct Limit {
    pub(crate) count: usize,
    pub(crate) plural: &'static str,
}

/// The stored form of all kinds. [`Decoded`](super::decoded::Decoded) names the fields that each kind has.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Entry {
    #[prost(enumeration = "Kind", tag = "1")]
    pub(crate) kind: i32,
    #[prost(string, tag = "2")]
    pub(crate) virtual_host: String,
    /// The name of an exchange, a queue, a policy or a client, the tag of a consumer, or an import's fingerprint.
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
    /// Of `Created` and `Bound`: the number of a native queue.
    #[prost(uint32, tag = "17")]
    pub(crate) queue_number: u32,
    /// Of `Created` and `LetterTopic`: the IDs of the topics that are deleted with the queue, 16 bytes each.
    /// Of `FormerWriter`: the topic.
    #[prost(bytes = "vec", tag = "18")]
    pub(crate) topic_ids: Vec<u8>,
    /// Of a queue: another protocol has created it, and no client has given it arguments.
    #[prost(bool, tag = "19")]
    pub(crate) is_adopted: bool,
    /// Of a queue: its native name, if another queue had the usual one.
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
    /// Of `Governed`: the keys of the configs.
    #[prost(string, repeated, tag = "25")]
    pub(crate) configs: Vec<String>,
    /// This field and the next three belong to a policy.
    #[prost(string, tag = "26")]
    pub(crate) pattern: String,
    #[prost(string, tag = "27")]
    pub(crate) apply_to: String,
    #[prost(int64, tag = "28")]
    pub(crate) priority: i64,
    #[prost(bool, tag = "29")]
    pub(crate) is_operator: bool,
    /// This field and the next three belong to a connection. An anonymous one has no user.
    #[prost(string, tag = "30")]
    pub(crate) user: String,
    #[prost(string, tag = "31")]
    pub(crate) address: String,
    #[prost(bool, tag = "32")]
    pub(crate) is_encrypted: bool,
    #[prost(int64, tag = "33")]
    pub(crate) connected_ms: i64,
    /// Of a policy: it takes effect together with the next record, which is in the same batch.
    #[prost(bool, tag = "34")]
    pub(crate) is_continued: bool,
    /// Of `Route`: the route that belongs to the limits of the native queue, and the one before it.
    #[prost(message, optional, boxed, tag = "35")]
    pub(crate) route: Option<Box<Route>>,
    #[prost(message, optional, boxed, tag = "36")]
    pub(crate) former_route: Option<Box<Route>>,
    /// Of `FormerWriter`: the writer, unless it is unknown, and the last version of the rules that let it write.
    #[prost(message, optional, boxed, tag = "38")]
    pub(crate) writer: Option<Box<Writer>>,
    #[prost(uint64, tag = "39")]
    pub(crate) security_version: u64,
    /// Of `Sealed`, `Held` and `FormerWriter`: an offset for each partition. Empty until they are known.
    /// Of `Import`: the offset of the import that it has replaced.
    #[prost(uint64, repeated, tag = "40")]
    pub(crate) ends: Vec<u64>,
    /// Of `Sealed`: the owner could write to all queues of the virtual host.
    #[prost(bool, tag = "41")]
    pub(crate) is_unrestricted: bool,
}

/// An entry of the log, with what is derived from it.
#[derive(Debug)]
pub(crate) struct Declared {
    pub(crate) id: Id,
    pub(crate) offset: u64,
    /// The name in rules, and for other protocols.
    pub(crate) native: TopicName,
    /// The options of the declaration alone.
    pub(crate) own_options: Options,
    /// The options with those of the policies, which change while channels hold the entry.
    options: ArcSwap<Options>,
    /// Of an exclusive queue, which has no marks: the route that it has lost with a policy.
    pub(crate) replaced_route: parking_lot::Mutex<Option<Route>>,
    /// Whether the queue has the mark `Governed`.
    pub(super) is_governed: AtomicBool,
    /// When `expires_ms` last changed. Earlier uses may not be recorded.
    pub(crate) expires_since: parking_lot::Mutex<Instant>,
    /// Of a queue: the last two totals that were kept for its rates.
    pub(crate) samples: parking_lot::Mutex<Vec<Totals>>,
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

/// The messages that a queue has had up to a time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Totals {
    pub(crate) at: Instant,
    pub(crate) published: u64,
    pub(crate) delivered: u64,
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
    /// The bytes of their bodies.
    pub(crate) unconfirmed_bytes: Gauge,
    /// With `reject-publish`: the last count, and what this broker has sent since.
    pub(crate) length: Mutex<Option<Length>>,
}

/// The ready messages of a stored queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Length {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) counted: Instant,
}

impl Route {
    pub(crate) fn of(options: &Options) -> Option<Self> {
        let exchange = options.next_exchange.clone()?;
        Some(Self { exchange, key: options.dead_letter_key.clone(), keeps_letters: options.keeps_letters })
    }
}

impl Storage {
    pub(crate) fn new(topic: TopicName, topic_id: TopicId, is_own: bool) -> Self {
        Self {
            topic,
            topic_id,
            is_own,
            seen_in: AtomicU64::new(0),
            unconfirmed: Gauge::default(),
            unconfirmed_bytes: Gauge::default(),
            length: Mutex::default(),
        }
    }

    /// Counts a message as unconfirmed until the result is dropped.
    pub(crate) fn reserve(&self, body: &[u8]) -> [Counted; 2] {
        let bytes = body.len().try_into().unwrap_or(i64::MAX);
        [Counted::new(&self.unconfirmed), Counted::by(&self.unconfirmed_bytes, bytes)]
    }
}

impl Kind {
    pub(super) const COUNT: usize = Self::Bound as usize + 1;

    pub(crate) const fn limit(self) -> Limit {
        match self {
            Self::Exchange => Limit { count: 10_000, plural: "exchanges" },
            Self::Queue => Limit { count: 100_000, plural: "queues" },
            Self::Binding => Limit { count: 100_000, plural: "bindings" },
            Self::Policy => Limit { count: 2_000, plural: "policies" },
            Self::Import => Limit { count: 10_000, plural: "imports" },
            Self::VirtualHost => Limit { count: 10_000, plural: "virtual hosts" },
            Self::Connection => Limit { count: 100_000, plural: "connections" },
            _ => Limit { count: 100_000, plural: "consumers" },
        }
    }

    pub(crate) fn named(self, virtual_host: &str, name: &str) -> Entry {
        Entry { virtual_host: virtual_host.to_owned(), name: name.to_owned(), ..self.entry() }
    }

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
        self.name == other.name && self.is_in(&other.virtual_host)
    }

    pub(crate) fn is_in(&self, virtual_host: &str) -> bool {
        names::host(&self.virtual_host) == names::host(virtual_host)
    }

    /// Returns the ID of a policy or a virtual host. It follows from the name, so a later entry replaces the former.
    pub(crate) fn named_id(&self) -> Id {
        let host = digest(names::host(&self.virtual_host).as_bytes());
        let parts = [self.kind() as u64, self.is_operator.into(), host, digest(self.name.as_bytes())];
        digest(parts.map(u64::to_be_bytes).as_flattened())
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
        let kind = match self.kind() {
            Kind::Queue => "queue",
            Kind::Policy if self.is_operator => "operator policy",
            Kind::Policy => "policy",
            _ => "exchange",
        };
        write!(f, "{kind} '{}' in vhost '{}'", self.name, self.virtual_host)
    }
}

impl Declared {
    /// Returns the offset at which an import began, or the one that it has replaced.
    pub(crate) fn import_start(&self) -> u64 {
        self.ends.first().copied().unwrap_or(self.offset)
    }

    pub(crate) fn new(id: Id, entry: Entry) -> Self {
        let native = entry.native();
        let options = Options::of(&entry).unwrap_or_default();
        Self {
            id,
            offset: 0,
            native,
            own_options: options.clone(),
            options: ArcSwap::from_pointee(options),
            replaced_route: None.into(),
            is_governed: false.into(),
            expires_since: Instant::now().into(),
            samples: Vec::new().into(),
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

    /// Returns the options that are in force.
    pub(crate) fn options(&self) -> Guard<Arc<Options>> {
        self.options.load()
    }

    /// Returns whether the options have changed.
    pub(super) fn set_options(&self, new: Options) -> bool {
        let old = self.options();
        if old.expires_ms != new.expires_ms {
            *self.expires_since.lock() = Instant::now();
        }
        if self.exclusive && old.next_exchange.is_some() && new.next_exchange.is_none() {
            *self.replaced_route.lock() = Route::of(&old);
        }
        let has_changed = **old != new;
        if has_changed {
            self.options.store(Arc::new(new));
        }
        has_changed
    }

    /// Checks whether an operator has put a queue under policies whose topic no declaration has created.
    pub(crate) fn is_entrusted(&self) -> bool {
        !self.creates_topic && self.is_governed.load(Ordering::Relaxed)
    }

    /// Checks whether policies can apply to a queue. The rules of a virtual host grant no topic of another protocol.
    pub(crate) fn takes_policies(&self) -> bool {
        self.creates_topic || self.exclusive || self.is_entrusted()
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

pub(crate) fn digest(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(sha256(bytes).as_chunks().0[0])
}
