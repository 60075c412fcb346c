//! Runs openraft's storage test suite against Tidelog's real log and journal.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt};
use openraft::RaftSnapshotBuilder;
use openraft::StorageError;
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use tempfile::TempDir;
use tidelog_log::environment::{Environment, RealEnvironment};
use tidelog_log::storage::{Durability, Storage, StorageConfig};
use tidelog_log::{Log, LogConfig, LogIdentity};
use tidelog_proto::ids::{PartitionId, RaftIndex, RaftTerm, TopicId};

use crate::consensus::apply_result::{Applied, Outcome};
use crate::consensus::entry_cache::TailBudget;
use crate::consensus::log_store::LogStore;
use crate::consensus::replica_log::ReplicaLog;
use crate::consensus::type_config::{LogId, TypeConfig};
use crate::journal::{self, Journal};

const IDENTITY: LogIdentity = LogIdentity { topic_id: TopicId::new([8; 16]), partition: PartitionId::new(0) };

#[test]
fn log_store_passes_the_openraft_test_suite() {
    // Run the suite twice: with an unlimited entry cache, and with a cache limit of zero.
    for tail_bytes_max in [u64::MAX, 0] {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        let outcome = runtime.block_on(Suite::test_all(Builder { tail_bytes_max }));
        outcome.unwrap_or_else(|error| panic!("{error}"));
    }
}

struct Builder {
    tail_bytes_max: u64,
}

/// Keeps the storage threads and the journal running while a test uses the log store.
pub(crate) struct Fixture {
    _storage: Storage,
    _journal: Journal,
    pub(crate) dir: TempDir,
}

/// Creates a log on the real disk, and opens a log store for it.
pub(crate) fn open_store(identity: LogIdentity, tail_bytes_max: u64) -> (Fixture, Arc<ReplicaLog>, LogStore) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let environment: Arc<dyn Environment> = Arc::new(RealEnvironment::new());
    let log_dir = identity.dir(dir.path());
    let log = Log::open(Arc::clone(&environment), &log_dir, identity, LogConfig::default()).expect("a new log");
    let storage = Storage::start(Arc::clone(&environment), dir.path(), StorageConfig::default()).expect("it starts");
    journal::create(environment.as_ref(), dir.path()).expect("a new journal");
    let (journal, _) = Journal::open(Arc::clone(&environment), dir.path()).expect("it was just made");
    let handle = storage.add(log.writer).expect("the storage runs");
    let log = ReplicaLog::new(identity, log.reader, handle, Durability::Synced, TailBudget::new(tail_bytes_max));
    let store = LogStore::open(
        Arc::clone(&log),
        crate::clock::ClusterClock::new(environment),
        journal.handle(),
        Arc::default(),
    )
    .expect("an empty log");
    (Fixture { _storage: storage, _journal: journal, dir }, log, store)
}

impl StoreBuilder<TypeConfig, LogStore, Machine, Fixture> for Builder {
    async fn build(&self) -> Result<(Fixture, LogStore, Machine), StorageError<TypeConfig>> {
        let (fixture, _, store) = open_store(IDENTITY, self.tail_bytes_max);
        Ok((fixture, store, Machine::default()))
    }
}

/// A test state machine that tracks which entries were applied, and stores no application data.
#[derive(Clone, Debug, Default)]
struct Machine {
    last_applied: Option<LogId>,
    membership: StoredMembershipOf<TypeConfig>,
    snapshot: Arc<parking_lot::Mutex<Option<SnapshotMetaOf<TypeConfig>>>>,
}

impl RaftSnapshotBuilder<TypeConfig> for Machine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, ()>> {
        let meta =
            SnapshotMetaOf::<TypeConfig> { last_log_id: self.last_applied, last_membership: self.membership.clone() };
        *self.snapshot.lock() = Some(meta.clone());
        Ok(SnapshotOf::<TypeConfig, ()> { meta, snapshot: () })
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembershipOf<TypeConfig>)> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let log_id = entry.log_id();
            self.last_applied = Some(log_id);
            if let Some(membership) = entry.get_membership() {
                self.membership = StoredMembershipOf::<TypeConfig>::new(Some(log_id), membership);
            }
            if let Some(responder) = responder {
                let (term, index) = (**log_id.committed_leader_id(), log_id.index());
                responder.send(Applied {
                    term: RaftTerm::new(term),
                    index: RaftIndex::new(index),
                    outcome: Outcome::None,
                });
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<TypeConfig>, (): ()) -> io::Result<()> {
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        *self.snapshot.lock() = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, ()>>> {
        let meta = self.snapshot.lock().clone();
        Ok(meta.map(|meta| SnapshotOf::<TypeConfig, ()> { meta, snapshot: () }))
    }
}
