//! Receives and settles jobs. The broker joins a queue as a detached member, so a job stays locked after the request
//! that received it has ended.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::{BoxStream, StreamExt};
use tidelog_broker::access::permission::ReadGroup;
use tidelog_broker::access::permit::Permit;
use tidelog_client::{BrokerId, CallError, QueueError, Record};
use tidelog_link::MemberPermits;
use tidelog_proto::api::v1::consume_request::Step;
use tidelog_proto::api::v1::settlement::Outcome;
use tidelog_proto::api::v1::{self, queues_client};
use tidelog_proto::record_json::JsonRecord;
use tidelog_raft::metadata::{Queue, Topic};
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::{CALL_TIMEOUT, Cluster, Retries, check_partition};
use crate::cursor::Receipt;
use crate::failure::{Failure, Result, invalid, unavailable};

/// A leader adds no job to a response once its jobs have this size.
const JOBS_BYTES_MAX: u32 = 1024 * 1024;

/// After this time, a call that has jobs asks no further leader, because their locks are running.
const GATHER_TIME_MAX: Duration = Duration::from_millis(250);

/// How often a waiting call looks for new leaders.
const LEADERS_INTERVAL: Duration = Duration::from_secs(1);

/// How many of the calls that wait for a queue watch its leaders. A new job wakes these first.
pub(super) const WATCHERS_MAX: usize = 2;

/// How many waiting calls are woken by one that leaves jobs behind.
const WAKEUPS: usize = 4;

/// While a partition has no leader that serves it, a call without jobs waits this much longer than it was asked to. It
/// asks again at the interval below.
const UNSERVED_TIMEOUT: Duration = Duration::from_secs(3);
const UNSERVED_INTERVAL: Duration = Duration::from_millis(100);

/// The longest wait of one call for the status of a task.
const POLL_MAX: Duration = Duration::from_secs(3);

/// The stream of a member to one leader.
struct Member {
    broker: BrokerId,
    requests: mpsc::UnboundedSender<v1::ConsumeRequest>,
    responses: BoxStream<'static, std::result::Result<v1::ConsumeResponse, CallError>>,
    may_have_jobs: bool,
    served_partitions: usize,
}

/// A call that takes up to `max` jobs, and waits for the first until `deadline`.
#[derive(Clone)]
pub(crate) struct Receiver {
    pub(crate) permits: MemberPermits,
    pub(crate) queue: Arc<Queue>,
    pub(crate) topic: Arc<Topic>,
    pub(crate) member: String,
    pub(crate) max: usize,
    pub(crate) deadline: Instant,
}

type Jobs = Result<Vec<v1::DeliveredRecord>>;

impl Receiver {
    pub(crate) fn receipt(&self, job: &v1::DeliveredRecord) -> Receipt {
        Receipt {
            queue: self.queue.name.to_string(),
            queue_number: self.queue.number.get(),
            member: self.member.clone(),
            partition: job.partition,
            offset: job.record.as_ref().map_or(0, |record| record.offset),
            lock_id: job.lock_id,
        }
    }
}

impl Cluster {
    /// Locks jobs. The result is empty only if no partition has a job. If the caller leaves first, the jobs are
    /// released.
    pub(crate) async fn receive(self: &Arc<Self>, receiver: Receiver) -> Jobs {
        let cluster = Arc::clone(self);
        let (mut caller, answer) = oneshot::channel();
        let (take, taken) = oneshot::channel();
        // A task, because a leader may lock jobs for a request whose caller has just left.
        spawn(TaskKind::Client(&self.protocol.scope), "take jobs", async move {
            let jobs = cluster.lock(&receiver, &mut caller).await;
            let receipts: Vec<_> = jobs.iter().flatten().map(|job| receiver.receipt(job)).collect();
            drop(caller.send(jobs));
            if receipts.is_empty() || taken.await.is_ok() {
                return;
            }

            let Ok((_, topic)) = cluster.find_queue(&receiver.queue.name).await else { return };
            for receipt in receipts {
                let topic = Arc::clone(&topic);
                let own = Arc::clone(&cluster);
                let release = v1::Release::default();
                let permits = receiver.permits.clone();
                // If the release fails, the lock still expires.
                let release =
                    async move { drop(own.settle(&permits, &topic, &receipt, Outcome::Release(release)).await) };
                spawn(TaskKind::Client(&cluster.protocol.scope), "release jobs", release);
            }
        });

        let jobs = answer.await.map_err(|_| Failure::stopping())?;
        // The task has ended if there are no jobs.
        let _ = take.send(());
        jobs
    }

    async fn lock(&self, receiver: &Receiver, caller: &mut oneshot::Sender<Jobs>) -> Jobs {
        let &Receiver { ref queue, member: ref member_id, max, deadline, .. } = receiver;
        let mut members = Vec::<Member>::new();
        let mut jobs = Vec::new();
        let mut turn = None;
        loop {
            let (current, topic) = self.find_queue(&queue.name).await?;
            if current.number != queue.number {
                return Err(unavailable("the queue was deleted and created again"));
            }

            let mut leaders = self.leaders(&topic);
            let mut failure = None;
            let began = Instant::now();
            members.retain(|member| leaders.contains(&member.broker));
            // In a fixed order, the backlog of the first leader would starve the partitions of the others.
            fastrand::shuffle(&mut leaders);
            for leader in leaders {
                if caller.is_closed() || !jobs.is_empty() && began.elapsed() > GATHER_TIME_MAX {
                    return Ok(jobs);
                }
                let known = members.iter().position(|member| member.broker == leader);
                let mut member =
                    known.map_or_else(|| self.join(&receiver.permits, leader, member_id), |at| members.swap_remove(at));
                match member.take(max, &mut jobs).await {
                    Ok(()) => members.push(member),
                    Err(error) => failure = Some(error),
                }
            }

            let is_served = members.iter().map(|it| it.served_partitions).sum::<usize>() >= topic.partitions.len();
            let now = Instant::now();
            if !jobs.is_empty() || is_served && now >= deadline {
                if members.iter().any(|it| it.may_have_jobs && it.served_partitions > 0) {
                    self.wakeups.of(queue.name.to_string()).add_permits(WAKEUPS);
                }
                return Ok(jobs);
            }
            if now >= deadline + UNSERVED_TIMEOUT {
                let unserved = || unavailable("no leader serves a partition of the queue, which may have jobs");
                return Err(failure.unwrap_or_else(unserved));
            }

            let wait = async {
                if turn.is_none() && now < deadline {
                    turn = timeout_at(deadline, self.turn(queue, &mut members)).await.ok().flatten();
                } else if is_served {
                    drop(timeout_at(deadline.min(now + LEADERS_INTERVAL), news(&mut members)).await);
                } else {
                    drop(timeout(UNSERVED_INTERVAL, news(&mut members)).await);
                    members.iter_mut().for_each(|member| member.may_have_jobs = true);
                }
            };
            tokio::select! {
                () = wait => {}
                () = caller.closed() => return Ok(jobs),
                () = self.stopping() => return Err(Failure::stopping()),
            }
        }
    }

    /// Settles a job or renews its lock. Returns whether the leader reports the job as cancelled.
    pub(crate) async fn settle(
        &self,
        permits: &MemberPermits,
        topic: &Topic,
        receipt: &Receipt,
        outcome: Outcome,
    ) -> Result<bool> {
        let &Receipt { partition, offset, lock_id, .. } = receipt;
        let retries = Retries::new();
        let mut is_sent = false;
        check_partition(topic, Some(partition))?;
        let item = v1::Settlement { partition, offset, lock_id, outcome: Some(outcome), ..Default::default() };
        loop {
            let failure = match self.leader(topic, partition) {
                Ok(leader) => match self.join(permits, leader, &receipt.member).settle(&item).await {
                    Ok(is_cancelled) => return Ok(is_cancelled),
                    Err(failure) => {
                        is_sent = true;
                        failure
                    }
                },
                Err(failure) => failure,
            };
            let status = if is_sent && failure.status == 503 { 504 } else { failure.status };
            retries.after(failure).await.map_err(|failure| Failure { status, ..failure })?;
        }
    }

    /// Returns the status of a task once it has ended, at `deadline`, or when the broker stops.
    pub(crate) async fn task_status(
        &self,
        permit: &Permit<ReadGroup>,
        topic: &Topic,
        mut request: v1::AwaitRecordRequest,
        deadline: Instant,
    ) -> Result<v1::AwaitRecordResponse> {
        check_partition(topic, Some(request.partition))?;
        let mut retries = Retries::new();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let wait = if *self.protocol.stopping.borrow() { Duration::ZERO } else { left.min(POLL_MAX) };
            request.wait_ms = u32::try_from(wait.as_millis()).unwrap_or(0);
            let poll = async {
                let leader = self.leader(topic, request.partition)?;
                let call = self.client.call(permit, leader, queues_client::AWAIT_RECORD, request.clone());
                Ok(timeout(wait + CALL_TIMEOUT, call).await??)
            };
            match poll.await {
                Ok(response) if request.wait_ms == 0 || has_ended(&response) => return Ok(response),
                Ok(_) => retries = Retries::new(),
                Err(failure) => retries.after(failure).await?,
            }
        }
    }

    /// Refuses a task that its queue could never deliver.
    pub(crate) async fn check_task(&self, queue: &Queue, task: &JsonRecord) -> Result<()> {
        let add = |record: Record, (name, value): &(String, Option<bytes::Bytes>)| {
            record.header(name, value.clone().unwrap_or_default())
        };
        let record = task.headers.iter().fold(Record::to(""), add);
        let now_ms = self.node().clock().now_ms();
        let check = self.client.check_task(queue.name.as_str(), &record, now_ms);
        check.await.map_err(|error| if let QueueError::Call(error) = error { error.into() } else { invalid(error) })
    }

    /// Waits for a turn to watch the leaders of a queue, and closes the call's streams if no turn is free. Returns
    /// `None` if another call has left jobs behind: this call then asks once without a turn.
    async fn turn(&self, queue: &Queue, members: &mut Vec<Member>) -> Option<OwnedSemaphorePermit> {
        let turns = self.watchers.of(queue.name.to_string());
        let wakeups = self.wakeups.of(queue.name.to_string());
        members.retain(|_| turns.available_permits() > 0);
        // The call has just found no job, so unused wake-ups are outdated.
        wakeups.forget_permits(usize::MAX);
        tokio::select! {
            turn = turns.acquire_owned() => turn.ok(),
            Ok(wakeup) = wakeups.acquire() => {
                wakeup.forget();
                None
            }
        }
    }

    /// Returns a member. It connects when it first waits for a response.
    fn join(&self, permits: &MemberPermits, broker: BrokerId, member_id: &str) -> Member {
        let address = self.metadata.borrow().broker(broker).map_or_default(|it| it.address.to_string());
        let (requests, receiver) = mpsc::unbounded_channel();
        let responses = self.client.consume(permits, &address, receiver);
        let member = Member { broker, requests, responses, may_have_jobs: true, served_partitions: 0 };
        member.send(Step::Open(v1::ConsumeOpen {
            queue: permits.queue.target().to_string(),
            member_id: member_id.into(),
            client_id: "HTTP API".into(),
            bytes_max: JOBS_BYTES_MAX,
            detached: true,
            ..Default::default()
        }));
        member
    }
}

impl Member {
    fn send(&self, step: Step) {
        // If the stream has ended, the next response says why.
        drop(self.requests.send(v1::ConsumeRequest { step: Some(step) }));
    }

    async fn next(&mut self) -> Result<v1::ConsumeResponse> {
        Ok(timeout(CALL_TIMEOUT, self.responses.next()).await?.ok_or(CallError::NoLeader)??)
    }

    /// Adds the jobs that are available now. The leader then sends no more, so it locks no job that no caller would
    /// get.
    async fn take(&mut self, max: usize, jobs: &mut Vec<v1::DeliveredRecord>) -> Result<()> {
        if !self.may_have_jobs || jobs.len() >= max {
            return Ok(());
        }
        self.send(Step::DrainRecords((max - jobs.len()) as u64));
        loop {
            let mut response = self.next().await?;
            jobs.append(&mut response.records);
            if response.drained {
                self.may_have_jobs = response.has_available;
                self.served_partitions = response.served_partitions as usize;
                return Ok(());
            }
        }
    }

    async fn settle(mut self, item: &v1::Settlement) -> Result<bool> {
        self.send(Step::Settle(v1::Settlements { sequence: 1, items: vec![item.clone()] }));
        let mut is_cancelled = false;
        loop {
            let mut response = self.next().await?;
            is_cancelled |=
                response.cancelled.iter().any(|it| (it.partition, it.offset) == (item.partition, item.offset));
            if let Some(mut result) = response.settled.pop() {
                return result
                    .refused
                    .pop()
                    .and_then(|it| it.error)
                    .map_or(Ok(is_cancelled), |error| Err(error.into()));
            }
        }
    }
}

/// Waits until a leader has sent anything. If its stream has ended, the next `take` fails.
async fn news(members: &mut [Member]) {
    let poll = |context: &mut std::task::Context<'_>| {
        members.iter_mut().for_each(|it| it.may_have_jobs |= it.responses.poll_next_unpin(context).is_ready());
        if members.iter().any(|it| it.may_have_jobs) { Poll::Ready(()) } else { Poll::Pending }
    };
    std::future::poll_fn(poll).await;
}

pub(crate) fn has_ended(task: &v1::AwaitRecordResponse) -> bool {
    use v1::RecordState::{Acquired, Available, Backoff, Blocked, Delayed};
    task.status.as_ref().is_some_and(|it| !matches!(it.state(), Acquired | Available | Backoff | Blocked | Delayed))
}
