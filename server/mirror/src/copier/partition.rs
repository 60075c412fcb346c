//! The copy of one partition from one leader of the source.
//!
//! A *session* begins at the committed end of the copy. It first fetches the last copied batch again, and continues
//! only if the source still has the same records. Any failure ends it, and so does a new connection or leader epoch.

use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::connections::in_flight::InFlightBudget;
use tidelog_broker::mirrors::{ChangeError, Reserved, Target, UnreadableCopy};
use tidelog_broker::removal::Removal;
use tidelog_kafka::codec::fetch::PartitionData;
use tidelog_log::LogIdentity;
use tidelog_proto::ids::Offset;
use tidelog_raft::metadata::{MirrorChange, Stop, StopCause};
use tokio::time::{Instant, timeout};

use super::error::{CopyError, Recovery};
use super::writer::{Write, Writer};
use crate::batches::{Committed, Uncopyable};
use crate::compare::{self, CompareError};
use crate::progress::SourceEnds;
use crate::run::Run;
use crate::source::Source;
use crate::source::error::{OFFSET_OUT_OF_RANGE, SourceError, check};
use crate::source::layout::SourcePartition;
use crate::source::records::{Bound, offset};

/// The pause after a failure.
const RETRY: Duration = Duration::from_millis(500);

/// The pause after a failure that is likely to last.
const SLOW_RETRY: Duration = Duration::from_secs(5);

/// A source whose log is shorter than the copy for this long has diverged. Until then, a former leader may be
/// answering.
const SHORT_MAX: Duration = Duration::from_secs(30);

/// The most reads in the search for the last copied batch. One read can skip thousands of gaps.
const SEARCH_READS_MAX: usize = 64;

/// What the copier needs to know of a partition. Any change of it ends the session.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Assignment {
    pub(super) log: LogIdentity,
    pub(super) target: Target,
    pub(super) source_partition: SourcePartition,
    /// The source's log start offset when the partition was added.
    pub(super) first_offset: Offset,
    /// How long the source keeps tombstones; `None` unless the topic is compacted.
    pub(super) tombstones_kept: Option<Duration>,
    /// Whether an operator has allowed the copy to skip deleted records, until it has caught up.
    pub(super) accepts_loss: bool,
    /// Whether the source deletes only records that its application has processed. The copy may always skip those.
    pub(super) is_transient: bool,
}

pub(super) struct Partition {
    pub(super) assignment: Assignment,
    /// Whether the source has committed records beyond those that were fetched.
    pub(super) is_behind: bool,
    /// When the partition last had its turn in a fetch; `None` before the first.
    pub(super) served_at: Option<Instant>,
    run: Arc<Run>,
    /// `None` after a failure, until `retry_at`.
    session: Option<Session>,
    retry_at: Instant,
    /// The highest leader epoch of the source that has begun a session.
    source_epoch: u32,
    /// Since when the source's log has been shorter than the copy.
    short_since: Option<Instant>,
    assigned_at: Instant,
}

struct Session {
    /// The end of the copy once all queued batches are committed.
    end: Offset,
    /// The offset of the next fetch. Below `end`, records are compared. Above it, the source has none in between.
    position: Offset,
    /// The number of the connection that has brought the first answer. Another one may lead to a restarted broker.
    connection: Option<u64>,
    writer: Writer,
}

/// Why a session ends.
enum End {
    /// The connection or the leader epoch is new, so the source may have another log. The next session checks that.
    SourceChanged,
    Failed(CopyError),
    /// The copy cannot continue at this offset without an operator. The metadata stores that, so it outlasts this
    /// leader.
    Stopped(StopCause, Offset),
}

impl From<CompareError> for End {
    fn from(error: CompareError) -> Self {
        Self::Failed(error.into())
    }
}

impl From<SourceError> for End {
    fn from(error: SourceError) -> Self {
        Self::Failed(error.into())
    }
}

impl From<Uncopyable> for End {
    fn from(error: Uncopyable) -> Self {
        match error {
            Uncopyable::Overlap(offset) => Self::Stopped(StopCause::Diverged, offset),
            _ => Self::Failed(error.into()),
        }
    }
}

impl Partition {
    pub(super) fn new(run: &Arc<Run>, assignment: Assignment) -> Self {
        Self {
            source_epoch: u32::try_from(assignment.source_partition.leader_epoch).unwrap_or(0),
            assignment,
            is_behind: true,
            served_at: None,
            run: Arc::clone(run),
            session: None,
            retry_at: Instant::now(),
            short_since: None,
            assigned_at: Instant::now(),
        }
    }

    /// Returns the offset to fetch, if the partition can take a response now.
    pub(super) fn position(&self) -> Option<Offset> {
        self.session.as_ref().filter(|session| session.writer.has_room()).map(|session| session.position)
    }

    /// Returns the writer if it has no room for another response.
    pub(super) fn busy_writer(&self) -> Option<&Writer> {
        self.session.as_ref().map(|session| &session.writer).filter(|writer| !writer.has_room())
    }

    /// Ends a session whose writer has failed, and begins one that is due.
    pub(super) async fn prepare(&mut self) {
        if let Some(error) = self.session.as_mut().and_then(|session| session.writer.failure()) {
            self.fail(&CopyError::Write(error));
        }
        if self.session.is_none() && self.retry_at <= Instant::now() {
            match self.begin().await {
                Ok(session) => self.session = Some(session),
                Err(error) => self.fail(&CopyError::LastBatch(error)),
            }
        }
    }

    /// Ends the session, reports why, and sets the time of the next attempt.
    pub(super) fn fail(&mut self, error: &CopyError) {
        let pause = match error.recovery() {
            Recovery::Retry => RETRY,
            Recovery::RetryLater => RETRY + SLOW_RETRY,
            Recovery::Operator => SLOW_RETRY,
        };
        self.session = None;
        self.retry_at = Instant::now() + pause;
        self.run.progress.note_problem(self.assignment.log, error.to_problem());
    }

    /// Takes the answer to a fetch that was sent at `asked_at`. Returns whether the position has moved.
    pub(super) async fn take(
        &mut self,
        answer: &PartitionData,
        asked_at: Instant,
        connection: u64,
        source: &mut Source,
        budget: &InFlightBudget,
    ) -> bool {
        let Some(mut session) = self.session.take() else { return false };
        let before = session.position;
        let is_first = session.connection.is_none();

        let outcome = if *session.connection.get_or_insert(connection) != connection {
            Err(End::SourceChanged)
        } else if answer.error_code == OFFSET_OUT_OF_RANGE {
            self.relocate(&mut session, source).await
        } else {
            self.advance(&mut session, answer, is_first, asked_at, budget).await
        };
        let has_moved = session.position != before;

        match outcome {
            Ok(()) => self.session = Some(session),
            Err(End::SourceChanged) => {}
            Err(End::Failed(error)) => self.fail(&error),
            Err(End::Stopped(cause, offset)) => {
                let SourcePartition { topic, partition, .. } = &self.assignment.source_partition;
                tracing::warn!(mirror = %self.run.changes.name, %topic, partition, ?cause, %offset, "copy stopped");
                if let Err(error) = self.set_stop(Some(Stop { cause, offset, is_accepted: false })).await {
                    self.fail(&CopyError::StopNotStored { offset, error });
                }
                self.retry_at = Instant::now() + SLOW_RETRY;
            }
        }
        has_moved
    }

    /// Begins a session at the last copied batch, so that the first response can be compared with the copy.
    async fn begin(&mut self) -> Result<Session, UnreadableCopy> {
        let Assignment { target, first_offset, .. } = &self.assignment;
        let node = self.run.node();
        let end = target.offsets().end;

        // A new leader does not know how long the copy has been behind, so it takes the age of the last batch.
        if self.run.progress.partition(self.assignment.log, |progress| progress.first_age.is_none()) {
            let age_ms =
                target.last_copy_ms(node).await.map(|copied_ms| node.clock().now_ms().saturating_sub(copied_ms));
            let age = Duration::from_millis(age_ms.and_then(|age| u64::try_from(age).ok()).unwrap_or(0));
            self.run
                .progress
                .partition(self.assignment.log, |it| it.first_age = Some(age.saturating_sub(it.led_since.elapsed())));
        }

        let position = self.last_batch(end).await?.unwrap_or(end).max(*first_offset);
        Ok(Session { end, position, connection: None, writer: Writer::start(&self.run, target.clone(), *first_offset) })
    }

    /// Finds the first offset of the last batch with records. Gaps may follow it, so each read goes twice as far back.
    async fn last_batch(&self, end: Offset) -> Result<Option<Offset>, UnreadableCopy> {
        let target = &self.assignment.target;
        let start = target.offsets().start.max(self.assignment.first_offset);
        let mut searched_from = end;
        let mut distance = 1_u64;
        for _ in 0..SEARCH_READS_MAX {
            if searched_from <= start {
                break;
            }
            let from = Offset::new(searched_from.get().saturating_sub(distance)).max(start);
            let batches = target.read(self.run.node(), from..searched_from).await?.batches;
            if let Some(last) = batches.iter().rfind(|batch| batch.header().record_count() > 0) {
                return Ok(Some(last.header().base_offset().max(start)));
            }
            searched_from = batches.first().map_or(from, |gap| gap.header().base_offset().min(from));
            distance = distance.saturating_mul(2);
        }
        Ok(None)
    }

    /// Handles a position that is outside the source's log. Moves it to the log's start if the copy may skip the
    /// records before that; otherwise ends the session.
    async fn relocate(&mut self, session: &mut Session, source: &mut Source) -> Result<(), End> {
        let Assignment { source_partition, first_offset, accepts_loss, .. } = &self.assignment;
        let start = source.bound(source_partition, Bound::Start).await?;
        let needed = session.end.max(*first_offset);
        if start > needed && !accepts_loss && !self.assignment.is_transient {
            return Err(End::Stopped(StopCause::RecordsDeleted, needed));
        }
        if start > session.position {
            session.position = start;
            return Ok(());
        }

        let end = source.bound(source_partition, Bound::End).await?;
        if end < needed && self.short_since.get_or_insert_with(Instant::now).elapsed() >= SHORT_MAX {
            return Err(End::Stopped(StopCause::Diverged, end));
        }
        Err(self.shorter(end, needed))
    }

    /// Notes that the source ends before the copy. A former leader may have answered, so this also asks for a new
    /// layout.
    fn shorter(&self, source_end: Offset, end: Offset) -> End {
        self.run.layout_is_outdated.notify_one();
        self.run.progress.partition(self.assignment.log, |progress| progress.may_have_diverged = true);
        End::Failed(CopyError::SourceShorter { source_end, end })
    }

    /// Compares the records of an answer that the copy has already, and appends the others.
    async fn advance(
        &mut self,
        session: &mut Session,
        answer: &PartitionData,
        is_first: bool,
        asked_at: Instant,
        budget: &InFlightBudget,
    ) -> Result<(), End> {
        check("read", answer.error_code).inspect_err(|_| self.run.layout_is_outdated.notify_one())?;
        let Some(end) = offset(answer.high_watermark) else { return Ok(()) };
        let source_ends =
            SourceEnds { at: asked_at, stable_end: offset(answer.last_stable_offset).unwrap_or(end), end };

        let mut found = Committed::read(answer, session.position)?;
        if found.leader_epoch > self.source_epoch {
            self.source_epoch = found.leader_epoch;
            if !is_first {
                return Err(End::SourceChanged);
            }
        }
        self.is_behind = found.next_offset < source_ends.stable_end;

        let Assignment { log, target, tombstones_kept, .. } = &self.assignment;
        if session.position < session.end {
            let offsets = session.position..session.end;
            let compared =
                compare::with_copy(self.run.node(), target, found, offsets, tombstones_kept.is_some()).await?;
            if let Some((offset, _)) = compared.difference {
                return Err(End::Stopped(StopCause::Diverged, offset));
            }
            session.position = compared.next_offset;
            found = Committed::read(answer, session.position)?;
        }
        if end < session.end {
            return Err(self.shorter(end, session.end));
        }
        if session.position < session.end {
            return Ok(());
        }

        self.short_since = None;
        // After an empty response, the position may lie within a batch of the source, which a gap must not overlap.
        if found.next_offset > session.position || session.position == session.end || session.position == end {
            self.append(session, found, offset(answer.log_start_offset), budget).await?;
        }

        let copied = target.offsets().end;
        let level_at = self.run.progress.partition(*log, |progress| {
            progress.note(source_ends, copied);
            progress.level_at(copied)
        });
        if self.assignment.accepts_loss && level_at >= Some(self.assigned_at) {
            self.set_stop(None).await.map_err(|error| End::Failed(CopyError::StopNotCleared(error)))?;
        }
        Ok(())
    }

    /// Hands new batches to the writer, with the source's log start offset if the copy follows it.
    async fn append(
        &self,
        session: &mut Session,
        found: Committed,
        source_start: Option<Offset>,
        budget: &InFlightBudget,
    ) -> Result<(), End> {
        let Assignment { target, first_offset, accepts_loss, source_partition, .. } = &self.assignment;
        let node = self.run.node();
        if found.has_holes && !accepts_loss && session.end > *first_offset && self.may_lack_tombstones() {
            return Err(End::Stopped(StopCause::TombstonesDeleted, session.end));
        }

        let source_start = source_start.filter(|_| !self.run.changes.definition.has_own_retention);
        let moves_start = target.offsets().start < *first_offset
            || source_start.is_some_and(|start| target.next_start(node, start).is_some());
        let next_offset = found.next_offset;
        let batches = found.dense(session.end)?;
        if batches.is_empty() && !moves_start {
            return Ok(());
        }

        if let Err(refusal) = target.check_space(node) {
            // Keep following the source's deletions, because nothing else frees the space of a copy.
            if let Some(start) = source_start.and_then(|start| target.next_start(node, start)) {
                drop(timeout(SLOW_RETRY, target.group.copy_log_start(start, true)).await);
            }
            return Err(End::Failed(CopyError::DiskFull { message: refusal.message }));
        }

        let lost = session.position.get().saturating_sub(session.end.max(*first_offset).get());
        if lost > 0 {
            node.plane.metrics.removed(Removal::NotMirrored, lost);
            tracing::warn!(topic = %source_partition.topic, partition = source_partition.partition, lost, resumed_at = %session.position, "deleted offsets passed");
        }

        session.writer.send(Write { batches: Reserved::new(batches, budget).await, source_start }).await;
        session.end = next_offset;
        session.position = next_offset;
        Ok(())
    }

    /// Checks whether the copy has been behind for longer than the source keeps its tombstones.
    fn may_lack_tombstones(&self) -> bool {
        let Assignment { log, target, tombstones_kept, .. } = &self.assignment;
        let behind = self.run.progress.partition(*log, |it| {
            it.level_at(target.offsets().end)
                .map(|at| at.elapsed())
                .or(it.first_age.map(|age| age + it.led_since.elapsed()))
        });
        behind.zip(*tombstones_kept).is_some_and(|(behind, kept)| behind > kept)
    }

    async fn set_stop(&self, stop: Option<Stop>) -> Result<(), ChangeError> {
        let LogIdentity { topic_id, partition } = self.assignment.log;
        self.run.changes.propose(MirrorChange::SetStop { topic_id, partition, stop }).await
    }
}
