//! The record types: for decoding, and for encoding.

use bytes::Bytes;

use super::RecordFault;
use super::builder::put_nullable;
use super::varint::Cursor;
use crate::ids::Offset;
use crate::value::{self, ValueError};

/// A decoded record. Its fields share the batch's buffer, or the decompressed copy if the batch is compressed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The offset of the record.
    pub offset: Offset,
    /// The timestamp in milliseconds: from the producer, or the append time of the broker, depending on the batch.
    pub timestamp: i64,
    /// The key. A null key (`None`) is distinct from an empty key.
    pub key: Option<Bytes>,
    /// The value. A null value (`None`) is distinct from an empty value. In a compacted topic, null is a tombstone.
    pub value: Option<Bytes>,
    /// The headers, in order.
    pub headers: Headers,
}

impl Record {
    /// Converts the record for [`BatchBuilder::push`](super::BatchBuilder::push). The decoded headers are stored in
    /// `headers`, which the result borrows.
    #[must_use]
    pub fn as_new<'a>(&'a self, headers: &'a mut Vec<RecordHeader<'a>>) -> NewRecord<'a> {
        headers.extend(&self.headers);
        NewRecord { timestamp: self.timestamp, key: self.key.as_deref(), value: self.value.as_deref(), headers }
    }

    /// Borrows the fields of the record.
    #[must_use]
    pub fn view(&self) -> RecordView<'_> {
        let Self { offset, timestamp, key, value, headers } = self;
        let (key, value) = (key.as_deref(), value.as_deref());
        RecordView { offset: *offset, timestamp: *timestamp, key, value, headers: headers.iter() }
    }
}

/// A decoded record that borrows its fields. It is several times cheaper to decode than a [`Record`], because no
/// reference counts are updated.
#[derive(Clone, Debug)]
pub struct RecordView<'a> {
    /// The offset of the record.
    pub offset: Offset,
    /// The timestamp in milliseconds: from the producer, or the append time of the broker, depending on the batch.
    pub timestamp: i64,
    /// The key. A null key (`None`) is distinct from an empty key.
    pub key: Option<&'a [u8]>,
    /// The value. A null value (`None`) is distinct from an empty value.
    pub value: Option<&'a [u8]>,
    /// The headers, in order.
    pub headers: HeadersIter<'a>,
}

impl<'a> RecordView<'a> {
    /// Parses the value as JSON. Skips the frame of a schema registry.
    ///
    /// # Errors
    /// If the value is null, or is not the JSON of a `T`.
    pub fn json<T: serde::Deserialize<'a>>(&self) -> Result<T, ValueError> {
        value::json(self.value)
    }

    /// Decodes the value as a Protobuf message. Skips the frame of a schema registry.
    ///
    /// # Errors
    /// If the value is null, or is not the encoding of a `T`.
    pub fn protobuf<T: prost::Message + Default>(&self) -> Result<T, ValueError> {
        value::protobuf(self.value)
    }
}

/// A header of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHeader<'a> {
    /// The key of the header. Keys may repeat within a record.
    pub key: &'a str,
    /// The value of the header. A null value (`None`) is distinct from an empty value.
    pub value: Option<&'a [u8]>,
}

/// A record to encode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewRecord<'a> {
    /// The timestamp in milliseconds.
    pub timestamp: i64,
    /// The key. A null key (`None`) is distinct from an empty key.
    pub key: Option<&'a [u8]>,
    /// The value. A null value (`None`) is distinct from an empty value.
    pub value: Option<&'a [u8]>,
    /// The headers, in order.
    pub headers: &'a [RecordHeader<'a>],
}

/// The headers of a record: an ordered list with possibly repeated keys.
///
/// Headers stay encoded until they are accessed. An encoded header can be as small as two bytes, so decoding all of
/// them up front would let a small batch allocate a lot of memory.
#[derive(Clone, Debug)]
pub struct Headers {
    /// Exactly `count` encoded headers. They are already validated: the lengths are in range, and the keys are UTF-8.
    encoded: Bytes,
    count: u32,
}

impl Headers {
    pub(super) const fn new(encoded: Bytes, count: u32) -> Self {
        Self { encoded, count }
    }

    /// Returns the number of headers.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.count as usize
    }

    /// Checks whether there are no headers.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the value of the last header with this key; `None` if there is none, or its value is null.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&[u8]> {
        self.iter().filter(|header| header.key == key).last()?.value
    }

    /// Returns the headers in order.
    #[must_use]
    pub fn iter(&self) -> HeadersIter<'_> {
        HeadersIter::new(&self.encoded, self.count)
    }
}

impl<'a> FromIterator<RecordHeader<'a>> for Headers {
    /// Encodes the given headers, for example to build a record that did not come from a batch.
    fn from_iter<I: IntoIterator<Item = RecordHeader<'a>>>(headers: I) -> Self {
        let (mut encoded, mut count) = (Vec::new(), 0);
        for header in headers {
            put_nullable(&mut encoded, Some(header.key.as_bytes()));
            put_nullable(&mut encoded, header.value);
            count += 1;
        }
        Self { encoded: encoded.into(), count }
    }
}

impl PartialEq for Headers {
    fn eq(&self, other: &Self) -> bool {
        self.count == other.count && self.iter().eq(other)
    }
}

impl Eq for Headers {}

impl<'a> IntoIterator for &'a Headers {
    type Item = RecordHeader<'a>;
    type IntoIter = HeadersIter<'a>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// An iterator over the headers of a record, in order.
#[derive(Clone, Debug)]
pub struct HeadersIter<'a> {
    encoded: &'a [u8],
    remaining: u32,
}

impl<'a> HeadersIter<'a> {
    /// Iterates over `count` encoded headers, which must have been validated.
    pub(super) const fn new(encoded: &'a [u8], count: u32) -> Self {
        Self { encoded, remaining: count }
    }
}

impl<'a> Iterator for HeadersIter<'a> {
    type Item = RecordHeader<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        self.remaining = self.remaining.checked_sub(1)?;
        let mut cursor = Cursor::new(self.encoded, 0..self.encoded.len());
        let header = read_header(self.encoded, &mut cursor).expect("validated when the record was decoded");
        self.encoded = &self.encoded[cursor.position()..];
        Some(header)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining as usize, Some(self.remaining as usize))
    }
}

impl ExactSizeIterator for HeadersIter<'_> {}

/// Decodes the header at the cursor's position in `bytes`, and advances the cursor past it.
pub(super) fn read_header<'a>(bytes: &'a [u8], cursor: &mut Cursor<'_>) -> Result<RecordHeader<'a>, RecordFault> {
    let key_bytes = cursor.length()?;
    let key = &bytes[cursor.range(key_bytes)?];
    let key = std::str::from_utf8(key).map_err(|_| RecordFault::HeaderKey)?;
    let value = cursor.nullable()?.map(|range| &bytes[range]);
    Ok(RecordHeader { key, value })
}
