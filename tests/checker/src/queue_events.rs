//! The events of queues in a history. Partitions are named `topic/number`; durations are milliseconds.

use std::collections::BTreeMap;

use serde::Deserialize;

/// A queue event. The JSON field `event` names the variant. Only `settle` and `transfer` have a duration.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub(crate) enum QueueEvent {
    /// A queue was created.
    Create(Policy),
    /// A producer is about to send a record. `value` identifies the record, and `content` has all its fields.
    Submit { partition: String, value: u64, content: Content },
    /// All fields of a record, as a plain consumer of the topic read them.
    Read { partition: String, value: u64, content: Content },
    /// The process joins a queue as a member. `renews` is true if the member renews its locks.
    Join { queue: String, prefetch: usize, renews: bool },
    /// The member starts to leave, which releases its records. For a member that fails, the history has a `crash` event
    /// instead.
    Leave,
    /// The member received a record.
    Deliver(Delivered),
    /// The member answers a delivery, for example with an accept. The outcome `fail` means that the queue refused the
    /// answer.
    Settle(Settle),
    /// Transfers the leadership of a partition.
    Transfer { partition: String },
    /// A record that was read from the queue's dead-letter topic at the end of the run.
    DeadLetter { queue: String, content: Content },
    /// The state of a record at the end of the run.
    Status(Status),
    /// The queue's record counts for one partition at the end of the run. The event's `broker` is the leader that
    /// reported them. These events come after all other events of the queue.
    Describe(Description),
}

impl QueueEvent {
    /// Returns whether this event is instantaneous, rather than an operation with a start and an end.
    pub(crate) const fn is_note(&self) -> bool {
        !matches!(self, Self::Settle(_) | Self::Transfer { .. })
    }
}

/// The configs of a queue.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Policy {
    pub(crate) queue: String,
    pub(crate) topic: String,
    pub(crate) attempts_max: u32,
    pub(crate) backoff_max_ms: u64,
    pub(crate) lock_ms: u64,
    pub(crate) lock_max_ms: u64,
    pub(crate) reconnect_timeout_ms: u64,
    pub(crate) unsettled_max: usize,
    /// Whether records with the same key are delivered one after the other (`order = key`).
    pub(crate) is_ordered: bool,
    /// Whether a dead-lettered record blocks later records with its key (`on_dead_letter = block`).
    pub(crate) dead_letters_block: bool,
    /// Whether expired records are dropped instead of dead-lettered (`on_expiry = drop`).
    pub(crate) drops_expired: bool,
    /// The header (name and value) that a record must have to pass the queue's filter; `None` without a filter.
    pub(crate) filter: Option<(String, String)>,
    /// How long a delivery or a settlement may take while there is no fault. This describes the test environment, and
    /// is not a queue config.
    pub(crate) latency_max_ms: u64,
}

/// All fields of a record. Bytes other than printable ASCII may use any unambiguous escape.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Content {
    pub(crate) key: Option<String>,
    pub(crate) value: Option<String>,
    /// The producer's wall-clock time just before it sent the record.
    pub(crate) timestamp_ms: u64,
    pub(crate) headers: Vec<(String, Option<String>)>,
}

impl Content {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().rfind(|(key, _)| key == name)?.1.as_deref()
    }

    pub(crate) fn deliver_at(&self) -> Option<u64> {
        self.header("tidelog-deliver-at")?.parse().ok()
    }

    pub(crate) fn expires_at(&self) -> Option<u64> {
        self.header("tidelog-expires-at")?.parse().ok()
    }

    /// Returns whether the record has a delivery-time or expiry-time header whose value is not a number.
    pub(crate) fn is_malformed(&self) -> bool {
        let names = ["tidelog-deliver-at", "tidelog-expires-at"];
        names.into_iter().filter_map(|name| self.header(name)).any(|text| text.parse::<i64>().is_err())
    }
}

/// A delivery as a member received it.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Delivered {
    pub(crate) queue: String,
    pub(crate) partition: String,
    pub(crate) offset: u64,
    pub(crate) lock: u64,
    /// The epoch of the leader that issued the lock.
    pub(crate) epoch: u64,
    pub(crate) attempt: u32,
    pub(crate) delivery_count: u32,
    /// The wall-clock time at which the member received the record. Clients and brokers use the same clock.
    pub(crate) clock_ms: u64,
    pub(crate) content: Content,
}

/// The answer of a member to a delivery.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Settle {
    pub(crate) queue: String,
    pub(crate) partition: String,
    pub(crate) offset: u64,
    pub(crate) lock: u64,
    pub(crate) verb: Verb,
    /// The result that the member attached to an accept, or the reason that it gave for a failure.
    pub(crate) text: Option<String>,
    /// The delay that the member requested with a retry; `None` if the queue's backoff applies.
    pub(crate) delay_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verb {
    Accept,
    Retry,
    Release,
    Reject,
}

/// What a queue reports about a record.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Status {
    pub(crate) queue: String,
    pub(crate) partition: String,
    pub(crate) offset: u64,
    /// The name of the record's state, such as `done` or `delayed`.
    pub(crate) state: String,
    pub(crate) cause: Option<String>,
    pub(crate) result: Option<String>,
    /// The wall-clock time just before the status was requested.
    pub(crate) clock_ms: u64,
}

/// What a queue reports about a partition.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Description {
    pub(crate) queue: String,
    pub(crate) partition: String,
    /// Those fields of `DescribeQueue` that depend only on replicated state.
    pub(crate) counts: BTreeMap<String, u64>,
}
