//! Records the final state of queues, after all faults have healed.

use std::error::Error;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use serde_json::{Value, json};
use tidelog_client::{
    IsolationLevel, OffsetSpec, Position, Queue, QueueError, QueuePartition, QueueRecord, RecordSelection, RecordState,
    TaskId,
};
use tokio::time::{sleep, timeout};

use super::events::{clock_ms, content, event, text};
use super::workload::DAY_MS;
use crate::clients::{Clients, TOPIC, name};
use crate::until;

/// How long to wait for the queues to settle their records. The checker reports any record that is still unsettled
/// then.
const IDLE_TIMEOUT: Duration = Duration::from_secs(40);

/// How often a queue is polled to see whether it has become idle.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of concurrent requests for stored results. A member stores a result when it accepts a record.
const REQUESTS_MAX: usize = 64;

/// Waits until the queues' counts stop changing, and every remaining record is either blocked or not due until after
/// the run.
pub(super) async fn wait_until_idle(queues: &[Queue], partitions: u32) {
    let is_idle = |it: &QueuePartition| {
        it.undelivered + it.available + it.acquired + it.backoff + it.dead == 0
            && it.next_due_ms.is_none_or(|due_ms| due_ms > clock_ms() + DAY_MS / 2)
    };
    let idle = queues.iter().map(async |queue| {
        let mut before = None;
        loop {
            // `describe` omits a partition if the client does not know its leader.
            let whole =
                queue.describe().await.ok().filter(|described| described.partitions.len() == partitions as usize);
            let idle = whole.filter(|described| described.partitions.iter().all(is_idle));
            let now = idle.map(|described| described.partitions.iter().map(counts).collect::<Vec<_>>());
            if now.is_some() && now == before {
                return;
            }
            before = now;
            sleep(CHECK_INTERVAL).await;
        }
    });
    if timeout(IDLE_TIMEOUT, join_all(idle)).await.is_err() {
        println!("the queues are not idle after {} s", IDLE_TIMEOUT.as_secs());
    }
}

/// Makes each replica the leader in turn, starting with the current leader. Returns each leader's counts as events.
pub(super) async fn describe_under_each_leader(
    clients: &Clients,
    queues: &[Queue],
) -> Result<Vec<Value>, Box<dyn Error>> {
    let admin = clients.client.admin();
    let described = admin.describe_topic(TOPIC).await?.partitions.into_iter().map(async |mut partition| {
        let (number, mut events) = (partition.partition.get(), Vec::new());
        partition.replicas.sort_by_key(|broker| Some(*broker) != partition.leader);
        for broker in partition.replicas {
            let transfer = async || admin.transfer_leadership(TOPIC, number, Some(broker)).await.ok();
            until("each replica can lead", transfer).await;
            for queue in queues {
                let describe =
                    async || queue.describe().await.ok()?.partitions.into_iter().find(|it| it.partition == number);
                let counts = counts(&until("the new leader describes its queues", describe).await);
                let (queue, partition) = (queue.name(), name(number));
                let fields =
                    json!({ "queue": queue, "partition": partition, "broker": broker.get(), "counts": counts });
                events.push(event("describe", fields));
            }
        }
        events
    });
    Ok(join_all(described).await.concat())
}

/// Returns those counts that depend only on replicated state.
fn counts(it: &QueuePartition) -> Value {
    json!({
        "available": it.available, "acquired": it.acquired, "backoff": it.backoff, "dead": it.dead,
        "dead_letters": it.dead_letters, "delayed": it.delayed, "blocked": it.blocked, "accepted": it.accepted,
        "expired": it.expired, "cancelled": it.cancelled, "duplicates": it.duplicates, "missed": it.missed,
        "compacted": it.compacted, "end_offset": it.end_offset, "state_bytes": it.state_bytes,
    })
}

/// Writes the state of each record to the history, with the result that a member stored for it.
pub(super) async fn record_states(clients: &Clients, queue: &Queue) -> Result<(), QueueError> {
    let all = RecordSelection { from: Some(Position::Start), states: RecordState::ALL.to_vec(), ..Default::default() };
    let clock_ms = clock_ms();
    let record_state = async |QueueRecord { record, status }: &QueueRecord| {
        let id =
            TaskId { queue: queue.name().to_owned(), partition: record.partition.get(), offset: record.offset.get() };
        let result = if status.state == RecordState::Done { queue.task(&id)?.status().await?.result } else { None };
        let fields = json!({
            "queue": id.queue, "partition": name(id.partition), "offset": id.offset, "state": status.state.name(),
            "cause": status.cause, "result": result.as_deref().map(text), "clock_ms": clock_ms,
        });
        clients.recorder.note(0, &event("status", fields));
        Ok::<(), QueueError>(())
    };
    for records in queue.records(all).collect(usize::MAX).await?.chunks(REQUESTS_MAX) {
        try_join_all(records.iter().map(&record_state)).await?;
    }
    Ok(())
}

/// Reads the whole dead-letter topic with a plain consumer.
pub(super) async fn record_dead_letters(clients: &Clients, queue: &Queue) -> Result<(), Box<dyn Error>> {
    let topic = queue.listing().dead_letter_topic.as_deref().ok_or("the queue has no dead-letter topic")?;
    let (admin, mut consumer) = (clients.client.admin(), clients.client.consumer());
    for partition in admin.describe_topic(topic).await?.partitions.iter().map(|it| it.partition.get()) {
        let end = admin.list_offset(topic, partition, OffsetSpec::Latest(IsolationLevel::ReadUncommitted)).await?;
        consumer = consumer.assign_until(topic, partition, Position::Start, end.offset.ok_or("no end offset")?);
    }
    let mut consumer = consumer.build().await?;
    while let Some(record) = consumer.next().await {
        let fields = json!({ "queue": queue.name(), "content": content(&record?) });
        clients.recorder.note(0, &event("dead-letter", fields));
    }
    Ok(())
}
