//! Submits the tasks of all schedules while this broker leads the metadata group.
//!
//! A tick takes two steps: the task is produced with the producer ID and sequence number of the schedule's cursor, then
//! the metadata advances the cursor. A leader that takes over between them produces the same batch again, which the
//! partition detects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use prost::Message as _;
use tidelog_proto::api::v1;
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, ProducerStamp, RecordBatch, RecordHeader};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{PartitionId, ProducerEpoch, Sequence};
use tidelog_proto::key_hash::partition_for_key;
use tidelog_proto::queue::{SCHEDULE, SCHEDULED_AT};
use tidelog_raft::metadata::{MetadataCommand, MetadataState, Schedule, ScheduleCursor, Topic};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::cron::Cron;
use crate::cluster::change::propose_error;
use crate::finding::{AlertRule, Finding};
use crate::queues::owner::schedule_suspension;
use crate::removal::Removal;
use crate::replicas::{Node, append};

/// The ticks that were missed within this time are submitted late. If there are none, the last missed tick is.
const CATCH_UP_MS: i64 = 60 * 60 * 1000;

/// A schedule moves to another partition only if its next tick is further ahead than this. Otherwise it moves after it.
const MOVE_MARGIN_MS: i64 = 2_000;

/// A cursor that is further ahead was set by a wrong clock, and goes back. One that is not repeats no tick.
const AHEAD_MAX_MS: i64 = 60_000;

/// The longest sleep before a tick, because the wall clock may jump.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// The timeout of a step, and the delay before a failed one is repeated.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(500);

/// The queue and the name of a schedule.
type Key = (GroupId, String);

pub async fn run(node: Arc<Node>) {
    let mut leadership = node.metadata.leadership();
    while leadership.wait_for(|leadership| leadership.is_serving).await.is_ok() {
        tokio::select! {
            () = lead(&node) => return,
            _ = leadership.wait_for(|leadership| !leadership.is_serving) => node.schedule_failures.lock().clear(),
        }
    }
}

/// Returns a finding for each schedule whose task cannot be submitted.
pub fn findings(node: &Node) -> Vec<Finding> {
    let finding = |((queue, name), failure): (&Key, &String)| Finding {
        rule: AlertRule::QueueSchedule,
        group: Some(queue.to_string()),
        message: format!("schedule {name} of queue {queue} cannot submit its task: {failure}"),
    };
    node.schedule_failures.lock().iter().map(finding).collect()
}

/// Follows each schedule of the metadata.
async fn lead(node: &Node) {
    let (mut metadata, mut known) = (node.metadata.state(), MetadataState::default());
    let (mut current, mut followed) = (BTreeMap::<Key, watch::Sender<Arc<Schedule>>>::new(), FuturesUnordered::new());
    loop {
        let now = metadata.borrow_and_update().clone();
        for (old, new) in now.changed_queues(&known) {
            for (queue, name) in old.iter().flat_map(|old| old.schedules.keys().map(|name| (&old.name, name))) {
                if new.is_none_or(|new| !new.schedules.contains_key(name)) {
                    current.remove(&(queue.clone(), name.clone()));
                }
            }
            let Some(new) = new else { continue };
            for (name, schedule) in &new.schedules {
                if old.is_none_or(|old| old.schedules.get(name) != Some(schedule)) {
                    let key = (new.name.clone(), name.clone());
                    let start = || {
                        let (sender, receiver) = watch::channel(Arc::clone(schedule));
                        followed.push(follow(node, key.clone(), receiver));
                        sender
                    };
                    current.entry(key.clone()).or_insert_with(start).send_replace(Arc::clone(schedule));
                }
            }
        }
        let has_grown = |(old, new): (Option<&Arc<Topic>>, Option<&Arc<Topic>>)| {
            old.zip(new).is_some_and(|(old, new)| old.partition_count() != new.partition_count())
        };
        let has_thawed = known.cluster_configs().queues_frozen && !now.cluster_configs().queues_frozen;
        if has_thawed || now.changed_topics(&known).any(has_grown) {
            current.values().for_each(|schedule| schedule.send_modify(|_| ()));
        }
        known = now;
        tokio::select! {
            changed = metadata.changed() => if changed.is_err() { return },
            Some(()) = followed.next() => {}
        }
    }
}

/// Submits the tasks of a schedule until it is deleted.
async fn follow(node: &Node, key: Key, mut schedule: watch::Receiver<Arc<Schedule>>) {
    let mut jumps = node.clock().jumps();
    loop {
        schedule.mark_unchanged();
        let stepped = timeout(STEP_TIMEOUT, step(node, &key)).await;
        let wait = match stepped.unwrap_or_else(|_| Err(failure("no answer in time"))) {
            Ok(wait) => {
                node.schedule_failures.lock().remove(&key);
                wait.min(SLEEP_MAX)
            }
            Err(v1::Error { message, .. }) => {
                if node.schedule_failures.lock().insert(key.clone(), message.clone()).is_none() {
                    tracing::warn!(queue = %key.0, schedule = key.1, error = message, "task not submitted, will retry");
                }
                RETRY
            }
        };
        tokio::select! {
            () = sleep(wait) => {}
            Ok(()) = jumps.changed() => {}
            changed = schedule.changed() => if changed.is_err() { break },
        }
    }
    node.schedule_failures.lock().remove(&key);
}

/// Submits the next task of a schedule if it is due. Returns the time until the next step.
async fn step(node: &Node, (queue, name): &Key) -> Result<Duration, v1::Error> {
    let state = node.metadata.state().borrow().clone();
    let now_ms =
        node.clock().confirmed().ok_or_else(|| failure("no majority of the brokers has confirmed the time"))?.ms();
    let found = state.queue(queue).and_then(|queue| queue.schedules.get(name).zip(state.topic(queue.topic_id)));
    let Some((schedule, topic)) = found.filter(|_| !state.cluster_configs().queues_frozen) else {
        return Ok(SLEEP_MAX);
    };
    let (cron, from) = (Cron::parse(&schedule.cron, &schedule.time_zone).map_err(failure)?, schedule.cursor);
    let tick_ms = cron.next(from.after_ms).unwrap_or(i64::MAX);
    let task = v1::Record::decode(schedule.task.clone()).map_err(failure)?;
    let partition = partition_of(name, &task, topic);
    // A new key or a grown topic moves the tasks. That is safe only while no leader can be submitting one.
    let moves = partition != from.partition && tick_ms.saturating_sub(now_ms) > MOVE_MARGIN_MS;
    let is_ahead = from.after_ms.saturating_sub(node.clock().now_ms()) > AHEAD_MAX_MS;
    if tick_ms > now_ms && !moves && !is_ahead {
        return Ok(Duration::from_millis(tick_ms.abs_diff(now_ms)));
    }
    let resume_ms = cron.last_before_tick(from.after_ms, now_ms - CATCH_UP_MS, now_ms);
    let mut skips = false;
    let to = if is_ahead {
        tracing::warn!(%queue, schedule = name, cursor_ms = from.after_ms, "schedule was ahead of the time, reset");
        new_cursor(node, partition, now_ms, None).await?
    } else if moves {
        new_cursor(node, partition, from.after_ms, from.last_ms).await?
    } else if let Some(reason) = schedule_suspension(&state, schedule, &topic.name) {
        return Err(failure(reason));
    } else if resume_ms >= tick_ms {
        tracing::warn!(%queue, schedule = name, first_ms = tick_ms, until_ms = resume_ms, "missed ticks skipped");
        skips = true;
        // The sequence number may have been used for a skipped tick.
        new_cursor(node, partition, resume_ms, from.last_ms).await?
    } else {
        // A deposed leader must not submit the task of a schedule that was deleted.
        node.metadata.read_barrier().await.map_err(failure)?;
        match append::write(node, topic.id, from.partition, vec![batch(node, name, &task, from, tick_ms)?], &mut 0)
            .await
        {
            // The partition has lost earlier tasks in a recovery.
            Err(error) if error.known_code() == Some(ErrorCode::OutOfOrderSequence) => {
                new_cursor(node, partition, from.after_ms, from.last_ms).await?
            }
            Err(error) => return Err(error),
            Ok(()) if partition != from.partition => new_cursor(node, partition, tick_ms, Some(tick_ms)).await?,
            Ok(()) => {
                let sequence = Sequence::new(from.sequence).advanced_by(1).get();
                ScheduleCursor { after_ms: tick_ms, last_ms: Some(tick_ms), sequence, ..from }
            }
        }
    };
    let advance = MetadataCommand::AdvanceSchedule { queue: queue.clone(), name: name.clone(), from, to };
    node.metadata.propose(&advance).await.map_err(|error| propose_error(&error))?;
    node.plane.metrics.removed(Removal::MissedTicks, skips.into());
    // The changed cursor ends this wait.
    Ok(RETRY)
}

/// Returns the partition of a schedule's tasks: that of their key, or else one that depends on the schedule's name.
pub(crate) fn partition_of(name: &str, task: &v1::Record, topic: &Topic) -> PartitionId {
    partition_for_key(task.key.as_deref().unwrap_or(name.as_bytes()), topic.partition_count())
}

/// Returns a cursor with a new producer.
pub(crate) async fn new_cursor(
    node: &Node,
    partition: PartitionId,
    after_ms: i64,
    last_ms: Option<i64>,
) -> Result<ScheduleCursor, v1::Error> {
    let producer = node.producer_ids.next(node.config.node_id, &node.metadata).await;
    let producer = producer.map_err(|error| propose_error(&error))?;
    Ok(ScheduleCursor { after_ms, producer, partition, sequence: 0, last_ms })
}

fn batch(
    node: &Node,
    name: &str,
    task: &v1::Record,
    cursor: ScheduleCursor,
    tick_ms: i64,
) -> Result<RecordBatch, v1::Error> {
    let tick = tick_ms.to_string();
    let own = task.headers.iter().map(|header| RecordHeader { key: &header.key, value: header.value.as_deref() });
    let added = [(SCHEDULE, name), (SCHEDULED_AT, &tick)];
    let headers: Vec<_> =
        own.chain(added.map(|(key, text)| RecordHeader { key, value: Some(text.as_bytes()) })).collect();
    let base_sequence = Some(Sequence::new(cursor.sequence));
    let stamp = ProducerStamp { id: cursor.producer, epoch: ProducerEpoch::new(0), base_sequence };
    let mut builder = BatchBuilder::new(Compression::None).producer(stamp);
    let (key, value) = (task.key.as_deref(), task.value.as_deref());
    builder.push(&NewRecord { timestamp: node.clock().now_ms(), key, value, headers: &headers }).map_err(failure)?;
    builder.finish().map_err(failure)
}

fn failure(reason: impl ToString) -> v1::Error {
    v1::Error::new(ErrorCode::LeaderNotAvailable, reason.to_string())
}
