//! Decodes the records of a batch.

use std::iter::{self, FusedIterator};
use std::ops::Range;

use bytes::Bytes;

use super::decompress::decompress;
use super::record::read_header;
use super::varint::Cursor;
use super::{
    BatchError, BatchHeader, DecodeLimits, Headers, HeadersIter, Record, RecordBatch, RecordFault, RecordView,
    TimestampType,
};
use crate::ids::Offset;

/// The size of the smallest record: length, attributes, two deltas, two nulls and no headers.
const RECORD_BYTES_MIN: usize = 7;

/// The size of the smallest header: an empty key and a null value.
const HEADER_BYTES_MIN: usize = 2;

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
#[derive(Clone, Debug)]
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
    pub(super) fn record(&self, bytes: &Bytes, base_offset: Offset) -> Record {
        let slice = |range: &Option<Range<usize>>| range.clone().map(|range| bytes.slice(range));
        Record {
            offset: base_offset + u64::from(self.offset_delta),
            timestamp: self.timestamp,
            key: slice(&self.key),
            value: slice(&self.value),
            headers: Headers::new(bytes.slice(self.headers.clone()), self.header_count),
        }
    }

    /// Like [`RecordLayout::record`], but borrows the fields from `bytes`.
    #[inline]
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
    #[inline]
    pub(super) fn next(&mut self, bytes: &[u8]) -> Option<Result<RecordLayout, BatchError>> {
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

    #[inline]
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

    #[inline]
    fn timestamp(&self, delta: i64) -> Result<i64, RecordFault> {
        match self.append_time {
            Some(append_time) => Ok(append_time),
            None => self.base_timestamp.checked_add(delta).ok_or(RecordFault::TimestampDelta(delta)),
        }
    }

    #[inline]
    fn offset_delta(&self, delta: i32) -> Result<u32, RecordFault> {
        let fault = RecordFault::OffsetDelta(delta);
        let delta = u32::try_from(delta).map_err(|_| fault)?;
        let rises = self.previous_delta.is_none_or(|previous| delta > previous);
        if rises && delta <= self.last_offset_delta { Ok(delta) } else { Err(fault) }
    }
}

#[inline]
fn header_count(cursor: &mut Cursor<'_>) -> Result<u32, RecordFault> {
    let count = cursor.varint()?;
    u32::try_from(count)
        .ok()
        .filter(|count| *count as usize <= cursor.remaining() / HEADER_BYTES_MIN)
        .ok_or(RecordFault::HeaderCount(count))
}
