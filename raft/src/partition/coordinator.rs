//! Access to the consumer groups that a coordinator partition stores.

use std::fmt;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::error_code::ErrorCode;
use tidelog_state::coordinator::{CoordinatorCommand, CoordinatorState, GroupError, GroupOutcome, StoredGroupError};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::sleep;

use crate::consensus::apply_result::Outcome;
use crate::consensus::entry::Proposal;
use crate::consensus::responder::WriteResponder;
use crate::election::leader_lease::Lease;
use crate::peers::Peers;
use crate::replica::{Replica, applied, read_barrier};
use crate::replicated_log::{Leadership, ProduceError};
use crate::state_machine::RaftHandle;
use crate::state_machine::coordinator::SharedGroups;
use crate::tasks::{TaskKind, spawn};

/// Maximum number of commands that are queued for the next Raft entry. When the queue is full, callers wait for room.
const WAITING_MAX: usize = 4096;

/// Maximum size of an entry in bytes, unless a single command is larger.
const ENTRY_BYTES: usize = 256 * 1024;

/// Maximum number of entries in flight. Commands that arrive meanwhile are batched into the next entry, so the cost per
/// command falls as the load rises.
const ENTRIES_MAX: usize = 2;

/// How often a caller that waits for a change checks that this replica can still commit it.
const LEADERSHIP_CHECK: Duration = Duration::from_millis(500);

/// This replica's view of the consumer groups of one coordinator. Only the leader can change them. Clones share the
/// same groups.
#[derive(Clone)]
pub struct Coordinator {
    groups: SharedGroups,
    raft: RaftHandle,
    leadership: watch::Receiver<Leadership>,
    is_cut_off: watch::Receiver<bool>,
    commands: mpsc::Sender<Waiting>,
}

/// A queued command, and the channel that returns its outcome.
struct Waiting {
    command: Bytes,
    outcome: oneshot::Sender<Result<GroupOutcome, CoordinateError>>,
}

impl Coordinator {
    /// Starts the task that proposes consumer group commands to `replica`. The task runs until the coordinator and all
    /// its clones are dropped.
    pub(crate) fn new(groups: SharedGroups, replica: &Replica) -> Self {
        let (commands, waiting) = mpsc::channel(WAITING_MAX);
        let raft = replica.raft.clone();
        let leadership = replica.leadership.clone();
        let proposing = propose_together(raft.clone(), replica.peers.clone(), leadership.clone(), waiting);
        spawn(TaskKind::Owned(replica.peers.supervisor()), "coordinator proposals", proposing);
        Self { groups, raft, leadership, is_cut_off: replica.is_cut_off.subscribe(), commands }
    }

    /// Calls `look` with the current consumer groups. The state machine is blocked meanwhile, so `look` must return
    /// quickly.
    pub fn look<T>(&self, look: impl FnOnce(&CoordinatorState) -> T) -> T {
        look(&self.groups.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Watches the leadership of the partition.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Waits until a quorum confirms that this replica was the leader at the time of the call. Every change committed
    /// before the call is then visible.
    ///
    /// # Errors
    /// Fails if this replica is not the leader.
    pub async fn confirm(&self) -> Result<(), ProduceError> {
        read_barrier(&self.raft, &self.leadership).await
    }

    /// Changes a group, and waits until the change is committed and visible to [`Coordinator::look`]. If the future is
    /// dropped, the change may still be applied.
    ///
    /// # Errors
    /// Fails if the change is rejected, or if its outcome is unknown; see [`CoordinateError`].
    pub async fn change(&self, command: &CoordinatorCommand) -> Result<GroupOutcome, CoordinateError> {
        let command = self.look(|groups| groups.with_new_topics(command.clone()));
        let command = command.encode().map_err(CoordinateError::TooLarge)?;
        let leadership = *self.leadership.borrow();
        if !leadership.is_serving {
            return Err(CoordinateError::Log(ProduceError::NotLeader(leadership)));
        }
        let (outcome, done) = oneshot::channel();
        let stopped = CoordinateError::Log(ProduceError::Stopped);
        let applied = async {
            self.commands.send(Waiting { command, outcome }).await.ok()?;
            done.await.ok()
        };
        tokio::select! {
            biased;
            outcome = applied => outcome.unwrap_or(Err(stopped)),
            () = self.deposed() => Err(stopped),
        }
    }

    /// Waits until this replica has lost its majority or its leadership. It may not learn the fate of its entries
    /// before the links are back, and members must find the new coordinator before their sessions expire.
    async fn deposed(&self) {
        loop {
            sleep(LEADERSHIP_CHECK).await;
            if *self.is_cut_off.borrow() || !self.leadership.borrow().is_serving {
                return;
            }
        }
    }
}

impl fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Coordinator").finish_non_exhaustive()
    }
}

/// Batches waiting commands into entries and proposes them, until all senders are dropped.
async fn propose_together(
    raft: RaftHandle,
    peers: Peers,
    leadership: watch::Receiver<Leadership>,
    mut waiting: mpsc::Receiver<Waiting>,
) {
    let mut lease = Lease::new(raft.clone(), peers);
    let room = Arc::new(Semaphore::new(ENTRIES_MAX));
    let mut next = None;
    loop {
        let Some(first) = (match next.take() {
            Some(first) => Some(first),
            None => lease.keep_until(waiting.recv()).await,
        }) else {
            break;
        };
        // The semaphore is never closed.
        let Ok(permit) = Arc::clone(&room).acquire_owned().await else { break };
        let mut bytes = first.command.len();
        let mut commands = vec![first.command];
        let mut outcomes = vec![first.outcome];
        while let Ok(another) = waiting.try_recv() {
            bytes += another.command.len();
            if bytes > ENTRY_BYTES {
                next = Some(another);
                break;
            }
            commands.push(another.command);
            outcomes.push(another.outcome);
        }
        lease.renew().await;
        let leadership = leadership.clone();
        let answer = WriteResponder::new(move |outcome| {
            drop(permit);
            answer_all(outcomes, applied(outcome, &leadership).map(|applied| applied.outcome));
        });
        let proposal = Proposal::Command(CoordinatorCommand::join(commands));
        if raft.client_write_ff(proposal, Some(answer)).await.is_err() {
            // The Raft group has stopped. Leaving the loop drops the command queue, which fails all waiting callers.
            break;
        }
    }
}

fn answer_all(
    waiting: Vec<oneshot::Sender<Result<GroupOutcome, CoordinateError>>>,
    outcome: Result<Outcome, ProduceError>,
) {
    let error = match outcome {
        Ok(Outcome::Groups(outcomes)) => {
            // Ignore callers that no longer wait.
            for (waiting, outcome) in waiting.into_iter().zip(outcomes) {
                drop(waiting.send(outcome.map_err(CoordinateError::Refused)));
            }
            return;
        }
        Ok(_) => ProduceError::Stopped,
        Err(error) => error,
    };
    waiting.into_iter().for_each(|waiting| drop(waiting.send(Err(CoordinateError::Log(error.clone())))));
}

/// Error from changing a group.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CoordinateError {
    /// The command is too large.
    #[error("{0}")]
    TooLarge(StoredGroupError),
    /// The change is rejected. The group is unchanged.
    #[error("{0}")]
    Refused(GroupError),
    /// The coordinator's log rejected the change or has stopped. In the latter case the change may still be applied.
    #[error("{0}")]
    Log(ProduceError),
}

impl CoordinateError {
    /// Returns the error code for replies.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::TooLarge(_) => ErrorCode::InvalidRequest,
            Self::Refused(error) => error.code(),
            Self::Log(error) => error.code(),
        }
    }
}
