//! A replica of any kind of Raft group: opens and closes it, proposes entries, and deletes its oldest segments.

mod error;
pub(crate) mod health;
pub(crate) mod leadership_transfer;
pub(crate) mod reconfiguration;
pub(crate) mod repair;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, select};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason, RaftError};
use openraft::raft::ClientWriteResult;
use openraft::{Config, Raft, ReadPolicy, SnapshotPolicy, StepDownPolicy};
use parking_lot::Mutex;
use tidelog_log::environment::Environment;
use tidelog_log::storage::{Durability, LogHandle, Request};
use tidelog_log::{LogIdentity, LogReader, LogWriter};
use tidelog_proto::ids::RaftIndex;
use tidelog_state::ReplicaId;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

pub use self::error::OpenGroupError;
use crate::consensus::apply_result::Applied;
use crate::consensus::entry::Proposal;
use crate::consensus::entry_cache::TailBudget;
use crate::consensus::log_store::LogStore;
use crate::consensus::log_store::truncated::TruncatedRecords;
use crate::consensus::progress::{Progress, STALL_MAX, end_of};
use crate::consensus::repair_state::Health;
use crate::consensus::replica_log::ReplicaLog;
use crate::consensus::responder::WriteResponder;
use crate::consensus::storage_requests::{end_log, with_writer};
use crate::consensus::type_config::{LogId, StoredMembership, TypeConfig};
use crate::election::failure_detector;
use crate::election::leader_lease::{ELECTION_TIMEOUT_MS, Lease};
use crate::journal::JournalHandle;
use crate::journal::hard_state::HardStates;
use crate::peers::{GroupNetwork, Open, Peers};
use crate::replica::reconfiguration::RecentEnds;
use crate::replicated_log::{Leadership, ProduceError};
use crate::snapshot::files::{StateFiles, state_dir};
use crate::snapshot::format::{StateContent, StoredState};
use crate::state_machine::kind::{Machine, MachineKind};
use crate::state_machine::{ChosenSnapshot, GroupState, RaftHandle, advance_snapshot};
use crate::tasks::blocking;

/// Everything needed to open a replica.
pub(crate) struct ReplicaParts {
    pub(crate) identity: LogIdentity,
    pub(crate) replica: ReplicaId,
    pub(crate) founding: Bootstrap,
    pub(crate) environment: Arc<dyn Environment>,
    /// The directory of the log.
    pub(crate) dir: PathBuf,
    pub(crate) handle: LogHandle,
    pub(crate) reader: LogReader,
    pub(crate) journal: JournalHandle,
    pub(crate) hard_states: Arc<HardStates>,
    pub(crate) durability: Durability,
    pub(crate) tail_budget: Arc<TailBudget>,
    pub(crate) snapshot_turns: Arc<Semaphore>,
    pub(crate) peers: Peers,
    /// Receives the leadership of the group.
    pub(crate) leadership: watch::Sender<Leadership>,
}

impl ReplicaParts {
    async fn state_files(&self) -> io::Result<StateFiles> {
        let environment = Arc::clone(&self.environment);
        let dir = self.dir.clone();
        blocking(move || StateFiles::open(environment, &dir)).await?
    }

    fn truncated_records(&self) -> TruncatedRecords {
        let counter = self.peers.metrics().truncated_records.clone();
        TruncatedRecords {
            environment: Arc::clone(&self.environment),
            clock: self.peers.clock().clone(),
            dir: state_dir(&self.dir),
            counter,
        }
    }
}

/// How a replica joins its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// The replica is one of the group's initial voters. All initial voters must be given the same voter list.
    Member {
        /// All initial voters, including this replica.
        initial_voters: BTreeSet<ReplicaId>,
        /// Whether this replica is the preferred leader. If so, it starts an election without waiting.
        is_preferred: bool,
    },
    /// The group exists already. The replica takes part once the leader adds it.
    Learner,
}

impl Bootstrap {
    /// Bootstraps a group with a single voter.
    #[must_use]
    pub fn alone(replica: ReplicaId) -> Self {
        Self::Member { initial_voters: BTreeSet::from([replica]), is_preferred: true }
    }
}

/// An open replica.
pub(crate) struct Replica {
    pub(crate) id: ReplicaId,
    kind: MachineKind,
    pub(crate) log: Arc<ReplicaLog>,
    pub(crate) raft: RaftHandle,
    pub(crate) leadership: watch::Receiver<Leadership>,
    /// The latest term in which this replica started a leadership transfer. It rejects proposals in that term.
    pub(crate) given_up: Arc<AtomicU64>,
    /// Whether the replica has lost contact with its group. Shared with [`Open::is_cut_off`].
    pub(crate) is_cut_off: Arc<watch::Sender<bool>>,
    pub(crate) progress: Arc<Progress>,
    pub(crate) peers: Peers,
    pub(crate) recent_ends: Mutex<RecentEnds>,
    follower_ends: Mutex<BTreeMap<ReplicaId, FollowerEnd>>,
    verified: Mutex<Option<reconfiguration::Verified>>,
    /// The subscribers to notify before the next planned leadership transfer.
    pub(crate) before_transfer: Mutex<Vec<oneshot::Sender<leadership_transfer::TransferDelay>>>,
    files: StateFiles,
    truncated: TruncatedRecords,
    chosen_snapshot: ChosenSnapshot,
    monitor: JoinHandle<()>,
}

/// Initializes the group if this replica is an initial voter. Returns whether it is the preferred leader. `known` is
/// the last entry and the membership from the newest snapshot on disk.
async fn begin(
    store: &mut LogStore,
    replica: ReplicaId,
    founding: &Bootstrap,
    known: Option<&(LogId, StoredMembership)>,
) -> io::Result<bool> {
    store.catch_up_with_purge().await?;
    let Bootstrap::Member { initial_voters, is_preferred } = founding else {
        store.check_begun()?;
        return Ok(false);
    };
    store.begin(initial_voters).await?;
    let is_alone = initial_voters.iter().eq([&replica]);
    if is_alone && !store.is_known(replica, known).await? {
        store.force_single_member(replica).await?;
    }
    Ok(*is_preferred)
}

/// Records in the log what the snapshot `stored` covers.
fn resume_after(log: &ReplicaLog, stored: &StoredState) -> Result<(), OpenGroupError> {
    log.history.note_committed(Some(stored.applied));
    log.history.note_snapshot(stored.applied, &stored.terms);
    let applied_end = RaftIndex::new(stored.applied.index() + 1);
    log.note_restart(applied_end, stored.content.next_offset());
    // Mark the snapshot's entries as committed now, because an idle group would never do so. Uncommitted
    // entries are neither checked for corruption nor available for copying to other replicas.
    log.reader.advance_committed(applied_end).map_err(|error| OpenGroupError::Io(io::Error::other(error)))
}

/// Makes a replica the only voter of its group, and closes its log.
pub(crate) async fn force_single_member(parts: ReplicaParts) -> io::Result<()> {
    let log = ReplicaLog::new(parts.identity, parts.reader, parts.handle, parts.durability, parts.tail_budget);
    let mut store = LogStore::open(Arc::clone(&log), parts.peers.clock().clone(), parts.journal, parts.hard_states)?;
    store.catch_up_with_purge().await?;
    store.force_single_member(parts.replica).await?;
    end_log(&log.handle, Request::Close).await
}

impl Drop for Replica {
    /// Stops the Raft group by removing the references that keep it running.
    fn drop(&mut self) {
        self.peers.groups().remove_closed(&self.log);
        self.monitor.abort();
    }
}

/// Which of the oldest segments to delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    /// Deletes the segments below the log start offset.
    BelowLogStart,
    /// Deletes the segments whose entries are applied and covered by a snapshot on disk.
    Applied,
}

/// How far a follower's log has matched when the leader last looked, and since when it has lagged there.
#[derive(Debug)]
struct FollowerEnd {
    end: u64,
    since: Instant,
}

impl Replica {
    /// Opens a replica. It accepts proposals once [`Replica::leadership`] reports `is_serving`.
    ///
    /// `machine` creates the state machine from the content of the newest persisted snapshot, if there is one.
    ///
    /// # Errors
    /// The log or the snapshot is unreadable, or the group did not start.
    pub(crate) async fn open(
        parts: ReplicaParts,
        machine: impl FnOnce(Option<StateContent>, &Arc<ReplicaLog>) -> Result<Machine, OpenGroupError>,
    ) -> Result<Self, OpenGroupError> {
        let truncated = parts.truncated_records();
        let files = parts.state_files().await.map_err(OpenGroupError::Io)?;
        let purged = parts.hard_states.get(parts.identity).purged.map(|mark| mark.index);
        let stored = newest_snapshot(files.clone(), parts.reader.end_index(), purged).await?;

        let identity = parts.identity;
        let replica = parts.replica;
        let peers = parts.peers;
        let log = ReplicaLog::new(identity, parts.reader, parts.handle, parts.durability, parts.tail_budget);
        stored.as_ref().map_or(Ok(()), |stored| resume_after(&log, stored))?;
        let (applied, content) = stored.map(|stored| ((stored.applied, stored.membership), stored.content)).unzip();
        let known = applied.clone();
        let chosen_snapshot =
            ChosenSnapshot::new(Mutex::new(snapshot_covering_purge(files.clone(), purged, known.as_ref()).await?));
        let machine = machine(content, &log)?;
        let kind = machine.kind();
        let metadata = peers.metadata().map(|metadata| metadata.state());
        let chosen = Arc::clone(&chosen_snapshot);
        let state =
            GroupState::new(applied, machine, Arc::clone(&log), files.clone(), chosen, parts.snapshot_turns, metadata);

        let won = peers.metrics().elections.of(identity, &parts.environment);
        let store = LogStore::open(Arc::clone(&log), peers.clock().clone(), parts.journal, parts.hard_states.clone());
        let mut store = store.map_err(OpenGroupError::Io)?;
        store.truncated = Some(truncated.clone());
        let begun = begin(&mut store, replica, &parts.founding, known.as_ref()).await;
        let is_preferred = begun.map_err(OpenGroupError::Io)?;
        let first_term = parts.hard_states.get(identity).vote.map_or(0, |vote| vote.term.get());

        repair::watch_over(&log, &peers);
        let raft = start_raft(replica, &peers, &log, store, state).await?;

        let open = Open {
            replica,
            raft,
            leadership: parts.leadership.subscribe(),
            given_up: Arc::default(),
            log,
            is_cut_off: Arc::new(watch::Sender::new(false)),
            successor: Arc::new(watch::Sender::new(None)),
            progress: Arc::default(),
            first_term,
            is_preferred,
        };
        peers.groups().add(identity, open.clone());
        repair::enable(&open.log).await;
        let monitor = health::monitor(&peers, open.clone(), parts.leadership, won);
        failure_detector::start(&peers);

        let Open { raft, leadership, given_up, log, is_cut_off, progress, .. } = open;
        Ok(Self {
            id: replica,
            kind,
            log,
            raft,
            leadership,
            given_up,
            is_cut_off,
            progress,
            peers,
            recent_ends: Mutex::default(),
            follower_ends: Mutex::default(),
            verified: Mutex::default(),
            before_transfer: Mutex::default(),
            files,
            truncated,
            chosen_snapshot,
            monitor,
        })
    }

    /// Persists a snapshot, stops the group and closes its log. Pending proposals get no answer.
    ///
    /// # Errors
    /// The log could not be closed. It still holds everything acknowledged.
    pub(crate) async fn close(&self) -> io::Result<()> {
        self.log.stalls.close();
        self.peers.groups().remove_closed(&self.log);
        // A failed snapshot loses nothing: the next start only has to replay more entries.
        let written = self.raft.with_state_machine(|state| state.write().boxed()).await;
        self.raft.shutdown().await.map_err(io::Error::other)?;
        end_log(&self.log.handle, Request::Close).await?;
        written.map_err(io::Error::other)?
    }

    /// Proposes an entry, and waits until it is applied. Does not wait for space on a full disk: the entry may then be
    /// applied later.
    ///
    /// # Errors
    /// The group does not support the proposal, this replica does not lead, or the outcome is unknown.
    pub(crate) async fn propose(&self, proposal: Proposal) -> Result<Applied, ProduceError> {
        if !self.kind.applies(&proposal) {
            tracing::error!(
                partition = %self.log.identity, kind = ?self.kind, %proposal,
                "unsupported proposal rejected"
            );
            return Err(ProduceError::NoRecords);
        }

        self.accepting()?;
        Lease::new(self.raft.clone(), self.peers.clone()).renew().await;
        let (sender, outcome) = oneshot::channel();
        let answer = WriteResponder::new(move |outcome| drop(sender.send(outcome)));
        self.raft.client_write_ff(proposal, Some(answer)).await.map_err(|_| ProduceError::Stopped)?;

        let outcome = match select(outcome, Box::pin(self.log.stalls.began())).await {
            Either::Left((outcome, _)) => outcome.map_err(|_| ProduceError::Stopped)?,
            Either::Right(((), _)) => return Err(self.log.stalls.refusal()),
        };
        applied(outcome, &self.leadership)
    }

    /// Waits until this replica has applied everything that any leader acknowledged before the call.
    pub(crate) async fn read_barrier(&self) -> Result<(), ProduceError> {
        read_barrier(&self.raft, &self.leadership).await
    }

    /// Returns the lag of each other replica in entries; empty if this replica does not lead.
    pub(crate) fn entries_behind(&self) -> Vec<(ReplicaId, u64)> {
        let end = self.log.reader.end_index().get();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let others = metrics.replication.iter().flatten().filter(|(id, _)| **id != self.id);
        others
            .map(|(id, matched)| (*id, end.saturating_sub(matched.map_or(0, |matched| matched.index() + 1))))
            .collect()
    }

    /// Returns the leadership state. Fails unless this replica leads and is ready for requests.
    pub(crate) fn serving(&self) -> Result<Leadership, ProduceError> {
        let leadership = *self.leadership.borrow();
        if leadership.is_serving { Ok(leadership) } else { Err(ProduceError::NotLeader(leadership)) }
    }

    /// Returns the leadership state. Fails unless this replica leads, is ready for requests, and has free disk space.
    pub(crate) fn accepting(&self) -> Result<Leadership, ProduceError> {
        let leadership = self.serving()?;
        if self.log.stalls.is_stalled() { Err(self.log.stalls.refusal()) } else { Ok(leadership) }
    }
}

// Deletes the oldest segments of a replica, once an intact snapshot covers them.
impl Replica {
    /// Deletes the segments that `release` selects, if a snapshot covers them. Keeps entries from index `held` on.
    ///
    /// # Errors
    /// The snapshots are unreadable, or the group has stopped.
    pub(crate) async fn release_segments(&self, release: Release, held: Option<RaftIndex>) -> io::Result<()> {
        let reader = &self.log.reader;
        let log_start_offset = reader.log_start_offset();
        let raft_start = reader.raft_start();
        let segments = reader.segments();
        let needed = self.needed_by_others().filter(|_| release == Release::Applied).into_iter().chain(held).min();

        let files = self.files.clone();
        let truncated = self.truncated.clone();
        let purged = raft_start.get().checked_sub(1).map(RaftIndex::new);
        let written = blocking(move || {
            truncated.remove_below(log_start_offset)?;
            // Remove only the snapshots before the last purged entry. The snapshot at that entry is needed until the
            // next purge is durable in the journal.
            purged.map_or(Ok(()), |purged| files.remove_below(purged))?;
            files.list()
        });
        let written = written.await??;

        let ends = segments
            .iter()
            .filter_map(|segment| segment.summary)
            .take_while(|summary| release == Release::Applied || summary.end_offset <= log_start_offset)
            .map(|summary| summary.end_index)
            .filter(|end| *end > raft_start && needed.is_none_or(|needed| *end <= needed))
            .filter_map(|end| end.get().checked_sub(1).map(RaftIndex::new));
        // Deleted records do not wait for the snapshot at a segment's end, which a full disk may have prevented.
        let is_due = |last: &RaftIndex| release == Release::BelowLogStart && *last < reader.committed_end();
        let Some(last) = ends.filter(|last| written.binary_search(last).is_ok() || is_due(last)).last() else {
            return Ok(());
        };

        let Some(covering) = self.snapshot_covering(last).await? else { return Ok(()) };
        advance_snapshot(&self.chosen_snapshot, covering);
        let trigger = self.raft.trigger();
        trigger.snapshot().await.map_err(io::Error::other)?;
        let is_reached = |snapshot: &Option<LogId>| snapshot.is_some_and(|snapshot| snapshot.index() >= last.get());
        let mut snapshot = self.raft.watch_snapshot_progress();
        if snapshot.wait_until(is_reached).await.is_err() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }

        self.log.released_end.store(last.get() + 1, Ordering::Relaxed);
        trigger.purge_log(last.get()).await.map_err(io::Error::other)
    }

    /// Returns the first intact snapshot that covers entry `last`. Writes a new one if there is none.
    async fn snapshot_covering(&self, last: RaftIndex) -> io::Result<Option<RaftIndex>> {
        let last = self.chosen_snapshot.lock().map_or(last, |chosen| chosen.max(last));
        let find = || {
            let files = self.files.clone();
            let committed_end = self.log.reader.committed_end();
            blocking(move || files.first_intact(last..committed_end))
        };
        let mut found = find().await??;
        if found.is_none() {
            self.raft.with_state_machine(|state| state.write().boxed()).await.map_err(io::Error::other)??;
            found = find().await??;
        }
        if found > Some(last) {
            // After a power loss, a snapshot counts only if the log has its last entry.
            with_writer(&self.log.handle, LogWriter::sync).await?;
        }
        Ok(found)
    }

    /// On the leader, returns the first entry that a live follower still lacks. If the leader deleted that entry, the
    /// follower would have to copy the whole log. A follower that makes no progress, for whatever reason, must not fill
    /// this disk too.
    fn needed_by_others(&self) -> Option<RaftIndex> {
        let heard = self.peers.liveness().heard();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let followers = metrics.replication.iter().flatten();
        let live = followers.filter(|(id, _)| **id != self.id && heard.is_up(id.broker()));
        // A follower that copies segments acknowledges nothing meanwhile, and then needs all entries after them.
        let is_copied = self.log.copied_at.lock().is_some_and(|at| at.elapsed() < STALL_MAX);

        let mut known = self.follower_ends.lock();
        let before = std::mem::take(&mut *known);
        let mut needed = None;
        for (id, matched) in live {
            let end = end_of(*matched);
            let lags = self.progress.lags(*matched);
            let stalled = before.get(id).filter(|last| lags && last.end == end && !is_copied);
            let since = stalled.map_or_else(Instant::now, |last| last.since);
            known.insert(*id, FollowerEnd { end, since });
            if since.elapsed() < STALL_MAX && !(lags && heard.is_full(id.broker())) {
                needed = needed.into_iter().chain([RaftIndex::new(end)]).min();
            }
        }
        needed
    }
}

// Saves the uncommitted tail of a replica that was moved away before a new leader could truncate it.
impl Replica {
    /// Saves the records that `replicas` lack, as a truncation does. Returns `false`, and saves nothing, unless they
    /// confirm all that this closed replica knows to be committed.
    pub(crate) async fn save_uncommitted_tail(&self, replicas: &[ReplicaId]) -> io::Result<bool> {
        let Some(from) = self.first_unconfirmed(replicas).await else { return Ok(false) };
        let truncated = self.truncated.clone();
        let reader = self.log.reader.clone();
        let saved = blocking(move || {
            let frames = reader.read_entries(from, from.next(), u64::MAX).map_err(io::Error::other)?;
            truncated.save(&reader, frames.first().ok_or(io::ErrorKind::UnexpectedEof)?)
        });
        saved.await??;
        Ok(true)
    }

    /// Searches the uncommitted entries for the first that `replicas` do not confirm. They have denied the last.
    async fn first_unconfirmed(&self, replicas: &[ReplicaId]) -> Option<RaftIndex> {
        let committed = self.log.history.committed()?;
        if !self.peers.have_committed(replicas, &self.log, committed).await? {
            return None;
        }
        let terms = self.log.history.terms_from(Some(committed));
        let mut confirmed = committed.index();
        let mut denied = self.log.reader.end_index().get().checked_sub(1).filter(|last| *last > confirmed)?;
        while confirmed + 1 < denied {
            let middle = confirmed.midpoint(denied);
            if self.peers.have_committed(replicas, &self.log, terms.entry_at(middle)?).await? {
                confirmed = middle;
            } else {
                denied = middle;
            }
        }
        Some(RaftIndex::new(denied))
    }
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("identity", &self.log.identity).finish_non_exhaustive()
    }
}

/// See [`Replica::read_barrier`].
pub(crate) async fn read_barrier(
    raft: &RaftHandle,
    leadership: &watch::Receiver<Leadership>,
) -> Result<(), ProduceError> {
    let now = *leadership.borrow();
    if !now.is_serving {
        return Err(ProduceError::NotLeader(now));
    }
    confirm_leadership(raft, leadership).await
}

/// Returns a boxed future, so that the crates above do not compile openraft's code again.
fn confirm_leadership<'a>(
    raft: &'a RaftHandle,
    leadership: &'a watch::Receiver<Leadership>,
) -> BoxFuture<'a, Result<(), ProduceError>> {
    Box::pin(async move {
        match raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(_)) => Err(ProduceError::NotLeader(*leadership.borrow())),
            Err(RaftError::Fatal(_)) => Err(ProduceError::Stopped),
        }
    })
}

/// Converts the result that openraft returns for a proposal: either the applied entry or a `ProduceError`.
pub(crate) fn applied(
    outcome: ClientWriteResult<TypeConfig>,
    leadership: &watch::Receiver<Leadership>,
) -> Result<Applied, ProduceError> {
    match outcome {
        Ok(response) => Ok(response.data),
        // The leader lost contact to a majority, so another replica may lead by now.
        Err(ClientWriteError::ForwardToLeader(forward)) if forward.reason == ForwardReason::LeaseExpired => {
            Err(ProduceError::NotLeader(Leadership { leader: None, is_serving: false, ..*leadership.borrow() }))
        }
        Err(ClientWriteError::ForwardToLeader(_)) => Err(ProduceError::NotLeader(*leadership.borrow())),
        Err(_) => Err(ProduceError::Stopped),
    }
}

/// Reads the newest usable snapshot: its last entry must be in the log, or be the last purged entry.
async fn newest_snapshot(
    files: StateFiles,
    end_index: RaftIndex,
    purged: Option<RaftIndex>,
) -> Result<Option<StoredState>, OpenGroupError> {
    let find = move || {
        let mut damaged = None;
        for index in files.list().map_err(OpenGroupError::Io)?.into_iter().rev() {
            let is_reached = index < end_index || purged == Some(index);
            if !is_reached || purged.is_some_and(|purged| index < purged) {
                continue;
            }
            let state = files.read(index).map_err(OpenGroupError::File).and_then(|bytes| {
                let bytes = bytes.ok_or(OpenGroupError::Io(io::ErrorKind::NotFound.into()))?;
                StoredState::decode(Bytes::from(bytes)).map_err(OpenGroupError::State)
            });
            match state {
                Ok(state) => return Ok(Some(state)),
                // A later release wrote this snapshot. Falling back to an older one would lose that release's state.
                Err(OpenGroupError::State(error)) if error.is_of_later_release() => {
                    return Err(OpenGroupError::State(error));
                }
                // Fall back to an older snapshot, which only means replaying more entries.
                Err(error) => damaged = damaged.or(Some(error)),
            }
        }
        match (purged, damaged) {
            (None, _) => Ok(None),
            (Some(_), Some(error)) => Err(error),
            (Some(purged), None) => Err(OpenGroupError::StateMissing { purged }),
        }
    };
    blocking(find).await.map_err(OpenGroupError::Io)?
}

/// Returns the index of a snapshot that covers the purged entries, normally the snapshot at `purged`. Earlier releases
/// could lose that file in a crash. If it is missing or damaged, the next snapshot is used.
async fn snapshot_covering_purge(
    files: StateFiles,
    purged: Option<RaftIndex>,
    newest: Option<&(LogId, StoredMembership)>,
) -> Result<Option<RaftIndex>, OpenGroupError> {
    let Some(purged) = purged else { return Ok(None) };
    let newest = newest.map_or(purged, |(applied, _)| RaftIndex::new(applied.index()));
    let intact = blocking(move || files.first_intact(purged..newest)).await.flatten().map_err(OpenGroupError::Io)?;
    Ok(intact.or(Some(newest)))
}

/// Starts openraft for a replica. It reads the log at its start, so a failure may be due to damage there.
async fn start_raft(
    replica: ReplicaId,
    peers: &Peers,
    log: &Arc<ReplicaLog>,
    store: LogStore,
    state: GroupState,
) -> Result<RaftHandle, OpenGroupError> {
    let network = GroupNetwork { peers: peers.clone(), log: Arc::clone(log) };
    let raft = Raft::new(replica, Arc::new(group_config()?), network, store, state).await;
    raft.map_err(|error| match log.repair.is(Health::DamagedAtOpening) {
        true => OpenGroupError::Damaged,
        false => OpenGroupError::Raft(error.to_string()),
    })
}

fn group_config() -> Result<Config, OpenGroupError> {
    let config = Config {
        cluster_name: "tidelog".to_owned(),
        // The failure detector starts all elections, so groups have no timers.
        enable_tick: false,
        enable_elect: false,
        // Without ticks, this is only the timeout of a heartbeat. It must be below the election timeout.
        heartbeat_interval: ELECTION_TIMEOUT_MS.0 - 1,
        election_timeout_min: ELECTION_TIMEOUT_MS.0,
        election_timeout_max: ELECTION_TIMEOUT_MS.1,
        install_snapshot_timeout: 30_000,
        // Disable openraft's count-based snapshots and purging: retention decides which segments to delete.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        enable_pre_vote: Some(true),
        // Require a new election: a restarted leader may have lost unsynced entries, and would reuse their indexes.
        enable_leader_restore: Some(false),
        // openraft's task for this wakes for each entry of a follower. See `election/removed_leader.rs`.
        removed_leader_step_down: StepDownPolicy::Never,
        log_stage_capacity: Some(1),
        ..Config::default()
    };
    config.validate().map_err(|error| OpenGroupError::Raft(error.to_string()))
}
