//! The task of a group member: finds the coordinator and keeps a session with it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::stream;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::groups_client::GroupsClient;
use tidelog_proto::error_code::ErrorCode;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tonic::Streaming;

use super::commands::{Command, Commits};
use super::member::{Member, new_member_id};
use super::membership::{AutoCommit, GroupSettings, Membership};
use super::rebalance_events::Rebalances;
use super::session::{Session, request};
use crate::cluster::{Cluster, coordinator_topic};
use crate::connection::channel::MESSAGE_BYTES_MAX;
use crate::connection::pool::{Pings, Place};
use crate::consumer::shared::ConsumerShared;
use crate::events;
use crate::session_thread::Activity;
use crate::{Admin, BrokerError, CallError, ConsumeError};

/// How many commands can be queued. While the queue is full, senders wait.
const COMMANDS_MAX: usize = 64;

/// The capacity of the request queue to the coordinator: room for a heartbeat, a commit and a few other requests.
const REQUESTS_MAX: usize = 8;

/// The time limit for finding the coordinator and receiving its first answer. A member with a session waits at most a
/// quarter of the remaining session time, to leave time for another try. The wait is never shorter than
/// [`CONNECT_TIMEOUT_MIN`].
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_millis(250);

/// How often a member without a stream checks whether its stalled application has continued.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long a commit waits for a broker to confirm a seek. The fetcher leaves a silent leader within this time.
const SEEK_AWAITED: Duration = Duration::from_secs(10);

/// The consumer's handle to its membership task.
#[derive(Debug)]
pub(crate) struct MemberHandle {
    pub(crate) auto_commit: AutoCommit,
    commands: mpsc::Sender<Command>,
    /// Dropped with the consumer or when it closes. The task then ends within the request timeout.
    open: Option<oneshot::Sender<()>>,
    /// Returns the result of the last commit.
    task: JoinHandle<Result<(), CallError>>,
    pub(crate) commits: Commits,
    /// Used to check the offsets that the application commits explicitly.
    pub(crate) admin: Admin,
    pub(crate) activity: Activity,
}

impl MemberHandle {
    /// Starts the membership task on `cluster`, which is the client's view for sessions.
    pub(crate) fn start(
        admin: Admin,
        cluster: Arc<Cluster>,
        shared: Arc<ConsumerShared>,
        settings: GroupSettings,
    ) -> Self {
        let (commands, receiver) = mpsc::channel(COMMANDS_MAX);
        let auto_commit = settings.auto_commit;
        let request_timeout = cluster.request_timeout;
        let addresses = cluster.bootstrap_text().into();
        let commits = Commits { commands: commands.downgrade(), request_timeout, addresses, failure: Arc::default() };
        let stall = cluster.watch_application();
        let activity = stall.activity.clone();
        let task = MemberTask {
            cluster: Arc::clone(&cluster),
            member: Member {
                shared,
                settings,
                commands: receiver,
                membership: Membership::default(),
                id: new_member_id(),
                former_id: None,
                is_member: false,
                has_staged: false,
                alive_until: None,
                leave_until: None,
                starts_awaited_until: None,
                waiting: VecDeque::new(),
                listener: None,
                commits: commits.clone(),
                last_error: None,
                is_last_commit_refused: false,
                has_committed_last: false,
                stall,
            },
            must_refresh: false,
        };
        let (open, closed) = oneshot::channel();
        Self {
            auto_commit,
            commands,
            open: Some(open),
            task: cluster.spawn(task.run(closed)),
            commits,
            admin,
            activity,
        }
    }

    /// Returns a stream of rebalances, starting with the current assignment.
    pub(crate) async fn rebalances(&self) -> Rebalances {
        let (listener, rebalances) = Rebalances::new();
        // Sending fails only if the membership task has ended. The returned stream then ends at once.
        drop(self.commands.send(Command::Listen(listener)).await);
        rebalances
    }

    /// Waits until brokers have opened the offsets that the application has sought, so that a commit includes them.
    /// Fails if one stays unconfirmed, unless the application has already received the error of that partition.
    pub(crate) async fn confirm_seeks(&self, shared: &ConsumerShared) -> Result<(), BrokerError> {
        let answered = poll_fn(|context| {
            let mut state = shared.state.lock();
            if state.is_closed || !state.fetcher.assignments().iter().any(|it| it.is_unconfirmed && !it.is_stopped()) {
                return Poll::Ready(());
            }
            state.reader = Some(context.waker().clone());
            Poll::Pending
        });
        let _ = timeout(SEEK_AWAITED.min(self.commits.request_timeout / 2), answered).await;
        let state = shared.state.lock();
        let Some(it) = state.fetcher.assignments().iter().find(|it| it.is_unconfirmed && !it.is_finished()) else {
            return Ok(());
        };
        Err(match it.stopped_by() {
            Some(ConsumeError::Refused { error, .. }) => error.clone(),
            Some(error) => BrokerError::of_code(ErrorCode::OffsetOutOfRange, error.to_string()),
            None => {
                let name = format!("{}/{}", it.topic, it.partition);
                let message = format!("the seek in {name} is not committed, because its leader has not answered");
                BrokerError::of_code(ErrorCode::LeaderNotAvailable, message)
            }
        })
    }

    /// Commits the remaining offsets and leaves the group. Only a failed commit is an error: if leaving fails, the
    /// group removes the member after the session timeout.
    pub(crate) async fn leave(mut self, shared: &ConsumerShared) -> Result<(), CallError> {
        self.open = None;
        let sought = if self.auto_commit == AutoCommit::Off { Ok(()) } else { self.confirm_seeks(shared).await };
        // Sending fails only if the task has ended.
        drop(self.commands.send(Command::Leave).await);
        self.task.await.unwrap_or(Err(CallError::Closed))?;
        sought.map_err(|error| CallError::Refused { address: self.commits.addresses.to_string(), error })
    }
}

/// The background task that keeps the member in its group.
struct MemberTask {
    cluster: Arc<Cluster>,
    member: Member,
    /// Whether the cached coordinator may be out of date, so that the metadata must be refreshed first.
    must_refresh: bool,
}

impl MemberTask {
    async fn run(mut self, closed: oneshot::Receiver<()>) -> Result<(), CallError> {
        let request_timeout = self.member.commits.request_timeout;
        let timed_out = async {
            drop(closed.await);
            sleep(request_timeout).await;
        };
        tokio::select! {
            () = self.keep_session() => {}
            () = timed_out => {}
        }
        self.member.last_commit()
    }

    /// Runs one session after the other, until the member has left or the group has refused it.
    async fn keep_session(&mut self) {
        let mut failures = 0;
        loop {
            while self.member.is_stalled() {
                self.member.wait(Instant::now() + STALL_CHECK_INTERVAL).await;
            }
            let started = Instant::now();
            let Err(error) = self.session().await else { return };
            self.update_coordinator(&error);
            self.must_refresh = true;
            self.member.last_error = Some(error.clone());
            failures = if started.elapsed() > self.member.settings.session_timeout { 1 } else { failures + 1 };
            let code = match &error {
                CallError::Refused { error, .. } => error.code,
                _ => None,
            };
            if code == Some(ErrorCode::UnknownMemberId) {
                let refused_id = self.member.id.clone();
                self.member.lose();
                if self.member.id == refused_id {
                    self.member.change_id();
                }
                if self.member.leave_until.is_some() {
                    return;
                }
            } else if !error.is_retriable() {
                // The error is permanent: another consumer has taken over the instance id, or the group will never
                // accept this consumer.
                self.member.commits.failure.get_or_init(|| error.clone());
                self.member.lose();
                return self.member.shared.fail(match error {
                    CallError::WrongCluster { .. } => ConsumeError::Cluster(error),
                    error => ConsumeError::Group(error),
                });
            }
            self.member.shared.state.lock().lacks_coordinator = true;
            events::stream_lost("group member", &error);
            let delay =
                self.cluster.backoff.delay_as_requested(error.requested_delay(failures), failures, fastrand::f64());
            if !self.member.wait(Instant::now() + delay).await {
                return;
            }
        }
    }

    /// Connects to the coordinator and runs a session until it fails or the member has left.
    async fn session(&mut self) -> Result<(), CallError> {
        // Connecting must finish before the current session expires.
        let left = self.member.alive_until.map(|until| until.saturating_duration_since(Instant::now()));
        let connect_timeout =
            left.map_or(CONNECT_TIMEOUT_MAX, |left| (left / 4).clamp(CONNECT_TIMEOUT_MIN, CONNECT_TIMEOUT_MAX));
        let opened = Instant::now();
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let connected = timeout(connect_timeout, self.connect(&requests, receiver)).await;
        let timed_out = |_| CallError::TimedOut { address: self.cluster.bootstrap_text(), after: connect_timeout };
        let (address, _place, responses) = connected.map_err(timed_out)??;
        self.member.membership.reconnect();
        let mut session = Session::new(&self.member, address, requests, opened);
        let ended = session.run(&mut self.member, responses).await;
        // Unanswered commits are sent again in the next session.
        for waiting in session.committing.take().into_iter().flat_map(|committing| committing.waiting).rev() {
            self.member.waiting.push_front(waiting);
        }
        ended
    }

    /// Connects to the coordinator and requests to join the group.
    async fn connect(
        &self,
        requests: &mpsc::Sender<v1::JoinRequest>,
        mut receiver: mpsc::Receiver<v1::JoinRequest>,
    ) -> Result<(String, Place, Streaming<v1::JoinResponse>), CallError> {
        let address = self.coordinator().await?;
        self.check_not_replaced(&address).await?;
        let place = self.cluster.connections.place(&address, Pings::On)?;
        let subscription = v1::MemberSubscription {
            member_id: self.member.id.clone(),
            rejoin: self.member.is_member,
            ..self.member.settings.subscription.clone()
        };
        // The queue is empty, so the first request always fits.
        drop(requests.try_send(request(v1::join_request::Step::Subscribe(subscription))));
        let outgoing = stream::poll_fn(move |context| receiver.poll_recv(context));
        let stub = GroupsClient::new(place.channel()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        match stub.max_encoding_message_size(MESSAGE_BYTES_MAX).join(outgoing).await {
            Ok(responses) => Ok((address, place, responses.into_inner())),
            Err(status) => Err(CallError::from_status(&address, &status)),
        }
    }

    /// Fails if another consumer has taken over the instance id of a member that has lost its session. The coordinator
    /// would take the member's new id for a restart, and fence that successor.
    async fn check_not_replaced(&self, address: &str) -> Result<(), CallError> {
        let Member { id, former_id: Some(former_id), is_member: false, settings, .. } = &self.member else {
            return Ok(());
        };
        let Some(instance_id) = &settings.subscription.instance_id else { return Ok(()) };
        let channel = self.cluster.connections.channel(address)?;
        let mut stub = GroupsClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let described = stub.describe_group(v1::DescribeGroupRequest { group_id: settings.group_id.to_string() }).await;
        let members = match described.map_err(|status| CallError::from_status(address, &status)) {
            Ok(group) => group.into_inner().members,
            Err(error) if error.is_retriable() => return Err(error),
            // The group is gone, or a rule hides it.
            Err(_) => return Ok(()),
        };
        let holder = members.iter().find(|member| member.instance_id.as_ref() == Some(instance_id));
        let Some(successor) = holder.map(|holder| &holder.member_id).filter(|it| *it != id && *it != former_id) else {
            return Ok(());
        };
        let message = format!("member {successor} joined with the same instance id and replaced {former_id}");
        let error = BrokerError::of_code(ErrorCode::FencedInstanceId, message);
        Err(CallError::Refused { address: address.to_owned(), error })
    }

    /// Returns the address of the group's coordinator.
    async fn coordinator(&self) -> Result<String, CallError> {
        if self.must_refresh {
            // If the refresh fails, the old metadata may still be valid.
            drop(self.cluster.metadata.refresh(vec![coordinator_topic()]).await);
        }
        let (topic, partition) = self.cluster.coordinator(&self.member.settings.group_id).await?;
        let route = self.cluster.metadata.current().route(&topic, partition);
        route.map(|route| route.address.to_string()).ok_or(CallError::NoLeader)
    }

    /// Updates the cached coordinator if the error names the new one, and requests a metadata refresh in any case.
    fn update_coordinator(&self, error: &CallError) {
        let topic = coordinator_topic();
        if let CallError::Refused { error, .. } = error
            && let Some(leader) = error.leader()
            && let Some(known) = self.cluster.metadata.known_topic(topic.as_str())
        {
            let partition = self.member.settings.group_id.coordinator(known.partition_count());
            self.cluster.metadata.take_hint(&topic, partition, leader);
        }
        self.cluster.metadata.refresh_soon(vec![topic]);
    }
}
