//! openraft's state machine: applies entries, persists snapshots and installs them.

pub(crate) mod coordinator;
pub(crate) mod data;
pub(crate) mod high_watermark;
pub(crate) mod kind;
pub(crate) mod metadata;
pub(crate) mod sequencer;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{Raft, RaftSnapshotBuilder};
use parking_lot::Mutex;
use tidelog_proto::frame::FrameType;
use tidelog_proto::ids::{RaftIndex, RaftTerm};
use tidelog_state::metadata::{ClusterVersion, MetadataState};
use tidelog_state::tier::TierState;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;

use crate::consensus::apply_result::{Applied, Outcome};
use crate::consensus::entry::LogEntry;
use crate::consensus::replica_log::ReplicaLog;
use crate::consensus::term_starts::TermStarts;
use crate::consensus::type_config::{LogId, StoredMembership, TypeConfig};
use crate::snapshot::files::StateFiles;
use crate::snapshot::format::{StateContent, StoredState};
use crate::state_machine::kind::Machine;
use crate::tasks::blocking;

/// Results are published after at most this many entries have been applied, or sooner if no more entries are ready.
const APPLIED_TOGETHER_MAX: usize = 256;

/// How many groups of a broker write the snapshot of a sealed segment at the same time. Each takes a thread.
pub(crate) const SEGMENT_SNAPSHOTS_MAX: usize = 16;

/// The openraft handle of a group.
pub(crate) type RaftHandle = Raft<TypeConfig, GroupState>;

/// The state of a group as of its last applied entry.
#[derive(Debug)]
pub(crate) struct GroupState {
    applied: Option<LogId>,
    membership: StoredMembership,
    machine: Machine,
    log: Arc<ReplicaLog>,
    /// The term of a new leader. Set when that leader's first entry is applied, and cleared when results are published.
    begun_term: Option<RaftTerm>,
    files: StateFiles,
    chosen_snapshot: ChosenSnapshot,
    /// Whether an entry was left out, because the log stopped before writing it. No snapshot may cover that entry.
    has_skipped: bool,
    /// The task that writes a snapshot. While it runs, no other snapshot is started.
    writing: Option<JoinHandle<io::Result<()>>>,
    /// Shared by all groups of the broker, see [`SEGMENT_SNAPSHOTS_MAX`].
    snapshot_turns: Arc<Semaphore>,
    /// The first segment boundary after the last applied entry. Cached until that index is reached.
    next_segment: Option<RaftIndex>,
    /// The source of the cluster version. The metadata group does not use it, because its own state has the version.
    metadata: Option<watch::Receiver<MetadataState>>,
}

/// The Raft index of the snapshot that openraft is given. This snapshot covers the entries deleted from the log.
pub(crate) type ChosenSnapshot = Arc<Mutex<Option<RaftIndex>>>;

/// A snapshot to send to another replica, as an encoded [`StoredState`].
#[derive(Clone, Debug)]
pub(crate) struct StateSnapshot(pub(crate) Bytes);

/// Reads the snapshot file that `ChosenSnapshot` identifies, when openraft asks for a snapshot.
#[derive(Debug)]
pub(crate) struct StateReader {
    files: StateFiles,
    chosen_snapshot: ChosenSnapshot,
}

impl GroupState {
    /// Creates the state machine. It resumes from the snapshot in `stored`. Without one, it starts at the first entry.
    pub(crate) fn new(
        stored: Option<(LogId, StoredMembership)>,
        machine: Machine,
        log: Arc<ReplicaLog>,
        files: StateFiles,
        chosen_snapshot: ChosenSnapshot,
        snapshot_turns: Arc<Semaphore>,
        metadata: Option<watch::Receiver<MetadataState>>,
    ) -> Self {
        let (applied, membership) = stored.map_or_else(Default::default, |(applied, members)| (Some(applied), members));
        let mut state = Self {
            applied,
            membership,
            machine,
            log,
            begun_term: None,
            files,
            chosen_snapshot,
            has_skipped: false,
            writing: None,
            snapshot_turns,
            next_segment: None,
            metadata,
        };
        state.next_segment = state.segment_after_applied();
        state
    }

    /// Applies entries, publishes their results, and only then answers their proposers. So a producer that has its
    /// acknowledgement can read its records.
    async fn apply_all(&mut self, entries: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        let mut answers = Vec::with_capacity(entries.len());
        for (entry, responder) in entries {
            let log_id = entry.log_id();
            let index = RaftIndex::new(log_id.index());
            if entry.begins_segment() {
                // This entry seals a segment, which cannot be deleted until a snapshot covers it. Do not skip that
                // snapshot, because an idle log triggers no later one. Wait for any snapshot in progress, then write a
                // new one, even if the local log has not reached this entry yet.
                self.wait_until_written().await;
                self.write_in_background();
                self.next_segment = None;
            } else if self.next_segment.is_none_or(|start| start <= index) {
                self.note_segment(index).await;
            }

            let outcome = self.apply_one(&entry, index).await?;
            self.log.history.note_entry(self.applied, &entry);
            self.applied = Some(log_id);
            answers.extend(responder.map(|responder| (responder, log_id, outcome)));
        }

        self.publish().await?;
        for (responder, log_id, outcome) in answers {
            let term = RaftTerm::new(**log_id.committed_leader_id());
            let index = RaftIndex::new(log_id.index());
            responder.send(Applied { term, index, outcome });
        }
        Ok(())
    }

    async fn apply_one(&mut self, entry: &LogEntry, index: RaftIndex) -> io::Result<Outcome> {
        let frame = entry.frame().ok_or(io::ErrorKind::InvalidData)?;
        match frame.frame_type() {
            FrameType::NoOp => {
                self.begun_term = Some(frame.stamp().term);
                if let Machine::Data(machine) = &self.machine {
                    return Ok(machine.apply_no_op(frame));
                }
            }
            FrameType::Membership => {
                let membership = entry.get_membership().ok_or(io::ErrorKind::InvalidData)?;
                // Only a forced recovery replaces all voters in one step.
                let is_recovery = self.membership.voter_ids().all(|id| membership.voter_ids().all(|new| new != id));
                if is_recovery && let Machine::Data(machine) = &self.machine {
                    machine.partition().queues().forget_dead_letter_writers();
                    machine.partition().change_tier(TierState::note_recovery);
                }
                self.membership = StoredMembership::new(Some(entry.log_id()), membership);
            }
            FrameType::LogStart | FrameType::Tier => {
                // Wait until this entry is in the local log, because a majority may have committed it before this
                // replica wrote it. The log deletes only records that it knows to be committed.
                if !self.log.written(index).await {
                    self.has_skipped = true;
                    return Ok(Outcome::None);
                }
                self.log.advance_committed(index).await?;
                return self.machine.apply(frame).await;
            }
            FrameType::Data
            | FrameType::TransactionMarker
            | FrameType::CoordinatorCommand
            | FrameType::QueueChange
            | FrameType::Transaction => {
                return self.machine.apply(frame).await;
            }
        }
        Ok(Outcome::None)
    }

    /// Publishes the results of applied entries.
    async fn publish(&mut self) -> io::Result<()> {
        let Some(applied) = self.applied else { return Ok(()) };
        // Readers must find every record below the high watermark, so wait for the local write. Other replicas may have
        // committed these entries before this replica wrote them.
        if !self.log.written(RaftIndex::new(applied.index() + 1)).await {
            return Ok(());
        }

        self.log.advance_committed(RaftIndex::new(applied.index() + 1)).await?;
        self.machine.publish(RaftIndex::new(applied.index()));
        let written_end = self.log.reader.end_index().get();
        self.log.tail.lock().forget(written_end.min(applied.index() + 1));
        if let Some(term) = self.begun_term.take() {
            self.log.begun_term.send_replace(Some(term));
        }
        Ok(())
    }

    /// Returns the index at which the next segment starts, looking forward from the last applied entry.
    fn segment_after_applied(&self) -> Option<RaftIndex> {
        self.applied.and_then(|applied| self.log.reader.segment_start_after(RaftIndex::new(applied.index())))
    }

    /// Starts to write a snapshot if the entry at `index` begins a new segment. That entry is the next to be applied,
    /// so the snapshot covers only sealed segments.
    async fn note_segment(&mut self, index: RaftIndex) {
        self.next_segment = self.log.reader.segment_start_after(index);
        if self.segment_after_applied() == Some(index) {
            // Compaction waits for the snapshot of the last sealed segment, so a write in progress must not skip it.
            if self.next_segment.is_none() {
                self.wait_until_written().await;
            }
            self.write_in_background();
        }
    }

    fn snapshot(&self, applied: LogId) -> StoredState {
        let content = self.machine.content();
        let version = match &content {
            StateContent::Metadata(metadata) => metadata.cluster_version(),
            _ => self.metadata.as_ref().and_then(|metadata| metadata.borrow().cluster_version()),
        };
        let terms = if version >= Some(ClusterVersion::FOURTH) {
            self.log.history.terms_up_to(Some(applied))
        } else {
            TermStarts::default()
        };
        StoredState { applied, membership: self.membership.clone(), terms, content }
    }

    fn write_in_background(&mut self) {
        self.start_writing(Arc::clone(&self.snapshot_turns).acquire_owned());
    }

    /// Starts to write a snapshot of the present state. The write waits for `turn`, and holds its output, such as a
    /// permit, until the file is written. Does nothing while another snapshot is being written.
    fn start_writing(&mut self, turn: impl Future<Output: Send> + Send + 'static) {
        if self.has_skipped || self.writing.as_ref().is_some_and(|writing| !writing.is_finished()) {
            return;
        }
        let Some(applied) = self.applied else { return };

        let state = self.snapshot(applied);
        let files = self.files.clone();
        let write = move || files.write_paced(RaftIndex::new(state.applied.index()), state.encode());
        self.writing = Some(tokio::spawn(async {
            let _turn = turn.await;
            blocking(write).await?
        }));
    }

    /// Waits for any snapshot write in progress. Ignores errors, because the next snapshot replaces a failed one.
    pub(crate) async fn wait_until_written(&mut self) {
        if let Some(writing) = self.writing.take() {
            drop(writing.await);
        }
    }

    /// Persists a snapshot, and waits until it is durable.
    ///
    /// # Errors
    /// The snapshot could not be written. Nothing is lost: the log has all its entries.
    pub(crate) async fn write(&mut self) -> io::Result<()> {
        // Only one snapshot is written at a time.
        self.wait_until_written().await;
        self.start_writing(std::future::ready(()));
        match self.writing.take() {
            Some(writing) => writing.await.map_err(io::Error::other)?,
            None => Ok(()),
        }
    }
}

impl StateReader {
    async fn read(&self) -> io::Result<Option<SnapshotOf<TypeConfig, StateSnapshot>>> {
        let Some(index) = *self.chosen_snapshot.lock() else { return Ok(None) };
        let files = self.files.clone();
        let read = blocking(move || files.read(index)).await?;
        let Some(bytes) = read.map_err(io::Error::other)?.map(Bytes::from) else { return Ok(None) };
        let state = StoredState::decode(bytes.clone()).map_err(io::Error::other)?;
        let meta = SnapshotMetaOf::<TypeConfig> { last_log_id: Some(state.applied), last_membership: state.membership };
        Ok(Some(SnapshotOf::<TypeConfig, _> { meta, snapshot: StateSnapshot(bytes) }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateReader {
    type SnapshotData = StateSnapshot;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, StateSnapshot>> {
        self.read().await?.ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl RaftStateMachine<TypeConfig> for GroupState {
    type SnapshotData = StateSnapshot;
    type SnapshotBuilder = StateReader;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let mut ready = entries.ready_chunks(APPLIED_TOGETHER_MAX);
        while let Some(entries) = ready.next().await {
            self.apply_all(entries.into_iter().collect::<io::Result<_>>()?).await?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> StateReader {
        StateReader { files: self.files.clone(), chosen_snapshot: Arc::clone(&self.chosen_snapshot) }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig>,
        StateSnapshot(bytes): StateSnapshot,
    ) -> io::Result<()> {
        let state = StoredState::decode(bytes.clone()).map_err(io::Error::other)?;
        if meta.last_log_id != Some(state.applied) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the last entry of the snapshot differs from the one in its metadata",
            ));
        }
        // Reject a snapshot of the wrong kind before it is written to a file, because the next start would load that
        // file.
        self.machine.check_kind(&state.content)?;

        let index = RaftIndex::new(state.applied.index());
        let files = self.files.clone();
        blocking(move || files.write(index, &bytes)).await??;
        *self.chosen_snapshot.lock() = Some(index);

        self.applied = Some(state.applied);
        self.membership = state.membership;
        self.log.history.note_snapshot(state.applied, &state.terms);
        let next_offset = state.content.next_offset();
        self.log.note_restart(RaftIndex::new(index.get() + 1), next_offset);
        self.machine.install(state.content)?;

        match &self.machine {
            // The old entries stay in the log until openraft purges it, right after this.
            Machine::Data(machine) => self.log.publish_when_replaced(machine.published_ends()),
            Machine::Metadata(_) | Machine::Coordinator(_) => self.machine.publish(index),
        }
        self.next_segment = self.segment_after_applied();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, StateSnapshot>>> {
        let reader = self.get_snapshot_builder().await;
        let error = match reader.read().await {
            Err(error) => error,
            read => return read,
        };
        let Some(applied) = self.applied else { return Err(error) };
        tracing::warn!(partition = %self.log.identity, %error, "snapshot unreadable, writing a new one");
        self.write().await?;
        advance_snapshot(&self.chosen_snapshot, RaftIndex::new(applied.index()));
        reader.read().await
    }
}

/// Chooses the snapshot at `index`, unless a later one is chosen already.
///
/// openraft postpones a purge while it replicates the entries. A clean-up in the meantime still sees these entries, and
/// may ask for an earlier snapshot, which would no longer cover the purge.
pub(crate) fn advance_snapshot(chosen: &ChosenSnapshot, index: RaftIndex) {
    let mut chosen = chosen.lock();
    *chosen = chosen.max(Some(index));
}
