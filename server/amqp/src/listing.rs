//! Describes the topology for operators, from the records of `__amqp`. The command line reaches this crate only here.

use tidelog_client::ConsumedRecord;
use tidelog_proto::ids::TopicId;

use crate::definitions::fields::to_object;
use crate::definitions::{File, NativeState, Plan, export};
use crate::message::json::json;
pub use crate::message::readable::readable_properties;
use crate::topology::Topology;
use crate::topology::decoded::Decoded;
use crate::topology::entry::{Declared, Kind, key_of};
use crate::wire::table::Value;
pub use crate::{definitions, wire};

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
    /// The topics that were created for a queue, and end with it.
    pub own_topics: Vec<TopicId>,
    /// `None` for a queue.
    pub exchange_type: Option<String>,
    /// Of `durable`, `auto-delete`, `internal` and `exclusive`; `expired` while an unused queue waits for its last
    /// messages; `deleted` while the last dead letters are forwarded.
    pub flags: Vec<&'static str>,
    /// A JSON object.
    pub arguments: String,
    /// The names of the policies that apply.
    pub policy: Option<String>,
    pub operator_policy: Option<String>,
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedPolicy {
    pub virtual_host: String,
    pub name: String,
    pub is_operator: bool,
    pub pattern: String,
    pub apply_to: String,
    pub priority: i64,
    pub definition: serde_json::Value,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedConnection {
    pub virtual_host: String,
    pub id: String,
    /// `None` for an anonymous client.
    pub user: Option<String>,
    /// The name that the client has given its connection, or else that of its library.
    pub client: String,
    pub address: String,
    pub is_encrypted: bool,
    pub broker_id: u32,
    pub connected_ms: i64,
}

impl Listing {
    pub fn apply(&mut self, record: &ConsumedRecord) {
        self.0.apply(record.offset.get(), record.key.as_deref(), record.value.as_deref());
    }

    /// Lists the exchanges, then the queues, each in the order of their declaration.
    pub fn all(&self) -> Vec<Listed> {
        self.0.all(Kind::Exchange).chain(self.0.created_queues()).map(|entry| self.listed(entry)).collect()
    }

    /// Lists the policies, by virtual host and name.
    pub fn policies(&self) -> Vec<ListedPolicy> {
        let policies = self.0.all(Kind::Policy).filter_map(|it| {
            let Decoded::Policy { name, pattern, apply_to, priority, is_operator, definition } = Decoded::of(it) else {
                return None;
            };
            Some(ListedPolicy {
                virtual_host: it.virtual_host.clone(),
                name: name.to_owned(),
                is_operator,
                pattern: pattern.to_owned(),
                apply_to: apply_to.to_owned(),
                priority,
                definition: to_object(definition).into(),
            })
        });
        let mut policies: Vec<_> = policies.collect();
        policies.sort_by_cached_key(|it| (it.virtual_host.clone(), it.name.clone()));
        policies
    }

    /// Lists the connections, in the order in which their brokers have listed them.
    pub fn connections(&self) -> Vec<ListedConnection> {
        let connections = self.0.all(Kind::Connection).filter_map(|it| {
            let Decoded::Connection { client, user, address, is_encrypted, connected_ms } = Decoded::of(it) else {
                return None;
            };
            Some(ListedConnection {
                virtual_host: it.virtual_host.clone(),
                id: key_of(it.id),
                user: user.map(str::to_owned),
                client: client.to_owned(),
                address: address.to_owned(),
                is_encrypted,
                broker_id: it.broker_id,
                connected_ms,
            })
        });
        connections.collect()
    }

    /// Returns RabbitMQ's definitions of one virtual host, or of all.
    pub fn definitions(&self, virtual_host: Option<&str>) -> serde_json::Value {
        export::definitions(&self.0, virtual_host)
    }

    /// Returns what an import would do. `default_host` is the virtual host of the objects that name none.
    pub fn plan(self, file: &File, default_host: Option<&str>, native: &NativeState) -> Plan {
        Plan::of(file, default_host, self.0, native)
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
            exchange: self.0.get(binding.source).map_or_default(|source| source.name.clone()),
            key: String::from_utf8_lossy(&binding.key).into_owned(),
            arguments: json(Value(b'F', &binding.arguments)),
        };
        Listed {
            virtual_host: it.virtual_host.clone(),
            name: it.name.clone(),
            native: it.native.to_string(),
            own_topics: self.0.own_topics(it),
            exchange_type: (it.kind() == Kind::Exchange).then(|| it.exchange_type.clone()),
            flags: flags.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect(),
            arguments: json(Value(b'F', &it.arguments)),
            policy: it.options().policy.clone(),
            operator_policy: it.options().operator_policy.clone(),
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
    use crate::topology::entry::{Entry, new_id};
    use crate::wire::table::Table;

    #[test]
    fn the_flags_of_a_queue_follow_its_expiry() {
        let id = new_id();
        let arguments = Table::default().with("x-expires", Value(b'b', &[1])).bytes().to_vec();
        let queue = Entry { arguments, ..Kind::Queue.named("/", "q") };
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
            assert_eq!(queue.map_or_default(|it| it.flags.join(" ")), expected, "step {offset}");
        }
    }
}
