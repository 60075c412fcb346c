//! The arguments of exchanges and queues. Those that RabbitMQ does not know either are ignored.

use std::ops::RangeInclusive;

use super::entry::{Entry, Kind};
use crate::message::TTL_MS_MAX;
use crate::message::json::json;
use crate::wire::fault::{Fault, Result, ensure, fault};
use crate::wire::table::Value;

/// The largest table of a declaration or a binding. Every broker keeps all of them in memory.
const BYTES_MAX: usize = 4096;

/// The bounds of the native configs `length_max` and `attempts_max`.
const LENGTH_MAX: i64 = 100_000;
const ATTEMPTS_MAX: i64 = 1_000;

/// The arguments that must be the same when a queue or an exchange is declared again.
const COMPARED: [&str; 13] = [
    "alternate-exchange",
    "x-consumer-timeout",
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-delayed-type",
    "x-delivery-limit",
    "x-expires",
    "x-max-length",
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

/// What the arguments and the type ask for.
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
    pub(crate) rejects_overflow: bool,
    pub(crate) priority_max: u8,
    pub(crate) delivery_limit: Option<i64>,
    pub(crate) counts_deliveries: bool,
    pub(crate) has_single_consumer: bool,
}

impl Options {
    pub(crate) fn of(entry: &Entry) -> Result<Self> {
        let bytes = entry.arguments.len();
        ensure!(bytes <= BYTES_MAX, PreconditionFailed, "the arguments have {bytes} bytes, the maximum is {BYTES_MAX}");
        match entry.kind() {
            Kind::Exchange => Self::of_exchange(entry),
            Kind::Queue => Self::of_queue(entry),
            _ => Ok(Self::default()),
        }
    }

    /// Returns the configs of the native queue that stand for the arguments.
    pub(crate) fn configs(&self) -> Vec<(&'static str, String)> {
        let numbers = [
            ("length_max", self.length_max.filter(|_| !self.rejects_overflow)),
            ("attempts_max", self.delivery_limit.map(|limit| limit + 1)),
            ("lock_max_ms", self.consumer_timeout_ms),
        ];
        let numbers = numbers.into_iter().filter_map(|(key, number)| Some((key, number?.to_string())));
        numbers.chain((self.priority_max > 0).then(|| ("priority", "strict".to_owned()))).collect()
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
        let next_exchange = entry.text("alternate-exchange")?.map(str::to_owned);
        ensure!(next_exchange.as_deref() != Some(""), NotImplemented, "the default exchange as alternate-exchange");
        Ok(Self { matching, is_delaying, next_exchange, ..Self::default() })
    }

    fn of_queue(entry: &Entry) -> Result<Self> {
        let for_stored_queues = ["x-delivery-limit", "x-consumer-timeout", "x-dead-letter-strategy"]
            .into_iter()
            .filter(|_| entry.exclusive);
        for name in for_stored_queues.chain(["x-max-length-bytes", "x-message-deduplication"]) {
            ensure!(
                entry.table().get(name).is_none_or(|value| value.flag() == Some(false)),
                NotImplemented,
                "the argument '{name}' for {entry}"
            );
        }
        let rejects_overflow = match entry.text("x-overflow")? {
            None | Some("drop-head") => false,
            Some("reject-publish") => true,
            Some("reject-publish-dlx") => return Err(fault!(NotImplemented, "x-overflow=reject-publish-dlx")),
            Some(_) => return Err(entry.invalid("x-overflow", &"drop-head or reject-publish")),
        };
        let is_quorum = match entry.text("x-queue-type")? {
            None | Some("classic") => false,
            Some("quorum") if !entry.exclusive => true,
            Some("stream") => return Err(fault!(NotImplemented, "x-queue-type=stream; read a topic instead")),
            Some(_) => return Err(entry.invalid("x-queue-type", &"classic, or quorum unless it is exclusive")),
        };
        let (next_exchange, key) = (entry.text("x-dead-letter-exchange")?, entry.text("x-dead-letter-routing-key")?);
        if key.is_some() && next_exchange.is_none() {
            return Err(entry.invalid("x-dead-letter-routing-key", &"used with x-dead-letter-exchange"));
        }
        let lengths = if entry.exclusive || rejects_overflow { 0..=i64::MAX } else { 1..=LENGTH_MAX };
        let delivery_limit = entry.number("x-delivery-limit", -1..=ATTEMPTS_MAX - 1)?.filter(|limit| *limit >= 0);
        let single = entry.table().get("x-single-active-consumer").map_or(Some(false), Value::flag);
        Ok(Self {
            next_exchange: next_exchange.map(str::to_owned),
            dead_letter_key: key.map(str::to_owned),
            keeps_letters: entry.text("x-dead-letter-strategy")? == Some("at-least-once"),
            ttl_ms: entry.number("x-message-ttl", 0..=TTL_MS_MAX)?,
            expires_ms: entry.number("x-expires", 1..=TTL_MS_MAX)?,
            consumer_timeout_ms: entry.number("x-consumer-timeout", 30_000..=604_800_000)?,
            length_max: entry.number("x-max-length", lengths)?,
            rejects_overflow,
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
        facts.extend(COMPARED.iter().map(|name| (*name, self.table().get(name))));
        facts
    }

    fn text(&self, name: &str) -> Result<Option<&str>> {
        let Some(value) = self.table().get(name) else { return Ok(None) };
        let text = value.text().filter(|text| text.len() <= 255);
        text.map(Some).ok_or_else(|| self.invalid(name, &"text of at most 255 bytes"))
    }

    fn number(&self, name: &str, range: RangeInclusive<i64>) -> Result<Option<i64>> {
        let Some(value) = self.table().get(name) else { return Ok(None) };
        let invalid = || self.invalid(name, &format_args!("an integer from {} to {}", range.start(), range.end()));
        value.integer().filter(|number| range.contains(number)).map(Some).ok_or_else(invalid)
    }

    fn invalid(&self, name: &str, expected: &dyn std::fmt::Display) -> Fault {
        fault!(PreconditionFailed, "invalid arg '{name}' for {self}: it must be {expected}")
    }
}
