//! A member of a share group in one queue on this broker.
//!
//! Kafka's protocol has no lock IDs, so the member maps offsets to them. It has credit only during a pull: standing
//! credit would lock records that no response carries.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use prost::Message as _;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::settlement::Outcome;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::ids::PartitionId;
use tidelog_raft::metadata::ShareQueue;
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::runtime::Handle;
use tokio::sync::mpsc::error::{TryRecvError, TrySendError};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::authorize;
use crate::access::Access;
use crate::access::permission::{ReadGroup, ReadTopic};
use crate::access::permit::{Denied, Permit};
use crate::queues::calls::CLIENT_ID_BYTES_MAX;
use crate::queues::commands::Command;
use crate::queues::commands::QueueTasks;
pub use crate::queues::members::Pull;
use crate::queues::members::StreamId;
use crate::queues::task::not_leader;
use crate::replicas::Node;
use crate::reply_error::CallError;

/// The most records that a member holds. Their acknowledgements fit into one request, even if each has its own range.
const HELD_RECORDS_MAX: usize = 20_000;

/// How long a pull waits for reads. The locks of its first records run meanwhile.
const READ_WAIT_MAX: Duration = Duration::from_millis(100);

/// Proof that a caller may take and settle the records of a group's queue.
#[derive(Debug)]
pub struct Admission<'a>(&'a ShareQueue);

/// The outcome of consecutive records.
#[derive(Clone, Debug)]
pub struct Acknowledgement {
    pub offsets: RangeInclusive<u64>,
    pub outcome: Outcome,
}

/// A queue member. If it is dropped with records, it counts as lost, because one of them may have ended its program.
///
/// Only [`ShareMember::changed`] is cancel safe. Drop the member after cancelling another call.
pub struct ShareMember {
    queue: GroupId,
    task: mpsc::Sender<Command>,
    stream: StreamId,
    answers: mpsc::UnboundedReceiver<Answer>,
    ending: watch::Receiver<bool>,
    /// The records that the member holds, by partition and offset.
    locks: BTreeMap<(u32, u64), Lock>,
    lock_duration: Duration,
    /// The records of the current pull.
    pulled: Vec<v1::DeliveredRecord>,
    /// The answers to settlements that the caller has not taken yet.
    settled: Vec<v1::SettlementResult>,
    last_sequence: u64,
    is_pulling: bool,
    /// Whether records have become available, or a leader has changed, since the last wait.
    has_news: bool,
    has_ended: bool,
}

/// Acknowledgements that wait for their commit.
#[derive(Debug)]
pub struct Receipt(u64);

type Answer = Result<(v1::ConsumeResponse, OwnedSemaphorePermit), CallError>;

struct Lock {
    id: u64,
    expires: Instant,
}

impl<'a> Admission<'a> {
    pub fn new(
        access: &Access,
        group: &Permit<ReadGroup>,
        _: &Permit<ReadTopic>,
        queue: &'a ShareQueue,
    ) -> Result<Self, Denied> {
        authorize(access, group, queue).map(|()| Self(queue))
    }
}

impl ShareMember {
    /// Joins a queue; `None` if it has not started on this broker yet. The caller must check its admission again
    /// before each pull and acknowledgement.
    pub async fn join(
        node: &Node,
        tasks: &QueueTasks,
        Admission(queue): Admission<'_>,
        id: &MemberId,
        client_id: &str,
    ) -> Option<Self> {
        let task = tasks.running.borrow().get(&queue.name).cloned()?;
        let lock_duration = node.metadata.state().borrow().queue(&queue.name)?.configs.policy().lock;
        let client_id = client_id[..client_id.floor_char_boundary(CLIENT_ID_BYTES_MAX)].to_owned();
        let open = v1::ConsumeOpen { member_id: id.to_string(), client_id, ..Default::default() };
        let (sender, answers) = mpsc::unbounded_channel();
        let stream = tasks.next_stream();
        task.send(Command::Join(stream, open, sender)).await.ok()?;
        Some(Self {
            queue: queue.name.clone(),
            task,
            stream,
            answers,
            ending: node.plane.ending(),
            locks: BTreeMap::new(),
            lock_duration,
            pulled: Vec::new(),
            settled: Vec::new(),
            last_sequence: 0,
            is_pulling: false,
            has_news: false,
            has_ended: false,
        })
    }

    /// Takes note of revoked locks. Returns `false` if the queue has ended, or the member has joined it again.
    pub fn refresh(&mut self) -> bool {
        while !self.has_ended {
            match self.answers.try_recv() {
                Err(TryRecvError::Empty) => break,
                answer => self.note(answer.ok()),
            }
        }
        !self.has_ended
    }

    pub fn holds_records(&self) -> bool {
        let now = Instant::now();
        self.locks.values().any(|lock| lock.expires > now)
    }

    /// Checks whether the member has joined this queue. A group gets another one if an operator takes its queue away.
    pub fn reads(&self, queue: &ShareQueue) -> bool {
        self.queue == queue.name
    }

    /// Returns the queue's `lock_ms` as of the last delivery.
    pub const fn lock_duration(&self) -> Duration {
        self.lock_duration
    }

    /// Locks records that are available now, and subtracts them from the limits of `pull`. A suspect takes all of it.
    pub async fn pull(&mut self, pull: &mut Pull) -> Vec<v1::DeliveredRecord> {
        if self.locks.len() + pull.records_max > HELD_RECORDS_MAX {
            // A queue does not revoke the locks of a partition that it no longer leads.
            let now = Instant::now();
            self.locks.retain(|_, lock| lock.expires > now);
        }
        let records_max = pull.records_max.min(HELD_RECORDS_MAX.saturating_sub(self.locks.len()));
        if records_max == 0 || pull.bytes_max == 0 {
            return Vec::new();
        }
        self.is_pulling = true;
        self.send(Command::Pull(self.stream, Pull { records_max, ..pull.clone() })).await;
        if timeout(READ_WAIT_MAX, self.until(|member| !member.is_pulling)).await.is_err() {
            self.send(Command::EndPull(self.stream)).await;
            self.until(|member| !member.is_pulling).await;
        }
        let mut records = std::mem::take(&mut self.pulled);
        // A record that was revoked meanwhile may even have been delivered twice.
        records.retain(|record| self.locks.get(&place(record)).is_some_and(|lock| lock.id == record.lock_id));
        records.sort_by_key(place);
        let bytes = records.iter().flat_map(|it| &it.record).map(v1::Record::encoded_len).sum();
        pull.has_records |= !records.is_empty();
        pull.records_max -= records.len();
        pull.bytes_max = pull.bytes_max.saturating_sub(bytes);
        if records.iter().any(|record| record.is_suspect) {
            pull.records_max = 0;
        }
        records
    }

    /// Waits until another pull may succeed, or a leader has changed.
    pub async fn changed(&mut self) {
        self.until(|member| member.has_news).await;
        self.has_news = false;
    }

    /// Starts to settle records, whose ranges must not overlap. Settles none unless the member holds all of them.
    pub async fn acknowledge(
        &mut self,
        partition: PartitionId,
        ranges: &[Acknowledgement],
    ) -> Result<Receipt, v1::Error> {
        let partition = partition.get();
        let mut items = Vec::<v1::Settlement>::new();
        for Acknowledgement { offsets, outcome } in ranges {
            // The first offset without a lock ends the loop, however long the range is.
            for offset in offsets.clone() {
                let lock_id = self.locks.get(&(partition, offset)).ok_or_else(|| not_held(offset))?.id;
                let continues = |run: &&mut v1::Settlement| {
                    let count = u64::from(run.count);
                    run.offset + count == offset
                        && run.lock_id + count == lock_id
                        && run.outcome.as_ref() == Some(outcome)
                };
                match items.last_mut().filter(continues) {
                    Some(run) => run.count += 1,
                    None => items.push(v1::Settlement {
                        partition,
                        offset,
                        count: 1,
                        lock_id,
                        outcome: Some(outcome.clone()),
                        transaction: None,
                    }),
                }
            }
        }
        let expires = Instant::now() + self.lock_duration;
        for Acknowledgement { offsets, outcome } in ranges {
            for offset in offsets.clone() {
                if matches!(outcome, Outcome::Renew(_)) {
                    self.locks.entry((partition, offset)).and_modify(|lock| lock.expires = expires);
                } else {
                    self.locks.remove(&(partition, offset));
                }
            }
        }
        self.last_sequence += 1;
        let settlements = v1::Settlements { sequence: self.last_sequence, items };
        self.send(Command::Settle(self.stream, settlements, BTreeMap::new())).await;
        Ok(Receipt(self.last_sequence))
    }

    /// Waits until a majority has synced acknowledgements. After an error, some of them may have taken effect.
    pub async fn committed(&mut self, Receipt(sequence): Receipt, deadline: Instant) -> Result<(), v1::Error> {
        let find = |member: &Self| member.settled.iter().position(|result| result.sequence == sequence);
        if timeout_at(deadline, self.until(|member| find(member).is_some())).await.is_err() {
            return Err(v1::Error::new(ErrorCode::RequestTimedOut, "the outcomes were not committed in time"));
        }
        let place = find(self).ok_or_else(not_leader)?;
        self.settled.swap_remove(place).refused.into_iter().find_map(|refused| refused.error).map_or(Ok(()), Err)
    }

    async fn send(&mut self, command: Command) {
        self.has_ended |= self.task.send(command).await.is_err();
    }

    async fn until(&mut self, holds: impl Fn(&Self) -> bool) {
        while !self.has_ended && !holds(self) {
            let answer = self.answers.recv().await;
            self.note(answer);
        }
    }

    fn note(&mut self, answer: Option<Answer>) {
        let Some(Ok((mut response, _))) = answer else {
            self.has_ended = true;
            return self.locks.clear();
        };
        let now = Instant::now();
        for record in &response.records {
            self.lock_duration = Duration::from_millis(record.lock_ms.into());
            self.locks.insert(place(record), Lock { id: record.lock_id, expires: now + self.lock_duration });
        }
        for v1::RevokedRecord { partition, offset, lock_id } in response.revoked {
            if self.locks.get(&(partition, offset)).is_some_and(|lock| lock.id == lock_id) {
                self.locks.remove(&(partition, offset));
            }
        }
        self.pulled.append(&mut response.records);
        self.settled.append(&mut response.settled);
        self.is_pulling &= !response.drained;
        self.has_news |= response.has_available || response.leadership_changed;
    }
}

impl Drop for ShareMember {
    fn drop(&mut self) {
        // A shutdown of the broker counts against no record.
        let command = if *self.ending.borrow() { Command::Leave(self.stream) } else { Command::Gone(self.stream) };
        if let Err(TrySendError::Full(command)) = self.task.try_send(command)
            && Handle::try_current().is_ok()
        {
            let task = self.task.clone();
            spawn(TaskKind::Detached, "leave a queue", async move { drop(task.send(command).await) });
        }
    }
}

/// Returns the error for a record that a member acknowledges without holding it.
pub fn not_held(offset: u64) -> v1::Error {
    let message = format!("the member does not hold the record at offset {offset}; its lock may have expired");
    v1::Error::new(ErrorCode::InvalidRecordState, message)
}

fn place(delivered: &v1::DeliveredRecord) -> (u32, u64) {
    (delivered.partition, delivered.record.as_ref().map_or(0, |record| record.offset))
}
