//! Describes the topology for operators, from the records of `__amqp`.

use tidelog_client::ConsumedRecord;

use crate::message::json::json;
pub use crate::message::readable::readable_properties;
use crate::topology::Topology;
use crate::topology::entry::{Declared, Kind};
use crate::wire::table::Value;

/// Collects the records of the topic.
#[derive(Debug, Default)]
pub struct Listing(Topology);

/// An exchange or a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub virtual_host: String,
    pub name: String,
    /// The name in rules, and that of the native queue.
    pub native: String,
    /// `None` for a queue.
    pub exchange_type: Option<String>,
    /// Of `durable`, `auto-delete`, `internal` and `exclusive`; `expired` while an unused queue waits for its last
    /// messages; `deleted` while the last dead letters are forwarded.
    pub flags: Vec<&'static str>,
    /// A JSON object.
    pub arguments: String,
    /// The broker that holds an exclusive queue.
    pub broker_id: Option<u32>,
    /// The tag and the broker of each consumer of a stored queue. The first is the single active one.
    pub consumers: Vec<(String, u32)>,
    /// The bindings that lead here.
    pub bindings: Vec<ListedBinding>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedBinding {
    pub exchange: String,
    pub key: String,
    /// A JSON object.
    pub arguments: String,
}

impl Listing {
    pub fn apply(&mut self, record: &ConsumedRecord) {
        self.0.apply(record.offset.get(), record.key.as_deref(), record.value.as_deref());
    }

    /// Lists the exchanges, then the queues, each in the order of their declaration.
    pub fn all(&self) -> Vec<Listed> {
        let exists = |it: &Declared| it.exclusive || self.0.mark(it.id, Kind::Created).is_some();
        let queues = self.0.all(Kind::Queue).filter(|queue| exists(queue));
        self.0.all(Kind::Exchange).chain(queues).map(|entry| self.listed(entry)).collect()
    }

    fn listed(&self, it: &Declared) -> Listed {
        let flags = [
            ("durable", it.durable),
            ("auto-delete", it.auto_delete),
            ("internal", it.internal),
            ("exclusive", it.exclusive),
            ("expired", self.0.is_dormant(it) && !it.has_ended()),
            ("deleted", it.has_ended()),
        ];
        let binding = |binding: &Declared| ListedBinding {
            exchange: self.0.get(binding.source).map(|source| source.name.clone()).unwrap_or_default(),
            key: String::from_utf8_lossy(&binding.key).into_owned(),
            arguments: json(Value(b'F', &binding.arguments)),
        };
        Listed {
            virtual_host: it.virtual_host.clone(),
            name: it.name.clone(),
            native: it.native.to_string(),
            exchange_type: (it.kind() == Kind::Exchange).then(|| it.exchange_type.clone()),
            flags: flags.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect(),
            arguments: json(Value(b'F', &it.arguments)),
            broker_id: it.exclusive.then_some(it.broker_id),
            consumers: self.0.of(it.id, Kind::Consumer).map(|it| (it.name.clone(), it.broker_id)).collect(),
            bindings: self.0.of(it.id, Kind::Binding).map(|it| binding(it)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::topology::entry::{Entry, key_of, new_id};

    #[test]
    fn the_flags_of_a_queue_follow_its_expiry() {
        let id = new_id();
        let queue = Entry { virtual_host: "/".into(), name: "q".into(), ..Kind::Queue.entry() };
        let dormant = Entry { target: id, is_dormant: true, ..Kind::Used.entry() };
        let expiry = (Kind::Used.mark_of(id), Some(dormant));
        let steps = [
            ((id, Some(queue)), ""),
            (Kind::Created.on(id), ""),
            (expiry.clone(), "expired"),
            (Kind::Used.on(id), ""),
            (expiry, "expired"),
            (Kind::Deleting.on(id), "deleted"),
        ];
        let mut listing = Listing::default();
        for (offset, ((id, entry), expected)) in (0..).zip(steps) {
            let value = entry.map(|entry| entry.encode_to_vec());
            listing.0.apply(offset, Some(key_of(id).as_bytes()), value.as_deref());
            let queue = listing.all().into_iter().find(|it| it.name == "q");
            assert_eq!(queue.map(|it| it.flags.join(" ")).unwrap_or_default(), expected, "step {offset}");
        }
    }
}
