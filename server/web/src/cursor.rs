//! Cursors and receipts: the state that a caller keeps in place of the broker.
//!
//! The text of both is a prefix and the Base64 of varints and their CRC-32. A damaged one is therefore refused, and
//! never names other records. They are not signed, because they give no rights.

use std::sync::{Arc, OnceLock};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use prost::encoding::{decode_varint, encode_varint};
use tidelog_broker::clock::now_ms;
use tidelog_proto::ids::TopicId;
use tidelog_proto::text::{Clock, parse_time};

use crate::failure::{Result, invalid};

const CURSOR: &str = "c_";
const RECEIPT: &str = "r_";

/// Marks a number before the offsets of a cursor as a time. No offset has this bit.
const TIME_BIT: u64 = 1 << 63;

/// A position in every partition of a topic.
#[derive(Debug)]
pub(crate) struct Cursor {
    /// The two halves of the topic's ID, combined.
    topic: u64,
    /// The next offset to read in each partition.
    pub(crate) offsets: Vec<u64>,
    /// When the reader of a compacted topic has started, until it first reaches the end.
    pub(crate) started_ms: Option<i64>,
    /// Encoded once for all streams that are at this position.
    text: OnceLock<String>,
}

/// Where a read begins in each partition.
#[derive(Clone, Debug)]
pub(crate) enum Start {
    Cursor(Arc<Cursor>),
    Offset(u64),
    AfterFirst(u64),
    BeforeEnd(u64),
    Time(i64),
}

/// One delivery of a job.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Receipt {
    pub(crate) queue: String,
    /// Tells the queue from an earlier one of its name.
    pub(crate) queue_number: u32,
    pub(crate) member: String,
    pub(crate) partition: u32,
    pub(crate) offset: u64,
    pub(crate) lock_id: u64,
}

impl Cursor {
    pub(crate) fn new(topic: TopicId, offsets: Vec<u64>) -> Arc<Self> {
        Arc::new(Self { topic: folded(topic), offsets, started_ms: None, text: OnceLock::new() })
    }

    pub(crate) fn parse(text: &str) -> Result<Arc<Self>> {
        let read = || {
            let bytes = unsealed(CURSOR, text)?;
            let mut rest = &bytes[..];
            let mut offsets = Vec::new();
            let topic = decode_varint(&mut rest).ok()?;
            while !rest.is_empty() {
                offsets.push(decode_varint(&mut rest).ok()?);
            }
            let has_time = offsets.first().is_some_and(|first| first & TIME_BIT != 0);
            let started_ms = has_time.then(|| (offsets.remove(0) & !TIME_BIT).cast_signed());
            Some(Arc::new(Self { topic, offsets, started_ms, text: OnceLock::new() }))
        };
        read().ok_or_else(|| invalid("the cursor is damaged or incomplete"))
    }

    pub(crate) fn text(&self) -> &str {
        self.text.get_or_init(|| {
            let time = self.started_ms.map(|ms| ms.cast_unsigned() | TIME_BIT);
            sealed(CURSOR, self.topic, &[time.as_slice(), &self.offsets].concat(), "")
        })
    }

    pub(crate) fn started_at(&self, started_ms: Option<i64>) -> Arc<Self> {
        Arc::new(Self { topic: self.topic, offsets: self.offsets.clone(), started_ms, text: OnceLock::new() })
    }

    /// Returns the cursor of the same reader at other offsets.
    pub(crate) fn moved(&self, offsets: Vec<u64>) -> Arc<Self> {
        Arc::new(Self { offsets, text: OnceLock::new(), ..*self })
    }

    pub(crate) fn is_of(&self, topic: TopicId) -> bool {
        self.topic == folded(topic)
    }

    /// Checks that this cursor is behind `other` in no partition.
    pub(crate) fn has_reached(&self, other: &Self) -> bool {
        self.offsets.len() >= other.offsets.len() && self.offsets.iter().zip(&other.offsets).all(|(own, it)| own >= it)
    }

    /// Returns the later position in each partition.
    pub(crate) fn merged(&self, other: &Arc<Self>) -> Arc<Self> {
        if other.has_reached(self) {
            return Arc::clone(other);
        }
        let offsets = self.offsets.iter().zip(&other.offsets).map(|(own, other)| *own.max(other)).collect();
        self.moved(offsets)
    }
}

impl Start {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let start = match (text, text.split_at_checked(1)) {
            _ if text.starts_with(CURSOR) => return Cursor::parse(text.trim_end()).map(Self::Cursor),
            ("start" | "earliest" | "beginning", _) => Ok(Self::AfterFirst(0)),
            ("end" | "latest", _) => Ok(Self::BeforeEnd(0)),
            (_, Some(("@", time))) => Ok(Self::Time(time_in_address(time)?)),
            (_, Some(("-", count))) => count.parse().map(Self::BeforeEnd),
            // A plus sign in an address stands for a space.
            (_, Some(("+" | " ", count))) => count.parse().map(Self::AfterFirst),
            _ => text.parse().map(Self::Offset),
        };
        start.map_err(|_| invalid("from must be a cursor, start, end, N, +N, -N or @TIME"))
    }
}

impl Receipt {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let read = || {
            let bytes = unsealed(RECEIPT, text)?;
            let mut rest = &bytes[..];
            let mut number = || decode_varint(&mut rest).ok();
            let queue_number = number()?.try_into().ok()?;
            let partition = number()?.try_into().ok()?;
            let offset = number()?;
            let lock_id = number()?;
            let (queue, member) = str::from_utf8(rest).ok()?.split_once('/')?;
            Some(Self { queue: queue.into(), queue_number, member: member.into(), partition, offset, lock_id })
        };
        read().ok_or_else(|| invalid("the receipt is damaged or incomplete"))
    }

    pub(crate) fn text(&self) -> String {
        let numbers = [self.partition.into(), self.offset, self.lock_id];
        sealed(RECEIPT, self.queue_number.into(), &numbers, &format!("{}/{}", self.queue, self.member))
    }

    pub(crate) fn task(&self) -> String {
        format!("{}/{}/{}", self.queue, self.partition, self.offset)
    }
}

/// Times are in UTC, because the time zone of a broker means nothing to its callers.
pub(crate) fn clock() -> Clock {
    Clock::utc(now_ms())
}

/// Parses a time. An address turns the plus sign of a UTC offset into a space.
fn time_in_address(text: &str) -> Result<i64> {
    let with_plus = || {
        let (time, offset) = text.rsplit_once(' ').filter(|(time, _)| time.contains(':'))?;
        parse_time(&format!("{time}+{offset}"), &clock()).ok()
    };
    let time = parse_time(text, &clock()).or_else(|error| with_plus().ok_or(error));
    Ok(time.map_err(|error| invalid(error).at(&"from"))?.ms)
}

fn folded(topic: TopicId) -> u64 {
    topic.as_bytes().as_chunks().0.iter().fold(0, |all, half| all ^ u64::from_be_bytes(*half))
}

fn sealed(prefix: &str, first: u64, numbers: &[u64], rest: &str) -> String {
    let mut bytes = Vec::with_capacity(64);
    let mut text = prefix.to_owned();
    [first].iter().chain(numbers).for_each(|number| encode_varint(*number, &mut bytes));
    bytes.extend_from_slice(rest.as_bytes());
    bytes.extend_from_slice(&crc32fast::hash(&bytes).to_be_bytes());
    BASE64.encode_string(bytes, &mut text);
    text
}

fn unsealed(prefix: &str, text: &str) -> Option<Vec<u8>> {
    let bytes = BASE64.decode(text.strip_prefix(prefix)?).ok()?;
    let (bytes, checksum) = bytes.split_last_chunk()?;
    (crc32fast::hash(bytes).to_be_bytes() == *checksum).then(|| bytes.to_vec())
}
