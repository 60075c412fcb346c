//! What an entry says, with named fields for each kind.
//!
//! [`Entry`] is the stored form: one message for all kinds, whose fields mean different things in each. The fields that
//! all kinds share stay there: the virtual host, the target, and what the writer adds.

use tidelog_proto::ids::TopicId;

use super::entry::{Change, Entry, Id, Kind, Route};
use super::writer::Writer;

/// The IDs of topics.
type TopicIds<'a> = &'a [[u8; 16]];

/// The content of an entry. [`Kind`] says what each kind is for. Arguments are a field table without its length.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Decoded<'a> {
    Unknown,
    Exchange {
        name: &'a str,
        exchange_type: &'a str,
        durable: bool,
        auto_delete: bool,
        internal: bool,
        arguments: &'a [u8],
    },
    Queue {
        name: &'a str,
        durable: bool,
        auto_delete: bool,
        exclusive: bool,
        arguments: &'a [u8],
        /// Empty unless another queue had the usual native name.
        native_name: &'a str,
        creates_topic: bool,
        is_adopted: bool,
        is_successor: bool,
    },
    Binding {
        exchange: Id,
        routing_key: &'a [u8],
        arguments: &'a [u8],
    },
    Consumer {
        tag: &'a str,
        exclusive: bool,
        priority: i64,
    },
    Created {
        queue_number: u32,
        /// The topics that are deleted with the queue.
        topic_ids: TopicIds<'a>,
    },
    Deleting {
        /// Messages that expire within this time after the mark still become dead letters.
        grace_ms: i64,
    },
    Used {
        /// The use is a delayed message, which was not due yet.
        has_delayed: bool,
        /// The queue has expired, and gets no new messages. A use revives it until the present ones have expired.
        is_dormant: bool,
    },
    Attached,
    Closing {
        /// Empty for a queue.
        reason: &'a str,
    },
    Governed {
        config_keys: &'a [String],
    },
    LetterTopic {
        /// `None` while the topic is being created.
        topic_id: Option<TopicId>,
    },
    Policy {
        name: &'a str,
        pattern: &'a str,
        apply_to: &'a str,
        priority: i64,
        is_operator: bool,
        definition: &'a [u8],
    },
    VirtualHost {
        arguments: &'a [u8],
    },
    Connection {
        client: &'a str,
        /// `None` for an anonymous client.
        user: Option<&'a str>,
        address: &'a str,
        is_encrypted: bool,
        connected_ms: i64,
    },
    Route {
        /// The route that belongs to the limits of the native queue.
        route: Option<&'a Route>,
        former: Option<&'a Route>,
    },
    Sealed {
        /// An offset for each partition.
        ends: &'a [u64],
        /// The owner could write to all queues of the virtual host.
        is_unrestricted: bool,
    },
    FormerWriter {
        /// `None` if there was no room to name it.
        writer: Option<&'a Writer>,
        /// `None` if a restore has left the topic out.
        topic_id: Option<TopicId>,
        /// The last version of the rules that let it write.
        security_version: u64,
        /// An offset for each partition. Empty until they are known.
        ends: &'a [u64],
    },
    Import {
        fingerprint: &'a str,
        /// The offset in `__amqp` of the first import that this one has replaced.
        replaced_offset: Option<u64>,
    },
    Held {
        ends: &'a [u64],
    },
    Bound {
        mirror: &'a str,
        last_queue_number: u32,
    },
}

impl<'a> Decoded<'a> {
    pub(crate) fn of(entry: &'a Entry) -> Self {
        let &Entry { durable, auto_delete, internal, exclusive, priority, queue_number, .. } = entry;
        let Entry { name, arguments, ends, .. } = entry;
        let topic_ids: TopicIds<'_> = entry.topic_ids.as_chunks().0;
        let topic_id = || topic_ids.first().copied().map(TopicId::new);

        match entry.kind() {
            Kind::Unknown => Self::Unknown,
            Kind::Exchange => {
                Self::Exchange { name, exchange_type: &entry.exchange_type, durable, auto_delete, internal, arguments }
            }
            Kind::Queue => {
                let &Entry { ref native_name, creates_topic, is_adopted, is_successor, .. } = entry;
                Self::Queue {
                    name,
                    durable,
                    auto_delete,
                    exclusive,
                    arguments,
                    native_name,
                    creates_topic,
                    is_adopted,
                    is_successor,
                }
            }
            Kind::Binding => Self::Binding { exchange: entry.source, routing_key: &entry.key, arguments },
            Kind::Consumer => Self::Consumer { tag: name, exclusive, priority },
            Kind::Created => Self::Created { queue_number, topic_ids },
            Kind::Deleting => Self::Deleting { grace_ms: entry.grace_ms },
            Kind::Used => Self::Used { has_delayed: entry.has_delayed, is_dormant: entry.is_dormant },
            Kind::Attached => Self::Attached,
            Kind::Closing => Self::Closing { reason: name },
            Kind::Governed => Self::Governed { config_keys: &entry.configs },
            Kind::LetterTopic => Self::LetterTopic { topic_id: topic_id() },
            Kind::Policy => {
                let &Entry { ref pattern, ref apply_to, is_operator, .. } = entry;
                Self::Policy { name, pattern, apply_to, priority, is_operator, definition: arguments }
            }
            Kind::VirtualHost => Self::VirtualHost { arguments },
            Kind::Connection => {
                let &Entry { ref address, is_encrypted, connected_ms, .. } = entry;
                let user = Some(entry.user.as_str()).filter(|user| !user.is_empty());
                Self::Connection { client: name, user, address, is_encrypted, connected_ms }
            }
            Kind::Route => Self::Route { route: entry.route.as_deref(), former: entry.former_route.as_deref() },
            Kind::Sealed => Self::Sealed { ends, is_unrestricted: entry.is_unrestricted },
            Kind::FormerWriter => {
                let writer = entry.writer.as_deref();
                Self::FormerWriter { writer, topic_id: topic_id(), security_version: entry.security_version, ends }
            }
            Kind::Import => Self::Import { fingerprint: name, replaced_offset: ends.first().copied() },
            Kind::Held => Self::Held { ends },
            Kind::Bound => Self::Bound { mirror: name, last_queue_number: queue_number },
        }
    }

    /// Returns the change that sets this as a mark of `target`.
    pub(crate) fn on(self, target: Id) -> Change {
        let entry = Entry { target, ..self.entry() };
        (entry.kind().mark_of(target), Some(entry))
    }

    /// Returns the stored form, in a virtual host.
    pub(crate) fn in_host(self, virtual_host: &str) -> Entry {
        Entry { virtual_host: virtual_host.to_owned(), ..self.entry() }
    }

    /// Returns the stored form, without the fields that all kinds share.
    pub(crate) fn entry(self) -> Entry {
        match self {
            Self::Unknown => Kind::Unknown.entry(),
            Self::Exchange { name, exchange_type, durable, auto_delete, internal, arguments } => {
                let exchange_type = exchange_type.to_owned();
                Entry { exchange_type, durable, auto_delete, internal, ..named(Kind::Exchange, name, arguments) }
            }
            Self::Queue {
                name,
                durable,
                auto_delete,
                exclusive,
                arguments,
                native_name,
                creates_topic,
                is_adopted,
                is_successor,
            } => {
                let declared = Entry { durable, auto_delete, exclusive, ..named(Kind::Queue, name, arguments) };
                Entry { native_name: native_name.to_owned(), creates_topic, is_adopted, is_successor, ..declared }
            }
            Self::Binding { exchange, routing_key, arguments } => {
                Entry { source: exchange, key: routing_key.to_vec(), ..named(Kind::Binding, "", arguments) }
            }
            Self::Consumer { tag, exclusive, priority } => {
                Entry { exclusive, priority, ..Kind::Consumer.named("", tag) }
            }
            Self::Created { queue_number, topic_ids } => {
                Entry { queue_number, topic_ids: topic_ids.concat(), ..Kind::Created.entry() }
            }
            Self::Deleting { grace_ms } => Entry { grace_ms, ..Kind::Deleting.entry() },
            Self::Used { has_delayed, is_dormant } => Entry { has_delayed, is_dormant, ..Kind::Used.entry() },
            Self::Attached => Kind::Attached.entry(),
            Self::Closing { reason } => Kind::Closing.named("", reason),
            Self::Governed { config_keys } => Entry { configs: config_keys.to_vec(), ..Kind::Governed.entry() },
            Self::LetterTopic { topic_id } => Entry { topic_ids: bytes_of(topic_id), ..Kind::LetterTopic.entry() },
            Self::Policy { name, pattern, apply_to, priority, is_operator, definition } => {
                let policy = named(Kind::Policy, name, definition);
                Entry { pattern: pattern.to_owned(), apply_to: apply_to.to_owned(), priority, is_operator, ..policy }
            }
            Self::VirtualHost { arguments } => named(Kind::VirtualHost, "", arguments),
            Self::Connection { client, user, address, is_encrypted, connected_ms } => {
                let user = user.unwrap_or_default().to_owned();
                let address = address.to_owned();
                Entry { user, address, is_encrypted, connected_ms, ..Kind::Connection.named("", client) }
            }
            Self::Route { route, former } => Entry {
                route: route.cloned().map(Box::new),
                former_route: former.cloned().map(Box::new),
                ..Kind::Route.entry()
            },
            Self::Sealed { ends, is_unrestricted } => {
                Entry { ends: ends.to_vec(), is_unrestricted, ..Kind::Sealed.entry() }
            }
            Self::FormerWriter { writer, topic_id, security_version, ends } => Entry {
                writer: writer.cloned().map(Box::new),
                topic_ids: bytes_of(topic_id),
                security_version,
                ends: ends.to_vec(),
                ..Kind::FormerWriter.entry()
            },
            Self::Import { fingerprint, replaced_offset } => {
                Entry { ends: Vec::from_iter(replaced_offset), ..Kind::Import.named("", fingerprint) }
            }
            Self::Held { ends } => Entry { ends: ends.to_vec(), ..Kind::Held.entry() },
            Self::Bound { mirror, last_queue_number } => {
                Entry { queue_number: last_queue_number, ..Kind::Bound.named("", mirror) }
            }
        }
    }
}

fn named(kind: Kind, name: &str, arguments: &[u8]) -> Entry {
    Entry { arguments: arguments.to_vec(), ..kind.named("", name) }
}

fn bytes_of(topic_id: Option<TopicId>) -> Vec<u8> {
    topic_id.map_or_default(|id| id.get().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_keeps_its_fields_in_the_stored_form() {
        let route = Route { exchange: "x".into(), key: None, keeps_letters: true };
        let topic_id = Some(TopicId::new([7; 16]));
        let arguments = b"table";
        let all = [
            Decoded::Unknown,
            Decoded::Exchange {
                name: "x",
                exchange_type: "topic",
                durable: true,
                auto_delete: false,
                internal: true,
                arguments,
            },
            Decoded::Queue {
                name: "q",
                durable: false,
                auto_delete: true,
                exclusive: true,
                arguments,
                native_name: "q_1",
                creates_topic: true,
                is_adopted: false,
                is_successor: true,
            },
            Decoded::Binding { exchange: 3, routing_key: b"a.#", arguments },
            Decoded::Consumer { tag: "c", exclusive: true, priority: -1 },
            Decoded::Created { queue_number: 4, topic_ids: &[[1; 16], [2; 16]] },
            Decoded::Deleting { grace_ms: 5 },
            Decoded::Used { has_delayed: false, is_dormant: true },
            Decoded::Attached,
            Decoded::Closing { reason: "bye" },
            Decoded::Governed { config_keys: &["length_max".to_owned()] },
            Decoded::LetterTopic { topic_id },
            Decoded::Policy {
                name: "p",
                pattern: "^q",
                apply_to: "all",
                priority: 2,
                is_operator: true,
                definition: arguments,
            },
            Decoded::VirtualHost { arguments },
            Decoded::Connection {
                client: "pika",
                user: Some("ana"),
                address: "[::1]:1",
                is_encrypted: true,
                connected_ms: 6,
            },
            Decoded::Route { route: None, former: Some(&route) },
            Decoded::Sealed { ends: &[8, 9], is_unrestricted: true },
            Decoded::FormerWriter { writer: Some(&Writer::default()), topic_id, security_version: 10, ends: &[11] },
            Decoded::Import { fingerprint: "f", replaced_offset: Some(12) },
            Decoded::Held { ends: &[13] },
            Decoded::Bound { mirror: "m", last_queue_number: 14 },
        ];

        assert_eq!(all.len(), Kind::COUNT);
        for (number, decoded) in (0..).zip(all) {
            let entry = decoded.entry();
            assert_eq!(entry.kind, number);
            assert_eq!(Decoded::of(&entry), decoded);
        }
    }
}
