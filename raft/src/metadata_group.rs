//! The metadata group: replicates the metadata of the cluster with Raft.
//!
//! This group allocates the replica IDs of all other groups. Its own replicas need IDs before it can run, so each
//! derives its ID from the ID of its data directory.

mod fencing;
pub(crate) mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidelog_proto::api::peer;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{BrokerId, RaftIndex};
use tidelog_state::ReplicaId;
use tidelog_state::metadata::security::Security;
use tidelog_state::metadata::{
    Address, DirectoryId, MetadataCommand, MetadataError, MetadataOutcome, MetadataState, StoredError,
};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;

use crate::consensus::apply_result::{Applied, Outcome};
use crate::consensus::entry::Proposal;
use crate::consensus::replica_log::ReplicaLog;
use crate::directory::DirectoryIdentity;
use crate::metadata_group::voters::{ABSENCE_MAX, Candidate, Presence, choose_voters};
use crate::peers::{AddressBook, MAY_BE_STALE, MetadataReplica, Peers};
use crate::replica::health::GroupHealth;
use crate::replica::leadership_transfer::TransferError;
use crate::replica::reconfiguration::{Members, MembershipChangeError, Reconfiguration};
use crate::replica::{OpenGroupError, Release, Replica, ReplicaParts};
use crate::replicated_log::{Leadership, ProduceError};
use crate::snapshot::format::StateContent;
use crate::state_machine::kind::Machine;
use crate::state_machine::metadata::{MetadataMachine, MetadataView};
use crate::tasks::{TaskKind, blocking, spawn};

/// How long a proposal may take, including any wait for a leader election.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for connecting to a broker that may be the leader.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for news of a leader before asking another broker which one leads.
const PROPOSE_RETRY: Duration = Duration::from_millis(100);

/// A replica of the metadata group.
pub struct MetadataGroup {
    local: LocalMetadata,
    peers: Peers,
    /// While this replica leads: since when each member has been offline or behind.
    absences: Mutex<BTreeMap<ReplicaId, Instant>>,
}

/// The part of the metadata replica that serves requests from other brokers. Clones share the same replica.
#[derive(Clone)]
pub(crate) struct LocalMetadata {
    /// Replaced when the replica is reopened. The view and the leadership stay, and so do their watchers.
    replica: Arc<Mutex<Arc<Replica>>>,
    view: Arc<MetadataView>,
    leadership: watch::Sender<Leadership>,
}

impl LocalMetadata {
    fn replica(&self) -> Arc<Replica> {
        Arc::clone(&self.replica.lock())
    }
}

impl MetadataGroup {
    /// Opens a replica of the metadata group; see [`Replica::open`].
    ///
    /// # Errors
    /// See [`Replica::open`].
    pub(crate) async fn open(parts: ReplicaParts) -> Result<Self, OpenGroupError> {
        let peers = parts.peers.clone();
        let leadership = parts.leadership.clone();
        let mut view = None;
        let replica = Arc::new(Mutex::new(open_replica(parts, &mut view).await?));
        let local = LocalMetadata { replica, view: view.ok_or(OpenGroupError::OtherKind)?, leadership };
        peers.set_metadata(Some(Arc::new(local.clone())));
        spawn(
            TaskKind::Owned(peers.supervisor()),
            "addresses of peers",
            follow_addresses(peers.clone(), local.state()),
        );
        Ok(Self { local, peers, absences: Mutex::default() })
    }

    /// Waits until the replica has stopped after an error.
    pub async fn stopped(&self) {
        self.local.replica().progress.stopped().await;
    }

    /// Closes the log of a replica that has stopped. Does nothing if that is done.
    pub(crate) async fn close_stopped(&self) {
        // The close reports the error that has stopped the replica. Recovery repairs what it has left behind.
        drop(self.local.replica().close().await);
    }

    /// Replaces the replica that [`MetadataGroup::close_stopped`] has closed.
    pub(crate) async fn reopen(&self, parts: ReplicaParts) -> Result<(), OpenGroupError> {
        let parts = ReplicaParts { leadership: self.local.leadership.clone(), ..parts };
        let replica = open_replica(parts, &mut Some(Arc::clone(&self.local.view))).await?;
        *self.local.replica.lock() = replica;
        Ok(())
    }

    /// Watches the metadata as applied on this broker. It may lag behind the leader.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<MetadataState> {
        self.local.state()
    }

    /// Watches the security settings of [`MetadataGroup::state`]. They are never older than that state.
    #[must_use]
    pub fn security(&self) -> watch::Receiver<Arc<Security>> {
        self.local.view.security.subscribe()
    }

    /// Returns the identity of this broker's data directory.
    #[must_use]
    pub fn identity(&self) -> DirectoryIdentity {
        self.peers.me().identity
    }

    /// Watches the leadership of the group.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.local.leadership.subscribe()
    }

    /// Proposes a command, forwarding it if another broker leads. Waits until the command is applied on this broker and
    /// visible in [`MetadataGroup::state`]. If the future is dropped, the command may still be applied.
    ///
    /// # Errors
    /// Fails if the command is rejected, or if its outcome is unknown; see [`ProposeError`].
    pub fn propose<'a>(&'a self, command: &'a MetadataCommand) -> BoxFuture<'a, Result<MetadataOutcome, ProposeError>> {
        async move {
            let bytes = command.encode().map_err(ProposeError::TooLarge)?;
            let deadline = Instant::now() + PROPOSE_TIMEOUT;
            let mut ask = None;
            let mut refusal = None;
            let mut leaderships = self.leadership();
            loop {
                self.check_welcome()?;
                let leadership = *leaderships.borrow_and_update();
                if leadership.is_serving {
                    let proposed =
                        timeout_at(deadline, self.local.replica().propose(Proposal::Command(bytes.clone()))).await;
                    // Report a timeout as an unknown outcome, because the command may still be committed once there is
                    // a quorum.
                    match proposed.unwrap_or(Err(ProduceError::Stopped)) {
                        Ok(Applied { outcome: Outcome::Metadata(outcome), .. }) => {
                            return outcome.map_err(ProposeError::Refused);
                        }
                        Ok(_) => return Err(ProposeError::Group(ProduceError::Stopped)),
                        Err(ProduceError::NotLeader(_)) => {}
                        Err(error) => return Err(ProposeError::Group(error)),
                    }
                } else if let Some(other) = ask.take().or_else(|| self.leader_elsewhere(leadership)) {
                    match self.propose_to(other, bytes.clone()).await? {
                        Asked::Applied(index) => return self.outcome_of(index, deadline).await,
                        Asked::Elsewhere(leader) => {
                            // A refusal ends if its broker no longer hears an earlier process of this one.
                            refusal.take_if(|(refuser, _)| *refuser == other);
                            ask = leader.filter(|leader| *leader != other);
                        }
                        Asked::Refused(reason) => refusal = Some((other, reason)),
                    }
                }
                if Instant::now() >= deadline {
                    let refusal = refusal.map(|(_, reason)| ProposeError::Unwelcome(reason));
                    return Err(refusal.unwrap_or(ProposeError::Group(ProduceError::NotLeader(leadership))));
                }
                if ask.is_none() {
                    // Retry after a short wait even without a local leadership change, because other brokers may learn
                    // of the new leader first.
                    if let Ok(Err(_)) = timeout(PROPOSE_RETRY, leaderships.changed()).await {
                        return Err(ProposeError::Group(ProduceError::Stopped));
                    }
                }
            }
        }
        .boxed()
    }

    /// Returns the broker to forward a proposal to: the leader if it is known, otherwise a broker that may know the
    /// leader. Returns `None` if this broker is becoming the leader.
    fn leader_elsewhere(&self, leadership: Leadership) -> Option<BrokerId> {
        if let Some(leader) = leadership.leader {
            return Some(leader).filter(|leader| *leader != self.peers.me().identity.broker_id);
        }
        let others = self.peers.others();
        // Ask a different broker each time.
        let turn = self.peers.turn();
        (!others.is_empty()).then(|| others[turn % others.len()])
    }

    /// Forwards a command to another broker. That broker proposes the command if it leads, and otherwise returns a
    /// leader hint.
    async fn propose_to(&self, other: BrokerId, command: Bytes) -> Result<Asked, ProposeError> {
        let introduction = Some(self.peers.introduction(other));
        let client = timeout(CONNECT_TIMEOUT, self.peers.client(other)).await;
        let Ok(Ok(mut client)) = client else { return Ok(Asked::Elsewhere(None)) };
        let request = peer::ProposeRequest { introduction, command };
        let response = match timeout(PROPOSE_TIMEOUT, client.propose(request)).await {
            Ok(Ok(response)) => response.into_inner(),
            // The broker that answered at this address is not the intended one, so try elsewhere.
            Ok(Err(status)) if status.code() == tonic::Code::NotFound => return Ok(Asked::Elsewhere(None)),
            // That broker has rejected the connection before reading the command.
            Ok(Err(status)) if status.code() == tonic::Code::Unauthenticated => return Ok(Asked::Elsewhere(None)),
            Ok(Err(status)) if status.metadata().contains_key(MAY_BE_STALE) => {
                return Ok(Asked::Refused(status.message().to_owned()));
            }
            Ok(Err(status)) if status.code() == tonic::Code::FailedPrecondition => {
                return Err(ProposeError::Unwelcome(status.message().to_owned()));
            }
            // After any other error or a timeout, the outcome is unknown: the command may have been applied.
            Ok(Err(_)) | Err(_) => return Err(ProposeError::Group(ProduceError::Stopped)),
        };
        match response.result {
            Some(peer::propose_response::Result::AppliedIndex(index)) => Ok(Asked::Applied(RaftIndex::new(index))),
            Some(peer::propose_response::Result::Refusal(refusal)) => Err(ProposeError::RefusedElsewhere {
                code: u16::try_from(refusal.code)
                    .ok()
                    .and_then(ErrorCode::from_number)
                    .unwrap_or(ErrorCode::InvalidRequest),
                message: refusal.message,
            }),
            Some(peer::propose_response::Result::NotLeader(hint)) => {
                let leader = hint.leader_id.map(BrokerId::new);
                // A joining broker knows only its configured peers. Remember the leader's address.
                if let (Some(leader), Ok(address)) = (leader, Address::new(hint.address)) {
                    self.peers.addresses().add(leader, address);
                }
                Ok(Asked::Elsewhere(leader))
            }
            None => Err(ProposeError::Group(ProduceError::Stopped)),
        }
    }

    /// Waits until an entry is applied on this broker, and returns its outcome.
    async fn outcome_of(&self, index: RaftIndex, deadline: Instant) -> Result<MetadataOutcome, ProposeError> {
        let mut applied = self.local.view.applied.subscribe();
        let is_applied = timeout_at(deadline, applied.wait_for(|applied| *applied >= index)).await;
        let outcome = if matches!(is_applied, Ok(Ok(_))) { self.local.view.outcome(index) } else { None };
        self.check_welcome()?;
        // There is no outcome if this broker received the entry as part of a snapshot, or has not applied it yet.
        outcome.ok_or(ProposeError::Group(ProduceError::Stopped))
    }

    /// Waits until all previously acknowledged changes are visible in [`MetadataGroup::state`].
    ///
    /// # Errors
    /// Fails if this replica is not the leader.
    pub async fn read_barrier(&self) -> Result<(), ProduceError> {
        self.local.replica().read_barrier().await
    }

    /// See [`crate::Group::stalled_for`].
    #[must_use]
    pub fn stalled_for(&self) -> Option<Duration> {
        self.local.replica().log.stalled_for()
    }

    /// Returns the health of the group, as this replica sees it.
    #[must_use]
    pub fn health(&self) -> GroupHealth {
        self.local.replica().health()
    }

    /// Lists the brokers that are voters, as known to this replica.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<BrokerId> {
        self.local.replica().raft.voter_ids().map(ReplicaId::broker).collect()
    }

    /// Makes one membership change, so that the metadata group gradually matches the registered brokers. The voters are
    /// spread over the racks, and one that has been offline or behind for 30 s is replaced. Only the leader needs to
    /// call this, every few seconds.
    ///
    /// # Errors
    /// Fails if the change was not made. It can be retried.
    pub fn follow_brokers(&self) -> BoxFuture<'_, Result<Reconfiguration, MembershipChangeError>> {
        self.follow_brokers_after(ABSENCE_MAX).boxed()
    }

    /// Like [`MetadataGroup::follow_brokers`], but replaces voters after `absence_max`.
    pub(crate) async fn follow_brokers_after(
        &self,
        absence_max: Duration,
    ) -> Result<Reconfiguration, MembershipChangeError> {
        let state = self.local.view.state.borrow().clone();
        let wanted: Vec<ReplicaId> =
            state.brokers().map(|(id, broker)| metadata_replica(id, broker.directory_id)).collect();
        if wanted.is_empty() {
            // The first broker has not registered itself yet.
            return Ok(Reconfiguration::Done);
        }
        let replica = self.local.replica();
        let me = replica.id;
        let choose = |members: &Members| {
            let mut absences = self.absences.lock();
            let now = Instant::now();
            absences.retain(|id, _| wanted.contains(id));
            let mut candidates = Vec::with_capacity(wanted.len());
            for (&id, (_, broker)) in wanted.iter().zip(state.brokers()) {
                let is_present = id == me || (self.peers.is_up(id.broker()) && members.caught_up.contains(&id));
                let presence = if is_present {
                    absences.remove(&id);
                    Presence::Present
                } else if now - *absences.entry(id).or_insert_with(|| now) < absence_max {
                    Presence::Absent
                } else {
                    Presence::Lost
                };
                let is_voter = members.voters.contains(&id);
                candidates.push(Candidate { id, rack: broker.rack.as_ref(), is_voter, presence });
            }
            choose_voters(&candidates, me)
        };
        let progress = replica.follow(&wanted, choose).await;
        if progress == Ok(Reconfiguration::NotLeader) {
            self.absences.lock().clear();
        }
        progress
    }

    /// Transfers leadership to another broker, if this one is the leader.
    ///
    /// # Errors
    /// See [`crate::Group::transfer_leadership`].
    pub fn transfer_leadership(&self) -> BoxFuture<'_, Result<BrokerId, TransferError>> {
        async move { self.local.replica().transfer_leadership(|_| true).await }.boxed()
    }

    /// See [`crate::Group::drained`].
    pub fn drained(&self) -> BoxFuture<'_, ()> {
        async move { self.local.replica().drained().await }.boxed()
    }

    /// Deletes the segments that a persisted snapshot covers.
    ///
    /// # Errors
    /// Fails if the snapshot files cannot be read or the group has stopped.
    pub async fn release_segments(&self) -> io::Result<()> {
        self.local.replica().release_segments(Release::Applied, None).boxed().await
    }

    /// Writes a snapshot, stops the group and closes its log.
    ///
    /// # Errors
    /// Fails if the log cannot be closed. It still contains everything that was acknowledged.
    pub fn close(&self) -> BoxFuture<'_, io::Result<()>> {
        async move {
            self.peers.set_metadata(None);
            self.local.replica().close().await
        }
        .boxed()
    }
}

/// Opens a replica that publishes its state in `view`. Creates the view if there is none.
async fn open_replica(
    parts: ReplicaParts,
    view: &mut Option<Arc<MetadataView>>,
) -> Result<Arc<Replica>, OpenGroupError> {
    let machine = |content: Option<StateContent>, _: &Arc<ReplicaLog>| {
        let written = match content {
            None => MetadataState::new(),
            Some(StateContent::Metadata(written)) => written,
            Some(_) => return Err(OpenGroupError::OtherKind),
        };
        let view = view.get_or_insert_with(|| MetadataView::new(written.clone()));
        Ok(Machine::Metadata(MetadataMachine::new(written, Arc::clone(view))))
    };
    Replica::open(parts, machine).await.map(Arc::new)
}

/// Reply of another broker to a proposal.
enum Asked {
    /// The command was applied at this Raft index.
    Applied(RaftIndex),
    /// That broker is not the leader. Holds the leader, if the broker knows it.
    Elsewhere(Option<BrokerId>),
    /// That broker is not the leader, and rejects this one. That counts only if no leader answers in time.
    Refused(String),
}

#[tonic::async_trait]
impl MetadataReplica for LocalMetadata {
    fn state(&self) -> watch::Receiver<MetadataState> {
        self.view.state.subscribe()
    }

    fn is_serving(&self) -> bool {
        self.leadership.borrow().is_serving
    }

    async fn may_be_deposed(&self) -> bool {
        self.is_serving() && timeout(CONNECT_TIMEOUT, self.replica().read_barrier()).await != Ok(Ok(()))
    }

    async fn propose_for_peer(
        &self,
        command: Bytes,
        addresses: &AddressBook,
    ) -> Result<peer::propose_response::Result, Status> {
        // Every replica would stop, permanently, at a committed command that it cannot decode. If this broker is not
        // the leader, pass the command on: the leader may run a later release.
        if let Err(error) = MetadataCommand::decode(&command)
            && self.replica().leadership.borrow().is_serving
        {
            let code = ErrorCode::InvalidRequest.number().into();
            return Ok(peer::propose_response::Result::Refusal(peer::Refusal { code, message: error.to_string() }));
        }
        let applied = match self.replica().propose(Proposal::Command(command)).await {
            Ok(applied) => applied,
            Err(ProduceError::NotLeader(leadership)) => {
                let leader = leadership.leader;
                let address = leader.and_then(|leader| addresses.all().remove(&leader));
                return Ok(peer::propose_response::Result::NotLeader(peer::NotLeader {
                    leader_id: leader.map(BrokerId::get),
                    address: address.map_or_default(|address| address.to_string()),
                }));
            }
            Err(error) => return Err(Status::unavailable(error.to_string())),
        };
        match applied.outcome {
            Outcome::Metadata(outcome) => Ok(match *outcome {
                Ok(_) => peer::propose_response::Result::AppliedIndex(applied.index.get()),
                Err(error) => peer::propose_response::Result::Refusal(peer::Refusal {
                    code: error.code().number().into(),
                    message: error.to_string(),
                }),
            }),
            _ => Err(Status::internal("the entry is not a metadata command")),
        }
    }
}

/// Returns the ID of a broker's replica of the metadata group. It is derived from the data directory, so a broker with
/// a new directory is a new replica.
pub(crate) fn metadata_replica(broker_id: BrokerId, directory_id: DirectoryId) -> ReplicaId {
    let [a, b, c, d, ..] = directory_id.get();
    ReplicaId::new(broker_id, u32::from_le_bytes([a, b, c, d]))
}

/// Updates the address book from the metadata, until the group is closed.
async fn follow_addresses(peers: Peers, mut state: watch::Receiver<MetadataState>) {
    loop {
        let now = state.borrow_and_update().clone();
        if now.brokers().len() > 0 {
            let peers = peers.clone();
            let learned = blocking(move || peers.addresses().learn(&now, peers.me().boot_counter)).await;
            if let Ok(Err(error)) = learned {
                tracing::warn!(%error, "failed to save broker addresses");
            }
        }
        if state.changed().await.is_err() {
            break;
        }
    }
}

impl fmt::Debug for MetadataGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetadataGroup").finish_non_exhaustive()
    }
}

/// Error from proposing a metadata command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The command is too large.
    #[error("{0}")]
    TooLarge(StoredError),
    /// The command is rejected. The metadata is unchanged.
    #[error("{0}")]
    Refused(MetadataError),
    /// The command was forwarded to the leader on another broker, which rejected it.
    #[error("{message}")]
    RefusedElsewhere {
        /// Error code for the reply.
        code: ErrorCode,
        /// Error message.
        message: String,
    },
    /// The cluster refuses requests from this broker. Holds the reason that the other broker sent.
    #[error("{0}")]
    Unwelcome(String),
    /// The group rejected the command or has stopped. In the latter case the command may still be applied.
    #[error("{0}")]
    Group(ProduceError),
}

impl ProposeError {
    /// Checks whether the caller can retry the same command.
    #[must_use]
    pub const fn is_retriable(&self) -> bool {
        match self {
            Self::Group(_) => true,
            Self::Refused(error) => error.retriable(),
            Self::RefusedElsewhere { code, .. } => code.retriable(),
            Self::TooLarge(_) | Self::Unwelcome(_) => false,
        }
    }
}
