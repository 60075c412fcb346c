//! Decodes the records of a batch.

use std::iter::{self, FusedIterator};
use std::ops::Range;

use bytes::Bytes;

use super::decompress::decompress;
use super::record::read_header;
use super::varint::{Cursor, take_short};
use super::{
    BatchError, BatchHeader, DecodeLimits, Headers, HeadersIter, Record, RecordBatch, RecordFault, RecordView,
    TimestampType,
};
use crate::ids::Offset;

/// The size of the smallest record: length, attributes, two deltas, two nulls and no headers.
const RECORD_BYTES_MIN: usize = 7;

/// The size of the smallest header: an empty key and a null value.
const HEADER_BYTES_MIN: usize = 2;

/// The zig-zag bits of the length -1, which stands for null.
const NULL_BITS: u32 = 1;

impl RecordBatch {
    /// Returns an iterator over the records, after decompressing them within `limits`.
    ///
    /// The CRC is not verified here.
    ///
    /// # Errors
    /// If the records cannot be decompressed, or are too short for the declared record count. A malformed record is
    /// reported later, by the iterator.
    pub fn records(&self, limits: DecodeLimits) -> Result<Records, BatchError> {
        let header = self.header();
        let bytes = self.decompressed_records(limits)?;
        let walk = RecordWalk::new(header, bytes.len())?;
        Ok(Records { base_offset: header.base_offset(), bytes, walk })
    }

    /// Returns the encoded records. Shares the bytes of the batch if they are not compressed.
    pub(super) fn decompressed_records(&self, limits: DecodeLimits) -> Result<Bytes, BatchError> {
        let stored = self.records_bytes();
        // Compaction can leave a batch without records, which has no compressed stream.
        if stored.is_empty() && self.header().record_count() == 0 {
            return Ok(stored);
        }
        Ok(decompress(self.header().compression(), stored, limits)?)
    }
}

/// An iterator over the records of a batch.
///
/// Returns the declared number of records with increasing offsets. After the first error it ends. Bytes after the last
/// record are an error.
#[derive(Clone, Debug)]
pub struct Records {
    base_offset: Offset,
    /// All records, encoded but not compressed.
    bytes: Bytes,
    walk: RecordWalk,
}

impl Records {
    /// Returns the remaining records as borrowed views, without advancing this iterator. It yields the same content and
    /// the same error as this iterator would.
    pub fn views(&self) -> impl FusedIterator<Item = Result<RecordView<'_>, BatchError>> {
        let (bytes, base_offset, mut walk) = (&self.bytes[..], self.base_offset, self.walk.clone());
        iter::from_fn(move || Some(walk.next(bytes)?.map(|layout| layout.view(bytes, base_offset)))).fuse()
    }

    /// Skips the records below `offset`. If the batch has no offset gaps, this reads only the length of each record.
    pub fn skip_to(&mut self, offset: Offset) {
        let (delta, walk) = (offset.get().saturating_sub(self.base_offset.get()), &mut self.walk);
        if walk.record_count.checked_sub(1) == Some(walk.last_offset_delta) {
            while u64::from(walk.index) < delta.min(walk.record_count.into()) {
                let mut cursor = Cursor::new(&self.bytes, walk.position..self.bytes.len());
                // If the record is malformed, stop here. The next call of `next` reports the error.
                let Ok(body) = cursor.length().and_then(|bytes| cursor.range(bytes)) else { return };
                (walk.position, walk.previous_delta, walk.index) = (body.end, Some(walk.index), walk.index + 1);
            }
            return;
        }
        let mut ahead = walk.clone();
        while matches!(ahead.next(&self.bytes), Some(Ok(layout)) if u64::from(layout.offset_delta) < delta) {
            walk.clone_from(&ahead);
        }
    }
}

impl Iterator for Records {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let layout = self.walk.next(&self.bytes)?;
        Some(layout.map(|layout| layout.record(&self.bytes, self.base_offset)))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        // The upper bound includes one extra item, because an error about trailing bytes may follow the last record.
        (0, Some(self.walk.remaining() as usize + 1))
    }
}

impl FusedIterator for Records {}

/// Where the fields of one record lie within its batch's encoded records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RecordLayout {
    /// The whole record, including its length field.
    pub(super) whole: Range<usize>,
    pub(super) offset_delta: u32,
    pub(super) timestamp: i64,
    pub(super) key: Option<Range<usize>>,
    pub(super) value: Option<Range<usize>>,
    pub(super) headers: Range<usize>,
    pub(super) header_count: u32,
}

impl RecordLayout {
    /// Builds the record from `bytes`, the encoded records of its batch. The key, value and headers are slices of
    /// `bytes`.
    #[inline(always)]
    pub(super) fn record(&self, bytes: &Bytes, base_offset: Offset) -> Record {
        let slice = |range: &Option<Range<usize>>| range.clone().map(|range| bytes.slice(range));
        let headers = if self.header_count == 0 { Bytes::new() } else { bytes.slice(self.headers.clone()) };
        Record {
            offset: base_offset + u64::from(self.offset_delta),
            timestamp: self.timestamp,
            key: slice(&self.key),
            value: slice(&self.value),
            headers: Headers::new(headers, self.header_count),
        }
    }

    /// Like [`RecordLayout::record`], but borrows the fields from `bytes`.
    #[inline(always)]
    fn view(self, bytes: &[u8], base_offset: Offset) -> RecordView<'_> {
        RecordView {
            offset: base_offset + u64::from(self.offset_delta),
            timestamp: self.timestamp,
            key: self.key.map(|range| &bytes[range]),
            value: self.value.map(|range| &bytes[range]),
            headers: HeadersIter::new(&bytes[self.headers], self.header_count),
        }
    }
}

/// The state of an iteration over encoded records. It does not hold the bytes: the caller passes them to each step.
#[derive(Clone, Debug)]
pub(super) struct RecordWalk {
    /// The position of the next record.
    position: usize,
    /// The number of decoded records.
    index: u32,
    record_count: u32,
    last_offset_delta: u32,
    /// The offset delta of the previous record, if any.
    previous_delta: Option<u32>,
    base_timestamp: i64,
    /// The timestamp of all records, if the broker set it.
    append_time: Option<i64>,
    /// Set at the end and after an error.
    ended: bool,
}

impl RecordWalk {
    pub(super) fn new(header: BatchHeader<'_>, records_bytes: usize) -> Result<Self, BatchError> {
        let record_count = header.record_count();
        if record_count as usize > records_bytes / RECORD_BYTES_MIN {
            return Err(BatchError::CountAboveBytes { record_count, records_bytes: records_bytes as u64 });
        }
        let append_time = match header.attributes().timestamp_type() {
            TimestampType::CreateTime => None,
            TimestampType::LogAppendTime => Some(header.max_timestamp()),
        };
        Ok(Self {
            position: 0,
            index: 0,
            record_count,
            last_offset_delta: header.last_offset_delta(),
            previous_delta: None,
            base_timestamp: header.base_timestamp(),
            append_time,
            ended: false,
        })
    }

    const fn remaining(&self) -> u32 {
        if self.ended { 0 } else { self.record_count - self.index }
    }

    /// Decodes the next record. `bytes` must be the same in each step.
    #[inline(always)]
    pub(super) fn next(&mut self, bytes: &[u8]) -> Option<Result<RecordLayout, BatchError>> {
        let Some(layout) = self.usual(bytes) else { return self.next_of_any_kind(bytes) };
        (self.position, self.previous_delta) = (layout.whole.end, Some(layout.offset_delta));
        self.index += 1;
        Some(Ok(layout))
    }

    /// Passes records for as long as they are of the usual kind and `accepts` them. The state stays in registers here,
    /// which makes this twice as fast as calling [`RecordWalk::next`].
    #[inline(always)]
    pub(super) fn skip_usual(&mut self, bytes: &[u8], mut accepts: impl FnMut(&RecordLayout) -> bool) {
        let mut walk = self.clone();
        while let Some(layout) = walk.usual(bytes).filter(&mut accepts) {
            (walk.position, walk.previous_delta) = (layout.whole.end, Some(layout.offset_delta));
            walk.index += 1;
        }
        *self = walk;
    }

    /// Returns the number of decoded records.
    pub(super) const fn index(&self) -> u32 {
        self.index
    }

    /// Decodes the next record if it is valid and all its numbers are short, as in nearly all batches. This is several
    /// times faster than [`RecordWalk::read`], because it does not build errors.
    #[inline(always)]
    fn usual(&self, bytes: &[u8]) -> Option<RecordLayout> {
        if self.ended || self.index == self.record_count {
            return None;
        }
        let mut rest = bytes.get(self.position..)?;
        let body_bytes = not_negative(take_short(&mut rest)?)? as usize;
        let ([0, body @ ..], after) = rest.split_at_checked(body_bytes)? else { return None };
        let (end, mut body) = (bytes.len() - after.len(), body);
        let timestamp_bits = i64::from(take_short(&mut body)?);
        let timestamp = self.base_timestamp.checked_add((timestamp_bits >> 1) ^ -(timestamp_bits & 1))?;
        let offset_delta = not_negative(take_short(&mut body)?)?;
        if offset_delta > self.last_offset_delta || self.previous_delta >= Some(offset_delta) {
            return None;
        }
        let key = take_field(&mut body, end)?;
        let value = take_field(&mut body, end)?;
        let header_count = not_negative(take_short(&mut body)?)?;
        let headers = end - body.len()..end;
        let is_whole = if header_count == 0 { body.is_empty() } else { are_headers(body, header_count) };
        let timestamp = self.append_time.unwrap_or(timestamp);
        let whole = self.position..end;
        is_whole.then_some(RecordLayout { whole, offset_delta, timestamp, key, value, headers, header_count })
    }

    /// Like [`RecordWalk::next`], for any record, an error, or the end.
    #[cold]
    fn next_of_any_kind(&mut self, bytes: &[u8]) -> Option<Result<RecordLayout, BatchError>> {
        if self.ended {
            return None;
        }
        if self.index == self.record_count {
            self.ended = true;
            let trailing = bytes.len() - self.position;
            return (trailing > 0).then_some(Err(BatchError::TrailingRecordBytes(trailing as u64)));
        }
        let layout = self.read(bytes).map_err(|fault| {
            self.ended = true;
            BatchError::Record { record: self.index, fault }
        });
        self.index += 1;
        Some(layout)
    }

    fn read(&mut self, bytes: &[u8]) -> Result<RecordLayout, RecordFault> {
        let start = self.position;
        let mut cursor = Cursor::new(bytes, start..bytes.len());
        let body_bytes = cursor.length()?;
        let body = cursor.range(body_bytes)?;
        let end = body.end;
        let mut cursor = Cursor::new(bytes, body);

        let attributes = cursor.byte()?;
        if attributes != 0 {
            return Err(RecordFault::Attributes(attributes));
        }
        let timestamp = self.timestamp(cursor.varlong()?)?;
        let offset_delta = self.offset_delta(cursor.varint()?)?;
        let key = cursor.nullable()?;
        let value = cursor.nullable()?;
        let header_count = header_count(&mut cursor)?;
        let headers_start = cursor.position();
        for _ in 0..header_count {
            read_header(bytes, &mut cursor)?;
        }
        if cursor.remaining() > 0 {
            return Err(RecordFault::TrailingBytes);
        }
        self.position = end;
        self.previous_delta = Some(offset_delta);
        Ok(RecordLayout {
            whole: start..end,
            offset_delta,
            timestamp,
            key,
            value,
            headers: headers_start..end,
            header_count,
        })
    }

    fn timestamp(&self, delta: i64) -> Result<i64, RecordFault> {
        match self.append_time {
            Some(append_time) => Ok(append_time),
            None => self.base_timestamp.checked_add(delta).ok_or(RecordFault::TimestampDelta(delta)),
        }
    }

    fn offset_delta(&self, delta: i32) -> Result<u32, RecordFault> {
        let fault = RecordFault::OffsetDelta(delta);
        let delta = u32::try_from(delta).map_err(|_| fault)?;
        let rises = self.previous_delta.is_none_or(|previous| delta > previous);
        if rises && delta <= self.last_offset_delta { Ok(delta) } else { Err(fault) }
    }
}

/// Decodes the zig-zag bits of a number, unless it is negative.
#[inline(always)]
fn not_negative(bits: u32) -> Option<u32> {
    (bits & 1 == 0).then_some(bits >> 1)
}

/// Takes a key or a value from `body`, the rest of a record that ends at `end`. The inner `None` stands for null.
#[inline(always)]
fn take_field(body: &mut &[u8], end: usize) -> Option<Option<Range<usize>>> {
    let bits = take_short(body)?;
    if bits == NULL_BITS {
        return Some(None);
    }
    let start = end - body.len();
    *body = body.get(not_negative(bits)? as usize..)?;
    Some(Some(start..end - body.len()))
}

/// Checks whether `bytes` are exactly `count` valid headers.
fn are_headers(bytes: &[u8], count: u32) -> bool {
    let mut cursor = Cursor::new(bytes, 0..bytes.len());
    (0..count).all(|_| read_header(bytes, &mut cursor).is_ok()) && cursor.remaining() == 0
}

fn header_count(cursor: &mut Cursor<'_>) -> Result<u32, RecordFault> {
    let count = cursor.varint()?;
    u32::try_from(count)
        .ok()
        .filter(|count| *count as usize <= cursor.remaining() / HEADER_BYTES_MIN)
        .ok_or(RecordFault::HeaderCount(count))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, Compression, NewRecord, RecordHeader};

    #[test]
    fn the_fast_decoder_agrees_with_the_general_one_after_any_change_of_a_byte() {
        let headers = [RecordHeader { key: "k", value: None }, RecordHeader { key: "", value: Some(b"v") }];
        // The timestamps give deltas of 1 to 4 bytes, and some changes make them overflow.
        let base = i64::MAX - 100;
        let mut builder = BatchBuilder::new(Compression::None);
        for record in [
            NewRecord { timestamp: base, ..NewRecord::default() },
            NewRecord { timestamp: base + 100, key: Some(b""), value: Some(&[1; 70]), headers: &[] },
            NewRecord { timestamp: base - 900_000, key: Some(b"key"), value: None, headers: &headers },
            NewRecord { timestamp: base - 9_000_000, key: None, value: Some(b""), headers: &headers[..1] },
            NewRecord { timestamp: base, key: None, value: Some(b"value"), headers: &[] },
        ] {
            builder.push(&record).unwrap();
        }
        let batch = builder.finish().unwrap();
        let original = batch.records_bytes();
        for (place, byte) in (0..original.len()).flat_map(|place| (0..=u8::MAX).map(move |byte| (place, byte))) {
            let mut bytes = original.to_vec();
            bytes[place] = byte;
            let mut fast = RecordWalk::new(batch.header(), bytes.len()).unwrap();
            let mut general = fast.clone();
            let fast: Vec<_> = iter::from_fn(|| fast.next(&bytes)).collect();
            let general: Vec<_> = iter::from_fn(|| general.next_of_any_kind(&bytes)).collect();
            assert_eq!(fast, general, "{byte} at {place}");
        }
    }
}
