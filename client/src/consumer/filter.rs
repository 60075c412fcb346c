//! Applies a consumer's filter, and counts the unreadable values that it skips.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tidelog_proto::batch::RecordView;
use tidelog_proto::filter::Filter;
use tidelog_proto::ids::TopicName;

use crate::events;

/// The filter of a consumer.
#[derive(Debug)]
pub(crate) struct ConsumerFilter {
    pub(super) filter: Filter,
    /// Atomic, because the application may decode its batches on any thread.
    unreadable_count: AtomicU64,
}

/// The filter of one fetched batch, which its clones share.
#[derive(Debug)]
pub(crate) struct BatchFilter {
    consumer: Arc<ConsumerFilter>,
    /// The unreadable records below this offset are counted. The application may decode a batch several times.
    counted_to: AtomicU64,
}

impl ConsumerFilter {
    pub(super) fn new(filter: Filter) -> Arc<Self> {
        Arc::new(Self { filter, unreadable_count: AtomicU64::new(0) })
    }

    pub(super) fn for_batch(self: &Arc<Self>) -> Arc<BatchFilter> {
        Arc::new(BatchFilter { consumer: Arc::clone(self), counted_to: AtomicU64::new(0) })
    }

    pub(super) fn unreadable_count(&self) -> u64 {
        self.unreadable_count.load(Ordering::Relaxed)
    }
}

impl BatchFilter {
    /// Checks whether a record matches. Warns of the 1st, 10th, 100th and so on of the unreadable ones.
    pub(super) fn selects(&self, topic: &TopicName, record: &RecordView<'_>) -> bool {
        if let Some(is_match) = self.consumer.filter.checked_matches(record) {
            return is_match;
        }
        let next = record.offset.get() + 1;
        if self.counted_to.fetch_max(next, Ordering::Relaxed) < next {
            let count = self.consumer.unreadable_count.fetch_add(1, Ordering::Relaxed) + 1;
            if count == 10_u64.pow(count.ilog10()) {
                events::unreadable_skipped(topic, count);
            }
        }
        false
    }
}
