//! The definition of a policy, and how it combines with the arguments of a declaration.

use crate::message::TTL_MS_MAX;
use crate::topology::arguments::{CONSUMER_TIMEOUTS_MS, DELIVERY_LIMITS, LENGTHS, Options, Overflow};
use crate::topology::entry::{Entry, Kind};
use crate::wire::fault::{Result, ensure};

/// The keys that an operator policy may have too.
const LIMITS: [&str; 6] = ["delivery-limit", "expires", "max-length", "max-length-bytes", "message-ttl", "overflow"];

const OTHER_KEYS: [&str; 5] = [
    "alternate-exchange",
    "consumer-timeout",
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "dead-letter-strategy",
];

#[derive(Debug)]
pub(super) struct Settings {
    alternate_exchange: Option<String>,
    dead_letter_exchange: Option<String>,
    dead_letter_key: Option<String>,
    keeps_letters: Option<bool>,
    overflow: Option<Overflow>,
    ttl_ms: Option<i64>,
    expires_ms: Option<i64>,
    consumer_timeout_ms: Option<i64>,
    length_max: Option<i64>,
    length_bytes_max: Option<i64>,
    delivery_limit: Option<i64>,
}

impl Settings {
    pub(super) fn of(policy: &Entry) -> Result<Self> {
        for key in policy.keys() {
            let is_known = LIMITS.contains(&key) || is_tuning(key) || !policy.is_operator && OTHER_KEYS.contains(&key);
            ensure!(is_known, PreconditionFailed, "the key '{key}' of {policy} is not supported");
        }
        let overflow = policy.overflow("overflow")?;
        Ok(Self {
            alternate_exchange: policy.alternate_exchange()?,
            dead_letter_exchange: policy.text("dead-letter-exchange")?.map(str::to_owned),
            dead_letter_key: policy.text("dead-letter-routing-key")?.map(str::to_owned),
            keeps_letters: policy.keeps_letters("dead-letter-strategy")?,
            overflow,
            ttl_ms: policy.number("message-ttl", 0..=TTL_MS_MAX)?,
            expires_ms: policy.number("expires", 1..=TTL_MS_MAX)?,
            consumer_timeout_ms: policy.number("consumer-timeout", CONSUMER_TIMEOUTS_MS)?,
            length_max: policy.number("max-length", LENGTHS)?,
            length_bytes_max: policy.number("max-length-bytes", LENGTHS)?,
            delivery_limit: policy.number("delivery-limit", DELIVERY_LIMITS)?.filter(|limit| *limit >= 0),
        })
    }

    /// Adds the settings to the options of an exchange or a queue. As in RabbitMQ, the smaller of two numbers counts.
    /// Otherwise the argument does, except for the overflow of a quorum queue.
    pub(super) fn apply(&self, target: &Entry, options: &mut Options) {
        let is_exchange = target.kind() == Kind::Exchange;
        let next_exchange = if is_exchange { &self.alternate_exchange } else { &self.dead_letter_exchange };
        options.next_exchange = options.next_exchange.take().or_else(|| next_exchange.clone());
        if is_exchange {
            return;
        }
        let lacks = |argument| target.table().get(argument).is_none();
        options.dead_letter_key = options.dead_letter_key.take().or_else(|| self.dead_letter_key.clone());
        if let Some(keeps_letters) = self.keeps_letters.filter(|_| lacks("x-dead-letter-strategy")) {
            options.keeps_letters = keeps_letters;
        }
        if let Some(overflow) = self.overflow.filter(|_| options.is_quorum || lacks("x-overflow")) {
            options.overflow = overflow;
        }
        lower(&mut options.ttl_ms, self.ttl_ms);
        lower(&mut options.expires_ms, self.expires_ms);
        lower(&mut options.consumer_timeout_ms, self.consumer_timeout_ms);
        lower(&mut options.length_max, self.length_max);
        lower(&mut options.length_bytes_max, self.length_bytes_max);
        lower(&mut options.delivery_limit, self.delivery_limit);
    }
}

/// Checks whether a key only tunes how RabbitMQ stores or replicates a queue.
pub(crate) fn is_tuning(key: &str) -> bool {
    key.starts_with("ha-")
        || matches!(key, "queue-mode" | "queue-version" | "queue-master-locator" | "queue-leader-locator")
        || matches!(key, "max-in-memory-length" | "max-in-memory-bytes" | "target-group-size")
        || is_for_streams(key)
}

/// Checks whether RabbitMQ's classic or quorum queues accept a key. They skip a policy with any other.
pub(super) fn suits(key: &str, is_quorum: bool) -> bool {
    match key {
        "dead-letter-strategy" | "delivery-limit" | "target-group-size" => is_quorum,
        "max-in-memory-bytes" | "max-in-memory-length" => is_quorum,
        "queue-master-locator" | "queue-mode" => !is_quorum,
        _ if key.starts_with("ha-") => !is_quorum,
        _ => !is_for_streams(key),
    }
}

fn is_for_streams(key: &str) -> bool {
    matches!(key, "initial-cluster-size" | "max-age" | "stream-max-segment-size-bytes")
}

fn lower(limit: &mut Option<i64>, other: Option<i64>) {
    *limit = limit.iter().copied().chain(other).min();
}
