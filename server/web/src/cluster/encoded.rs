//! Encodes records as JSON. All readers of a large record share one copy, and all copies count against one budget. Jobs
//! have a further allowance, so that slow readers cannot stop workers.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tidelog_client::{Offset, RecordView, TopicId};
use tidelog_proto::record_json;
use tidelog_raft::metadata::Topic;

use super::reader::bytes_of;
use crate::failure::{Failure, failure};
use crate::json::escape_breaks;
use crate::text::SHARED_BYTES_MIN;

/// Jobs may take the budget divided by this, even while other records have used it up.
const JOB_SHARE: u64 = 4;

/// The large records that wait for the clients of a broker.
pub(crate) struct EncodedRecords {
    by_id: Mutex<HashMap<RecordId, Weak<Charged>>>,
    bytes: Gauge,
    /// The part of `bytes` that is jobs.
    job_bytes: Gauge,
    /// Once `bytes` reaches this, no further large record is encoded. The last record may therefore exceed it.
    bytes_max: u64,
}

#[derive(PartialEq, Eq, Hash)]
struct RecordId {
    topic_id: TopicId,
    partition: u32,
    offset: Offset,
    /// Tells records apart after a recovery that has lost offsets.
    timestamp: i64,
}

/// JSON that counts in the budget until it is dropped.
struct Charged {
    json: Box<str>,
    totals: Vec<Gauge>,
}

struct Owner(Arc<Charged>);

impl EncodedRecords {
    pub(super) fn new(bytes: Gauge, bytes_max: u64) -> Self {
        Self { by_id: Mutex::default(), bytes, job_bytes: Gauge::default(), bytes_max }
    }

    pub(crate) fn has_room(&self) -> bool {
        self.bytes.get().unsigned_abs() < self.bytes_max
    }

    pub(crate) fn has_room_for_jobs(&self) -> bool {
        self.has_room() || self.job_bytes.get().unsigned_abs() < self.bytes_max / JOB_SHARE
    }

    /// Returns the JSON of a record, without a line break; `None` if it is large, and the budget is used up.
    pub(crate) fn json(&self, topic: &Topic, partition: u32, record: &RecordView<'_>) -> Option<Bytes> {
        let record_bytes = bytes_of(record);
        let encode = || {
            let mut json = Vec::with_capacity(record_bytes + 256);
            record_json::write(&topic.name, partition, record, &mut json);
            escape_breaks(json)
        };
        if record_bytes < SHARED_BYTES_MIN {
            return Some(encode().into());
        }
        let id = RecordId { topic_id: topic.id, partition, offset: record.offset, timestamp: record.timestamp };
        let known = self.by_id.lock().get(&id).and_then(Weak::upgrade);
        let shared = known.or_else(|| self.has_room().then(|| self.insert(id, encode())))?;
        Some(Bytes::from_owner(Owner(shared)))
    }

    /// Counts the JSON of jobs against the budget until the result is dropped. It is not shared, because only one
    /// client gets a job.
    pub(crate) fn count(&self, json: String) -> Bytes {
        Bytes::from_owner(Owner(Charged::new(json, vec![self.bytes.clone(), self.job_bytes.clone()])))
    }

    fn insert(&self, id: RecordId, json: String) -> Arc<Charged> {
        let mut by_id = self.by_id.lock();
        if by_id.len() == by_id.capacity() {
            by_id.retain(|_, json| json.strong_count() > 0);
            let count = by_id.len();
            by_id.reserve(count);
        }
        let entry = by_id.entry(id).or_default();
        // Another thread may have encoded the record meanwhile.
        let shared = entry.upgrade().unwrap_or_else(|| Charged::new(json, vec![self.bytes.clone()]));
        *entry = Arc::downgrade(&shared);
        shared
    }
}

impl Charged {
    fn new(json: String, totals: Vec<Gauge>) -> Arc<Self> {
        for total in &totals {
            total.inc_by((json.len() as u64).cast_signed());
        }
        Arc::new(Self { json: json.into(), totals })
    }
}

impl Drop for Charged {
    fn drop(&mut self) {
        for total in &self.totals {
            total.dec_by((self.json.len() as u64).cast_signed());
        }
    }
}

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        self.0.json.as_bytes()
    }
}

/// Returns the answer to a call that finds the budget used up.
pub(crate) fn no_room() -> Failure {
    failure!(503, Overloaded, "too many large records wait for slow clients")
}
