//! What restores and mirrors need from the AMQP listener, which alone knows the records of `__amqp`.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidelog_proto::api::v1;
use tidelog_proto::ids::{Offset, TopicId};
use tidelog_proto::security::Name;
use tidelog_raft::metadata::Queue;
use tidelog_raft::queues::QueueNumber;

use crate::queues::holds;
use crate::replicas::Node;

/// Saves and imports exchanges, queues, bindings, policies and virtual hosts.
pub trait AmqpTopology: Send + Sync {
    /// Encodes the entries that outlast connections.
    fn save(&self, latest: &LatestRecords) -> Bytes;

    /// Lists the queues that have topics.
    fn stored_queues(&self, latest: &LatestRecords) -> Vec<StoredQueue>;

    /// Writes saved entries to this cluster. It can be repeated.
    fn import<'a>(&'a self, node: &'a Node, import: Import) -> BoxFuture<'a, Result<Imported, v1::Error>>;

    /// Says why a mirror must not be deleted yet, as while messages wait for the bindings of its queues.
    fn check_mirror_deletion<'a>(&'a self, node: &'a Node, mirror: &'a Name) -> BoxFuture<'a, Result<(), String>>;
}

/// The latest record of each key of `__amqp`.
#[derive(Clone, Debug, Default)]
pub struct LatestRecords(BTreeMap<Bytes, (Offset, Bytes)>);

#[derive(Debug)]
pub struct StoredQueue {
    /// The name of its native queue.
    pub name: String,
    /// The topics that are deleted with it.
    pub own_topics: Vec<TopicId>,
}

/// Saved entries, with the queues and topics that continue those which they name.
#[derive(Debug)]
pub struct Import {
    /// The result of [`AmqpTopology::save`].
    pub saved: Bytes,
    pub mode: ImportMode,
    /// By name.
    pub queues: BTreeMap<String, ContinuedQueue>,
    /// The IDs in this cluster, by the former ones.
    pub topics: BTreeMap<TopicId, TopicId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportMode {
    /// Only looks for the conflicts of `Add`.
    Check,
    /// Adds the missing entries, and fails if a client has declared one of their names.
    Add,
    /// Also removes all other entries, except the queues with topics of this cluster's own.
    Replace,
}

#[derive(Debug)]
pub struct ContinuedQueue {
    pub number: QueueNumber,
    /// `None` for the copy of a mirror, whose source does not tell its numbers.
    pub former_number: Option<QueueNumber>,
    /// Where the copied records end in each partition.
    pub ends: Vec<Offset>,
}

#[derive(Debug, Default)]
pub struct Imported {
    /// The number of exchanges, queues, bindings, policies and virtual hosts.
    pub count: usize,
    /// The queues that were left out with their bindings, because no queue continues them.
    pub lost_queues: Vec<String>,
}

/// Checks whether exchanges may route to a queue. One whose topic AMQP has created holds its messages without a limit.
pub fn may_have_bindings(queue: &Queue) -> bool {
    let configs = &queue.configs;
    configs.is_amqp_bound() || configs.hold_on_low_disk() && configs.retention_hold() == holds::LONGEST
}

impl LatestRecords {
    /// Applies a record. It copies the bytes, because a slice would keep its whole batch in memory.
    pub fn apply(&mut self, offset: Offset, key: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => self.0.insert(Bytes::copy_from_slice(key), (offset, Bytes::copy_from_slice(value))),
            None => self.0.remove(key),
        };
    }

    /// Lists the keys and values in the order of the log, in which an entry follows those that it refers to.
    pub fn in_order(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        let by_offset: BTreeMap<_, _> = self.0.iter().map(|(key, (offset, value))| (*offset, (key, value))).collect();
        by_offset.into_values()
    }
}
