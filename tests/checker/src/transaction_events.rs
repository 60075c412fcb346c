//! The events of transactions in a history. All are instantaneous. Partitions are named `topic/number`.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

/// A transaction event. The JSON field `event` names the variant. Each transaction is a process of its own.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub(crate) enum TransactionEvent {
    /// The transaction is about to send this many records. A copy or a forward has the partition and offset of the
    /// input of each record.
    Begin {
        role: Role,
        records: usize,
        inputs: Vec<(String, u64)>,
    },
    /// Another producer has taken over the id, before the commit was requested.
    Fenced,
    /// The producer is about to request the commit. The outcome is unknown, unless one of the next two events follows.
    Committing,
    Committed,
    Aborted,
    /// The next committed records that the process has read. Each reader starts at offset 0.
    Read {
        partition: String,
        records: Vec<Entry>,
    },
    /// The last stable offset, and the high watermark right afterwards. The requests for a partition do not overlap.
    Stable {
        partition: String,
        stable: u64,
        end: u64,
    },
    /// The state after all faults have healed and all timeouts have passed. The process has read all partitions.
    Final(Final),
}

/// What a transaction does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Role {
    /// Writes amounts whose sum is 0.
    Transfer,
    /// Writes a record for each record of transfers that it has read in a consumer group, and commits the offsets.
    Copy,
    /// Writes a record for each record of transfers that it has acquired from a queue, and accepts those.
    Forward,
}

/// A record, as an array of these fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Entry {
    pub(crate) offset: u64,
    pub(crate) transaction: u64,
    /// The place of the record in its transaction, from 0.
    pub(crate) place: usize,
    pub(crate) amount: i64,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Final {
    /// Descriptions of the transactions that have not ended.
    pub(crate) open: Vec<String>,
    /// The committed offsets of the consumer group.
    pub(crate) offsets: BTreeMap<String, u64>,
    /// The offsets of the records that the queue reports as accepted.
    pub(crate) accepted: BTreeMap<String, BTreeSet<u64>>,
}
