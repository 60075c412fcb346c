//! The streams that carry requests to another broker and bring back its responses. A broken stream reconnects.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use tidelog_log::storage::Streak;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::api::peer::peer_client::PeerClient;
use tidelog_proto::api::peer::request::Message;
use tidelog_proto::api::{link_body, peer};
use tidelog_proto::ids::BrokerId;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::{Instant, sleep, timeout};
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::{Status, Streaming};
use tower::ServiceExt;

use super::connector::ANSWER_BYTES_MAX;
use super::heartbeat::SILENCE;
use super::{Peers, wire};
use crate::tasks::{TaskKind, spawn};

/// Maximum number of requests queued for one stream, across all groups. This is enough to fill a message, yet few
/// enough that a slow peer soon slows the groups down.
const REQUESTS_MAX: usize = 64;

/// A message is sent once it has this many bytes, or earlier if no more requests are waiting.
const MESSAGE_BYTES: usize = 1024 * 1024;

/// A request of this size is worth a message of its own.
const LONE_BYTES_MIN: usize = 32 * 1024;

/// Once this many requests are unanswered, the stream starts to forget those whose callers have given up. Otherwise
/// they could pile up while a peer is slow.
const WAITING_MIN: usize = 1024;

/// The timeout for opening the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// The initial and the maximum back-off between attempts to connect.
const RETRY: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// The interval between heartbeats to a broker.
const BEAT: Duration = Duration::from_millis(250);

/// The minimum interval between heartbeats. A leadership change triggers an early heartbeat, subject to this limit.
const BEAT_MIN: Duration = Duration::from_millis(20);

/// The streams to one broker.
#[derive(Debug)]
pub(crate) struct Link {
    /// The stream for log entries.
    pub(crate) bulk: Lane,
    /// The stream for votes and heartbeats, which must not queue behind log entries.
    pub(crate) urgent: Arc<Lane>,
    heartbeats: AbortHandle,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.heartbeats.abort();
    }
}

/// A connection to another broker that is reopened when it breaks. Closed on drop.
#[derive(Debug)]
pub(crate) struct Lane {
    /// The current stream; `None` while disconnected.
    open: watch::Receiver<Option<Arc<OpenLane>>>,
    task: JoinHandle<()>,
}

/// An open stream.
#[derive(Debug)]
pub(crate) struct OpenLane {
    requests: mpsc::Sender<peer::Request>,
    next_id: AtomicU64,
    /// The callers that wait for a response, by request ID; `None` once the stream has broken.
    waiting: Mutex<Option<HashMap<u64, oneshot::Sender<Reply>>>>,
}

/// Reserved room for one request.
pub(crate) struct Slot<'a> {
    lane: &'a OpenLane,
    permit: mpsc::Permit<'a, peer::Request>,
}

impl Link {
    /// Opens the streams in the background, and starts to send heartbeats.
    pub(super) fn new(peers: &Peers, to: BrokerId) -> Self {
        let lane = || Lane::new(peers.clone(), to);
        let urgent = Arc::new(lane());
        let heartbeats =
            spawn(TaskKind::Owned(peers.supervisor()), "heartbeats", beat(peers.clone(), to, Arc::clone(&urgent)))
                .abort_handle();
        Self { bulk: lane(), urgent, heartbeats }
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Lane {
    /// Starts a task that keeps a stream to a broker open.
    pub(crate) fn new(peers: Peers, to: BrokerId) -> Self {
        let (sender, open) = watch::channel(None);
        Self {
            open,
            task: spawn(TaskKind::Owned(peers.clone().supervisor()), "link to a peer", keep_open(peers, to, sender)),
        }
    }

    /// Checks whether the stream is open now.
    pub(super) fn is_open(&self) -> bool {
        self.open.borrow().is_some()
    }

    /// Returns the stream, waiting up to `within` for it to open.
    pub(crate) async fn open(&self, within: Duration) -> Option<Arc<OpenLane>> {
        let mut open = self.open.clone();
        let opened = timeout(within, open.wait_for(Option::is_some)).await.ok()?.ok()?;
        opened.clone()
    }

    /// Sends a request and waits for the response; `None` if the stream broke or the replica does not exist. `within`
    /// limits only the wait for an open stream.
    pub(crate) async fn ask(&self, request: peer::Request, within: Duration) -> Option<Reply> {
        let lane = self.open(within).await?;
        let answer = lane.slot().await?.send(request);
        answer.await.ok()
    }
}

impl OpenLane {
    /// Waits until the stream has room for one request; `None` if the stream has broken.
    pub(crate) async fn slot(&self) -> Option<Slot<'_>> {
        let permit = self.requests.reserve().await.ok()?;
        Some(Slot { lane: self, permit })
    }

    fn answered(&self, answer: peer::Answer) {
        let waiter = self.waiting.lock().as_mut().and_then(|waiting| waiting.remove(&answer.request_id));
        if let (Some(waiter), Some(reply)) = (waiter, answer.message) {
            // The send fails only if the caller has stopped waiting, so its result is ignored.
            waiter.send(reply).ok();
        }
    }
}

impl Slot<'_> {
    /// Sends the request after all earlier ones. The response never arrives if the stream breaks.
    pub(crate) fn send(self, mut request: peer::Request) -> oneshot::Receiver<Reply> {
        let (waiter, answer) = oneshot::channel();
        request.request_id = self.lane.next_id.fetch_add(1, Ordering::Relaxed);
        if let Some(waiting) = self.lane.waiting.lock().as_mut() {
            if waiting.len() >= WAITING_MIN && waiting.len().is_power_of_two() {
                waiting.retain(|_, waiter| !waiter.is_closed());
            }
            waiting.insert(request.request_id, waiter);
        }
        self.permit.send(request);
        answer
    }
}

/// Sends heartbeats to a broker until the task is aborted.
async fn beat(peers: Peers, to: BrokerId, lane: Arc<Lane>) {
    let mut led = peers.led().subscribe();
    let mut known = peer::HeartbeatAnswer::default();
    loop {
        // The heartbeat carries the time, so it must not wait for the stream.
        if lane.open(SILENCE).await.is_none() {
            peers.liveness().note_answer(to, None);
            sleep(BEAT_MIN).await;
            continue;
        }
        let heartbeat = peers.liveness().message(&led.borrow_and_update(), known);
        let version = heartbeat.version;
        let request = peer::Request { message: Some(Message::Heartbeat(heartbeat)), ..peer::Request::default() };
        let sent = Instant::now();
        let answered = timeout(SILENCE, lane.ask(request, SILENCE)).await;
        peers.liveness().note_answer(to, matches!(answered, Ok(Some(_))).then(|| sent.elapsed()));
        sleep(BEAT_MIN).await;
        if let Ok(Some(Reply::Heartbeat(answer))) = answered {
            // A broker that has restarted, or whose last answer was lost, gets its claims without further delay.
            let is_news = std::mem::replace(&mut known, answer) != answer;
            if is_news && known.version != version {
                continue;
            }
        }
        // Wait until the next heartbeat is due, or until the set of groups that this broker leads changes.
        drop(timeout(BEAT, led.changed()).await);
    }
}

/// Opens the stream, reads its responses until it breaks, and starts over.
async fn keep_open(peers: Peers, to: BrokerId, sender: watch::Sender<Option<Arc<OpenLane>>>) {
    let mut delay = RETRY.0;
    loop {
        peers.cuts().healed(to).await;
        match timeout(OPEN_TIMEOUT, open(&peers, to)).await {
            Ok(Ok((lane, answers))) => {
                peers.note_reached(to);
                delay = RETRY.0;
                sender.send_replace(Some(Arc::clone(&lane)));
                let broken = tokio::select! {
                    error = read_answers(&lane, answers) => error,
                    () = peers.cuts().reset(to) => None,
                };
                sender.send_replace(None);
                *lane.waiting.lock() = None;
                tracing::debug!(broker = %to, error = ?broken, "connection to peer lost");
            }
            Ok(Err(error)) => peers.note_unreached(to, &error),
            Err(_) => peers.note_unreached(to, &Status::deadline_exceeded("no answer in time")),
        }
        sleep(delay).await;
        delay = (delay * 2).min(RETRY.1);
    }
}

async fn open(peers: &Peers, to: BrokerId) -> Result<(Arc<OpenLane>, Streaming<peer::Answers>), Status> {
    let (requests, queue) = mpsc::channel(REQUESTS_MAX);
    // The generated stub would copy every entry, so its body is replaced.
    let mut body = Some(link_body(outgoing(peers.clone(), to, queue)));
    let channel = peers.0.connector.peer_channel(&peers.0.addresses.get(to).await, Some(to)).await?;
    let channel = channel.map_request(move |request: Request<Body>| request.map(|empty| body.take().unwrap_or(empty)));
    let mut client = PeerClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
    let mut answers = client.link(stream::empty()).await.inspect_err(|status| peers.note_refusal(status))?.into_inner();
    // Check the responder's handshake too: a broker restored from an old copy of its directory could vote twice in a
    // term.
    let introduction = answers.message().await?.and_then(|first| first.introduction);
    peers.judge(introduction.as_ref())?;
    let waiting = Mutex::new(Some(HashMap::new()));
    Ok((Arc::new(OpenLane { requests, next_id: AtomicU64::new(1), waiting }), answers))
}

/// Sends the handshake, then the queued requests, as many per message as fit.
fn outgoing(
    peers: Peers,
    to: BrokerId,
    queue: mpsc::Receiver<peer::Request>,
) -> impl Stream<Item = peer::Requests> + Send + 'static {
    let introduction = peer::Requests { introduction: Some(peers.introduction(to)), requests: Vec::new() };
    let rest = stream::unfold((queue, Streak::default()), move |(mut queue, mut streak)| {
        let peers = peers.clone();
        async move {
            loop {
                let mut requests = vec![queue.recv().await?];
                let mut bytes = bytes_of(&requests[0]);
                note_group(&mut streak, &requests[0]);
                if bytes < LONE_BYTES_MIN && !streak.is_alone() {
                    // The groups that are ready to run add their requests meanwhile.
                    tokio::task::yield_now().await;
                }
                while bytes < MESSAGE_BYTES
                    && let Ok(request) = queue.try_recv()
                {
                    bytes += bytes_of(&request);
                    note_group(&mut streak, &request);
                    requests.push(request);
                }
                if !peers.cuts().is_cut(to) {
                    return Some((peer::Requests { introduction: None, requests }, (queue, streak)));
                }
            }
        }
    });
    stream::iter([introduction]).chain(rest)
}

/// Counts a request in the streak of its group, if it has one.
pub(super) fn note_group(streak: &mut Streak, request: &peer::Request) {
    if let Some(group) = wire::group(&request.topic_id, request.partition) {
        streak.note(group);
    }
}

/// Estimates how many bytes a request adds to a message.
pub(super) fn bytes_of(request: &peer::Request) -> usize {
    const WITHOUT_FRAMES: usize = 128;
    let Some(Message::Append(append)) = &request.message else { return WITHOUT_FRAMES };
    append.frames.iter().map(|frame| frame.header.len() + frame.body.len()).sum::<usize>() + WITHOUT_FRAMES
}

/// Delivers responses until the stream ends. Returns the error if the peer reported one.
async fn read_answers(lane: &OpenLane, mut answers: Streaming<peer::Answers>) -> Option<Status> {
    loop {
        match answers.message().await {
            Ok(Some(message)) => message.answers.into_iter().for_each(|answer| lane.answered(answer)),
            Ok(None) => return None,
            Err(status) => return Some(status),
        }
    }
}
