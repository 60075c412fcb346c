//! Counts and lists the tasks of a queue, cancels one, and moves the queue.

use std::time::Duration;

use serde_json::{Value, json};
use tidelog_broker::access::Access;
use tidelog_broker::access::permission::{DescribeGroup, ReadGroup, ReadTopic, SeekGroup};
use tidelog_broker::access::permit::Permit;
use tidelog_broker::access::quota::Rate;
use tidelog_client::{ExtendedErrorCode, TaskId};
use tidelog_proto::api::v1;
use tokio::time::Instant;

use super::Call;
use super::queues::{add_status, queue_name, write_record};
use super::reply::{self, Reply, WithHeader};
use crate::cluster::Cluster;
use crate::cluster::encoded::no_room;
use crate::cursor::Start;
use crate::failure::{Result, ensure, invalid};
use crate::json::{escape_breaks, items};
use crate::rights::on_topic;

const LISTED_DEFAULT: u32 = 100;
const LISTED_MAX: u32 = 1000;

/// A list asks for no further records once it has this size, or has taken this long.
const LIST_BYTES_MAX: usize = 1024 * 1024;
const LIST_TIME_MAX: Duration = Duration::from_secs(5);

pub(super) async fn counts(call: Call<'_>) -> Result<Reply> {
    call.query.finish()?;
    let cluster = &call.api.cluster;
    let permit = call.rights.full()?.permit::<DescribeGroup>(queue_name(&call.names[0])?)?;
    let (queue, topic) = cluster.queue(&permit).await?;
    let partitions = cluster.count(&permit).await?;
    let sum = |count: fn(&v1::QueuePartition) -> u64| partitions.iter().map(count).sum::<u64>();
    let object = json!({
        "queue": queue.name.as_str(),
        "topic": topic.name.as_str(),
        "ready": sum(|it| it.undelivered.saturating_sub(it.unread) + it.available),
        "unread": sum(|it| it.unread),
        "acquired": sum(|it| it.acquired),
        "delayed": sum(|it| it.delayed),
        "backoff": sum(|it| it.backoff),
        "blocked": sum(|it| it.blocked),
    });
    Ok(reply::json(object.to_string()))
}

pub(super) async fn list(mut call: Call<'_>) -> Result<Reply> {
    let name = queue_name(&call.names[0])?;
    let states = call.query.all("state").iter().map(|text| state(text)).collect::<Result<Vec<_>>>()?;
    let mut missing = call.query.number("limit", 1..=LISTED_MAX)?.unwrap_or(LISTED_DEFAULT);
    let from = call.query.text("from")?.unwrap_or_else(|| format!("{name}/0/0"));
    let from: TaskId = from.parse().map_err(|error| invalid(error).at(&"from"))?;
    ensure!(from.queue == name.as_str(), "from must be a task of queue {name}");
    call.query.finish()?;

    let cluster = &call.api.cluster;
    let permit = call.rights.full()?.permit::<ReadGroup>(name)?;
    let (_, topic) = cluster.queue_with(&permit, from.partition, None).await?;
    let _readable = on_topic::<ReadTopic>(call.rights.full()?, &topic.name)?;
    call.rights.admit(Rate::FetchBytes, 0).await?;
    if !cluster.encoded.has_room_for_jobs() {
        return Err(no_room());
    }

    let deadline = Instant::now() + LIST_TIME_MAX;
    let mut lines = Vec::new();
    let mut next = Some(from);
    while let Some(from) = next.take_if(|_| missing > 0 && lines.len() < LIST_BYTES_MAX && Instant::now() < deadline) {
        let request = v1::ListRecordsRequest {
            queue: from.queue.clone(),
            partition: from.partition,
            from_offset: from.offset,
            states: states.clone(),
            records_max: missing,
            ..Default::default()
        };
        let page = cluster.list_records(&permit, request).await?;
        for v1::QueueRecord { record, status } in page.records {
            let record = record.unwrap_or_default();
            let task = TaskId { offset: record.offset, ..from.clone() };
            write_record(&topic.name, from.partition, &record, &mut lines);
            // The fields continue the object of the record.
            lines.push(b',');
            lines.extend(&listed_fields(&task, status.unwrap_or_default()).to_string().as_bytes()[1..]);
            lines.push(b'\n');
            missing = missing.saturating_sub(1);
        }
        next = match page.next_offset {
            Some(offset) => Some(TaskId { offset, ..from }),
            None => Some(TaskId { partition: from.partition + 1, offset: 0, ..from })
                .filter(|next| next.partition < topic.partition_count()),
        };
    }

    call.rights.charge(Rate::FetchBytes, lines.len());
    let next = json!(next.map(|task| task.to_string()));
    let object = format!("{{\"tasks\":[{}],\"next\":{next}}}\n", items(&escape_breaks(lines)));
    Ok(reply::lines(cluster.encoded.count(object).into()).with("content-type", "application/json"))
}

pub(super) async fn cancel(mut call: Call<'_>) -> Result<Reply> {
    let task = call.names.join("/").parse::<TaskId>().map_err(invalid)?;
    call.no_body().await?;
    let cluster = &call.api.cluster;
    let access = call.audited_access()?;
    let reader = access.permit::<ReadGroup>(queue_name(&task.queue)?)?;
    let (_, topic) = cluster.queue_with(&reader, task.partition, None).await?;
    let (permit, _) = may_change(cluster, &access, &task.queue).await?;

    let mut is_cancelled = cluster.cancel(&permit, &task).await?;
    // An earlier try may have cancelled it.
    if !is_cancelled {
        let TaskId { queue, partition, offset } = task.clone();
        let request = v1::AwaitRecordRequest { queue, partition, offset, wait_ms: 0 };
        let found = cluster.task_status(&reader, &topic, request, Instant::now()).await?;
        is_cancelled = found.status.is_some_and(|status| status.state() == v1::RecordState::Cancelled);
    }
    Ok(reply::json(json!({ "task": task.to_string(), "cancelled": is_cancelled }).to_string()))
}

pub(super) async fn purge(call: Call<'_>) -> Result<Reply> {
    move_to(call, Start::BeforeEnd(0)).await
}

pub(super) async fn seek(mut call: Call<'_>) -> Result<Reply> {
    let to = call.query.text("to")?.ok_or_else(|| invalid("this call needs the parameter to"))?;
    move_to(call, Start::parse(&to).map_err(|failure| failure.at(&"to has the values of from"))?).await
}

async fn move_to(mut call: Call<'_>, start: Start) -> Result<Reply> {
    call.no_body().await?;
    let cluster = &call.api.cluster;
    let access = call.audited_access()?;
    let (permit, of_topic) = may_change(cluster, &access, &call.names[0]).await?;
    // Readers end before an open transaction, so a purge would keep the tasks that follow it.
    if matches!(start, Start::BeforeEnd(0)) {
        let topic = cluster.topic(&of_topic).await?;
        if let Some(partition) = cluster.held_offsets_at_leaders(&topic).await?.iter().position(Option::is_some) {
            let message = format!(
                "an open transaction holds back records of partition {partition}; to see it, run: tidelog transaction list"
            );
            return Err(v1::Error::extended(ExtendedErrorCode::ConcurrentTransactions, message).into());
        }
    }
    let (range, gap) = cluster.locate(&of_topic, &start, None).await?;
    gap.map_or(Ok(()), Err)?;
    for (partition, offset) in (0..).zip(&range.cursor.offsets) {
        cluster.seek(&permit, partition, *offset).await?;
    }
    Ok(reply::json(json!({ "queue": call.names[0], "offsets": range.cursor.offsets }).to_string()))
}

/// Authorizes a change of the records of a queue.
async fn may_change(cluster: &Cluster, access: &Access, queue: &str) -> Result<(Permit<SeekGroup>, Permit<ReadTopic>)> {
    let permit = access.permit::<SeekGroup>(queue_name(queue)?)?;
    let (_, topic) = cluster.queue(&permit).await?;
    Ok((permit, on_topic(access, &topic.name)?))
}

fn state(text: &str) -> Result<i32> {
    let state = v1::RecordState::from_str_name(&format!("RECORD_STATE_{}", text.to_ascii_uppercase()));
    let known = state.filter(|state| *state != v1::RecordState::Unspecified);
    known.map(i32::from).ok_or_else(|| invalid("state must be that of a task, such as available, delayed or acquired"))
}

fn listed_fields(task: &TaskId, status: v1::RecordStatus) -> Value {
    let mut object = json!({ "task": task.to_string(), "member": status.member_id, "held_ms": status.held_ms });
    add_status(&mut object, status);
    object
}
