//! The lines of a history of accounts.

use std::collections::BTreeSet;

use serde::Deserialize;

#[derive(Debug, Deserialize)]
pub(super) struct Event {
    /// Nanoseconds since the start of the history.
    pub(super) time: u64,
    #[serde(flatten)]
    pub(super) action: Action,
}

/// What has happened. A `record` is a number that is unique in the history.
#[derive(Debug, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub(super) enum Action {
    /// A topic or queue exists with these rules.
    Open { account: String, rules: Rules },
    /// A client is about to send a record.
    Send { account: String, record: u64, key: String, client: String },
    /// The client has reported the record as stored.
    Confirm { record: u64 },
    /// A member has received the record, and is about to accept it.
    Accept { record: u64 },
    /// A member has received the record, and is about to reject it.
    Reject { record: u64 },
    /// A reader has found the record as a dead letter.
    DeadLetter { record: u64, cause: String },
    /// A reader is about to read a whole topic, or all dead letters of a queue.
    BeginAudit { account: String },
    /// The last audit that began has found these records. Before the final one, members have emptied the queue.
    Audit { account: String, records: BTreeSet<u64>, is_final: bool },
    /// An AMQP consumer has received the record, with or without the flag `redelivered`.
    Deliver { record: u64, is_redelivered: bool },
    /// The topic of an AMQP queue has these records, in this order. The key of each one names its channel.
    ReadQueue { account: String, records: Vec<u64> },
    /// A fault has `begun`, `acted` or `healed`.
    Fault { name: String, state: String },
    /// The record is in a transaction that its producer will not commit.
    Abort { record: u64 },
    /// The group of a mirrored topic has received the record, on either side.
    Consume { record: u64 },
    /// A consumer has received the record from the copy of a mirror.
    SeeInCopy { record: u64 },
    /// The mirror of an account reports that it has stopped.
    StopMirror { account: String, problem: String },
    /// A client is about to promote the mirror of an account.
    BeginPromotion { account: String, is_forced: bool },
    /// A promotion is complete.
    EndPromotion,
    /// The last audit that began has read both sides of a promoted mirror. It is the final one of both accounts.
    Compare(Comparison),
}

#[derive(Debug, Deserialize)]
pub(super) struct Comparison {
    /// The account of the records that were sent to the source.
    pub(super) account: String,
    /// The account of the records that were sent to the copy.
    pub(super) copy_account: String,
    pub(super) partitions: Vec<MirroredPartition>,
    /// The dead letters in the cluster of the copy.
    pub(super) dead_letters: BTreeSet<u64>,
}

#[derive(Debug, Deserialize)]
pub(super) struct MirroredPartition {
    /// The committed records of the source.
    pub(super) source: Vec<Stored>,
    /// All records of the copy, in the order in which they were read.
    pub(super) copy: Vec<Stored>,
    /// The offset after the last copied one, as the promotion has reported it.
    pub(super) end: u64,
}

#[derive(Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stored {
    pub(super) offset: u64,
    pub(super) record: u64,
}

impl Comparison {
    pub(super) fn in_source(&self) -> BTreeSet<u64> {
        self.partitions.iter().flat_map(|partition| &partition.source).map(|stored| stored.record).collect()
    }

    pub(super) fn in_copy(&self) -> BTreeSet<u64> {
        self.partitions.iter().flat_map(|partition| &partition.copy).map(|stored| stored.record).collect()
    }
}

/// The rules by which an account may lose records.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Rules {
    pub(super) is_queue: bool,
    pub(super) retention_ms: Option<u64>,
    pub(super) is_compacted: bool,
    pub(super) ttl_ms: Option<u64>,
    /// Whether an expired record leaves no dead letter.
    pub(super) drops_expired: bool,
    /// Beyond this length, the oldest records become dead letters.
    pub(super) length_max: Option<usize>,
}
