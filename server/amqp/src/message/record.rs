//! Converts between messages and records.
//!
//! A record keeps the properties as they were received, so that every type survives. It repeats them as text headers
//! for other clients and for filters. A record of another producer has only those.

use std::borrow::Cow;

use bytes::Bytes;
use tidelog_client::{RecordHeader, RecordRef};
use tidelog_link::headers::{SENDER, is_interpreted, is_reserved};
use tidelog_proto::api::v1;
use tidelog_proto::queue::{DELIVER_AT, EXPIRES_AT, ONLY_FOR_QUEUE, PRIORITY, PRIORITY_MAX, PRIORITY_STEP, TTL};
use tidelog_proto::security::crypto::sha256;

use super::Message;
use super::barred::BarredKeys;
use super::json::json;
use crate::wire::properties::{Properties, Property};
use crate::wire::table::{Table, Value};

const DEATHS: &str = "amqp-deaths";
const EXCHANGE: &str = "amqp-exchange";
pub(crate) const PROPERTIES: &str = "amqp-properties";
pub(crate) const SEAL: &str = "amqp-seal";

const READABLE: [(&str, Property); 5] = [
    ("content-type", Property::ContentType),
    ("correlation-id", Property::CorrelationId),
    ("message-id", Property::MessageId),
    ("reply-to", Property::ReplyTo),
    ("type", Property::Type),
];

/// With the headers of a dead letter, this is within the default of `headers_max`.
const HEADERS_MAX: usize = 54;

/// The most bytes of text headers that repeat the table.
const READABLE_BYTES_MAX: usize = 32 * 1024;

/// The largest frame, and the history of a dead letter. Larger properties come from another producer.
const STORED_BYTES_MAX: usize = 144 * 1024;

/// Room in a frame for all properties but the table.
const PROPERTIES_BYTES: usize = 1536;

/// What a queue adds to its copy of a message.
pub(crate) struct Terms<'a> {
    pub(crate) ttl_ms: Option<i64>,
    pub(crate) priority_max: u8,
    pub(crate) has_two_priorities: bool,
    /// The queue's name, if its topic has another one.
    pub(crate) only_for: Option<&'a str>,
    /// The queue's ID, if a key of the message can name another queue.
    pub(crate) seal_id: Option<u64>,
    /// The cluster's time.
    pub(crate) now_ms: i64,
}

/// The headers of a record.
pub(crate) struct Headers<'a>(Vec<(&'a str, Cow<'a, [u8]>)>);

impl Headers<'_> {
    pub(crate) fn borrowed(&self) -> Vec<RecordHeader<'_>> {
        self.0.iter().map(|(key, value)| RecordHeader { key, value: Some(value) }).collect()
    }
}

impl Message {
    pub(crate) fn record<'a>(&'a self, headers: &'a [RecordHeader<'a>], timestamp_ms: i64) -> RecordRef<'a> {
        RecordRef::new().key(&self.key).value(&self.body).headers(headers).timestamp(timestamp_ms)
    }

    pub(crate) fn record_headers<'a>(&'a self, terms: &Terms<'a>) -> Headers<'a> {
        let properties = self.properties();
        let due_ms = terms.now_ms + self.delay_ms;
        let mut headers = Vec::with_capacity(4);
        let mut add = |key, value: Option<Cow<'a, [u8]>>| headers.extend(value.map(|value| (key, value)));
        let number = |number: i64| Cow::Owned(number.to_string().into_bytes());
        add(PROPERTIES, Some(Cow::Borrowed(&self.properties)));
        add(EXCHANGE, (!self.exchange.is_empty()).then(|| self.exchange.as_bytes().into()));
        add(DEATHS, (self.deaths > 0).then(|| number(self.deaths.into())));
        add(SEAL, terms.seal_id.zip(self.barred_keys.as_ref()).map(|(id, barred)| self.seal(id, barred).into()));
        add(ONLY_FOR_QUEUE, terms.only_for.map(|queue| queue.as_bytes().into()));
        add(DELIVER_AT, (self.delay_ms > 0).then(|| number(due_ms)));
        let expires_ms = Self::expires_ms(&properties, terms.ttl_ms, due_ms);
        add(EXPIRES_AT, expires_ms.map(number));
        add(TTL, expires_ms.map(|ms| number(ms - due_ms)));
        let (level, step) = match terms.has_two_priorities {
            true => (Self::is_urgent(&properties).into(), 0),
            false => level_and_step(Self::priority(&properties, terms.priority_max), terms.priority_max),
        };
        add(PRIORITY, (level > 0).then(|| number(level.into())));
        add(PRIORITY_STEP, (step > 0).then(|| number(step.into())));
        for (key, property) in READABLE {
            add(key, properties[property].map(Cow::Borrowed));
        }
        let mut bytes = 0;
        for (key, value) in properties.headers().filter(|(_, value)| value.0 != b'V') {
            let Some(key) = str::from_utf8(key).ok().filter(|key| !is_reserved(key)) else { continue };
            let text = value.string().map_or_else(|| json(value).into_bytes().into(), Cow::Borrowed);
            bytes += key.len() + text.len();
            if bytes > READABLE_BYTES_MAX || headers.len() == HEADERS_MAX {
                break;
            }
            headers.push((key, text));
        }
        Headers(headers)
    }

    /// Returns the barred keys, after a proof that a broker has found them. Producers do not know the queue's random ID.
    pub(crate) fn seal(&self, queue_id: u64, barred: &BarredKeys) -> Vec<u8> {
        let barred = barred.encode();
        let parts: [&[u8]; 5] = [&queue_id.to_be_bytes(), &self.key, &self.properties, &self.body, &barred];
        [&sha256(parts.map(sha256).as_flattened())[..], &barred].concat()
    }

    /// Returns the message for a record of `queue`. The properties of another producer's record fit `frame_max`.
    pub(crate) fn of_record(mut record: v1::Record, queue: &str, frame_max: usize) -> Self {
        // Brokers before 0.4.0 let tickets write such headers.
        if header(&record, SENDER).is_some() {
            record.headers.retain(|header| header.key == SENDER || !is_interpreted(&header.key));
        }
        let is_short = |bytes: &&Bytes| bytes.len() <= 255;
        let stored = header(&record, PROPERTIES).filter(|it| it.len() <= STORED_BYTES_MAX && Properties::are_valid(it));
        let key = record.key.as_ref().filter(is_short).filter(|key| stored.is_some() || str::from_utf8(key).is_ok());
        let exchange = header(&record, EXCHANGE).filter(is_short).and_then(|name| str::from_utf8(name).ok());
        Self {
            exchange: exchange.unwrap_or_default().to_owned(),
            key: key.cloned().unwrap_or_else(|| queue.to_owned().into()),
            properties: stored.cloned().unwrap_or_else(|| foreign_properties(&record, frame_max)),
            deaths: header(&record, DEATHS).and_then(|count| str::from_utf8(count).ok()?.parse().ok()).unwrap_or(0),
            body: record.value.unwrap_or_default(),
            delay_ms: 0,
            barred_keys: None,
        }
    }
}

/// Returns the native priority of a message, and how far it is below the highest one that gets the same.
fn level_and_step(priority: u8, priority_max: u8) -> (u32, u32) {
    let levels = u32::from(PRIORITY_MAX);
    let highest = u32::from(priority_max).max(levels);
    // Rounding up keeps every priority above none.
    let level = (u32::from(priority) * levels).div_ceil(highest);
    (level, level * highest / levels - u32::from(priority))
}

/// Returns the last header with this key.
pub(crate) fn header<'a>(record: &'a v1::Record, key: &str) -> Option<&'a Bytes> {
    record.headers.iter().rfind(|header| header.key == key)?.value.as_ref()
}

fn foreign_properties(record: &v1::Record, frame_max: usize) -> Bytes {
    let (mut properties, mut table) =
        (Properties::default().with(Property::DeliveryMode, Some(&[2])), Table::default());
    // The sender comes first, so that other headers cannot take its room.
    let sender = record.headers.iter().rfind(|header| header.key == SENDER);
    let others = record.headers.iter().filter(|header| !is_reserved(&header.key));
    for v1::RecordHeader { key, value } in sender.into_iter().chain(others) {
        let value = match value.as_deref() {
            None => Value(b'V', &[]),
            Some(bytes) => Value(if str::from_utf8(bytes).is_ok() { b'S' } else { b'x' }, bytes),
        };
        let fits = key.len() <= 255 && table.bytes().len() + key.len() + value.1.len() + PROPERTIES_BYTES <= frame_max;
        match READABLE.iter().find(|(name, _)| name == key) {
            Some((_, property)) if value.0 == b'S' && value.1.len() <= 255 => properties[*property] = Some(value.1),
            _ if fits => table.put(key.as_bytes(), value),
            _ => {}
        }
    }
    properties.with(Property::Headers, Some(table.bytes()).filter(|bytes| !bytes.is_empty())).encode()
}
