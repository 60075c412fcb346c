//! The state that a consumer group member keeps when it reconnects to the coordinator.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::api::{FieldError, v1};
use tidelog_proto::error_code::ErrorCode;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::commands::{Command, Commits, PendingCommit};
use super::membership::{AutoCommit, GroupSettings, Membership};
use super::rebalance_events::{Rebalance, Revocation};
use super::staged::StagedOffsets;
use crate::consumer::commit_position::PartitionLease;
use crate::consumer::shared::{ConsumerShared, wake_reader};
use crate::session_thread::Stall;
use crate::{AssignedPartition, BrokerError, CallError, CommitError, events};

/// How long a member waits for the group to store its start offsets: before its first record, and when it closes. The
/// fetcher leaves a silent leader within this time.
const STARTS_AWAITED: Duration = Duration::from_secs(10);

/// The state of a group member, which persists across reconnections to the coordinator.
pub(crate) struct Member {
    pub(crate) shared: Arc<ConsumerShared>,
    pub(crate) settings: GroupSettings,
    pub(crate) commands: mpsc::Receiver<Command>,
    pub(crate) membership: Membership,
    /// The member's id. A new one is chosen after the group has removed the member, and in [`Member::lose`].
    pub(crate) id: String,
    /// The id before `id`, if the member has had one.
    pub(crate) former_id: Option<String>,
    /// Whether the member has joined the group.
    pub(crate) is_member: bool,
    /// Whether the application commits offsets in transactions.
    pub(crate) has_staged: bool,
    /// When the session expires; `None` without a session.
    pub(crate) alive_until: Option<Instant>,
    /// The deadline for leaving the group; `None` until the consumer is closed or dropped.
    pub(crate) leave_until: Option<Instant>,
    /// Until when the member waits for start offsets; `None` if it does not wait.
    pub(crate) starts_awaited_until: Option<Instant>,
    /// The commits that are waiting to be sent or answered, oldest first.
    pub(crate) waiting: VecDeque<PendingCommit>,
    /// The channel for rebalance events, if the application listens for them.
    pub(crate) listener: Option<mpsc::Sender<Rebalance>>,
    pub(crate) commits: Commits,
    /// The last error of a session or a commit; `None` if the member has received an assignment since.
    pub(crate) last_error: Option<CallError>,
    /// Whether the coordinator has refused a commit of the leaving member.
    pub(crate) is_last_commit_refused: bool,
    /// Whether the leaving member has completed its last commit. Progress may still change afterwards, because the
    /// fetcher resolves start positions and skips filtered records, but the application has no part in it.
    pub(crate) has_committed_last: bool,
    pub(crate) stall: Stall,
}

impl Member {
    /// Checks whether the member must let its session expire, because the application has stalled.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stall.is_stalled() && self.leave_until.is_none()
    }

    /// Waits until it is time to try the coordinator again. Returns false if the task should end instead.
    pub(crate) async fn wait(&mut self, next_try: Instant) -> bool {
        loop {
            let now = Instant::now();
            if self.alive_until.is_some_and(|until| until <= now) {
                self.lose();
            }
            if self.leave_until.is_some_and(|until| until <= now) {
                return false;
            }
            tokio::select! {
                () = sleep_until(next_try) => return true,
                () = sleep_until(self.alive_until.unwrap_or(next_try)) => {}
                command = self.commands.recv(), if self.leave_until.is_none() => self.handle_command(command),
            }
        }
    }

    /// Handles a command; `None` means that the consumer was dropped.
    pub(crate) fn handle_command(&mut self, command: Option<Command>) {
        match command {
            Some(Command::Commit(commit)) => {
                self.waiting.retain(|waiting| !waiting.reply.is_closed());
                self.waiting.push_back(commit);
            }
            Some(Command::Listen(listener)) => {
                self.listener = Some(listener);
                self.send_assigned(self.membership.assigned());
            }
            // Sending a reply fails only if the caller has stopped waiting.
            Some(Command::Stage(reply)) => drop(reply.send(self.stage())),
            Some(Command::Rewind(reply)) => {
                self.membership.rewind(&mut self.shared.state.lock().fetcher);
                self.shared.wake.notify_one();
                let _ = reply.send(());
            }
            Some(Command::Leave) => {
                self.leave_until = Some(Instant::now() + self.commits.request_timeout);
                self.starts_awaited_until = Some(Instant::now() + STARTS_AWAITED.min(self.commits.request_timeout / 2));
            }
            // The fetcher of a dropped consumer has stopped, and resolves no more start positions.
            None => {
                self.leave_until = Some(Instant::now() + self.commits.request_timeout);
                self.starts_awaited_until = None;
            }
        }
    }

    /// Checks whether the member still waits for the group to store its start offsets, and otherwise lets the consumer
    /// return records. Without such an offset, the next member would resolve the start anew, and could skip records.
    pub(crate) fn awaits_starts(&mut self) -> bool {
        let Some(until) = self.starts_awaited_until else { return false };
        let mut state = self.shared.state.lock();
        if Instant::now() < until && !self.membership.without_start(&state.fetcher).is_empty() {
            return true;
        }
        state.holds_records_back = false;
        wake_reader(state);
        // A closing member may still get more partitions.
        if self.leave_until.is_none() {
            self.starts_awaited_until = None;
        }
        false
    }

    /// Returns the offsets for a transaction; `None` if the member has lost records that the application has taken.
    ///
    /// The member has held each of these partitions since it read the records. So the newest epoch is that of the read
    /// for all of them, and the coordinator refuses the offsets if one partition has had another owner since.
    fn stage(&mut self) -> Option<StagedOffsets> {
        self.has_staged = true;
        let _leases_need_the_lock = self.shared.state.lock();
        let lease = |progress| PartitionLease::new(Arc::clone(progress), &self.shared.member_wake);
        let offsets = self.membership.taken()?.into_iter().map(|(key, progress, next)| (key, lease(progress), next));
        Some(StagedOffsets {
            group_id: self.settings.group_id.clone(),
            member_id: self.id.clone(),
            epoch: self.membership.epoch,
            offsets: offsets.collect(),
            metadata: self.settings.offset_metadata.clone(),
            returned: self.shared.input.lock().returned(),
            shared: Arc::clone(&self.shared),
        })
    }

    pub(crate) fn send_assigned(&self, partitions: Vec<AssignedPartition>) {
        if !partitions.is_empty() {
            self.send_event(Rebalance::Assigned { partitions, epoch: self.membership.epoch });
        }
    }

    /// Sends an event to the application, if it has registered a listener and the listener's queue has room.
    fn send_event(&self, rebalance: Rebalance) {
        if let Some(listener) = &self.listener {
            drop(listener.try_send(rebalance));
        }
    }

    /// Applies an assignment.
    pub(crate) fn assign(&mut self, assignment: &v1::GroupAssignment) -> Result<(), FieldError> {
        if self.leave_until.is_none() {
            self.last_error = None;
        }
        let mut state = self.shared.state.lock();
        state.lacks_coordinator = false;
        let is_first = self.membership.is_empty() && self.leave_until.is_none();
        let changes = self.membership.take(assignment, &mut state.fetcher, &self.settings)?;
        if is_first {
            state.holds_records_back = true;
            self.starts_awaited_until = Some(Instant::now() + STARTS_AWAITED);
        }
        let (revoked, progress): (Vec<_>, Vec<_>) = changes.revoked.into_iter().unzip();
        let listened = self.listener.is_some() && !revoked.is_empty();
        let hold = |progress| PartitionLease::new(progress, &self.shared.member_wake);
        let revocation =
            listened.then(|| Revocation::new(revoked, progress.into_iter().map(hold).collect(), self.commits.clone()));
        // The lock keeps the consumer from returning a record of a new partition before its event is queued.
        revocation.into_iter().for_each(|revocation| self.send_event(Rebalance::Revoked(revocation)));
        self.send_assigned(changes.assigned);
        drop(state);
        self.shared.wake.notify_one();
        Ok(())
    }

    /// Drops all partitions after the session has expired or failed, because the group may have reassigned them.
    /// Reports them to the application as lost.
    pub(crate) fn lose(&mut self) {
        let lost = self.membership.assigned();
        let mut state = self.shared.state.lock();
        // An application without a listener cannot know that it would have to pause the partitions again.
        if self.listener.as_ref().is_none_or(mpsc::Sender::is_closed) {
            state.fetcher.keep_pauses();
        }
        let uncommitted = self.membership.lose(&mut state.fetcher);
        drop(state);
        self.shared.set_alive(None);
        // Offsets of a transaction may be in flight. Under the same id, the group would still take them after it has
        // assigned their partitions again, at the old offsets.
        if self.has_staged && !uncommitted.is_empty() {
            self.change_id();
        }
        if !lost.is_empty() || !uncommitted.is_empty() {
            self.warn_of_loss(lost.len());
        }
        // Store these only now: while the session seems alive, the consumer would clear them.
        if !self.has_committed_last {
            self.shared.state.lock().lost.extend(uncommitted);
        }
        if !lost.is_empty() {
            self.send_event(Rebalance::Lost(lost));
        }
        self.shared.wake.notify_one();
        self.alive_until = None;
        if self.waiting.iter().any(|waiting| waiting.offsets.is_none()) {
            self.membership.take_lost();
        }
        for waiting in self.waiting.drain(..) {
            waiting.answer(Err(CommitError::Fenced));
        }
    }

    fn warn_of_loss(&self, partitions: usize) {
        let cause = match &self.last_error {
            _ if self.is_stalled() => {
                "the application has blocked its runtime for longer than stall_timeout".to_owned()
            }
            Some(error) => error.to_string(),
            None => "the coordinator has confirmed no heartbeat within session_timeout".to_owned(),
        };
        events::session_lost(self.settings.group_id.as_str(), partitions, &cause);
    }

    /// Makes the next session join the group as a new member.
    pub(crate) fn change_id(&mut self) {
        self.is_member = false;
        self.former_id = Some(std::mem::replace(&mut self.id, new_member_id()));
    }

    /// Returns the result of closing the consumer: an error if progress that should be committed automatically is not.
    pub(crate) fn last_commit(self) -> Result<(), CallError> {
        let has_lost = !self.shared.state.lock().lost.iter().all(|lost| self.membership.covers(lost));
        let is_committed = !has_lost && !self.is_last_commit_refused && !self.has_uncommitted();
        if is_committed || self.settings.auto_commit == AutoCommit::Off {
            return self.check_starts();
        }
        let address = self.commits.addresses.to_string();
        let after = self.commits.request_timeout;
        Err(match self.last_error {
            Some(error) => error,
            None if has_lost => {
                let message = "the member's session expired before its last records were committed";
                CallError::Refused { address, error: BrokerError::of_code(ErrorCode::UnknownMemberId, message) }
            }
            None => CallError::TimedOut { address, after },
        })
    }

    /// Fails if the member leaves a partition for which the group has no start offset.
    fn check_starts(&self) -> Result<(), CallError> {
        let partitions = self.membership.without_start(&self.shared.state.lock().fetcher);
        let Some(AssignedPartition { topic, partition }) = partitions.first() else { return Ok(()) };
        let others = if partitions.len() > 1 { format!(" and {} more", partitions.len() - 1) } else { String::new() };
        let message = format!(
            "the group has no start offset for {topic}/{partition}{others}, because a leader has not answered; a member \
             that starts at the end would skip records there, so start the next one at the first record or at a time"
        );
        let error = BrokerError::of_code(ErrorCode::LeaderNotAvailable, message);
        Err(CallError::Refused { address: self.commits.addresses.to_string(), error })
    }

    fn has_uncommitted(&self) -> bool {
        !self.has_committed_last && self.membership.has_uncommitted()
    }

    /// Extends the session to `until`. Before then, the group will not reassign this member's partitions.
    pub(crate) fn extend_session(&mut self, until: Instant) {
        self.alive_until = self.alive_until.max(Some(until));
        self.shared.set_alive(self.alive_until);
    }
}

pub(super) fn new_member_id() -> String {
    format!("{:032x}", fastrand::u128(..))
}
