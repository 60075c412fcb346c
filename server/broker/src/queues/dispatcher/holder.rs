//! The members that hold locks, and what they hold.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::time::Instant;

/// Identifies a queue member that holds record locks, and tracks the total size of the locked records.
#[derive(Debug)]
pub(crate) struct Holder {
    pub(crate) member_id: Arc<str>,
    pub(crate) client_id: String,
    /// Whether the member reports when it starts a record. Otherwise a record counts as started once it is delivered.
    pub(super) reports_starts: bool,
    /// Whether the locks of the member outlast its streams.
    pub(crate) is_detached: bool,
    /// The total size of the records that the member holds. Atomic because each partition's dispatcher updates it.
    bytes: AtomicUsize,
}

impl Holder {
    pub(crate) fn new(member_id: &str, client_id: &str, reports_starts: bool, is_detached: bool) -> Arc<Self> {
        let member_id = member_id.into();
        let client_id = client_id.to_owned();
        Arc::new(Self { member_id, client_id, reports_starts, is_detached, bytes: AtomicUsize::new(0) })
    }

    /// Returns the size of the records that the member holds.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// Links a locked record to the member that holds it. The record's size counts towards [`Holder::bytes`] until the
/// lease is dropped, or the member has forwarded the record.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) holder: Arc<Holder>,
    bytes: usize,
    /// No renewal extends the lock beyond this time.
    pub(super) renewable_until: Instant,
    /// Whether the member has started to process the record, as far as the leader knows.
    pub(super) is_started: bool,
}

impl Lease {
    pub(super) fn new(holder: &Arc<Holder>, bytes: usize, renewable_until: Instant) -> Self {
        holder.bytes.fetch_add(bytes, Ordering::Relaxed);
        Self { holder: Arc::clone(holder), bytes, renewable_until, is_started: !holder.reports_starts }
    }

    pub(super) fn free_bytes(&mut self) {
        self.holder.bytes.fetch_sub(std::mem::take(&mut self.bytes), Ordering::Relaxed);
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.free_bytes();
    }
}
