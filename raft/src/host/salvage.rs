//! Makes a damaged replica open again with its intact entries, once an operator has accepted the loss of the rest.
//!
//! A replica needs a log, a snapshot of what precedes the log, a purge mark at that snapshot, and a vote. Each is kept
//! if it is intact, and otherwise derived from the others. The replica must then continue as the only voter.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_log::data_dir::DataDir;
use tidelog_log::environment::Environment;
use tidelog_log::{Log, LogConfig, LogIdentity, Salvage};
use tidelog_proto::frame::Frame;
use tidelog_proto::ids::{Offset, RaftIndex, RaftTerm};
use tidelog_state::ReplicaId;
use tidelog_state::coordinator::CoordinatorState;
use tidelog_state::tier::TierState;
use tokio::sync::oneshot;

use super::{Host, HostError, close_on_error};
use crate::consensus::term_starts::TermStarts;
use crate::consensus::type_config::{CommittedLeaderId, LogId, StoredMembership};
use crate::journal::hard_state::{PurgeMark, Vote};
use crate::journal::{self, SaveError, SubmitError};
use crate::metadata_group::MetadataGroup;
use crate::partition::group::GroupKind;
use crate::replica::Bootstrap;
use crate::snapshot::files::StateFiles;
use crate::snapshot::format::{DataContent, StateContent, StoredState};
use crate::tasks::blocking;

/// What a replica would keep and lose.
#[derive(Debug)]
pub struct Survey {
    log: Salvage,
    files: StateFiles,
    /// The newest snapshot from which the log continues.
    snapshot: Option<StoredState>,
    /// The first entry that can be applied.
    start: RaftIndex,
    /// Whether the journal knows of committed entries that the log lacks.
    ends_early: bool,
    /// The objects in the store, if the partition has any that it can continue with.
    objects: Option<TierState>,
}

impl Survey {
    /// Returns the offsets of the records that are kept, with those that only the object store has.
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        let local = self.local_offsets();
        match &self.objects {
            Some(objects) if self.continues_from_objects() => objects.log_start..objects.covered_end(),
            Some(objects) => objects.log_start.min(local.start)..local.end,
            None => local,
        }
    }

    /// Checks whether the log has no records, or a gap separates them from the objects. The replica is then set aside,
    /// and the partition restored from its objects, because readers and uploads cannot pass a gap.
    fn continues_from_objects(&self) -> bool {
        let local = self.local_offsets();
        self.objects.as_ref().is_some_and(|objects| local.is_empty() || objects.covered_end() < local.start)
    }

    fn local_offsets(&self) -> Range<Offset> {
        let offsets = self.log.offsets();
        match self.snapshot.as_ref().map(|snapshot| &snapshot.content) {
            Some(StateContent::Data(content)) if offsets.is_empty() => {
                let end = offsets.end.max(content.high_watermark);
                end..end
            }
            Some(StateContent::Data(content)) => offsets.start.max(content.log_start_offset)..offsets.end,
            _ => offsets,
        }
    }

    /// Notes the objects of the newest manifest. The copy of a compacted log counts only if no record is left.
    fn add_objects(&mut self, objects: Option<TierState>) {
        let is_empty = self.local_offsets().is_empty();
        self.objects = objects.filter(|it| !it.rows.is_empty() && (is_empty || !it.is_copy));
    }

    /// Returns the term and the index of the last entry that is kept.
    #[must_use]
    pub fn last_entry(&self) -> (RaftTerm, RaftIndex) {
        let in_log = (self.log.last_term(), RaftIndex::new(self.log.indexes().end.get().saturating_sub(1)));
        let in_snapshot = self.snapshot.as_ref().map(mark_of).map(|mark| (mark.term, mark.index));
        in_snapshot.map_or(in_log, |in_snapshot| in_snapshot.max(in_log))
    }

    /// Checks whether neither an entry nor a snapshot is left.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.snapshot.is_none() && self.log.indexes().end == RaftIndex::ZERO
    }

    /// Checks whether the oldest records are lost.
    #[must_use]
    pub fn loses_start(&self) -> bool {
        (self.log.loses_start() || self.log.offsets().end < self.local_offsets().end) && self.objects.is_none()
    }

    /// Checks whether entries after the last intact one may be lost.
    #[must_use]
    pub fn may_lose_end(&self) -> bool {
        self.log.may_lose_end() || self.ends_early || self.offsets().end < self.local_offsets().end
    }

    /// Checks whether the state before the first entry is lost: that of queues and producers, or of consumer groups.
    #[must_use]
    pub fn loses_state(&self) -> bool {
        self.snapshot.is_none() && self.start > RaftIndex::ZERO && !self.continues_from_objects()
    }
}

/// Examines a replica that is not open, and changes no record. Blocks on the disk.
///
/// # Errors
/// An I/O error, or a file of a later release.
pub fn survey(environment: &Arc<dyn Environment>, data_dir: &Path, identity: LogIdentity) -> io::Result<Survey> {
    let dir = identity.dir(data_dir);
    let files = StateFiles::open(Arc::clone(environment), &dir)?;
    let mut snapshot = newest_snapshot(&files, RaftIndex::new(u64::MAX))?;
    loop {
        let applied_end = snapshot.as_ref().map_or(RaftIndex::ZERO, |snapshot| mark_of(snapshot).index.next());
        let log = Salvage::plan(Arc::clone(environment), &dir, identity, applied_end)?;
        let Range { start, end } = log.indexes();
        // A snapshot beyond the log would replace it. That keeps most, unless the log has records.
        if !log.offsets().is_empty() && applied_end > end {
            snapshot = newest_snapshot(&files, end)?;
            continue;
        }
        let snapshot = snapshot.filter(|_| applied_end >= start);
        return Ok(Survey { log, files, snapshot, start, ends_early: false, objects: None });
    }
}

/// Reads the newest intact snapshot below `end`.
fn newest_snapshot(files: &StateFiles, end: RaftIndex) -> io::Result<Option<StoredState>> {
    for index in files.list()?.into_iter().rev().filter(|index| *index < end) {
        let bytes = match files.read(index) {
            Err(error) if error.is_damage() => continue,
            read => read.map_err(io::Error::other)?.unwrap_or_default(),
        };
        match StoredState::decode(Bytes::from(bytes)) {
            Ok(snapshot) => return Ok(Some(snapshot)),
            Err(error) if error.is_of_later_release() => return Err(io::Error::other(error)),
            Err(_) => {}
        }
    }
    Ok(None)
}

fn mark_of(snapshot: &StoredState) -> PurgeMark {
    let applied = snapshot.applied;
    PurgeMark { term: RaftTerm::new(**applied.committed_leader_id()), index: RaftIndex::new(applied.index()) }
}

/// Replaces the damaged journal of a stopped broker by an empty one. That is safe only if its cluster has no other
/// broker. [`Host::restore_vote`] must follow for each replica.
///
/// # Errors
/// The directory is in use, or an I/O error.
pub fn discard_votes(environment: &dyn Environment, data_dir: &Path) -> Result<(), HostError> {
    let _locked = DataDir::open(environment, data_dir).map_err(HostError::DataDir)?;
    journal::replace(environment, data_dir).map_err(|error| HostError::Io { path: data_dir.to_owned(), error })
}

impl Host {
    /// See [`survey`]. The log first gets the entries that only the append journal has. `objects` are those of the
    /// partition's newest manifest.
    ///
    /// # Errors
    /// An I/O error, or a file of a later release.
    pub async fn survey(&self, identity: LogIdentity, objects: Option<TierState>) -> io::Result<Survey> {
        let environment = Arc::clone(&self.environment);
        let data_dir = self.path().to_owned();
        let append_journal = self.append_journal().clone();
        let mut survey = blocking(move || {
            if let Err(error) = append_journal.complete(identity) {
                tracing::warn!(partition = %identity, %error, "damaged replica lacks its newest entries");
            }
            survey(&environment, &data_dir, identity)
        })
        .await??;
        let committed = self.hard_states.get(identity).committed;
        survey.ends_early = committed.is_some_and(|committed| committed >= survey.log.indexes().end);
        survey.add_objects(objects);
        Ok(survey)
    }

    /// Gives up what is damaged in a replica that is not open. `kind` is `None` for the metadata, which cannot continue
    /// without their state. After a failure, the call can be repeated.
    ///
    /// # Errors
    /// Too little is left, or an I/O error.
    pub async fn salvage(
        &self,
        identity: LogIdentity,
        kind: Option<GroupKind>,
        objects: Option<TierState>,
    ) -> io::Result<()> {
        let survey = self.survey(identity, objects).await?;
        if survey.continues_from_objects() {
            return self.quarantine(identity).await.map(drop).map_err(io::Error::other);
        }
        let is_empty = survey.is_empty();
        if (survey.loses_state() || is_empty) && kind.is_none() {
            return Err(io::Error::other("the oldest entries and every snapshot of them are lost"));
        }
        let last_term = survey.last_entry().0;
        let append_journal = self.append_journal().clone();
        let (files, snapshot) = blocking(move || {
            survey.log.apply()?;
            let config = LogConfig::default();
            let log = match Log::open_journaled(&append_journal, identity, config.clone()) {
                Err(error) if error.is_damage() => Log::seal_damaged(&append_journal, identity, config.clone())
                    .and_then(|()| Log::open_journaled(&append_journal, identity, config)),
                opened => opened,
            }
            .map_err(io::Error::other)?;
            let snapshot = first_snapshot(&survey, &log, kind)?;
            log.writer.close().map_err(io::Error::other)?;
            if let Some(snapshot) = &snapshot {
                survey.files.write(mark_of(snapshot).index, &snapshot.encode())?;
            }
            Ok::<_, io::Error>((survey.files, snapshot))
        })
        .await??;
        let mark = snapshot.as_ref().map(mark_of);
        let others = move || {
            let all = files.list()?;
            files.remove(all.into_iter().filter(|index| mark.is_none_or(|mark| mark.index != *index)))
        };
        blocking(others).await??;
        // An empty log must have no vote, or it would count as lost again.
        self.save_hard_state(identity, mark, (!is_empty).then_some(last_term)).await
    }

    /// Checks whether damage keeps the replica of the metadata group from opening. It must not be open.
    ///
    /// # Errors
    /// It fails to open for another reason.
    pub async fn is_metadata_damaged(&self) -> Result<bool, HostError> {
        let mut parts = match self.open_metadata_log().await {
            Err(error) if error.is_lost() => return Ok(true),
            parts => parts?,
        };
        parts.founding = Bootstrap::Learner;
        match close_on_error(parts.handle.clone(), MetadataGroup::open(parts)).await {
            Ok(group) => Ok(group.close().await.is_err()),
            Err(error) if error.is_lost() => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Derives the vote and the purge mark of a replica that has none, after [`discard_votes`].
    ///
    /// # Errors
    /// An I/O error.
    pub async fn restore_vote(&self, identity: LogIdentity) -> io::Result<()> {
        if self.hard_states.get(identity).vote.is_some() {
            return Ok(());
        }
        let survey = self.survey(identity, None).await?;
        let term = survey.last_entry().0;
        let start = survey.start;
        // Without a snapshot, the mark makes the replica report its lost state.
        let before_start = PurgeMark { term, index: RaftIndex::new(start.get().saturating_sub(1)) };
        let mark = survey.snapshot.as_ref().map_or(before_start, mark_of);
        self.save_hard_state(identity, (start > RaftIndex::ZERO).then_some(mark), (!survey.is_empty()).then_some(term))
            .await
    }

    /// Replaces what the journal has about a replica. The vote is kept if it is at least of `last_term`.
    async fn save_hard_state(
        &self,
        identity: LogIdentity,
        mark: Option<PurgeMark>,
        last_term: Option<RaftTerm>,
    ) -> io::Result<()> {
        let journal = self.journal.handle();
        let stored = self.hard_states.get(identity);
        // Only a removal lowers the purge mark and the committed index.
        saved(|completion| journal.remove(identity, completion)).await?;
        self.hard_states.remove(identity);
        if let Some(mark) = mark {
            saved(|completion| journal.save_purged(identity, mark, completion)).await?;
            self.hard_states.change(identity, |state| state.purged = Some(mark));
        }
        let Some(last_term) = last_term else { return Ok(()) };
        let own = Vote { term: last_term, replica: ReplicaId::new(self.me.identity.broker_id, 0), committed: false };
        let vote = stored.vote.filter(|vote| vote.term >= last_term).unwrap_or(own);
        saved(|completion| journal.save_vote(identity, vote, completion)).await?;
        self.hard_states.change(identity, |state| state.vote = Some(vote));
        Ok(())
    }
}

/// Returns the snapshot from which the salvaged `log` continues; `None` if the log has every entry.
fn first_snapshot(survey: &Survey, log: &Log, kind: Option<GroupKind>) -> io::Result<Option<StoredState>> {
    let mut snapshot = match survey.snapshot.clone() {
        Some(snapshot) => snapshot,
        None if survey.loses_state() => empty_snapshot(survey, log, kind)?,
        None => return Ok(None),
    };
    if let StateContent::Data(content) = &mut snapshot.content {
        content.log_start_offset = survey.local_offsets().start.min(content.high_watermark);
    }
    Ok(Some(snapshot))
}

/// Returns a snapshot without any state, just before the first entry of the log.
fn empty_snapshot(survey: &Survey, log: &Log, kind: Option<GroupKind>) -> io::Result<StoredState> {
    let end = log.reader.end_index();
    let first = match survey.start < end {
        true => log.reader.read_entries(survey.start, survey.start.next(), u64::MAX).map_err(io::Error::other)?.pop(),
        false => None,
    };
    let high_watermark = first.as_ref().map_or(log.reader.log_end_offset(), Frame::base_offset);
    let term = first.map_or(survey.log.last_term(), |first| first.stamp().term);
    let content = match kind {
        Some(GroupKind::ConsumerGroups) => StateContent::Coordinator(CoordinatorState::default()),
        _ => StateContent::Data(DataContent {
            high_watermark,
            tier: Arc::new(survey.objects.clone().unwrap_or_default()),
            ..DataContent::empty()
        }),
    };
    Ok(StoredState {
        applied: LogId::new(CommittedLeaderId::new(term.get()), survey.start.get() - 1),
        membership: StoredMembership::default(),
        terms: TermStarts::default(),
        content,
    })
}

type Completion = Box<dyn FnOnce(Result<(), SaveError>) + Send>;

/// Submits a request to the journal, and waits until it is durable.
async fn saved(submit: impl FnOnce(Completion) -> Result<(), SubmitError>) -> io::Result<()> {
    let (sender, outcome) = oneshot::channel();
    submit(Box::new(move |outcome| drop(sender.send(outcome)))).map_err(io::Error::other)?;
    outcome.await.map_err(io::Error::other)?.map_err(io::Error::other)
}
