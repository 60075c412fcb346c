//! Maps the names of AMQP, which may be any text, to the native names of topics and queues.

use std::borrow::Cow;

use tidelog_proto::group::GroupId;
use tidelog_proto::ids::TopicName;
use tidelog_proto::queue::DLQ_SUFFIX;

use super::entry::digest;

/// The pseudo-queue of direct replies.
pub(crate) const REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// The longest name of a native queue.
const BYTES_MAX: usize = 245;

/// Returns the native name: the name behind its virtual host, with a hash if that is no valid name of a queue.
pub(crate) fn native<'a>(virtual_host: &str, name: &'a str) -> Cow<'a, str> {
    let full = match virtual_host.trim_start_matches('/') {
        "" => Cow::Borrowed(name),
        host => Cow::Owned(format!("{host}.{name}")),
    };
    let is_plain = |it: char| it.is_ascii_alphanumeric() || matches!(it, '.' | '-' | '_');
    let is_reserved = matches!(&*full, "" | "." | "..") || full.starts_with("__") || full.ends_with(DLQ_SUFFIX);
    if !is_reserved && full.len() <= BYTES_MAX && full.bytes().all(|byte| is_plain(byte.into())) {
        return full;
    }
    let plain: String = full.chars().take(BYTES_MAX - 17).map(|it| if is_plain(it) { it } else { '_' }).collect();
    format!("{plain}_{:016x}", digest(full.as_bytes())).into()
}

pub(crate) fn topic(virtual_host: &str, name: &str) -> TopicName {
    TopicName::new(&*native(virtual_host, name)).expect("a native name is valid")
}

pub(crate) fn group(native: &TopicName) -> GroupId {
    GroupId::new(native.as_str()).expect("the name of a topic is valid for a queue")
}

/// Returns the name of a queue's dead letters.
pub(crate) fn dead_letters(native: &TopicName) -> TopicName {
    TopicName::new(format!("{native}{DLQ_SUFFIX}")).expect("a native name leaves room for the suffix")
}

/// Returns the type of an exchange that every virtual host has.
pub(crate) fn built_in(name: &str) -> Option<&str> {
    match name.strip_prefix("amq.")? {
        kind @ ("direct" | "fanout" | "topic" | "headers") => Some(kind),
        kind => (kind == "match").then_some("headers"),
    }
}
