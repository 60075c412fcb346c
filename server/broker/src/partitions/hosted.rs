//! A partition with a replica on this broker.

mod reading;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tidelog_proto::api::{IsolationLevel, v1};
use tidelog_proto::batch::DecodeLimits;
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::Offset;
use tidelog_raft::ReplicatedLog;
use tidelog_raft::metadata::{MetadataState, MirrorPhase, TopicSettings};
use tokio::sync::watch;

use self::reading::Damage;
use crate::cold::ColdReader;
use crate::metrics::TopicTraffic;
use crate::partitions::write_ids::WriteIds;

/// A replica on this broker, with the topic configs that apply to it.
#[derive(Debug)]
pub struct HostedPartition {
    log: Arc<dyn ReplicatedLog>,
    /// The topic's current configs.
    settings: ArcSwap<TopicSettings>,
    /// Becomes `true` once the partition is removed from the broker's `PartitionTable`, which ends all sessions on the
    /// partition.
    removed: watch::Sender<bool>,
    traffic: TopicTraffic,
    /// Reads the records that are only in the object store.
    cold: Option<Arc<ColdReader>>,
    /// The damage that a reader last found in the object store. It is shared with the tasks that download.
    damage: Arc<Mutex<Option<Box<Damage>>>>,
    /// The metadata, which show when a mirrored topic is promoted; `None` unless a mirror was copying the topic when
    /// the replica was opened.
    mirror: Option<watch::Receiver<MetadataState>>,
    /// The offsets at which queues are full. The references are weak, so that a limit ends when its queue drops it.
    end_limits: Mutex<Vec<Weak<EndLimit>>>,
    /// `None` without recent idempotent writes. Each such write holds the lock from its check until it is queued.
    pub(crate) write_ids: tokio::sync::Mutex<Option<Box<WriteIds>>>,
}

/// Makes a partition refuse batches once its log has reached an offset. Applies until it is dropped.
#[derive(Debug)]
pub(crate) struct EndLimit {
    /// The queue that is full at this offset.
    queue: GroupId,
    end: AtomicU64,
}

impl EndLimit {
    pub(crate) fn set(&self, end: Offset) {
        self.end.store(end.get(), Ordering::Relaxed);
    }
}

impl HostedPartition {
    /// Wraps a replica, and counts its reads and writes in `traffic`.
    #[must_use]
    pub fn new(log: Arc<dyn ReplicatedLog>, settings: Arc<TopicSettings>, traffic: TopicTraffic) -> Self {
        let settings = ArcSwap::new(settings);
        let removed = watch::Sender::new(false);
        Self {
            log,
            settings,
            removed,
            traffic,
            cold: None,
            mirror: None,
            damage: Arc::default(),
            end_limits: Mutex::default(),
            write_ids: Default::default(),
        }
    }

    pub(crate) fn with_objects(self, cold: Arc<ColdReader>) -> Self {
        Self { cold: Some(cold), ..self }
    }

    pub(crate) fn with_metadata(self, metadata: watch::Receiver<MetadataState>) -> Self {
        let is_mirrored = metadata.borrow().mirrors().read_only(self.log.identity().topic_id).is_some();
        Self { mirror: is_mirrored.then_some(metadata), ..self }
    }

    /// Refuses a change of the records while a mirror copies them.
    pub(crate) fn check_not_mirrored(&self) -> Result<(), Box<v1::Error>> {
        let Some(metadata) = &self.mirror else { return Ok(()) };
        let state = metadata.borrow();
        let topic_id = self.log.identity().topic_id;
        if state.mirrors().read_only(topic_id).is_some_and(|topic| topic.phase != MirrorPhase::Copying) {
            return Err(Box::new(v1::Error::new(
                ErrorCode::LeaderNotAvailable,
                "the mirrored topic is being promoted",
            )));
        }
        let checked = state.check_not_mirrored(topic_id);
        checked.map_err(|error| Box::new(v1::Error::extended(ExtendedErrorCode::PolicyViolation, error.to_string())))
    }

    /// Adds a limit for a queue, which has no effect until it is set.
    pub(crate) fn limit_end(&self, queue: &GroupId) -> Arc<EndLimit> {
        let limit = Arc::new(EndLimit { queue: queue.clone(), end: AtomicU64::new(u64::MAX) });
        let mut limits = self.end_limits.lock();
        limits.retain(|limit| limit.strong_count() > 0);
        limits.push(Arc::downgrade(&limit));
        limit
    }

    /// Returns a queue whose limit the log has reached.
    pub(crate) fn full_queue(&self) -> Option<GroupId> {
        let is_reached =
            |limit: &Arc<EndLimit>| self.log.reader().log_end_offset().get() >= limit.end.load(Ordering::Relaxed);
        self.end_limits.lock().iter().filter_map(Weak::upgrade).find(is_reached).map(|limit| limit.queue.clone())
    }

    pub(crate) fn traffic(&self) -> &TopicTraffic {
        &self.traffic
    }

    /// Returns the replica.
    #[must_use]
    pub fn log(&self) -> &Arc<dyn ReplicatedLog> {
        &self.log
    }

    /// Watches the offset at which the reads of an isolation level stop.
    #[must_use]
    pub fn readable_end(&self, isolation: IsolationLevel) -> watch::Receiver<Offset> {
        match isolation {
            IsolationLevel::ReadUncommitted => self.log.high_watermark(),
            IsolationLevel::ReadCommitted => self.log.last_stable_offset(),
        }
    }

    /// Returns the topic's current configs.
    #[must_use]
    pub fn settings(&self) -> Arc<TopicSettings> {
        self.settings.load_full()
    }

    /// Replaces the configs. Batches that were accepted before are not checked again.
    pub fn set_settings(&self, settings: Arc<TopicSettings>) {
        self.settings.store(settings);
    }

    /// Returns the limits that apply when a batch is decompressed.
    pub(crate) fn decode_limits(&self) -> DecodeLimits {
        let decompressed_bytes_max = self.settings.load().decompressed_batch_bytes_max;
        DecodeLimits { decompressed_bytes_max, ..DecodeLimits::DEFAULT }
    }

    /// Returns whether the partition was removed from the broker's `PartitionTable`.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        *self.removed.borrow()
    }

    /// Ends all sessions on the partition.
    pub(crate) fn remove(&self) {
        self.removed.send_replace(true);
    }

    /// Resolves once the partition is removed from the broker's `PartitionTable`.
    pub(crate) fn removal(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut removed = self.removed.subscribe();
        async move {
            // A dropped sender also means that the partition has left the table.
            drop(removed.wait_for(|removed| *removed).await);
        }
    }
}
