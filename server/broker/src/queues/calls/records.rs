//! `ListRecords`, `ChangeRecords`, `SeekQueue` and `AwaitRecord`: calls about the records of one partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_log::LogIdentity;
use tidelog_proto::api::v1::{self, RecordAction, RecordState};
use tidelog_proto::batch::{Record, RecordHeader};
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::filter::Filter;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{LeaderEpoch, Offset, PartitionId, RaftIndex};
use tidelog_proto::queue::RECORDS_PER_CALL_MAX;
use tidelog_raft::{Leadership, ProduceError, ReplicatedLog as _};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::definition::{readable, task};
use crate::access::Access;
use crate::access::permission::{DescribeTopic, NamedTopic, Permission, ReadGroup, ReadTopic, SeekGroup};
use crate::cold::ReadFailure;
use crate::queues::commands::Command;
use crate::queues::commands::QueueTasks;
use crate::queues::dispatcher::Changed;
use crate::queues::history::History;
use crate::queues::partition::{LedPartition, now};
use crate::queues::reader::{FoundRecords, RecordReader};
use crate::queues::record::{Terms, millis};
use crate::replicas::Node;
use crate::reply_error::{self, CallError, check_limit, invalid_request};

/// The default size of a page, in records.
const PAGE_RECORDS: usize = 100;

/// The longest wait of `AwaitRecord`.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// How long a change waits for the end of a transaction that is in its way.
const TRANSACTION_WAIT: Duration = Duration::from_secs(5);

/// A handle through which an API call accesses one queue in one partition that this broker leads.
pub(super) struct LedQueue<'a> {
    node: &'a Node,
    task: mpsc::Sender<Command>,
    identity: LogIdentity,
}

/// What a listing has read from the log.
struct Page {
    found: FoundRecords,
    /// The records in `found` whose values the filter cannot read.
    unreadable: BTreeSet<Offset>,
}

pub async fn list(
    node: &Node,
    tasks: &QueueTasks,
    access: &Access,
    request: v1::ListRecordsRequest,
) -> Result<v1::ListRecordsResponse, CallError> {
    let count = if request.records_max == 0 { PAGE_RECORDS } else { request.records_max as usize };
    check_limit("records_max", RECORDS_PER_CALL_MAX, count, || format!("request asks for {count} records"))?;
    let filter = (!request.filter.is_empty()).then(|| request.filter.parse::<Filter>()).transpose();
    let filter = filter.map_err(|error| invalid_request(error.to_string(), Some("filter".to_owned())))?;
    let states = request.states.iter().map(|state| RecordState::try_from(*state).ok().filter(|_| *state != 0));
    let states: Option<BTreeSet<RecordState>> = states.collect();
    let states =
        states.ok_or_else(|| invalid_request("a state is unknown to this broker", Some("states".to_owned())))?;
    let states: Arc<[RecordState]> = states.into_iter().collect();
    let (queue, _) =
        LedQueue::open::<ReadGroup, ReadTopic>(node, tasks, access, &request.queue, request.partition).await?;
    let end = queue.visit(|led| led.end()).await?;
    let range = Offset::new(request.from_offset)..request.to_offset.map_or(end, |to| end.min(Offset::new(to)));
    let (wanted, member) = (Arc::clone(&states), Some(request.member).filter(|member| !member.is_empty()));
    let candidates = move |led: &mut LedPartition| {
        led.dispatcher.status().candidates(range, &wanted, member.as_deref(), RECORDS_PER_CALL_MAX + 1)
    };
    let candidates = queue.visit(candidates).await?;
    let read = move |reader: &RecordReader| {
        let page = read_page(reader, &candidates[..candidates.len().min(RECORDS_PER_CALL_MAX)], filter.as_ref())?;
        Ok((candidates.get(page.found.len()).map(|offset| offset.get()), page))
    };
    let (next_offset, Page { found, unreadable }) = queue.read(read).await?;
    let select = move |led: &mut LedPartition| {
        let now = now(&led.reader.clock);
        let selected = found.into_iter().filter_map(|(offset, record)| {
            let (status, failure) = led.dispatcher.status().record(offset, Some(&record.as_ref()?.terms), now);
            let is_open = status.state() < RecordState::Done || led.dispatcher.status().is_blocking(offset);
            let is_wanted = if states.is_empty() { is_open } else { states.contains(&status.state()) };
            is_wanted.then_some((offset, record?, status, failure))
        });
        selected.partition::<Vec<_>, _>(|(offset, ..)| unreadable.contains(offset))
    };
    let (skipped, selected) = queue.visit(select).await?;
    let next_offset = selected.get(count).map(|(offset, ..)| offset.get()).or(next_offset);
    let unreadable = skipped.partition_point(|(offset, ..)| next_offset.is_none_or(|next| offset.get() < next)) as u64;
    let reader = queue.reader().await?;
    let mut history = History::new(&reader.hosted, &node.plane.blocking);
    let mut records = Vec::new();
    for (offset, record, status, failure) in selected.into_iter().take(count) {
        let timestamp_ms = record.content.timestamp_ms;
        let empty = v1::Record { offset: offset.get(), timestamp_ms, ..v1::Record::default() };
        let record = Some(if record.is_too_large() { empty } else { record.content });
        records.push(v1::QueueRecord { record, status: Some(explain(status, offset, failure, &mut history).await?) });
    }
    Ok(v1::ListRecordsResponse { records, next_offset, unreadable })
}

/// Reads the records at the first of `offsets` that match a filter, or whose values it cannot read.
fn read_page(reader: &RecordReader, offsets: &[Offset], filter: Option<&Filter>) -> Result<Page, ReadFailure> {
    let wider = filter.and_then(Filter::including_unreadable);
    let mut page = Page { found: reader.read_matching(offsets, wider.as_ref())?, unreadable: BTreeSet::new() };
    let Some(filter) = filter.filter(|filter| filter.reads_json()) else { return Ok(page) };
    for (offset, slot) in &mut page.found {
        let Some(content) = slot.as_ref().map(|record| &record.content) else { continue };
        let headers = content.headers.iter().map(|it| RecordHeader { key: &it.key, value: it.value.as_deref() });
        let record = Record {
            offset: *offset,
            timestamp: content.timestamp_ms,
            key: content.key.clone(),
            value: content.value.clone(),
            headers: headers.collect(),
        };
        match filter.checked_matches(&record.view()) {
            Some(true) => {}
            Some(false) => *slot = None,
            None => _ = page.unreadable.insert(*offset),
        }
    }
    Ok(page)
}

pub async fn change(
    node: &Node,
    tasks: &QueueTasks,
    access: &Access,
    request: v1::ChangeRecordsRequest,
) -> Result<v1::ChangeRecordsResponse, CallError> {
    let (count, action) = (request.offsets.len(), request.action());
    check_limit("records_max", RECORDS_PER_CALL_MAX, count, || format!("request names {count} records"))?;
    if action == RecordAction::Unspecified {
        return Err(invalid_request("the action is missing, or unknown to this broker", Some("action".to_owned())));
    }
    let (queue, end) =
        LedQueue::open::<SeekGroup, ReadTopic>(node, tasks, access, &request.queue, request.partition).await?;
    let offsets: BTreeSet<Offset> = request.offsets.into_iter().map(Offset::new).collect();
    if let Some(last) = offsets.last() {
        check_below(*last, end, end)?;
        queue.require_stable(last.next()).await?;
    }
    let mut left = queue.terms(offsets.into_iter().collect()).await?;
    let mut response = v1::ChangeRecordsResponse::default();
    // A reset is the way to deliver a duplicate itself.
    let follows_duplicates = request.follow_duplicates && action != RecordAction::Reset;
    if let ([(offset, Some(terms))], true) = (&left[..], follows_duplicates) {
        queue.recognize_duplicate(*offset, terms).await?;
    }
    // For each record in `left`, the requested offsets that mean it.
    let mut asked: BTreeMap<Offset, Vec<u64>> = left.iter().map(|(offset, _)| (*offset, vec![offset.get()])).collect();
    while !left.is_empty() {
        let apply = move |led: &mut LedPartition| {
            let may_grow = led.share.records_free() > 0;
            let apply_one = |(offset, terms): (Offset, Option<Terms>)| {
                let kept = terms.as_ref().filter(|_| offset >= led.retained_from);
                let changed = led.dispatcher.change(offset, action, kept, may_grow);
                (changed, offset, terms, led.dispatcher.status().original(offset).filter(|_| follows_duplicates))
            };
            let outcomes: Vec<_> = left.into_iter().map(apply_one).collect();
            let later = outcomes.iter().find(|(changed, ..)| *changed == Changed::Later);
            let later = later.map(|&(_, at, ..)| (led.watch(at), led.dispatcher.records().is_in_transaction(at)));
            (outcomes, led.commit(), later)
        };
        let (outcomes, committed, later) = queue.visit(apply).await?;
        committed.await.map_err(|_| queue.not_leader())?;
        if let Some((decided, is_in_transaction)) = later {
            let wait = if is_in_transaction { TRANSACTION_WAIT } else { Duration::MAX };
            let decided = timeout(wait, decided).await.map_err(|_| open_transaction("has accepted the record"))?;
            decided.map_err(|_| queue.not_leader())?;
        }
        let (mut before, mut originals) = (std::mem::take(&mut asked), Vec::new());
        left = Vec::new();
        for (changed, offset, terms, original) in outcomes {
            let requested = before.remove(&offset).unwrap_or_default();
            match (changed, original) {
                (Changed::Yes, _) => response.changed.extend(requested),
                (Changed::No, None) => {}
                // An original precedes its duplicates, so it is already listed if it must be retried.
                (Changed::No, Some(original)) => {
                    originals.extend((!asked.contains_key(&original)).then_some(original));
                    asked.entry(original).or_default().extend(requested);
                }
                (Changed::Missing, _) => response.missing.extend(requested),
                (Changed::Later, _) => {
                    asked.insert(offset, requested);
                    left.push((offset, terms));
                }
                (Changed::Full, _) => {
                    let message = format!("the queue has too many unsettled records to change offset {offset}");
                    return Err(CallError::from(v1::Error::new(ErrorCode::QueueStateFull, message)));
                }
            }
        }
        if !originals.is_empty() {
            left.extend(queue.terms(originals).await?);
            left.sort_unstable_by_key(|(offset, _)| *offset);
        }
    }
    response.changed.sort_unstable();
    Ok(response)
}

pub async fn seek(
    node: &Node,
    tasks: &QueueTasks,
    access: &Access,
    request: v1::SeekQueueRequest,
) -> Result<v1::SeekQueueResponse, CallError> {
    let (queue, end) =
        LedQueue::open::<SeekGroup, ReadTopic>(node, tasks, access, &request.queue, request.partition).await?;
    let offset = Offset::new(request.offset);
    check_below(offset, end.next(), end)?;
    queue.require_stable(offset).await?;
    let (sender, committed) = oneshot::channel();
    let seek = move |led: &mut LedPartition| {
        // If another seek is in progress, the sender is dropped, and the client retries.
        let is_accepted = led.dispatcher.seek(offset.max(led.group.log_start_offset()).max(led.retained_from));
        led.waiters.seeks.extend(is_accepted.then_some(sender));
        led.dispatcher.has_transactions()
    };
    if queue.visit(seek).await? {
        return Err(open_transaction(&format!("has accepted records of partition {}", request.partition)));
    }
    committed.await.map(|()| v1::SeekQueueResponse {}).map_err(|_| queue.not_leader())
}

pub async fn wait(
    node: &Node,
    tasks: &QueueTasks,
    access: &Access,
    request: v1::AwaitRecordRequest,
) -> Result<v1::AwaitRecordResponse, CallError> {
    let deadline = Instant::now() + Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX);
    let (queue, end) =
        LedQueue::open::<ReadGroup, DescribeTopic>(node, tasks, access, &request.queue, request.partition).await?;
    let mut offset = Offset::new(request.offset);
    check_below(offset, end, end)?;
    if !queue.becomes_stable(offset.next(), deadline).await? {
        let status = v1::RecordStatus { state: RecordState::Available.into(), ..v1::RecordStatus::default() };
        return Ok(v1::AwaitRecordResponse { status: Some(status), result: None });
    }
    loop {
        // The caller may have lost its permissions while it waited.
        let (found, ..) = task::<ReadGroup>(node, tasks, access, &request.queue).await?;
        readable::<DescribeTopic>(node, access, &found)?;
        let terms = queue.terms(vec![offset]).await?.pop().and_then(|(_, terms)| terms);
        let look = move |led: &mut LedPartition| {
            let (status, failure) = led.dispatcher.status().record(offset, terms.as_ref(), now(&led.reader.clock));
            let changed = (status.state() < RecordState::Done && Instant::now() < deadline).then(|| led.watch(offset));
            (
                status,
                failure,
                led.dispatcher.status().result_entry(offset),
                led.dispatcher.status().original(offset),
                changed,
            )
        };
        match queue.visit(look).await? {
            (.., Some(original), _) => offset = original,
            (.., Some(changed)) => drop(timeout_at(deadline, changed).await),
            (mut status, failure, entry, None, None) => {
                if status.state() == RecordState::Forgotten
                    && queue.read(move |reader| reader.is_aborted(offset)).await?
                {
                    status.set_state(RecordState::Dropped);
                    status.cause = Some("aborted".to_owned());
                }
                let reader = queue.reader().await?;
                let mut history = History::new(&reader.hosted, &node.plane.blocking);
                let since_ms = reader.clock.now_ms() - millis(reader.policy.result_retention);
                let result = match entry.filter(|_| status.state() == RecordState::Done) {
                    Some(index) => history.result(offset, index, since_ms).await?,
                    None => None,
                };
                let status = Some(explain(status, offset, failure, &mut history).await?);
                return Ok(v1::AwaitRecordResponse { status, result });
            }
        }
    }
}

/// Completes a record's status with the cause of its last failure and the most recent reason given.
async fn explain(
    mut status: v1::RecordStatus,
    offset: Offset,
    last_failure: Option<RaftIndex>,
    history: &mut History<'_>,
) -> Result<v1::RecordStatus, ReadFailure> {
    let failures = history.failures(offset, last_failure).await?;
    if let Some((_, last)) = failures.first() {
        (status.attempts, status.cause) = (last.attempts, Some(last.cause.to_string()));
        status.reason = failures.iter().find_map(|(_, failure)| failure.reason.as_deref().map(str::to_owned));
    }
    Ok(status)
}

/// Returns the retriable error for a call that must wait for the end of a transaction.
fn open_transaction(obstacle: &str) -> CallError {
    let message = format!("an open transaction {obstacle}; to see it, run: tidelog transaction list");
    v1::Error::extended(ExtendedErrorCode::ConcurrentTransactions, message).into()
}

pub(super) fn check_below(offset: Offset, limit: Offset, high_watermark: Offset) -> Result<(), CallError> {
    if offset < limit {
        return Ok(());
    }
    let message = format!("offset {offset} does not exist: the partition's next offset is {high_watermark}");
    Err(CallError::from(v1::Error::new(ErrorCode::OffsetOutOfRange, message)))
}

impl<'a> LedQueue<'a> {
    /// Authorizes operations on a queue and on its topic, and confirms that this broker leads the partition. Returns a
    /// handle to the queue's state there, and the partition's high watermark.
    pub(super) async fn open<Q, T>(
        node: &'a Node,
        tasks: &QueueTasks,
        access: &Access,
        queue: &str,
        partition: u32,
    ) -> Result<(Self, Offset), CallError>
    where
        Q: Permission<Target = GroupId>,
        T: Permission<Target = NamedTopic>,
    {
        let (queue, task, _) = task::<Q>(node, tasks, access, queue).await?;
        readable::<T>(node, access, &queue)?;
        let count = node.metadata.state().borrow().topic(queue.topic_id).map_or(0, |topic| topic.partition_count());
        if partition >= count {
            let message = format!("the topic of queue {} has no partition {partition}", queue.name);
            return Err(CallError::from(v1::Error::new(ErrorCode::UnknownTopicOrPartition, message)));
        }
        let queue = Self {
            node,
            task,
            identity: LogIdentity { topic_id: queue.topic_id, partition: PartitionId::new(partition) },
        };
        let group = queue.visit(|led| Arc::clone(&led.group)).await?;
        let end = group.read_barrier().await.map_err(|_| queue.not_leader())?;
        Ok((queue, end))
    }

    /// Runs a function in the task of the queue.
    pub(super) async fn visit<T: Send + 'static>(
        &self,
        visit: impl FnOnce(&mut LedPartition) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        let (reply, result) = oneshot::channel();
        let command = Command::Visit(self.identity.partition, Box::new(move |led| drop(reply.send(visit(led)))));
        drop(self.task.send(command).await);
        result.await.map_err(|_| self.not_leader())
    }

    /// Waits until no open transaction has a record below `end`. Returns `false` at the deadline.
    async fn becomes_stable(&self, end: Offset, deadline: Instant) -> Result<bool, CallError> {
        let mut last_stable_offset = self.visit(|led| led.last_stable_offset.clone()).await?;
        let Ok(reached) = timeout_at(deadline, last_stable_offset.wait_for(|stable| *stable >= end)).await else {
            return Ok(false);
        };
        reached.map(|_| true).map_err(|_| self.not_leader())
    }

    /// Waits briefly until the queue can read all records below `end`.
    pub(super) async fn require_stable(&self, end: Offset) -> Result<(), CallError> {
        if self.becomes_stable(end, Instant::now() + TRANSACTION_WAIT).await? {
            return Ok(());
        }
        Err(open_transaction(&format!(
            "holds back records of partition {} before offset {end}",
            self.identity.partition
        )))
    }

    /// Runs `read` on the blocking pool, with a reader of the partition's log.
    async fn read<T: Send + 'static>(
        &self,
        read: impl Fn(&RecordReader) -> Result<T, ReadFailure> + Send + 'static,
    ) -> Result<T, CallError> {
        Ok(self.reader().await?.run(&self.node.plane.blocking, read).await?)
    }

    async fn reader(&self) -> Result<RecordReader, CallError> {
        self.visit(|led| led.reader.clone()).await
    }

    /// Reads the records at `offsets`, and returns the delivery properties (`Terms`) of each; `None` for a record that
    /// the log no longer has.
    pub(super) async fn terms(&self, offsets: Vec<Offset>) -> Result<Vec<(Offset, Option<Terms>)>, CallError> {
        let reader = self.reader().await?;
        let mut all = Vec::new();
        while all.len() < offsets.len() {
            let rest = offsets[all.len()..].to_vec();
            let found = reader.run(&self.node.plane.blocking, move |reader| reader.read_each(&rest)).await?;
            all.extend(found.into_iter().map(|(offset, record)| (offset, record.map(|record| record.terms))));
        }
        Ok(all)
    }

    /// Checks whether a record that the queue has not read yet is a duplicate, and if so drops it now.
    async fn recognize_duplicate(&self, offset: Offset, terms: &Terms) -> Result<(), CallError> {
        let Some((hash, append_ms)) = terms.message_id.filter(|_| !terms.is_excluded) else { return Ok(()) };
        let look = move |led: &mut LedPartition| {
            let since_ms = append_ms.saturating_sub(millis(led.reader.policy.dedup_window));
            let (position, known) = (led.dispatcher.records().position(), led.dispatcher.first_with_id(hash, since_ms));
            led.dispatcher.records().is_untouched(offset).then_some((position, known, since_ms))
        };
        let original = match self.visit(look).await? {
            None => None,
            Some((_, Some(known), _)) => Some(known),
            Some((from, None, since_ms)) => {
                self.reader().await?.find_id(&self.node.plane.blocking, from..offset, hash, since_ms).await?
            }
        };
        let Some(original) = original else { return Ok(()) };
        self.visit(move |led| led.dispatcher.drop_duplicate(offset, original)).await
    }

    pub(super) fn not_leader(&self) -> CallError {
        let here = self.node.partitions().get(&self.identity).map(|open| *open.group.leadership().borrow());
        let unled = Leadership { leader: None, epoch: LeaderEpoch::new(0), is_serving: false };
        let leadership = here.or_else(|| self.node.peers().leader(self.identity)).unwrap_or(unled);
        CallError::from(reply_error::produce_error(
            &self.node.plane.table.load(),
            leadership,
            None,
            &ProduceError::NotLeader(leadership),
        ))
    }
}
