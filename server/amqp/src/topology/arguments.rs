//! The arguments of exchanges and queues. Those that RabbitMQ does not know either are ignored.

use std::ops::RangeInclusive;

use super::entry::{Entry, Kind};
use crate::message::TTL_MS_MAX;
use crate::message::json::json;
use crate::wire::fault::{Fault, Result, ensure, fault};
use crate::wire::table::Value;

/// The largest table of a declaration or a binding. Every broker keeps all of them in memory.
const BYTES_MAX: usize = 4096;

pub(super) const LENGTHS: RangeInclusive<i64> = 0..=i64::MAX;

/// The bounds that follow from the native configs `attempts_max` and `lock_max_ms`.
pub(super) const DELIVERY_LIMITS: RangeInclusive<i64> = -1..=i32::MAX as i64;
pub(super) const CONSUMER_TIMEOUTS_MS: RangeInclusive<i64> = 30_000..=TTL_MS_MAX;

pub(crate) const QUEUE_TYPE: &str = "x-queue-type";

/// The arguments that must be the same when a queue is declared again.
const COMPARED: [&str; 11] = [
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-delivery-limit",
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-message-ttl",
    "x-overflow",
    "x-single-active-consumer",
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Matching {
    #[default]
    Direct,
    Fanout,
    Topic,
    Headers,
}

/// What a full queue does with a new message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Overflow {
    #[default]
    DropHead,
    Reject,
    RejectAsDeadLetter,
}

impl Overflow {
    pub(crate) fn rejects(self) -> bool {
        self != Self::DropHead
    }
}

/// What the arguments, the type and the policies ask for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) matching: Matching,
    pub(crate) is_delaying: bool,
    /// The alternate exchange of an exchange, or the dead-letter exchange of a queue.
    pub(crate) next_exchange: Option<String>,
    pub(crate) dead_letter_key: Option<String>,
    /// Whether a dead letter waits for a route, and for room in its queues.
    pub(crate) keeps_letters: bool,
    pub(crate) ttl_ms: Option<i64>,
    pub(crate) expires_ms: Option<i64>,
    pub(crate) consumer_timeout_ms: Option<i64>,
    pub(crate) length_max: Option<i64>,
    pub(crate) length_bytes_max: Option<i64>,
    pub(crate) overflow: Overflow,
    pub(crate) priority_max: u8,
    pub(crate) delivery_limit: Option<i64>,
    pub(crate) counts_deliveries: bool,
    pub(crate) has_single_consumer: bool,
    pub(crate) is_quorum: bool,
    /// The names of the policies that apply.
    pub(crate) policy: Option<String>,
    pub(crate) operator_policy: Option<String>,
}

impl Options {
    pub(crate) fn of(entry: &Entry) -> Result<Self> {
        entry.check_size()?;
        match entry.kind() {
            Kind::Exchange => Self::of_exchange(entry),
            Kind::Queue => Self::of_queue(entry),
            _ => Ok(Self::default()),
        }
    }

    /// Checks whether the queue has only normal and urgent messages, as a quorum queue of RabbitMQ does.
    pub(crate) const fn has_two_priorities(&self) -> bool {
        self.is_quorum && self.priority_max == 0
    }

    /// Returns the configs of the native queue that stand for the arguments.
    pub(crate) fn configs(&self) -> Vec<(&'static str, String)> {
        let numbers = [
            ("length_max", self.length_max.filter(|_| !self.overflow.rejects())),
            ("length_bytes_max", self.length_bytes_max),
            ("attempts_max", self.delivery_limit.map(|limit| limit + 1)),
            ("lock_max_ms", self.consumer_timeout_ms),
        ];
        let numbers = numbers.into_iter().filter_map(|(key, number)| Some((key, number?.to_string())));
        let mut configs: Vec<_> = numbers.collect();
        if self.priority_max > 0 {
            configs.push(("priority", "strict".to_owned()));
        }
        // The native queue only counts the bytes. The publisher's broker rejects.
        if self.overflow.rejects() && self.length_bytes_max.is_some() {
            configs.push(("on_overflow", "alert".to_owned()));
        }
        configs
    }

    pub(crate) const fn limits_length(&self) -> bool {
        self.length_max.is_some() || self.length_bytes_max.is_some()
    }

    /// Checks whether so many messages, with so many bytes in their bodies, exceed a limit.
    pub(crate) fn is_exceeded_by(&self, messages: u64, bytes: u64) -> bool {
        self.length_max.is_some_and(|max| messages > max.unsigned_abs())
            || self.length_bytes_max.is_some_and(|max| bytes > max.unsigned_abs())
    }

    fn of_exchange(entry: &Entry) -> Result<Self> {
        let is_delaying = entry.exchange_type == "x-delayed-message";
        let kind = if is_delaying { entry.text("x-delayed-type")? } else { Some(&*entry.exchange_type) };
        let matching = match kind.ok_or_else(|| entry.invalid("x-delayed-type", &"the type of an exchange"))? {
            "direct" => Matching::Direct,
            "fanout" => Matching::Fanout,
            "topic" => Matching::Topic,
            "headers" => Matching::Headers,
            other => return Err(fault!(PreconditionFailed, "unknown exchange type '{other}'")),
        };
        let next_exchange = entry.alternate_exchange()?;
        Ok(Self { matching, is_delaying, next_exchange, ..Self::default() })
    }

    fn of_queue(entry: &Entry) -> Result<Self> {
        let for_stored_queues = ["x-delivery-limit", "x-consumer-timeout", "x-dead-letter-strategy"]
            .into_iter()
            .filter(|_| entry.exclusive);
        for name in for_stored_queues.chain(["x-message-deduplication"]) {
            ensure!(
                entry.table().get(name).is_none_or(|value| value.flag() == Some(false)),
                PreconditionFailed,
                "the argument '{name}' for {entry} is not supported"
            );
        }
        let overflow = entry.overflow("x-overflow")?.unwrap_or_default();
        let is_quorum = match entry.text(QUEUE_TYPE)? {
            None | Some("classic" | "undefined") => false,
            Some("quorum") if !entry.exclusive => true,
            Some("stream") => {
                return Err(fault!(PreconditionFailed, "{entry} cannot be a stream; read a topic instead"));
            }
            Some(_) => return Err(entry.invalid(QUEUE_TYPE, &"classic, or quorum unless it is exclusive")),
        };
        let (next_exchange, key) = (entry.text("x-dead-letter-exchange")?, entry.text("x-dead-letter-routing-key")?);
        if key.is_some() && next_exchange.is_none() {
            return Err(entry.invalid("x-dead-letter-routing-key", &"used with x-dead-letter-exchange"));
        }
        let delivery_limit = entry.number("x-delivery-limit", DELIVERY_LIMITS)?.filter(|limit| *limit >= 0);
        let single = entry.table().get("x-single-active-consumer").map_or(Some(false), Value::flag);
        Ok(Self {
            next_exchange: next_exchange.map(str::to_owned),
            dead_letter_key: key.map(str::to_owned),
            keeps_letters: entry.text("x-dead-letter-strategy")? == Some("at-least-once"),
            ttl_ms: entry.number("x-message-ttl", 0..=TTL_MS_MAX)?,
            expires_ms: entry.number("x-expires", 1..=TTL_MS_MAX)?,
            consumer_timeout_ms: entry.number("x-consumer-timeout", CONSUMER_TIMEOUTS_MS)?,
            length_max: entry.number("x-max-length", LENGTHS)?,
            length_bytes_max: entry.number("x-max-length-bytes", LENGTHS)?,
            overflow,
            is_quorum,
            priority_max: entry.number("x-max-priority", 0..=255)?.and_then(|it| it.try_into().ok()).unwrap_or(0),
            delivery_limit,
            counts_deliveries: is_quorum || delivery_limit.is_some(),
            has_single_consumer: single.ok_or_else(|| entry.invalid("x-single-active-consumer", &"a boolean"))?,
            ..Self::default()
        })
    }
}

impl Entry {
    /// Checks that a declaration asks for what exists.
    pub(crate) fn check_same(&self, current: &Self) -> Result<()> {
        for ((name, received), (_, known)) in self.facts().into_iter().zip(current.facts()) {
            let shown = |value: Option<Value<'_>>| {
                value.map_or_else(|| "none".to_owned(), |value| format!("'{}'", json(value).trim_matches('"')))
            };
            ensure!(
                received == known,
                PreconditionFailed,
                "inequivalent arg '{name}' for {self}: received {} but current is {}",
                shown(received),
                shown(known)
            );
        }
        Ok(())
    }

    fn facts(&self) -> Vec<(&str, Option<Value<'_>>)> {
        let flag = |is_set| Some(if is_set { Value::TRUE } else { Value(b't', &[0]) });
        let mut facts = vec![
            ("type", Some(Value::of_text(&self.exchange_type))),
            ("durable", flag(self.durable && !self.exclusive)),
            ("auto_delete", flag(self.auto_delete)),
            ("internal", flag(self.internal)),
        ];
        let compared: &[&str] =
            if self.kind() == Kind::Queue { &COMPARED } else { &["alternate-exchange", "x-delayed-type"] };
        facts.extend(compared.iter().map(|name| (*name, self.table().get(name))));
        facts
    }

    /// Checks the arguments of a new exchange or queue. Existing queues may have any strategy for dead letters.
    pub(crate) fn check_new(&self) -> Result<()> {
        if self.kind() == Kind::Queue {
            self.keeps_letters("x-dead-letter-strategy")?;
        }
        Options::of(self).map(drop)
    }

    /// Checks whether a queue is declared as a quorum queue, or a virtual host has that as its default.
    pub(crate) fn is_quorum(&self) -> bool {
        self.table().get(QUEUE_TYPE).and_then(Value::text) == Some("quorum")
    }

    /// Lists the names of the arguments.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        self.table().filter_map(|(key, _)| str::from_utf8(key).ok())
    }

    pub(crate) fn check_size(&self) -> Result<()> {
        let bytes = self.arguments.len();
        ensure!(bytes <= BYTES_MAX, PreconditionFailed, "the arguments have {bytes} bytes, the maximum is {BYTES_MAX}");
        Ok(())
    }

    pub(super) fn alternate_exchange(&self) -> Result<Option<String>> {
        match self.text("alternate-exchange")? {
            Some("") => Err(self.invalid("alternate-exchange", &"another exchange than the default one")),
            name => Ok(name.map(str::to_owned)),
        }
    }

    pub(super) fn overflow(&self, name: &str) -> Result<Option<Overflow>> {
        match self.text(name)? {
            None => Ok(None),
            Some("drop-head") => Ok(Some(Overflow::DropHead)),
            Some("reject-publish") => Ok(Some(Overflow::Reject)),
            Some("reject-publish-dlx") => Ok(Some(Overflow::RejectAsDeadLetter)),
            Some(_) => Err(self.invalid(name, &"drop-head, reject-publish or reject-publish-dlx")),
        }
    }

    pub(super) fn keeps_letters(&self, name: &str) -> Result<Option<bool>> {
        match self.text(name)? {
            None => Ok(None),
            Some("at-most-once") => Ok(Some(false)),
            Some("at-least-once") => Ok(Some(true)),
            Some(_) => Err(self.invalid(name, &"at-most-once or at-least-once")),
        }
    }

    pub(super) fn text(&self, name: &str) -> Result<Option<&str>> {
        let Some(value) = self.table().get(name) else { return Ok(None) };
        let text = value.text().filter(|text| text.len() <= 255);
        text.map(Some).ok_or_else(|| self.invalid(name, &"text of at most 255 bytes"))
    }

    pub(super) fn number(&self, name: &str, range: RangeInclusive<i64>) -> Result<Option<i64>> {
        let Some(value) = self.table().get(name) else { return Ok(None) };
        let invalid = || self.invalid(name, &format_args!("an integer from {} to {}", range.start(), range.end()));
        value.integer().filter(|number| range.contains(number)).map(Some).ok_or_else(invalid)
    }

    fn invalid(&self, name: &str, expected: &dyn std::fmt::Display) -> Fault {
        fault!(PreconditionFailed, "invalid arg '{name}' for {self}: it must be {expected}")
    }
}
