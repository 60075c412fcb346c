//! Caches the content of the records that will be delivered soon. Other records are reloaded from the log just before
//! their delivery.

use std::collections::BTreeMap;

use tidelog_proto::ids::Offset;

use crate::queues::record::QueuedRecord;

/// The cache accepts no further records once it has reached this size.
const BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct Loaded {
    records: BTreeMap<Offset, Box<QueuedRecord>>,
    content_bytes: usize,
}

impl Loaded {
    pub(super) fn bytes(&self) -> usize {
        self.content_bytes + self.records.len() * size_of::<QueuedRecord>()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes() >= BYTES_MAX
    }

    pub(super) fn get(&self, offset: Offset) -> Option<&QueuedRecord> {
        self.records.get(&offset).map(Box::as_ref)
    }

    /// Caches a record, unless the cache is full.
    pub(super) fn offer(&mut self, record: QueuedRecord) {
        if !self.is_full() {
            self.content_bytes += record.bytes;
            let replaced = self.records.insert(Offset::new(record.content.offset), Box::new(record));
            self.content_bytes -= replaced.map_or(0, |record| record.bytes);
        }
    }

    pub(super) fn take(&mut self, offset: Offset) -> Option<Box<QueuedRecord>> {
        self.records.remove(&offset).inspect(|record| self.content_bytes -= record.bytes)
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}
