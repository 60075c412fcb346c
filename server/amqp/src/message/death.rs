//! The history of a dead letter, in the header `x-death`: one table for each queue and reason, the latest first.

use super::Message;
use crate::wire::properties::Property;
use crate::wire::table::{Table, Value};

pub(crate) const REJECTED: &str = "rejected";
pub(crate) const EXPIRED: &str = "expired";
pub(crate) const OVERFLOW: &str = "maxlen";
pub(crate) const DELIVERY_LIMIT: &str = "delivery_limit";

const DEATHS: &str = "x-death";
const FIRST: [&str; 3] = ["x-first-death-queue", "x-first-death-reason", "x-first-death-exchange"];
const LAST: [&str; 3] = ["x-last-death-queue", "x-last-death-reason", "x-last-death-exchange"];

impl Message {
    /// Adds a death to the history, and removes the expiration.
    pub(crate) fn record_death(&mut self, queue: &str, reason: &str, now_ms: i64) {
        self.deaths = self.deaths.saturating_add(1);
        let properties = self.properties();
        let facts = [queue, reason, &self.exchange].map(Value::of_text);
        let is_same = |death: &Value<'_>| {
            death.entries().get("queue") == Some(facts[0]) && death.entries().get("reason") == Some(facts[1])
        };
        let earlier = self.deaths().find(is_same).map(Value::entries);
        let count = earlier.as_ref().and_then(|death| death.get("count")?.integer()).unwrap_or(0).saturating_add(1);
        let death = earlier.map_or_else(|| self.first_death(facts, now_ms), |death| death.without(&["count"]));
        let mut deaths = Vec::new();
        death.with("count", Value(b'l', &count.to_be_bytes())).value().write(&mut deaths);
        self.deaths().filter(|death| !is_same(death)).for_each(|death| death.write(&mut deaths));

        let mut headers = properties.headers().without(&[DEATHS, LAST[0], LAST[1], LAST[2]]);
        for (name, fact) in FIRST.into_iter().zip(facts).chain(LAST.into_iter().zip(facts)) {
            if headers.entries().get(name).is_none() {
                headers.put(name.as_bytes(), fact);
            }
        }
        headers.put(DEATHS.as_bytes(), Value(b'A', &deaths));
        let properties = properties.with(Property::Headers, Some(headers.bytes()));
        self.properties = properties.with(Property::Expiration, None).encode();
    }

    /// Checks whether the message has died in `queue`, and no client has rejected or published it since.
    pub(crate) fn would_circle(&self, queue: &str) -> bool {
        let has = |death: &Value<'_>, key, text| death.entries().get(key) == Some(Value::of_text(text));
        self.deaths()
            .take(self.deaths as usize)
            .take_while(|death| !has(death, "reason", REJECTED))
            .any(|death| has(&death, "queue", queue))
    }

    fn deaths(&self) -> impl Iterator<Item = Value<'_>> {
        self.properties().headers().get(DEATHS).unwrap_or(Value(b'A', &[])).items()
    }

    fn first_death(&self, [queue, reason, exchange]: [Value<'_>; 3], now_ms: i64) -> Table {
        let mut keys = Vec::new();
        self.keys().into_iter().for_each(|key| Value(b'S', key).write(&mut keys));
        let mut death = Table::default().with("queue", queue).with("reason", reason).with("exchange", exchange);
        death.put(b"routing-keys", Value(b'A', &keys));
        death.put(b"time", Value(b'T', &(now_ms / 1000).to_be_bytes()));
        if let Some(expiration) = self.properties()[Property::Expiration] {
            death.put(b"original-expiration", Value(b'S', expiration));
        }
        death
    }
}
