//! Replicates the entries of one group to one follower, with several requests in flight.
//!
//! After each commit, openraft offers a request without entries, only to send the commit index. Unless the follower has
//! readers, that request waits for the next entries, which halves the messages of a steady producer. Small entries also
//! repeat an earlier commit index for a while, so that such a follower applies many at once.
//!
//! openraft takes a response as the answer to all requests that end at the same entry, and renews its lease from the
//! newest. So a response is reported only if no later request ends there.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use openraft::AnyError;
use openraft::async_runtime::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tidelog_log::LogIdentity;
use tidelog_proto::api::peer;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_state::ReplicaId;
use tidelog_state::metadata::METADATA_LOG;
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::{Peers, wire};
use crate::consensus::entry::LogEntry;
use crate::consensus::progress::STALL_MAX;
use crate::consensus::progress::end_of;
use crate::consensus::replica_log::ReplicaLog;
use crate::consensus::term_starts::TermStarts;
use crate::consensus::type_config::{LogId, TypeConfig};
use crate::peers::rpc_stream::{OpenLane, Slot, bytes_of};
use crate::replicated_log::batch_observer::ObservedBatch;

/// Maximum number of requests in flight. On a long link, small entries would otherwise wait for earlier answers.
const IN_FLIGHT_MAX: usize = 64;

/// No further request is sent while this many bytes are in flight. Each carries up to 1 MiB of entries.
const IN_FLIGHT_BYTES_MAX: usize = 8 * 1024 * 1024;

/// How long a commit index waits for entries that can carry it, and how long entries repeat an earlier one. Each of a
/// topic's many partitions may get only a few entries a second.
const COMMIT_DELAY: Duration = Duration::from_millis(250);

/// A follower caches entries until it learns of their commit. After this many bytes, it gets the current commit index.
const UNANNOUNCED_BYTES_MAX: u64 = 64 * 1024;

/// A follower that answers nothing for this long counts as unreachable. Retention spares entries in flight, so the leader
/// gives those that it wants to delete only [`STALL_MAX`].
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a leader waits for a full follower to say whether it takes records.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

type Append = AppendEntriesRequest<TypeConfig>;

pub(super) type Appended = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// One stream of requests to a follower.
pub(super) struct Replication {
    peers: Peers,
    to: ReplicaId,
    lane: Arc<OpenLane>,
    requests: Requests,
    /// Whether the follower is still a learner. If so, its catch-up traffic is throttled.
    is_newcomer: bool,
    /// The end of the log when the stream started. Only earlier entries are throttled, because the follower might never
    /// catch up otherwise.
    backlog_end: u64,
    has_sent: bool,
    in_flight: VecDeque<Sent>,
    in_flight_bytes: usize,
    /// When the leader next checks whether to give up the requests in flight.
    deadline: Pin<Box<Sleep>>,
    /// The last answer, or the first request after it.
    waiting_since: Instant,
}

/// The requests that openraft offers, without those that a later one makes needless.
pub(super) struct Requests {
    log: Arc<ReplicaLog>,
    input: BoxStream<'static, Append>,
    has_ended: bool,
    /// The index after the last entry that was taken from `input`. The log's cache keeps the later entries.
    end: Arc<AtomicU64>,
    /// The next request, while it waits for room on the stream.
    ready: Option<Append>,
    /// Whether the last request had entries, and `delay` has not passed since.
    expects_entries: bool,
    delay: Pin<Box<Sleep>>,
    announced: Announced,
    /// What the follower's last response said.
    commit_may_wait: bool,
}

/// The newest commit index in a request.
struct Announced {
    commit: Option<LogId>,
    at: Instant,
    /// The size of the entries in later requests.
    bytes_since: u64,
}

/// A request in flight.
struct Sent {
    reply: oneshot::Receiver<Reply>,
    bytes: usize,
    has_entries: bool,
    first_index: u64,
    at: Instant,
    /// The observers of its batches, if they have any.
    watched: Option<ObservedBatch>,
}

impl Replication {
    pub(super) fn new(peers: Peers, to: ReplicaId, lane: Arc<OpenLane>, requests: Requests) -> Self {
        let backlog_end = requests.log.reader.end_index().get();
        Self {
            peers,
            to,
            lane,
            requests,
            is_newcomer: true,
            backlog_end,
            has_sent: false,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            deadline: Box::pin(sleep(STALL_MAX)),
            waiting_since: Instant::now(),
        }
    }

    /// Returns the next response, in the order of the requests, and sends further requests meanwhile.
    pub(super) async fn next(&mut self) -> Option<Appended> {
        if !self.has_sent && self.peers.is_full(self.to.broker()) && self.would_refuse().boxed().await {
            return Some(Err(unreachable(self.to).into()));
        }
        let lane = Arc::clone(&self.lane);
        loop {
            let is_idle = self.in_flight.is_empty();
            let is_full = self.in_flight.len() >= IN_FLIGHT_MAX || self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX;
            let has_room = !self.requests.is_done() && !is_full;
            let is_paced = self.is_paced();
            let take = async {
                if is_paced && self.requests.ready.is_none() {
                    self.peers.pace().ready().await;
                }
                self.requests.prepare(is_idle).await;
                // Room is reserved only now. Otherwise idle groups would use up the stream that all groups share.
                lane.slot().await
            };
            let reply =
                poll_fn(|context| self.in_flight.front_mut().map_or(Poll::Pending, |it| it.reply.poll_unpin(context)));
            tokio::select! {
                biased;
                reply = reply, if !is_idle => {
                    let appended = self.answered(reply.ok()).await;
                    if !matches!(appended, Some(Ok(_))) || !self.is_next_empty() {
                        return Some(appended.ok_or_else(|| unreachable(self.to).into()));
                    }
                }
                slot = take, if has_room => match slot {
                    Some(slot) => self.send(slot),
                    None => return Some(Err(unreachable(self.to).into())),
                },
                () = &mut self.deadline, if !is_idle => {
                    if !self.waits_longer() {
                        return Some(Err(unreachable(self.to).into()));
                    }
                }
                else => return None,
            }
        }
    }

    fn start_waiting(&mut self) {
        self.waiting_since = Instant::now();
        self.deadline.as_mut().reset(self.waiting_since + STALL_MAX);
    }

    /// Checks whether a silent follower gets more time, and sets the next check.
    fn waits_longer(&mut self) -> bool {
        self.deadline.as_mut().reset(Instant::now() + PROBE_TIMEOUT);
        let released_end = self.requests.log.released_end.load(Ordering::Relaxed);
        let blocks_deletion = self.in_flight.front().is_some_and(|sent| sent.first_index < released_end);
        !blocks_deletion && self.waiting_since.elapsed() < ANSWER_TIMEOUT
    }

    /// Sends the first request without its records, to ask a full follower whether they are worth sending.
    async fn would_refuse(&mut self) -> bool {
        let Some(append) = &self.requests.ready else { return false };
        if wire::record_bytes(append) == 0 || self.may_use_reserve(append) {
            return false;
        }
        let probe = self.request(&Append { entries: Vec::new(), ..*append });
        let lane = &self.lane;
        match timeout(PROBE_TIMEOUT, async { lane.slot().await?.send(probe).await.ok() }).await {
            Ok(Some(reply)) => matches!(reply, Reply::Matched(matched) if matched.lacks_space),
            Ok(None) | Err(_) => true,
        }
    }

    /// Checks whether the request has entries that cannot commit without a full follower.
    fn may_use_reserve(&self, append: &Append) -> bool {
        end_after(append) > end_of(append.leader_commit)
            && self.peers.full_voters_needed(self.requests.log.identity).is_some()
    }

    fn request(&self, append: &Append) -> peer::Request {
        let log = &self.requests.log;
        let terms = if self.has_sent { TermStarts::default() } else { log.history.terms_from(append.prev_log_id) };
        let message = wire::append(append, log.reader.log_start_offset(), self.may_use_reserve(append), &terms);
        wire::request(log.identity, self.to, message)
    }

    /// Checks whether the oldest unanswered request has no entries.
    fn is_next_empty(&self) -> bool {
        let is_unsent_empty = self.requests.ready.as_ref().is_some_and(|append| append.entries.is_empty());
        self.in_flight.front().map_or(is_unsent_empty, |sent| !sent.has_entries)
    }

    /// Checks whether a learner catches up. Once the follower is a voter, it is never throttled again.
    fn is_paced(&mut self) -> bool {
        let group = self.requests.log.identity;
        self.is_newcomer = self.is_newcomer
            && group != METADATA_LOG
            && self.peers.groups().raft(group).is_some_and(|raft| raft.voter_ids().all(|voter| voter != self.to));
        self.is_newcomer && self.requests.end.load(Ordering::Relaxed) < self.backlog_end
    }

    fn send(&mut self, slot: Slot<'_>) {
        let Some(append) = self.requests.ready.take() else { return };
        let has_entries = !append.entries.is_empty();
        let is_backlog = end_of(append.prev_log_id) < self.backlog_end;
        let watched = ObservedBatch::begin(append.entries.iter().filter_map(LogEntry::observer).cloned().collect());
        let first_index = end_of(append.prev_log_id);
        let request = self.request(&append);
        let bytes = bytes_of(&request);
        self.peers.metrics().sent_bytes.inc_by(bytes as u64);
        // The first request may be a probe, which the follower rejects.
        if self.is_newcomer && is_backlog && self.has_sent {
            self.peers.pace().note(bytes);
        }
        self.has_sent = true;
        if self.in_flight.is_empty() {
            self.start_waiting();
        }
        self.in_flight_bytes += bytes;
        self.in_flight.push_back(Sent {
            reply: slot.send(request),
            bytes,
            has_entries,
            first_index,
            at: Instant::now(),
            watched,
        });
    }

    /// Takes the reply to the oldest request. Returns `None` if the follower must count as unreachable.
    async fn answered(&mut self, reply: Option<Reply>) -> Option<AppendResult<TypeConfig>> {
        let sent = self.in_flight.pop_front()?;
        self.in_flight_bytes -= sent.bytes;
        self.start_waiting();
        if matches!(reply, Some(Reply::Contradicted(_))) {
            self.requests.log.history.note_dissent(self.to);
        } else if self.requests.log.identity == METADATA_LOG && matches!(reply, Some(Reply::Matched(_))) {
            self.requests.log.history.note_assent(self.to);
        }
        self.requests.commit_may_wait = matches!(&reply, Some(Reply::Matched(matched)) if matched.commit_may_wait);
        let appended = wire::read_appended(reply?)?;
        if appended.is_ok() && sent.has_entries {
            self.peers.metrics().replicate_seconds.observe(sent.at.elapsed().as_secs_f64());
            sent.watched.inspect(|watched| watched.replicated(self.to.broker()));
        }
        if let Err(AppendError::Conflict { log_id: before, .. }) = &appended
            && !may_lack(&self.peers, self.requests.log.identity, self.to, before.index()).boxed().await
        {
            return None;
        }
        Some(appended)
    }
}

impl Requests {
    pub(super) fn new(log: Arc<ReplicaLog>, first: Append, input: BoxStream<'static, Append>) -> Self {
        let end = log.tail.lock().cursor(end_after(&first));
        Self {
            log,
            input,
            has_ended: false,
            end,
            announced: Announced { commit: first.leader_commit, at: Instant::now(), bytes_since: 0 },
            ready: Some(first),
            expects_entries: false,
            delay: Box::pin(sleep(COMMIT_DELAY)),
            commit_may_wait: false,
        }
    }

    fn is_done(&self) -> bool {
        self.has_ended && self.ready.is_none()
    }

    /// Waits until a request is `ready`, or there are no more. `is_idle` says that none is in flight. Cancel-safe.
    async fn prepare(&mut self, is_idle: bool) {
        if self.ready.is_some() || self.has_ended {
            return;
        }
        let end = self.end.load(Ordering::Relaxed);
        if !is_idle {
            // A request without entries would delay the report of the response before it.
            self.log.appended(end).await;
        } else if self.commit_may_wait && self.expects_entries {
            tokio::select! {
                biased;
                () = self.log.appended(end) => {}
                () = &mut self.delay => self.expects_entries = false,
            }
        }
        while let Some(append) = self.input.next().await {
            // On another thread, the log may have entries that openraft is about to offer.
            let is_needless = append.entries.is_empty() && is_idle && self.commit_may_wait && self.expects_entries;
            if !is_needless {
                return self.accept(append);
            }
        }
        self.has_ended = true;
    }

    /// Makes an offered request the next one.
    fn accept(&mut self, mut append: Append) {
        let now = Instant::now();
        let end = end_after(&append);
        self.end.store(end, Ordering::Relaxed);
        self.expects_entries = !append.entries.is_empty();
        if self.expects_entries {
            self.delay.as_mut().reset(now + COMMIT_DELAY);
        }
        let frames = append.entries.iter().filter_map(LogEntry::frame);
        self.announced.bytes_since += frames.map(|frame| frame.frame_bytes() as u64).sum::<u64>();
        // The commit of these entries will cause another request.
        let has_successor = self.expects_entries && end > end_of(append.leader_commit);
        let is_recent = now < self.announced.at + COMMIT_DELAY && self.announced.bytes_since < UNANNOUNCED_BYTES_MAX;
        if self.commit_may_wait && has_successor && is_recent {
            append.leader_commit = self.announced.commit;
        } else {
            self.announced = Announced { commit: append.leader_commit, at: now, bytes_since: 0 };
        }
        self.ready = Some(append);
    }
}

/// Returns the index below which the follower's log matches the leader's once it has accepted this request.
fn end_after(append: &Append) -> u64 {
    end_of(append.entries.last().map(RaftEntry::log_id).or(append.prev_log_id))
}

pub(super) fn unreachable(to: ReplicaId) -> Unreachable<TypeConfig> {
    Unreachable::new(&AnyError::error(format!("replica {to} does not answer")))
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

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use tidelog_proto::ids::BrokerId;

    use super::*;
    use crate::consensus::conformance_tests::{Fixture, open_store};
    use crate::consensus::entry::Payload;
    use crate::consensus::type_config::{CommittedLeaderId, Vote};

    /// Returns a request with `count` entries after the committed entry `previous`.
    fn append(previous: u64, count: u64) -> Append {
        let id = |index| LogId::new(CommittedLeaderId::new(1), index);
        let entries = (1..=count).map(|place| LogEntry::new(id(previous + place), Payload::Blank)).collect();
        let vote = Vote::new_committed(1, ReplicaId::new(BrokerId::new(1), 1));
        Append { vote, prev_log_id: Some(id(previous)), leader_commit: Some(id(previous)), entries }
    }

    /// Returns a stream that has sent entry 1.
    fn offering(offered: Vec<Append>, commit_may_wait: bool) -> (Fixture, Requests) {
        let (fixture, log, _) = open_store(METADATA_LOG, 0);
        let input = stream::iter(offered).chain(stream::pending()).boxed();
        (fixture, Requests { ready: None, commit_may_wait, ..Requests::new(log, append(0, 1), input) })
    }

    /// Returns the number of entries in each request, and whether the request was delayed.
    async fn sent(requests: &mut Requests, is_idle: bool) -> Vec<(usize, bool)> {
        let (start, mut sent) = (Instant::now(), Vec::new());
        while timeout(2 * COMMIT_DELAY, requests.prepare(is_idle)).await.is_ok() {
            sent.push((requests.ready.take().unwrap().entries.len(), start.elapsed() >= COMMIT_DELAY));
        }
        sent
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_waits_for_entries_unless_the_follower_has_readers() {
        let without_readers = vec![(2, false), (1, false), (0, true)];
        let with_readers = vec![(2, false), (0, false), (1, false), (0, false)];
        for (commit_may_wait, expected) in [(true, without_readers), (false, with_readers)] {
            let offered = vec![append(1, 2), append(3, 0), append(3, 1), append(4, 0)];
            let (_fixture, mut requests) = offering(offered, commit_may_wait);
            requests.log.note_append(5);
            assert_eq!(sent(&mut requests, true).await, expected);
        }
    }

    /// Returns the commit index with which an offered request is sent.
    fn announced(requests: &mut Requests, append: Append) -> u64 {
        requests.accept(append);
        requests.ready.take().unwrap().leader_commit.unwrap().index()
    }

    #[tokio::test(start_paused = true)]
    async fn small_entries_repeat_the_commit_index_for_a_while() {
        let (_fixture, mut requests) = offering(Vec::new(), true);
        assert_eq!(announced(&mut requests, append(1, 1)), 0);
        sleep(COMMIT_DELAY).await;
        assert_eq!(announced(&mut requests, append(2, 1)), 2);
        assert_eq!(announced(&mut requests, append(3, 1)), 2);
        assert_eq!(announced(&mut requests, append(4, 0)), 4, "no entries");
        let committed = Append { leader_commit: append(5, 0).leader_commit, ..append(4, 1) };
        assert_eq!(announced(&mut requests, committed), 5, "no later commit would announce it");
        requests.announced.bytes_since = UNANNOUNCED_BYTES_MAX;
        assert_eq!(announced(&mut requests, append(6, 1)), 6, "many bytes");
        requests.commit_may_wait = false;
        assert_eq!(announced(&mut requests, append(7, 1)), 7, "readers");
    }

    #[tokio::test(start_paused = true)]
    async fn only_new_entries_follow_an_unanswered_request() {
        let (_fixture, mut requests) = offering(vec![append(1, 2), append(3, 0)], false);
        requests.log.note_append(4);
        assert_eq!(sent(&mut requests, false).await, [(2, false)]);
        assert_eq!(sent(&mut requests, true).await, [(0, false)]);
    }
}
