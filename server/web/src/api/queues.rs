//! Submits tasks, and receives and settles jobs.

use std::io::Write as _;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tidelog_broker::access::permission::{DescribeGroup, DescribeTopic, ReadGroup, ReadTopic};
use tidelog_broker::access::permit::Permit;
use tidelog_broker::access::quota::Rate;
use tidelog_client::{Headers, Offset, RecordHeader, RecordView, TaskId, TopicName};
use tidelog_link::MemberPermits;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::settlement::Outcome;
use tidelog_proto::group::GroupId;
use tidelog_proto::queue::{DELIVER_AT, EXPIRES_AT, ONLY_FOR_QUEUE, PRIORITY, RESULT_BYTES_MAX, RETRY_DELAY_MAX};
use tidelog_proto::record_json;
use tidelog_raft::metadata::Topic;
use tokio::time::Instant;

use super::reply::{self, Reply, WithHeader};
use super::{Call, body, write};
use crate::cluster::encoded::no_room;
use crate::cluster::jobs::{Receiver, has_ended};
use crate::cursor::Receipt;
use crate::failure::{Failure, Result, ensure, failure, invalid};
use crate::json::{escape_breaks, items};
use crate::rights::{on_topic, topic_name};

const JOBS_MAX: u32 = 100;

/// Starts the ID of each member. All requests of a user are one member.
const MEMBER: &str = "http";

pub(super) async fn submit(mut call: Call<'_>) -> Result<Reply> {
    let name = queue_name(&call.names[0])?;
    let mut record = write::parameters(&mut call)?;
    let access = call.rights.full()?;
    let cluster = &call.api.cluster;
    let wait = call.query.wait()?;
    let reader = wait.map(|_| access.permit(name.clone())).transpose()?;
    let (queue, topic) = cluster.queue(&access.permit::<DescribeGroup>(name)?).await?;
    let permit = call.rights.write(&topic.name)?;
    ensure!(
        !write::has_lines(&call),
        415,
        InvalidRequest,
        "this call takes one task; send JSON lines to /v1/topics/{}/records",
        topic.name
    );

    call.check_length()?;
    record.value = Some(call.body(body::BYTES_MAX).await?);
    if record
        .headers
        .iter()
        .any(|(name, _)| [DELIVER_AT, EXPIRES_AT, ONLY_FOR_QUEUE, PRIORITY].contains(&name.as_str()))
    {
        Box::pin(cluster.check_task(&queue, &record)).await?;
    }

    let accepted = call.api.accept_one(&call.rights, &permit, record, write::idempotency_key(&call)).await?;
    let stored = accepted.result(cluster).await?;
    let offset = stored
        .offset
        .ok_or_else(|| failure!(504, RequestTimedOut, "the task is stored, but the answer with its offset was lost"))?;
    let task = TaskId { queue: queue.name.to_string(), partition: stored.partition, offset };

    let Some((reader, wait)) = reader.zip(wait) else { return Ok(reply::json(task_object(&task, None))) };
    // The task is stored. A failed wait is not reported as an error, because the caller would submit the task again.
    let found = wait_for(&mut call, reader, &topic, &task, wait).await.ok();
    let status = if found.as_ref().is_some_and(has_ended) { 200 } else { 202 };
    Ok(reply::json_with_status(status, task_object(&task, found)))
}

pub(super) async fn status(mut call: Call<'_>) -> Result<Reply> {
    let task = call.names.join("/").parse::<TaskId>().map_err(invalid)?;
    let wait = call.query.wait()?;
    call.no_body().await?;
    let permit = call.rights.full()?.permit(queue_name(&task.queue)?)?;
    let (_, topic) = call.api.cluster.queue_with(&permit, task.partition, None).await?;
    Ok(reply::json(task_object(
        &task,
        Some(wait_for(&mut call, permit, &topic, &task, wait.unwrap_or_default()).await?),
    )))
}

pub(super) async fn receive(mut call: Call<'_>) -> Result<Reply> {
    let max = call.query.number("max", 1..=JOBS_MAX)?.unwrap_or(1);
    let wait = call.query.wait()?.unwrap_or_default();
    call.no_body().await?;

    let rights = &call.rights;
    let cluster = &call.api.cluster;
    let mut permit = rights.full()?.permit::<ReadGroup>(queue_name(&call.names[0])?)?;
    let (queue, topic) = cluster.queue(&permit).await?;
    let mut of_topic = on_topic::<ReadTopic>(rights.full()?, &topic.name)?;
    rights.admit(Rate::FetchBytes, 0).await?;
    if !cluster.encoded.has_room_for_jobs() {
        return Err(no_room());
    }

    let member = rights.user().map_or_else(|| MEMBER.to_owned(), |user| format!("{MEMBER}:{:.60}", user.as_str()));
    let permits = MemberPermits { queue: permit.clone(), topic: of_topic.clone() };
    let revoked = rights.revoked(Box::new(move |access| access.renew(&mut permit).and(access.renew(&mut of_topic))));
    let receiver = Receiver { permits, queue, topic, member, max: max as usize, deadline: Instant::now() + wait };
    let jobs = unless(revoked, cluster.receive(receiver.clone())).await?;

    let mut lines = Vec::new();
    for job in jobs {
        let receipt = receiver.receipt(&job);
        let v1::DeliveredRecord { partition, record, lock_ms, attempt, .. } = job;
        write_record(&receiver.topic.name, partition, &record.unwrap_or_default(), &mut lines);
        let task = receipt.task();
        let receipt = receipt.text();
        let _ = writeln!(lines, r#","task":"{task}","attempt":{attempt},"lock_ms":{lock_ms},"receipt":"{receipt}"}}"#);
    }
    rights.charge(Rate::FetchBytes, lines.len());
    let lines = escape_breaks(lines);
    Ok(if call.wants_object() {
        let object = [r#"{"jobs":["#, &items(&lines), "]}\n"].concat();
        reply::lines(cluster.encoded.count(object).into()).with("content-type", "application/json")
    } else {
        reply::lines(cluster.encoded.count(lines).into())
    })
}

pub(super) async fn settle(mut call: Call<'_>) -> Result<Reply> {
    let receipt = Receipt::parse(&call.names[0])?;
    let cluster = &call.api.cluster;
    let permit = call.rights.full()?.permit::<ReadGroup>(queue_name(&receipt.queue)?)?;
    let (queue, topic) = cluster.queue_with(&permit, receipt.partition, Some(receipt.queue_number)).await?;
    let of_topic = on_topic::<ReadTopic>(call.rights.full()?, &topic.name)?;
    let is_ours = queue.number.get() == receipt.queue_number && receipt.member.starts_with(MEMBER);
    ensure!(is_ours, 409, InvalidRecordState, "the receipt belongs to an earlier queue of this name");

    let outcome = outcome(&mut call).await?;
    call.rights.confirm(&permit)?;
    call.rights.confirm(&of_topic)?;

    let is_renewal = matches!(outcome, Outcome::Renew(_));
    let task = receipt.task();
    let permits = MemberPermits { queue: permit, topic: of_topic };
    let answer = match cluster.settle(&permits, &topic, &receipt, outcome).await {
        Ok(is_cancelled) if is_renewal => json!({ "task": task, "cancelled": is_cancelled }),
        Ok(_) => json!({ "task": task }),
        Err(Failure { status: 409, .. }) => {
            return Err(failure!(
                409,
                InvalidRecordState,
                "the lock of this receipt has ended; /v1/tasks/{task} has the state of the job"
            ));
        }
        Err(failure) => return Err(failure),
    };
    Ok(reply::json(answer.to_string()))
}

async fn outcome(call: &mut Call<'_>) -> Result<Outcome> {
    let verb = call.names[1].clone();
    let delay = matches!(&*verb, "retry" | "release").then(|| call.query.duration("delay", RETRY_DELAY_MAX));
    let delay_ms = delay.transpose()?.flatten().and_then(|delay| u32::try_from(delay.as_millis()).ok());
    if matches!(&*verb, "release" | "renew") {
        call.no_body().await?;
    }
    let body = call.body(RESULT_BYTES_MAX).await?;
    if !body.is_empty() {
        call.rights.admit(Rate::ProduceBytes, body.len()).await?;
    }

    let reason = || String::from_utf8_lossy(&body).into_owned();
    Ok(match &*verb {
        "accept" => Outcome::Accept(v1::Accept { result: Some(body).filter(|body| !body.is_empty()) }),
        "retry" => Outcome::Retry(v1::Retry { delay_ms, reason: reason() }),
        "release" => Outcome::Release(v1::Release { delay_ms: delay_ms.unwrap_or(0), is_unseen: false }),
        "reject" => Outcome::Reject(v1::Reject { reason: reason() }),
        "renew" => Outcome::Renew(v1::Renew::default()),
        _ => return Err(failure!(404, ResourceNotFound, "a receipt takes accept, retry, release, reject and renew")),
    })
}

async fn wait_for(
    call: &mut Call<'_>,
    permit: Permit<ReadGroup>,
    topic: &Topic,
    task: &TaskId,
    wait: Duration,
) -> Result<v1::AwaitRecordResponse> {
    let mut of_topic = on_topic::<DescribeTopic>(call.rights.full()?, &topic.name)?;
    call.rights.admit(Rate::FetchBytes, 0).await?;
    let TaskId { queue, partition, offset } = task.clone();
    let request = v1::AwaitRecordRequest { queue, partition, offset, wait_ms: 0 };
    let mut watched = permit.clone();
    let revoked =
        call.rights.revoked(Box::new(move |access| access.renew(&mut watched).and(access.renew(&mut of_topic))));
    let found = unless(revoked, call.api.cluster.task_status(&permit, topic, request, Instant::now() + wait)).await?;
    call.rights.charge(Rate::FetchBytes, found.result.as_ref().map_or(0, bytes::Bytes::len));
    Ok(found)
}

async fn unless<T>(revoked: BoxFuture<'static, Failure>, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        biased;
        failure = revoked => Err(failure),
        result = work => result,
    }
}

fn task_object(task: &TaskId, found: Option<v1::AwaitRecordResponse>) -> Vec<u8> {
    let mut object: Value =
        json!({ "task": task.to_string(), "queue": task.queue, "partition": task.partition, "offset": task.offset });
    let Some(v1::AwaitRecordResponse { status: Some(status), result }) = found else {
        return object.to_string().into();
    };
    add_status(&mut object, status);
    let mut bytes = object.to_string().into_bytes();
    bytes.pop();
    record_json::write_bytes("result", result.as_deref(), &mut bytes);
    bytes.push(b'}');
    bytes
}

pub(super) fn add_status(object: &mut Value, status: v1::RecordStatus) {
    object["state"] = status.state().as_str_name().trim_start_matches("RECORD_STATE_").to_ascii_lowercase().into();
    object["attempts"] = status.attempts.into();
    object["due_ms"] = status.due_ms.into();
    object["cause"] = status.cause.into();
    object["reason"] = status.reason.into();
}

/// Appends the JSON of a record without its closing brace, so that further fields can follow.
pub(super) fn write_record(topic: &TopicName, partition: u32, record: &v1::Record, json: &mut Vec<u8>) {
    let headers: Headers =
        record.headers.iter().map(|it| RecordHeader { key: &it.key, value: it.value.as_deref() }).collect();
    let view = RecordView {
        offset: Offset::new(record.offset),
        timestamp: record.timestamp_ms,
        key: record.key.as_deref(),
        value: record.value.as_deref(),
        headers: headers.iter(),
    };
    record_json::write(topic, partition, &view, json);
    json.pop();
}

/// A queue is named like a topic.
pub(super) fn queue_name(name: &str) -> Result<GroupId> {
    let name = topic_name(name).ok().and_then(|name| GroupId::new(name.as_str()).ok());
    name.ok_or_else(|| {
        failure!(400, InvalidGroupId, "the name of a queue has only letters, digits, dots, hyphens and underscores")
    })
}
