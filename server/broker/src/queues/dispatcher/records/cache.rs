//! Caches the content of the records that will be delivered soon. Other records are reloaded from the log just before
//! their delivery.

use std::collections::HashMap;

use tidelog_proto::api::v1;
use tidelog_proto::ids::Offset;

use crate::queues::record::QueuedRecord;

/// The cache accepts no further records once it has reached this size.
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// The content that a queue without members keeps.
const IDLE_BYTES_MAX: usize = 64 * 1024;

/// The number of records that an empty cache keeps room for.
const IDLE_CAPACITY: usize = 14;

#[derive(Debug, Default)]
pub(crate) struct RecordCache {
    records: HashMap<Offset, Box<QueuedRecord>>,
    content_bytes: usize,
    /// Whether records have lost their content, and must not be delivered.
    is_stripped: bool,
}

impl RecordCache {
    pub(crate) fn bytes(&self) -> usize {
        self.content_bytes + self.records.len() * size_of::<QueuedRecord>()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes() >= BYTES_MAX
    }

    pub(crate) fn get(&self, offset: Offset) -> Option<&QueuedRecord> {
        self.records.get(&offset).map(Box::as_ref)
    }

    /// Caches a record, unless the cache is full.
    pub(crate) fn offer(&mut self, record: QueuedRecord) {
        if !self.is_full() {
            self.content_bytes += record.bytes;
            let replaced = self.records.insert(Offset::new(record.content.offset), Box::new(record));
            self.content_bytes -= replaced.map_or(0, |record| record.bytes);
        }
    }

    pub(super) fn take(&mut self, offset: Offset) -> Option<Box<QueuedRecord>> {
        let record = self.records.remove(&offset)?;
        self.content_bytes -= record.bytes;
        if self.records.is_empty() {
            self.records.shrink_to(IDLE_CAPACITY);
        }
        Some(record)
    }

    /// Frees large content while the queue has no members, and has it reloaded for the first member.
    pub(crate) fn note_members(&mut self, has_members: bool) {
        if !has_members {
            self.strip_content();
        } else if self.is_stripped {
            self.clear();
        }
    }

    /// Keeps only the terms of the records, unless they are small.
    fn strip_content(&mut self) {
        if self.content_bytes > IDLE_BYTES_MAX {
            self.records.values_mut().for_each(|record| {
                record.content = v1::Record { offset: record.content.offset, ..Default::default() };
                record.bytes = 0;
            });
            self.content_bytes = 0;
            self.is_stripped = true;
        }
    }

    /// Lets no time to live start after `now_ms`, except by a delay.
    pub(crate) fn start_lifetimes_by(&mut self, now_ms: i64) {
        #[expect(clippy::iter_over_hash_type, reason = "the order has no effect")]
        for record in self.records.values_mut() {
            let latest_ms = now_ms.max(record.terms.deliver_ms.unwrap_or(now_ms));
            if let Some(lifetime) = &mut record.terms.lifetime {
                lifetime.from_ms = lifetime.from_ms.min(latest_ms);
            }
        }
    }

    /// Removes all records but one.
    pub(super) fn keep_only(&mut self, offset: Option<Offset>) {
        let kept = offset.and_then(|offset| self.take(offset));
        *self = Self { is_stripped: self.is_stripped, ..Self::default() };
        kept.into_iter().for_each(|record| self.offer(*record));
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}
