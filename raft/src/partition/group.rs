//! A partition's Raft group, which implements [`ReplicatedLog`].

use std::collections::BTreeSet;
use std::fmt;
use std::io;

use std::sync::atomic::Ordering;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::ClientWriteResult;
use tidelog_log::storage::{Durability, Request};
use tidelog_log::{LogConfig, LogIdentity, LogReader, LogWriter, ReadBatches, ReadError, ReadPlace};
use tidelog_proto::batch::RecordBatch;
use tidelog_proto::group::TransactionalId;
use tidelog_proto::ids::{BrokerId, LeaderEpoch, Offset, ProducerId, RaftIndex, RaftTerm};
use tidelog_state::ReplicaId;
use tidelog_state::coordinator::CoordinatorState;
use tidelog_state::queues::{PartitionQueues, QueueChange};
use tidelog_state::tier::{Manifest, TierEntry, TierState};
use tidelog_state::transactions::{
    AbortedRanges, Begin, End, Ledger, LedgerEntry, ProducerIdAndEpoch, TransactionError,
};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::consensus::apply_result::Outcome;
use crate::consensus::entry::Proposal;
use crate::consensus::repair_state::Health;
use crate::consensus::replica_log::ReplicaLog;
use crate::consensus::responder::WriteResponder;
use crate::consensus::storage_requests::{end_log, with_writer};
use crate::consensus::type_config::TypeConfig;
use crate::election::leader_lease::Lease;
use crate::partition::coordinator::Coordinator;
use crate::peers::Peers;
use crate::producers::Producer;
use crate::replica::health::GroupHealth;
use crate::replica::leadership_transfer::{TransferDelay, TransferError};
use crate::replica::reconfiguration::{MembershipChangeError, Reconfiguration};
use crate::replica::{OpenGroupError, Release, Replica, ReplicaParts, applied};
use crate::replicated_log::batch_observer::BatchObserver;
use crate::replicated_log::{AppendCondition, DamagedRecords, Leadership, Pending, ProduceError, ReplicatedLog};
use crate::snapshot::format::{DataContent, StateContent};
use crate::state_machine::RaftHandle;
use crate::state_machine::coordinator::{CoordinatorMachine, SharedGroups};
use crate::state_machine::data::DataMachine;
use crate::state_machine::high_watermark::Partition;
use crate::state_machine::kind::Machine;
use crate::tasks::{TaskKind, spawn};

mod append;
mod clean_up;

pub use clean_up::{CleanUpError, Removed};

/// Maximum number of batches that have passed the sequence check but are not yet proposed to Raft. A longer queue
/// allows larger appends, but also lets more batches fail at once. The callers limit the total bytes.
const PROPOSALS_MAX: usize = 1024;

/// How long a replica may be without a leader before it redirects its readers. Most elections end sooner.
const CUT_OFF_FOR: Duration = Duration::from_secs(1);

/// What a partition stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupKind {
    /// The partition stores the records of a topic.
    Records,
    /// The partition stores the state of consumer groups, and no records.
    ConsumerGroups,
}

/// A replica of a partition.
pub struct Group {
    replica: Replica,
    /// The high watermark, producers and queues. Stays empty if the partition stores consumer groups.
    partition: Arc<Partition>,
    /// The consumer groups, if the partition stores them.
    coordinator: Option<Coordinator>,
    proposals: mpsc::Sender<Proposed>,
    /// The Raft start index at which retention last removed old snapshots. Its lock is held while segments are
    /// released.
    released_to: tokio::sync::Mutex<u64>,
    removed: parking_lot::Mutex<Removed>,
}

struct Proposed {
    proposal: Proposal,
    responder: WriteResponder<ClientWriteResult<TypeConfig>>,
}

/// The part of a log that queues still need. Retention and compaction must keep it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hold {
    /// The first record that retention must keep.
    pub offset: Option<Offset>,
    /// The first Raft entry that must stay readable, because it holds a failure reason or a result that a queue refers
    /// to.
    pub index: Option<RaftIndex>,
}

impl Group {
    /// Opens a replica of a partition.
    ///
    /// # Errors
    /// See [`Replica::open`].
    pub(crate) async fn open(parts: ReplicaParts, kind: GroupKind) -> Result<Self, OpenGroupError> {
        let mut partition = None;
        let mut groups = None;
        let machine = |content: Option<StateContent>, log: &Arc<ReplicaLog>| {
            let (records, known_groups) = match (kind, content) {
                (_, None) => (DataContent::empty(), CoordinatorState::default()),
                (GroupKind::Records, Some(StateContent::Data(records))) => (records, CoordinatorState::default()),
                (GroupKind::ConsumerGroups, Some(StateContent::Coordinator(groups))) => (DataContent::empty(), groups),
                _ => return Err(OpenGroupError::OtherKind),
            };
            let machine = DataMachine::new(&records, Arc::clone(log));
            partition = Some(Arc::clone(machine.partition()));
            Ok(match kind {
                GroupKind::Records => Machine::Data(machine),
                GroupKind::ConsumerGroups => {
                    let groups = groups.insert(SharedGroups::new(RwLock::new(known_groups)));
                    Machine::Coordinator(CoordinatorMachine::new(Arc::clone(groups)))
                }
            })
        };

        let replica = Replica::open(parts, machine).await?;
        let partition = partition.ok_or(OpenGroupError::OtherKind)?;
        replica.log.readers.get_or_init(|| Arc::<Partition>::downgrade(&partition));
        let coordinator = groups.map(|groups| Coordinator::new(groups, &replica));

        let (proposals, queue) = mpsc::channel(PROPOSALS_MAX);
        spawn(
            TaskKind::Owned(replica.peers.supervisor()),
            "proposals",
            propose_in_order(replica.raft.clone(), replica.peers.clone(), queue),
        );
        Ok(Self {
            replica,
            partition,
            coordinator,
            proposals,
            released_to: tokio::sync::Mutex::default(),
            removed: parking_lot::Mutex::default(),
        })
    }

    /// Returns the consumer groups of the partition; `None` if it stores records.
    #[must_use]
    pub fn coordinator(&self) -> Option<&Coordinator> {
        self.coordinator.as_ref()
    }

    /// Rejects requests for records if the partition stores consumer groups.
    fn check_records(&self) -> Result<(), ProduceError> {
        if self.coordinator.is_none() { Ok(()) } else { Err(ProduceError::NoRecords) }
    }

    /// Persists a snapshot, stops the group and closes its log. Pending batches fail with [`ProduceError::Stopped`].
    ///
    /// # Errors
    /// The log could not be closed. It still holds everything acknowledged.
    pub fn close(&self) -> BoxFuture<'_, io::Result<()>> {
        self.replica.close().boxed()
    }

    /// Stops the group without syncing. Use it when the group's files are about to be deleted: the syncs of a regular
    /// close would needlessly delay other groups.
    ///
    /// # Errors
    /// The group had stopped already.
    pub fn abandon(&self) -> BoxFuture<'_, io::Result<()>> {
        async move {
            let Replica { log, peers, raft, .. } = &self.replica;
            log.stalls.close();
            peers.groups().remove(log.identity);
            // Wait for any snapshot write, which could otherwise recreate a file after the deletion.
            drop(raft.with_state_machine(|state| state.wait_until_written().boxed()).await);
            raft.shutdown().await.map_err(io::Error::other)?;
            end_log(&log.handle, Request::Abandon).await
        }
        .boxed()
    }

    /// Changes the log's config and `durability`, which decides when an entry counts as flushed. Affects later appends.
    ///
    /// # Errors
    /// A value is out of bounds, or the log is closed.
    pub async fn set_config(&self, config: LogConfig, durability: Durability) -> io::Result<()> {
        *self.replica.log.durability.lock() = durability;
        with_writer(&self.replica.log.handle, move |writer| writer.set_config(config)).await
    }

    /// Transfers leadership to broker `to`, by default to the most up-to-date replica. Waits until the target leads.
    ///
    /// # Errors
    /// This replica does not lead, no such replica can take over, or none did in time.
    pub fn transfer_leadership(&self, to: Option<BrokerId>) -> BoxFuture<'_, Result<BrokerId, TransferError>> {
        self.replica.transfer_leadership(move |id| to.is_none_or(|to| id.broker() == to)).boxed()
    }

    /// Waits up to 3 s for all of this replica's proposals to be answered. Call it after a leadership transfer.
    pub fn drained(&self) -> BoxFuture<'_, ()> {
        self.replica.drained().boxed()
    }

    /// Checks whether the log has damaged entries that no other replica can supply, or is in conflict with its leader. This
    /// replica must then be rebuilt.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.replica.log.repair.is(Health::Lost) || self.has_conflict()
    }

    /// Checks whether the replica has committed entries that its leader lacks.
    #[must_use]
    pub fn has_conflict(&self) -> bool {
        self.replica.log.history.is_contradicted()
    }

    /// Returns how long the disk has been stalled; `None` if it is idle, or writes are merely waiting for free space.
    #[must_use]
    pub fn stalled_for(&self) -> Option<Duration> {
        self.replica.log.stalled_for()
    }

    /// Checks whether the replica has stopped. After an error, it must be closed and opened again.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.replica.progress.has_stopped()
    }

    /// Returns the health of the partition, as this replica sees it.
    #[must_use]
    pub fn health(&self) -> GroupHealth {
        self.replica.health()
    }

    /// Returns the voters that this replica knows.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<ReplicaId> {
        self.replica.raft.voter_ids().collect()
    }

    /// Asks `replicas` whether they have committed all entries of this one, which is closed; `None` if none can tell.
    pub async fn is_contained_in(&self, replicas: &[ReplicaId]) -> Option<bool> {
        let last = self.replica.raft.data_metrics().borrow_watched().last_log?;
        self.replica.peers.have_committed(replicas, &self.replica.log, last).await
    }

    /// Saves the records that `replicas` lack, as a truncation does. Returns `false` if they may lack one that this
    /// closed replica knows to be committed.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn save_uncommitted_tail(&self, replicas: &[ReplicaId]) -> io::Result<bool> {
        self.replica.save_uncommitted_tail(replicas).await
    }

    /// Returns by how many entries each other replica lags, counting entries in flight as missing. Empty if this
    /// replica is not the leader.
    #[must_use]
    pub fn entries_behind(&self) -> Vec<(ReplicaId, u64)> {
        self.replica.entries_behind()
    }

    /// Returns the leader epoch of the last entry in the log, committed or not.
    #[must_use]
    pub fn last_epoch(&self) -> LeaderEpoch {
        let last = self.replica.raft.data_metrics().borrow_watched().last_log;
        let term = last.map_or(0, |last| **last.committed_leader_id());
        LeaderEpoch::new(u32::try_from(term).unwrap_or(u32::MAX))
    }

    /// Returns the identity of the replica.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.replica.id
    }

    /// Makes the next membership change on the way to `replicas`. Call it on the leader. No step lowers the number of
    /// copies, and a new leader can resume after any step. The reassignment is done only once the replicas in `joining`
    /// have caught up.
    ///
    /// # Errors
    /// The step failed, or its outcome is unknown. The call can be repeated.
    pub fn move_to<'a>(
        &'a self,
        replicas: &'a [ReplicaId],
        joining: &'a [ReplicaId],
    ) -> BoxFuture<'a, Result<Reconfiguration, MembershipChangeError>> {
        async move {
            let members = self.replica.follow(replicas, |_| Some(replicas.iter().copied().collect())).await?;
            let is_complete = members != Reconfiguration::Done || self.replica.confirm_caught_up(joining).await;
            Ok(if is_complete { members } else { Reconfiguration::InProgress })
        }
        .boxed()
    }
}

// Reads and changes the delivery state of the partition's queues.
impl Group {
    /// Subscribes to the next planned leadership transfer. The receiver gets a [`TransferDelay`] guard beforehand, and
    /// the transfer waits up to one second for the guard to be dropped.
    pub fn next_transfer(&self) -> oneshot::Receiver<TransferDelay> {
        let (sender, receiver) = oneshot::channel();
        let mut subscribers = self.replica.before_transfer.lock();
        subscribers.retain(|subscriber| !subscriber.is_closed());
        subscribers.push(sender);
        receiver
    }

    /// Reads the delivery state of the partition's queues. Blocks the state machine, so `look` must be short.
    pub fn look_at_queues<T>(&self, look: impl FnOnce(&PartitionQueues) -> T) -> T {
        look(&self.partition.queues())
    }

    /// Commits a change to the delivery state of a queue, and waits until it is applied. Returns the index of its
    /// entry. If the future is dropped, the change may still be applied. Waits for space on a full disk.
    ///
    /// # Errors
    /// Fails unless this replica still leads in `epoch`, the leader epoch in which the caller decided on the change.
    /// Also fails if the outcome is unknown.
    pub fn change_queue(
        &self,
        change: &QueueChange,
        epoch: LeaderEpoch,
    ) -> BoxFuture<'_, Result<RaftIndex, ProduceError>> {
        // Validate the change before proposing it: a committed change that cannot be decoded would stop the partition.
        let is_valid = change.is_valid();
        let proposal = Proposal::QueueChange(change.encode(), RaftTerm::new(epoch.get().into()));
        async move {
            if !is_valid {
                return Err(ProduceError::Stopped);
            }
            self.check_records()?;
            let permit = self.proposals.reserve().await.map_err(|_| ProduceError::Stopped)?;
            self.replica.serving()?;

            let (sender, outcome) = oneshot::channel();
            let leadership = self.replica.leadership.clone();
            // The responder ignores a failed send, which only means that the caller has stopped waiting.
            let responder = WriteResponder::new(move |outcome| {
                let changed = applied(outcome, &leadership).and_then(|applied| match applied.outcome {
                    Outcome::QueueChanged => Ok(applied.index),
                    // The change had no effect: the term changed before the append, or the change was based on another
                    // version of the queue's state.
                    _ => Err(ProduceError::Behind),
                });
                drop(sender.send(changed));
            });
            permit.send(Proposed { proposal, responder });
            outcome.await.unwrap_or(Err(ProduceError::Stopped))
        }
        .boxed()
    }
}

// Begins and ends the transactions of a partition, and reads their committed records.
impl Group {
    /// Reads the transactions of the partition: those of its records, or of its staged offsets. Blocks the state
    /// machine, so `look` must be short.
    pub fn look_at_ledger<T>(&self, look: impl FnOnce(&Ledger) -> T) -> T {
        match &self.coordinator {
            Some(coordinator) => coordinator.look(|state| look(state.ledger())),
            None => look(&self.partition.ledger()),
        }
    }

    /// Lists the idempotent and transactional producers, starting with the least recently active.
    #[must_use]
    pub fn producers(&self) -> Vec<(ProducerId, Producer)> {
        self.partition.sequencer().committed().iter().map(|(id, producer)| (id, producer.clone())).collect()
    }

    /// See [`ReplicatedLog::begin_transaction`](crate::ReplicatedLog::begin_transaction).
    fn propose_begin(&self, begin: Begin) -> BoxFuture<'_, Result<(), ProduceError>> {
        async move {
            self.replica.accepting()?;
            self.check_aborted_count()?;
            self.propose_to_ledger(&LedgerEntry::Begin(begin)).await
        }
        .boxed()
    }

    /// Refuses a new transaction if the partition tracks too many aborted ones. Only the leader checks this limit,
    /// because replicas drop their aborted ranges at different times, and would disagree.
    fn check_aborted_count(&self) -> Result<(), ProduceError> {
        if self.partition.ledger().aborted.count() < AbortedRanges::MAX {
            return Ok(());
        }
        let limit = TransactionError::Limit { name: "aborted_transactions_max", max: AbortedRanges::MAX };
        Err(ProduceError::Transaction(limit))
    }

    /// Closes a transaction, and waits until readers see that. Idempotent. Waits for space on a full disk, because
    /// retention frees none behind an open transaction.
    ///
    /// # Errors
    /// The entry is not known to be committed.
    pub fn end_transaction(&self, end: End) -> BoxFuture<'_, Result<(), ProduceError>> {
        async move { self.propose_to_ledger(&LedgerEntry::End(end)).await }.boxed()
    }

    async fn propose_to_ledger(&self, entry: &LedgerEntry) -> Result<(), ProduceError> {
        self.check_records()?;
        let permit = self.proposals.reserve().await.map_err(|_| ProduceError::Stopped)?;
        self.replica.serving()?;

        let (sender, outcome) = oneshot::channel();
        let leadership = self.replica.leadership.clone();
        let responder = WriteResponder::new(move |outcome| drop(sender.send(applied(outcome, &leadership))));
        permit.send(Proposed { proposal: Proposal::Transaction(entry.encode()), responder });
        match outcome.await.map_err(|_| ProduceError::Stopped)??.outcome {
            Outcome::Transaction(result) => result.map_err(ProduceError::Transaction),
            _ => Err(ProduceError::Stopped),
        }
    }

    /// See [`ReplicatedLog::read_committed`](crate::ReplicatedLog::read_committed).
    fn read_stable(
        &self,
        place: &mut ReadPlace,
        limit: Offset,
        max_bytes: u64,
    ) -> Result<(ReadBatches, bool), ReadError> {
        let limit = limit.min(*self.partition.last_stable_offset.borrow());
        self.without_aborted(place, |place| self.replica.log.reader.read_on(place, limit, max_bytes))
    }

    /// Reads batches, and removes the aborted ones. Returns whether there were any. Repeats the read if aborted ranges
    /// were dropped meanwhile, because a batch of a dropped range would pass for committed.
    pub(crate) fn without_aborted(
        &self,
        place: &mut ReadPlace,
        read_on: impl Fn(&mut ReadPlace) -> Result<ReadBatches, ReadError>,
    ) -> Result<(ReadBatches, bool), ReadError> {
        let from = place.offset();
        loop {
            let drops = self.partition.range_drops.load(Ordering::Acquire);
            let mut read = read_on(place)?;
            if !read.batches.iter().any(|batch| batch.header().is_transactional()) {
                return Ok((read, false));
            }

            let ledger = self.partition.ledger();
            if self.partition.range_drops.load(Ordering::Acquire) == drops {
                let count = read.batches.len();
                read.batches.retain(|batch| !ledger.aborted.has_batch(&batch.header()));
                let has_skipped = read.batches.len() < count;
                return Ok((read, has_skipped));
            }
            *place = ReadPlace::at(from);
        }
    }
}

// Reads and changes the list of a partition's objects, and frees the segments that they hold.
impl Group {
    /// Tells the replica that its topic may have objects. A new replica learns of them only as it catches up, and must
    /// not take the start of its own log for that of the partition until then.
    pub fn expect_objects(&self) {
        self.partition.expect_objects();
    }

    /// Returns the list of objects, as of the last applied entry.
    #[must_use]
    pub fn tier_state(&self) -> Arc<TierState> {
        self.partition.tier_state()
    }

    /// Commits an entry, and waits until it is applied. Returns whether it fitted the state. The cluster must have
    /// version 4. If the future is dropped, the entry may still be applied, but not after a later one.
    ///
    /// # Errors
    /// This replica no longer leads in `epoch`, or the outcome is unknown.
    pub fn change_tier(&self, entry: &TierEntry, epoch: LeaderEpoch) -> BoxFuture<'_, Result<bool, ProduceError>> {
        let proposal = Proposal::Tier(entry.encode(), RaftTerm::new(epoch.get().into()));
        async move {
            match self.replica.propose(proposal).await?.outcome {
                Outcome::Tier { is_applied } => Ok(is_applied),
                _ => Err(ProduceError::NotLeader(*self.replica.leadership.borrow())),
            }
        }
        .boxed()
    }

    /// Seals the active segment on every replica.
    ///
    /// # Errors
    /// The entry is not known to be committed.
    pub fn seal_segment(&self) -> BoxFuture<'_, Result<(), ProduceError>> {
        self.seal().boxed()
    }

    /// Returns the manifest of the current state, once that state survives a power loss.
    ///
    /// # Errors
    /// The log could not be synced.
    pub fn manifest(&self, epoch: LeaderEpoch, saved_ms: i64) -> BoxFuture<'_, io::Result<Manifest>> {
        async move {
            let state = TierState::clone(&self.tier_state());
            let queues = self.partition.queues().clone();
            let queues = queues.for_restore(state.covered_end());
            with_writer(&self.replica.log.handle, LogWriter::sync).await?;
            let end_index = self.replica.log.reader.end_index();
            let high_watermark = *self.partition.high_watermark.borrow();
            Ok(Manifest { state, epoch, end_index, high_watermark, saved_ms, queues })
        }
        .boxed()
    }

    /// Deletes this replica's segments below the local start, if the store has records that the replica lacks.
    ///
    /// # Errors
    /// The group has stopped, or a file operation failed.
    pub fn release_uploaded(&self) -> BoxFuture<'_, Result<(), CleanUpError>> {
        self.release(Release::BelowLogStart, Hold { offset: None, index: Some(RaftIndex::ZERO) }).boxed()
    }

    /// Returns the first entry that the replica must keep. `wanted` is the first entry that queues need. If older
    /// records are in the object store, queues read from there, and the replica must keep only what is not uploaded
    /// yet. That limit is a Raft index, so that it also protects segments without records.
    fn held_index(&self, wanted: Option<RaftIndex>) -> Option<RaftIndex> {
        let local_start = self.replica.log.reader.log_start_offset();
        let Some(tier) = self.partition.tier().filter(|tier| !tier.is_copy && tier.log_start < local_start) else {
            return wanted;
        };
        // A follower without space takes the leader's local start before it has the entries that add the objects.
        (local_start <= tier.uploaded.offset).then_some(tier.uploaded.index)
    }
}

impl ReplicatedLog for Group {
    fn identity(&self) -> LogIdentity {
        self.replica.log.identity
    }

    fn reader(&self) -> &LogReader {
        &self.replica.log.reader
    }

    fn tier(&self) -> Option<Arc<TierState>> {
        self.partition.tier()
    }

    fn high_watermark(&self) -> watch::Receiver<Offset> {
        self.partition.high_watermark.subscribe()
    }

    fn last_stable_offset(&self) -> watch::Receiver<Offset> {
        self.partition.last_stable_offset.subscribe()
    }

    fn read_committed(
        &self,
        place: &mut ReadPlace,
        limit: Offset,
        max_bytes: u64,
    ) -> Result<(ReadBatches, bool), ReadError> {
        self.read_stable(place, limit, max_bytes)
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.replica.leadership.clone()
    }

    fn read_elsewhere(&self, from_follower: bool) -> BoxFuture<'static, Leadership> {
        let me = self.replica.id.broker();
        let mut leadership = self.replica.leadership.clone();
        let mut is_cut_off = self.replica.is_cut_off.subscribe();
        async move {
            let mut latest = leadership.clone();
            let is_elsewhere = |now: &Leadership| !from_follower && now.leader.is_some_and(|leader| leader != me);
            let cut_off = async {
                // The loop also ends when the replica is dropped, because `wait_for` then fails.
                while is_cut_off.wait_for(|is_cut_off| *is_cut_off).await.is_ok() {
                    if timeout(CUT_OFF_FOR, is_cut_off.wait_for(|is_cut_off| !*is_cut_off)).await.is_err() {
                        break;
                    }
                }
            };
            tokio::select! {
                Ok(now) = leadership.wait_for(is_elsewhere) => *now,
                () = cut_off => Leadership { leader: None, ..*latest.borrow_and_update() },
            }
        }
        .boxed()
    }

    fn append_watched(
        &self,
        batch: RecordBatch,
        observer: Option<BatchObserver>,
    ) -> BoxFuture<'_, Result<Pending, ProduceError>> {
        self.propose_batch(batch, None, observer).boxed()
    }

    fn append_if(
        &self,
        batch: RecordBatch,
        condition: AppendCondition,
        observer: Option<BatchObserver>,
    ) -> BoxFuture<'_, Result<Pending, ProduceError>> {
        self.propose_batch(batch, Some(condition), observer).boxed()
    }

    fn full_voters_needed(&self) -> Option<Vec<BrokerId>> {
        self.replica.peers.full_voters_needed(self.identity())
    }

    fn damaged_records(&self) -> Vec<DamagedRecords> {
        self.replica.log.repair.unrepaired(self.reader().log_start_offset())
    }

    fn has_open_transaction(&self, id: &TransactionalId, producer: ProducerIdAndEpoch) -> bool {
        self.partition.ledger().is_open(id, producer)
    }

    fn begin_transaction(&self, begin: Begin) -> BoxFuture<'_, Result<(), ProduceError>> {
        self.propose_begin(begin)
    }

    fn begin_with(
        &self,
        begin: Begin,
        batch: RecordBatch,
        observer: Option<BatchObserver>,
    ) -> BoxFuture<'_, Result<Pending, ProduceError>> {
        self.propose_first_batch(begin, batch, observer).boxed()
    }

    fn delete_records(&self, offset: Offset) -> BoxFuture<'_, Result<Offset, ProduceError>> {
        async move {
            self.check_records()?;
            self.replica.serving()?;
            let high_watermark = *self.partition.high_watermark.borrow();
            if offset > high_watermark {
                let log_start_offset = self.log_start_offset();
                return Err(ProduceError::OffsetOutOfRange { offset, log_start_offset, high_watermark });
            }

            let start = self.move_start(offset, |removed| &mut removed.on_request).await?;
            let reader = &self.replica.log.reader;
            if reader.holds_only_deleted()
                && let Err(error) = self.seal().await
            {
                // Only log the error: the next periodic clean-up frees the space.
                let partition = self.replica.log.identity;
                tracing::debug!(%partition, %error, "failed to free the space of deleted records, will retry");
            }
            Ok(start)
        }
        .boxed()
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<Offset, ProduceError>> {
        async move {
            self.replica.read_barrier().await?;
            Ok(*self.partition.high_watermark.borrow())
        }
        .boxed()
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("identity", &self.replica.log.identity).finish_non_exhaustive()
    }
}

/// Proposes batches one after the other, which keeps their order.
async fn propose_in_order(raft: RaftHandle, peers: Peers, mut proposals: mpsc::Receiver<Proposed>) {
    let mut lease = Lease::new(raft.clone(), peers);
    while let Some(Proposed { proposal, responder }) = lease.keep_until(proposals.recv()).await {
        lease.renew().await;
        if raft.client_write_ff(proposal, Some(responder)).await.is_err() {
            // The Raft group has stopped. Leaving the loop drops the queue, which fails the waiting callers.
            break;
        }
    }
}
