//! The record headers that a protocol gives a meaning to. Visitors, which write with a ticket, may set none of them.

/// Names the subject of the ticket with which a record was written. Every protocol shows it.
pub const SENDER: &str = "tidelog-sender";

/// The prefixes of the headers that brokers write.
const RESERVED_PREFIXES: [&str; 2] = ["tidelog-", "amqp-"];

/// The headers of AMQP that route a message or its reply, delay it, or tell its history.
const AMQP_NAMES: [&str; 6] = ["bcc", "cc", "reply-to", "x-death", "x-delay", "x-delivery-count"];
const AMQP_PREFIXES: [&str; 2] = ["x-first-death-", "x-last-death-"];

/// Checks whether a header belongs to the brokers, and so is no part of a message.
pub fn is_reserved(name: &str) -> bool {
    RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Checks whether any protocol interprets a header. Ignores case and outer spaces, as some readers do.
pub fn is_interpreted(name: &str) -> bool {
    let name = name.trim().to_ascii_lowercase();
    is_reserved(&name)
        || AMQP_NAMES.contains(&name.as_str())
        || AMQP_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}
