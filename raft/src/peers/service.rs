//! The gRPC service that answers other brokers.

mod append;

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, FuturesUnordered};
use futures_util::{FutureExt, StreamExt, TryStreamExt, poll, stream};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use tidelog_log::LogIdentity;
use tidelog_log::storage::Streak;
use tidelog_proto::api::grpc::raw_body;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::api::peer::peer_server::{Peer, PeerServer};
use tidelog_proto::api::peer::request::Message;
use tidelog_proto::api::{link_requests, peer};
use tidelog_proto::ids::BrokerId;
use tidelog_state::ReplicaId;
use tidelog_state::metadata::{METADATA_LOG, SNAPSHOT_BYTES_MAX};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status, Streaming};

use super::handshake::Process;
use super::{MAY_BE_STALE, Open, PEER_MESSAGE_BYTES_MAX, Peers, wire};
use crate::consensus::history::has_missed_recovery;
use crate::consensus::type_config::TypeConfig;
use crate::peers::rpc_stream::{bytes_of, note_group};
use crate::peers::segment_transfer::{prefer_own_entries, truncate_diverged};
use crate::snapshot::format::{StateContent, StoredState};
use crate::state_machine::StateSnapshot;
use crate::tasks::{TaskKind, spawn};

/// The timeout for the caller's handshake.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a vote request waits for its target replica to be opened on this broker.
const OPENING_TIMEOUT: Duration = Duration::from_millis(700);

/// After a snapshot is installed, the log is reset to start after it. This is how long to wait for that reset.
const REPLACED_WITHIN: Duration = Duration::from_secs(20);

/// The maximum number of responses in one message.
const ANSWERS_MAX: usize = 1024;

/// The maximum total size of the requests in progress on one stream.
const AT_WORK_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The maximum size of a snapshot received from a leader, including its headers.
const STATE_BYTES_MAX: u64 = SNAPSHOT_BYTES_MAX as u64 + 1024 * 1024;

/// Marks a request, in its extensions, whose caller must authenticate and has not. Such a caller learns only the IDs of
/// the cluster and the broker. The server must not pass its other calls to [`PeerService`].
#[derive(Clone, Copy, Debug)]
pub struct Untrusted;

/// Answers the other brokers of the cluster.
#[derive(Clone, Debug)]
pub struct PeerService {
    peers: Peers,
}

impl Peers {
    /// Returns the gRPC service that answers other brokers.
    #[must_use]
    pub fn service(&self) -> PeerService {
        PeerService { peers: self.clone() }
    }
}

impl PeerService {
    /// Converts to a tonic service with its message size limits.
    #[must_use]
    pub fn into_server(self) -> PeerServer<Self> {
        PeerServer::new(self)
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
    }
}

type Responses<T> = BoxStream<'static, Result<T, Status>>;

impl Peer for PeerService {
    type LinkStream = Responses<peer::Answers>;
    type ReadLogStream = Responses<peer::LogPart>;

    async fn describe(
        &self,
        request: Request<peer::DescribeRequest>,
    ) -> Result<Response<peer::DescribeResponse>, Status> {
        if request.extensions().get::<Untrusted>().is_some() {
            let brokers = Vec::new();
            let requires_authentication = true;
            return Ok(Response::new(peer::DescribeResponse {
                brokers,
                requires_authentication,
                ..self.peers.description()
            }));
        }
        let request = request.into_inner();
        if request.introduction.is_some() {
            let caller = self.peers.judge(request.introduction.as_ref())?;
            self.peers.note_moved(caller, request.address);
        }
        Ok(Response::new(self.peers.description()))
    }

    async fn link(
        &self,
        mut request: Request<Streaming<peer::Requests>>,
    ) -> Result<Response<Responses<peer::Answers>>, Status> {
        let mut requests = match raw_body::of_request(&mut request) {
            Some(body) => link_requests(body, PEER_MESSAGE_BYTES_MAX).boxed(),
            None => request.into_inner().boxed(),
        };
        let first = timeout(INTRODUCTION_TIMEOUT, requests.try_next()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no handshake from the caller"))??;
        let introduction = first.and_then(|first| first.introduction);
        let caller = self.peers.judge(introduction.as_ref())?;
        let session = Session {
            _process: self.peers.note_process(caller, &introduction.unwrap_or_default()),
            peers: self.peers.clone(),
            caller,
            requests,
            at_work: FuturesUnordered::new(),
            at_work_bytes: 0,
            streak: Streak::default(),
        };
        let introduction = Some(self.peers.introduction(caller));
        let introduced = stream::iter([Ok(peer::Answers { introduction, answers: Vec::new() })]);
        let answers = stream::unfold(session, |mut session| async move { Some((session.next().await?, session)) });
        let answers = introduced.chain(answers);
        let peers = self.peers.clone();
        let ended = self.peers.ended();
        let broken = async move {
            tokio::select! {
                () = ended => {}
                // End the stream: fault injection has dropped responses, and the caller would wait for them forever.
                () = peers.cuts().reset(caller) => {}
            }
        };
        // The set polls `broken` only after a wake-up, instead of with every message.
        let broken = FuturesUnordered::from_iter([broken]).into_future();
        Ok(Response::new(answers.take_until(broken).boxed()))
    }

    async fn install_state(
        &self,
        request: Request<Streaming<peer::StatePart>>,
    ) -> Result<Response<peer::StateInstalled>, Status> {
        let mut parts = request.into_inner();
        let header = parts.message().await?.and_then(|part| part.header);
        let header =
            header.ok_or_else(|| Status::invalid_argument("the first message of a snapshot must be its header"))?;
        let caller = self.peers.judge(header.introduction.as_ref())?;
        let bytes = receive_state(parts, header.state_bytes).await?;
        let group = wire::group(&header.topic_id, header.partition);
        let replica = ReplicaId::from_number(header.to_replica);
        let found = group.and_then(|group| self.peers.groups().find(group, replica));
        let (raft, log) = found.ok_or_else(|| Status::not_found("this broker has no such replica"))?;
        let vote = header.vote.as_ref().and_then(wire::read_vote);
        let vote = vote.ok_or_else(|| Status::invalid_argument("the snapshot has no valid leader"))?;
        let state = StoredState::decode(bytes.clone()).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if !vote.committed || !wire::may_lead_to(&vote, &state.applied) {
            return Err(Status::invalid_argument("the snapshot contains entries that its leader cannot have applied"));
        }
        if let Some(committed) = log.history.check(&vote, &state.terms, state.terms.boundaries().chain([state.applied]))
        {
            append::refuse(&raft, &log, vote, committed).await;
            return Err(Status::aborted("the snapshot contradicts committed entries"));
        }
        // Install one snapshot at a time, even if the caller has disconnected: concurrent imports would overwrite each
        // other.
        let turn = Arc::clone(&log.installing).lock_owned().await;
        let applied = state.applied;
        if let StateContent::Data(content) = &state.content {
            self.peers
                .take_over(&log, caller, applied, content)
                .await
                .map_err(|error| Status::unavailable(error.to_string()))?;
            truncate_diverged(&raft, &log, vote, applied, &state.terms).await;
            prefer_own_entries(&raft, &log, vote, applied, content).await;
        }
        let meta = SnapshotMetaOf::<TypeConfig> { last_log_id: Some(state.applied), last_membership: state.membership };
        let snapshot = SnapshotOf::<TypeConfig, _> { meta, snapshot: StateSnapshot(bytes) };
        let (answer, installed) = oneshot::channel();
        spawn(TaskKind::Detached, "install a snapshot", async move {
            let installed = raft.install_full_snapshot(vote, snapshot).await;
            let is_taken = installed.as_ref().is_ok_and(|installed| installed.vote == vote);
            // openraft responds before the log is reset to start after the snapshot. Wait for that reset, because the
            // leader takes the response as proof that this replica has everything that the snapshot covers.
            let is_held = !is_taken || timeout(REPLACED_WITHIN, log.holds(applied)).await == Ok(true);
            // Allow compaction of the copied segments again if the snapshot was rejected or is fully installed. After a
            // timeout they must stay protected, because the log has yet to be reset.
            if !is_taken || is_held {
                log.hold_beginning(None);
            }
            drop(turn);
            answer.send(installed.ok().filter(|_| is_held)).ok();
        });
        let installed = installed.await.ok().flatten();
        let installed = installed.ok_or_else(|| Status::unavailable("the replica stopped"))?;
        if self.peers.cuts().is_cut(caller) {
            return Err(Status::unavailable("the connection is blocked by fault injection"));
        }
        Ok(Response::new(peer::StateInstalled { vote: Some(wire::vote(&installed.vote)) }))
    }

    async fn read_log(
        &self,
        request: Request<peer::ReadLogRequest>,
    ) -> Result<Response<Responses<peer::LogPart>>, Status> {
        let request = request.into_inner();
        self.peers.judge(request.introduction.as_ref())?;
        Ok(Response::new(self.peers.log_parts(&request)?))
    }

    async fn propose(&self, request: Request<peer::ProposeRequest>) -> Result<Response<peer::ProposeResponse>, Status> {
        let request = request.into_inner();
        let metadata = self.peers.metadata();
        if let Err(mut refusal) = self.peers.judge(request.introduction.as_ref()) {
            // A leader that was cut off may have missed the replacement of the caller.
            if let Some(metadata) = metadata
                && refusal.code() == Code::FailedPrecondition
                && metadata.may_be_deposed().await
            {
                refusal.metadata_mut().insert(MAY_BE_STALE, 1_u32.into());
            }
            return Err(refusal);
        }
        let metadata = metadata.ok_or_else(|| Status::unavailable("the metadata replica is not open"))?;
        let result = metadata.propose_for_peer(request.command, self.peers.addresses()).await;
        Ok(Response::new(peer::ProposeResponse { result: Some(result?) }))
    }
}

/// Receives a snapshot whose header has announced `state_bytes`.
async fn receive_state(mut parts: Streaming<peer::StatePart>, state_bytes: u64) -> Result<Bytes, Status> {
    if state_bytes > STATE_BYTES_MAX {
        let message = format!("a snapshot of {state_bytes} bytes exceeds the limit of {STATE_BYTES_MAX}");
        return Err(Status::invalid_argument(message));
    }
    let mut state = BytesMut::new();
    while let Some(part) = parts.message().await? {
        if (state.len() + part.bytes.len()) as u64 > state_bytes {
            return Err(Status::invalid_argument("the snapshot is longer than its header says"));
        }
        state.extend_from_slice(&part.bytes);
    }
    if state.len() as u64 != state_bytes {
        return Err(Status::invalid_argument("the snapshot is shorter than its header says"));
    }
    Ok(state.freeze())
}

/// One incoming stream of requests. It has no task of its own: requests advance only while the response stream is
/// polled.
struct Session {
    peers: Peers,
    caller: BrokerId,
    _process: Arc<Process>,
    requests: BoxStream<'static, Result<peer::Requests, Status>>,
    /// Requests in progress, each with its size in bytes.
    at_work: FuturesUnordered<BoxFuture<'static, (peer::Answer, usize)>>,
    /// The total size of the requests in progress. At the limit, reading pauses, which slows the caller down.
    at_work_bytes: usize,
    streak: Streak,
}

impl Session {
    async fn next(&mut self) -> Option<Result<peer::Answers, Status>> {
        loop {
            let mut answers = Vec::new();
            tokio::select! {
                biased;
                Some(done) = self.at_work.next(), if !self.at_work.is_empty() => answers.push(self.done(done)),
                message = self.requests.try_next(), if self.at_work_bytes < AT_WORK_BYTES_MAX => match message {
                    Ok(Some(message)) => self.take(message, &mut answers).await,
                    Ok(None) => return None,
                    Err(status) => return Some(Err(status)),
                },
            }
            self.gather(&mut answers).await;
            if !answers.is_empty() && !self.peers.cuts().is_cut(self.caller) {
                return Some(Ok(peer::Answers { introduction: None, answers }));
            }
        }
    }

    /// Adds the responses that are ready. One sync completes the appends of many groups, so this lets their tasks run
    /// for as long as that brings further responses.
    async fn gather(&mut self, answers: &mut Vec<peer::Answer>) {
        let mut before = 0;
        loop {
            while answers.len() < ANSWERS_MAX
                && let Some(Some(done)) = self.at_work.next().now_or_never()
            {
                answers.push(self.done(done));
            }
            if answers.len() == before || self.at_work.is_empty() || self.streak.is_alone() {
                return;
            }
            before = answers.len();
            tokio::task::yield_now().await;
        }
    }

    fn done(&mut self, (answer, bytes): (peer::Answer, usize)) -> peer::Answer {
        self.at_work_bytes -= bytes;
        answer
    }

    /// Starts the requests of a message in order. If a request finishes immediately, its response is added to
    /// `answers`.
    async fn take(&mut self, message: peer::Requests, answers: &mut Vec<peer::Answer>) {
        self.peers.liveness().note_requests(self.caller);
        for request in message.requests {
            note_group(&mut self.streak, &request);
            let bytes = bytes_of(&request);
            let mut answer = self.start(request, bytes);
            match poll!(&mut answer) {
                Poll::Ready((answer, _)) => answers.push(answer),
                Poll::Pending => {
                    self.at_work_bytes += bytes;
                    self.at_work.push(answer);
                }
            }
        }
    }

    /// Returns the work for a request of this size. An append gets a much smaller future than the rare requests.
    fn start(&self, request: peer::Request, bytes: usize) -> BoxFuture<'static, (peer::Answer, usize)> {
        let peers = self.peers.clone();
        let Some(Message::Append(append)) = request.message else {
            return handle(peers, self.caller, request).map(move |answer| (answer, bytes)).boxed();
        };
        let request_id = request.request_id;
        let group = wire::group(&request.topic_id, request.partition);
        let found = group.and_then(|group| peers.groups().find(group, ReplicaId::from_number(request.to_replica)));
        Box::pin(async move {
            let message = match &found {
                Some((raft, log)) => append::answer(&peers, raft, log, append).await,
                None => None,
            };
            (peer::Answer { request_id, message }, bytes)
        })
    }
}

async fn handle(peers: Peers, caller: BrokerId, request: peer::Request) -> peer::Answer {
    let request_id = request.request_id;
    let message = match request.message {
        Some(Message::Heartbeat(heartbeat)) => Some(peers.liveness().take(caller, heartbeat)),
        Some(Message::Mark(request)) => peers.answer_mark(request).await,
        _ => match wire::group(&request.topic_id, request.partition) {
            Some(group) => reply(&peers, caller, group, request).await,
            None => None,
        },
    };
    peer::Answer { request_id, message }
}

/// Handles a request to a replica; `None` if the replica does not exist or has stopped, or the request is invalid.
async fn reply(peers: &Peers, caller: BrokerId, group: LogIdentity, request: peer::Request) -> Option<Reply> {
    let replica = ReplicaId::from_number(request.to_replica);
    match request.message? {
        Message::Vote(ballot) => {
            let open = opening(peers, group, replica).await?;
            let mut request = eligible(&open, &ballot)?;
            if ballot.leadership_transfer {
                // A term has one leader, so the ballot need not name it: one from an earlier leader fails by its term.
                request.leadership_transfer_from = open.raft.with_raft_state(|state| *state.vote_ref()).await.ok();
            }
            open.raft.vote(request).await.ok().map(|response| wire::ballot_answer(&response))
        }
        Message::PreVote(ballot) => {
            let open = opening(peers, group, replica).await?;
            let response = answer_pre_vote(peers, caller, group, open, &ballot).await?;
            Some(wire::ballot_answer(&response))
        }
        Message::Transfer(transfer) => {
            let (raft, _) = peers.groups().find(group, replica)?;
            let response = raft.handle_transfer_leader(wire::read_transfer(&transfer)?).await.ok()?;
            Some(wire::transfer_answer(&response))
        }
        Message::Compare(end) => {
            let (_, log) = peers.groups().find(group, replica)?;
            super::answer_comparison(&log, &end).await.map(Reply::HasLog)
        }
        // The callers handle these.
        Message::Append(_) | Message::Heartbeat(_) | Message::Mark(_) => None,
    }
}

/// Decodes a request for a vote; `None` if it is invalid, or would undo a forced recovery of the metadata.
fn eligible(open: &Open, ballot: &peer::Ballot) -> Option<VoteRequest<TypeConfig>> {
    let mut request = wire::read_ballot(ballot)?;
    if open.log.identity == METADATA_LOG && has_missed_recovery(&request.vote, request.last_log_id) {
        return None;
    }
    if open.log.history.opposes(&wire::read_terms(&ballot.term_starts), request.last_log_id) {
        // Raft then denies the vote, as for any outdated log.
        request.last_log_id = None;
    }
    Some(request)
}

/// Answers a pre-vote request. Denies it while broker heartbeats show a live leader, even if the group has long been
/// idle.
async fn answer_pre_vote(
    peers: &Peers,
    caller: BrokerId,
    group: LogIdentity,
    open: Open,
    ballot: &peer::Ballot,
) -> Option<VoteResponse<TypeConfig>> {
    let request = eligible(&open, ballot)?;
    if open.progress.has_stopped() {
        return None;
    }
    let leader = open.leadership.borrow().leader;
    let is_leading = open.is_leading();
    if is_leading {
        // A pre-vote request shows that its sender has not heard from this leader, so send Raft heartbeats now.
        open.raft.trigger().heartbeat().await.ok()?;
    }
    let others = peers.liveness();
    let is_led = is_leading || leader.is_some_and(|leader| leader != caller && others.heard().leads(leader, group));
    if !is_led && !ballot.leadership_transfer {
        return open.raft.pre_vote(request).await.ok();
    }
    let vote = open.raft.server_metrics().borrow_watched().vote;
    let last = open.raft.data_metrics().borrow_watched().last_log;
    let is_next_term = request.vote.leader_id.term > open.term();
    Some(VoteResponse::new(vote, last, !is_led && is_next_term && request.last_log_id >= last))
}

async fn opening(peers: &Peers, group: LogIdentity, replica: ReplicaId) -> Option<Open> {
    peers.groups().find_soon(group, replica, OPENING_TIMEOUT).await
}
