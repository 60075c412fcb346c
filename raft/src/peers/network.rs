//! Implements openraft's network interface for one group. All groups send over the same streams.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, FuturesOrdered};
use futures_util::{Stream, StreamExt, stream};
use openraft::AnyError;
use openraft::async_runtime::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendError, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use tidelog_log::LogIdentity;
use tidelog_proto::api::peer;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::api::peer::request::Message;
use tidelog_state::ReplicaId;
use tidelog_state::metadata::METADATA_LOG;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Pace, Peers, wire};
use crate::consensus::entry::LogEntry;
use crate::consensus::type_config::{TypeConfig, Vote};
use crate::peers::rpc_stream::{Lane, Link, OpenLane, Slot, bytes_of};
use crate::replicated_log::batch_observer::ObservedBatch;
use crate::state_machine::StateSnapshot;

/// Maximum number of requests in flight from one group to one follower. Each carries up to 1 MiB of entries.
const IN_FLIGHT_MAX: usize = 8;

/// How long to wait for the stream to open before the follower counts as unreachable.
const OPEN_WITHIN: Duration = Duration::from_secs(1);

/// Snapshots are sent in parts of at most this many bytes.
const STATE_PART_BYTES: usize = 1024 * 1024;

/// Creates the connections of one group.
#[derive(Clone, Debug)]
pub(crate) struct GroupNetwork {
    pub(crate) peers: Peers,
    pub(crate) group: LogIdentity,
}

/// The connection from this replica to another one of its group.
pub(crate) struct PeerNetwork {
    peers: Peers,
    group: LogIdentity,
    to: ReplicaId,
    link: Arc<Link>,
    /// Whether to send on the urgent stream, which keeps votes and heartbeats from queuing behind log entries.
    is_urgent: bool,
}

impl GroupNetwork {
    fn network(&self, to: ReplicaId, is_urgent: bool) -> PeerNetwork {
        let link = self.peers.link(to.broker());
        PeerNetwork { peers: self.peers.clone(), group: self.group, to, link, is_urgent }
    }
}

impl RaftNetworkFactory<TypeConfig> for GroupNetwork {
    type Network = PeerNetwork;

    async fn new_client(&mut self, to: ReplicaId, (): &()) -> PeerNetwork {
        self.network(to, false)
    }

    async fn new_heartbeat_client(&mut self, to: ReplicaId, (): &()) -> PeerNetwork {
        self.network(to, true)
    }
}

fn unreachable(to: ReplicaId) -> Unreachable<TypeConfig> {
    Unreachable::new(&AnyError::error(format!("replica {to} does not answer")))
}

impl PeerNetwork {
    /// Returns the index of the last entry in the local replica's log.
    fn last_index(&self) -> u64 {
        let log = self.peers.groups().log(self.group);
        log.map_or(0, |log| log.reader.end_index().get().saturating_sub(1))
    }

    async fn ask(&self, message: Message, option: &RPCOption) -> Result<Reply, RPCError<TypeConfig>> {
        let request = wire::request(self.group, self.to, message);
        let reply = self.link.urgent.ask(request, option.soft_ttl()).await;
        reply.ok_or_else(|| unreachable(self.to).into())
    }

    fn unexpected(&self) -> RPCError<TypeConfig> {
        unreachable(self.to).into()
    }
}

impl NetBackoff<TypeConfig> for PeerNetwork {
    fn backoff(&self) -> Option<Backoff> {
        const FIRST: Duration = Duration::from_millis(20);
        const MOST: Duration = Duration::from_secs(1);
        Some(Backoff::new(std::iter::successors(Some(FIRST), |delay| Some((*delay * 2).min(MOST)))))
    }
}

type Appended = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

impl NetStreamAppend<TypeConfig> for PeerNetwork {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            // Wait for the first request before any step that can fail. If this function failed without reading a
            // request, openraft would call it again at once, in a busy loop.
            let Some(first) = input.next().await else { return Ok(stream::empty().boxed()) };
            if self.is_urgent && self.peers.groups().withholds_heartbeats(self.group) {
                return Err(unreachable(self.to).into());
            }
            let lane: &Lane = if self.is_urgent { &self.link.urgent } else { &self.link.bulk };
            let lane = lane.open(OPEN_WITHIN).await.ok_or_else(|| unreachable(self.to))?;
            let mut appends = Appends {
                peers: self.peers.clone(),
                is_newcomer: true,
                backlog_end: self.last_index(),
                sent_end: 0,
                group: self.group,
                to: self.to,
                lane,
                input,
                taken: None,
                has_ended: false,
                in_flight: FuturesOrdered::new(),
                sent: VecDeque::new(),
            };
            appends.send(first).await?;
            Ok(stream::unfold(Some(appends), |appends| async move {
                let mut appends = appends?;
                let appended = appends.next().await?;
                // End the stream after a conflict or a failure. openraft then starts a new one from another entry.
                let goes_on = matches!(appended, Ok(Ok(_)));
                Some((appended, goes_on.then_some(appends)))
            })
            .boxed())
        })
    }
}

/// Replicates entries to one follower, with several requests in flight.
struct Appends<S> {
    peers: Peers,
    /// Whether the follower is still a learner. If so, its catch-up traffic is throttled.
    is_newcomer: bool,
    /// The leader's last index when the stream started. Only entries up to this index are throttled, because the
    /// follower might never catch up if new entries were throttled too.
    backlog_end: u64,
    /// The index of the last entry that was sent.
    sent_end: u64,
    group: LogIdentity,
    to: ReplicaId,
    lane: Arc<OpenLane>,
    input: S,
    /// The next request, while it waits for room on the stream.
    taken: Option<AppendEntriesRequest<TypeConfig>>,
    has_ended: bool,
    in_flight: FuturesOrdered<oneshot::Receiver<Reply>>,
    /// The measurements for each request in `in_flight`; `None` for a request without entries.
    sent: VecDeque<Option<SentEntries>>,
}

/// Measurements of one append request, kept until the follower responds.
struct SentEntries {
    at: Instant,
    /// The observers of the batches in the request; `None` if no batch has one.
    watched: Option<ObservedBatch>,
}

impl SentEntries {
    /// Starts the measurement for a request that is sent now; `None` if it has no entries.
    fn of(append: &AppendEntriesRequest<TypeConfig>) -> Option<Self> {
        let watchers = append.entries.iter().filter_map(LogEntry::watcher).cloned();
        (!append.entries.is_empty())
            .then(|| Self { at: Instant::now(), watched: ObservedBatch::begin(watchers.collect()) })
    }
}

impl<S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin> Appends<S> {
    async fn send(&mut self, append: AppendEntriesRequest<TypeConfig>) -> Result<(), RPCError<TypeConfig>> {
        let slot = self.lane.slot().await.ok_or_else(|| unreachable(self.to))?;
        self.sent.push_back(SentEntries::of(&append));
        let request = wire::request(self.group, self.to, wire::append(append));
        self.peers.metrics().sent_bytes.inc_by(bytes_of(&request) as u64);
        self.in_flight.push_back(slot.send(request));
        Ok(())
    }

    /// Checks whether the follower is still a learner. Once it has become a voter, it is never throttled again.
    fn is_still_newcomer(&self) -> bool {
        let raft = self.peers.groups().raft(self.group).filter(|_| self.group != METADATA_LOG);
        raft.is_some_and(|raft| raft.voter_ids().all(|voter| voter != self.to))
    }

    /// Returns the next response, in the order of the requests, and sends further requests meanwhile.
    async fn next(&mut self) -> Option<Appended> {
        loop {
            let has_room = !self.has_ended && self.in_flight.len() < IN_FLIGHT_MAX;
            self.is_newcomer = self.is_newcomer && self.is_still_newcomer();
            let is_behind = self.sent_end < self.backlog_end;
            let pace = (self.is_newcomer && is_behind).then(|| self.peers.pace());
            tokio::select! {
                biased;
                Some(reply) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                    let appended = reply.ok().and_then(wire::read_appended);
                    if let (Some(sent), Some(Ok(_))) = (self.sent.pop_front().flatten(), &appended) {
                        self.peers.metrics().replicate_seconds.observe(sent.at.elapsed().as_secs_f64());
                        if let Some(watched) = sent.watched {
                            watched.replicated(self.to.broker());
                        }
                    }
                    if let Some(Err(StreamAppendError::Conflict(before))) = &appended
                        && !may_lack(&self.peers, self.group, self.to, before.index()).await
                    {
                        return Some(Err(unreachable(self.to).into()));
                    }
                    return Some(appended.ok_or_else(|| unreachable(self.to).into()));
                }
                taken = take(pace, &self.lane, &mut self.input, &mut self.taken), if has_room => match taken {
                    None => return Some(Err(unreachable(self.to).into())),
                    Some(None) => self.has_ended = true,
                    Some(Some((slot, append))) => {
                        self.sent_end = last_of(&append).max(self.sent_end);
                        self.sent.push_back(SentEntries::of(&append));
                        let request = wire::request(self.group, self.to, wire::append(append));
                        self.peers.metrics().sent_bytes.inc_by(bytes_of(&request) as u64);
                        if let Some(pace) = pace {
                            pace.note(bytes_of(&request));
                        }
                        self.in_flight.push_back(slot.send(request));
                    }
                },
                else => return None,
            }
        }
    }
}

/// Checks whether it is safe to resend entry `index` to a follower that reports it missing.
///
/// It is unsafe if the follower had acknowledged the entry, because its vote could now elect a leader that lacks a
/// committed entry. Such a follower is marked for replacement by a new replica. Resending is always safe for a learner,
/// which does not vote. It is also safe with two voters: every election needs the other voter, which has the entry.
async fn may_lack(peers: &Peers, group: LogIdentity, follower: ReplicaId, index: u64) -> bool {
    let Some(raft) = peers.groups().raft(group) else { return true };
    let (has_lost, counts) = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.iter().flatten().find(|(id, _)| **id == follower);
        let has_lost = matched.and_then(|(_, matched)| *matched).is_some_and(|matched| matched.index() >= index);
        let voters: Vec<_> = metrics.membership_config.voter_ids().collect();
        (has_lost, voters.len() > 2 && voters.contains(&follower))
    };
    if has_lost && counts {
        peers.groups().note_lost(group, follower);
    } else if has_lost {
        // Let openraft accept that this follower's log became shorter. An error only means that the group has stopped.
        drop(raft.trigger().allow_next_revert(&follower, true).await);
    }
    !(has_lost && counts)
}

/// Returns the index up to which the follower's log will match the leader's after this request is accepted.
fn last_of(append: &AppendEntriesRequest<TypeConfig>) -> u64 {
    append.entries.last().map(RaftEntry::index).or(append.prev_log_id.map(|previous| previous.index())).unwrap_or(0)
}

/// Takes the next request and reserves room for it on the stream; `None` if the stream broke. Cancel-safe: a request
/// that was already read stays in `taken`.
///
/// Room is reserved only after a request has arrived. Otherwise idle groups would use up the stream that all groups
/// share.
async fn take<'a, S: Stream + Unpin>(
    pace: Option<&Pace>,
    lane: &'a OpenLane,
    input: &mut S,
    taken: &mut Option<S::Item>,
) -> Option<Option<(Slot<'a>, S::Item)>> {
    if taken.is_none() {
        if let Some(pace) = pace {
            pace.ready().await;
        }
        *taken = input.next().await;
    }
    if taken.is_none() {
        return Some(None);
    }
    let slot = lane.slot().await?;
    Some(taken.take().map(|append| (slot, append)))
}

impl NetVote<TypeConfig> for PeerNetwork {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let reply = self.ask(Message::Vote(wire::ballot(&request)), &option).await?;
        wire::read_ballot_answer(reply).ok_or_else(|| self.unexpected())
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let reply = self.ask(Message::PreVote(wire::ballot(&request)), &option).await?;
        wire::read_ballot_answer(reply).ok_or_else(|| self.unexpected())
    }
}

impl NetTransferLeader<TypeConfig> for PeerNetwork {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let reply = self.ask(wire::transfer(&request), &option).await?;
        wire::read_transfer_answer(&request, reply).ok_or_else(|| self.unexpected())
    }
}

impl NetSnapshot<TypeConfig> for PeerNetwork {
    type SnapshotData = StateSnapshot;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, StateSnapshot>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let StateSnapshot(state) = snapshot.snapshot;
        let header = peer::StateHeader {
            introduction: Some(self.peers.introduction(self.to.broker())),
            topic_id: Bytes::copy_from_slice(self.group.topic_id.as_bytes()),
            partition: self.group.partition.get(),
            to_replica: self.to.get(),
            vote: Some(wire::vote(&vote)),
            state_bytes: state.len() as u64,
        };
        let install = async {
            let mut client = self.peers.client(self.to.broker()).await?;
            client.install_state(stream::iter(parts(header, state))).await
        };
        tokio::select! {
            installed = install => match installed {
                Ok(response) => {
                    let vote = response.into_inner().vote.ok_or_else(|| unreachable(self.to))?;
                    Ok(SnapshotResponse::new(wire::read_vote(&vote).ok_or_else(|| unreachable(self.to))?))
                }
                Err(status) => {
                    Err(Unreachable::new(&AnyError::error(format!("replica {}: {}", self.to, status.message()))).into())
                }
            },
            closed = cancel => Err(closed.into()),
        }
    }
}

/// Splits a snapshot into messages.
fn parts(header: peer::StateHeader, state: Bytes) -> impl Iterator<Item = peer::StatePart> + Send + 'static {
    let starts = (0..state.len()).step_by(STATE_PART_BYTES);
    let parts = starts.map(move |start| {
        let end = state.len().min(start + STATE_PART_BYTES);
        peer::StatePart { header: None, bytes: state.slice(start..end) }
    });
    std::iter::once(peer::StatePart { header: Some(header), bytes: Bytes::new() }).chain(parts)
}
