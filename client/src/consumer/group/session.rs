//! A group member's stream to its coordinator, which carries heartbeats, commits and assignments.

use std::collections::VecDeque;
use std::time::Duration;

use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{Status, Streaming};

use super::commands::PendingCommit;
use super::member::Member;
use super::membership::{AutoCommit, Membership, ToCommit};
use crate::events::{self, Reminder};
use crate::{BrokerError, CallError, CommitError};

/// The maximum number of offsets in one commit. A commit must fit into one entry of the coordinator's log.
const OFFSETS_MAX: usize = 5_000;

/// About what an offset without metadata takes in that entry.
const OFFSET_BYTES: usize = 48;

/// Returns how many offsets with this metadata fit into one commit.
pub(super) const fn offsets_max(metadata: &str) -> usize {
    OFFSETS_MAX * OFFSET_BYTES / (OFFSET_BYTES + metadata.len())
}

/// A stream to the coordinator.
pub(crate) struct Session {
    /// The address of the coordinator.
    address: String,
    requests: mpsc::Sender<v1::JoinRequest>,
    /// When each unanswered heartbeat was sent, keyed by its sequence number.
    heartbeats: VecDeque<(u64, Instant)>,
    next_sequence: u64,
    /// The heartbeat interval that the coordinator sends with each assignment; `None` before the first assignment.
    heartbeat_interval: Option<Duration>,
    heartbeat_due: Instant,
    commit_due: Instant,
    pub(crate) committing: Option<Committing>,
    /// When the member requested to join.
    opened: Instant,
    /// Whether a request could not be sent.
    is_stuck: bool,
    /// Whether the coordinator refused an automatic commit. The flag prevents an immediate retry.
    refused: bool,
    refusal_reminder: Reminder,
}

/// A commit in flight.
pub(crate) struct Committing {
    sequence: u64,
    offsets: Vec<ToCommit>,
    pub(crate) waiting: Vec<PendingCommit>,
}

impl Session {
    /// Creates a session that sends through `requests`. `opened` is when the member requested to join.
    pub(crate) fn new(
        member: &Member,
        address: String,
        requests: mpsc::Sender<v1::JoinRequest>,
        opened: Instant,
    ) -> Self {
        Self {
            address,
            requests,
            heartbeats: VecDeque::new(),
            next_sequence: 0,
            heartbeat_interval: None,
            heartbeat_due: opened + member.settings.session_timeout,
            commit_due: opened + member.settings.auto_commit_interval,
            committing: None,
            opened,
            is_stuck: false,
            refused: false,
            refusal_reminder: Reminder::default(),
        }
    }

    /// Runs until the member has left the group or the stream ends.
    pub(crate) async fn run(
        &mut self,
        member: &mut Member,
        mut responses: Streaming<v1::JoinResponse>,
    ) -> Result<(), CallError> {
        let mut has_finished = false;
        loop {
            let deadline = self.deadline(member);
            if self.is_stuck || member.is_stalled() || deadline <= Instant::now() {
                let after = member.settings.session_timeout;
                return Err(CallError::TimedOut { address: self.address.clone(), after });
            }
            if member.leave_until.is_some_and(|until| until <= Instant::now()) {
                return Ok(());
            }
            let awaits_starts = member.awaits_starts();
            self.step(member, has_finished);
            // A member that has reconnected can commit only after it has received its assignment.
            let is_rejoining = self.heartbeat_interval.is_none() && member.is_member;
            let may_leave = self.committing.is_none() && !is_rejoining && !awaits_starts;
            if let Some(until) = member.leave_until.filter(|_| may_leave) {
                let is_new = self.heartbeat_interval.is_none() && !member.is_member;
                if has_finished || self.refused || is_new {
                    return timeout_at(until, self.leave(member, responses)).await.unwrap_or(Ok(()));
                }
                // Run the loop once more before leaving, because the last step may have completed a commit or released
                // a partition.
                has_finished = true;
                member.has_committed_last = true;
                continue;
            }
            tokio::select! {
                response = responses.message() => match response.map_err(|status| self.failed(&status))? {
                    Some(response) => self.take(member, response)?,
                    None => return Err(self.failed(&Status::unavailable("the coordinator ended the stream"))),
                },
                command = member.commands.recv(), if member.leave_until.is_none() => member.handle_command(command),
                () = member.shared.member_wake.notified() => {}
                () = member.stall.changed() => {}
                () = sleep_until(self.heartbeat_due) => {}
                () = sleep_until(self.commit_due) => {}
                () = sleep_until(deadline) => {}
                () = sleep_until(member.starts_awaited_until.unwrap_or(deadline)), if awaits_starts => {}
            }
        }
    }

    /// Returns the time at which the member gives up on a silent coordinator. This leaves enough time to find the new
    /// coordinator before the session expires.
    fn deadline(&self, member: &Member) -> Instant {
        let session_timeout = member.settings.session_timeout;
        let alive_until = member.alive_until.unwrap_or(self.opened + session_timeout);
        let unanswered = self.heartbeats.front().map(|(_, sent)| *sent + session_timeout / 2);
        unanswered.map_or(alive_until, |unanswered| unanswered.min(alive_until))
    }

    /// Sends the commits and heartbeats that are due, and releases revoked partitions that the application is done
    /// with.
    fn step(&mut self, member: &mut Member, has_finished: bool) {
        let now = Instant::now();
        let is_leaving = member.leave_until.is_some() && !has_finished;
        let is_due = member.settings.auto_commit != AutoCommit::Off && (now >= self.commit_due || is_leaving);
        self.refused &= now < self.commit_due;
        while self.committing.is_none() && self.heartbeat_interval.is_some() && self.commit(member, is_due) {}
        if now >= self.commit_due {
            self.commit_due = now + member.settings.auto_commit_interval;
        }
        if member.membership.is_revoking() {
            let mut state = member.shared.state.lock();
            let assigned = member.membership.release(&mut state.fetcher, member.settings.auto_commit);
            member.send_assigned(assigned);
            drop(state);
            member.shared.wake.notify_one();
        }
        let Some(interval) = self.heartbeat_interval else { return };
        let reading = member.membership.take_report();
        if reading.is_some() || now >= self.heartbeat_due {
            self.next_sequence += 1;
            self.heartbeats.push_back((self.next_sequence, now));
            let heartbeat = v1::MemberHeartbeat { sequence: self.next_sequence, reading };
            self.send(v1::join_request::Step::Heartbeat(heartbeat));
            self.heartbeat_due = now + interval;
        }
    }

    /// Starts the next commit: the oldest one that the application requested, or an automatic one. Returns whether
    /// there may be another commit to start.
    fn commit(&mut self, member: &mut Member, is_due: bool) -> bool {
        let offsets_max = offsets_max(&member.settings.offset_metadata);
        let membership = &mut member.membership;
        let explicit = member.waiting.pop_front_if(|waiting| waiting.offsets.is_some());
        let (mut offsets, mut waiting) = if let Some(waiting) = explicit {
            // A commit of explicit offsets is sent alone, so that its refusal affects no other offsets.
            let Some(offsets) = membership.named(waiting.offsets.as_deref().unwrap_or_default()) else {
                waiting.answer(Err(CommitError::Fenced));
                return true;
            };
            (offsets, vec![waiting])
        } else {
            let next = || member.waiting.pop_front_if(|waiting| waiting.offsets.is_none());
            let waiting: Vec<PendingCommit> = std::iter::from_fn(next).collect();
            if waiting.iter().any(|waiting| waiting.marks_taken) {
                membership.finish_all();
            } else if waiting.is_empty() && self.refused {
                return false;
            }
            (membership.to_commit(is_due || !waiting.is_empty(), &member.settings), waiting)
        };
        if offsets.len() > offsets_max && waiting.iter().all(|waiting| waiting.offsets.is_none()) {
            // The offsets do not fit into one request. Send the first part, and queue the waiting callers again, so
            // that they are answered after the last part.
            offsets.truncate(offsets_max);
            waiting.drain(..).rev().for_each(|waiting| member.waiting.push_front(waiting));
            self.commit_due = Instant::now();
        }
        if offsets.is_empty() {
            let may_be_more = !waiting.is_empty();
            answer_all(waiting, membership, None);
            return may_be_more;
        }
        self.next_sequence += 1;
        let offset = |it: &ToCommit| v1::GroupOffset {
            topic: Some(v1::TopicRef::from(&TopicSelector::Id(it.key.0))),
            partition: it.key.1.get(),
            offset: it.offset.get(),
            leader_epoch: None,
            metadata: it.metadata.clone(),
        };
        let commit = v1::MemberCommit {
            sequence: self.next_sequence,
            epoch: membership.epoch,
            offsets: offsets.iter().map(offset).collect(),
        };
        self.committing = Some(Committing { sequence: self.next_sequence, offsets, waiting });
        self.send(v1::join_request::Step::Commit(commit));
        false
    }

    /// Leaves the group and waits for the end of the stream. A static member only closes the stream: it stays in the
    /// group until its session expires, so that it gets its partitions back after a restart.
    async fn leave(&mut self, member: &Member, mut responses: Streaming<v1::JoinResponse>) -> Result<(), CallError> {
        if member.settings.subscription.instance_id.is_none() {
            self.send(v1::join_request::Step::Leave(v1::MemberLeave {}));
        }
        let (closed, _) = mpsc::channel(1);
        // Replacing the sender drops the old one, which closes the stream after the queued requests.
        self.requests = closed;
        while responses.message().await.map_err(|status| self.failed(&status))?.is_some() {}
        Ok(())
    }

    /// Handles a response of the coordinator.
    fn take(&mut self, member: &mut Member, response: v1::JoinResponse) -> Result<(), CallError> {
        match response.event {
            Some(v1::join_response::Event::Assignment(assignment)) => {
                let interval = Duration::from_millis(assignment.heartbeat_interval_ms.max(1).into());
                if self.heartbeat_interval.replace(interval).is_none() {
                    member.is_member = true;
                    member.extend_session(self.opened + member.settings.session_timeout);
                }
                member.assign(&assignment).map_err(|error| self.failed(&Status::internal(error.to_string())))
            }
            Some(v1::join_response::Event::Alive(alive)) => {
                let answered = self.heartbeats.partition_point(|(sequence, _)| *sequence <= alive.sequence);
                if let Some((_, sent)) = self.heartbeats.drain(..answered).next_back() {
                    member.extend_session(sent + member.settings.session_timeout);
                }
                Ok(())
            }
            Some(v1::join_response::Event::Committed(committed)) => {
                let done = self.committing.take_if(|committing| committing.sequence == committed.sequence);
                let Some(Committing { offsets, waiting, .. }) = done else { return Ok(()) };
                let error = committed.error.map(BrokerError::from);
                let fenced = || BrokerError::of_code(ErrorCode::FencedMemberEpoch, CommitError::Fenced.to_string());
                if let Some(error) = error.clone().or_else(|| (!committed.refused.is_empty()).then(fenced)) {
                    if waiting.is_empty() && self.refusal_reminder.is_due() {
                        events::commit_refused(member.settings.group_id.as_str(), &error);
                    }
                    member.last_error = Some(CallError::Refused { address: self.address.clone(), error });
                    member.is_last_commit_refused |= member.leave_until.is_some();
                }
                let error = error.map(CommitError::Refused);
                match &error {
                    None => member.membership.committed(&offsets),
                    Some(_) => {
                        self.refused = true;
                        member.membership.not_committed(&offsets);
                    }
                }
                let error = error.or((!committed.refused.is_empty()).then_some(CommitError::Fenced));
                answer_all(waiting, &mut member.membership, error);
                Ok(())
            }
            // Ignore unknown event types from newer brokers.
            None => Ok(()),
        }
    }

    /// Converts the gRPC `status` that ended the session into an error.
    fn failed(&self, status: &Status) -> CallError {
        CallError::from_status(&self.address, status)
    }

    fn send(&mut self, step: v1::join_request::Step) {
        self.is_stuck |= self.requests.try_send(request(step)).is_err();
    }
}

/// Sends the result of a commit to the callers that wait for it. A caller that committed its current positions gets
/// `Fenced` if a partition with uncommitted records has moved to another member.
fn answer_all(waiting: Vec<PendingCommit>, membership: &mut Membership, error: Option<CommitError>) {
    let is_lost = waiting.iter().any(|waiting| waiting.offsets.is_none()) && membership.take_lost();
    for waiting in waiting {
        let fenced = (is_lost && waiting.offsets.is_none()).then_some(CommitError::Fenced);
        waiting.answer(error.clone().or(fenced).map_or(Ok(()), Err));
    }
}

pub(crate) fn request(step: v1::join_request::Step) -> v1::JoinRequest {
    v1::JoinRequest { step: Some(step) }
}
