//! A message of AMQP.
//!
//! - `record`: its form in a topic; `json`: its headers, for other clients
//! - `death`: what a dead letter says about its past; `barred`: where its keys must not take it

pub(crate) mod barred;
pub(crate) mod death;
pub(crate) mod json;
pub(crate) mod readable;
pub(crate) mod record;

use bytes::Bytes;

use self::barred::BarredKeys;
use crate::wire::properties::{Properties, Property};
use crate::wire::table::Value;

/// The largest body. With its properties and the headers of a dead letter, it fits the largest batch.
pub(crate) const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The same for a topic that was created before cluster version 4.
pub(crate) const ORDINARY_BODY_BYTES_MAX: usize = 8_000_000;

/// The longest time to live: ten years, as in RabbitMQ.
pub(crate) const TTL_MS_MAX: i64 = 315_360_000_000;

/// The longest delay: nine years, for which a queue holds its messages.
const DELAY_MS_MAX: i64 = TTL_MS_MAX / 10 * 9;

/// The memory that a message or a method takes beside its bytes.
pub(crate) const OVERHEAD_BYTES: usize = 256;

/// The shortest time to live. A message is stored before it is offered, so it needs some time.
const TTL_MS_MIN: i64 = 100;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) exchange: String,
    pub(crate) key: Bytes,
    /// As in a content header.
    pub(crate) properties: Bytes,
    pub(crate) body: Bytes,
    /// Set by a delaying exchange.
    pub(crate) delay_ms: i64,
    /// How often it has been a dead letter since a client published it.
    pub(crate) deaths: u32,
    /// `None` if no broker has checked the keys, as in a cluster without logins.
    pub(crate) barred_keys: Option<BarredKeys>,
}

impl Message {
    pub(crate) fn properties(&self) -> Properties<'_> {
        Properties::read(&self.properties).unwrap_or_default()
    }

    pub(crate) fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.exchange.len() + self.key.len() + self.properties.len() + self.body.len()
    }

    /// Returns a copy that keeps no receive buffer alive.
    pub(crate) fn detached(&self) -> Self {
        let [key, properties, body] = [&self.key, &self.properties, &self.body].map(|it| Bytes::copy_from_slice(it));
        Self { exchange: self.exchange.clone(), key, properties, body, barred_keys: self.barred_keys.clone(), ..*self }
    }

    /// Returns the routing key, and those in the headers `CC` and `BCC`.
    pub(crate) fn keys(&self) -> Vec<&[u8]> {
        let mut keys = vec![&*self.key];
        for (_, copies) in self.properties().headers().filter(|(name, _)| matches!(*name, b"CC" | b"BCC")) {
            keys.extend(copies.items().filter_map(Value::string).filter(|key| key.len() <= 255));
        }
        keys
    }

    /// Returns the keys that can name another queue than this one.
    pub(crate) fn keys_beyond<'a>(&'a self, queue: &'a str) -> impl Iterator<Item = &'a str> {
        let names = self.keys().into_iter().filter_map(|key| str::from_utf8(key).ok());
        names.filter(move |name| !name.is_empty() && *name != queue)
    }

    /// Returns the header `x-delay`, which may be any kind of number, or text.
    pub(crate) fn wanted_delay_ms(&self) -> i64 {
        let Some(delay) = self.properties().headers().get("x-delay") else { return 0 };
        let real = delay.real().or_else(|| delay.text()?.trim().parse().ok());
        #[expect(clippy::cast_possible_truncation, reason = "the cast saturates, and fractions do not count")]
        let whole = delay.integer().or(real.map(|ms| ms as i64));
        whole.unwrap_or(0).clamp(0, DELAY_MS_MAX)
    }

    /// Sets or removes a header.
    pub(crate) fn set_header(&mut self, name: &str, value: Option<Value<'_>>) {
        let properties = self.properties();
        if properties.headers().get(name) != value {
            let mut headers = properties.headers().without(&[name]);
            value.into_iter().for_each(|value| headers.put(name.as_bytes(), value));
            self.properties = properties.with(Property::Headers, Some(headers.bytes())).encode();
        }
    }

    /// Returns when a copy expires that reaches its queue at `due_ms`.
    pub(crate) fn expires_ms(properties: &Properties<'_>, queue_ttl_ms: Option<i64>, due_ms: i64) -> Option<i64> {
        let ttl_ms = properties[Property::Expiration].and_then(expiration_ms).into_iter().chain(queue_ttl_ms).min()?;
        Some(due_ms + ttl_ms.max(TTL_MS_MIN))
    }

    pub(crate) fn priority(properties: &Properties<'_>, priority_max: u8) -> u8 {
        properties[Property::Priority].map_or(0, |priority| priority[0].min(priority_max))
    }

    /// Checks whether a message has the higher of the two priorities of a quorum queue.
    pub(crate) fn is_urgent(properties: &Properties<'_>) -> bool {
        Self::priority(properties, u8::MAX) > 4
    }
}

/// Parses the property `expiration`.
pub(crate) fn expiration_ms(text: &[u8]) -> Option<i64> {
    str::from_utf8(text).ok()?.parse().ok().filter(|ms| (0..=TTL_MS_MAX).contains(ms))
}
