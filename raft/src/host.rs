//! Hosts the replicas of one broker. Opens the data directory, the journal, the storage threads and the Raft groups.

mod ballast;
#[cfg(test)]
mod clean_up_tests;
mod error;
mod fork;
mod old_replicas;
mod salvage;
mod seed;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tidelog_log::append_journal::AppendJournal;
use tidelog_log::data_dir::DataDir;
use tidelog_log::environment::{Environment, OpenMode, open_if_there, run_paced};
use tidelog_log::small_file;
use tidelog_log::small_file::{SmallFileError, SmallFileKind};
use tidelog_log::storage::{Durability, LogHandle, Request, Storage, StorageConfig, StorageMetrics};
use tidelog_log::{Log, LogConfig, LogIdentity};
use tidelog_proto::ids::{BrokerId, PartitionId, TopicId};
use tidelog_state::ReplicaId;
use tidelog_state::metadata::METADATA_LOG;
use tidelog_state::metadata::{Address, BootId, ClusterId};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::timeout;

pub use self::ballast::adjust_ballast;
pub use self::error::HostError;
pub use self::fork::fork_directory;
pub use self::old_replicas::OldReplica;
pub use self::salvage::{Survey, discard_votes, survey};
use crate::clock::{ClusterClock, LostTime};
use crate::consensus::entry_cache::TailBudget;
use crate::consensus::storage_requests::end_log;
use crate::directory::fork::Fork;
use crate::directory::marks::Marks;
use crate::directory::{DirectoryError, DirectoryIdentity, count_boot, random_id, uncount_boot};
use crate::journal::hard_state::HardStates;
use crate::journal::{self, Journal};
use crate::metadata_group::{MetadataGroup, metadata_replica};
use crate::partition::group::{Group, GroupKind};
use crate::peers::{AddressBook, BrokerStart, Connector, Pace, Peers};
use crate::replica::{self, Bootstrap, OpenGroupError, ReplicaParts};
use crate::replicated_log::Leadership;
use crate::snapshot::files::state_dir;
use crate::state_machine::SEGMENT_SNAPSHOTS_MAX;
use crate::tasks::blocking;

/// Segment size of the metadata log. Each segment roll writes a snapshot, so a restart replays at most one segment.
const METADATA_SEGMENT_BYTES: u64 = 4 * 1024 * 1024;

/// How long to wait for a lone broker to become the leader of its metadata group.
const LEAD_TIMEOUT: Duration = Duration::from_secs(10);

const LOST_TIME_FILE: &str = "lost-time";

/// Release 0.4.0 wrote this file while it doubted a jump of the time.
const JUMP_FILE: &str = "clock-jump";

/// Configuration of a [`Host`].
#[derive(Clone, Debug)]
pub struct HostConfig {
    /// Configuration of the storage threads.
    pub storage: StorageConfig,
    /// How many bytes of recent entries all groups together may cache. Entries not yet written may exceed this limit.
    pub tail_cache_bytes: u64,
    /// Rate limit for data sent to replicas that are joining a group, in bytes per second; `None` means unlimited.
    pub reassignment_rate_bytes: Option<u64>,
    /// The cluster to join if the data directory is new; `None` creates a new cluster.
    pub cluster_id: Option<ClusterId>,
    /// The fork of the cluster to join.
    pub fork: Fork,
    /// The address that this broker advertises. Other brokers check it in the handshake.
    pub address: Option<Address>,
    /// Addresses of brokers in the cluster to join. They override the addresses stored in the data directory.
    pub known_brokers: BTreeMap<BrokerId, Address>,
    /// Connects to the other brokers.
    pub connector: Connector,
}

impl Default for HostConfig {
    fn default() -> Self {
        Self {
            storage: StorageConfig::default(),
            tail_cache_bytes: 48 * 1024 * 1024,
            reassignment_rate_bytes: None,
            cluster_id: None,
            fork: Fork::default(),
            address: None,
            known_brokers: BTreeMap::new(),
            connector: Connector::default(),
        }
    }
}

/// An open data directory.
///
/// Dropping the host stops all writers of the directory without waiting for them; [`Host::shutdown`] waits.
#[derive(Debug)]
pub struct Host {
    environment: Arc<dyn Environment>,
    dir: DataDir,
    me: BrokerStart,
    storage: Storage,
    journal: Journal,
    hard_states: Arc<HardStates>,
    tail_budget: Arc<TailBudget>,
    snapshot_turns: Arc<Semaphore>,
    peers: OwnedPeers,
}

/// Connections to the other brokers. Closed on drop, because the links refer to each other and would never be freed.
#[derive(Debug)]
struct OwnedPeers(Peers);

impl Drop for OwnedPeers {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Host {
    /// Opens a broker's data directory. If it is new, creates its identity and journal. Blocks on the disk.
    ///
    /// # Errors
    /// Fails if another process uses the directory, it belongs to another broker, its journal is missing or damaged, or
    /// on an I/O error.
    pub fn open(
        environment: Arc<dyn Environment>,
        path: &Path,
        broker_id: BrokerId,
        config: HostConfig,
    ) -> Result<Self, HostError> {
        let dir = DataDir::open(environment.as_ref(), path).map_err(HostError::DataDir)?;
        let io_error = |error| HostError::Io { path: path.to_owned(), error };
        adjust_ballast(environment.as_ref(), path, 0).map_err(io_error)?;
        let stored = DirectoryIdentity::read(environment.as_ref(), path).map_err(HostError::Directory)?;
        let is_new = stored.is_none();
        let identity = match stored {
            Some(found) => found.of(broker_id, path).map_err(HostError::Directory)?,
            None => {
                let new = DirectoryIdentity::new(environment.as_ref(), broker_id, config.cluster_id);
                let new = DirectoryIdentity { fork: config.fork, ..new };
                begin_directory(environment.as_ref(), path, &new)?;
                new
            }
        };
        identity.repair(environment.as_ref(), path).map_err(io_error)?;
        fork::enter(environment.as_ref(), path, identity.fork)?;
        let boot_counter = count_boot(environment.as_ref(), path).map_err(HostError::Directory)?;
        let boot_id = BootId::new(random_id(environment.as_ref()));
        let addresses = AddressBook::open(Arc::clone(&environment), path, config.known_brokers);
        let addresses = addresses.map_err(|error| HostError::Directory(DirectoryError::File(error)))?;
        let marks = Marks::open(Arc::clone(&environment), path, broker_id);
        let marks = marks.map_err(|error| HostError::Directory(DirectoryError::File(error)))?;
        let me = BrokerStart { identity, boot_counter, boot_id };
        let (journal, hard_states) = Journal::open(Arc::clone(&environment), path).map_err(HostError::Journal)?;
        let storage = Storage::start(Arc::clone(&environment), path, config.storage).map_err(HostError::Storage)?;
        let pace = Pace::new(config.reassignment_rate_bytes);
        let peers = Peers::new(me, config.address, addresses, config.connector, pace, marks);
        if !is_new {
            recall_lost_time(environment.as_ref(), path, peers.clock()).map_err(io_error)?;
        }
        Ok(Self {
            environment,
            dir,
            me,
            storage,
            journal,
            hard_states: HardStates::new(hard_states),
            tail_budget: TailBudget::new(config.tail_cache_bytes),
            snapshot_turns: Arc::new(Semaphore::new(SEGMENT_SNAPSHOTS_MAX)),
            peers: OwnedPeers(peers),
        })
    }

    /// Returns the path of the data directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the identity of the data directory and the boot counter. Both are durable.
    #[must_use]
    pub fn me(&self) -> BrokerStart {
        self.me
    }

    /// Undoes this start's increment of the boot counter, once the cluster rejects the broker. Blocks on the disk.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn note_refused(&self) -> io::Result<()> {
        uncount_boot(self.environment.as_ref(), self.dir.path(), self.me.boot_counter)
    }

    /// Returns the connections to the other brokers.
    #[must_use]
    pub fn peers(&self) -> &Peers {
        &self.peers.0
    }

    /// Returns the storage metrics of all logs.
    #[must_use]
    pub fn storage_metrics(&self) -> &StorageMetrics {
        self.storage.metrics()
    }

    /// Returns the append journal. Enable it once the cluster has version 4.
    #[must_use]
    pub fn append_journal(&self) -> &AppendJournal {
        self.storage.append_journal()
    }

    /// Returns the memory used by cached entries, in bytes.
    #[must_use]
    pub fn tail_cache_bytes(&self) -> u64 {
        self.tail_budget.used_bytes()
    }

    /// Returns the environment through which the directory is accessed.
    #[must_use]
    pub fn environment(&self) -> &Arc<dyn Environment> {
        &self.environment
    }

    /// Opens this broker's replica of a partition, or creates it.
    ///
    /// # Errors
    /// Fails if the log, its snapshots or its group cannot be opened, or if the replica is already open.
    pub fn open_group(
        &self,
        identity: LogIdentity,
        incarnation: u32,
        founding: Bootstrap,
        config: LogConfig,
        durability: Durability,
        kind: GroupKind,
    ) -> BoxFuture<'_, Result<Group, HostError>> {
        async move {
            let replica = ReplicaId::new(self.me.identity.broker_id, incarnation);
            let parts = self.open_log(identity, replica, founding, config, durability).await?;
            close_on_error(parts.handle.clone(), Group::open(parts, kind)).await
        }
        .boxed()
    }

    /// Opens this broker's replica of the metadata group, or creates it. On a broker that joined an existing cluster,
    /// the replica is a learner until the group adds it.
    ///
    /// # Errors
    /// See [`Host::open_group`].
    pub fn open_metadata(&self) -> BoxFuture<'_, Result<MetadataGroup, HostError>> {
        async move {
            self.set_superseded_metadata_aside().await?;
            let parts = self.open_metadata_log().await?;
            close_on_error(parts.handle.clone(), MetadataGroup::open(parts)).await
        }
        .boxed()
    }

    /// Closes the replica of the metadata group after it has [stopped](MetadataGroup::stopped), and opens it again.
    /// Do not drop the future before it ends.
    ///
    /// # Errors
    /// See [`Host::open_group`]. The call can be repeated.
    pub fn reopen_metadata<'a>(&'a self, group: &'a MetadataGroup) -> BoxFuture<'a, Result<(), HostError>> {
        async move {
            group.close_stopped().await;
            let parts = self.open_metadata_log().await?;
            close_on_error(parts.handle.clone(), group.reopen(parts)).await
        }
        .boxed()
    }

    async fn open_metadata_log(&self) -> Result<ReplicaParts, HostError> {
        let config = LogConfig { segment_bytes: METADATA_SEGMENT_BYTES, ..LogConfig::default() };
        let me = self.me.identity;
        let replica = metadata_replica(me.broker_id, me.directory_id);
        let founding = if me.is_founder { Bootstrap::alone(replica) } else { Bootstrap::Learner };
        self.open_log(METADATA_LOG, replica, founding, config, Durability::Synced).await
    }

    /// Durably makes this broker the only voter of the metadata group. Used for disaster recovery, when the quorum is
    /// gone for good. Entries that existed only on the other voters are lost. No other replica may be open.
    ///
    /// # Errors
    /// Fails if the metadata log cannot be opened or written.
    pub fn recover_metadata(&self) -> BoxFuture<'_, Result<(), HostError>> {
        async move {
            let me = self.me.identity;
            self.keep_metadata().await?;
            let replica = metadata_replica(me.broker_id, me.directory_id);
            let config = LogConfig::default();
            let founding = Bootstrap::alone(replica);
            let parts = self.open_log(METADATA_LOG, replica, founding, config, Durability::Synced).await?;
            let forced = replica::force_single_member(parts).await.map_err(OpenGroupError::Io);
            forced.map_err(|error| HostError::Group { identity: METADATA_LOG, error })
        }
        .boxed()
    }

    async fn open_log(
        &self,
        identity: LogIdentity,
        replica: ReplicaId,
        founding: Bootstrap,
        config: LogConfig,
        durability: Durability,
    ) -> Result<ReplicaParts, HostError> {
        let dir = identity.dir(self.dir.path());
        let append_journal = self.append_journal().clone();
        let environment = Arc::clone(&self.environment);
        let log_dir = dir.clone();
        let open = move || {
            let open = move || Log::open_journaled(&append_journal, identity, config);
            // A new topic creates many logs. An existing log mostly waits for reads, which should overlap.
            let is_new = environment.list_files(&log_dir).is_err();
            if is_new { run_paced(environment.as_ref(), open) } else { open() }
        };
        let log = blocking(open).await.map_err(|error| HostError::Io { path: dir.clone(), error })?;
        let log = log.map_err(|error| HostError::Log { identity, error })?;
        self.peers().metrics().torn_writes.inc_by(log.report.torn_tail.is_some().into());
        let handle = self.storage.add(log.writer).map_err(|_| HostError::Stopped)?;
        Ok(ReplicaParts {
            identity,
            replica,
            founding,
            environment: Arc::clone(&self.environment),
            dir,
            handle,
            reader: log.reader,
            journal: self.journal.handle(),
            hard_states: Arc::clone(&self.hard_states),
            durability,
            tail_budget: Arc::clone(&self.tail_budget),
            snapshot_turns: Arc::clone(&self.snapshot_turns),
            peers: self.peers.0.clone(),
            leadership: watch::Sender::new(Leadership::UNKNOWN),
        })
    }

    /// Deletes all data of a partition. Its replica must be closed for good. Idempotent: if a call is interrupted, the
    /// next one finishes the deletion.
    ///
    /// # Errors
    /// Fails if a file cannot be removed or the journal has failed.
    pub async fn remove_group(&self, identity: LogIdentity) -> Result<(), HostError> {
        let dir = identity.dir(self.dir.path());
        let environment = Arc::clone(&self.environment);
        let remove = {
            let dir = dir.clone();
            move || {
                remove_directory(environment.as_ref(), &state_dir(&dir))?;
                remove_directory(environment.as_ref(), &dir)?;
                match dir.parent().map(|topic_dir| environment.remove_dir(topic_dir)) {
                    // The topic's directory stays if it still holds other partitions.
                    Some(Err(error)) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
                    Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
                    _ => Ok(()),
                }
            }
        };
        let io_error = |error| HostError::Io { path: dir.clone(), error };
        blocking(remove).await.and_then(|outcome| outcome).map_err(io_error)?;
        let (sender, forgotten) = oneshot::channel();
        let completion = move |outcome| drop(sender.send(outcome));
        let submitted = self.journal.handle().remove(identity, completion).map_err(io::Error::other);
        submitted.map_err(io_error)?;
        let forgotten = forgotten.await.map_err(|_| HostError::Stopped)?;
        self.hard_states.remove(identity);
        forgotten.map_err(io::Error::other).map_err(io_error)
    }

    /// Deletes all data of a topic whose replicas are all closed. Idempotent, like [`Host::remove_group`].
    ///
    /// # Errors
    /// See [`Host::remove_group`].
    pub async fn remove_topic(&self, topic_id: TopicId) -> Result<(), HostError> {
        self.remove_truncated_records(topic_id).await?;
        let remembered = self.hard_states.partition_count(topic_id);
        let environment = Arc::clone(&self.environment);
        let dir = self.dir.path().to_owned();
        let identity = move |partition| LogIdentity { topic_id, partition: PartitionId::new(partition) };
        let count = move || {
            let mut count = 0;
            loop {
                let path = identity(count).dir(&dir);
                match environment.list_files(&path) {
                    Ok(_) => count += 1,
                    Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(count),
                    Err(error) => return Err(HostError::Io { path, error }),
                }
            }
        };
        let end = remembered.max(blocking(count).await.map_err(|_| HostError::Stopped)??);
        // Remove the highest partition first. If this is interrupted, the remaining directories are still numbered from
        // 0 without a gap.
        for partition in (0..end).rev() {
            self.remove_old_replicas(identity(partition)).await?;
            self.remove_group(identity(partition)).await?;
        }
        Ok(())
    }

    /// Triggers the periodic work of the storage threads and the journal. Call it every few seconds. Does not block.
    pub fn tick(&self) {
        self.storage.tick();
        self.journal.tick();
        if let Some(error) = self.append_journal().take_failure() {
            tracing::warn!(%error, "append journal failed, syncing segments until it is retried");
        }
    }

    /// Completes all accepted requests and closes the remaining logs. Blocks until that is done. The caller must close
    /// the groups first.
    ///
    /// # Errors
    /// Fails if a log or the journal cannot be closed.
    pub fn shutdown(self) -> Result<(), HostError> {
        let Self { dir, storage, journal, .. } = self;
        let failed = |error: &dyn fmt::Display| HostError::Io {
            path: dir.path().to_owned(),
            error: io::Error::other(error.to_string()),
        };
        let storage = storage.shutdown().map_err(|error| failed(&error));
        // Shut the journal down even if a log failed, so that votes are durable.
        journal.shutdown().map_err(|error| failed(&error)).and(storage)
    }
}

// A broker that is started without its peers creates a cluster of its own. It can discard that cluster as long as the
// cluster is empty.
impl Host {
    /// Deletes the cluster that this broker created, provided that the cluster has no other broker, and was never
    /// used. No replica may be open during the call.
    ///
    /// Returns `true` if the cluster was deleted. The data directory is then uninitialized again and must be reopened.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read or a file cannot be removed.
    pub fn leave_empty_cluster(&self) -> BoxFuture<'_, Result<bool, HostError>> {
        async move {
            let metadata = self.open_metadata().await?;
            let is_empty = holds_nothing(&metadata).await;
            let audit_logs: Vec<_> = metadata.state().borrow().replicas_on(self.me().identity.broker_id).collect();
            let io_error = |error| HostError::Io { path: self.dir.path().to_owned(), error };
            metadata.close().await.map_err(io_error)?;
            if !is_empty {
                return Ok(false);
            }
            for (log, _) in audit_logs {
                self.remove_group(log).await?;
            }
            // Remove the identity last. After a crash before that step, the broker restarts with the same cluster ID
            // and no metadata.
            self.remove_group(METADATA_LOG).await?;
            let environment = Arc::clone(&self.environment);
            let dir = self.dir.path().to_owned();
            let forget = move || -> io::Result<()> {
                AddressBook::remove(environment.as_ref(), &dir)?;
                DirectoryIdentity::remove(environment.as_ref(), &dir)
            };
            blocking(forget).await.and_then(|outcome| outcome).map_err(io_error)?;
            Ok(true)
        }
        .boxed()
    }
}

// Stores the lost time, so that a broker knows after its start how long it was down.
impl Host {
    /// Stores the lost time, and until when the cluster has run. Does nothing until the time is confirmed.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn store_lost_time(&self) -> Result<(), HostError> {
        let clock = self.peers().clock();
        if clock.confirmed().is_none() {
            return Ok(());
        }
        let payload = clock.lost_time().encode();
        self.in_dir(self.path().to_owned(), move |environment, dir| {
            small_file::write(environment, &dir.join(LOST_TIME_FILE), SmallFileKind::LostTime, &payload)
        })
        .await
    }
}

/// Opens a group, and closes its log if that fails. A delayed close could run after the caller has reopened the log,
/// and would then touch the new writer's files.
async fn close_on_error<T>(
    log: LogHandle,
    open: impl Future<Output = Result<T, OpenGroupError>>,
) -> Result<T, HostError> {
    let opened = open.await;
    if opened.is_err() {
        drop(end_log(&log, Request::Close).await);
    }
    opened.map_err(|error| HostError::Group { identity: log.identity(), error })
}

/// Removes a directory and its files, if it exists.
fn remove_directory(environment: &dyn Environment, dir: &Path) -> io::Result<()> {
    let files = match environment.list_files(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        files => files?,
    };
    files.iter().try_for_each(|name| environment.remove_file(&dir.join(name)))?;
    environment.remove_dir(dir)
}

/// Initializes a new data directory. Creates the journal before the identity file, so that every directory with an
/// identity also has a journal.
fn begin_directory(environment: &dyn Environment, path: &Path, identity: &DirectoryIdentity) -> Result<(), HostError> {
    let io_error = |error| HostError::Io { path: path.to_owned(), error };
    match journal::create(environment, path) {
        // An interrupted initialization created the journal but not the identity file. That journal is still empty, so
        // it can be reused.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        outcome => outcome.map_err(io_error)?,
    }
    identity.write(environment, path).map_err(io_error)
}

/// Returns the identity of the data directory if its broker created the cluster and has never had peers; otherwise
/// `None`.
///
/// # Errors
/// Fails if the directory cannot be read or its identity is damaged.
pub fn lone_founder(environment: &Arc<dyn Environment>, dir: &Path) -> Result<Option<DirectoryIdentity>, HostError> {
    let identity = DirectoryIdentity::read(environment.as_ref(), dir).map_err(HostError::Directory)?;
    let Some(identity) = identity.filter(|identity| identity.is_founder) else { return Ok(None) };
    let known = AddressBook::open(Arc::clone(environment), dir, BTreeMap::new());
    let known = known.map_err(|error| HostError::Directory(DirectoryError::File(error)))?.all();
    Ok(Some(identity).filter(|identity| known.keys().all(|broker| *broker == identity.broker_id)))
}

/// Returns the address that the broker of a data directory has last advertised, if the directory records it.
#[must_use]
pub fn advertised_address(environment: &Arc<dyn Environment>, dir: &Path) -> Option<Address> {
    let identity = DirectoryIdentity::read(environment.as_ref(), dir).ok()??;
    AddressBook::open(Arc::clone(environment), dir, BTreeMap::new()).ok()?.all().get(&identity.broker_id).cloned()
}

/// Checks whether a single-broker cluster is empty; `false` if this cannot be determined.
async fn holds_nothing(metadata: &MetadataGroup) -> bool {
    let mut leadership = metadata.leadership();
    let led = timeout(LEAD_TIMEOUT, leadership.wait_for(|leadership| leadership.is_serving)).await;
    let is_led = matches!(led, Ok(Ok(_)));
    drop(led);
    // The barrier waits until every committed command is applied.
    let is_current = is_led && metadata.read_barrier().await.is_ok();
    is_current && metadata.state().borrow().holds_nothing()
}

/// Passes the list of the previous run to the clock. A damaged file counts as a list that knows nothing, which only
/// keeps records longer.
fn recall_lost_time(environment: &dyn Environment, dir: &Path, clock: &ClusterClock) -> io::Result<()> {
    let stored = match small_file::read(environment, &dir.join(LOST_TIME_FILE), SmallFileKind::LostTime) {
        Ok(Some(payload)) => Some(LostTime::decode(&payload).unwrap_or_default()),
        Ok(None) => open_if_there(environment, &dir.join(JUMP_FILE), OpenMode::Read)?.map(|_| LostTime::default()),
        Err(SmallFileError::Io { error, .. }) => return Err(error),
        Err(error) => {
            tracing::warn!(%error, "list of lost time is damaged: ages start again, unless another broker knows them");
            Some(LostTime::default())
        }
    };
    clock.recall(stored);
    Ok(())
}
