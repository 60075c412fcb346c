//! The stream of one group member: processes its requests in order, and sends it assignments.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryStreamExt as _};
use tidelog_proto::api::{Assignor, FieldError, TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::{GroupId, InstanceId, MemberId};
use tidelog_proto::ids::{RaftIndex, TopicName};
use tidelog_raft::coordinator::{Committer, GroupChange, GroupEpoch, GroupError, GroupOutcome, Member};
use tidelog_raft::metadata::Rack;
use tidelog_raft::{CoordinateError, ProduceError};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::Groups;
use super::offsets::{committed, group_id, id_bytes, partitions, refused_name, topic_partitions};
use super::sessions::{AssignmentReceiver, SentAssignment};
use crate::access::Access;
use crate::access::permission::{ReadGroup, ReadTopic};
use crate::access::permit::{Denied, Permit};
use crate::consumer_groups::pattern::pattern;
use crate::data_plane::ended;
use crate::reply_error::{self, CallError, CallStream};

/// Allowed session and rebalance timeouts, in milliseconds.
const TIMEOUT_MS: std::ops::RangeInclusive<u32> = 1_000..=1_800_000;

/// How many heartbeats a member sends per session timeout. With three, the session survives one lost and one delayed
/// heartbeat.
const HEARTBEATS_PER_SESSION: u32 = 3;

/// Longest interval between heartbeats. It limits how long a connection can be idle.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(3);

/// Maximum number of partitions that a heartbeat may list. A whole cluster cannot have more partitions than this.
const PARTITIONS_MAX: usize = 100_000;

/// The channel that sends responses to a group member.
pub(crate) type Answers = mpsc::Sender<Result<v1::JoinResponse, CallError>>;

/// The validated subscription of a member.
pub(crate) struct Subscription {
    pub(crate) group_id: GroupId,
    pub(crate) permit: Permit<ReadGroup>,
    /// The permits for the topics that the member names.
    topics: Vec<Permit<ReadTopic>>,
    member_id: MemberId,
    member: Member,
    is_rejoin: bool,
}

impl Subscription {
    /// Validates and authorizes the first request of a stream.
    pub(crate) fn read(request: &v1::JoinRequest, access: &Access) -> Result<Self, v1::Error> {
        let Some(v1::join_request::Step::Subscribe(wanted)) = &request.step else {
            return Err(v1::Error::new(ErrorCode::InvalidRequest, "the first request of a member must be subscribe"));
        };
        let field = |error: FieldError| error.into_error("subscribe");
        let name = |field| move |error| refused_name(ErrorCode::InvalidRequest, field, error);
        let invalid = |field: &str, message: String| v1::Error {
            field: Some(format!("subscribe.{field}")),
            ..v1::Error::new(ErrorCode::InvalidRequest, message)
        };
        for (name, value) in
            [("session_timeout_ms", wanted.session_timeout_ms), ("rebalance_timeout_ms", wanted.rebalance_timeout_ms)]
        {
            if !TIMEOUT_MS.contains(&value) {
                let min = TIMEOUT_MS.start();
                let max = TIMEOUT_MS.end();
                let message = format!("{name} is {value}, allowed are {min} to {max}");
                return Err(v1::Error {
                    code: ErrorCode::InvalidSessionTimeout.number().into(),
                    ..invalid(name, message)
                });
            }
        }

        let topic = |topic: &String| {
            TopicName::new(topic.as_str())
                .map_err(|error| v1::Error::new(ErrorCode::InvalidTopic, format!("topic {topic:?}: {error}")))
        };
        if let Some(text) = &wanted.topic_pattern {
            pattern(text).map_err(|error| invalid("topic_pattern", format!("topic_pattern: {error}")))?;
        }
        let rack = wanted.rack.clone().map(Rack::new).transpose();
        let instance_id = wanted.instance_id.as_deref().map(InstanceId::new).transpose();
        let member = Member {
            instance_id: instance_id.map_err(name("subscribe.instance_id"))?,
            client_id: wanted.client_id.clone(),
            rack: rack.map_err(|error| invalid("rack", error.to_string()))?,
            topics: wanted.topics.iter().map(topic).collect::<Result<_, _>>()?,
            pattern: wanted.topic_pattern.clone(),
            assignor: Assignor::from_field(wanted.assignor).map_err(field)?,
            session_timeout_ms: wanted.session_timeout_ms,
            rebalance_timeout_ms: wanted.rebalance_timeout_ms,
            classic: None,
        };

        let group_id = group_id(&wanted.group_id)?;
        let readable = |topic: &TopicName| access.topic(&TopicSelector::Name(topic.clone()), None);
        Ok(Self {
            permit: access.permit(group_id.clone())?,
            topics: member.topics.iter().map(readable).collect::<Result<_, _>>()?,
            group_id,
            member_id: MemberId::new(wanted.member_id.as_str()).map_err(name("subscribe.member_id"))?,
            member,
            is_rejoin: wanted.rejoin,
        })
    }

    /// Waits until the member loses one of its permits.
    fn revoked(&self, access: &Access) -> BoxFuture<'static, Denied> {
        let mut group = self.permit.clone();
        let mut topics = self.topics.clone();
        let renew = move |access: &Access| {
            access.renew(&mut group)?;
            topics.iter_mut().try_for_each(|topic| access.renew(topic))
        };
        access.until(renew).boxed()
    }

    /// Returns the error that ends a member's stream. For example, another broker may coordinate the group now, a newer
    /// process may have taken the member's instance ID, or the member's session may have expired.
    fn not_member(&self, groups: &Groups) -> v1::Error {
        let Subscription { group_id, member_id, member, .. } = self;
        let is_late = groups.sessions.lock().as_ref().map(|sessions| sessions.is_late(group_id, member_id));
        if is_late != Some(true) && (is_late.is_none() || groups.has_member(group_id, member_id)) {
            return not_leader(groups);
        }

        let successor = groups.coordinator.look(|state| {
            let instance_id = member.instance_id.as_ref()?;
            state.group(group_id)?.instance(instance_id).filter(|holder| *holder != member_id).cloned()
        });
        match successor {
            Some(successor) => v1::Error::new(
                ErrorCode::FencedInstanceId,
                format!("member {successor} joined with the same instance id and replaced {member_id}"),
            ),
            None => v1::Error::new(
                ErrorCode::UnknownMemberId,
                format!(
                    "member {member_id} is not in group {group_id}: its session expired, it did not release a revoked \
                     partition in time, or it left"
                ),
            ),
        }
    }
}

/// A member that has joined its group, and the state of its stream.
pub(crate) struct Membership {
    groups: Arc<Groups>,
    access: Access,
    subscription: Subscription,
    /// Identifies this stream. Each time the member reconnects, its stream gets a new number.
    stream: u64,
    assignments: AssignmentReceiver,
    confirmed: watch::Receiver<Option<Instant>>,
    has_left: bool,
    /// The sequence number and arrival time of the newest heartbeat that has not been answered yet.
    unanswered: Option<(u64, Instant)>,
}

impl Membership {
    /// Joins or rejoins the group.
    pub(crate) async fn join(
        groups: Arc<Groups>,
        access: Access,
        subscription: Subscription,
    ) -> Result<Self, v1::Error> {
        let Subscription { group_id, member_id, member, is_rejoin, .. } = &subscription;
        if groups.is_late(group_id, member_id) || *is_rejoin && !groups.has_member(group_id, member_id) {
            return Err(subscription.not_member(&groups));
        }

        let join = GroupChange::Join { member_id: member_id.clone(), member: member.clone() };
        groups.change(group_id, join).await.map_err(|error| coordinate_error(&error))?;
        let opened = groups
            .with_sessions(|sessions| sessions.open(group_id, member_id, (member, access.clone()), Instant::now()));
        let (stream, assignments) = opened.ok_or_else(|| not_leader(&groups))?;
        let confirmed = groups.confirmed.subscribe();
        Ok(Self { groups, access, subscription, stream, assignments, confirmed, has_left: false, unanswered: None })
    }

    /// Serves the member until it leaves, its stream ends, or another broker coordinates the group.
    pub(crate) async fn serve(
        mut self,
        mut requests: CallStream<v1::JoinRequest>,
        answers: &Answers,
        mut ending: watch::Receiver<bool>,
    ) -> Result<(), CallError> {
        let mut revoked = self.subscription.revoked(&self.access);
        loop {
            tokio::select! {
                denied = &mut revoked => return Err(denied.into()),
                request = requests.try_next() => match request? {
                    Some(request) => {
                        let subscribes = matches!(request.step, Some(v1::join_request::Step::Subscribe(_)));
                        if let Some(answer) = self.take(request).await? {
                            send(answers, answer).await;
                        } else if self.has_left {
                            return Ok(());
                        } else if subscribes {
                            revoked = self.subscription.revoked(&self.access);
                        }
                    }
                    // The stream has ended, but the member stays in the group, because it may reconnect.
                    None => return Ok(()),
                },
                changed = self.assignments.changed() => {
                    if changed.is_err() {
                        let gone = self.subscription.not_member(&self.groups);
                        return Err(CallError::from(gone));
                    }
                    let reading = self.assignments.borrow_and_update().clone();
                    if let Some(reading) = reading {
                        send(answers, v1::join_response::Event::Assignment(self.assignment(&reading))).await;
                    }
                }
                sequence = answered(&mut self.confirmed, self.unanswered) => {
                    self.unanswered = None;
                    send(answers, v1::join_response::Event::Alive(v1::MemberAlive { sequence })).await;
                }
                () = answers.closed() => return Ok(()),
                () = ended(&mut ending) => return Err(reply_error::shutting_down()),
            }
        }
    }

    /// Processes a request. Fails if a newer stream has replaced this one.
    async fn take(&mut self, request: v1::JoinRequest) -> Result<Option<v1::join_response::Event>, CallError> {
        if !self.record_heartbeat(false) {
            return Err(CallError::from(self.subscription.not_member(&self.groups)));
        }
        match request.step {
            None => Err(reply_error::invalid_request("the request of the member is empty", None)),
            Some(v1::join_request::Step::Heartbeat(heartbeat)) => self.heartbeat(heartbeat).map(|()| None),
            Some(v1::join_request::Step::Commit(commit)) => {
                let committed = self.commit(commit).await?;
                Ok(Some(v1::join_response::Event::Committed(Box::new(committed))))
            }
            Some(v1::join_request::Step::Subscribe(_)) => {
                let wanted = Subscription::read(&request, &self.access)?;
                self.subscribe(wanted).await.map(|()| None)
            }
            Some(v1::join_request::Step::Leave(v1::MemberLeave {})) => {
                let member_ids = vec![self.subscription.member_id.clone()];
                let left = self.change(GroupChange::Leave { member_ids, time_ms: self.groups.clock.now_ms() }).await;
                left.map_err(|error| self.refusal(&error))?;
                self.schedule_rebalance();
                self.has_left = true;
                Ok(None)
            }
        }
    }

    /// Records that the member is alive. `is_busy` keeps its session from expiring while a request is processed.
    /// Returns whether this is still the member's current stream.
    fn record_heartbeat(&self, is_busy: bool) -> bool {
        let Subscription { group_id, member_id, .. } = &self.subscription;
        let mut sessions = self.groups.sessions.lock();
        let heard = |sessions: &mut super::Sessions| {
            sessions.record_heartbeat(group_id, member_id, self.stream, Instant::now(), is_busy)
        };
        sessions.as_mut().is_some_and(heard)
    }

    /// Schedules a rebalance of the group.
    fn schedule_rebalance(&self) {
        let group_id = self.subscription.group_id.clone();
        self.groups.with_sessions(|sessions| sessions.schedule_rebalance([group_id].into()));
    }

    /// Proposes a change to the group. The member's session cannot expire while the change is pending.
    async fn change(&self, change: GroupChange) -> Result<GroupOutcome, CoordinateError> {
        self.record_heartbeat(true);
        let outcome = self.groups.change(&self.subscription.group_id, change).await;
        self.record_heartbeat(false);
        outcome
    }

    /// Converts the error of a failed group change to the status that ends the member's stream.
    fn refusal(&self, error: &CoordinateError) -> CallError {
        CallError::from(match error {
            CoordinateError::Refused(GroupError::UnknownGroup { .. } | GroupError::UnknownMember { .. }) => {
                self.subscription.not_member(&self.groups)
            }
            error => coordinate_error(error),
        })
    }

    fn heartbeat(&mut self, heartbeat: v1::MemberHeartbeat) -> Result<(), CallError> {
        if let Some(reading) = heartbeat.reading {
            let count = reading.partitions.iter().map(|topic| topic.partitions.len()).sum::<usize>();
            let message = || format!("a member reads {count} partitions");
            reply_error::check_limit("partitions_max", PARTITIONS_MAX, count, message)?;
            let read = partitions(&reading.partitions);
            let read = read.map_err(|error| reply_error::refused_field(error, "heartbeat.reading"))?;
            let Subscription { group_id, member_id, .. } = &self.subscription;
            let news = (reading.assignment, read);
            self.groups.with_sessions(|sessions| sessions.record_reading(group_id, member_id, self.stream, news));
        }
        self.unanswered = Some((heartbeat.sequence, Instant::now()));
        self.groups.heard.notify_one();
        Ok(())
    }

    /// Commits offsets. Invalid offsets are reported in the response; other errors end the stream.
    async fn commit(&self, commit: v1::MemberCommit) -> Result<v1::MemberCommitted, CallError> {
        let answer = |refused, error| v1::MemberCommitted { sequence: commit.sequence, refused, error };
        let metadata = self.groups.metadata.borrow().clone();
        let offsets = committed(&commit.offsets, &metadata, &self.access, self.groups.clock.now_ms());
        let offsets = match offsets {
            Ok(offsets) => offsets,
            Err(error) => return Ok(answer(Vec::new(), Some(error))),
        };

        let epoch = GroupEpoch::new(RaftIndex::new(commit.epoch));
        let by = Some(Committer { member_id: self.subscription.member_id.clone(), epoch });
        match self.change(Groups::commit_of_stream(by, offsets)).await {
            Ok(GroupOutcome::Committed { refused }) => Ok(answer(topic_partitions(refused), None)),
            Ok(_) => Ok(answer(Vec::new(), None)),
            Err(error @ (CoordinateError::TooLarge(_) | CoordinateError::Refused(GroupError::Limit { .. }))) => {
                Ok(answer(Vec::new(), Some(coordinate_error(&error))))
            }
            Err(error) => Err(self.refusal(&error)),
        }
    }

    async fn subscribe(&mut self, wanted: Subscription) -> Result<(), CallError> {
        let before = &self.subscription;
        if (&wanted.group_id, &wanted.member_id) != (&before.group_id, &before.member_id) {
            return Err(reply_error::invalid_request("a stream is for one member of one group", None));
        }
        let join = GroupChange::Join { member_id: wanted.member_id.clone(), member: wanted.member.clone() };
        self.change(join).await.map_err(|error| self.refusal(&error))?;
        let Subscription { group_id, member_id, member, .. } = &wanted;
        self.groups.with_sessions(|sessions| sessions.update(group_id, member_id, member));
        self.subscription = wanted;
        Ok(())
    }

    fn assignment(&self, reading: &SentAssignment) -> v1::GroupAssignment {
        let metadata = self.groups.metadata.borrow().clone();
        let session = Duration::from_millis(self.subscription.member.session_timeout_ms.into());
        let interval = (session / HEARTBEATS_PER_SESSION).min(HEARTBEAT_INTERVAL_MAX);

        let mut topics: Vec<v1::AssignedTopic> = Vec::new();
        self.groups.coordinator.look(|groups| {
            let group = groups.group(&self.subscription.group_id);
            for partition in &reading.partitions {
                // The topic was just deleted, and its partitions will be revoked.
                let Some(topic) = metadata.topic(partition.topic_id) else { continue };
                let topic_id = id_bytes(partition.topic_id);
                if topics.last().is_none_or(|topic| topic.topic_id != topic_id) {
                    topics.push(v1::AssignedTopic { topic_id, name: topic.name.to_string(), partitions: Vec::new() });
                }
                let committed =
                    group.and_then(|group| group.offset(*partition)).map(|committed| committed.offset.get());
                let from_start = committed.is_none() && group.is_some_and(|group| group.is_new(*partition));
                let partition = partition.partition.get();
                let partition = v1::AssignedPartition { partition, committed_offset: committed, from_start };
                topics.last_mut().into_iter().for_each(|topic| topic.partitions.push(partition));
            }
        });

        v1::GroupAssignment {
            number: reading.number,
            epoch: reading.epoch.get().get(),
            heartbeat_interval_ms: u32::try_from(interval.as_millis()).unwrap_or(u32::MAX),
            topics,
        }
    }
}

/// Waits until the pending heartbeat may be answered, and returns its sequence number. A quorum must first confirm that
/// this broker still led after the heartbeat arrived. Never resolves if no heartbeat is pending.
async fn answered(confirmed: &mut watch::Receiver<Option<Instant>>, unanswered: Option<(u64, Instant)>) -> u64 {
    let Some((sequence, came)) = unanswered else { return std::future::pending().await };
    match confirmed.wait_for(|confirmed| confirmed.is_some_and(|confirmed| confirmed >= came)).await.map(drop) {
        Ok(()) => sequence,
        // The coordinator has stopped. The caller notices that separately and ends the stream.
        Err(_) => std::future::pending().await,
    }
}

async fn send(answers: &Answers, event: v1::join_response::Event) {
    // Sending fails only if the client has disconnected, which the loop in `serve` notices by itself.
    drop(answers.send(Ok(v1::JoinResponse { event: Some(event) })).await);
}

pub(crate) fn not_leader(groups: &Groups) -> v1::Error {
    let error = ProduceError::NotLeader(*groups.coordinator.leadership().borrow());
    v1::Error::new(error.code(), error.to_string())
}

/// Converts the error of a failed group change to an API error.
pub(crate) fn coordinate_error(error: &CoordinateError) -> v1::Error {
    match error {
        CoordinateError::Log(ProduceError::Stopped) => v1::Error::new(
            ErrorCode::RequestTimedOut,
            "the coordinator stopped or lost its leadership; whether the change took effect is unknown",
        ),
        CoordinateError::Refused(error) => error.to_error(),
        error => v1::Error::new(error.code(), error.to_string()),
    }
}
