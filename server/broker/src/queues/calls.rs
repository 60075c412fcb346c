//! The calls of the members of queues, and of their administrators.

pub mod definition;
mod joining;
pub(super) mod offsets;
mod quota;
pub mod records;
pub mod saved;

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use futures_util::stream::poll_fn;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::MemberId;
use tidelog_raft::metadata::{MetadataState, Queue};
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::sync::{Semaphore, mpsc, watch};

use self::definition::{readable, task, unknown};
use self::joining::Joiner;
use self::quota::StoreQuota;
use super::commands::{Command, QueueTasks, report};
use super::members::{Answers, StreamId};
use crate::access::Access;
use crate::access::permission::{DescribeGroup, ReadGroup, ReadTopic};
use crate::access::permit::Denied;
use crate::data_plane::ended;
use crate::replicas::Node;
use crate::reply_error::{self, CallError, CallStream, invalid_request};

/// Maximum number of items in one `Settlements` message.
const SETTLEMENTS_MAX: usize = 10_000;

/// Maximum number of records that a member may report or settle in one message.
const RECORDS_MAX: u64 = 100_000;

/// Maximum length of a client ID. It is limited because `DescribeQueue` responses list the client ID of every member.
pub(super) const CLIENT_ID_BYTES_MAX: usize = 1024;

/// Serves the stream of a member.
pub fn consume(
    node: Arc<Node>,
    tasks: Arc<QueueTasks>,
    access: Access,
    requests: CallStream<v1::ConsumeRequest>,
) -> CallStream<v1::ConsumeResponse> {
    let (answers, mut receiver) = mpsc::unbounded_channel();
    let stream = tasks.next_stream();
    // Serve the stream in a separate task, which outlives the call and so can report that the client has disconnected.
    spawn(TaskKind::Detached, "queue member", async move {
        if let Err(error) = serve(node, &tasks, access, requests, stream, &answers).await {
            drop(answers.send(Err(error)));
        }
    });
    Box::pin(poll_fn(move |context| receiver.poll_recv(context).map_ok(|(response, _permit)| response)))
}

pub async fn describe(
    node: &Node,
    tasks: &QueueTasks,
    access: &Access,
    request: v1::DescribeQueueRequest,
) -> Result<v1::DescribeQueueResponse, CallError> {
    let report =
        report(&task::<DescribeGroup>(node, tasks, access, &request.name).await?.1, &node.plane.blocking).await;
    report.map(|report| report.described).ok_or_else(reply_error::shutting_down)
}

/// Serves one stream of a member.
async fn serve(
    node: Arc<Node>,
    tasks: &QueueTasks,
    access: Access,
    mut requests: CallStream<v1::ConsumeRequest>,
    stream: StreamId,
    answers: &Answers,
) -> Result<(), CallError> {
    let mut ending = node.plane.ending();
    let metadata = node.metadata.state();
    let joined = async {
        node.joined().await;
        let Some(v1::ConsumeRequest { step: Some(v1::consume_request::Step::Open(open)) }) =
            requests.try_next().await?
        else {
            return Err(invalid_request("the first request must be open", Some("open".to_owned())));
        };
        MemberId::new(open.member_id.as_str())
            .map_err(|error| invalid_request(format!("member_id: {error}"), Some("open.member_id".to_owned())))?;
        let bytes = open.client_id.len();
        reply_error::check_limit("client_id_bytes", CLIENT_ID_BYTES_MAX, bytes, || {
            format!("client_id has {bytes} bytes")
        })?;
        check_count(open.acquired.iter().map(|acquired| acquired.count))?;
        let (found, task, mut permit) = task::<ReadGroup>(&node, tasks, &access, &open.queue).await?;
        let mut topic = readable::<ReadTopic>(&node, &access, &found)?;
        let revoked = access.until(move |access| {
            access.renew(&mut permit)?;
            topic.iter_mut().try_for_each(|topic| access.renew(topic))
        });
        let join = Command::Join(stream, open, answers.clone());
        task.send(join).await.map_err(|_| task_ended(&metadata.borrow(), &found))?;
        Ok((task, found, revoked))
    };
    let (task, queue, revoked) = tokio::select! {
        joined = joined => joined?,
        () = ended(&mut ending) => return Err(reply_error::shutting_down()),
    };
    let quota = StoreQuota::new(&node.plane.gate, &access);
    let joiner = Joiner { plane: Arc::clone(&node.plane), access: access.clone(), topic_id: queue.topic_id };
    // Release the node before the long-lived stream is served: the broker cannot shut down while a stream holds a
    // reference to it.
    drop(node);
    let outcome = forward(requests, (stream, answers), &task, &mut ending, (revoked, quota, joiner)).await;
    match outcome {
        Ok(true) => drop(task.send(Command::Leave(stream)).await),
        _ => drop(task.send(Command::Lost(stream)).await),
    }
    if task.is_closed() && !*ending.borrow() { Err(task_ended(&metadata.borrow(), &queue)) } else { outcome.map(drop) }
}

/// Returns the error for a member whose queue has no task any more. The task also ends with the broker, and then the
/// member must continue at another one.
fn task_ended(metadata: &MetadataState, queue: &Queue) -> CallError {
    let exists = metadata.queue(&queue.name).is_some_and(|current| current.number == queue.number);
    if exists { reply_error::shutting_down() } else { unknown(queue.name.as_str()).into() }
}

/// Passes the requests of a member to the task of the queue. Returns `true` if the member left explicitly, and `false`
/// if the stream ended for another reason.
async fn forward(
    mut requests: CallStream<v1::ConsumeRequest>,
    (stream, answers): (StreamId, &Answers),
    task: &mpsc::Sender<Command>,
    ending: &mut watch::Receiver<bool>,
    (revoked, quota, joiner): (impl Future<Output = Denied>, StoreQuota, Joiner),
) -> Result<bool, CallError> {
    let (mut revoked, unread_probe) = (std::pin::pin!(revoked), Arc::new(Semaphore::new(1)));
    loop {
        let admitted = async {
            let Some(request) = requests.try_next().await? else { return Ok::<_, CallError>(None) };
            tokio::select! {
                biased;
                () = quota.admit(&request) => Ok(Some(request)),
                // The member has disconnected, and will repeat the request.
                () = answers.closed() => Ok(None),
            }
        };
        let request = tokio::select! {
            denied = &mut revoked => return Err(denied.into()),
            request = admitted => request?,
            () = ended(ending) => return Err(reply_error::shutting_down()),
            // The queue's task has ended, because the queue was deleted or the broker stops.
            () = task.closed() => return Ok(false),
        };
        let Some(request) = request else { return Ok(false) };
        let command = match request.step {
            Some(v1::consume_request::Step::CreditRecords(total)) => Command::Grant { stream, total, drains: false },
            Some(v1::consume_request::Step::DrainRecords(total)) => Command::Grant { stream, total, drains: true },
            Some(v1::consume_request::Step::Settle(settlements)) => {
                // An idle member probes its stream with an empty message. Answering it here saves waking the queue's
                // task. If the previous answer is unread, that task answers, and limits the memory.
                if settlements == v1::Settlements::default()
                    && let Ok(permit) = Arc::clone(&unread_probe).try_acquire_owned()
                {
                    let settled = vec![v1::SettlementResult::default()];
                    drop(answers.send(Ok((v1::ConsumeResponse { settled, ..Default::default() }, permit))));
                    continue;
                }
                if settlements.items.len() > SETTLEMENTS_MAX {
                    let count = settlements.items.len();
                    let limit =
                        reply_error::limit("settlements_max", SETTLEMENTS_MAX as u64, Some(count as u64), false);
                    return Err(reply_error::passed_limit(format!("request has {count} settlements"), limit));
                }
                check_count(settlements.items.iter().map(|item| item.count))?;
                let unjoined = tokio::select! {
                    biased;
                    unjoined = joiner.join_all(&settlements.items) => unjoined,
                    () = ended(ending) => return Err(reply_error::shutting_down()),
                    () = answers.closed() => return Ok(false),
                };
                Command::Settle(stream, settlements, unjoined)
            }
            Some(v1::consume_request::Step::Leave(_)) => return Ok(true),
            Some(v1::consume_request::Step::Open(_)) => {
                return Err(invalid_request("open must be the first request only", Some("open".to_owned())));
            }
            None => {
                return Err(CallError::from(v1::Error::new(
                    ErrorCode::InvalidRequest,
                    "the request has no known step",
                )));
            }
        };
        if task.send(command).await.is_err() {
            return Ok(false);
        }
    }
}

/// Rejects a message that refers to too many records, because processing them would stall the queue's task.
fn check_count(counts: impl Iterator<Item = u32>) -> Result<(), CallError> {
    let count = counts.map(|count| u64::from(count.max(1))).sum::<u64>();
    if count <= RECORDS_MAX {
        return Ok(());
    }
    let limit = reply_error::limit("records_max", RECORDS_MAX, Some(count), false);
    Err(reply_error::passed_limit(format!("request names {count} records"), limit))
}
