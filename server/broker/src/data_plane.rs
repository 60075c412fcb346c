//! The state shared by all calls that produce and fetch records.

pub(crate) mod disk_reserve;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tidelog_raft::ClusterClock;
use tokio::sync::{Semaphore, watch};

use self::disk_reserve::DiskReserve;
use crate::access::gate::Gate;
use crate::blocking_pool::BlockingPool;
use crate::cold::ColdReader;
use crate::config::BrokerConfig;
use crate::connections::called_addresses::CalledAddresses;
use crate::connections::directory::Directory;
use crate::connections::in_flight::InFlightBudget;
use crate::connections::places;
use crate::connections::socket::Socket;
use crate::connections::{LastRefusal, Listeners};
use crate::metrics::Metrics;
use crate::open_files;
use crate::partitions::table::PartitionTable;
use crate::partitions::write_ids::Total;
use crate::remote::{Coordinators, OtherBrokers};
use crate::trace::SpanQueue;

/// The state of a disk whose free space has fallen below the configured reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskShortage {
    /// Free space as of the last check.
    pub free_bytes: u64,
    /// The config `disk_reserve_bytes`.
    pub reserve_bytes: u64,
}

impl fmt::Display for DiskShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { free_bytes, reserve_bytes } = self;
        let free = match free_bytes {
            0 => "the disk has no free bytes or no free inodes".to_owned(),
            _ => format!("{free_bytes} bytes of the disk are free"),
        };
        let relation = if free_bytes < reserve_bytes { "less than" } else { "too little above" };
        write!(
            f,
            "{free}, {relation} disk_reserve_bytes = {reserve_bytes}: records are accepted again once there is more"
        )
    }
}

/// The state that all produce and fetch calls of a broker share: its partitions, metrics and resource limits.
#[derive(Debug)]
pub struct DataPlane {
    /// The partitions.
    pub table: PartitionTable,
    /// The metrics.
    pub metrics: Metrics,
    pub config: Arc<BrokerConfig>,
    pub gate: Arc<Gate>,
    pub blocking: BlockingPool,
    /// Validates large batches. It is separate, so that slow disk reads stop no producer.
    pub(crate) validation: BlockingPool,
    pub cold: Arc<ColdReader>,
    broker_bytes: Arc<Semaphore>,
    /// While set, the broker rejects records. Set by the task that watches free disk space.
    disk_shortage: ArcSwapOption<DiskShortage>,
    /// The size of the largest segment of a compacted log.
    compacted_segment_bytes: AtomicU64,
    /// The queue of trace spans. Set before the broker serves, if a collector is configured.
    pub spans: OnceLock<SpanQueue>,
    /// Set before the broker serves.
    pub other_brokers: OnceLock<Box<dyn OtherBrokers>>,
    /// The protocols that the main port serves beside gRPC.
    pub listeners: Listeners,
    /// Set when the data directory is open, and only with the config `dev`.
    pub called_addresses: OnceLock<CalledAddresses>,
    /// The open connections of the main port.
    pub connections: Arc<Directory>,
    pub last_refusal: LastRefusal,
    /// What dead letters have taken of the reserve while the disk is full.
    pub(crate) disk_reserve: Mutex<DiskReserve>,
    /// The number of idempotency keys that all partitions remember.
    pub(crate) write_id_total: Total,
    /// Set when the broker has joined its cluster.
    pub(crate) coordinators: OnceLock<Box<dyn Coordinators>>,
    /// Set when the data directory is open.
    pub(crate) clock: OnceLock<ClusterClock>,
    /// The number of open replicas, whose file descriptors connections must not take.
    replica_count: AtomicU64,
    /// Becomes `true` once all streams must end.
    ending: watch::Sender<bool>,
}

impl DataPlane {
    /// Creates a data plane that has no partitions yet.
    #[must_use]
    pub fn new(config: Arc<BrokerConfig>) -> Self {
        let metrics = Metrics::default();
        let blocking = BlockingPool::new(config.blocking_tasks_max);
        Self {
            table: PartitionTable::default(),
            cold: ColdReader::new(config.tier_cache_bytes, blocking.clone(), &metrics),
            gate: Arc::new(Gate::new(Arc::clone(&config), (&metrics).into())),
            metrics,
            blocking,
            validation: BlockingPool::new(config.blocking_tasks_max),
            broker_bytes: Arc::new(Semaphore::new(config.in_flight_bytes_max as usize)),
            config,
            disk_shortage: ArcSwapOption::empty(),
            compacted_segment_bytes: AtomicU64::new(0),
            spans: OnceLock::new(),
            other_brokers: OnceLock::new(),
            listeners: Listeners::default(),
            called_addresses: OnceLock::new(),
            connections: Arc::default(),
            last_refusal: LastRefusal::default(),
            disk_reserve: Mutex::default(),
            write_id_total: Total::default(),
            coordinators: OnceLock::new(),
            clock: OnceLock::new(),
            replica_count: AtomicU64::new(0),
            ending: watch::Sender::new(false),
        }
    }

    /// With `Some`, makes the broker reject every batch with `DISK_FULL`. With `None`, it accepts batches again.
    pub fn set_disk_shortage(&self, shortage: Option<DiskShortage>) {
        self.disk_shortage.store(shortage.map(Arc::new));
    }

    /// Returns the free space that records must leave beyond the reserve, so that compaction can rewrite a segment and
    /// free the disk again. A broker without a reserve leaves none.
    pub fn compaction_room_bytes(&self) -> u64 {
        if self.config.disk_reserve_bytes == 0 { 0 } else { self.compacted_segment_bytes.load(Ordering::Relaxed) }
    }

    pub(crate) fn set_compacted_segment_bytes(&self, bytes: u64) {
        self.compacted_segment_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns the free space below which the broker rejects records.
    pub fn free_bytes_min(&self) -> u64 {
        self.config.disk_reserve_bytes.saturating_add(self.compaction_room_bytes())
    }

    /// Returns the time of the cluster, for timestamps. Nothing may be deleted by it.
    pub fn now_ms(&self) -> i64 {
        self.clock.get().map_or_else(crate::clock::now_ms, ClusterClock::now_ms)
    }

    /// Ends all streams. Each stream first completes the requests that it has already read.
    pub fn end_streams(&self) {
        self.ending.send_replace(true);
    }

    /// Encodes all metrics in the text format of Prometheus.
    #[must_use]
    pub fn metrics_text(&self) -> String {
        let bytes_max = self.config.in_flight_bytes_max as usize;
        self.metrics.set_bytes_in_flight(bytes_max.saturating_sub(self.broker_bytes.available_permits()));
        self.metrics.to_text()
    }

    /// Returns `Some` while the broker rejects batches because its disk is nearly full.
    pub fn disk_shortage(&self) -> Option<DiskShortage> {
        self.disk_shortage.load().as_deref().copied()
    }

    pub(crate) fn set_replica_count(&self, count: usize) {
        self.replica_count.store(count as u64, Ordering::Relaxed);
    }

    /// Checks whether one more connection leaves enough file descriptors for the replicas.
    pub fn has_descriptor_for_connection(&self) -> bool {
        self.open_connections() < self.descriptors_for_connections()
    }

    /// Checks whether a connection takes one of the last places under any limit of connections.
    pub fn has_last_place(&self, socket: &Socket) -> bool {
        let others = self.open_connections().saturating_sub(1);
        socket.has_last_place || places::is_last(others, self.descriptors_for_connections())
    }

    fn open_connections(&self) -> usize {
        usize::try_from(self.metrics.connections.get()).unwrap_or(0)
    }

    fn descriptors_for_connections(&self) -> usize {
        let replica_count = self.replica_count.load(Ordering::Relaxed);
        let count = open_files::limit().map(|limit| open_files::connections_max(limit, replica_count));
        count.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX)
    }

    /// Returns the means to call other brokers.
    pub(crate) fn other_brokers(&self) -> Result<&dyn OtherBrokers, &'static str> {
        self.other_brokers.get().map(Box::as_ref).ok_or("this broker cannot call others")
    }

    pub fn ending(&self) -> watch::Receiver<bool> {
        self.ending.subscribe()
    }

    /// Creates the budget that limits a new connection's unacknowledged produce bytes.
    pub fn in_flight_budget(&self) -> InFlightBudget {
        InFlightBudget::new(self.config.connection_in_flight_bytes_max, Arc::clone(&self.broker_bytes))
    }
}

/// Resolves once all streams must end. Cancel safe.
pub async fn ended(ending: &mut watch::Receiver<bool>) {
    // A dropped sender also means that all streams must end.
    drop(ending.wait_for(|is_ending| *is_ending).await);
}
