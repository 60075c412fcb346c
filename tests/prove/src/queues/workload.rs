//! Describes what the clients do in a run with queues, and how the queues are configured.

use clap::ValueEnum;
use serde_json::json;
use tidelog_client::{Queue, QueueError, QueueStart};

use super::events::event;
use crate::clients::{Clients, TOPIC};
use crate::link::Dial;

/// The names of the queues.
pub(super) const QUEUES: [&str; 2] = ["a", "b"];

/// The header (name and value) that a record must have to pass a queue's filter.
pub(super) const FILTER: (&str, &str) = ("colour", "red");

/// One day. A record that is delayed this long is never delivered during a run.
pub(super) const DAY_MS: i64 = 86_400_000;

/// The longest delay of a retry.
pub(super) const BACKOFF_MAX_MS: u64 = 200;

/// How the members of queues behave.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workers {
    /// Members accept every record, so only faults cause delivery pauses and repeated deliveries.
    Steady,
    /// Members also retry, release or reject records. Some hang, crash, leave or answer late.
    Erratic,
}

/// What the clients of queues do, and in which environment.
#[derive(Clone, Debug)]
pub struct Workload {
    /// How members behave.
    pub workers: Workers,
    /// Number of partitions of the topic.
    pub partitions: u32,
    /// Number of replicas of each partition.
    pub replicas: u32,
    /// Whether the topic is compacted, so that lagging replicas receive the queue state as a snapshot. If so, each
    /// record has its own key, and members store no results, which would hold back compaction.
    pub is_compacted: bool,
    /// The prefetch of each queue's permanent member. The other members come and go, and use a small prefetch.
    pub prefetch: usize,
    /// How long a delivered record stays locked without a renewal (the queue config `lock_ms`).
    pub lock_ms: u64,
    /// How long a delivery or a settlement may take while there is no fault. Less than `lock_ms`.
    pub latency_max_ms: u64,
    /// The bootstrap addresses, for members with their own connections.
    pub addresses: String,
    /// Opens a connection for a member that has its own client.
    pub dial: Dial,
}

impl Workload {
    /// Returns the longest time that renewals can keep a lock alive (the queue config `lock_max_ms`).
    pub(super) const fn lock_max_ms(&self) -> u64 {
        self.lock_ms * 3 / 2
    }

    /// Returns the configs of the topic. Segments roll often, because each roll writes a state file from which a
    /// restarted broker recovers.
    pub(super) const fn topic_configs(&self) -> &'static [(&'static str, &'static str)] {
        if self.is_compacted {
            &[("segment_ms", "500"), ("cleanup_policy", "compact"), ("min_cleanable_dirty_ratio", "0")]
        } else {
            &[("segment_ms", "2000")]
        }
    }
}

/// The configs that differ between queues.
#[derive(Debug)]
pub(super) struct Policy {
    name: &'static str,
    attempts_max: u32,
    reconnect_timeout_ms: u64,
    unsettled_max: u32,
    is_ordered: bool,
    dead_letters_block: bool,
    drops_expired: bool,
    has_priority: bool,
    has_filter: bool,
}

impl Policy {
    /// Chooses the configs of each queue. One is ordered by key, and the other is not.
    pub(super) fn choose(workload: &Workload) -> [Self; 2] {
        let is_erratic = workload.workers == Workers::Erratic;
        // Sometimes use a low `unsettled_max`, but never under a high load, where it would only build a backlog. Never
        // use it in the ordered queue either, where records that block their keys forever would use up the limit.
        let is_limited = workload.prefetch < 100 && fastrand::u8(..5) == 0;
        QUEUES.map(|name| Self {
            name,
            attempts_max: fastrand::u32(2..=4),
            reconnect_timeout_ms: if is_erratic && fastrand::bool() {
                workload.lock_ms * 3 / 4
            } else {
                workload.lock_ms
            },
            unsettled_max: if is_limited && name != QUEUES[0] { 10 } else { 100_000 },
            is_ordered: name == QUEUES[0],
            dead_letters_block: name == QUEUES[0] && is_erratic && fastrand::u8(..4) == 0,
            drops_expired: fastrand::bool(),
            has_priority: fastrand::bool(),
            has_filter: fastrand::bool(),
        })
    }

    /// Creates the queue, and records its configs.
    pub(super) async fn create(&self, clients: &Clients, workload: &Workload) -> Result<Queue, QueueError> {
        let numbers = [
            ("attempts_max", self.attempts_max.into()),
            ("backoff_ms", BACKOFF_MAX_MS / 4),
            ("backoff_max_ms", BACKOFF_MAX_MS),
            ("dedup_window_ms", DAY_MS.unsigned_abs()),
            ("lock_ms", workload.lock_ms),
            ("lock_max_ms", workload.lock_max_ms()),
            ("reconnect_timeout_ms", self.reconnect_timeout_ms),
            ("result_retention_ms", DAY_MS.unsigned_abs()),
            ("unsettled_max", self.unsettled_max.into()),
        ];
        let filter = format!("header.{} == \"{}\"", FILTER.0, FILTER.1);
        let choices = [
            (self.is_ordered, "order", "key"),
            (self.dead_letters_block, "on_dead_letter", "block"),
            (self.drops_expired, "on_expiry", "drop"),
            (self.has_priority, "priority", "true"),
            (self.has_filter, "filter", &filter),
        ];
        let mut created = json!({
            "queue": self.name, "topic": TOPIC, "is_ordered": self.is_ordered, "has_priority": self.has_priority,
            "dead_letters_block": self.dead_letters_block, "drops_expired": self.drops_expired,
            "filter": self.has_filter.then_some(FILTER), "latency_max_ms": workload.latency_max_ms,
        });
        let mut queue = clients.client.queue(self.name).topic(TOPIC).start(QueueStart::Earliest);
        for (key, number) in numbers {
            created[key] = number.into();
            queue = queue.config(key, number.to_string());
        }
        for (_, key, value) in choices.into_iter().filter(|(is_chosen, ..)| *is_chosen) {
            queue = queue.config(key, value);
        }
        clients.recorder.note(0, &event("create", created));
        queue.open().await
    }
}
