//! Implements openraft's network interface for one group. All groups send over the same streams.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, stream};
use openraft::AnyError;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use tidelog_proto::api::peer;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::api::peer::request::Message;
use tidelog_state::ReplicaId;

use super::replication::{Appended, Replication, Requests, unreachable};
use super::{Peers, wire};
use crate::consensus::replica_log::ReplicaLog;
use crate::consensus::type_config::{TypeConfig, Vote};
use crate::peers::rpc_stream::{Lane, Link};
use crate::state_machine::StateSnapshot;

/// How long to wait for the stream to open before the follower counts as unreachable.
const OPEN_WITHIN: Duration = Duration::from_secs(1);

/// Snapshots are sent in parts of at most this many bytes.
const STATE_PART_BYTES: usize = 1024 * 1024;

/// Creates the connections of one group.
#[derive(Clone, Debug)]
pub(crate) struct GroupNetwork {
    pub(crate) peers: Peers,
    pub(crate) log: Arc<ReplicaLog>,
}

/// The connection from this replica to another one of its group.
pub(crate) struct PeerNetwork {
    peers: Peers,
    log: Arc<ReplicaLog>,
    to: ReplicaId,
    link: Arc<Link>,
    /// Whether to send on the urgent stream, which keeps votes and heartbeats from queuing behind log entries.
    is_urgent: bool,
}

impl GroupNetwork {
    fn network(&self, to: ReplicaId, is_urgent: bool) -> PeerNetwork {
        let link = self.peers.link(to.broker());
        PeerNetwork { peers: self.peers.clone(), log: Arc::clone(&self.log), to, link, is_urgent }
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

impl PeerNetwork {
    async fn ask(&self, message: Message, option: &RPCOption) -> Result<Reply, RPCError<TypeConfig>> {
        let request = wire::request(self.log.identity, self.to, message);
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
        /// Each attempt reads entries, and costs as much as a write. The failure detector ends this wait when the stream
        /// opens again.
        const WITHOUT_STREAM: Duration = Duration::from_secs(5);
        let link = Arc::clone(&self.link);
        let delays = std::iter::successors(Some(FIRST), |delay| Some((*delay * 2).min(MOST)));
        let delays = delays.map(move |delay| if delay < MOST || link.bulk.is_open() { delay } else { WITHOUT_STREAM });
        Some(Backoff::new(delays))
    }
}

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
            if self.is_urgent && self.peers.groups().withholds_heartbeats(self.log.identity) {
                return Err(unreachable(self.to).into());
            }
            let lane: &Lane = if self.is_urgent { &self.link.urgent } else { &self.link.bulk };
            let lane = lane.open(OPEN_WITHIN).await.ok_or_else(|| unreachable(self.to))?;
            let requests = Requests::new(Arc::clone(&self.log), first, input.boxed());
            let appends = Box::new(Replication::new(self.peers.clone(), self.to, lane, requests));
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

impl NetVote<TypeConfig> for PeerNetwork {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let reply = self.ask(Message::Vote(wire::ballot(&request, &self.log.history)), &option).await?;
        wire::read_ballot_answer(reply).ok_or_else(|| self.unexpected())
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let reply = self.ask(Message::PreVote(wire::ballot(&request, &self.log.history)), &option).await?;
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
            topic_id: Bytes::copy_from_slice(self.log.identity.topic_id.as_bytes()),
            partition: self.log.identity.partition.get(),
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
